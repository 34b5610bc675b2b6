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
pub(crate) struct Outdated {
    slots: SlotSet,
    since: Timestamp,
    /// The nodes that have been live since then.
    witnesses: BTreeSet<NodeId>,
}

impl Outdated {
    pub(crate) fn since(&self) -> Timestamp {
        self.since
    }

    /// Whether a node that catches up has had the newer writes.
    pub(crate) fn is_witness(&self, node: NodeId) -> bool {
        self.witnesses.contains(&node)
    }
}

impl OutdatedSlots {
    /// Adds the slots that are not outdated yet.
    pub(crate) fn add(&mut self, slots: &SlotSet, since: Timestamp, live: BTreeSet<NodeId>) {
        let slots: SlotSet = slots.iter().filter(|&slot| self.find(slot).is_none()).collect();
        if !slots.is_empty() {
            self.0.push(Outdated { slots, since, witnesses: live });
        }
    }

    pub(crate) fn find(&self, slot: u32) -> Option<&Outdated> {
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
            (it.since(), it.is_witness(first), it.is_witness(second))
        };
        assert_eq!([1, 2].map(describe), [(at(100), false, false), (at(200), false, true)]);
        outdated.remove(&(0..3).collect());
        assert_eq!(outdated.slots().collect::<Vec<_>>(), [3]);
    }
}
