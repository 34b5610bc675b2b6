//! One thread's view of the cluster: where the requests for a key go, and what its current batch
//! has to send. The decisions are those of [`Authority`].

mod replica;
mod sampling;

use crate::authority::{Authority, Primary, RequestAge};
use crate::namespaces::WorkerNamespaces;
use crate::observe::counters::Counters;
use crate::observe::hot_keys::SampledOp;
use crate::observe::latency::BatchMarks;
use crate::peers::ClusterPeers;
use crate::peers::copies::{CopyBatch, SentCopies};
use crate::rpc::Rpc;
use crate::settings::write_ack::WriteAck;
use crate::shared::Shared;
use crate::shared_view::ViewReader;
use replica::LocalReplica;
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::{Failure, HashedKey, Timestamp};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::PREFETCH_MAX;
use sampling::Sampler;
use std::cell::{Cell, RefCell, RefMut};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::{fmt, thread};

/// Routes requests by key, for all sessions of one worker.
pub(crate) struct Router {
    shared: Arc<Shared>,
    worker: usize,
    view: RefCell<ViewReader>,
    namespaces: WorkerNamespaces,
    rpc: Rpc,
    sampler: Sampler,
    marks: BatchMarks,
    /// The copies of what the current batch has written.
    copies: RefCell<CopyBatch>,
    /// When the current batch began.
    now: Cell<Timestamp>,
    /// The sequence of the last reports on epochs then.
    sequence: Cell<u64>,
    /// When the current batch first checked its lease for a read.
    first_read_at: Cell<Option<Timestamp>>,
    age: Cell<RequestAge>,
}

impl Router {
    pub(crate) fn new(shared: &Arc<Shared>, worker: usize) -> Self {
        Self {
            shared: Arc::clone(shared),
            worker,
            view: RefCell::new(shared.view.reader()),
            namespaces: shared.namespaces.for_worker(worker),
            rpc: Rpc::new(shared, worker),
            sampler: Sampler::new(worker),
            marks: BatchMarks::new(shared.counters(worker)),
            copies: RefCell::default(),
            now: Cell::new(shared.now()),
            sequence: Cell::default(),
            first_read_at: Cell::default(),
            age: Cell::default(),
        }
    }

    /// Begins a batch: this thread uses one cluster view until the guard is dropped. The copies of
    /// the batch's writes have to be sent before that.
    #[inline]
    pub(crate) fn begin_batch(router: &Rc<Self>) -> BatchGuard {
        router.now.set(router.shared.now());
        router.sequence.set(router.shared.cluster.trust.own_sequence());
        router.shared.cluster.active_batches.begin(router.worker);
        router.view.borrow_mut().pin();
        BatchGuard(Rc::clone(router))
    }

    /// Begins a batch of a client's requests, which may have waited here for too long.
    #[inline]
    pub(crate) fn begin_client_batch(router: &Rc<Self>) -> BatchGuard {
        let guard = Self::begin_batch(router);
        router.namespaces.refresh();
        let stuck_at = router.shared.heartbeats.found_stuck_at(router.worker);
        let cluster = router.cluster();
        if cluster.stalls.may_have_old_requests(&cluster.leases, stuck_at, router.now()) {
            router.age.set(RequestAge::MaybeOld);
        }
        guard
    }

    /// When the current batch began. All its requests are judged by this moment.
    #[inline]
    pub(crate) fn now(&self) -> Timestamp {
        self.now.get()
    }

    #[inline]
    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    #[inline]
    pub(crate) fn cluster(&self) -> &ClusterPeers {
        &self.shared.cluster
    }

    #[inline]
    pub(crate) fn namespaces(&self) -> &WorkerNamespaces {
        &self.namespaces
    }

    pub(crate) fn rpc(&self) -> &Rpc {
        &self.rpc
    }

    #[inline]
    pub(crate) fn marks(&self) -> &BatchMarks {
        &self.marks
    }

    /// The number under which this thread counts.
    pub(crate) fn worker(&self) -> usize {
        self.worker
    }

    /// The counters for this node's own clients.
    #[inline]
    pub(crate) fn counters(&self) -> &Counters {
        self.shared.counters(self.worker)
    }

    /// Looks at the cluster view: that of the current batch, or else the latest.
    #[inline]
    pub(crate) fn view<R>(&self, look: impl FnOnce(&ClusterView) -> R) -> R {
        look(self.view.borrow_mut().view())
    }

    /// Asks what this node may do.
    #[inline]
    pub(crate) fn authority<R>(&self, ask: impl FnOnce(Authority<'_>) -> R) -> R {
        self.view(|view| ask(Authority::new(self.cluster(), view)))
    }

    /// The copies that this node keeps.
    pub(crate) fn replica(&self) -> LocalReplica<'_> {
        LocalReplica::new(self)
    }

    /// The seed with which all nodes hash keys.
    #[inline]
    pub(crate) fn seed(&self) -> u64 {
        self.view(|view| view.read_table().seed())
    }

    #[cfg(test)]
    pub(crate) fn hashed<'k>(&self, key: ringcached_protocol::item::Key<'k>) -> HashedKey<'k> {
        HashedKey::new(self.seed(), key)
    }

    /// Whether a request may have to wait: the cluster has other nodes, or is to have them, or looks
    /// up its misses elsewhere.
    #[inline]
    pub(crate) fn is_clustered(&self) -> bool {
        !self.view(ClusterView::is_alone)
            || self.shared.remotes.reads_through()
            || self.authority(|it| it.write_refusal(RequestAge::Fresh)).is_some()
    }

    /// Why this node refuses the writes of the current batch, if it does.
    #[inline]
    pub(crate) fn write_refusal(&self) -> Option<Failure> {
        self.authority(|it| it.write_refusal(self.age.get()))
    }

    /// The primary of a key at this moment.
    pub(crate) fn primary(&self, hash: KeyHash) -> Primary {
        self.authority(|it| it.primary(hash, || self.shared.now()))
    }

    /// The primary of a key, for a request of the current batch that never writes. That saves
    /// reading the clock again.
    ///
    /// It is safe because all requests of a batch arrive before it begins. A write that another
    /// node executes after the first read runs concurrently with all of them. A reply without it is
    /// as correct as one with it, however long the batch takes.
    #[inline]
    pub(crate) fn primary_for_read(&self, hash: KeyHash) -> Primary {
        self.authority(|it| it.primary(hash, || self.first_read_at()))
    }

    /// Whether this node alone may execute for a key. It is for work outside of a batch.
    pub(crate) fn is_primary_at(&self, hash: KeyHash, now: Timestamp) -> bool {
        self.authority(|it| it.primary(hash, || now)) == Primary::Me
    }

    #[inline]
    fn first_read_at(&self) -> Timestamp {
        let at = self.first_read_at.get().unwrap_or_else(|| self.shared.now());
        self.first_read_at.set(Some(at));
        at
    }

    /// Whether a read of the current batch may be answered from a copy on this node.
    #[inline]
    pub(crate) fn has_read_lease(&self, hash: KeyHash) -> bool {
        self.authority(|it| it.has_read_lease(hash, self.first_read_at()))
    }

    /// Whether a node that is down may still answer reads, by a lease from this one. Nobody tells it of
    /// a flush.
    pub(crate) fn has_absent_reader(&self) -> bool {
        self.cluster().readers.any(|node| !self.replica().is_live(node))
    }

    /// The replica to ask for a key before its primary, because only the replica is in this zone.
    /// Without a read lease of its own, this node expects that the replica has none either.
    #[inline]
    pub(crate) fn replica_in_zone(&self, hash: KeyHash) -> Option<NodeId> {
        if !self.view(|view| view.roster().has_several_zones()) {
            return None;
        }
        let is_responsive = |&node: &NodeId| {
            self.rpc.with_linked_peer(node, |peer| !peer.is_silent(self.now())) == Some(true)
        };
        let replica = self.view(|view| view.replicas_in_zone(hash, self.me()).find(is_responsive));
        replica.filter(|_| self.has_read_lease(hash))
    }

    /// The copies of what the current batch has written.
    pub(crate) fn copies(&self) -> RefMut<'_, CopyBatch> {
        self.copies.borrow_mut()
    }

    /// Journals a write of the current batch, if an absent node may have an older value.
    #[inline]
    pub(crate) fn journal(&self, hash: KeyHash) {
        if !self.cluster().journal.slots().is_empty() {
            self.journal_if_missed(hash);
        }
    }

    /// Does the same on a node that knows no other, and so has no keeper to wait for.
    #[inline]
    pub(crate) fn journal_alone(&self, hash: KeyHash) {
        let journal = &self.cluster().journal;
        if !journal.slots().is_empty() {
            journal.add(&[hash], None, None);
        }
    }

    #[cold]
    fn journal_if_missed(&self, hash: KeyHash) {
        let ClusterPeers { journal, write_ack, me, .. } = self.cluster();
        if !journal.slots().contains(self.shared.store.slot(hash)) {
            return;
        }
        if *write_ack == WriteAck::One {
            journal.add(&[hash], None, None);
        } else {
            self.copies().add_to_journal(*me, hash);
        }
    }

    /// Adds invalidations to the current batch, for the mirrors of a key that has just changed.
    #[inline]
    pub(crate) fn invalidate_mirrors(&self, hash: KeyHash) {
        let count = self.cluster().invalidate_mirrors(&mut self.copies(), hash, self.now());
        self.counters().mirror_invalidations.add(count);
    }

    /// Sends the copies of the current batch, if it has any.
    pub(crate) fn send_copies(&self) -> Option<SentCopies> {
        let has_copies = !self.copies().is_empty();
        has_copies.then(|| self.rpc.replicate(&self.copies.take(), self.sequence.get(), self.now()))
    }

    /// Counts a request towards the hot keys.
    #[inline]
    pub(crate) fn sample(&self, key: HashedKey<'_>, op: impl FnOnce() -> SampledOp) {
        if self.sampler.is_due() {
            self.sampler.take(&self.shared, key, op(), self.now());
        }
    }

    /// Prefetches the items of the keys that this node owns, up to `PREFETCH_MAX`. A
    /// single key is not looked up in the ring for that.
    pub(crate) fn prefetch(&self, keys: impl Iterator<Item = KeyHash>) {
        let mut hashes = [KeyHash(0); PREFETCH_MAX];
        let mut count = 0;
        for (place, hash) in hashes.iter_mut().zip(keys) {
            *place = hash;
            count += 1;
        }
        if count > 1 {
            let local = self.view(|view| partition_local(view, self.me(), &mut hashes[..count]));
            self.shared.store.prefetch(&hashes[..local]);
        }
    }

    fn me(&self) -> NodeId {
        self.shared.cluster.me
    }
}

/// Moves the hashes of the keys that `me` owns to the front, and returns their number. The loop is
/// short, so that its waits for memory overlap. The next lookup finds these entries of the ring in
/// the processor's cache.
fn partition_local(view: &ClusterView, me: NodeId, hashes: &mut [KeyHash]) -> usize {
    if view.is_alone() {
        return hashes.len();
    }
    let table = view.read_table();
    let me = view.roster().index_of(me);
    let mut is_local = [false; PREFETCH_MAX];
    for (is_local, &hash) in is_local.iter_mut().zip(&*hashes) {
        *is_local = me.is_some_and(|me| table.owners(hash).contains(me));
    }
    let mut local = 0;
    for at in 0..hashes.len() {
        hashes[local] = hashes[at];
        local += usize::from(is_local[at]);
    }
    local
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router").finish_non_exhaustive()
    }
}

/// Ends a worker's batch when dropped.
pub(crate) struct BatchGuard(Rc<Router>);

impl Deref for BatchGuard {
    type Target = Rc<Router>;

    fn deref(&self) -> &Rc<Router> {
        &self.0
    }
}

impl Drop for BatchGuard {
    #[inline]
    fn drop(&mut self) {
        let router = &self.0;
        router.first_read_at.set(None);
        router.age.set(RequestAge::Fresh);
        router.view.borrow_mut().unpin();
        router.shared.cluster.active_batches.end(router.worker);
        if thread::panicking() {
            // The next request must not wait for the copies of the one that panicked. They are
            // still sent, because its write may have been executed.
            router.copies().end_request();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn only_reads_reuse_an_earlier_moment_of_their_batch() {
        let clock_ms = Arc::new(AtomicU64::new(START_MS));
        let shared = node_of(&[NodeId(1)], &clock_ms);
        let router = Rc::new(Router::new(&shared, 0));
        shared.cluster.tick(shared.now());
        let guard = Router::begin_batch(&router);
        assert_eq!(router.primary_for_read(KeyHash(1)), Primary::Me);
        // The node stalls for so long that other nodes may declare it down.
        clock_ms.fetch_add(10_000, Ordering::Relaxed);
        assert_eq!(router.primary_for_read(KeyHash(2)), Primary::Me);
        assert_eq!(router.primary(KeyHash(2)), Primary::NoneYet);
        drop(guard);
        let _next = Router::begin_batch(&router);
        assert_eq!(router.primary_for_read(KeyHash(2)), Primary::NoneYet);
    }
}
