//! Slots whose copies differ, and the order in which they are listed. Plain values without I/O.
//!
//! Digests of busy slots differ in most comparisons, because copies are in flight and each node
//! clears expired items by itself. So a slot counts only if its two digests differ in exactly the
//! same way in two comparisons, some seconds apart. A digest is the exclusive or of all items.
//! Changes that both copies got leave the difference as it was, and changes on one side alter it.

use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Milliseconds after which differing slots are compared again. Writes in flight have arrived by
/// then.
pub(super) const ANTI_ENTROPY_SETTLE_MS: u64 = 5000;

/// Maximum slots that have differed once and wait for a second comparison, and maximum slots that
/// have differed twice. The next round finds the others.
const ANTI_ENTROPY_SUSPECTS_MAX: usize = 4096;

/// Maximum slots with a known permanent difference: some 60 bytes each.
const ANTI_ENTROPY_KNOWN_MAX: usize = 64 << 10;

/// Number of attempts to repair a slot whose two digests do not change.
const ANTI_ENTROPY_TRIES: u8 = 3;

/// The exclusive or of the two digests of a slot.
pub(crate) type SlotDifference = u64;

/// Slots that differed in a comparison, with the difference if it is known.
pub(crate) type SuspectSlots = BTreeMap<u32, Option<SlotDifference>>;

/// The slots whose copies differed in comparisons.
#[derive(Debug, Default)]
pub(crate) struct DifferingSlots {
    /// Slots to compare again, and the time of their last comparison.
    suspects: VecDeque<(NodeId, SuspectSlots, Timestamp)>,
    /// Slots that differed twice, with a sequence number that tells which were found first.
    confirmed: BTreeMap<(u32, NodeId), (SlotDifference, u64)>,
    found: u64,
    /// Slots that still differed after a list, and the number of attempts to repair them.
    known: BTreeMap<(u32, NodeId), (SlotDifference, u8)>,
}

impl DifferingSlots {
    pub(crate) fn clear(&mut self) {
        self.suspects.clear();
        self.confirmed.clear();
        self.known.clear();
    }

    /// Takes the next slots that are due for their second comparison.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Option<(NodeId, SuspectSlots)> {
        let due_ms = self.suspects.front()?.2.unix_ms() + ANTI_ENTROPY_SETTLE_MS;
        let due = if now.unix_ms() >= due_ms { self.suspects.pop_front() } else { None };
        due.map(|(node, slots, _)| (node, slots))
    }

    /// Records the slots that differ in a comparison. `before` is the result of the first
    /// comparison, if this is the second.
    pub(crate) fn record(
        &mut self,
        node: NodeId,
        differ: impl IntoIterator<Item = (u32, SlotDifference)>,
        before: Option<&SuspectSlots>,
        now: Timestamp,
    ) {
        self.found += 1;
        let mut suspects = SuspectSlots::new();
        for (slot, difference) in differ {
            match self.known.get(&(slot, node)) {
                Some(&(known, tries)) if known == difference && tries >= ANTI_ENTROPY_TRIES => {
                    continue;
                }
                _ => {}
            }
            let previous = before.map(|before| before.get(&slot).copied().flatten());
            match previous {
                None | Some(None) => drop(suspects.insert(slot, Some(difference))),
                Some(Some(previous)) if previous == difference => {
                    self.found_twice((slot, node), difference);
                }
                // The difference changed, so copies are in flight. The next round finds what
                // remains.
                Some(Some(_)) => {}
            }
        }
        self.suspect(node, suspects, now);
    }

    fn found_twice(&mut self, copy: (u32, NodeId), difference: SlotDifference) {
        let found = self.confirmed.get(&copy).map_or(self.found, |&(_, found)| found);
        if self.confirmed.len() < ANTI_ENTROPY_SUSPECTS_MAX || self.confirmed.contains_key(&copy) {
            self.confirmed.insert(copy, (difference, found));
        }
    }

    /// Schedules another comparison of these slots.
    pub(crate) fn suspect(&mut self, node: NodeId, slots: SuspectSlots, now: Timestamp) {
        let count: usize = self.suspects.iter().map(|(_, slots, _)| slots.len()).sum();
        if !slots.is_empty() && count + slots.len() <= ANTI_ENTROPY_SUSPECTS_MAX {
            self.suspects.push_back((node, slots, now));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.confirmed.is_empty()
    }

    /// Slots that differed twice, oldest first. Otherwise slots that always differ could keep the
    /// others waiting forever.
    pub(crate) fn oldest_first(&self) -> Vec<u32> {
        let mut first_found: BTreeMap<u32, u64> = BTreeMap::new();
        for (&(slot, _), &(_, found)) in &self.confirmed {
            let first = first_found.entry(slot).or_insert(found);
            *first = found.min(*first);
        }
        let mut slots: Vec<u32> = first_found.keys().copied().collect();
        slots.sort_by_key(|slot| first_found[slot]);
        slots
    }

    /// Removes slots from the list.
    pub(crate) fn drop(&mut self, slots: &BTreeSet<u32>) {
        self.confirmed.retain(|(slot, _), _| !slots.contains(slot));
    }

    /// Records that a slot was listed. After a repair it gets a few more attempts. Without one it
    /// is left alone until its difference changes.
    pub(crate) fn listed(&mut self, copy: (u32, NodeId), is_repaired: bool) {
        let Some((difference, _)) = self.confirmed.remove(&copy) else { return };
        if self.known.len() >= ANTI_ENTROPY_KNOWN_MAX && !self.known.contains_key(&copy) {
            self.known.pop_first();
        }
        let known = self.known.get(&copy).filter(|&&(known, _)| known == difference);
        let tries = known.map_or(0, |&(_, tries)| tries) + 1;
        self.known.insert(copy, (difference, if is_repaired { tries } else { ANTI_ENTROPY_TRIES }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: NodeId = NodeId(2);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(1_800_000_000_000 + ms)
    }

    /// Compares twice, and returns the slots to list.
    fn compare_twice(first: &[(u32, u64)], second: &[(u32, u64)]) -> Vec<u32> {
        let mut differing = DifferingSlots::default();
        record_twice(&mut differing, first, second);
        differing.oldest_first()
    }

    fn record_twice(differing: &mut DifferingSlots, first: &[(u32, u64)], second: &[(u32, u64)]) {
        differing.record(OTHER, first.iter().copied(), None, at(0));
        assert_eq!(differing.take_due(at(ANTI_ENTROPY_SETTLE_MS - 1)), None);
        if let Some((node, before)) = differing.take_due(at(ANTI_ENTROPY_SETTLE_MS)) {
            differing.record(
                node,
                second.iter().copied(),
                Some(&before),
                at(ANTI_ENTROPY_SETTLE_MS),
            );
        }
    }

    #[test]
    fn a_changed_difference_means_copies_in_flight() {
        assert_eq!(compare_twice(&[(7, 1), (8, 1), (9, 1)], &[(7, 1), (8, 2)]), [7]);
        assert!(compare_twice(&[(7, 1)], &[]).is_empty());
    }

    #[test]
    fn repaired_slots_are_compared_twice_again() {
        let mut differing = DifferingSlots::default();
        differing.suspect(OTHER, [(7, None)].into(), at(0));
        for ms in [ANTI_ENTROPY_SETTLE_MS, 2 * ANTI_ENTROPY_SETTLE_MS] {
            assert!(differing.is_empty());
            let (node, before) = differing.take_due(at(ms)).unwrap();
            differing.record(node, [(7, 1)], Some(&before), at(ms));
        }
        assert_eq!(differing.oldest_first(), [7]);
    }

    #[test]
    fn low_slots_that_always_differ_do_not_keep_higher_ones_waiting() {
        let mut differing = DifferingSlots::default();
        let busy: Vec<(u32, u64)> = (0..64).map(|slot| (slot, 1)).collect();
        let all: Vec<(u32, u64)> = (0..65).map(|slot| (slot, 1)).collect();
        record_twice(&mut differing, &all, &all);
        let first: BTreeSet<u32> = differing.oldest_first().into_iter().take(64).collect();
        assert!(!first.contains(&64));
        differing.drop(&first);
        record_twice(&mut differing, &busy, &busy);
        assert_eq!(differing.oldest_first()[0], 64);
        // Another comparison does not change the order either.
        record_twice(&mut differing, &all, &all);
        assert_eq!(differing.oldest_first()[0], 64);
    }

    #[test]
    fn slots_that_cannot_be_repaired_are_skipped_until_they_change() {
        let mut differing = DifferingSlots::default();
        for (is_repaired, tries) in [(false, 1), (true, ANTI_ENTROPY_TRIES)] {
            let one = [(7, 1 + u64::from(is_repaired))];
            for _ in 0..tries {
                record_twice(&mut differing, &one, &one);
                assert_eq!(differing.oldest_first(), [7]);
                differing.listed((7, OTHER), is_repaired);
            }
            record_twice(&mut differing, &one, &one);
            assert!(differing.is_empty());
        }
    }
}
