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

    pub(super) fn add(&self, slot: u32, up_to: Version) {
        if let Some(word) = self.slots.get(slot as usize) {
            self.highest.fetch_max(up_to.0, Ordering::AcqRel);
            word.store(up_to.0, Ordering::Release);
        }
    }

    pub(super) fn has_slot(&self, slot: u32) -> bool {
        self.slots.get(slot as usize).is_some_and(|word| word.load(Ordering::Acquire) != 0)
    }

    pub(super) fn clear(&self) {
        self.highest.store(0, Ordering::Release);
        // A store into a word that is zero already would take a page of memory.
        for word in self.slots.iter().filter(|word| word.load(Ordering::Relaxed) != 0) {
            word.store(0, Ordering::Release);
        }
    }
}
