//! What a store has forgotten: for each slot, the highest version that has expired, was evicted or
//! was a tombstone that has been dropped.
//!
//! A store that lacks a key cannot tell by itself whether the key was ever written. With this one
//! word it can: a copy with a higher version cannot have been overwritten by anything that the store
//! once had. Any other copy may have been.
//!
//! That is too coarse for a node that serves in place of owners that it cannot reach. It has none of
//! their items, so one forgotten write would cast doubt on a whole slot. While it stands in for them,
//! it also notes the keys that it forgets, in a Bloom filter. A replica that keeps few items by design has
//! [`Hints`] for that.

use super::hints::Hints;
use super::key_filter::KeyFilter;
use ringcached_protocol::item::Version;
use ringcached_ring::{KeyHash, NodeId};
use std::sync::OnceLock;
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
    /// See [`Forgotten::highest_discarded`].
    discarded: Box<[AtomicU64]>,
    /// See [`Forgotten::lose_history`].
    lost: Box<[AtomicU64]>,
    /// Versions whose keys are in `keys`. They are not in `served`.
    with_keys: Box<[AtomicU64]>,
    keys: OnceLock<KeyFilter>,
    /// The lowest version whose key is noted.
    keys_from: AtomicU64,
    /// They are kept here, so that no version is forgotten without its key and without a hint.
    hints: OnceLock<Hints>,
    me: NodeId,
    memory_bytes: u64,
}

const NOT_FROZEN: u64 = u64::MAX;
const NO_KEYS: u64 = u64::MAX;

impl Forgotten {
    pub(super) fn new(me: NodeId, slot_bits: u8, memory_bytes: u64) -> Self {
        Self {
            served: bytemuck::zeroed_slice_box(1 << slot_bits),
            later: bytemuck::zeroed_slice_box(1 << slot_bits),
            discarded: bytemuck::zeroed_slice_box(1 << slot_bits),
            lost: bytemuck::zeroed_slice_box(1 << slot_bits),
            frozen_at: AtomicU64::new(NOT_FROZEN),
            with_keys: bytemuck::zeroed_slice_box(1 << slot_bits),
            keys: OnceLock::new(),
            keys_from: AtomicU64::new(NO_KEYS),
            hints: OnceLock::new(),
            me,
            memory_bytes,
        }
    }

    /// The highest version that was forgotten in a slot; zero if there is none.
    #[must_use]
    pub fn highest(&self, slot: u32) -> Version {
        // In this order, because a thaw moves versions from `later` to `served`.
        let later = load(&self.later, slot);
        later.max(self.highest_served(slot)).max(self.lost_until(slot))
    }

    /// As [`Forgotten::highest`], but without a lost history and the writes that arrived after a freeze.
    #[must_use]
    pub fn highest_served(&self, slot: u32) -> Version {
        load(&self.with_keys, slot).max(load(&self.served, slot))
    }

    /// The highest version that was dropped as unconfirmed during the present freeze.
    #[must_use]
    pub fn highest_discarded(&self, slot: u32) -> Version {
        load(&self.discarded, slot)
    }

    /// Whether the noted keys prove that no forgotten write has replaced an item, although its
    /// version is not above [`Forgotten::highest_served`].
    #[must_use]
    pub fn rules_out(&self, hash: KeyHash, slot: u32, version: Version) -> bool {
        let is_covered = version <= load(&self.with_keys, slot);
        let is_unnoted = || self.keys.get().is_some_and(|keys| !keys.may_contain(hash));
        // `served` is read last, because the versions move there before the filter is emptied.
        is_covered && is_unnoted() && version > load(&self.served, slot)
    }

    /// Begins to note the keys of forgotten writes from this version on. The keys that were noted
    /// before are dropped, unless the version is the same.
    pub fn note_keys_from(&self, version: Version) {
        if self.keys_from.load(Ordering::SeqCst) == version.0 {
            return;
        }
        self.keys_from.store(NO_KEYS, Ordering::SeqCst);
        for slot in 0..self.with_keys.len() as u32 {
            let noted = load(&self.with_keys, slot);
            if noted > Version::ZERO {
                raise(&self.served, slot, noted);
            }
        }
        self.keys.get_or_init(|| KeyFilter::for_memory(self.memory_bytes)).clear();
        self.keys_from.store(version.0, Ordering::SeqCst);
    }

    /// Records a forgotten write. Call it before the record leaves the index, so that no thread sees
    /// neither of them.
    #[inline]
    pub(super) fn add(&self, hash: KeyHash, slot: u32, version: Version) {
        if version.0 < self.keys_from.load(Ordering::Relaxed) {
            self.raise_highest(slot, version);
        } else {
            self.add_with_key(hash, slot, version);
        }
    }

    #[inline(never)]
    fn add_with_key(&self, hash: KeyHash, slot: u32, version: Version) {
        if version.0 > self.frozen_at.load(Ordering::Relaxed) {
            return self.raise_highest(slot, version);
        }
        if let Some(keys) = self.keys.get() {
            keys.insert(hash);
        }
        raise(&self.with_keys, slot, version);
    }

    /// Like [`Forgotten::add`], for an item that another node could not confirm.
    pub(super) fn add_discarded(&self, hash: KeyHash, slot: u32, version: Version) {
        self.add(hash, slot, version);
        if self.frozen_at.load(Ordering::Relaxed) != NOT_FROZEN {
            raise(&self.discarded, slot, version);
        }
    }

    /// Records a forgotten version without its key.
    pub fn raise(&self, slot: u32, version: Version) {
        self.raise_highest(slot, version);
        self.note_unknown_writes(slot, version, None);
    }

    #[inline]
    fn raise_highest(&self, slot: u32, version: Version) {
        let is_served = version.0 <= self.frozen_at.load(Ordering::Relaxed);
        raise(if is_served { &self.served } else { &self.later }, slot, version);
    }

    /// Records that this node cannot tell what was written to a slot up to a version, because those who knew
    /// seem to be gone. That says nothing against an owner which turns out to have served all along.
    pub fn lose_history(&self, slot: u32, until: Version) {
        raise(&self.lost, slot, until);
        self.note_unknown_writes(slot, until, None);
    }

    /// The version up to which the history of a slot is lost; zero if it is not.
    #[must_use]
    pub fn lost_until(&self, slot: u32) -> Version {
        load(&self.lost, slot)
    }

    /// Records a version that this node never had, because another owner forgot it first. `known_to` is
    /// a node that has had all such writes.
    pub fn inherit(&self, slot: u32, version: Version, known_to: Option<NodeId>) {
        let is_frozen = self.frozen_at.load(Ordering::Relaxed) != NOT_FROZEN;
        raise(if is_frozen { &self.later } else { &self.served }, slot, version);
        self.note_unknown_writes(slot, version, known_to);
    }

    fn note_unknown_writes(&self, slot: u32, until: Version, known_to: Option<NodeId>) {
        if let Some(hints) = self.hints() {
            hints.note_unknown_writes(slot, until, known_to);
        }
    }

    #[inline]
    pub(super) fn hints(&self) -> Option<&Hints> {
        self.hints.get()
    }

    pub(super) fn keep_hints(&self) -> &Hints {
        self.hints.get_or_init(|| Hints::new(self.me, self.served.len(), self.memory_bytes))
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
            reset(&self.discarded, slot);
        }
    }

    /// Starts anew in a slot that this node no longer owns.
    pub fn clear(&self, slot: u32) {
        for words in [&self.served, &self.later, &self.with_keys, &self.lost, &self.discarded] {
            reset(words, slot);
        }
    }
}

fn load(words: &[AtomicU64], slot: u32) -> Version {
    Version(words.get(slot as usize).map_or(0, |word| word.load(Ordering::Acquire)))
}

fn reset(words: &[AtomicU64], slot: u32) {
    // A store into a word that is zero already would take a page of memory.
    if load(words, slot) != Version::ZERO {
        words[slot as usize].store(0, Ordering::Release);
    }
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
        let forgotten = Forgotten::new(NodeId(1), 2, 1 << 20);
        for (slot, version) in [(1, 7), (1, 5), (2, 3), (4, 9)] {
            forgotten.raise(slot, Version(version));
        }
        assert_eq!([0, 1, 2, 3, 4].map(|slot| forgotten.highest(slot).0), [0, 7, 3, 0, 0]);
        forgotten.clear(1);
        assert_eq!(both(&forgotten, 1), [0, 0]);
    }

    #[test]
    fn noted_keys_clear_the_other_items_of_their_slot() {
        let forgotten = Forgotten::new(NodeId(1), 2, 1 << 20);
        let [noted, other] = [b"noted", b"other"].map(|key| KeyHash::new(1, key));
        let is_cleared = |hash, version| forgotten.rules_out(hash, 0, Version(version));
        forgotten.note_keys_from(Version(20));
        forgotten.add(KeyHash(1), 0, Version(10));
        forgotten.add(noted, 0, Version(30));
        assert_eq!(both(&forgotten, 0), [30, 30]);
        assert!(is_cleared(other, 11) && !is_cleared(noted, 11));
        assert!(!is_cleared(other, 10), "the key of that version was not noted");
        forgotten.note_keys_from(Version(40));
        assert!(!is_cleared(other, 11) && !is_cleared(noted, 11));
    }

    #[test]
    fn a_version_that_is_forgotten_without_its_key_leaves_a_hint() {
        let primary = NodeId(2);
        let forgotten = Forgotten::new(NodeId(1), 2, 1 << 20);
        let hints = forgotten.keep_hints();
        hints.set_primaries(&[primary; 4], || |_| Version::ZERO);
        forgotten.raise(0, Version(10));
        forgotten.inherit(1, Version(10), None);
        forgotten.inherit(2, Version(10), Some(primary));
        forgotten.add(KeyHash(1), 3, Version(10));
        assert!((0..4).filter(|&slot| hints.known_to(slot).is_none()).eq([0, 1]));
    }

    #[test]
    fn what_arrives_after_a_freeze_counts_apart_until_the_thaw() {
        let forgotten = Forgotten::new(NodeId(1), 2, 1 << 20);
        forgotten.freeze(Version(10));
        forgotten.freeze(Version(30));
        forgotten.raise(0, Version(10));
        forgotten.raise(0, Version(20));
        forgotten.inherit(1, Version(5), None);
        assert_eq!([both(&forgotten, 0), both(&forgotten, 1)], [[10, 20], [0, 5]]);
        forgotten.thaw();
        forgotten.inherit(2, Version(40), None);
        assert_eq!([0, 1, 2].map(|slot| both(&forgotten, slot)), [[20, 20], [5, 5], [40, 40]]);
    }
}
