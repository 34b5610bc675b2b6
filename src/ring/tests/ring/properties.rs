//! Properties of every ring, however awkward its cluster and its history.

use crate::clusters::{layouts, nodes, owner_ids, ring};
use proptest::prelude::*;
use ringcached_ring::analysis::Movement;
use ringcached_ring::{Diff, Layout, Node, NodeId, Ring, ZoneId};
use std::collections::{BTreeMap, BTreeSet};

/// Checks the owners of every slot, without the crate's own rules.
fn assert_valid(ring: &Ring) {
    let mut sizes: BTreeMap<ZoneId, usize> = BTreeMap::new();
    ring.nodes().iter().for_each(|node| *sizes.entry(node.zone).or_default() += 1);
    let copies = ring.nodes().len().min(ring.layout().copies.into());
    for slot in 0..ring.layout().slots() {
        let owners = ring.slot_owners(slot);
        assert_eq!(owners.len(), copies);
        assert_eq!(owner_ids(ring, slot).into_iter().collect::<BTreeSet<_>>().len(), copies);
        // No zone holds two copies more than a zone with a node to spare.
        let held = |zone: ZoneId| owners.clone().filter(|owner| owner.zone == zone).count();
        let spare = sizes.iter().filter(|&(&zone, &size)| held(zone) < size);
        if let Some(fewest) = spare.map(|(&zone, _)| held(zone)).min() {
            assert!(sizes.keys().all(|&zone| held(zone) <= fewest + 1), "slot {slot}");
        }
    }
    assert_eq!(Ring::from_bytes(&ring.to_bytes()).as_ref(), Ok(ring));
}

fn assert_balanced(ring: &Ring) {
    for load in ring.loads() {
        assert!((f64::from(load.primaries) - load.primaries_fair).abs() < 1.0, "{load:?}");
        assert!((f64::from(load.copies) - load.copies_fair).abs() < 1.0, "{load:?}");
    }
    assert!(ring.is_balanced());
}

prop_compose! {
    /// A ring, and the next one after any nodes have joined, left, or changed their zone or weight.
    fn changes()(layout in layouts(), before in nodes(), after in nodes(), copies in 1_u8..=4) -> [Ring; 2] {
        let old = ring(&layout, &before);
        let after = before.iter().step_by(2).chain(&after).map(|node| (node.id, *node));
        let after: Vec<Node> = after.collect::<BTreeMap<_, _>>().into_values().collect();
        let new = old.derive(&after, copies, &[]).unwrap();
        [old, new]
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn node_order_does_not_matter(
        layout in layouts(),
        (nodes, shuffled) in nodes().prop_flat_map(|nodes| {
            (Just(nodes.clone()), Just(nodes).prop_shuffle())
        }),
    ) {
        prop_assert_eq!(ring(&layout, &nodes), ring(&layout, &shuffled));
    }

    #[test]
    fn every_allocated_ring_is_valid_and_balanced([old, new] in changes()) {
        let former = std::slice::from_ref(&old);
        let back = new.derive(old.members(), old.layout().copies, former).unwrap();
        for ring in [old, new, back] {
            assert_valid(&ring);
            assert_balanced(&ring);
        }
    }

    #[test]
    fn a_hashed_ring_is_valid_and_can_be_balanced(layout in layouts(), nodes in nodes()) {
        let nodes: Vec<Node> = nodes.iter().map(|node| node.with_weight(node.weight.min(4))).collect();
        let hashed = Ring::hashed(&layout, &nodes).unwrap();
        assert_valid(&hashed);
        assert_balanced(&hashed.derive(&nodes, layout.copies, &[]).unwrap());
    }

    #[test]
    #[ignore = "full suite"]
    fn retained_nodes_keep_all_their_slots([_, ring] in changes(), gone in any::<u32>()) {
        let stays = |node: &Node| gone >> node.id.0 & 1 == 0 || *node == ring.nodes()[0];
        let rest = ring.retain(stays).unwrap();
        assert_valid(&rest);
        for slot in 0..ring.layout().slots() {
            let mut staying = ring.slot_owners(slot).filter(|owner| stays(owner));
            prop_assert!(staying.all(|owner| owner_ids(&rest, slot).contains(&owner.id)));
        }
        let back = rest.restore(ring.members(), ring.layout().copies, std::slice::from_ref(&ring)).unwrap();
        prop_assert_eq!(Diff::new(&ring, &back).unwrap().copies(), 0);
        prop_assert_eq!(ring.retain(|_| true), Ok(ring));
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
    }

    #[test]
    #[ignore = "full suite"]
    fn the_moves_turn_the_old_ring_into_the_new_one([old, new] in changes()) {
        let diff = Diff::new(&old, &new).unwrap();
        let mut held: Vec<_> = (0..old.layout().slots()).map(|slot| owner_ids(&old, slot)).collect();
        let mut ends = BTreeMap::new();
        for moved in diff.moves() {
            let before = ends.insert((moved.source.id, moved.target.id), moved.slots.end);
            prop_assert!(before.is_none_or(|end| end < moved.slots.start), "runs are maximal");
            for slot in moved.slots.clone() {
                let owners = owner_ids(&old, slot);
                let stays = owners.iter().find(|&&owner| new.member(owner).is_some());
                prop_assert_eq!(moved.source.id, *stays.unwrap_or(&owners[0]));
                prop_assert!(!held[slot as usize].contains(&moved.target.id));
                held[slot as usize].push(moved.target.id);
            }
        }
        for (held, slot) in held.iter().zip(0..) {
            prop_assert!(owner_ids(&new, slot).iter().all(|owner| held.contains(owner)));
        }
        let movement = Movement::new(&old, &new).unwrap();
        prop_assert_eq!(u64::from(diff.copies()), movement.copies.moved);
        prop_assert_eq!(u64::from(diff.primaries()), movement.primaries.moved);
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

    #[test]
    fn changed_bytes_are_refused_or_give_a_valid_ring(
        nodes in nodes(),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..3),
    ) {
        let mut bytes = ring(&Layout { slot_bits: 8, ..Layout::default() }, &nodes).to_bytes();
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        if let Ok(ring) = Ring::from_bytes(&bytes) {
            assert_valid(&ring);
            prop_assert_eq!(ring.to_bytes(), bytes);
        }
    }
}
