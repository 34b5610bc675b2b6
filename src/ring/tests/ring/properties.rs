//! Properties of every ring.

use crate::clusters::{layouts, nodes, owner_ids, ring};
use proptest::prelude::*;
use ringcached_ring::analysis::Movement;
use ringcached_ring::{Bound, Diff, KeyHash, Layout, Node, NodeId, Owners, Ring, ZoneId};
use std::collections::{BTreeMap, BTreeSet};

fn zones(ring: &Ring) -> BTreeMap<ZoneId, usize> {
    let mut sizes = BTreeMap::new();
    ring.nodes().iter().for_each(|node| *sizes.entry(node.zone).or_default() += 1);
    sizes
}

/// Whether a load is within the bound of its fair share, or within one slot if that is more.
fn is_within(bound: Bound, slots: u32, fair: f64) -> bool {
    // The fair share is a sum of fixed-point parts; a thousandth of a slot covers their rounding.
    const ROUNDING: f64 = 1e-3;
    let Bound::Permille(permille) = bound else { return true };
    (f64::from(slots) - fair).abs() <= (fair * f64::from(permille) / 1000.0).max(1.0) + ROUNDING
}

/// The owners of every slot in the old ring after all moves of the diff.
fn owners_after_moves(old: &Ring, diff: &Diff) -> Vec<BTreeSet<NodeId>> {
    let slots = old.layout().slots();
    let mut held: Vec<BTreeSet<NodeId>> =
        (0..slots).map(|slot| owner_ids(old, slot).into_iter().collect()).collect();
    for one in &diff.moves {
        for slot in one.slots.clone() {
            assert!(held[slot as usize].contains(&one.source), "the source has slot {slot}");
            assert!(held[slot as usize].insert(one.target), "the target lacks slot {slot}");
        }
    }
    held
}

/// Every point of the ring, as slot and node, clockwise.
fn points(layout: &Layout, ring: &Ring) -> Vec<(u32, u16)> {
    let mut points = Vec::new();
    for (index, node) in (0..).zip(ring.nodes()) {
        for unit in 0..node.weight {
            let bytes = [&node.id.0.to_le_bytes()[..], &unit.to_le_bytes()].concat();
            let unit_hash = KeyHash::new(layout.seed, &bytes).0;
            for number in 0..layout.vnodes {
                let slot = ring.slot(KeyHash::new(unit_hash, &number.to_le_bytes()));
                points.push((slot, number, unit_hash, index));
            }
        }
    }
    points.sort_unstable();
    points.into_iter().map(|(slot, .., node)| (slot, node)).collect()
}

/// The owners by definition: the next node clockwise. A node is skipped while its zone holds more
/// copies than another zone with a free node.
fn reference_owners(ring: &Ring, points: &[(u32, u16)], slot: u32) -> Vec<NodeId> {
    let sizes = zones(ring);
    let (before, after) = points.split_at(points.partition_point(|point| point.0 < slot));
    let mut owners: Vec<Node> = Vec::new();
    while owners.len() < ring.copies() as usize {
        let held = |zone| owners.iter().filter(|owner| owner.zone == zone).count();
        let spare = sizes.iter().filter(|&(&zone, &size)| held(zone) < size);
        let least = spare.map(|(&zone, _)| held(zone)).min().unwrap();
        let mut nodes = after.iter().chain(before).map(|point| *ring.node(point.1));
        let next = nodes.find(|node| held(node.zone) == least && !owners.contains(node));
        owners.extend(next);
    }
    owners.into_iter().map(|owner| owner.id).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 160, ..ProptestConfig::default() })]

    #[test]
    fn node_order_does_not_matter(
        layout in layouts(),
        (nodes, shuffled) in nodes().prop_flat_map(|nodes| {
            (Just(nodes.clone()), Just(nodes).prop_shuffle())
        }),
    ) {
        let one = ring(&layout, &nodes);
        let other = ring(&layout, &shuffled);
        prop_assert!(one.slots().eq(other.slots()));
        prop_assert_eq!(one.nodes(), other.nodes());
        prop_assert_eq!(one.fingerprint(), other.fingerprint());
    }

    #[test]
    fn owners_are_distinct_nodes(layout in layouts(), nodes in nodes()) {
        let ring = ring(&layout, &nodes);
        let copies = nodes.len().min(layout.copies as usize);
        prop_assert_eq!(ring.copies() as usize, copies);
        for slot in 0..layout.slots() {
            let owners: BTreeSet<NodeId> = owner_ids(&ring, slot).into_iter().collect();
            prop_assert_eq!(owners.len(), copies, "slot {}", slot);
            prop_assert_eq!(ring.slot_owners(slot).len(), copies, "slot {}", slot);
        }
    }

    #[test]
    fn replicas_are_spread_across_zones(layout in layouts(), nodes in nodes()) {
        let ring = ring(&layout, &nodes);
        let sizes = zones(&ring);
        for slot in 0..layout.slots() {
            let mut held: BTreeMap<ZoneId, usize> = sizes.keys().map(|&zone| (zone, 0)).collect();
            for owner in ring.slot_owners(slot) {
                *held.get_mut(&ring.node(owner).zone).unwrap() += 1;
            }
            // No zone holds two copies more than a zone with a free node.
            let fewest = held.iter().filter(|&(zone, &held)| held < sizes[zone]).map(|(_, &n)| n);
            if let Some(fewest) = fewest.min() {
                prop_assert!(held.values().all(|&held| held <= fewest + 1), "{held:?}");
            }
        }
    }

    #[test]
    fn every_load_is_within_the_bound(layout in layouts(), nodes in nodes()) {
        for load in ring(&layout, &nodes).loads() {
            prop_assert!(is_within(layout.bound, load.primaries, load.primaries_fair), "{load:?}");
            prop_assert!(is_within(layout.bound, load.copies, load.copies_fair), "{load:?}");
        }
    }

    #[test]
    fn fair_shares_add_up(layout in layouts(), nodes in nodes()) {
        let ring = ring(&layout, &nodes);
        let slots = f64::from(layout.slots());
        let loads = ring.loads();
        let primaries: f64 = loads.iter().map(|load| load.primaries_fair).sum();
        let copies: f64 = loads.iter().map(|load| load.copies_fair).sum();
        prop_assert!((primaries - slots).abs() < 0.01, "{primaries} of {slots}");
        let all = slots * f64::from(ring.copies());
        prop_assert!((copies - all).abs() < 0.01, "{copies} of {all}");
        prop_assert!(loads.iter().all(|load| load.copies_fair <= slots + 0.01));
        prop_assert_eq!(loads.iter().map(|load| load.primaries).sum::<u32>(), layout.slots());
    }

    #[test]
    fn unbounded_join_misplaces_nothing(layout in layouts(), nodes in nodes(), id in any::<u64>()) {
        prop_assume!(nodes.iter().all(|node| node.id != NodeId(id)));
        let layout = Layout { bound: Bound::Unlimited, copies: 1, ..layout };
        let mut more = nodes.clone();
        more.push(Node::new(NodeId(id)));
        let movement = Movement::new(&ring(&layout, &nodes), &ring(&layout, &more)).unwrap();
        prop_assert_eq!(movement.primaries.misplaced, 0);
        let back = Movement::new(&ring(&layout, &more), &ring(&layout, &nodes)).unwrap();
        prop_assert_eq!(back.primaries.misplaced, 0);
        prop_assert_eq!(back.primaries.moved, movement.primaries.moved);
    }

    #[test]
    fn diff_turns_old_into_new(layout in layouts(), before in nodes(), after in nodes()) {
        // Half of the nodes before the change are also there after it.
        let after: BTreeMap<NodeId, Node> = before.iter().step_by(2).chain(&after)
            .map(|node| (node.id, *node)).collect();
        let after: Vec<Node> = after.into_values().collect();
        let old = ring(&layout, &before);
        let new = ring(&layout, &after);
        let diff = Diff::new(&old, &new).unwrap();
        for (slot, held) in (0..).zip(owners_after_moves(&old, &diff)) {
            let wanted = owner_ids(&new, slot);
            prop_assert!(wanted.iter().all(|id| held.contains(id)), "slot {}", slot);
        }
        let changed: BTreeMap<u32, &[NodeId]> = diff.changes.iter()
            .flat_map(|change| change.slots.clone().map(|slot| (slot, &*change.new))).collect();
        for slot in 0..layout.slots() {
            let reported = changed.get(&slot).map_or_else(|| owner_ids(&old, slot), |new| new.to_vec());
            prop_assert_eq!(reported, owner_ids(&new, slot), "slot {}", slot);
        }
        let movement = Movement::new(&old, &new).unwrap();
        prop_assert_eq!(u64::from(diff.copies()), movement.copies.moved);
        prop_assert_eq!(u64::from(diff.primaries()), movement.primaries.moved);
    }

    #[test]
    fn moves_prefer_sources_that_are_not_leaving(layout in layouts(), nodes in nodes()) {
        prop_assume!(nodes.len() > 1);
        let old = ring(&layout, &nodes);
        let new = ring(&layout, &nodes[1..]);
        let gone = nodes[0].id;
        for one in Diff::new(&old, &new).unwrap().moves {
            let others = one.slots.clone().any(|slot| owner_ids(&old, slot).len() > 1);
            prop_assert!(one.source != gone || !others, "{one:?}");
        }
    }

    #[test]
    fn table_for_a_longer_node_list_keeps_placement(layout in layouts(), nodes in nodes(), more in nodes()) {
        let own = ring(&layout, &nodes);
        let list: BTreeSet<NodeId> = nodes.iter().chain(&more).map(|node| node.id).collect();
        let list: Vec<NodeId> = list.into_iter().collect();
        let listed = own.table_for(&list).unwrap();
        for (slot, owners) in (0..).zip(listed.slots()) {
            let ids: Vec<NodeId> = owners.iter().map(|owner| list[owner as usize]).collect();
            prop_assert_eq!(ids, owner_ids(&own, slot));
        }
    }
}

// These tests compare with the definition point by point. That is slower, so there are fewer cases.
proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn unbounded_ring_matches_the_reference_walk(layout in layouts(), nodes in nodes()) {
        let layout = Layout { bound: Bound::Unlimited, ..layout };
        let ring = ring(&layout, &nodes);
        let points = points(&layout, &ring);
        for slot in 0..layout.slots() {
            prop_assert_eq!(owner_ids(&ring, slot), reference_owners(&ring, &points, slot), "{}", slot);
        }
    }

    #[test]
    fn diff_merges_adjacent_slot_ranges(layout in layouts(), nodes in nodes()) {
        prop_assume!(nodes.len() > 1);
        let old = ring(&layout, &nodes);
        let new = ring(&layout, &nodes[1..]);
        let diff = Diff::new(&old, &new).unwrap();
        for pair in diff.changes.windows(2) {
            let same_owners = (&pair[0].old, &pair[0].new) == (&pair[1].old, &pair[1].new);
            prop_assert!(pair[0].slots.end < pair[1].slots.start || !same_owners, "{pair:?}");
        }
        let mut ends = BTreeMap::new();
        for one in &diff.moves {
            let before = ends.insert((one.source, one.target), one.slots.end);
            prop_assert!(before.is_none_or(|end| end < one.slots.start), "{one:?}");
        }
    }

    #[test]
    fn primaries_depend_on_neither_zones_nor_copies(layout in layouts(), nodes in nodes()) {
        let in_one_zone: Vec<Node> = nodes.iter().map(|&node| Node { zone: ZoneId(0), ..node }).collect();
        let plain = ring(&Layout { copies: 1, ..layout }, &in_one_zone);
        prop_assert!(ring(&layout, &nodes).slots().map(Owners::primary).eq(plain.slots().map(Owners::primary)));
    }
}

/// Checks the documented figures with sizes and seeds that suit a test; `docs/ring-benchmark.md`
/// has all of them.
#[test]
fn joins_move_close_to_the_minimum() {
    const SEEDS: u64 = 8;
    let mut primaries = 0.0;
    let mut copies = 0.0;
    for seed in 0..SEEDS {
        let layout = Layout { seed, copies: 3, ..Layout::default() };
        let nodes: Vec<Node> = (0..31).map(|id| Node::new(NodeId(seed << 32 | id))).collect();
        let movement = Movement::new(&ring(&layout, &nodes[..30]), &ring(&layout, &nodes)).unwrap();
        primaries += movement.primaries.ratio() / SEEDS as f64;
        copies += movement.copies.ratio() / SEEDS as f64;
        let misplaced = movement.primaries.misplaced as f64 / movement.compared as f64;
        assert!(misplaced <= 0.002, "seed {seed}: {misplaced}");
    }
    assert!(primaries <= 1.06, "{primaries}");
    assert!(copies <= 1.03, "{copies}");
}
