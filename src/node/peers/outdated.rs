//! Items of slots that this node has given up, and that it keeps only until the owners have them.
//!
//! The owners take newer writes meanwhile. So these items are sent as of the time when they stopped
//! being current, and only to nodes that have had every write since.

use super::slots::SlotSet;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeSet;

/// The outdated slots of this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutdatedSlots(Vec<Outdated>);

/// Slots that were given up at the same time.
#[derive(Clone, Debug)]
struct Outdated {
    slots: SlotSet,
    since: Timestamp,
    /// The nodes that have been live since then.
    witnesses: BTreeSet<NodeId>,
}

impl OutdatedSlots {
    /// Adds the slots that are not outdated yet.
    pub(crate) fn add(&mut self, slots: &SlotSet, since: Timestamp, live: BTreeSet<NodeId>) {
        let slots: SlotSet = slots.iter().filter(|&slot| !self.contains(slot)).collect();
        if !slots.is_empty() {
            self.0.push(Outdated { slots, since, witnesses: live });
        }
    }

    /// The time until which an item that is sent to a node was current. That is `known_at` at the
    /// latest. Returns none if the node must not get the item: it cannot tell what has replaced it,
    /// and `has_other_source` says that it gets the slot from the owner that serves it.
    pub(crate) fn current_until(
        &self,
        slot: u32,
        to: NodeId,
        known_at: Timestamp,
        has_other_source: impl FnOnce() -> bool,
    ) -> Option<Timestamp> {
        match self.find(slot) {
            None => Some(known_at),
            Some(outdated) if !outdated.witnesses.contains(&to) && has_other_source() => None,
            Some(outdated) => Some(outdated.since.min(known_at)),
        }
    }

    pub(crate) fn contains(&self, slot: u32) -> bool {
        self.find(slot).is_some()
    }

    fn find(&self, slot: u32) -> Option<&Outdated> {
        self.0.iter().find(|outdated| outdated.slots.contains(slot))
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(|outdated| outdated.slots.iter())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn remove(&mut self, slots: &SlotSet) {
        for outdated in &mut self.0 {
            outdated.slots = outdated.slots.iter().filter(|&slot| !slots.contains(slot)).collect();
        }
        self.0.retain(|outdated| !outdated.slots.is_empty());
    }

    /// Notes that a node has been away.
    pub(crate) fn remove_witness(&mut self, node: NodeId) {
        for outdated in &mut self.0 {
            outdated.witnesses.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_keeps_the_time_and_the_witnesses_of_when_it_was_given_up() {
        let [first, second] = [1, 2].map(NodeId);
        let at = Timestamp::from_unix_ms;
        let mut outdated = OutdatedSlots::default();
        outdated.add(&(0..2).collect(), at(100), [first].into());
        outdated.add(&(0..4).collect(), at(200), [first, second].into());
        outdated.remove_witness(first);
        let describe = |slot| {
            let it = outdated.find(slot).unwrap();
            (it.since, it.witnesses.contains(&first), it.witnesses.contains(&second))
        };
        assert_eq!([1, 2].map(describe), [(at(100), false, false), (at(200), false, true)]);
        outdated.remove(&(0..3).collect());
        assert_eq!(outdated.slots().collect::<Vec<_>>(), [3]);
    }

    const OWNER: NodeId = NodeId(2);
    const GIVEN_UP_AT: Timestamp = Timestamp::from_unix_ms(1000);
    const NOW: Timestamp = Timestamp::from_unix_ms(5000);

    fn with_slot_7() -> OutdatedSlots {
        let mut outdated = OutdatedSlots::default();
        outdated.add(&[7].into_iter().collect(), GIVEN_UP_AT, BTreeSet::from([OWNER]));
        outdated
    }

    #[test]
    fn items_are_sent_as_of_the_time_when_their_slot_was_given_up() {
        let outdated = with_slot_7();
        assert_eq!(outdated.current_until(7, OWNER, NOW, || true), Some(GIVEN_UP_AT));
        assert_eq!(outdated.current_until(8, OWNER, NOW, || true), Some(NOW));
    }

    #[test]
    fn an_owner_that_was_away_gets_them_only_if_no_other_owner_serves() {
        let mut outdated = with_slot_7();
        outdated.remove_witness(OWNER);
        assert_eq!(outdated.current_until(7, OWNER, NOW, || true), None);
        assert_eq!(outdated.current_until(7, OWNER, NOW, || false), Some(GIVEN_UP_AT));
    }
}
