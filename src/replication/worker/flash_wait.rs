//! What a call has to wait for on a node with flash, before it is executed like any other.
//!
//! Nothing is locked or decided during the wait. If an item has changed by the end of it, its load is of no
//! use, and the request is postponed.

use crate::worker::Worker;
use ringcached_protocol::item::{Meta, Op, Request, Timestamp, reads_only};
use ringcached_ring::KeyHash;
use ringcached_store::{DiskBacklog, FlashLoad, StoredItem, WritePace};
use smallvec::SmallVec;
use std::cell::Cell;
use std::task::Waker;

/// The values that a call needs from flash, and the disk's backlog if the call would add to it.
#[derive(Debug, Default)]
pub struct FlashWait {
    loads: SmallVec<FlashLoad, 1>,
    /// The number of those at the front that are over.
    ended: Cell<usize>,
    backlog: Option<DiskBacklog>,
}

impl FlashWait {
    /// Begins to load what these requests need, as far as `room_bytes` suffice for their replies. Each comes with
    /// whether it is a retry or a cleanup. Returns none if they can be executed at once.
    #[inline]
    pub fn begin<'a>(
        worker: &Worker,
        requests: impl Iterator<Item = (Request<'a>, bool)>,
        room_bytes: usize,
    ) -> Option<Box<Self>> {
        worker.store().flash()?;
        let mut wait = Self::default();
        let mut room_bytes = room_bytes;
        for (request, is_repeated) in requests {
            wait.add(worker, &request, is_repeated, &mut room_bytes);
        }
        (!wait.loads.is_empty() || wait.backlog.is_some()).then(|| {
            wait.loads.sort_unstable_by_key(FlashLoad::hash);
            Box::new(wait)
        })
    }

    /// Begins to wait for the disk's backlog, if there is one and values of up to `value_len` bytes add to it.
    #[inline]
    pub(crate) fn for_backlog(
        worker: &Worker,
        pace: WritePace,
        value_len: impl FnOnce() -> usize,
    ) -> Option<Box<Self>> {
        let backlog = worker.store().flash()?.backlog(pace, value_len)?;
        Some(Box::new(Self { backlog: Some(backlog), ..Self::default() }))
    }

    #[inline(never)]
    fn add(
        &mut self,
        worker: &Worker,
        request: &Request<'_>,
        is_repeated: bool,
        room_bytes: &mut usize,
    ) {
        let Some(flash) = worker.store().flash() else { return };
        if !request.reads() && self.backlog.is_none() {
            self.backlog = flash.backlog(WritePace::Client, || request.op.value().len());
        }
        if !needs_old_value(&request.op, is_repeated) {
            return;
        }
        let now = worker.now();
        // A key may be read twice in a row.
        let is_loading = self.loads.last().is_some_and(|load| load.hash() == request.key.hash);
        let load = |item: &StoredItem<'_>| {
            let meta = item.meta();
            if request.wanted.lacks_room_for(meta.cas, item.value_len()) {
                return None;
            }
            let is_returned = matches!(request.op, Op::Get(_)) && request.wanted.value.of(meta.cas);
            if is_returned {
                *room_bytes = room_bytes.checked_sub(item.value_len())?;
            }
            let is_needed = is_returned || rewrites(&request.op, is_repeated, &meta, now);
            (is_needed && !is_loading).then(|| flash.load(request.key, item, worker.number()))?
        };
        self.loads.extend(worker.store().peek(request.key, now, load).flatten());
    }

    /// Whether the call can be executed. If not, `waker` is woken when that may have changed.
    pub fn is_over(&self, worker: &Worker, waker: &Waker) -> bool {
        let pending = &self.loads[self.ended.get()..];
        self.ended
            .set(self.ended.get() + pending.iter().take_while(|load| load.is_over(waker)).count());
        let has_room = |backlog| {
            worker.store().flash().is_none_or(|flash| flash.log().is_over(backlog, waker))
        };
        self.ended.get() == self.loads.len() && self.backlog.is_none_or(has_room)
    }

    pub(super) fn load_of(&self, hash: KeyHash) -> Option<&FlashLoad> {
        Some(&self.loads[self.loads.binary_search_by_key(&hash, FlashLoad::hash).ok()?])
    }
}

/// Whether a request may return or keep the value that it finds. A repeated write may have to send the other
/// owners the item that its first attempt has left.
#[inline]
pub(super) fn needs_old_value(op: &Op<'_>, is_repeated: bool) -> bool {
    op.builds_on_old_value() || is_repeated
}

/// Whether a request that [needs the old value](needs_old_value) does more than read this item.
fn rewrites(op: &Op<'_>, is_repeated: bool, item: &Meta, now: Timestamp) -> bool {
    is_repeated || !matches!(op, Op::Get(get) if reads_only(get, Some(item), now))
}
