//! What a store has forgotten: for each slot, the highest version that has expired, was evicted or
//! was a tombstone that has been dropped.
//!
//! A store that lacks a key cannot tell by itself whether the key was ever written. With this one
//! word it can: a copy with a higher version cannot have been overwritten by anything that the store
//! once had. Any other copy may have been.

use ringcached_protocol::item::Version;
use std::sync::atomic::{AtomicU64, Ordering};

/// The highest forgotten version of each slot.
///
/// While a node catches up, it receives other nodes' writes and may forget some of them. Those say
/// nothing about the writes that the others have missed, so they are counted apart until the node
/// serves again: see [`Forgotten::freeze`].
#[derive(Debug)]
pub struct Forgotten {
    /// Versions up to `frozen_at`.
    served: Box<[AtomicU64]>,
    /// Later versions. Its pages stay untouched on a node that never has to catch up.
    later: Box<[AtomicU64]>,
    frozen_at: AtomicU64,
}

const NOT_FROZEN: u64 = u64::MAX;

impl Forgotten {
    pub(super) fn new(slot_bits: u8) -> Self {
        Self {
            served: bytemuck::zeroed_slice_box(1 << slot_bits),
            later: bytemuck::zeroed_slice_box(1 << slot_bits),
            frozen_at: AtomicU64::new(NOT_FROZEN),
        }
    }

    /// The highest version that was forgotten in a slot; zero if there is none.
    #[must_use]
    pub fn highest(&self, slot: u32) -> Version {
        // In this order, because a thaw moves versions from `later` to `served`.
        let later = load(&self.later, slot);
        later.max(load(&self.served, slot))
    }

    /// As [`Forgotten::highest`], but without the writes that arrived after a freeze.
    #[must_use]
    pub fn highest_served(&self, slot: u32) -> Version {
        load(&self.served, slot)
    }

    /// Records a forgotten version. Call it before the record leaves the index, so that no thread
    /// sees neither of them.
    #[inline]
    pub fn raise(&self, slot: u32, version: Version) {
        let is_served = version.0 <= self.frozen_at.load(Ordering::Relaxed);
        raise(if is_served { &self.served } else { &self.later }, slot, version);
    }

    /// Records a version that this node never had, because another owner forgot it first.
    pub fn inherit(&self, slot: u32, version: Version) {
        let is_frozen = self.frozen_at.load(Ordering::Relaxed) != NOT_FROZEN;
        raise(if is_frozen { &self.later } else { &self.served }, slot, version);
    }

    /// Counts versions above `newest` apart until the next thaw. An earlier freeze stays in force.
    pub fn freeze(&self, newest: Version) {
        self.frozen_at.fetch_min(newest.0, Ordering::Relaxed);
    }

    /// Ends a freeze, because the node serves again.
    pub fn thaw(&self) {
        self.frozen_at.store(NOT_FROZEN, Ordering::Relaxed);
        for slot in 0..self.later.len() as u32 {
            let later = load(&self.later, slot);
            if later > load(&self.served, slot) {
                raise(&self.served, slot, later);
            }
        }
    }

    /// Starts anew in a slot that this node no longer owns.
    pub fn clear(&self, slot: u32) {
        for words in [&self.served, &self.later] {
            // A store into a word that is zero already would take a page of memory.
            if load(words, slot) != Version::ZERO {
                words[slot as usize].store(0, Ordering::Release);
            }
        }
    }
}

fn load(words: &[AtomicU64], slot: u32) -> Version {
    Version(words.get(slot as usize).map_or(0, |word| word.load(Ordering::Acquire)))
}

#[inline]
fn raise(words: &[AtomicU64], slot: u32, version: Version) {
    if let Some(word) = words.get(slot as usize) {
        word.fetch_max(version.0, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both(forgotten: &Forgotten, slot: u32) -> [u64; 2] {
        [forgotten.highest_served(slot).0, forgotten.highest(slot).0]
    }

    #[test]
    fn each_slot_keeps_its_highest_version() {
        let forgotten = Forgotten::new(2);
        for (slot, version) in [(1, 7), (1, 5), (2, 3), (4, 9)] {
            forgotten.raise(slot, Version(version));
        }
        assert_eq!([0, 1, 2, 3, 4].map(|slot| forgotten.highest(slot).0), [0, 7, 3, 0, 0]);
        forgotten.clear(1);
        assert_eq!(both(&forgotten, 1), [0, 0]);
    }

    #[test]
    fn what_arrives_after_a_freeze_counts_apart_until_the_thaw() {
        let forgotten = Forgotten::new(2);
        forgotten.freeze(Version(10));
        forgotten.freeze(Version(30));
        forgotten.raise(0, Version(10));
        forgotten.raise(0, Version(20));
        forgotten.inherit(1, Version(5));
        assert_eq!([both(&forgotten, 0), both(&forgotten, 1)], [[10, 20], [0, 5]]);
        forgotten.thaw();
        forgotten.inherit(2, Version(40));
        assert_eq!([0, 1, 2].map(|slot| both(&forgotten, slot)), [[20, 20], [5, 5], [40, 40]]);
    }
}
