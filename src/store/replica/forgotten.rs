//! What a store has forgotten: for each slot, the highest version that has expired, was evicted or was a
//! tombstone that has been dropped.
//!
//! A store that lacks a key cannot tell by itself whether the key was ever written. With this one word it
//! can: a copy with a higher version cannot have been overwritten by anything that the store once had.

use ringcached_protocol::item::Version;
use std::sync::atomic::{AtomicU64, Ordering};

/// The highest forgotten version of each slot.
#[derive(Debug)]
pub struct Forgotten(Box<[AtomicU64]>);

impl Forgotten {
    pub(crate) fn new(slot_bits: u8) -> Self {
        Self(bytemuck::zeroed_slice_box(1 << slot_bits))
    }

    /// The highest version that was forgotten in a slot; zero if there is none.
    #[must_use]
    pub fn highest(&self, slot: u32) -> Version {
        Version(self.0.get(slot as usize).map_or(0, |word| word.load(Ordering::Acquire)))
    }

    /// Records a forgotten write. Call it before the record leaves the index, so that no thread sees
    /// neither of them.
    pub fn raise(&self, slot: u32, version: Version) {
        if let Some(word) = self.0.get(slot as usize) {
            word.fetch_max(version.0, Ordering::AcqRel);
        }
    }
}
