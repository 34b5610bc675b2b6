//! Transfer plans for random ring changes are correct, and every damaged plan is detected.

use super::plan_checker::PlanFlaw;
use crate::{SlotSource, TransferPlan};
use proptest::prelude::*;
use ringcached_ring::{Diff, Layout, Move, Node, NodeId, Ring, ZoneId};
use std::collections::BTreeMap;

const SLOT_BITS: u8 = 10;

fn ring(copies: u8, nodes: &[Node]) -> Ring {
    let layout = Layout { slot_bits: SLOT_BITS, copies, ..Layout::default() };
    Ring::new(&layout, nodes).unwrap()
}

/// A ring change: both rings, and what each node can send.
#[derive(Clone, Debug)]
struct Change {
    before: Ring,
    after: Ring,
    sources: BTreeMap<NodeId, SlotSource>,
}

impl Change {
    fn sources(&self) -> impl Fn(NodeId) -> SlotSource {
        |node| self.sources.get(&node).copied().unwrap_or(SlotSource::Complete)
    }

    fn plan(&self) -> TransferPlan {
        TransferPlan::new(&self.before, &self.after, self.sources())
    }

    fn check(&self, plan: &TransferPlan) -> Result<(), PlanFlaw> {
        plan.check(&self.before, &self.after, self.sources())
    }
}

prop_compose! {
    /// Nodes in several zones with several weights. Some of them are missing before or after the
    /// change.
    fn change()(
        nodes in prop::collection::btree_map(0..60_u64, (0..4_u64, 1..4_u32, 0..3_u8, 0..8_u8), 1..12),
        copies in (1..=4_u8, 1..=4_u8),
    ) -> Change {
        let node = |(&id, &(zone, weight, ..)): (&u64, &(u64, u32, u8, u8))| {
            Node { id: NodeId(id), zone: ZoneId(zone), weight }
        };
        // If a side would be empty, it gets all nodes.
        let side = |excluded: u8, copies: u8| {
            let is_present = |node: &(&u64, &(u64, u32, u8, u8))| node.1.2 != excluded;
            let mut present: Vec<Node> = nodes.iter().filter(is_present).map(node).collect();
            if present.is_empty() {
                present = nodes.iter().map(node).collect();
            }
            ring(copies, &present)
        };
        let before = side(1, copies.0);
        let after = side(2, copies.1);
        let sources = nodes.iter().map(|(&id, &(.., what))| (NodeId(id), match what {
            0 => SlotSource::Down,
            1 => SlotSource::Partial,
            2 => SlotSource::CompleteButLeaving,
            _ => SlotSource::Complete,
        }));
        let sources = sources.collect();
        Change { before, after, sources }
    }
}

/// Damaged versions of a plan, each with the flaw that must be reported.
fn damaged(
    change: &Change,
    plan: &TransferPlan,
    which: usize,
) -> Vec<(&'static str, TransferPlan)> {
    let with = |damage: &dyn Fn(&mut Vec<Move>)| {
        let mut plan = plan.clone();
        damage(&mut plan.moves);
        plan
    };
    let which = which % plan.moves.len();
    let chosen = &plan.moves[which];
    let old_nodes = change.before.nodes().iter().map(|node| node.id);
    let unknown = NodeId(1000);
    let dead = old_nodes.filter(|&node| change.sources()(node) == SlotSource::Down);
    let holder = change.before.slot_owners(chosen.slots.start);
    let holder = holder.map(|owner| owner.id).find(|&id| id != chosen.source);
    let mut damaged = vec![
        ("a move is dropped", with(&|moves| _ = moves.remove(which))),
        ("a move is duplicated", with(&|moves| moves.push(chosen.clone()))),
        ("a move is cut short", with(&|moves| moves[which].slots.end -= 1)),
        ("a move covers too many slots", with(&|moves| moves[which].slots.end += 1)),
        ("the source is unknown", with(&|moves| moves[which].source = unknown)),
        ("the target is unknown", with(&|moves| moves[which].target = unknown)),
        ("the target is the source", with(&|moves| moves[which].target = chosen.source)),
    ];
    for dead in dead {
        damaged.push(("the source is down", with(&|moves| moves[which].source = dead)));
    }
    if let Some(holder) = holder {
        damaged.push((
            "the target already has the slots",
            with(&|moves| moves[which].target = holder),
        ));
        let duplicate = Move { source: holder, ..chosen.clone() };
        damaged.push((
            "a second source sends the same slots",
            with(&|moves| moves.push(duplicate.clone())),
        ));
    }
    damaged
}

proptest! {
    #[test]
    fn generated_plans_pass_the_check(change in change()) {
        let plan = change.plan();
        prop_assert_eq!(change.check(&plan), Ok(()));
        // If all nodes can send everything, the plan has as many copies as the difference of the
        // rings.
        let complete = TransferPlan::new(&change.before, &change.after, |_| SlotSource::Complete);
        let diff = Diff::new(&change.before, &change.after).unwrap();
        prop_assert_eq!(complete.copies(), u64::from(diff.copies()));
    }

    #[test]
    fn damaged_plans_fail_the_check(change in change(), which in any::<usize>()) {
        let plan = change.plan();
        prop_assume!(!plan.moves.is_empty());
        for (what, damaged) in damaged(&change, &plan, which) {
            prop_assert!(change.check(&damaged).is_err(), "{what}");
        }
    }
}
