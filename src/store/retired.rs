//! Items of slots that this node has given up, and that a purge has not reached yet.
//!
//! A purge of a large store takes minutes, and other nodes overwrite the items meanwhile. So they
//! count as gone from its first moment, as after a flush. Newer items are not affected: the node
//! may have to stand in for the new owners.

use ringcached_protocol::item::Version;
use std::sync::atomic::{AtomicU64, Ordering};

/// For each slot, the version up to which its items are retired.
#[derive(Debug)]
pub(super) struct Retired {
    slots: Box<[AtomicU64]>,
    /// The greatest of them. It is zero unless a purge runs, so that reads need not look further.
    highest: AtomicU64,
}

impl Retired {
    pub(super) fn new(slot_bits: u8) -> Self {
        Self { slots: bytemuck::zeroed_slice_box(1 << slot_bits), highest: AtomicU64::new(0) }
    }

    /// Whether an item of this version is retired in any slot.
    #[inline]
    pub(super) fn may_cover(&self, version: Version) -> bool {
        version.0 <= self.highest.load(Ordering::Acquire)
    }

    pub(super) fn covers(&self, slot: usize, version: Version) -> bool {
        version.0 <= self.slots[slot].load(Ordering::Acquire)
    }

    pub(super) fn add(&self, slots: impl Iterator<Item = u32>, up_to: Version) {
        self.highest.fetch_max(up_to.0, Ordering::AcqRel);
        for word in slots.filter_map(|slot| self.slots.get(slot as usize)) {
            word.store(up_to.0, Ordering::Release);
        }
    }

    pub(super) fn remove(&self, is_removed: impl Fn(u32) -> bool) {
        let mut highest = 0;
        for (slot, word) in (0..).zip(&self.slots) {
            match word.load(Ordering::Acquire) {
                0 => {}
                _ if is_removed(slot) => word.store(0, Ordering::Release),
                version => highest = highest.max(version),
            }
        }
        self.highest.store(highest, Ordering::Release);
    }
}
