//! Plans a change of owners: which nodes transfer which slots.

use ringcached_ring::{Move, Node, NodeId, Ring};
use std::collections::BTreeMap;
use std::ops::Range;

/// What an old owner of a slot can send to new owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotSource {
    /// The node is live, and can send all items of its slots.
    Complete,
    /// The node has all items of its slots, but is about to leave. It only sends the slots of which no other owner has
    /// a complete copy.
    CompleteButLeaving,
    /// The node is live but still catching up, so it has only some items. It may have writes that no other node has.
    Partial,
    /// The node is down, so it neither sends nor receives items.
    Down,
}

impl SlotSource {
    /// Whether the node has complete data.
    #[must_use]
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Complete | Self::CompleteButLeaving)
    }

    /// Whether the node is live.
    #[must_use]
    pub fn is_live(self) -> bool {
        self != Self::Down
    }
}

/// The slot transfers of a ring change.
///
/// Each new owner gets a slot from the first old owner with complete data. It also gets the slot from every old owner
/// that is catching up, because such an owner may have writes that no other node has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransferPlan {
    /// The transfers, ordered by source, target and slot. Adjacent slots are merged into one range.
    pub moves: Vec<Move>,
}

impl TransferPlan {
    /// Plans the transfers from the owners on the ring `before` to those on `after`. `slot_source`
    /// returns what a node can send.
    ///
    /// # Panics
    /// If the rings differ in seed or slot count. Decoding refuses such a pair from another node.
    pub fn new(before: &Ring, after: &Ring, slot_source: impl Fn(NodeId) -> SlotSource) -> Self {
        assert!(
            before.layout().has_same_slots_as(after.layout()),
            "the rings have different slots"
        );
        let all = |ring: &Ring| -> Vec<SlotSource> {
            ring.nodes().iter().map(|node| slot_source(node.id)).collect()
        };
        let sources = all(before);
        let targets = all(after);
        // Maps each node's index on the ring `after` to its index on the ring `before`.
        let old_index =
            |node: &Node| before.nodes().binary_search_by_key(&node.id, |old| old.id).ok();
        let old_indexes: Vec<Option<usize>> = after.nodes().iter().map(old_index).collect();
        let mut transfers = Vec::new();
        for (slot, (old_owners, new_owners)) in
            (0..).zip(before.table().slots().zip(after.table().slots()))
        {
            let lacks_slot = |&target: &u16| {
                let old_index = old_indexes[usize::from(target)];
                targets[usize::from(target)].is_live()
                    && !old_index.is_some_and(|index| old_owners.contains(index as u16))
            };
            let receivers = new_owners.iter().filter(lacks_slot);
            if receivers.clone().next().is_none() {
                continue;
            }
            let first = |wanted: SlotSource| {
                old_owners.iter().find(|&owner| sources[usize::from(owner)] == wanted)
            };
            let complete =
                first(SlotSource::Complete).or_else(|| first(SlotSource::CompleteButLeaving));
            let sends = |owner: &u16| {
                complete == Some(*owner) || sources[usize::from(*owner)] == SlotSource::Partial
            };
            let senders = old_owners.iter().filter(sends);
            for target in receivers {
                transfers.extend(senders.clone().map(|source| (source, target, slot)));
            }
        }
        Self { moves: merge_into_moves(before, after, transfers) }
    }

    /// The slots that a node has to send, by target.
    #[must_use]
    pub fn transfers_from(&self, me: NodeId) -> Vec<(NodeId, Vec<u32>)> {
        let mut transfers = BTreeMap::<NodeId, Vec<u32>>::new();
        for Move { slots, target, .. } in self.moves.iter().filter(|transfer| transfer.source == me)
        {
            transfers.entry(*target).or_default().extend(slots.clone());
        }
        transfers.into_iter().collect()
    }
}

/// Merges single-slot transfers, given as (source index, target index, slot), into moves of slot ranges.
fn merge_into_moves(before: &Ring, after: &Ring, mut transfers: Vec<(u16, u16, u32)>) -> Vec<Move> {
    // The nodes of a ring are ordered by ID, so sorting by index also sorts by ID.
    transfers.sort_unstable();
    let pairs = transfers.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1));
    let of_pair = |transfers: &[(u16, u16, u32)]| -> Vec<Move> {
        let source = before.nodes()[usize::from(transfers[0].0)].id;
        let target = after.nodes()[usize::from(transfers[0].1)].id;
        let slots = transfers.iter().map(|transfer| transfer.2).collect();
        merge_into_ranges(slots).into_iter().map(|slots| Move { slots, source, target }).collect()
    };
    pairs.flat_map(of_pair).collect()
}

/// Combines ascending slots into ranges.
fn merge_into_ranges(slots: Vec<u32>) -> Vec<Range<u32>> {
    let mut runs: Vec<Range<u32>> = Vec::new();
    for slot in slots {
        match runs.last_mut() {
            Some(last) if last.end == slot => last.end += 1,
            _ => runs.push(slot..slot + 1),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_ring::Layout;
    use std::collections::{BTreeMap, BTreeSet};

    const SLOT_BITS: u8 = 10;

    fn ring(copies: u8, nodes: impl IntoIterator<Item = Node>) -> Ring {
        let layout = Layout { slot_bits: SLOT_BITS, copies, ..Layout::default() };
        Ring::new(&layout, &nodes.into_iter().collect::<Vec<_>>()).unwrap()
    }

    fn plain(ids: &[u64]) -> Ring {
        ring(2, ids.iter().map(|&id| Node::new(NodeId(id))))
    }

    /// What each node can send, if some catch up and some are down.
    fn sources(partial: &[u64], down: &[u64]) -> impl Fn(NodeId) -> SlotSource {
        let partial = partial.to_vec();
        let down = down.to_vec();
        move |NodeId(id)| match id {
            id if down.contains(&id) => SlotSource::Down,
            id if partial.contains(&id) => SlotSource::Partial,
            _ => SlotSource::Complete,
        }
    }

    /// The senders of each slot, by target and slot.
    fn senders(plan: &TransferPlan) -> BTreeMap<(u64, u32), Vec<u64>> {
        let mut senders = BTreeMap::<_, Vec<u64>>::new();
        for Move { slots, source, target } in &plan.moves {
            for slot in slots.clone() {
                senders.entry((target.0, slot)).or_default().push(source.0);
            }
        }
        senders
    }

    fn owners(ring: &Ring, slot: u32) -> Vec<u64> {
        ring.slot_owners(slot).map(|owner| owner.id.0).collect()
    }

    #[test]
    fn a_new_owner_gets_a_slot_from_one_complete_owner() {
        let before = plain(&[1, 2, 3]);
        let after = plain(&[1, 2, 3, 4]);
        let senders = senders(&TransferPlan::new(&before, &after, sources(&[2, 4], &[])));
        let mut gained = BTreeSet::new();
        for slot in 0..1 << SLOT_BITS {
            let old = owners(&before, slot);
            let new = owners(&after, slot);
            for to in new.into_iter().filter(|to| !old.contains(to)) {
                let first = old.iter().copied().find(|&id| id != 2).unwrap();
                let partial = old.contains(&2).then_some(2);
                let by: BTreeSet<u64> = senders[&(to, slot)].iter().copied().collect();
                assert_eq!(by, [first].into_iter().chain(partial).collect(), "slot {slot}");
                gained.insert((to, slot));
            }
        }
        assert!(gained.len() > 100 && senders.len() == gained.len());
    }

    #[test]
    fn without_a_complete_owner_all_partial_ones_send() {
        let before = plain(&[1, 2]);
        let after = plain(&[1, 2, 3]);
        let plan = TransferPlan::new(&before, &after, sources(&[1, 2, 3], &[]));
        assert!(senders(&plan).values().all(|by| by == &[1, 2]));
    }

    #[test]
    fn down_nodes_receive_nothing() {
        let before = plain(&[1, 2, 3]);
        let after = plain(&[1, 2, 4]);
        let senders = senders(&TransferPlan::new(&before, &after, sources(&[], &[3])));
        assert!(!senders.is_empty() && senders.keys().all(|&(to, _)| to != 3));
        assert!(senders.values().all(|by| by.len() == 1 && by[0] != 3));
        let plan = TransferPlan::new(&plain(&[1, 2]), &plain(&[1, 2, 4]), sources(&[], &[4]));
        assert_eq!(plan, TransferPlan::default());
    }

    #[test]
    fn slots_without_a_live_owner_are_not_transferred() {
        let before = plain(&[1, 2, 3]);
        let after = plain(&[3, 4]);
        let plan = TransferPlan::new(&before, &after, sources(&[4], &[1, 2]));
        let sent = plan.moves.iter().flat_map(|transfer| transfer.slots.clone());
        assert!(sent.eq((0..1 << SLOT_BITS).filter(|&slot| owners(&before, slot).contains(&3))));
    }

    #[test]
    fn a_leaving_node_sends_only_what_no_other_node_has() {
        let leaving = |NodeId(id)| {
            if id == 1 { SlotSource::CompleteButLeaving } else { SlotSource::Complete }
        };
        let before = plain(&[1, 2, 3]);
        let after = plain(&[2, 3]);
        let plan = TransferPlan::new(&before, &after, leaving);
        assert!(
            !plan.moves.is_empty()
                && plan.moves.iter().all(|transfer| transfer.source != NodeId(1))
        );
        let one_copy = |ids: &[u64]| ring(1, ids.iter().map(|&id| Node::new(NodeId(id))));
        let before = one_copy(&[1, 2, 3]);
        let after = one_copy(&[2, 3]);
        let plan = TransferPlan::new(&before, &after, leaving);
        let from_leaver = plan.moves.iter().filter(|transfer| transfer.source == NodeId(1));
        let moved = from_leaver.map(|transfer| transfer.slots.len()).sum::<usize>();
        let owned = (0..1 << SLOT_BITS).filter(|&slot| owners(&before, slot) == [1]);
        assert_eq!(moved, owned.count());
    }
}
