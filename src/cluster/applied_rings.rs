//! The rings that a node follows, built from their lists of nodes.

use super::checking::{CheckedPlan, PlanFlaw};
use super::plan::{SlotSource, TransferPlan};
use super::rings::{RingPhase, RingState};
use ringcached_ring::{Layout, Node, NodeId, Ring, RingError};
use std::sync::Arc;

/// The rings that a node follows. Building a ring takes milliseconds, so it happens once per ring
/// phase.
#[derive(Clone, Debug)]
pub struct AppliedRings {
    rings: RingState,
    pub(super) read_ring: Ring,
    /// The ring that only gets writes, during a ring change.
    pub(super) write_only_ring: Option<Ring>,
    /// Made in the first fill phase of a change, and kept in case the change has to be retried.
    checked_plan: Option<Arc<CheckedPlan>>,
}

impl AppliedRings {
    /// Builds the rings of a ring change, whose settings replace the layout's number of copies.
    ///
    /// # Errors
    /// If the nodes do not form a valid ring.
    pub fn new(layout: &Layout, rings: RingState) -> Result<Self, RingError> {
        Self::after(None, layout, rings)
    }

    /// Builds the rings of a ring change, and reuses those that `known` has already.
    ///
    /// # Errors
    /// As [`AppliedRings::new`].
    pub fn after(
        known: Option<&Self>,
        layout: &Layout,
        rings: RingState,
    ) -> Result<Self, RingError> {
        let ring =
            |nodes: &[Node], copies| match known.and_then(|known| known.ring_of(nodes, copies)) {
                Some(ring) => Ok(ring.clone()),
                None => Ring::new(&Layout { copies, ..*layout }, nodes),
            };
        let read_ring = ring(rings.read_nodes(), rings.settings().copies)?;
        let is_changing = rings.phase != RingPhase::Settled;
        let write_only_ring = is_changing
            .then(|| ring(rings.write_only_nodes(), rings.write_only_settings().copies))
            .transpose()?;
        let same_change = known.filter(|known| known.rings.is_same_change(&rings));
        let checked_plan = same_change.and_then(|known| known.checked_plan.clone());
        Ok(Self { rings, read_ring, write_only_ring, checked_plan })
    }

    /// These rings as announced by another coordinator, in its epoch.
    #[must_use]
    pub fn with_coordinator(self, coordinator_epoch: u64, coordinator: NodeId) -> Self {
        Self { rings: RingState { coordinator_epoch, coordinator, ..self.rings }, ..self }
    }

    fn ring_of(&self, nodes: &[Node], copies: u8) -> Option<&Ring> {
        let mut rings = std::iter::once(&self.read_ring).chain(&self.write_only_ring);
        rings.find(|ring| ring.nodes() == nodes && ring.layout().copies == copies)
    }

    /// Whether both rings of another phase are among these.
    pub(super) fn has_rings_of(&self, other: &RingState) -> bool {
        self.ring_of(other.read_nodes(), other.settings().copies).is_some()
            && self.ring_of(other.write_only_nodes(), other.write_only_settings().copies).is_some()
    }

    /// The nodes of the rings and the phase of the change.
    #[must_use]
    pub fn rings(&self) -> &RingState {
        &self.rings
    }

    /// The fingerprint of the ring that is read. A node that has all data it owns by this ring is
    /// complete.
    #[must_use]
    pub fn read_fingerprint(&self) -> u64 {
        self.read_ring.fingerprint()
    }

    /// The slot transfers that this change needs. Empty if nothing changes.
    ///
    /// # Errors
    /// As [`TransferPlan::new`].
    pub fn plan(&self) -> Result<TransferPlan, PlanFlaw> {
        let (before, after) = self.change();
        TransferPlan::new(before, after, |node| self.slot_source(node))
    }

    /// Checks a plan of this change.
    ///
    /// # Errors
    /// Returns the first flaw of the plan.
    pub fn check(&self, plan: TransferPlan) -> Result<CheckedPlan, PlanFlaw> {
        let (before, after) = self.change();
        plan.check(before, after, |node| self.slot_source(node))
    }

    /// The checked plan of this change. The first call takes as long as building a ring.
    pub(super) fn checked_plan(&mut self) -> Result<&CheckedPlan, PlanFlaw> {
        let plan = match self.checked_plan.take() {
            Some(plan) => plan,
            None => Arc::new(self.check(self.plan()?)?),
        };
        Ok(self.checked_plan.insert(plan))
    }

    /// Whether the plan that another phase needs has been made already.
    pub(super) fn has_plan_of(&self, other: &RingState) -> bool {
        self.rings.is_same_change(other) && self.checked_plan.is_some()
    }

    /// The rings before and after the change.
    fn change(&self) -> (&Ring, &Ring) {
        match &self.write_only_ring {
            None => (&self.read_ring, &self.read_ring),
            Some(old) if self.rings.phase == RingPhase::Commit => (old, &self.read_ring),
            Some(new) => (&self.read_ring, new),
        }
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
    use crate::{ClusterId, Participant};

    fn nodes(ids: &[u64]) -> Box<[Node]> {
        ids.iter().map(|&id| Node::new(NodeId(id))).collect()
    }

    /// A phase of one ring change. Node 3 is down, node 2 catches up, and node 4 joins.
    fn at(phase: RingPhase) -> AppliedRings {
        let old = nodes(&[1, 2, 3]);
        let new = nodes(&[1, 2, 3, 4]);
        let participants = [1, 2, 4].map(|id| Participant {
            node: NodeId(id),
            generation: 1,
            is_complete: id == 1,
        });
        let rings = RingState::bootstrap(
            ClusterId { generation: 1, founder: NodeId(1) },
            Vec::new(),
            crate::ClusterSettings::with_copies(2),
        );
        let rings = RingState { phase, old, new, participants: participants.into(), ..rings };
        let layout = Layout { slot_bits: 10, ..Layout::default() };
        AppliedRings::new(&layout, rings).unwrap()
    }

    #[test]
    fn the_plan_of_a_change_is_the_same_in_each_step() {
        let plan = at(RingPhase::Fill).plan().unwrap();
        for phase in [RingPhase::Write, RingPhase::HandOver, RingPhase::Commit] {
            assert_eq!(at(phase).plan().unwrap(), plan, "{phase}");
        }
        assert!(plan.lost.is_empty(), "each slot of the down node has another owner");
        assert!(
            plan.moves
                .iter()
                .all(|transfer| transfer.target != NodeId(3) && transfer.source != NodeId(3))
        );
        assert!(plan.moves.iter().any(|transfer| transfer.target == NodeId(4)));
        let applied = at(RingPhase::Fill);
        let checked = applied.check(plan).unwrap();
        assert_eq!(checked.transfers_from(NodeId(2)).len(), 1);
        assert_eq!(checked.transfers_from(NodeId(3)), []);
        assert!(applied.check(TransferPlan::default()).is_err());
    }

    #[test]
    fn a_settled_ring_needs_no_transfers() {
        let rings = RingState::bootstrap(
            ClusterId { generation: 1, founder: NodeId(1) },
            nodes(&[1, 2]).into(),
            crate::ClusterSettings::with_copies(2),
        );
        let applied = AppliedRings::new(&Layout::default(), rings).unwrap();
        assert_eq!(applied.plan().unwrap(), TransferPlan::default());
        assert!(applied.check(TransferPlan::default()).is_ok());
    }
}
