//! Hints: the writes in this store that the primary of their slot may not have had.
//!
//! A replica normally confirms the items of a returning primary by having them too. With `copies=hot` or
//! `1` it has few of them, and forgets recent writes in every slot all the time. But nearly all of those
//! came from the primary itself, which cannot have missed them. So the replica notes the exceptions.
//!
//! **Every write that this store has or has forgotten came from the primary, has a hint, or is known to
//! have reached all owners.** A hint is a key in a Bloom filter or, if the key is unknown, a version up to
//! which a whole slot is in doubt. Here the primary is the slot's first owner, even while it is away.

use super::key_filter::KeyFilter;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_sync::Published;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// In place of a slot's primary, makes every write there leave a hint.
const NOBODY: u64 = 0;

/// In place of a slot's version, says that all its hints are keys. No write has such a low version.
const ONLY_KEYS: Version = Version(1);

/// The hints of one store. Any thread adds to them, but only one may expire them or change the primaries.
#[derive(Debug)]
pub struct Hints {
    me: NodeId,
    memory_bytes: u64,
    primaries: Box<[AtomicU64]>,
    periods: Published<HintPeriods>,
}

/// Nothing can be removed from a Bloom filter, so the hints of a period are dropped together.
#[derive(Debug)]
struct HintPeriods {
    present: Arc<HintSet>,
    /// The period before, with the time at which it ended.
    previous: Option<(Arc<HintSet>, Timestamp)>,
}

#[derive(Debug)]
struct HintSet {
    keys: KeyFilter,
    /// For each slot, the highest version of a write whose key is unknown. Zero if it has no hint at all.
    slots: Box<[AtomicU64]>,
    is_used: AtomicBool,
}

impl Hints {
    pub(super) fn new(me: NodeId, slots: usize, memory_bytes: u64) -> Self {
        let periods = HintPeriods { present: HintSet::new(slots, memory_bytes), previous: None };
        let primaries = bytemuck::zeroed_slice_box(slots);
        Self { me, memory_bytes, primaries, periods: Published::new(periods) }
    }

    /// Notes a write that a node has executed or sent. Call it after the store has applied the write.
    #[inline(never)]
    pub fn note_write(&self, from: NodeId, slot: u32, hash: KeyHash) {
        if self.needs_hint(slot, Some(from)) {
            let present = &self.periods.load().present;
            present.keys.insert(hash);
            present.raise(slot, ONLY_KEYS);
        }
    }

    /// Notes that any key of a slot may have been written, up to a version.
    pub(super) fn note_unknown_writes(&self, slot: u32, up_to: Version, known_to: Option<NodeId>) {
        if self.needs_hint(slot, known_to) {
            self.periods.load().present.raise(slot, up_to);
        }
    }

    fn needs_hint(&self, slot: u32, known_to: Option<NodeId>) -> bool {
        self.primary(slot).is_none_or(|primary| primary != self.me && Some(primary) != known_to)
    }

    /// The primary of a slot, if it has had every write there that this store has had.
    #[must_use]
    pub fn known_to(&self, slot: u32) -> Option<NodeId> {
        let has_no_hints = || self.periods.load().all().all(|it| it.of_slot(slot) == Version::ZERO);
        self.primary(slot).filter(|&primary| primary == self.me || has_no_hints())
    }

    /// Whether a node is the primary of an item, and this store knows of no write to it that the node may
    /// have missed.
    #[must_use]
    pub fn vouch_for(&self, node: NodeId, slot: u32, hash: KeyHash, version: Version) -> bool {
        self.primary(slot) == Some(node)
            && self.periods.load().all().all(|set| {
                let up_to = set.of_slot(slot);
                up_to == Version::ZERO || version > up_to && !set.keys.may_contain(hash)
            })
    }

    /// Drops the hints from before `delivered_until`, and begins a new period. Call it only while all
    /// owners are in sync.
    pub fn expire(&self, delivered_until: Timestamp, now: Timestamp) {
        let periods = self.periods.load();
        let present = Arc::clone(&periods.present);
        match periods.previous {
            Some((_, ended)) if ended < delivered_until => {
                self.periods.publish(HintPeriods { present, previous: None });
            }
            None if present.is_used.load(SeqCst) => self.periods.publish(HintPeriods {
                previous: Some((present, now)),
                present: HintSet::new(self.primaries.len(), self.memory_bytes),
            }),
            _ => {}
        }
    }

    /// Sets the primary of each slot. A new one may have missed any earlier write, so `newest_writes` is
    /// asked how far those go, once no more can arrive without a hint.
    pub(super) fn set_primaries<F: Fn(u32) -> Version>(
        &self,
        primaries: &[NodeId],
        newest_writes: impl FnOnce() -> F,
    ) {
        let slots = (0..).zip(self.primaries.iter().zip(primaries));
        let changed: Vec<_> = slots.filter(|(_, (word, new))| word.load(SeqCst) != new.0).collect();
        for (_, (word, _)) in &changed {
            word.store(NOBODY, SeqCst);
        }
        let newest_in = newest_writes();
        for (slot, (word, new)) in changed {
            self.note_unknown_writes(slot, newest_in(slot), None);
            word.store(new.0, SeqCst);
        }
    }

    fn primary(&self, slot: u32) -> Option<NodeId> {
        let word = self.primaries.get(slot as usize)?.load(SeqCst);
        (word != NOBODY).then_some(NodeId(word))
    }

    /// The hints as words for a warm file: each slot's primary, each slot's version, and the filter.
    #[must_use]
    pub fn save(&self) -> Vec<u64> {
        let periods = self.periods.load();
        let present = &periods.present;
        let previous = periods.previous.as_ref().map_or(present, |(set, _)| set);
        let primaries = self.primaries.iter().map(|word| word.load(SeqCst));
        let slots = (0..self.primaries.len() as u32)
            .map(|slot| present.of_slot(slot).max(previous.of_slot(slot)).0);
        let keys = present.keys.words().zip(previous.keys.words()).map(|(one, other)| one | other);
        primaries.chain(slots).chain(keys).collect()
    }

    /// Takes over what [`Hints::save`] has returned. Returns false, and changes nothing, if it is invalid.
    pub(super) fn restore(&self, words: &[u64]) -> bool {
        let count = self.primaries.len();
        let Some(keys) = words.get(2 * count..).filter(|it| it.len().is_power_of_two()) else {
            return false;
        };
        let present = &self.periods.load().present;
        present.keys.insert_words(keys);
        for (slot, primary) in self.primaries.iter().enumerate() {
            present.raise(slot as u32, Version(words[count + slot]));
            primary.store(words[slot], SeqCst);
        }
        true
    }
}

impl HintPeriods {
    fn all(&self) -> impl Iterator<Item = &Arc<HintSet>> {
        self.previous.iter().map(|(set, _)| set).chain([&self.present])
    }
}

impl HintSet {
    fn new(slots: usize, memory_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            keys: KeyFilter::for_memory(memory_bytes),
            slots: bytemuck::zeroed_slice_box(slots),
            is_used: AtomicBool::new(false),
        })
    }

    fn of_slot(&self, slot: u32) -> Version {
        Version(self.slots[slot as usize].load(SeqCst))
    }

    fn raise(&self, slot: u32, version: Version) {
        // Workers mark the same slots again and again. If they only read, they share the cache lines.
        if let Some(word) = self.slots.get(slot as usize).filter(|it| it.load(SeqCst) < version.0) {
            word.fetch_max(version.0, SeqCst);
            self.is_used.store(true, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const PRIMARY: NodeId = NodeId(2);
    const THIRD: NodeId = NodeId(3);

    fn hash(key: u8) -> KeyHash {
        KeyHash::new(1, &[key])
    }

    /// The hints of a replica of the only slot.
    fn replica() -> Hints {
        let hints = Hints::new(ME, 1, 1 << 20);
        hints.set_primaries(&[PRIMARY], || |_| Version::ZERO);
        hints
    }

    /// Which of a node's items 1 to 4 are vouched for. Their versions are 10 to 40.
    fn vouched(hints: &Hints, node: NodeId) -> Vec<u8> {
        (1..=4)
            .filter(|&it| hints.vouch_for(node, 0, hash(it), Version((10 * it).into())))
            .collect()
    }

    #[test]
    fn only_writes_from_other_nodes_cast_doubt_on_the_items_of_a_primary() {
        let hints = replica();
        hints.note_write(PRIMARY, 0, hash(1));
        hints.note_unknown_writes(0, Version(50), Some(PRIMARY));
        assert_eq!(hints.known_to(0), Some(PRIMARY));
        hints.note_write(ME, 0, hash(2));
        hints.note_write(THIRD, 0, hash(3));
        assert_eq!((vouched(&hints, PRIMARY), hints.known_to(0)), (vec![1, 4], None));
        hints.note_unknown_writes(0, Version(10), Some(THIRD));
        assert_eq!(vouched(&hints, PRIMARY), [4]);
        assert_eq!(vouched(&hints, THIRD), [], "it may have missed the primary's writes");
    }

    #[test]
    fn a_new_primary_may_have_missed_all_earlier_writes() {
        let hints = replica();
        hints.set_primaries(&[PRIMARY], || |_| Version(40));
        hints.set_primaries(&[THIRD], || {
            hints.note_write(PRIMARY, 0, hash(3));
            |_| Version(20)
        });
        assert_eq!([vouched(&hints, PRIMARY), vouched(&hints, THIRD)], [vec![], vec![4]]);
    }

    #[test]
    fn a_hint_stays_until_its_whole_period_is_delivered() {
        let at = Timestamp::from_unix_ms;
        let hints = replica();
        hints.note_write(ME, 0, hash(1));
        hints.expire(at(0), at(10));
        hints.note_write(ME, 0, hash(2));
        hints.expire(at(10), at(20));
        assert_eq!(vouched(&hints, PRIMARY), [3, 4]);
        hints.expire(at(11), at(21));
        hints.expire(at(12), at(22));
        assert_eq!(vouched(&hints, PRIMARY), [1, 3, 4]);
        hints.expire(at(23), at(33));
        assert_eq!(hints.known_to(0), Some(PRIMARY));
    }

    #[test]
    fn the_hints_of_both_periods_are_saved() {
        let hints = replica();
        hints.note_unknown_writes(0, Version(10), None);
        hints.note_write(ME, 0, hash(2));
        hints.expire(Timestamp::default(), Timestamp::default());
        hints.note_write(ME, 0, hash(3));
        let restored = Hints::new(ME, 1, 4 << 20);
        assert!(!restored.restore(&hints.save()[1..]) && vouched(&restored, PRIMARY).is_empty());
        assert!(restored.restore(&hints.save()));
        assert_eq!(vouched(&restored, PRIMARY), [4]);
    }
}
