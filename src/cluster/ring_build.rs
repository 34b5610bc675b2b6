//! Builds the rings of a new ring phase before a node follows it.
//!
//! A build takes milliseconds, and up to a tenth of a second with many slots. That is too long for
//! the control thread, which also renews leases and handles events. So a build is a value that any
//! thread can work on.

use super::{AppliedRings, PlanFlaw, RingPhase, RingState};
use ringcached_ring::{Layout, NodeId, RingError};

/// The input of one build.
#[derive(Clone, Debug)]
pub struct RingBuild {
    /// The node that the build is for.
    pub me: NodeId,
    /// The ring layout, fixed for all nodes.
    pub layout: Layout,
    /// Rings that are already built, and may be reused.
    pub known: Option<AppliedRings>,
    /// The rings to build.
    pub rings: RingState,
}

/// The result of one build.
#[derive(Debug)]
pub struct BuiltRings {
    /// The ring change that was built.
    pub rings: RingState,
    /// The rings with their owners.
    pub applied: Result<AppliedRings, RingError>,
    /// In phase `fill`, the slots that the node has to send, by target. If the plan has a flaw, the
    /// node does not follow the phase.
    pub transfers: Result<Vec<(NodeId, Vec<u32>)>, PlanFlaw>,
}

impl RingBuild {
    /// Whether a build needs almost no time, because its rings and its plan are known or trivial.
    #[must_use]
    pub fn is_quick(known: Option<&AppliedRings>, rings: &RingState) -> bool {
        let read = rings.read_nodes();
        let write_only = rings.write_only_nodes();
        let is_alone = read.len() <= 1 && write_only.len() <= 1;
        let needs_plan =
            rings.phase == RingPhase::Fill && !known.is_some_and(|known| known.has_plan_of(rings));
        !needs_plan && (is_alone || known.is_some_and(|known| known.has_rings_of(rings)))
    }

    /// Builds the rings, and the transfer plan if one is needed.
    #[must_use]
    pub fn build(self) -> BuiltRings {
        let rings = self.rings.clone();
        let mut applied = AppliedRings::after(self.known.as_ref(), &self.layout, self.rings);
        let transfers = match &mut applied {
            Ok(applied) if rings.phase == RingPhase::Fill => {
                applied.checked_plan().map(|plan| plan.transfers_from(self.me))
            }
            _ => Ok(Vec::new()),
        };
        BuiltRings { rings, applied, transfers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Participant, TransferPlan};
    use ringcached_ring::Node;

    const ME: NodeId = NodeId(1);

    fn nodes(ids: &[u64]) -> Box<[Node]> {
        ids.iter().map(|&id| Node::new(NodeId(id))).collect()
    }

    fn ring_build(
        known: Option<AppliedRings>,
        phase: RingPhase,
        old: &[u64],
        new: &[u64],
    ) -> RingBuild {
        let participants = [1, 2, 3].map(|id| Participant {
            node: NodeId(id),
            generation: 1,
            is_complete: id < 3,
        });
        let rings = RingState::bootstrap(
            ClusterId { generation: 1, founder: ME },
            Vec::new(),
            crate::ClusterSettings::with_copies(2),
        );
        let old = nodes(old);
        let new = nodes(new);
        let rings = RingState { phase, old, new, participants: participants.into(), ..rings };
        let layout = Layout { slot_bits: 8, ..Layout::default() };
        RingBuild { me: ME, layout, known, rings }
    }

    fn is_quick(build: &RingBuild) -> bool {
        RingBuild::is_quick(build.known.as_ref(), &build.rings)
    }

    #[test]
    fn only_new_rings_and_plans_are_slow() {
        let of = |known: &AppliedRings, phase, old: &[u64], new: &[u64]| {
            ring_build(Some(known.clone()), phase, old, new)
        };
        let settled = ring_build(None, RingPhase::Settled, &[1, 2], &[1, 2]);
        assert!(!is_quick(&settled));
        let settled = settled.build().applied.unwrap();
        assert!(is_quick(&of(&settled, RingPhase::Settled, &[1, 2], &[1, 2])));
        let write = of(&settled, RingPhase::Write, &[1, 2], &[1, 2, 3]);
        assert!(!is_quick(&write));
        let write = write.build().applied.unwrap();
        assert!(!is_quick(&of(&write, RingPhase::Fill, &[1, 2], &[1, 2, 3])));
        for phase in [RingPhase::HandOver, RingPhase::Commit] {
            assert!(is_quick(&of(&write, phase, &[1, 2], &[1, 2, 3])), "{phase}");
        }
        assert!(is_quick(&ring_build(None, RingPhase::Settled, &[1], &[1])));
        assert!(!is_quick(&ring_build(None, RingPhase::Write, &[1], &[1, 2])));
    }

    #[test]
    fn a_retry_reuses_the_plan_unless_the_participants_have_changed() {
        let of = |known, phase| ring_build(known, phase, &[1, 2], &[1, 2, 3]);
        let first = of(None, RingPhase::Fill).build();
        let hand_over = of(first.applied.ok(), RingPhase::HandOver).build();
        let write = of(hand_over.applied.ok(), RingPhase::Write).build();
        let mut retry = of(write.applied.ok(), RingPhase::Fill);
        assert!(is_quick(&retry));
        assert_eq!(retry.clone().build().transfers, first.transfers);

        retry.rings.participants[1].is_complete = false;
        assert!(!is_quick(&retry));
        assert_ne!(retry.build().transfers, first.transfers);
    }

    #[test]
    fn transfers_are_planned_only_in_the_fill_phase() {
        for phase in RingPhase::ALL {
            let built = ring_build(None, phase, &[1, 2], &[1, 2, 3]).build();
            let applied = built.applied.unwrap();
            let transfers = built.transfers.unwrap();
            assert_eq!(applied.rings(), &built.rings);
            let targets: Vec<NodeId> = transfers.iter().map(|&(target, _)| target).collect();
            let expected = if phase == RingPhase::Fill { vec![NodeId(3)] } else { Vec::new() };
            assert_eq!(targets, expected, "{phase}");
        }
    }

    #[test]
    fn an_invalid_plan_is_refused() {
        let built = ring_build(None, RingPhase::Fill, &[1, 2], &[1, 2, 3]).build();
        let checked = built.applied.unwrap().check(TransferPlan::default());
        assert!(matches!(checked, Err(PlanFlaw::NoSource { .. })));
    }
}
