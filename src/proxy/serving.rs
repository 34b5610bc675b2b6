//! Starts and stops the threads of a proxy.

use crate::latency::{LatencyTotals, ProxySlowLog, ThreadLatencies};
use crate::state_file::StateFile;
use crate::state_writer::{StateFileHealth, StateWriter, journal_clock_ms};
use crate::stats::{self, RecentStats};
use crate::thread::{ProxySessionFactory, ProxyThread};
use ringcached_access::Users;
use ringcached_client::internal::ClusterClient;
use ringcached_client::{ClientBuilder, ClientError};
use ringcached_connections::{
    ClientTimeouts, Clients, ClientsConfig, ConnectionEvent, ConnectionRegistry, ConnectionStats,
    Listener, OverLimitPolicy, ServerHandle, Stop, SuspendedConnection,
};
use ringcached_sync::Locked;
use ringcached_telemetry::{Clock, CounterSums, Counters, Log, RecentRequesters};
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{Notify, watch};
use tracing::{error, warn};

/// The memory for the requests and replies of all applications. A node has twice as much.
pub(crate) const BUFFER_BUDGET_BYTES: usize = 32 << 20;

/// How long the proxy waits at startup for a link to a node.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// The time allowed after the deadline for writing a batch's replies during shutdown.
const SHUTDOWN_REPLY_GRACE: Duration = Duration::from_millis(100);

/// How long a proxy that is stopping waits for the disk of its state file. No request is held up any more by then.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The options of a proxy.
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    /// The addresses of the nodes, and the credentials for logging in to them.
    pub nodes: ClientBuilder,
    /// The timeout of a request, including all retries.
    pub deadline: Duration,
    /// Requests that take at least this long go into the slow log.
    pub slow_request_threshold: Duration,
    /// The number of threads that serve applications.
    pub threads: usize,
    /// The maximum number of application connections.
    pub connections_max: usize,
    /// The users that applications have to log in as, if any.
    pub users: Option<Users>,
    /// The logger whose level the `verbosity` command changes.
    pub log: Option<Arc<Log>>,
}

/// A handle to a proxy, which may or may not be serving. Clones refer to the same proxy.
#[derive(Clone, Debug)]
pub struct Proxy(pub(crate) Arc<SharedProxy>);

#[derive(Debug)]
pub(crate) struct SharedProxy {
    pub(crate) config: ProxyConfig,
    /// The name under which `ringcached status` lists this proxy.
    pub(crate) name: OnceLock<String>,
    pub(crate) client: ClusterClient,
    pub(crate) state_file_health: OnceLock<Arc<StateFileHealth>>,
    pub(crate) clock: Clock,
    pub(crate) counters: Box<[Counters]>,
    pub(crate) latencies: Box<[ThreadLatencies]>,
    pub(crate) slow_log: Mutex<ProxySlowLog>,
    /// The recently refused clients, for rate-limiting log lines.
    pub(crate) denials: RecentRequesters,
    pub(crate) recent_stats: Mutex<RecentStats>,
    /// The totals when an application last sent `stats reset`.
    pub(crate) sums_at_reset: Mutex<CounterSums>,
    /// Notified when the proxy stops serving, for a shutdown or an upgrade.
    pub(crate) stop_notifier: Notify,
    /// When this process or its predecessor last stopped serving for an upgrade.
    pub(crate) suspended_at: Mutex<Option<SystemTime>>,
    registry: Mutex<Option<Arc<ConnectionRegistry>>>,
}

/// A proxy whose threads are running.
#[derive(Debug)]
pub struct ServingProxy {
    proxy: Proxy,
    clients: Clients,
    handle: ServerHandle,
    /// The threads keep their links to the nodes until this is dropped.
    keep_links_sender: watch::Sender<()>,
}

impl Proxy {
    /// Creates a proxy. It accepts no connections until [`Self::serve`] is called.
    #[must_use]
    pub fn new(config: ProxyConfig) -> Self {
        let clock = Clock::system();
        Self(Arc::new(SharedProxy {
            client: ClusterClient::for_proxy(config.nodes.clone().timeout(config.deadline)),
            name: OnceLock::new(),
            state_file_health: OnceLock::new(),
            slow_log: Mutex::new(ProxySlowLog::new(clock.wall_ms())),
            clock,
            latencies: (0..config.threads).map(|_| ThreadLatencies::default()).collect(),
            counters: (0..config.threads).map(|_| Counters::default()).collect(),
            denials: RecentRequesters::default(),
            recent_stats: Mutex::new(RecentStats::new()),
            sums_at_reset: Mutex::default(),
            stop_notifier: Notify::new(),
            suspended_at: Mutex::default(),
            registry: Mutex::default(),
            config,
        }))
    }

    /// Sets the name under which `ringcached status` lists the proxy. Only the first call has an effect.
    pub fn set_name(&self, name: String) {
        _ = self.0.name.set(name);
    }

    /// Finds the nodes and tries to log in, so that a misconfiguration shows up before any application depends on the
    /// proxy.
    ///
    /// # Errors
    /// Fails if no node can be used. The error says why.
    pub async fn find_nodes(&self) -> Result<(), ClientError> {
        let client = &self.0.client;
        tokio::select! {
            biased;
            () = client.run() => Err(ClientError::TimedOut),
            found = client.wait_until_connected(START_TIMEOUT) => found,
        }
    }

    /// Loads the pending removals that an earlier process left in a state file. This doesn't write to the file.
    ///
    /// # Errors
    /// If the file cannot be read, or is not a state file.
    pub fn load_state(&self, file: &StateFile) -> io::Result<()> {
        let saved = file.read()?;
        self.0.client.replay(saved.iter(), saved.is_same_boot.then(journal_clock_ms));
        Ok(())
    }

    /// Persists pending removals to this file from now on. Any previous process must have retired.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn persist_state_to(&self, file: StateFile) -> io::Result<()> {
        // A request that is held up by one write keeps half of its deadline.
        let writer = StateWriter::start(file, self.0.config.deadline / 2)?;
        _ = self.0.state_file_health.set(writer.health());
        self.0.client.set_journal(Some(Box::new(writer)));
        Ok(())
    }

    /// Serves the applications that connect to these listeners.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn serve(&self, listeners: Vec<Listener>) -> io::Result<ServingProxy> {
        let ProxyConfig { threads, connections_max, deadline, .. } = self.0.config;
        let config = ClientsConfig {
            workers: threads,
            shuffle_period: None,
            connections_max,
            proxy_connections_max: 0,
            over_limit: OverLimitPolicy::Refuse,
            buffers_bytes: BUFFER_BUDGET_BYTES,
            timeouts: ClientTimeouts::default(),
            grace: deadline + SHUTDOWN_REPLY_GRACE,
        };
        let handle = ServerHandle::new(&config);
        let proxy = self.clone();
        handle.registry.on_event(move |event| proxy.log_refusal(event));
        *self.0.registry.locked() = Some(Arc::clone(&handle.registry));
        let (keep_links_sender, keep_links_receiver) = watch::channel(());
        let proxy = self.clone();
        let budget = Arc::clone(&handle.budget);
        let clients = Clients::start(&config, &handle, listeners, move |number| {
            let thread = ProxyThread::new(&proxy, number, &budget);
            ProxySessionFactory { thread, keep_links_receiver: keep_links_receiver.clone() }
        })?;
        Ok(ServingProxy { proxy: self.clone(), clients, handle, keep_links_sender })
    }

    fn log_refusal(&self, event: &ConnectionEvent<'_>) {
        let why = match event {
            ConnectionEvent::OverLimit(_) => "it has as many as -c allows".to_owned(),
            ConnectionEvent::AcceptFailed(why) => why.to_string(),
            _ => return,
        };
        if self.0.denials.requester_to_log("connect", None, self.0.clock.now()).is_some() {
            warn!("the proxy cannot accept a connection: {why}");
        }
    }

    /// The number of nodes in use, and the number of known nodes.
    #[must_use]
    pub fn nodes_in_use(&self) -> (usize, usize) {
        let status = self.0.client.status();
        (status.nodes_in_use, status.nodes)
    }

    /// All metrics, in Prometheus' text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        stats::render_metrics(self)
    }

    pub(crate) fn latency_totals(&self) -> LatencyTotals {
        LatencyTotals::sum_of(&self.0.latencies, self.0.clock.elapsed())
    }

    pub(crate) fn connections(&self) -> ConnectionStats {
        self.0.registry.locked().as_ref().map_or_default(|registry| registry.stats())
    }
}

impl ServingProxy {
    /// Whether a thread has failed, so that the proxy is stopping by itself.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.handle.stopper.is_requested()
    }

    /// Answers the requests that have arrived, closes all connections, and spends up to `timeout` on the pending
    /// removals. Returns how many removals are lost, because they are neither done nor saved in a state file.
    ///
    /// # Errors
    /// If a thread has failed.
    pub fn stop(self, timeout: Duration) -> io::Result<usize> {
        self.finish_requests();
        let client = &self.proxy.0.client;
        let until = Instant::now() + timeout;
        while client.has_work() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(10));
        }
        // Saving fails the writes that are still in flight, so that their keys become pending removals and reach the
        // state file.
        _ = client.save();
        let left = client.status().pending_removals;
        let is_saved = self.complete_state_file();
        if left > 0 && is_saved {
            warn!(
                "stopping with {left} failed sets, deletes or flushes in the state file. Their old values stay \
                 in the cluster until a proxy starts with that file. If none is going to, run `ringcached flush`"
            );
        } else if left > 0 {
            error!(
                "stopping with {left} failed sets, deletes or flushes whose old values are still in the \
                 cluster. Once the nodes answer again, run `ringcached flush`"
            );
        }
        drop(self.keep_links_sender);
        self.clients.wait().map(|()| if is_saved { 0 } else { left })
    }

    /// Repairs the state file if a write has failed or timed out. Returns whether there is a complete file.
    fn complete_state_file(&self) -> bool {
        let Some(health) = self.proxy.0.state_file_health.get() else { return false };
        let until = Instant::now() + FINAL_WRITE_TIMEOUT;
        while !health.is_complete() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(50));
            self.proxy.0.client.repair_journal();
        }
        health.is_complete()
    }

    /// Answers the requests that are under way, and returns the connections without closing them.
    pub(crate) fn suspend(self) -> io::Result<Vec<SuspendedConnection>> {
        *self.proxy.0.suspended_at.locked() = Some(SystemTime::now());
        self.handle.registry.begin_suspension();
        self.finish_requests();
        drop(self.keep_links_sender);
        self.clients.wait()?;
        Ok(self.handle.registry.take_suspended())
    }

    fn finish_requests(&self) {
        self.handle.stopper.stop(Stop::Graceful);
        self.proxy.0.stop_notifier.notify_waiters();
        self.clients.wait_for_connections();
    }

    pub(crate) fn proxy(&self) -> &Proxy {
        &self.proxy
    }
}
