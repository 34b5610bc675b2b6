//! Loads a value from this node's disk, or from another owner if the disk can't return it.
//!
//! A value that a disk has lost is missing from that node, not from the cache. Suppose that A's disk fails, and that A
//! simply evicted what it can't read. As the primary, it would then answer with misses, and a `touch` would remove the sound
//! copy on B. As the source of a transfer, it would leave the item out, and B might drop its copy when the ring changes.
//!
//! But A still knows everything about the item except its bytes. So it asks the other owners for the value of exactly that
//! write, and whatever has waited for the load goes on as if the disk had answered. Since the bytes of a write never
//! change, this needs no lease, and it doesn't matter whether B is up to date.

use crate::worker::Worker;
use ringcached_calls::{CallOutcome, Completion};
use ringcached_links::CALL_TIMEOUT_MS;
use ringcached_protocol::item::{Get, Key, Meta, Op, Version, Wanted};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{DiskPriority, FlashLoad, FlashReadError, StoredItem};
use ringcached_wire::{Execute, ForwardedRequest, MirrorRequest, Reply, Role};
use smallvec::SmallVec;
use std::cell::RefCell;
use std::sync::Arc;
use std::task::Waker;

/// A pending load of one value, from the disk or from another owner.
#[derive(Debug)]
pub(crate) struct ValueLoad {
    disk: FlashLoad,
    owner_search: RefCell<SearchState>,
}

/// Why a load has no value. If several reasons apply, the one that is listed last is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LoadFailure {
    /// No owner has the value any more, so the item has been evicted.
    Lost,
    /// Every owner was asked in vain, but a disk that has failed may return the value once it recovers. Reads miss and
    /// leave the item alone. A write that needs the value treats the item as evicted, as a single node would. If it
    /// waited for a disk that never recovers, its key would fail until somebody overwrote it.
    Unreadable,
    /// An owner that may have a sound copy can't be asked now. It will either return or leave the ring, so a write that
    /// needs the value fails instead of destroying that copy.
    OwnerAway,
    /// Nothing is known yet, and another attempt may well succeed.
    Inconclusive,
}

#[derive(Debug)]
enum SearchState {
    NotStarted,
    Asking(Box<OwnerSearch>),
    Finished(LoadFailure),
}

/// Asks the other owners for a value, one at a time.
#[derive(Debug)]
struct OwnerSearch {
    key: Box<[u8]>,
    meta: Meta,
    /// The owners that are left to ask, in reverse order.
    owners: SmallVec<NodeId, 4>,
    call: Option<Arc<Completion>>,
    failure: LoadFailure,
}

impl ValueLoad {
    /// Starts to load an item's value. Returns `None` if the value is in memory, or too many are being loaded. It may
    /// be called while the item is locked.
    pub(crate) fn begin(
        worker: &Worker,
        hash: KeyHash,
        item: &StoredItem<'_>,
        priority: DiskPriority,
    ) -> Option<Self> {
        let disk = worker.store().flash()?.load(hash, item, priority, worker.number())?;
        Some(Self { disk, owner_search: RefCell::new(SearchState::NotStarted) })
    }

    /// Disables the fallback to other owners, because the request itself comes from one of them.
    pub(crate) fn only_from_disk(self) -> Self {
        Self { owner_search: RefCell::new(SearchState::Finished(LoadFailure::Unreadable)), ..self }
    }

    /// The underlying flash load, which identifies the item and holds its value once that has arrived.
    pub(crate) fn loaded(&self) -> &FlashLoad {
        &self.disk
    }

    /// Why there is no value. A load that hasn't [finished](Self::count_finished) is inconclusive.
    pub(crate) fn failure(&self) -> Option<LoadFailure> {
        if self.disk.has_value() {
            return None;
        }
        let of_disk = match self.disk.error() {
            Some(FlashReadError::Gone | FlashReadError::Corrupt) => LoadFailure::Lost,
            Some(FlashReadError::Failed) => LoadFailure::Unreadable,
            Some(FlashReadError::Busy) | None => LoadFailure::Inconclusive,
        };
        Some(match *self.owner_search.borrow() {
            SearchState::Finished(of_others) => of_disk.max(of_others),
            _ => LoadFailure::Inconclusive,
        })
    }

    /// Polls `loads`, and returns how many of them have finished before the first pending one. `waker` is woken when
    /// the next one may have finished.
    pub(crate) fn count_finished<'a>(
        mut loads: impl Iterator<Item = &'a Self>,
        worker: &Worker,
        waker: &Waker,
    ) -> usize {
        let mut over = 0;
        let pending = loads.find(|load| {
            let is_finished = load.is_finished(worker, waker);
            over += usize::from(is_finished);
            !is_finished
        });
        // Poll the remaining loads too. Disk reads progress by themselves, but other owners are only asked when a
        // load is polled.
        if pending
            .is_some_and(|load| !matches!(*load.owner_search.borrow(), SearchState::NotStarted))
        {
            loads.for_each(|load| _ = load.is_finished(worker, waker));
        }
        over
    }

    fn is_finished(&self, worker: &Worker, waker: &Waker) -> bool {
        let is_read = self.disk.is_finished(waker);
        match self.disk.error() {
            // Don't ask the other owners, because their disks are probably just as busy.
            Some(FlashReadError::Busy) => true,
            None if is_read || !self.disk.is_stalled() => is_read,
            _ => self.ask_other_owners(worker, waker),
        }
    }

    #[cold]
    fn ask_other_owners(&self, worker: &Worker, waker: &Waker) -> bool {
        let mut owner_search = self.owner_search.borrow_mut();
        if let SearchState::NotStarted = *owner_search {
            *owner_search = OwnerSearch::begin(worker, &self.disk)
                .map_or(SearchState::Finished(LoadFailure::Inconclusive), SearchState::Asking);
        }
        if let SearchState::Asking(search) = &mut *owner_search {
            if !search.is_finished(worker, &self.disk, waker) {
                return false;
            }
            *owner_search = SearchState::Finished(search.failure);
        }
        drop(owner_search);
        if let (Some(LoadFailure::Lost), Some(flash)) = (self.failure(), worker.store().flash()) {
            flash.evict(&self.disk);
        }
        self.disk.is_finished(waker)
    }
}

impl OwnerSearch {
    /// Prepares to ask the item's other owners. Returns `None` if the item has been written, moved or evicted since
    /// the load began.
    fn begin(worker: &Worker, load: &FlashLoad) -> Option<Box<Self>> {
        let describe = |key: Key<'_>, item: &StoredItem<'_>| {
            (item.extent() == Some(load.extent())).then(|| (key.bytes().into(), item.meta()))
        };
        let (key, meta) =
            worker.store().replica().find(load.hash(), worker.clock().now(), describe)??;
        let router = worker.router();
        let mut owners: SmallVec<NodeId, 4> = router.view(|view| {
            view.read_owners(load.hash()).iter().map(|owner| view.node(owner)).collect()
        });
        // An owner that is away, or hides its items while it catches up, may have the value later. And until
        // this node serves, it may not know the owners at all: it starts with a ring that has only itself.
        let are_all_serving =
            router.executes(router.me()) && owners.iter().all(|&owner| router.executes(owner));
        let failure = if are_all_serving { LoadFailure::Lost } else { LoadFailure::OwnerAway };
        owners.retain(|owner| *owner != router.me() && router.is_live(*owner));
        owners.reverse();
        Some(Box::new(Self { key, meta, owners, call: None, failure }))
    }

    /// Whether the load has been supplied with its value, or no owner is left to ask.
    fn is_finished(&mut self, worker: &Worker, load: &FlashLoad, waker: &Waker) -> bool {
        while !load.has_value() {
            if let Some(call) = &self.call {
                if !call.is_finished(waker) {
                    return false;
                }
                let outcome = self.call.take().and_then(|call| call.take(0));
                self.failure = self.failure.max(self.take_answer(outcome, load));
            } else if let Some(owner) = self.owners.pop() {
                self.call = self.ask(worker, owner, load);
            } else {
                break;
            }
        }
        true
    }

    fn ask(&self, worker: &Worker, owner: NodeId, load: &FlashLoad) -> Option<Arc<Completion>> {
        let now = worker.clock().now();
        let request = ForwardedRequest {
            key: Key::new(&self.key).ok()?,
            op: Op::Get(Get { no_bump: true, ..Get::default() }),
            wanted: Wanted::VALUE,
            // Ask as if for a mirror, because that kind of reply includes the item's version.
            mirror: Some(MirrorRequest { version: 0, wants_invalidations: false }),
            tag: None,
        };
        let execute = Execute {
            call: 0,
            deadline_ms: worker.store().versions().version_time(now).unix_ms() + CALL_TIMEOUT_MS,
            role: Role::ValueSource,
            clock_s: now.unix_s(),
            budget_bytes: load.extent().len as u32,
            requests: vec![request],
        };
        Some(worker.rpc().execute(owner, now, execute, &[]))
    }

    fn take_answer(&self, outcome: Option<CallOutcome>, load: &FlashLoad) -> LoadFailure {
        let Some(CallOutcome::Replied(replies)) = outcome else { return LoadFailure::Inconclusive };
        let len = load.extent().len;
        match replies.get(0) {
            Some(Reply::ForMirror(response, Some(value), grant))
                if Version(grant.version).may_differ_by_touches(self.meta.version)
                    && response.item.is_some_and(|item| item.cas == self.meta.cas)
                    && value.bytes().len() == len =>
            {
                load.supply(value.bytes());
                LoadFailure::Lost
            }
            // The owner doesn't have the key, or has a different version of it.
            Some(Reply::Done(..) | Reply::ForMirror(..)) => LoadFailure::Lost,
            Some(Reply::Postponed { value_len }) if value_len > len => LoadFailure::Lost,
            Some(Reply::Unreadable) => LoadFailure::Unreadable,
            _ => LoadFailure::Inconclusive,
        }
    }
}
