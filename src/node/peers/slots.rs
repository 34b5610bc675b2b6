//! Sets of slots.

use ringcached_sync::Locked;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// A set of slots. It takes one bit for each slot up to the greatest that it ever had.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotSet(Vec<u64>);

impl SlotSet {
    pub(crate) fn insert(&mut self, slot: u32) {
        let word = slot as usize / 64;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (slot % 64);
    }

    pub(crate) fn insert_all(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word |= other);
    }

    pub(crate) fn contains(&self, slot: u32) -> bool {
        self.0.get(slot as usize / 64).is_some_and(|word| word & 1 << (slot % 64) != 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> {
        let words = (0..).zip(&self.0).filter(|&(_, &word)| word != 0);
        let slots = words.flat_map(|(number, _): (u32, _)| number * 64..(number + 1) * 64);
        slots.filter(|&slot| self.contains(slot))
    }

    pub(crate) fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|&word| word == 0)
    }
}

impl Extend<u32> for SlotSet {
    fn extend<I: IntoIterator<Item = u32>>(&mut self, slots: I) {
        slots.into_iter().for_each(|slot| self.insert(slot));
    }
}

impl FromIterator<u32> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u32>>(slots: I) -> Self {
        let mut set = Self::default();
        set.extend(slots);
        set
    }
}

/// Slots that need special care after a node has failed. All workers read the set. It is usually
/// empty, and that case takes no lock.
#[derive(Debug, Default)]
pub(crate) struct SharedSlotSet {
    is_any: AtomicBool,
    slots: Mutex<SlotSet>,
}

impl SharedSlotSet {
    #[inline]
    pub(crate) fn has(&self, slot: u32) -> bool {
        self.are_any() && self.slots.locked().contains(slot)
    }

    pub(crate) fn are_any(&self) -> bool {
        self.is_any.load(Ordering::Acquire)
    }

    pub(crate) fn len(&self) -> u32 {
        self.slots.locked().len()
    }

    pub(crate) fn add(&self, slots: &[u32]) {
        self.slots.locked().extend(slots.iter().copied());
        self.is_any.store(true, Ordering::Release);
    }

    pub(crate) fn clear(&self) {
        if self.are_any() {
            *self.slots.locked() = SlotSet::default();
            self.is_any.store(false, Ordering::Release);
        }
    }
}
