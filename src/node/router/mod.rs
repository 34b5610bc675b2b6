//! Routes each key to its primary, and local requests to the store.

pub(crate) mod read_routing;
mod replica;
mod sampling;
pub(crate) mod timing;

use crate::observe::counters::Counters;
use crate::observe::hot_keys::SampledOp;
use crate::observe::latency::{Latencies, RequestCounts};
use crate::observe::watch::Topic;
use crate::peers::ClusterPeers;
use crate::peers::batch::{OutgoingBatch, RequestRef, SentBatch};
use crate::peers::cluster_peers::VersionState;
use crate::peers::completion::{CallSet, Completion};
use crate::peers::latency::HEDGE_MS;
use crate::peers::slots::SlotSet;
use crate::shared::Shared;
use crate::shared_view::ViewReader;
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::{HashedKey, Op, Outcome, StoreOp, Timestamp};
use ringcached_protocol::memcache::Protocol;
use ringcached_protocol::memcache::text::reply;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{PREFETCH_MAX, ReadMode, SharedValue, StoredItem};
use ringcached_wire::{ExecuteAs, Message};
use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use std::{fmt, thread};

/// A node that checks for an answer this many milliseconds late was busy itself. The answer may
/// have arrived already, and wait to be read.
pub(super) const LATE_CHECK_MS: u64 = 10;

/// Routes requests by key, for all sessions of one worker. Every request for an item passes through
/// the router. No other type knows the primary and the other owners of a key.
pub(crate) struct Router {
    pub(crate) shared: Arc<Shared>,
    view: RefCell<ViewReader>,
    worker: usize,
    /// Requests and copies that the current batch sends to other nodes.
    batch: RefCell<OutgoingBatch>,
    /// Keys of this node whose execution was deferred in the current batch. Later requests of the
    /// batch for the same keys must not overtake the deferred ones.
    deferred_keys: RefCell<Vec<KeyHash>>,
    /// Whether the requests of the current batch may be from before a long stall of this node.
    has_old_requests: Cell<bool>,
    /// When the current batch began.
    now: Cell<Timestamp>,
    /// The time of the first read of the current batch.
    first_read_at: Cell<Option<Timestamp>>,
    /// When the input of the next batch was found ready, if it has waited since.
    pub(crate) ready_since: Cell<Option<Instant>>,
    /// Takes the counts of clients' requests that are counted later, by their replies.
    pub(crate) discarded_counts: Counters,
    /// The counts of clients' requests when the last batch ended.
    request_counts: Cell<RequestCounts>,
    /// The requests to skip between the last sample of hot keys and the next one.
    sample_gap: Cell<u32>,
    /// How many of them are left.
    until_sample: Cell<u32>,
    /// The state of the random numbers that choose the gaps.
    sample_state: Cell<u32>,
}

impl Router {
    pub(crate) fn new(shared: &Arc<Shared>, worker: usize) -> Self {
        Self {
            shared: Arc::clone(shared),
            view: RefCell::new(shared.view.reader()),
            worker,
            batch: RefCell::default(),
            deferred_keys: RefCell::default(),
            has_old_requests: Cell::default(),
            now: Cell::new(shared.now()),
            first_read_at: Cell::default(),
            ready_since: Cell::default(),
            discarded_counts: Counters::default(),
            request_counts: Cell::new(RequestCounts::of(shared.counters(worker))),
            sample_gap: Cell::default(),
            until_sample: Cell::default(),
            sample_state: Cell::new(1),
        }
    }

    /// Begins a batch: this thread uses one cluster view until the guard is dropped. Two writes of
    /// a key in one batch thus take the same route, in order.
    #[inline]
    pub(crate) fn begin_batch(router: &Rc<Self>) -> BatchGuard {
        router.now.set(router.shared.now());
        router.shared.cluster.active_batches.begin(router.worker);
        router.view.borrow_mut().pin();
        BatchGuard(Rc::clone(router))
    }

    /// When the current batch began. All its requests are judged by this moment.
    #[inline]
    pub(crate) fn now(&self) -> Timestamp {
        self.now.get()
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn cluster(&self) -> &ClusterPeers {
        &self.shared.cluster
    }

    pub(crate) fn counters(&self) -> &Counters {
        self.shared.counters(self.worker)
    }

    pub(crate) fn latencies(&self) -> &Latencies {
        self.shared.latencies(self.worker)
    }

    pub(crate) fn counters_for_peers(&self) -> &Counters {
        self.shared.counters_for_peers(self.worker)
    }

    /// Reads an item.
    #[inline]
    pub(crate) fn read<R>(
        &self,
        key: HashedKey<'_>,
        mode: ReadMode,
        visit: impl FnOnce(&StoredItem<'_>) -> R,
    ) -> Option<R> {
        if mode == ReadMode::Counted {
            self.sample(key, SampledOp::Read);
        }
        self.shared.store.read(key, self.now(), mode, visit)
    }

    /// Executes `op` here, and copies a change to the other owners.
    #[inline]
    pub(crate) fn apply<R>(
        &self,
        key: HashedKey<'_>,
        op: &Op<'_>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        self.sample(key, SampledOp::of(op));
        self.execute(key, op, None, visit)
    }

    /// Writes a value here, and copies it to the other owners. A large value with a buffer of its
    /// own (`shared`) is stored without being copied.
    #[inline]
    pub(crate) fn store<R>(
        &self,
        key: HashedKey<'_>,
        store: StoreOp<'_>,
        shared: Option<&SharedValue>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        let value_len = shared.map_or(store.value, AsRef::as_ref).len();
        self.sample(key, SampledOp::Store(value_len));
        self.execute(key, &Op::Store(store), shared, visit)
    }

    /// Executes an operation, copies a change to the other owners, and announces it to clients.
    #[inline]
    fn execute<R>(
        &self,
        key: HashedKey<'_>,
        op: &Op<'_>,
        shared: Option<&SharedValue>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        let now = self.now();
        let mut has_changed = false;
        let result =
            self.shared.store.apply_with_large_value(key, now, op, shared, |outcome, found| {
                has_changed = op.has_changed(outcome);
                self.replicate(key, has_changed, found);
                // A tombstone is for the other owners. The client sees that there is no item.
                visit(outcome, found.filter(|found| !found.is_tombstone()))
            });
        self.announce_change(key, has_changed, now);
        result
    }

    /// Tells clients that keep copies of items that this one has changed.
    #[inline]
    fn announce_change(&self, key: HashedKey<'_>, has_changed: bool, now: Timestamp) {
        if has_changed && self.shared.watch.wants(Topic::Changes) {
            self.shared.watch.announce_change(key.key.bytes(), now);
        }
    }

    /// The seed with which all nodes hash keys.
    #[inline]
    pub(crate) fn seed(&self) -> u64 {
        self.view.borrow_mut().view().read_table().seed()
    }

    /// Prefetches the items of the keys whose first owner is this node, up to `PREFETCH_MAX`. A
    /// single key is not looked up in the ring for that.
    pub(crate) fn prefetch(&self, keys: impl Iterator<Item = KeyHash>) {
        let mut hashes = [KeyHash(0); PREFETCH_MAX];
        let mut count = 0;
        for (place, hash) in hashes.iter_mut().zip(keys) {
            *place = hash;
            count += 1;
        }
        if count > 1 {
            let local = self.partition_local(&mut hashes[..count]);
            self.shared.store.prefetch(&hashes[..local]);
        }
    }

    /// Moves the hashes whose first owner is this node to the front, and returns their number. The
    /// loop is short, so that its waits for memory overlap. The next lookup finds these entries of
    /// the ring in the processor's cache.
    fn partition_local(&self, hashes: &mut [KeyHash]) -> usize {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        if view.is_alone() {
            return hashes.len();
        }
        let table = view.read_table();
        let me = view.index_of(self.me());
        let mut is_local = [false; PREFETCH_MAX];
        for (is_local, &hash) in is_local.iter_mut().zip(&*hashes) {
            *is_local = Some(table.owners(hash).primary()) == me;
        }
        let mut local = 0;
        for at in 0..hashes.len() {
            hashes[local] = hashes[at];
            local += usize::from(is_local[at]);
        }
        local
    }

    #[cfg(test)]
    pub(crate) fn hashed<'k>(&self, key: ringcached_protocol::item::Key<'k>) -> HashedKey<'k> {
        HashedKey::new(self.seed(), key)
    }

    /// Whether the cluster has other nodes, or is to have them.
    #[inline]
    pub(crate) fn is_clustered(&self) -> bool {
        !self.view.borrow_mut().view().is_alone() || self.lacks_write_quorum()
    }

    /// Whether this node refuses writes: it sees too few serving nodes, or they may be outdated.
    #[inline]
    pub(crate) fn refuses_writes(&self) -> bool {
        self.lacks_write_quorum() || self.has_old_requests.get()
    }

    /// Whether a stall is the only reason why this node refuses writes.
    pub(crate) fn refuses_writes_after_stall(&self) -> bool {
        self.has_old_requests.get() && !self.lacks_write_quorum()
    }

    /// The text reply to a write that this node refuses.
    pub(crate) fn write_refusal(&self) -> &'static [u8] {
        if self.refuses_writes_after_stall() { reply::STALLED } else { reply::TOO_FEW_NODES }
    }

    fn lacks_write_quorum(&self) -> bool {
        self.shared.cluster.lacks_write_quorum.load(Ordering::Relaxed)
    }

    /// Finds out whether requests have waited here for too long. Must be called before those of a client
    /// are executed.
    #[inline]
    pub(crate) fn check_age(&self) {
        let stuck_at = self.shared.heartbeats.found_stuck_at(self.worker);
        self.has_old_requests.set(self.shared.cluster.may_have_old_requests(stuck_at, self.now()));
    }
}

/// The node, or nodes, that execute a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// This node, which is the primary.
    Local,
    /// Another node, the primary.
    Primary(NodeId),
    /// No node yet: this node is the primary, but has no valid lease, or an earlier request for the
    /// key waits for it.
    AwaitingLease,
    /// No node at the moment: the primary may not execute yet.
    NoPrimaryYet,
    /// No node soon: all owners of the key are down.
    OwnersDown,
    /// No node: the request is a write, and this node accepts none at the moment.
    WritesRefused,
    /// This node's own copy, though another node is primary.
    LocalReplica,
    /// The copy of another node that is not the primary.
    RemoteReplica(NodeId),
}

/// Ends a worker's batch when dropped.
pub(crate) struct BatchGuard(Rc<Router>);

impl Drop for BatchGuard {
    #[inline]
    fn drop(&mut self) {
        self.0.deferred_keys.borrow_mut().clear();
        self.0.first_read_at.set(None);
        self.0.has_old_requests.set(false);
        self.0.view.borrow_mut().unpin();
        self.0.shared.cluster.active_batches.end(self.0.worker);
        if thread::panicking() {
            // The next request must not wait for the copies of the one that panicked. They are
            // still sent, because its write may have been executed.
            self.0.end_request();
        }
    }
}

/// Routing to other nodes.
impl Router {
    /// The route of a request for a key. A request that only reads (`only_reads`) may be judged by
    /// an earlier moment of the current batch.
    pub(crate) fn route(&self, hash: KeyHash, only_reads: bool) -> Route {
        let mut reader = self.view.borrow_mut();
        let in_batch = reader.is_pinned();
        let may_reuse_time = only_reads && in_batch;
        let view = reader.view();
        let cluster = &self.shared.cluster;
        let route = match view.primary(hash) {
            Some(node) if node != cluster.me => return Route::Primary(node),
            // Another node may have become primary. This node has to find out before it executes.
            Some(_)
                if !cluster.has_lease(view, hash, self.lease_time(may_reuse_time))
                    || self.deferred_keys.borrow().contains(&hash) =>
            {
                Route::AwaitingLease
            }
            // The previous primary may still hold a lease.
            Some(_) if cluster.held_back.has(view.slot(hash)) => Route::NoPrimaryYet,
            Some(_) => return Route::Local,
            None if self.knows_down_nodes(view) && view.are_all_owners_down(hash) => {
                return Route::OwnersDown;
            }
            None => return Route::NoPrimaryYet,
        };
        if in_batch {
            self.deferred_keys.borrow_mut().push(hash);
        }
        route
    }

    /// Whether this node would know if an owner it sees as down were alive.
    fn knows_down_nodes(&self, view: &ClusterView) -> bool {
        self.shared.cluster.has_ticked_lately(self.shared.now())
            && view.index_of(self.me()).is_some_and(|me| view.executes(me))
    }

    pub(crate) fn is_me(&self, node: NodeId) -> bool {
        self.me() == node
    }

    /// Whether `node` has sent no answer for longer than a read waits. The read was sent at
    /// `sent_at`, and this node was to check on it at `due`. If this node checks late, it was busy
    /// itself, and the other node gets more time.
    fn is_slow(&self, node: NodeId, sent_at: Timestamp, due: Timestamp) -> bool {
        let now = self.now();
        let checked_late = now.unix_ms() > due.unix_ms() + LATE_CHECK_MS;
        let more_ms = if checked_late { 3 * HEDGE_MS.start() } else { 0 };
        let lane = self.shared.lane(self.worker);
        self.shared.cluster.peer(node).is_none_or(|peer| {
            let hedge_ms = peer.hedge_after_ms();
            let has_waited = due.unix_ms() >= sent_at.unix_ms() + hedge_ms;
            has_waited && peer.is_slow(lane, now, hedge_ms + more_ms)
        })
    }

    /// Whether a read stops waiting for `node`; if so, the circuit breaker counts a failure.
    pub(crate) fn check_read_timeout(
        &self,
        node: NodeId,
        sent_at: Timestamp,
        due: Timestamp,
    ) -> bool {
        let is_slow = self.is_slow(node, sent_at, due);
        if is_slow {
            self.shared.cluster.count_timeout(node, self.now());
        }
        is_slow
    }

    /// Adds a request to the batch, for the node that is the primary of its key.
    ///
    /// If the primary's copy may be stale, this node sends its own copy first. After a network
    /// partition, for example, the other side continues with what this node wrote during the
    /// partition.
    pub(crate) fn ask_primary(
        &self,
        primary: NodeId,
        hash: KeyHash,
        protocol: Protocol,
        reads: bool,
        request: &[&[u8]],
    ) -> RequestRef {
        let mut batch = self.batch();
        let cluster = &self.shared.cluster;
        // While this node catches up, the others may not be marked as stale yet.
        if cluster.stale.has(primary, self.slot(hash)) || !self.executes(cluster.me) {
            let since_ms = cluster.in_sync_until_ms.load(Ordering::Relaxed);
            self.offer(primary, hash, since_ms, self.shared.now(), &mut batch);
        }
        batch.add_request(primary, ExecuteAs::Primary, protocol, reads, request)
    }

    /// Whether no node that may answer a request has been reachable for long.
    pub(crate) fn is_key_unreachable(&self, primary: NodeId, hash: KeyHash, reads: bool) -> bool {
        if !self.is_unreachable(primary) {
            return false;
        }
        let others = self.live_owners_except(hash, Some(primary));
        !reads || others.iter().all(|&owner| self.is_unreachable(owner))
    }

    /// Whether `node` has been unreachable for long.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.shared.cluster.unreachable_nodes.has(node)
    }

    /// Whether `node` keeps copies.
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        view.index_of(node).is_some_and(|index| view.keeps_copies(index))
    }

    /// Whether the view expects nothing of `node`: it is down, or catches up without a link.
    pub(crate) fn is_unavailable(&self, node: NodeId) -> bool {
        self.view.borrow_mut().view().is_unavailable(node)
    }

    /// Whether this node accepts copies from `node`.
    pub(crate) fn accepts_copies_from(&self, node: NodeId) -> bool {
        self.view.borrow_mut().view().accepts_writes_from(node)
    }

    /// The slots that `node` owns by the ring for reads.
    pub(crate) fn slots_of(&self, node: NodeId) -> Vec<u32> {
        self.view.borrow_mut().view().slots_of(node)
    }

    pub(crate) fn batch(&self) -> RefMut<'_, OutgoingBatch> {
        self.batch.borrow_mut()
    }

    /// Ends the current request, and returns the calls that must be acknowledged before its reply.
    pub(crate) fn end_request(&self) -> CallSet {
        self.batch().end_request()
    }

    /// Sends the batch to the other nodes.
    pub(crate) fn send(&self, batch: OutgoingBatch, now: Timestamp) -> SentBatch {
        let store = &self.shared.store;
        let versions =
            VersionState { floor: store.flush_floor(now), time: store.version_time(now) };
        self.shared.cluster.send(self.shared.lane(self.worker), batch, versions, now)
    }

    /// Sends a node a call on this thread's lane. `message` makes the message for a call number.
    pub(crate) fn call<'m>(
        &self,
        to: NodeId,
        now: Timestamp,
        message: impl Fn(u32) -> Message<'m>,
    ) -> Arc<Completion> {
        self.shared.cluster.call_all_on(self.shared.lane(self.worker), &[to], now, message)
    }

    /// The slots whose writes this node receives.
    pub(crate) fn own_slots(&self) -> SlotSet {
        let mut reader = self.view.borrow_mut();
        reader.view().slots_kept_by(self.me()).into_iter().collect()
    }

    /// All live nodes, without this one.
    pub(crate) fn live_others(&self) -> Vec<NodeId> {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let live = (0..).zip(view.nodes()).filter(|&(index, _)| view.keeps_copies(index));
        live.map(|(_, &node)| node).filter(|&node| !self.is_me(node)).collect()
    }

    /// Sets a timer that wakes the batch when it is time for hedged reads.
    pub(crate) fn wake_for_hedge(&self, sent: &SentBatch) {
        let cluster = &self.shared.cluster;
        let hedge_ms =
            |node| cluster.peer(node).map_or(*HEDGE_MS.start(), |peer| peer.hedge_after_ms());
        if let Some(ms) = sent.readers().map(hedge_ms).min() {
            self.wake_after(&sent.completion, ms);
        }
    }

    fn wake_after(&self, completion: &Arc<Completion>, ms: u64) {
        self.shared.cluster.timers.wake_at(completion, self.now().after_ms(ms));
    }

    /// Whether a ring change has just moved primaries, and some nodes may not know it yet.
    pub(crate) fn has_just_changed(&self) -> bool {
        self.view.borrow_mut().view().has_new_primaries()
    }

    /// A completion without calls. It ends after `ms`, or when the cluster view changes.
    pub(crate) fn pause(&self, ms: u64) -> Arc<Completion> {
        let pause = Arc::new(Completion::pause());
        self.wake_after(&pause, ms);
        self.cluster().timers.paused.notify_one();
        pause
    }

    fn me(&self) -> NodeId {
        self.shared.cluster.me
    }

    /// Copies the change of an operation to the other owners.
    #[inline]
    fn replicate(&self, key: HashedKey<'_>, has_changed: bool, found: Option<&StoredItem<'_>>) {
        if let Some(found) = found
            && (has_changed || found.is_tombstone())
        {
            let mut reader = self.view.borrow_mut();
            let view = reader.view();
            if !view.is_alone() {
                self.shared.cluster.replicate(&mut self.batch(), view, key, found);
            }
        }
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use futures_util::FutureExt;
    use ringcached_protocol::item::{Expiry, Key, StoreMode};
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::atomic::AtomicU64;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    #[test]
    fn a_pause_calls_for_a_tick() {
        let shared = node_of(&[ME], &Arc::new(AtomicU64::new(START_MS)));
        let until = shared.now().after_ms(20);
        assert!(shared.cluster.is_idle_until(until));
        let _pause = Router::new(&shared, 0).pause(5);
        assert!(shared.cluster.timers.paused.notified().now_or_never().is_some());
        assert!(!shared.cluster.is_idle_until(until));
    }

    #[test]
    fn a_panic_leaves_no_waits_to_the_next_batch() {
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let router = Rc::new(Router::new(&shared, 0));
        let set = StoreOp::new(StoreMode::Set, b"v", Expiry::Never);
        let broken = catch_unwind(AssertUnwindSafe(|| {
            let _guard = Router::begin_batch(&router);
            let key = router.hashed(Key::new(b"k").unwrap());
            router.store(key, set, None, |_, _| ());
            panic!("as a bug in a command would");
        }));
        assert!(broken.is_err());
        let _next = Router::begin_batch(&router);
        assert!(router.end_request().is_empty(), "no reply waits for its copies");
        assert!(!router.batch().is_empty(), "the copy still goes to the other owner");
    }
}
