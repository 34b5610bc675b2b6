//! The cluster client, on which the proxy is built too. It speaks the
//! [multiplexed protocol](ringcached_protocol::mux) with every node.
//!
//! It sends each key straight to an owner, and any node forwards what it can't execute itself. So an outdated ring only
//! costs a hop. The hard part is deciding which nodes' answers to accept during a partition.
//!
//! # A proxy in a partition
//!
//! By default, both sides of a partition keep serving. A proxy may reach one now and the other a moment later. If it
//! simply failed over to any node that answers, an application could overwrite `k` on one side, and then read the old
//! value from the other. To prevent that, the proxy uses one side at a time, and keeps track of which nodes lack its
//! writes. Every reply comes with its node's *view*, which says who serves, who is missing, and whether that is a
//! majority: more than half of the owners of the last ring that had one (`RingState::electorate`). Among themselves, the
//! nodes break a tie between two halves by the lowest ID, but to a proxy neither half is a majority.
//!
//! Suppose that A and B are cut off from C.
//!
//! 1. **The proxy can reach A or B.** It uses them, because they are the majority, even if it can reach C too. When A
//!    acknowledges a write of `k`, the proxy records that C lacks its writes. It doesn't have to remember the key.
//! 2. **It then loses A and B, and only reaches C.** It doesn't use C, so reads miss and writes fail. That lasts until
//!    it reaches the majority again, C has caught up, or an operator dismisses A and B on C. If B had died instead, and
//!    the proxy still reached A, it would keep using A, which has all its writes.
//! 3. **Another proxy has only reached C since the split.** C lacks none of its writes, so it uses C, and keeps trying
//!    the addresses of A and B. Once C reports that it has no majority, the proxy remembers each key that it changes
//!    there, as a *one-sided write*.
//! 4. **That proxy now reaches A.** It moves to the majority, which has old values for those keys. So the one-sided
//!    writes become *pending removals*: the keys miss at this proxy until it has deleted them there. The values are not
//!    replayed. If instead the other nodes join the side in use and catch up with it, no removals are needed, and the
//!    list is discarded as soon as that side is a majority.
//!
//! A `set` or a `delete` that fails, as in step 2, becomes a pending removal too, which is sent when a node is usable
//! again. Views can change while a request is in flight, so each reply is checked again when it arrives, and is not
//! passed on if its view lacks an earlier write.
//!
//! The guarantee only covers a proxy's own writes: two proxies on different sides don't see each other's until the
//! network heals. Both lists of keys are bounded, and they survive a crash only with a state file.
//!
//! # Structure
//!
//! | concern | module |
//! |---|---|
//! | the batches and flushes in flight, and the check of each reply | `dispatch` |
//! | which cluster and which side to use, and which node gets a request | `peers`, `hot` |
//! | which nodes lack this client's writes | `side` |
//! | one node's links, clock and responsiveness | `peer` |
//! | the state that has to outlive the process | `ledger` |
//! | sockets and timers | `link`, `tasks` |
//! | the commands of [`Client`](crate::Client) | `running` |
//!
//! Retries, hedges, deadlines and cleanups are those of [`ringcached_delivery`]. All state is behind one lock, which is
//! never held across an await.

mod clock;
mod dispatch;
mod hot;
mod ledger;
mod link;
mod peer;
mod peers;
mod running;
mod side;
mod tasks;

pub use dispatch::{Dispatch, DispatchCounts, DispatchPolicy, FlushOutcome, LinkInput, TICK_MS};
pub use ledger::JournalUpdate;
pub use peer::LinkKind;
pub(crate) use running::RunningCluster;

use crate::node::{ByteStream, ClientOptions, ServerNode};
use crate::request::random;
use crate::ring::ClusterRing;
use crate::{ClientBuilder, ClientError};
use bincode::{Decode, Encode};
use peer::NodePeer;
use ringcached_delivery::{BatchPace, RequestSet};
use ringcached_protocol::item::Timestamp;
use ringcached_protocol::mux::{MuxRequest, NodeLimits, NodeUsage};
use ringcached_ring::{NodeId, Ring, ZoneId};
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// At startup, once one node is usable, the client waits at most this long for the other nodes and the ring.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_millis(200);

/// Sends requests to the nodes of a cluster. Clones share the same connections and state.
///
/// Nothing is sent unless [`run`](Self::run) is being polled.
#[derive(Clone, Debug)]
pub struct ClusterClient(Arc<SharedClient>);

#[derive(Debug)]
struct SharedClient {
    state: Mutex<ClientState>,
    options: Arc<ClientOptions>,
    /// The seed addresses, as the user has given them.
    seeds: Vec<String>,
    /// The monotonic time and the wall-clock time at which the client was created. `now` is derived from them.
    started: (Instant, Timestamp),
    /// Whether the tick task has slowed down for lack of work, so that a new batch has to wake it.
    is_idle: AtomicBool,
    /// Wakes the idle tick task.
    work_submitted: Notify,
    /// Wakes the task that keeps a link to each peer.
    peers_changed: Notify,
    /// Wakes the task that reads the ring.
    view_changed: Notify,
    /// Wakes the task that resolves the seeds' host names.
    lookup_needed: Notify,
    /// Why the last attempt to reach a node has failed. A transient error doesn't replace a permanent one.
    last_error: Mutex<Option<ClientError>>,
    /// The encoded frames in which a proxy reports on itself. They are sent to each node along with the next ping.
    report: Mutex<Arc<[u8]>>,
    /// The last answer to `stats ring` or `stats ring nodes`.
    ring_text: Mutex<String>,
}

struct ClientState {
    dispatch: Dispatch,
    journal: Option<Box<dyn StateJournal>>,
}

/// Persists a client's pending removals and related state, so that the next process can recover them after a crash.
pub trait StateJournal: Send {
    /// Makes a change to the journal. All requests wait meanwhile, so this has to give up after a short time.
    fn write(&mut self, update: JournalUpdate);

    /// Whether all writes since the last snapshot have succeeded. If not, the client soon writes a new snapshot.
    fn is_complete(&mut self) -> bool;

    /// Reads a monotonic clock that is shared with the next process.
    fn now_ms(&self) -> u64;
}

/// The locked [`Dispatch`]. Dropping it writes the changes to the journal while the lock is still held, so no caller
/// can take an answer that relies on a change which a crash would lose.
struct DispatchGuard<'a> {
    state: MutexGuard<'a, ClientState>,
    client: &'a ClusterClient,
}

/// A snapshot of a client's state, for metrics and readiness checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The number of known nodes.
    pub nodes: usize,
    /// The number of nodes that the client sends requests to.
    pub nodes_in_use: usize,
    /// The number of keys and prefixes that the client has yet to remove.
    pub pending_removals: usize,
    /// The number of removals that were dropped because the pending list was full.
    pub dropped_removals: u64,
    /// The request counters.
    pub counts: DispatchCounts,
}

/// The client state that is handed to a new process during an upgrade.
#[derive(Clone, Debug, Encode, Decode)]
pub struct SavedClient {
    records: Vec<u8>,
    ring_text: String,
    /// The encoded ring. It is saved separately, because `ring_text` may only list the nodes.
    ring_bytes: Vec<u8>,
}

/// A future for the answers to a batch. Dropping it doesn't cancel the requests.
#[derive(Debug)]
#[must_use]
pub struct PendingBatch {
    client: ClusterClient,
    /// The batch's slot in the dispatch, or `None` once the future has returned the answers.
    slot: Option<usize>,
}

/// A future for the outcome of a flush. Dropping it doesn't cancel the flush.
#[derive(Debug)]
#[must_use]
pub struct FlushInFlight {
    client: ClusterClient,
    serial: u64,
}

impl ClusterClient {
    /// Creates the client of a proxy, whose requests fail at once while no node can be reached. The
    /// builder's timeout is their deadline.
    #[must_use]
    pub fn for_proxy(builder: ClientBuilder) -> Self {
        Self::new(builder.nodes, &Arc::new(builder.options), true)
    }

    fn new(seeds: Vec<String>, options: &Arc<ClientOptions>, fails_fast: bool) -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = Timestamp::default() + wall;
        let policy = DispatchPolicy {
            deadline_ms: options.timeout.as_millis().max(1) as u64,
            fails_fast,
            zone: options.zone.as_deref().map(ZoneId::from_name),
        };
        let client = Self(Arc::new(SharedClient {
            state: Mutex::new(ClientState {
                dispatch: Dispatch::new(policy, random(), now),
                journal: None,
            }),
            options: Arc::clone(options),
            seeds,
            started: (Instant::now(), now),
            is_idle: AtomicBool::new(false),
            work_submitted: Notify::new(),
            peers_changed: Notify::new(),
            view_changed: Notify::new(),
            lookup_needed: Notify::new(),
            last_error: Mutex::default(),
            report: Mutex::default(),
            ring_text: Mutex::default(),
        }));
        client.set_seeds(client.0.seeds.clone());
        client.dispatch().set_has_unresolved_name(client.seed_names().next().is_some(), now);
        client
    }

    /// The client's clock, from which the expiries of its requests count. It never jumps.
    #[inline]
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.time_at_elapsed(self.started().elapsed())
    }

    /// When the client was created.
    #[inline]
    #[must_use]
    pub fn started(&self) -> Instant {
        self.0.started.0
    }

    /// Converts a time since [`Self::started`] to the client's [clock](Self::now), for callers that read the monotonic
    /// clock themselves.
    #[inline]
    #[must_use]
    pub fn time_at_elapsed(&self, elapsed: Duration) -> Timestamp {
        self.0.started.1 + elapsed
    }

    #[inline]
    fn dispatch(&self) -> DispatchGuard<'_> {
        DispatchGuard { state: self.0.state.locked(), client: self }
    }

    /// Submits a batch of requests. Their timeout starts now.
    pub fn submit(&self, requests: RequestSet, pace: BatchPace) -> PendingBatch {
        let slot = self.dispatch().submit(requests, pace, self.now());
        self.wake_tick_task();
        PendingBatch { client: self.clone(), slot: Some(slot) }
    }

    /// Schedules the removal of a key whose `set` or `delete` is never going to be sent.
    pub fn remove_later(&self, key: &[u8]) {
        self.dispatch().remove_later(key, self.now());
        self.wake_tick_task();
    }

    #[inline]
    fn wake_tick_task(&self) {
        if self.0.is_idle.load(Ordering::Relaxed) && self.0.is_idle.swap(false, Ordering::Relaxed) {
            self.0.work_submitted.notify_one();
        }
    }

    /// Flushes the keys with a prefix, which may be empty, at this time of the client's clock.
    pub fn flush(&self, prefix: &[u8], due: Timestamp) -> FlushInFlight {
        let serial = self.dispatch().submit_flush(prefix, due, self.now());
        self.wake_tick_task();
        FlushInFlight { client: self.clone(), serial }
    }

    /// Opens a plain connection to one of the nodes in use, and logs in.
    ///
    /// # Errors
    /// If no node can be reached within the deadline.
    pub async fn open_stream(&self) -> Result<Box<dyn ByteStream>, ClientError> {
        let metadata_peer =
            || self.dispatch().peers().metadata_peer().map(|node| self.server_at(&node.address));
        let opened = async {
            // The links are still being opened just after a start or an upgrade.
            while metadata_peer().is_none() && self.dispatch().peers().may_answer_within(0) {
                sleep(Duration::from_millis(1)).await;
            }
            metadata_peer().ok_or_else(|| self.last_error())?.open_stream().await
        };
        timeout(self.0.options.timeout, opened).await.map_err(|_| ClientError::TimedOut)?
    }

    /// Waits until the client has connected to the nodes and read the ring. Once one node is usable, it waits only
    /// briefly for the rest.
    ///
    /// # Errors
    /// If no node can be used within `limit`, or all have refused.
    pub async fn wait_until_connected(&self, limit: Duration) -> Result<(), ClientError> {
        let until = Instant::now() + limit;
        let mut usable_since = None;
        loop {
            let (is_usable, is_connecting, lacks_ring) = {
                let dispatch = self.dispatch();
                let peers = dispatch.peers();
                let is_connecting = peers.is_connecting();
                let lacks_ring = peers.ring().is_none() && peers.ring_seed().is_some();
                (peers.usable().next().is_some(), is_connecting, lacks_ring)
            };
            if is_usable {
                let waited = usable_since.get_or_insert_with(Instant::now).elapsed();
                if !is_connecting && !lacks_ring || waited >= STARTUP_GRACE_PERIOD {
                    return Ok(());
                }
            } else if Instant::now() >= until || !is_connecting && self.last_error().is_permanent()
            {
                return Err(self.last_error());
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Why the last attempt to reach a node has failed.
    #[must_use]
    pub fn last_error(&self) -> ClientError {
        self.0.last_error.locked().clone().unwrap_or(ClientError::TimedOut)
    }

    /// The client's current state and counters.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        let dispatch = self.dispatch();
        let peers = dispatch.peers();
        let nodes_in_use = peers.usable().count();
        ClusterStatus {
            nodes: peers.ring().map_or(0, |ring| ring.view().nodes().len()).max(nodes_in_use),
            nodes_in_use,
            pending_removals: dispatch.pending().len(),
            dropped_removals: dispatch.pending().dropped(),
            counts: dispatch.counts(),
        }
    }

    /// The nodes' limits, or `None` until a node has answered.
    #[must_use]
    pub fn limits(&self) -> Option<NodeLimits> {
        self.dispatch().limits()
    }

    /// Whether the cluster uses a strict quorum, so that a read without an answer has to be an error instead of a miss.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.dispatch().is_strict()
    }

    /// Whether any request or removal is unfinished.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.dispatch().has_work()
    }

    /// Returns the number and node name of each peer on the ring. Without a ring, it returns all peers, with their
    /// addresses as names.
    #[must_use]
    pub fn node_names(&self) -> Vec<(usize, String)> {
        let dispatch = self.dispatch();
        let ring = dispatch.peers().ring();
        let named = dispatch.addresses().filter_map(|(peer, address)| {
            Some((peer, ring.map_or(Some(&**address), |ring| ring.name_at(address))?.to_owned()))
        });
        named.collect()
    }

    /// The name of a peer's node, or else its address. None if the peer has been forgotten.
    #[must_use]
    pub fn node_name(&self, peer: usize) -> Option<String> {
        let dispatch = self.dispatch();
        let (_, address) = dispatch.addresses().find(|&(number, _)| number == peer)?;
        let name = dispatch.peers().ring().and_then(|ring| ring.name_at(address));
        Some(name.unwrap_or(address).to_owned())
    }

    /// The address of each node in use, and the memory usage that it last reported. A node that has several addresses
    /// is listed once.
    #[must_use]
    pub fn nodes_in_use(&self) -> BTreeMap<NodeId, (Arc<str>, Option<NodeUsage>)> {
        let dispatch = self.dispatch();
        let nodes = dispatch.peers().usable().filter_map(|peer| {
            peer.connected().map(|open| (open.node(), (Arc::clone(&peer.address), open.usage)))
        });
        nodes.collect()
    }

    /// Opens a plain connection to the node at this address, and logs in. The caller must apply a timeout.
    ///
    /// # Errors
    /// If the node cannot be reached, or refuses the login.
    pub async fn open_stream_to(&self, address: &str) -> Result<Box<dyn ByteStream>, ClientError> {
        self.server_at(address).open_stream().await
    }

    /// Sets the report that is sent to every node along with its next ping.
    pub fn set_report<'a>(&self, report: impl IntoIterator<Item = MuxRequest<'a>>) {
        let mut frames = Vec::new();
        for frame in report {
            frame.write_head(0, &mut frames);
        }
        *self.0.report.locked() = frames.into();
    }

    /// Fails the requests in flight, and returns the state for a successor process. This client remains usable, in case
    /// the upgrade fails.
    #[must_use]
    pub fn save(&self) -> SavedClient {
        let records = self.dispatch().save_for_successor(self.now());
        let ring_text = self.0.ring_text.locked().clone();
        let ring_bytes = self.ring().map_or_default(|ring| ring.to_bytes());
        SavedClient { records, ring_text, ring_bytes }
    }

    /// Restores the state that the previous process has just [saved](Self::save). The saved ring is only used if this
    /// client has none yet.
    pub fn restore(&self, saved: SavedClient) {
        self.replay([&*saved.records].into_iter(), Some(0));
        if self.ring().is_none()
            && let Ok(ring) = Ring::from_bytes(&saved.ring_bytes)
            && let Some(ring) = ClusterRing::parse_nodes(&saved.ring_text, &ring)
        {
            self.set_ring(ring, saved.ring_text);
        }
    }

    /// Replays the batches from a previous process's [journal](StateJournal). `now_ms` is the current time by the
    /// journal's clock, or `None` if that clock has restarted since.
    pub fn replay<'a>(&self, mut batches: impl Iterator<Item = &'a [u8]>, now_ms: Option<u64>) {
        let now = self.now();
        let mut dispatch = self.dispatch();
        batches.all(|batch| dispatch.restore(batch, now, now_ms));
        dispatch.end_restore(now);
        drop(dispatch);
        self.wake_tick_task();
    }

    /// Sets the journal to which the client's state is written from now on, if any. Its content is replaced.
    pub fn set_journal(&self, journal: Option<Box<dyn StateJournal>>) {
        let mut guard = self.dispatch();
        guard.set_journaling(journal.is_some());
        guard.state.journal = journal;
    }

    /// Writes a snapshot to the journal, if a write to it has failed since the last one.
    pub fn repair_journal(&self) {
        let mut guard = self.dispatch();
        if guard.state.journal.as_mut().is_some_and(|journal| !journal.is_complete()) {
            guard.set_journaling(true);
        }
    }

    fn ring(&self) -> Option<Ring> {
        self.dispatch().peers().ring().map(|known| known.ring().clone())
    }

    /// Routes by `ring` from now on, unless its seed shows that it belongs to another cluster. Returns whether it is
    /// used.
    fn set_ring(&self, ring: ClusterRing, text: String) -> bool {
        let is_used = self.dispatch().set_ring(ring, self.now());
        if is_used {
            *self.0.ring_text.locked() = text;
            self.0.peers_changed.notify_one();
        }
        is_used
    }

    /// The seeds that are not IP addresses.
    fn seed_names(&self) -> impl Iterator<Item = &String> {
        self.0.seeds.iter().filter(|seed| seed.parse::<SocketAddr>().is_err())
    }

    fn set_seeds(&self, seeds: Vec<String>) {
        self.dispatch().set_seeds(seeds, self.now());
        self.0.peers_changed.notify_one();
    }

    fn server_at(&self, address: &str) -> Arc<ServerNode> {
        // The ring lists IP addresses, which certificates may not cover, so verify the first seed's host name instead.
        let tls_name = self.0.seeds.first().map(|seed| crate::node::host_of(seed));
        let tls_name = tls_name.filter(|name| name.parse::<std::net::IpAddr>().is_err());
        let is_seed = self.0.seeds.iter().any(|seed| seed == address);
        ServerNode::new(address.to_owned(), if is_seed { None } else { tls_name }, &self.0.options)
    }

    fn with_peer<R>(&self, peer: usize, read: impl FnOnce(&mut NodePeer) -> R) -> R {
        read(self.dispatch().peer_mut(peer))
    }
}

impl Deref for DispatchGuard<'_> {
    type Target = Dispatch;

    #[inline]
    fn deref(&self) -> &Dispatch {
        &self.state.dispatch
    }
}

impl DerefMut for DispatchGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Dispatch {
        &mut self.state.dispatch
    }
}

impl Drop for DispatchGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        let ClientState { dispatch, journal: Some(journal) } = &mut *self.state else { return };
        if let Some(update) = dispatch.take_journal_update(|| (self.client.now(), journal.now_ms()))
        {
            journal.write(update);
        }
    }
}

impl fmt::Debug for ClientState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.dispatch.fmt(f)
    }
}

impl PendingBatch {
    /// Reports that the caller's own client has [hung up](Dispatch::hang_up).
    pub fn hang_up(&self) {
        if let Some(slot) = self.slot {
            self.client.dispatch().hang_up(slot, self.client.now());
        }
    }
}

impl Future for PendingBatch {
    type Output = RequestSet;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<RequestSet> {
        let slot = self.slot.expect("a batch is not polled once it is over");
        let answered = self.client.dispatch().poll_batch(slot, context.waker());
        if answered.is_ready() {
            self.slot = None;
        }
        answered
    }
}

impl Drop for PendingBatch {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.client.dispatch().abandon(slot, self.client.now());
        }
    }
}

impl Future for FlushInFlight {
    type Output = FlushOutcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<FlushOutcome> {
        self.client.dispatch().poll_flush(self.serial, context.waker())
    }
}

impl Drop for FlushInFlight {
    fn drop(&mut self) {
        self.client.dispatch().abandon_flush(self.serial, self.client.now());
    }
}
