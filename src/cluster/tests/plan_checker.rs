//! Checks a transfer plan: everything that must hold for a change of owners is derived again from
//! the two rings alone. It knows nothing of how the planner works, so the two are unlikely to share a bug.

use crate::{RingPhase, SlotSource, TransferPlan};
use ringcached_ring::{Move, NodeId, Ring};

/// A flaw of a transfer plan.
// `r#source` keeps thiserror from taking the sending node for the cause of the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PlanFlaw {
    /// The range of slots is empty or ends beyond the ring.
    #[error("slots {0} to {1} do not exist")]
    InvalidSlots(u32, u32),
    /// The source does not own the slot before the change.
    #[error("node {1} would send slot {0}, but does not own it")]
    NotAnOwner(u32, NodeId),
    /// The source is down.
    #[error("node {1} would send slot {0}, but is down")]
    DeadSource(u32, NodeId),
    /// The target does not own the slot after the change.
    #[error("node {1} would receive slot {0}, but is not a new owner")]
    WrongTarget(u32, NodeId),
    /// The target is down.
    #[error("node {1} would receive slot {0}, but is down")]
    DeadTarget(u32, NodeId),
    /// The target owns the slot already.
    #[error("node {1} would receive slot {0}, but already owns it")]
    AlreadyOwner(u32, NodeId),
    /// The plan lists one transfer twice.
    #[error("node {source} would send slot {slot} to node {target} twice")]
    DuplicateTransfer {
        /// The slot.
        slot: u32,
        /// The source.
        r#source: NodeId,
        /// The target.
        target: NodeId,
    },
    /// Two complete sources send the slot to one target.
    #[error(
        "node {source} would send slot {slot} to node {target}, but another complete owner \
         already does"
    )]
    TwoSources {
        /// The slot.
        slot: u32,
        /// One of the two sources.
        r#source: NodeId,
        /// The target.
        target: NodeId,
    },
    /// No complete source sends the slot to a new owner.
    #[error("no complete owner would send slot {slot} to node {target}")]
    NoSource {
        /// The slot.
        slot: u32,
        /// The new owner.
        target: NodeId,
    },
    /// A source that catches up does not send the data that it has.
    #[error("node {source} would not send its part of slot {slot} to node {target}")]
    Withheld {
        /// The slot.
        slot: u32,
        /// The source.
        r#source: NodeId,
        /// The target.
        target: NodeId,
    },
    /// Fewer nodes than before have a complete copy of the slot.
    #[error(
        "in phase {phase}, slot {slot} would have {copies} complete copies, fewer than \
         {least}"
    )]
    FewerCopies {
        /// The slot.
        slot: u32,
        /// The phase with fewer copies.
        phase: RingPhase,
        /// The number of complete copies.
        copies: u32,
        /// The smallest allowed number of complete copies.
        least: u32,
    },
}

impl TransferPlan {
    /// Returns the first flaw of this plan for the change between two rings.
    pub(super) fn check(
        &self,
        before: &Ring,
        after: &Ring,
        slot_source: impl Fn(NodeId) -> SlotSource,
    ) -> Result<(), PlanFlaw> {
        let change = PlannedChange {
            before: PlanSide::new(before, &slot_source),
            after: PlanSide::new(after, &slot_source),
        };
        let senders = change.check_moves(&self.moves)?;
        for slot in 0..before.layout().slots() {
            change.check_slot(slot, &senders)?;
            change.check_copies(slot, &senders)?;
        }
        Ok(())
    }

    /// The number of slot copies to transfer. A slot counts once for each pair of source and target.
    pub(super) fn copies(&self) -> u64 {
        self.moves.iter().map(|transfer| transfer.slots.len() as u64).sum()
    }
}

/// One of the two rings, and what its nodes can send, by index.
struct PlanSide<'a> {
    ring: &'a Ring,
    sources: Vec<SlotSource>,
}

impl<'a> PlanSide<'a> {
    fn new(ring: &'a Ring, slot_source: impl Fn(NodeId) -> SlotSource) -> Self {
        Self { ring, sources: ring.nodes().iter().map(|node| slot_source(node.id)).collect() }
    }

    /// The owners of a slot, and what they can send.
    fn owners(&self, slot: u32) -> impl Iterator<Item = (NodeId, SlotSource)> {
        let owners = self.ring.table().slot_owners(slot).into_iter().flatten().map(usize::from);
        owners.map(|owner| (self.ring.nodes()[owner].id, self.sources[owner]))
    }

    /// The position of a node among the owners of a slot, and what it can send.
    fn rank(&self, slot: u32, node: NodeId) -> Option<(usize, SlotSource)> {
        let mut owners = self.owners(slot).enumerate();
        owners.find(|(_, (owner, _))| *owner == node).map(|(rank, (_, source))| (rank, source))
    }
}

/// Which old owners send a slot to which new owners. There is one byte for each slot and new owner,
/// with one bit for each old owner.
struct SlotSenders {
    copies: usize,
    bits: Vec<u8>,
}

impl SlotSenders {
    fn get_mut(&mut self, slot: u32, rank: usize) -> &mut u8 {
        &mut self.bits[slot as usize * self.copies + rank]
    }

    fn get(&self, slot: u32, rank: usize) -> u8 {
        self.bits[slot as usize * self.copies + rank]
    }
}

struct PlannedChange<'a> {
    before: PlanSide<'a>,
    after: PlanSide<'a>,
}

impl PlannedChange<'_> {
    fn slots(&self) -> u32 {
        self.before.ring.layout().slots()
    }

    /// Checks each move by itself, and collects the senders of each slot. A move must go from an
    /// owner to a node that lacks the slot, and may occur once.
    fn check_moves(&self, moves: &[Move]) -> Result<SlotSenders, PlanFlaw> {
        let copies = usize::from(self.after.ring.copies());
        let mut senders = SlotSenders { copies, bits: vec![0; self.slots() as usize * copies] };
        for Move { slots, source, target } in moves {
            if slots.is_empty() || slots.end > self.slots() {
                return Err(PlanFlaw::InvalidSlots(slots.start, slots.end));
            }
            for slot in slots.clone() {
                self.add_sender(slot, *source, *target, &mut senders)?;
            }
        }
        Ok(senders)
    }

    fn add_sender(
        &self,
        slot: u32,
        source: NodeId,
        target: NodeId,
        senders: &mut SlotSenders,
    ) -> Result<(), PlanFlaw> {
        let from = self.before.rank(slot, source).ok_or(PlanFlaw::NotAnOwner(slot, source))?;
        let to = self.after.rank(slot, target).ok_or(PlanFlaw::WrongTarget(slot, target))?;
        if !from.1.is_live() {
            return Err(PlanFlaw::DeadSource(slot, source));
        }
        if !to.1.is_live() {
            return Err(PlanFlaw::DeadTarget(slot, target));
        }
        if self.before.rank(slot, target).is_some() {
            return Err(PlanFlaw::AlreadyOwner(slot, target));
        }
        let senders = senders.get_mut(slot, to.0);
        let sender = 1 << from.0;
        if *senders & sender != 0 {
            return Err(PlanFlaw::DuplicateTransfer { slot, source, target });
        }
        if from.1.is_complete() && *senders & self.complete_owners(slot) != 0 {
            return Err(PlanFlaw::TwoSources { slot, source, target });
        }
        *senders |= sender;
        Ok(())
    }

    /// The old owners with complete data, as bits.
    fn complete_owners(&self, slot: u32) -> u8 {
        self.owners_where(slot, SlotSource::is_complete)
    }

    /// The old owners whose data fulfils a condition, as bits.
    fn owners_where(&self, slot: u32, matches: impl Fn(SlotSource) -> bool) -> u8 {
        let owners = self.before.owners(slot).enumerate();
        let matching = owners.filter(|(_, (_, source))| matches(*source));
        matching.fold(0, |bits, (rank, _)| bits | 1 << rank)
    }

    /// Checks that each new owner gets the slot from one complete source, and from all sources that
    /// catch up.
    fn check_slot(&self, slot: u32, senders: &SlotSenders) -> Result<(), PlanFlaw> {
        let complete = self.complete_owners(slot);
        let partial = self.owners_where(slot, |source| source == SlotSource::Partial);
        for (rank, (target, source)) in self.after.owners(slot).enumerate() {
            if !source.is_live() || self.before.rank(slot, target).is_some() {
                continue;
            }
            let senders = senders.get(slot, rank);
            if complete != 0 && senders & complete == 0 {
                return Err(PlanFlaw::NoSource { slot, target });
            }
            if senders & partial != partial {
                let missing = (partial & !senders).trailing_zeros() as usize;
                let source = self.before.owners(slot).nth(missing).map_or(target, |owner| owner.0);
                return Err(PlanFlaw::Withheld { slot, source, target });
            }
        }
        Ok(())
    }

    /// Checks that no phase has fewer complete copies of a slot than before the change. Fewer are
    /// allowed only if fewer of the new owners are live.
    fn check_copies(&self, slot: u32, senders: &SlotSenders) -> Result<(), PlanFlaw> {
        let complete = self.complete_owners(slot);
        let before = complete.count_ones();
        let gets = |rank: usize| senders.get(slot, rank) & complete != 0;
        let gained = self.after.owners(slot).enumerate().filter(|(rank, _)| gets(*rank)).count();
        // An owner that stays has caught up before any slot is handed over.
        let stays = |&(node, source): &(NodeId, SlotSource)| {
            source.is_live() && self.before.rank(slot, node).is_some()
        };
        let staying = self.after.owners(slot).filter(stays).count();
        let live = self.after.owners(slot).filter(|(_, source)| source.is_live()).count();
        let after = (staying + gained) as u32;
        let gained = gained as u32;
        let phases = [
            // The old owners keep their data until the change is complete.
            (RingPhase::Write, before, before),
            (RingPhase::Fill, before, before),
            (RingPhase::HandOver, before + gained, before),
            (RingPhase::Commit, before + gained, before),
            (RingPhase::Settled, after, before.min(live as u32)),
        ];
        match phases.into_iter().find(|&(_, copies, least)| copies < least) {
            Some((phase, copies, least)) => {
                Err(PlanFlaw::FewerCopies { slot, phase, copies, least })
            }
            None => Ok(()),
        }
    }
}

mod tests {
    use super::*;
    use ringcached_ring::{Layout, Node};

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);
    const DOWN: NodeId = NodeId(8);

    fn ring(ids: &[NodeId]) -> Ring {
        let layout = Layout { slot_bits: 10, ..Layout::default() };
        Ring::new(&layout, &ids.iter().copied().map(Node::new).collect::<Vec<_>>()).unwrap()
    }

    fn slot_source(node: NodeId) -> SlotSource {
        match node {
            DOWN => SlotSource::Down,
            B => SlotSource::Partial,
            _ => SlotSource::Complete,
        }
    }

    struct Case {
        before: Ring,
        after: Ring,
        plan: TransferPlan,
    }

    /// Node C joins while one node is down and one catches up.
    fn case() -> Case {
        let before = ring(&[A, B, DOWN, NodeId(9)]);
        let after = ring(&[A, B, C, DOWN, NodeId(9)]);
        let plan = TransferPlan::new(&before, &after, slot_source);
        Case { before, after, plan }
    }

    impl Case {
        fn flaw(&self, damage: impl FnOnce(&mut TransferPlan)) -> PlanFlaw {
            let mut plan = self.plan.clone();
            damage(&mut plan);
            plan.check(&self.before, &self.after, slot_source).unwrap_err()
        }

        /// A transfer to the joining node from `source`: its position in the plan, and its first
        /// slot.
        fn transfer_from(&self, source: NodeId) -> (usize, u32) {
            let mut moves = self.plan.moves.iter();
            let matches = |transfer: &Move| {
                // Slots whose only source catches up lead to another flaw.
                let owners = self.before.slot_owners(transfer.slots.start);
                let mut owners = owners.map(|owner| owner.id);
                let is_complete = owners.any(|id| slot_source(id).is_complete());
                transfer.source == source && transfer.target == C && is_complete
            };
            let found = moves.position(matches).unwrap();
            (found, self.plan.moves[found].slots.start)
        }
    }

    #[test]
    fn a_plan_is_carried_out_by_its_sources() {
        let case = case();
        case.plan.check(&case.before, &case.after, slot_source).unwrap();
        let copies: u64 = [A, B, C, DOWN, NodeId(9)]
            .into_iter()
            .flat_map(|me| case.plan.transfers_from(me))
            .map(|(_, slots)| slots.len() as u64)
            .sum();
        assert_eq!(copies, case.plan.copies());
        assert!(copies > 100 && case.plan.transfers_from(DOWN).is_empty());
    }

    #[test]
    fn each_flaw_is_reported() {
        let case = case();
        let (complete, slot) = case.transfer_from(A);
        let target = C;
        let flaw = case.flaw(|plan| _ = plan.moves.remove(complete));
        assert_eq!(flaw, PlanFlaw::NoSource { slot, target });
        let flaw = case.flaw(|plan| plan.moves.push(plan.moves[complete].clone()));
        assert_eq!(flaw, PlanFlaw::DuplicateTransfer { slot, source: A, target });
        let flaw = case.flaw(|plan| plan.moves[complete].source = C);
        assert_eq!(flaw, PlanFlaw::NotAnOwner(slot, C));
        let flaw = case.flaw(|plan| plan.moves[complete].target = NodeId(77));
        assert_eq!(flaw, PlanFlaw::WrongTarget(slot, NodeId(77)));
        let flaw = case.flaw(|plan| plan.moves[complete].slots.end = 5000);
        assert_eq!(flaw, PlanFlaw::InvalidSlots(slot, 5000));
        let (partial, slot) = case.transfer_from(B);
        let flaw = case.flaw(|plan| _ = plan.moves.remove(partial));
        assert_eq!(flaw, PlanFlaw::Withheld { slot, source: B, target });
    }

    /// A slot with these owners before and after the change.
    fn slot_of(case: &Case, before: &[NodeId], after: &[NodeId]) -> u32 {
        let owns = |ring: &Ring, slot: u32, ids: &[NodeId]| {
            let owners = ring.slot_owners(slot);
            ids.iter().all(|id| owners.clone().any(|owner| owner.id == *id))
        };
        let mut slots = 0..case.before.layout().slots();
        slots
            .find(|&slot| owns(&case.before, slot, before) && owns(&case.after, slot, after))
            .unwrap()
    }

    #[test]
    fn down_nodes_and_present_owners_are_reported() {
        let case = case();
        let add = |slot: u32, source, target| {
            case.flaw(|plan| plan.moves.push(Move { slots: slot..slot + 1, source, target }))
        };
        let slot = slot_of(&case, &[A, DOWN], &[C]);
        assert_eq!(add(slot, DOWN, C), PlanFlaw::DeadSource(slot, DOWN));
        let slot = slot_of(&case, &[A, NodeId(9)], &[C]);
        let source = NodeId(9);
        let first = case.before.slot_owners(slot).next().unwrap();
        let source = if first.id == A { source } else { A };
        assert_eq!(add(slot, source, C), PlanFlaw::TwoSources { slot, source, target: C });
        let slot = slot_of(&case, &[A, NodeId(9)], &[A]);
        assert_eq!(add(slot, NodeId(9), A), PlanFlaw::AlreadyOwner(slot, A));
        let slot = slot_of(&case, &[A, DOWN], &[DOWN]);
        assert_eq!(add(slot, A, DOWN), PlanFlaw::DeadTarget(slot, DOWN));
    }

    /// The count finds a missing copy even if the sources are not checked.
    #[test]
    fn fewer_copies_are_found_by_counting() {
        let case = case();
        let change = PlannedChange {
            before: PlanSide::new(&case.before, slot_source),
            after: PlanSide::new(&case.after, slot_source),
        };
        let all = change.check_moves(&case.plan.moves).unwrap();
        let none = change.check_moves(&[]).unwrap();
        let slots = 0..case.before.layout().slots();
        assert!(slots.clone().all(|slot| change.check_copies(slot, &all).is_ok()));
        let slot = slot_of(&case, &[A, NodeId(9)], &[C]);
        let expected =
            PlanFlaw::FewerCopies { slot, phase: RingPhase::Settled, copies: 1, least: 2 };
        assert_eq!(change.check_copies(slot, &none), Err(expected));
    }
}
