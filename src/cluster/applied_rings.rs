//! The rings that a node follows, and the transfers between them.

use super::plan::{SlotSource, TransferPlan};
use super::rings::RingState;
use ringcached_ring::NodeId;
use std::sync::Arc;

/// The rings that a node follows. Planning their transfers takes milliseconds, so it happens once per ring
/// change.
#[derive(Clone, Debug)]
pub struct AppliedRings {
    rings: RingState,
    /// The transfer plan. It is computed in the first `fill` phase of a ring change, and kept in case the change is
    /// retried.
    cached_plan: Option<Arc<TransferPlan>>,
}

impl AppliedRings {
    /// Wraps `rings`. The transfer plan is computed when it is first needed.
    #[must_use]
    pub fn new(rings: RingState) -> Self {
        Self { rings, cached_plan: None }
    }

    /// Wraps `rings`, and reuses the cached plan of `known` if both describe the same change.
    #[must_use]
    pub fn reusing_plan(known: Option<&Self>, rings: RingState) -> Self {
        let same_change = known.filter(|known| known.rings.is_same_change(&rings));
        Self { rings, cached_plan: same_change.and_then(|known| known.cached_plan.clone()) }
    }

    /// Returns the same rings with another coordinator and ballot, and keeps the cached plan.
    #[must_use]
    pub fn with_coordinator(self, ballot: u64, coordinator: NodeId) -> Self {
        Self { rings: RingState { ballot, coordinator, ..self.rings }, ..self }
    }

    /// The rings and the phase of the change.
    #[must_use]
    pub fn rings(&self) -> &RingState {
        &self.rings
    }

    /// The fingerprint of the ring that answers reads. A node has caught up once it has the data of all its slots on
    /// that ring.
    #[must_use]
    pub fn read_ring_fingerprint(&self) -> u64 {
        self.rings.read_ring().fingerprint()
    }

    /// The slot transfers that this change needs. Empty if nothing changes.
    #[must_use]
    pub fn plan(&self) -> TransferPlan {
        TransferPlan::new(&self.rings.old, &self.rings.new, |node| self.slot_source(node))
    }

    /// Like [`Self::plan`], but computes the plan only once per ring change.
    pub(super) fn cached_plan(&mut self) -> &TransferPlan {
        let plan = self.cached_plan.take().unwrap_or_else(|| Arc::new(self.plan()));
        self.cached_plan.insert(plan)
    }

    pub(super) fn has_plan(&self) -> bool {
        self.cached_plan.is_some()
    }

    fn slot_source(&self, node: NodeId) -> SlotSource {
        match self.rings.participant(node) {
            None => SlotSource::Down,
            Some(participant) if participant.is_complete => SlotSource::Complete,
            Some(_) => SlotSource::Partial,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::settled;
    use crate::{Participant, RingPhase};
    use ringcached_ring::Node;

    /// A phase of one ring change. Node 3 is down, node 2 catches up, and node 4 joins.
    fn at(phase: RingPhase) -> AppliedRings {
        let participants = [1, 2, 4].map(|id| Participant {
            node: NodeId(id),
            generation: 1,
            is_complete: id == 1,
        });
        let before = settled(&[1, 2, 3]);
        let (new, _) = before.old.add(Node::new(NodeId(4))).unwrap();
        let participants = participants.into();
        AppliedRings::new(RingState { phase, new, participants, ..before })
    }

    #[test]
    fn the_plan_of_a_change_is_the_same_in_each_step() {
        let plan = at(RingPhase::Fill).plan();
        for phase in [RingPhase::Write, RingPhase::HandOver, RingPhase::Commit] {
            assert_eq!(at(phase).plan(), plan, "{phase}");
        }
        assert!(
            plan.moves
                .iter()
                .all(|transfer| transfer.target != NodeId(3) && transfer.source != NodeId(3))
        );
        assert!(plan.moves.iter().any(|transfer| transfer.target == NodeId(4)));
        assert_eq!(plan.transfers_from(NodeId(2)).len(), 1);
        assert_eq!(plan.transfers_from(NodeId(3)), []);
    }

    #[test]
    fn a_settled_ring_needs_no_transfers() {
        let applied = AppliedRings::new(settled(&[1, 2]));
        assert_eq!(applied.plan(), TransferPlan::default());
    }
}
