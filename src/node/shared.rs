//! The state that all sessions of a node share.

use super::clock;
use crate::heartbeats::{HEARTBEAT_PERIOD, Heartbeats};
use crate::mirrors::{HOLDERS_PART, Mirrors};
use crate::namespaces::Namespaces;
use crate::observe::connections::{ConnectionCount, ConnectionLines};
use crate::observe::counters::{Counters, Sums};
use crate::observe::delays::Delays;
use crate::observe::drops::RecentDrops;
use crate::observe::forecast_exchange::ForecastExchange;
use crate::observe::hot_keys::HotKeys;
use crate::observe::key_sample::KeySample;
use crate::observe::latency::Latencies;
use crate::observe::log::Log;
use crate::observe::prefixes::Prefixes;
use crate::observe::recent::RecentCounters;
use crate::observe::repeated_lines::{RecentRequesters, RefusalLog};
use crate::observe::slow_log::SlowLog;
use crate::observe::watch::Watchers;
use crate::peers::ClusterPeers;
use crate::peers::transfers::Transfers;
use crate::rate_limit::RateLimits;
use crate::remotes::Remotes;
use crate::settings::Settings;
use crate::settings::cluster_options::ClusterOptions;
use crate::settings::write_ack::WriteAck;
use crate::shared_view::SharedView;
use crate::users::{KeyPrefixes, Rights};
use ringcached_cluster::epochs::EpochReport;
use ringcached_cluster::{ClusterSettings, Member, NodeState, ReadFrom};
use ringcached_connections::Budget;
use ringcached_gossip::ClusterTime;
use ringcached_links::LinkRefusal;
use ringcached_protocol::item::{Timestamp, VERSION_UNIX_MS_MAX, Version};
use ringcached_report::LargeKey;
use ringcached_ring::NodeId;
use ringcached_store::Store;
use ringcached_sync::Locked;
use ringcached_wire::Clocks;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, thread};
use tokio::sync::Semaphore;
use tracing::debug;

/// Minimum memory for requests and replies in progress. It covers some tens of clients that send
/// items of a megabyte at once, or read them slowly.
pub(crate) const BUFFERS_BYTES_MIN: u64 = 64 << 20;

/// Returns the current time.
pub(crate) type Ticks = Box<dyn Fn() -> Timestamp + Send + Sync>;

/// Returns how long a node has been running. Setting the machine's clock does not change it.
pub(crate) type Elapsed = Box<dyn Fn() -> Duration + Send + Sync>;

/// Returns the machine's wall clock in milliseconds since 1970. It may be wrong.
pub(crate) type WallClock = Box<dyn Fn() -> u64 + Send + Sync>;

/// Reloads the TLS certificates. Returns false if the new ones are invalid.
pub(crate) type RefreshCertificates = Box<dyn Fn() -> bool + Send + Sync>;

/// How a client asked the node to shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Stop at once.
    Now,
    /// Finish the requests in progress first.
    Graceful,
}

/// Held by each part that the node needs. If one panics, the node stops: it would look healthy to
/// others without it.
pub(crate) struct StopOnPanic(pub(crate) Arc<Shared>);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.has_panicked.store(true, Ordering::Relaxed);
            (self.0.on_shutdown)(ShutdownMode::Graceful);
        }
    }
}

/// The state that all sessions of a node share.
pub struct Shared {
    /// The items of this node.
    pub store: Store,
    /// The policies for its items.
    pub(crate) namespaces: Namespaces,
    /// Copies of other nodes' hot items.
    pub(crate) mirrors: Mirrors,
    /// The other caches that are told of changes.
    pub remotes: Remotes,
    /// The current owners of every key.
    pub view: SharedView,
    /// The other nodes.
    pub(crate) cluster: Arc<ClusterPeers>,
    /// Whether other nodes can join this one.
    is_joinable: bool,
    /// The settings that the node was started with.
    pub settings: Settings,
    /// What its configuration says about the cluster's settings, as of the last reload.
    configured: Mutex<ClusterSettings>,
    /// The most live members that this node has seen at once since that reload.
    pub(crate) members_seen: AtomicUsize,
    /// Request counts by key prefix.
    pub prefixes: Prefixes,
    pub(crate) rates: RateLimits,
    /// The clients that watch the log.
    pub watch: Watchers,
    /// Allows one client at a time to list all items, as in memcached: each list walks through all
    /// of the memory.
    pub(crate) dump_permits: Arc<Semaphore>,
    /// The client connections; `None` without a server.
    pub(crate) connections: Option<ConnectionLines>,
    /// The listeners that give their clients rights in place of a login, by name.
    pub(crate) listener_rights: Vec<(String, Arc<Rights>)>,
    /// The memory for requests and replies in progress.
    pub(crate) buffers: Arc<Budget>,
    /// Called when a client sends `shutdown`. It must return at once.
    pub on_shutdown: Box<dyn Fn(ShutdownMode) + Send + Sync>,
    /// Shows which threads still run.
    pub heartbeats: Heartbeats,
    /// Whether the node stops because a part of it has panicked.
    pub(crate) has_panicked: AtomicBool,
    /// Reloads the certificates and returns whether they are valid. `None` without TLS.
    pub on_refresh_certificates: Option<RefreshCertificates>,
    /// Host name, address and port at which clients find this node, as `config get cluster` writes
    /// them. `None` for a node outside a cluster.
    pub address: Option<String>,
    /// The log of the process, whose verbosity clients may change.
    pub log: Option<Arc<Log>>,
    pub(crate) refusals: Arc<RefusalLog>,
    /// The clients that changed this node lately.
    pub(crate) requesters: RecentRequesters,
    /// The clients that lately sent requests without the right to. They are apart, so that they leave
    /// no line about a change out of the log.
    pub(crate) denials: RecentRequesters,
    /// Whether the first eviction was logged.
    pub(crate) logged_first_eviction: AtomicBool,
    /// The log level. Clients may change it.
    pub verbosity: AtomicU8,
    /// The memory limit in bytes. Clients may change it.
    pub memory_bytes: AtomicU64,
    /// How long this node has been running. It measures durations, more finely than `ticks`.
    pub elapsed: Elapsed,
    /// The machine's wall clock. This node only announces it, so that peers can find a wrong clock.
    pub wall_ms: WallClock,
    pub(crate) ticks: Ticks,
    started: Timestamp,
    /// Counters of each worker, for requests of this node's own clients.
    workers: Box<[Counters]>,
    /// Counts the reads that this process answers without a connection.
    pub(crate) local_reads: Counters,
    /// The latencies of each worker's requests.
    pub(crate) latencies: Box<[Latencies]>,
    /// The hot keys of each worker.
    pub(crate) hot_keys: Box<[HotKeys]>,
    /// The requests from which hit ratios are forecast.
    pub(crate) key_sample: KeySample,
    pub(crate) forecast: ForecastExchange,
    /// The largest values when the crawler looked for them last.
    pub(crate) large_keys: Mutex<Vec<LargeKey>>,
    /// The counters of the last seconds, for rates.
    pub(crate) recent: RecentCounters,
    /// The latest slow requests of this node's clients.
    pub(crate) slow_log: SlowLog,
    /// The latest periods in which this node was held up.
    pub(crate) delays: Delays,
    /// When the last flush of a client takes or took effect, and the address of that client.
    pub(crate) last_flush: Mutex<Option<(Timestamp, Option<SocketAddr>)>>,
    pub(crate) drops: RecentDrops,
    /// The delayed flushes of prefixes: at most one for each set of them that rights are limited to.
    pub(crate) scheduled_flushes: Mutex<Vec<(KeyPrefixes, Timestamp)>>,
    /// Counters of each worker, for requests that other nodes forwarded.
    peer_counters: Box<[Counters]>,
    /// The sums at the last reset: first for clients of this node, then for other nodes.
    sums_at_reset: Mutex<[Sums; 2]>,
}

impl Shared {
    /// Creates a node without connections, with counters for as many workers as the settings say.
    #[must_use]
    pub fn new(store: Store, view: SharedView, settings: Settings, ticks: Ticks) -> Self {
        // One more for the control thread, and one for the transfer thread.
        let threads = settings.threads.max(1) + 2;
        let counters = || (0..threads).map(|_| Counters::default()).collect();
        // A node that is in no cluster is the only one in its view.
        let me = view.reader().view().nodes().first().copied().unwrap_or(NodeId(0));
        let cluster = Arc::new(ClusterPeers::new(me, WriteAck::default(), threads, store.slots()));
        Self {
            namespaces: Namespaces::new(&store, settings.namespaces.clone(), threads),
            configured: Mutex::new(settings.cluster_options().settings()),
            members_seen: AtomicUsize::new(0),
            store,
            mirrors: Mirrors::default(),
            remotes: Remotes::new(ticks()),
            view,
            cluster,
            is_joinable: false,
            prefixes: Prefixes::new(settings.prefix_delimiter, settings.detail_enabled),
            rates: RateLimits::new(settings.rate_limits),
            watch: Watchers::default(),
            dump_permits: Arc::new(Semaphore::new(1)),
            connections: None,
            listener_rights: Vec::new(),
            buffers: Budget::new(BUFFERS_BYTES_MIN as usize),
            on_shutdown: Box::new(|_| {}),
            heartbeats: Heartbeats::new(threads),
            has_panicked: AtomicBool::new(false),
            on_refresh_certificates: None,
            address: None,
            log: None,
            refusals: Arc::default(),
            requesters: RecentRequesters::default(),
            denials: RecentRequesters::default(),
            logged_first_eviction: AtomicBool::new(false),
            verbosity: AtomicU8::new(settings.verbosity),
            memory_bytes: AtomicU64::new(settings.memory_bytes),
            elapsed: Box::new(clock::elapsed),
            wall_ms: Box::new(clock::wall_ms),
            started: ticks(),
            ticks,
            workers: counters(),
            local_reads: Counters::default(),
            hot_keys: (0..threads).map(|_| HotKeys::default()).collect(),
            key_sample: KeySample::new(threads),
            forecast: ForecastExchange::default(),
            large_keys: Mutex::default(),
            recent: RecentCounters::default(),
            latencies: (0..threads).map(|_| Latencies::default()).collect(),
            slow_log: SlowLog::new(settings.slow_request_ms, threads),
            delays: Delays::new(threads),
            last_flush: Mutex::default(),
            drops: RecentDrops::default(),
            scheduled_flushes: Mutex::default(),
            peer_counters: counters(),
            sums_at_reset: Mutex::default(),
            settings,
        }
    }

    /// Logs why this node cannot connect to another. One that starts or stops is out of reach for a
    /// moment, which is no trouble. Returns whether this was logged as trouble.
    pub(crate) fn log_failed_connection(
        &self,
        node: NodeId,
        addr: SocketAddr,
        why: &LinkRefusal,
    ) -> bool {
        let overview = self.cluster.overview();
        let member = overview.members.find(node).filter(|member| member.is_live());
        let serves = member
            .and_then(Member::current_info)
            .is_some_and(|info| matches!(info.state, NodeState::Synced | NodeState::Serving));
        let name = overview.members.name(node);
        let is_trouble =
            serves || !matches!(why, LinkRefusal::Unreachable(_) | LinkRefusal::Silent);
        if is_trouble {
            let connecting = format!("cannot connect to node {name} at");
            self.refusals.warn(&connecting, addr, &why.to_string(), self.now());
        } else {
            debug!("cannot connect to node {name} at {addr}: {why}");
        }
        is_trouble
    }

    /// Makes this node part of a cluster, or a node that looks for one to join.
    #[must_use]
    pub fn in_cluster(self, me: NodeId, write_ack: WriteAck) -> Self {
        // A copy that misses a delete learns of it from the tombstone.
        self.store.keep_tombstones();
        self.joinable(me, write_ack)
    }

    /// Sets the epochs that belong to the items of the store, while no controller runs.
    pub fn set_saved_epochs(&self, saved: Option<EpochReport>) {
        *self.cluster.saved_epochs.locked() = saved;
    }

    pub(crate) fn take_saved_epochs(&self) -> Option<EpochReport> {
        self.cluster.saved_epochs.locked().take()
    }

    /// Lets other nodes join this one.
    #[must_use]
    pub fn joinable(self, me: NodeId, write_ack: WriteAck) -> Self {
        let cluster = ClusterPeers::new(me, write_ack, self.workers.len(), self.store.slots());
        let shared = Self { cluster: Arc::new(cluster), is_joinable: true, ..self };
        shared.fit_mirrors();
        shared
    }

    /// The slot transfers to other nodes; `None` for a node that cannot be part of a cluster.
    #[must_use]
    pub fn transfers(&self) -> Option<&Transfers> {
        self.joinable_cluster().map(|cluster| &cluster.transfers)
    }

    /// The cluster that this node is in, or may be in later; `None` if no other node can join it.
    pub(crate) fn joinable_cluster(&self) -> Option<&Arc<ClusterPeers>> {
        self.is_joinable.then_some(&self.cluster)
    }

    /// The current time.
    #[inline]
    #[must_use]
    pub fn now(&self) -> Timestamp {
        (self.ticks)()
    }

    /// The current time by the clock of versions, which all nodes share.
    pub fn cluster_time(&self) -> Timestamp {
        self.store.version_time(self.now())
    }

    /// The generation under which the other nodes know this one.
    pub(crate) fn generation(&self) -> u64 {
        self.cluster.overview().info.as_ref().map_or(self.started.unix_ms(), |info| info.generation)
    }

    /// The clocks that other nodes are told.
    pub(crate) fn clocks(&self) -> Clocks {
        Clocks { wall_ms: (self.wall_ms)(), version_ms: self.unix_ms() }
    }

    /// The time since the node started.
    #[inline]
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        (self.elapsed)()
    }

    /// Seconds since the node started.
    #[must_use]
    pub fn uptime_s(&self, now: Timestamp) -> u32 {
        now.unix_s().saturating_sub(self.started.unix_s())
    }

    /// The counters of one worker. Only that worker may change them.
    #[inline]
    #[must_use]
    pub fn counters(&self, worker: usize) -> &Counters {
        &self.workers[worker]
    }

    /// The latencies of one worker's requests.
    pub(crate) fn latencies(&self, worker: usize) -> &Latencies {
        &self.latencies[worker]
    }

    /// Counts the connections, open and closed.
    pub(crate) fn connection_count(&self) -> ConnectionCount {
        let none = ConnectionCount { accepting: true, ..ConnectionCount::default() };
        self.connections.as_ref().map_or(none, ConnectionLines::count)
    }

    /// The sums of all requests since the start: for clients, and for other nodes.
    pub(crate) fn totals(&self) -> [Sums; 2] {
        let for_clients = self.workers.iter().chain([&self.local_reads]);
        [Sums::of(for_clients), Sums::of(&self.peer_counters)]
    }

    /// The counters of one worker for requests that other nodes forwarded.
    #[must_use]
    pub fn counters_for_peers(&self, worker: usize) -> &Counters {
        &self.peer_counters[worker]
    }

    /// The worker number under which the control thread counts.
    pub(crate) fn control_worker(&self) -> usize {
        self.settings.threads.max(1)
    }

    /// The worker number under which the transfer thread counts.
    pub(crate) fn transfer_worker(&self) -> usize {
        self.settings.threads.max(1) + 1
    }

    /// Sends the heartbeats of the calling thread. Spawn it on that thread's event loop.
    pub(crate) async fn keep_beating(self: Arc<Self>, worker: usize) {
        loop {
            self.heartbeats.beat(worker, self.now());
            tokio::time::sleep(HEARTBEAT_PERIOD).await;
        }
    }

    /// The lane number of a worker. The control thread has the first lane, the transfer thread the
    /// last.
    pub(crate) fn lane(&self, worker: usize) -> usize {
        if worker == self.control_worker() { 0 } else { (worker + 1).min(self.transfer_worker()) }
    }

    /// The sums of all requests from this node's clients since the last reset, including those that
    /// other nodes executed.
    #[must_use]
    pub fn sums(&self) -> Sums {
        let before = *self.sums_at_reset.locked();
        self.totals()[0].since(&before[0])
    }

    /// The sums of all requests that this node executed for other nodes since the last reset.
    #[must_use]
    pub fn sums_for_peers(&self) -> Sums {
        let before = *self.sums_at_reset.locked();
        self.totals()[1].since(&before[1])
    }

    /// Resets all counts to zero.
    pub fn reset_counts(&self) {
        let sums = self.totals();
        *self.sums_at_reset.locked() = sums;
        self.prefixes.reset();
    }

    /// Applies a flush of all items that another node announced, unless no valid clock can have made
    /// its version.
    pub(crate) fn apply_flush(&self, floor: Version) {
        if floor.unix_ms() <= VERSION_UNIX_MS_MAX {
            self.cluster.note_flush_announced(floor);
            self.store.raise_floor(floor);
        }
    }

    /// Changes the log level, unless `RUST_LOG` decides.
    pub fn set_verbosity(&self, level: u8) {
        self.verbosity.store(level, Ordering::Relaxed);
        if let Some(log) = &self.log {
            log.set_verbosity(level);
        }
    }

    /// Takes a new configuration, which the cluster adopts once all members have it.
    pub fn configure(&self, options: ClusterOptions) {
        let settings = options.settings();
        self.namespaces.configure(options.namespaces);
        *self.configured.locked() = settings;
        self.members_seen.store(0, Ordering::Relaxed);
        // Without a ring, there is nobody to agree with.
        if self.cluster.overview().settings.is_none() {
            self.namespaces.follow(&self.store, settings.namespaces);
        }
    }

    pub(crate) fn configured_settings(&self) -> ClusterSettings {
        *self.configured.locked()
    }

    pub(crate) fn settings_in_force(&self) -> ClusterSettings {
        self.cluster.overview().settings.unwrap_or_else(|| self.configured_settings())
    }

    /// The options that this node follows, whatever its own configuration says.
    #[must_use]
    pub fn options_in_force(&self) -> ClusterOptions {
        let ClusterSettings { copies, strict_quorum, .. } = self.settings_in_force();
        ClusterOptions { copies, strict_quorum, namespaces: self.namespaces.table().list().clone() }
    }

    /// What this node's configuration would change in the cluster.
    pub(crate) fn pending_changes(&self) -> Vec<String> {
        let ClusterSettings { copies, strict_quorum, .. } = self.configured_settings();
        let configured =
            ClusterOptions { copies, strict_quorum, namespaces: self.namespaces.configured() };
        configured.changes_since(&self.options_in_force())
    }

    /// Changes the memory limit.
    pub fn limit_memory(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Ordering::Relaxed);
        self.store.limit_memory(bytes);
        self.fit_mirrors();
    }

    /// Whether this node mirrors items. One that must not evict needs all memory for its own.
    #[inline]
    pub(crate) fn keeps_mirrors(&self) -> bool {
        self.settings.read_from == ReadFrom::Nearest && self.settings.evict
    }

    fn fit_mirrors(&self) {
        self.mirrors.fit_to(&self.store);
        let bytes = if self.settings.evict { self.store.memory_limit() / HOLDERS_PART } else { 0 };
        self.cluster.mirror_holders.limit_memory(bytes);
    }

    /// The memory of this node's mirrors, and of its list of those on other nodes.
    pub(crate) fn mirror_bytes(&self) -> u64 {
        self.mirrors.bytes() + self.cluster.mirror_holders.bytes()
    }
}

impl ClusterTime for Shared {
    fn unix_ms(&self) -> u64 {
        self.cluster_time().unix_ms()
    }

    fn observe_time(&self, unix_ms: u64) {
        self.store.observe_time(Timestamp::from_unix_ms(unix_ms), self.now());
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("settings", &self.settings).finish_non_exhaustive()
    }
}
