//! The thread that passes invalidations on to remotes. It keeps a connection to each target, and tells
//! the other nodes how far it has got. A node without remotes has no such thread.

mod sender;

use crate::flushes::FlushOrder;
use crate::remotes::config::{RemoteTarget, RemotesConfig};
use crate::remotes::{ClusterFacts, OutboxEvent, StaleReason};
use crate::router::Router;
use crate::shared::{Shared, StopOnPanic};
use ringcached_cluster::ClusterView;
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use ringcached_wire::{Message, OutboxReport};
use std::io;
use std::sync::atomic::Ordering;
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

/// How long a node that stops tries to deliver its backlog. What is left is for its replicas.
const LAST_DELIVERY: Duration = Duration::from_secs(1);

/// Passes the changes of a node on to its remotes.
#[derive(Debug)]
pub struct Relay {
    shared: Arc<Shared>,
    /// The thread learns of new targets by this sender, and ends when it is dropped.
    thread: Mutex<Option<(watch::Sender<()>, JoinHandle<()>)>>,
}

impl Relay {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), thread: Mutex::default() }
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
            // A delete has to leave a trace, or a lookup could undo it.
            self.shared.store.keep_tombstones();
            self.shared.remotes.configure(config, self.shared.cluster_time());
            changes.send_replace(());
        }
        Ok(())
    }

    fn start(&self) -> io::Result<(watch::Sender<()>, JoinHandle<()>)> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (changes, receiver) = watch::channel(());
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().name("relay".to_owned()).spawn(move || {
            let _guard = StopOnPanic(Arc::clone(&shared));
            LocalSet::new().block_on(&runtime, RelayLoop::new(shared).run(receiver));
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
    shared: Arc<Shared>,
    /// Only looks at the view.
    router: Router,
    senders: JoinSet<()>,
}

impl RelayLoop {
    fn new(shared: Arc<Shared>) -> Self {
        let router = Router::new(&shared, shared.control_worker());
        Self { shared, router, senders: JoinSet::new() }
    }

    async fn run(mut self, mut changed: watch::Receiver<()>) {
        loop {
            tokio::select! {
                change = changed.changed() => match change {
                    Ok(()) => self.restart_senders(),
                    Err(_) => return self.close().await,
                },
                Some(ended) = self.senders.join_next() => ended.expect("a sender has panicked"),
                () = self.shared.remotes.report_due() => {}
                () = sleep(REPORT_PERIOD), if !self.senders.is_empty() => {}
            }
            self.tick();
        }
    }

    fn restart_senders(&mut self) {
        self.senders = JoinSet::new();
        for target in self.shared.remotes.targets() {
            self.senders.spawn_local(sender::deliver(Arc::clone(&self.shared), target));
        }
    }

    fn tick(&self) {
        let remotes = &self.shared.remotes;
        let now = self.shared.cluster_time();
        for event in remotes.tick(self.cluster_facts(), now) {
            match event {
                OutboxEvent::DropStale(region, reason) => self.drop_stale(&region, reason),
                OutboxEvent::Lost(target, node) => warn!(
                    "invalidations for {} may have been lost with node {} and its replicas, so the keys \
                     there will be dropped",
                    target.remote().name,
                    self.shared.cluster.overview().name(node)
                ),
            }
        }
        self.tell_others(remotes.report(now));
    }

    fn cluster_facts(&self) -> ClusterFacts {
        let cluster = &self.shared.cluster;
        let replica = self.router.replica();
        let on_ring =
            |view: &ClusterView| view.roster().on_read_ring().map(|it| view.node(it)).collect();
        let mut owners: Vec<NodeId> = self.router.view(on_ring);
        owners.retain(|&node| node != cluster.me);
        let mut executing = self.router.view(|view| view.nodes().to_vec());
        executing.retain(|&node| node != cluster.me && replica.executes(node));
        let is_in_touch = replica.is_up_to_date(self.shared.now())
            && !cluster.leases.in_minority.load(Ordering::Relaxed);
        ClusterFacts { owners, executing, copies: replica.copies_per_key(), is_in_touch }
    }

    /// Drops the keys that a region may have invalidated, on all nodes. Those that miss the call learn of
    /// it when they catch up.
    fn drop_stale(&self, region: &RemoteTarget, reason: StaleReason) {
        let name = &region.remote().name;
        match reason {
            StaleReason::Lag(lag) => warn!(
                "dropping the keys that are shared with {name}, because its invalidations are {} s \
                 behind. If that region is gone for good, remove it from --remotes",
                lag.as_secs()
            ),
            StaleReason::Restart => warn!(
                "dropping the keys that are shared with {name}, because all its nodes have restarted \
                 and may have lost invalidations"
            ),
        }
        FlushOrder::for_remote(&self.shared, region.prefixes(), self.shared.now())
            .announce(&self.shared);
    }

    fn tell_others(&self, report: OutboxReport) {
        let cluster = &self.shared.cluster;
        let message = Message::OutboxReport(report);
        for peer in cluster.peers.all() {
            cluster.tell(peer.node, &message);
        }
    }

    async fn close(self) {
        let remotes = &self.shared.remotes;
        let delivered = async {
            while !remotes.is_delivered() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let is_closed = timeout(LAST_DELIVERY, delivered).await.is_ok();
        if !is_closed {
            warn!(
                "stopping with invalidations that were not delivered; the other nodes take them over"
            );
        }
        self.tell_others(OutboxReport { is_closed, ..remotes.report(self.shared.cluster_time()) });
    }
}
