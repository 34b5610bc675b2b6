//! On a node with flash, a call may have to wait for values to be loaded, or for the disk's write backlog. After that
//! it is executed like any other call.
//!
//! Nothing is locked or decided during the wait. If an item has changed by the end of it, the loaded value is
//! outdated, and the request is postponed.

use crate::worker::Worker;
use crate::worker::value_load::{LoadFailure, ValueLoad};
use ringcached_protocol::item::{
    Meta, Op, Request, StoreMode, Timestamp, WantedValue, is_pure_read,
};
use ringcached_ring::KeyHash;
use ringcached_store::{DiskBacklog, DiskPriority, FlashLoad, StoreFlash, StoredItem};
use ringcached_wire::Role;
use smallvec::SmallVec;
use std::cell::Cell;
use std::task::Waker;

/// The values that a call needs from flash, and the disk's backlog if the call would add to it.
#[derive(Debug, Default)]
pub struct FlashWait {
    loads: SmallVec<ValueLoad, 1>,
    /// The number of finished loads at the front of `loads`.
    finished_count: Cell<usize>,
    backlog: Option<DiskBacklog>,
}

impl FlashWait {
    /// Starts to load the values that these requests need, as long as their replies fit into `budget_bytes`. The flag
    /// with each request says whether it is a retry or a cleanup. Returns `None` if they can be executed immediately.
    #[inline]
    pub fn begin<'a>(
        worker: &Worker,
        role: Role,
        requests: impl Iterator<Item = (Request<'a>, bool)>,
        budget_bytes: usize,
    ) -> Option<Box<Self>> {
        worker.store().flash()?;
        let mut wait = Self::default();
        let mut budget_bytes = budget_bytes;
        for (request, is_repeated) in requests {
            wait.add(worker, role, &request, is_repeated, &mut budget_bytes);
        }
        (!wait.loads.is_empty() || wait.backlog.is_some()).then(|| {
            wait.loads.sort_unstable_by_key(|load| load.loaded().hash());
            Box::new(wait)
        })
    }

    /// Begins to wait for the disk's backlog, if there is one and values of up to `value_len` bytes add to it.
    #[inline]
    pub(crate) fn for_backlog(
        worker: &Worker,
        pace: DiskPriority,
        value_len: impl FnOnce() -> usize,
    ) -> Option<Box<Self>> {
        let backlog = worker.store().flash()?.backlog(pace, value_len)?;
        Some(Box::new(Self { backlog: Some(backlog), ..Self::default() }))
    }

    #[inline(never)]
    fn add(
        &mut self,
        worker: &Worker,
        role: Role,
        request: &Request<'_>,
        is_repeated: bool,
        budget_bytes: &mut usize,
    ) {
        let Some(flash) = worker.store().flash() else { return };
        if !request.is_read_only() && self.backlog.is_none() {
            self.backlog = flash.backlog(DiskPriority::Client, || request.op.value().len());
        }
        if OldValueNeed::of(worker, flash, request, is_repeated) == OldValueNeed::None {
            return;
        }
        let now = worker.now();
        // Don't start a second load if the same key is read twice in a row.
        let is_loading =
            self.loads.last().is_some_and(|load| load.loaded().hash() == request.key.hash);
        let load = |item: &StoredItem<'_>| {
            let meta = item.meta();
            if request.wanted.wanted_value_is_too_long(meta.cas, item.value_len()) {
                return None;
            }
            let is_returned =
                matches!(request.op, Op::Get(_)) && request.wanted.value.applies_to_cas(meta.cas);
            if is_returned {
                *budget_bytes = budget_bytes.checked_sub(item.value_len())?;
            }
            let is_needed =
                is_returned || needs_value_to_write(&request.op, is_repeated, &meta, now);
            let load = (is_needed && !is_loading).then(|| {
                ValueLoad::begin(worker, request.key.hash, item, DiskPriority::Client)
            })??;
            Some(if role == Role::ValueSource { load.only_from_disk() } else { load })
        };
        self.loads.extend(worker.store().peek(request.key, now, load).flatten());
    }

    /// Whether the call can be executed. If not, `waker` is woken when that may have changed.
    pub fn is_finished(&self, worker: &Worker, waker: &Waker) -> bool {
        let pending = &self.loads[self.finished_count.get()..];
        self.finished_count.set(
            self.finished_count.get() + ValueLoad::count_finished(pending.iter(), worker, waker),
        );
        let has_capacity = |backlog| {
            worker
                .store()
                .flash()
                .is_none_or(|flash| flash.log().is_backlog_wait_over(backlog, waker))
        };
        self.finished_count.get() == self.loads.len() && self.backlog.is_none_or(has_capacity)
    }

    /// The flash load for a key. Returns `None` if there is none, or if it was inconclusive and has to be retried.
    pub(super) fn load_of(&self, hash: KeyHash) -> Option<&FlashLoad> {
        let load = self.find(hash)?;
        (load.failure() != Some(LoadFailure::Inconclusive)).then(|| load.loaded())
    }

    /// Whether a key's value is missing because [an owner is away](LoadFailure::OwnerAway).
    pub(super) fn awaits_owner(&self, hash: KeyHash) -> bool {
        self.find(hash).and_then(ValueLoad::failure) == Some(LoadFailure::OwnerAway)
    }

    fn find(&self, hash: KeyHash) -> Option<&ValueLoad> {
        let at = self.loads.binary_search_by_key(&hash, |load| load.loaded().hash()).ok()?;
        Some(&self.loads[at])
    }
}

/// Whether a request needs the item's existing value to be loaded from flash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldValueNeed {
    None,
    /// The request waits for the value, but proceeds without it if no owner can return it at the moment.
    IfAvailable,
    /// Executing the request without the value would destroy the item.
    Required,
}

impl OldValueNeed {
    #[inline]
    pub(super) fn of(
        worker: &Worker,
        flash: StoreFlash<'_>,
        request: &Request<'_>,
        is_repeated: bool,
    ) -> Self {
        let is_required = match request.op {
            // A retry or a cleanup may have to replicate the item that the first attempt has left.
            _ if is_repeated => return Self::IfAvailable,
            // The other owners only need the new expiry, unless one of them has yet to get the item. An absent owner
            // will drop its own copy when it learns of the touch.
            Op::Touch(_) | Op::Get(_) if request.wanted.value == WantedValue::No => {
                worker
                    .router()
                    .view(|view| view.is_changing() || !view.returning_nodes().is_empty())
                    || worker.router().has_absent_owner(request.key.hash)
            }
            // An unreadable value makes reads miss, so a following `add` must succeed. Loading the value shows
            // whether it is readable.
            Op::Store(write) if write.mode == StoreMode::Add => {
                let is_lost = || {
                    worker
                        .store()
                        .peek(request.key, worker.now(), |item| flash.has_lost_value(item))
                };
                let may_be_unreadable =
                    flash.log().worst_fault().is_some() || is_lost() == Some(true);
                return if may_be_unreadable { Self::IfAvailable } else { Self::None };
            }
            op => op.builds_on_old_value(),
        };
        if is_required { Self::Required } else { Self::None }
    }
}

/// Whether a request that [needs the old value](OldValueNeed) does more than read this item.
fn needs_value_to_write(op: &Op<'_>, is_repeated: bool, item: &Meta, now: Timestamp) -> bool {
    is_repeated || !matches!(op, Op::Get(get) if is_pure_read(get, Some(item), now))
}
