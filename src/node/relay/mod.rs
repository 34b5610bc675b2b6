//! The thread that passes invalidations on to remotes. It keeps a connection to each target, and tells
//! the other nodes how far it has got. A node without remotes has no such thread.

pub(crate) mod reporter;
mod sender;

use crate::shutdown::Shutdown;
use crate::wiring::NodeParts;
use reporter::OutboxReporter;
use ringcached_remotes::{Remotes, RemotesConfig};
use ringcached_replication::ClusterClock;
use ringcached_sync::Locked;
use sender::SenderHandles;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, timeout};
use tracing::warn;

/// How often a node reports on its outbox. After its failure, its replicas repeat what it has delivered
/// since the last report.
const REPORT_PERIOD: Duration = Duration::from_millis(500);

/// How long a node that stops tries to deliver the backlog that no other node has taken over.
const LAST_DELIVERY: Duration = Duration::from_secs(1);

/// Passes the changes of a node on to its remotes.
pub struct Relay {
    reporter: OutboxReporter,
    for_senders: SenderHandles,
    remotes: Arc<Remotes>,
    cluster_clock: ClusterClock,
    shutdown: Arc<Shutdown>,
    /// The thread learns of new targets by this sender, and ends when it is dropped.
    thread: Mutex<Option<(watch::Sender<()>, JoinHandle<()>)>>,
}

impl Relay {
    pub(crate) fn new(node: &NodeParts) -> Self {
        Self {
            remotes: Arc::clone(&node.replication.remotes),
            cluster_clock: node.replication.cluster_clock.clone(),
            shutdown: Arc::clone(&node.shutdown),
            reporter: OutboxReporter::new(node),
            for_senders: SenderHandles::new(&node.replication),
            thread: Mutex::default(),
        }
    }

    /// Replaces the remotes. Those that stay keep their backlog, and connect again.
    ///
    /// # Errors
    /// If the thread cannot be started. Nothing has changed then.
    pub fn configure(&self, config: &RemotesConfig) -> io::Result<()> {
        let mut thread = self.thread.locked();
        if thread.is_none() && !config.remotes.is_empty() {
            *thread = Some(self.start()?);
        }
        if let Some((changes, _)) = &*thread {
            self.remotes.configure(config, self.cluster_clock.now());
            changes.send_replace(());
        }
        Ok(())
    }

    fn start(&self) -> io::Result<(watch::Sender<()>, JoinHandle<()>)> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (changes, receiver) = watch::channel(());
        let shutdown = Arc::clone(&self.shutdown);
        let relay = RelayLoop {
            remotes: Arc::clone(&self.remotes),
            for_senders: self.for_senders.clone(),
            reporter: self.reporter.clone(),
            senders: JoinSet::new(),
        };
        let thread = thread::Builder::new().name("relay".to_owned()).spawn(move || {
            let _guard = shutdown.on_panic();
            LocalSet::new().block_on(&runtime, relay.run(receiver));
            // A name that is being resolved must not hold up the node's end.
            runtime.shutdown_background();
        })?;
        Ok((changes, thread))
    }

    /// Delivers what can be delivered in a moment, and ends the thread.
    pub(crate) fn finish(&self) {
        if let Some((changes, thread)) = self.thread.locked().take() {
            drop(changes);
            // A panic has been reported already.
            let _ = thread.join();
        }
    }
}

struct RelayLoop {
    remotes: Arc<Remotes>,
    for_senders: SenderHandles,
    reporter: OutboxReporter,
    senders: JoinSet<()>,
}

impl RelayLoop {
    async fn run(mut self, mut changed: watch::Receiver<()>) {
        loop {
            tokio::select! {
                change = changed.changed() => match change {
                    Ok(()) => self.restart_senders(),
                    Err(_) => return self.close().await,
                },
                Some(ended) = self.senders.join_next() => ended.expect("a sender has panicked"),
                () = self.remotes.report_due() => {}
                () = self.remotes.keep_collecting() => {}
                () = sleep(REPORT_PERIOD), if !self.senders.is_empty() => {}
            }
            self.reporter.tick();
        }
    }

    fn restart_senders(&mut self) {
        self.senders = JoinSet::new();
        for target in self.remotes.targets() {
            self.senders.spawn_local(sender::deliver(self.for_senders.clone(), target));
        }
    }

    async fn close(self) {
        let remotes = &self.remotes;
        let delivered = async {
            while !remotes.is_delivered() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        if timeout(LAST_DELIVERY, delivered).await.is_err() {
            warn!(
                "stopping with invalidations that were not delivered, and that no other node took over; \
                 only --warm-file keeps them"
            );
        }
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").finish_non_exhaustive()
    }
}
