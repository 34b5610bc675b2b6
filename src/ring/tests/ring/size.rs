//! Small and large clusters.

use crate::clusters::{patterned, ring, uniform};
use ringcached_ring::analysis::Load;
use ringcached_ring::{Layout, Node};

/// How far from its fair share the worst node is, for primaries and for all copies.
fn deviations(layout: &Layout, nodes: &[Node]) -> (f64, f64) {
    let loads = ring(layout, nodes).loads();
    let worst = |ratio: fn(&Load) -> f64| {
        loads.iter().map(|load| (ratio(load) - 1.0).abs()).fold(0.0, f64::max)
    };
    (worst(Load::primaries_ratio), worst(Load::copies_ratio))
}

#[test]
fn one_node_owns_everything() {
    let ring = ring(&Layout { copies: 3, ..Layout::default() }, &uniform(7..8));
    assert_eq!(ring.copies(), 1);
    assert!(ring.slots().all(|owners| owners.iter().eq([0])));
}

#[test]
fn with_fewer_nodes_than_copies_each_node_owns_every_slot() {
    let ring = ring(&Layout { copies: 4, ..Layout::default() }, &uniform(0..3));
    assert!(ring.slots().all(|owners| (0..3).all(|node| owners.contains(node))));
    assert!(ring.slots().all(|owners| !owners.contains(u16::MAX)));
}

#[test]
fn ring_supports_ten_thousand_nodes() {
    let layout = Layout { slot_bits: 20, vnodes: 128, copies: 3, ..Layout::default() };
    let ring = ring(&layout, &uniform(0..10_000));
    assert_eq!(ring.nodes().len(), 10_000);
    let fullest = ring.loads().iter().map(|load| load.copies).max();
    // A fair share is 314.6 slots; 1.2 % more is 318.3.
    assert_eq!(fullest, Some(318));
}

#[test]
fn equal_nodes_stay_within_the_bound() {
    let layout = Layout { copies: 3, ..Layout::default() };
    for nodes in [3, 4, 5, 10, 30, 100] {
        let (primaries, copies) = deviations(&layout, &uniform(0..nodes));
        assert!(primaries <= 0.012, "{nodes} nodes: {primaries}");
        assert!(copies <= 0.012, "{nodes} nodes: {copies}");
    }
}

#[test]
#[ignore = "full suite"]
fn unequal_nodes_stay_within_the_bound() {
    let zones: [&[u64]; 4] =
        [&[0], &[0, 1, 2], &[0, 0, 0, 0, 1, 1, 1, 2, 2, 2], &[0, 0, 0, 0, 0, 0, 1, 1, 1, 2]];
    for zones in zones {
        for copies in 1..=4 {
            for count in [10, 23, 60] {
                let layout = Layout { copies, ..Layout::default() };
                let (primaries, all) = deviations(&layout, &patterned(count, zones, &[1, 2, 4]));
                assert!(primaries <= 0.012, "{count} nodes in {zones:?}: {primaries}");
                assert!(all <= 0.012, "{copies} copies, {count} nodes in {zones:?}: {all}");
            }
        }
    }
}

#[test]
fn slots_grow_with_the_cluster() {
    let bits = [1, 128, 129, 400, 401, 65_535].map(Layout::slot_bits_for);
    assert_eq!(bits, [16, 16, 18, 18, 20, 20]);
}

#[test]
fn memory_use_is_dominated_by_the_slot_table() {
    let bytes = |slot_bits, copies| {
        ring(&Layout { slot_bits, copies, ..Layout::default() }, &uniform(0..10)).bytes()
    };
    assert!((4 << 16..(4 << 16) + 1000).contains(&bytes(16, 3)), "{}", bytes(16, 3));
    assert!((2 << 18..(2 << 18) + 1000).contains(&bytes(18, 2)), "{}", bytes(18, 2));
}

#[test]
fn ring_with_many_zones_builds_quickly() {
    let zones: Vec<u64> = (0..20_000).collect();
    let nodes = patterned(20_000, &zones, &[1]);
    let ring = ring(&Layout { slot_bits: 20, vnodes: 16, ..Layout::default() }, &nodes);
    assert_eq!(ring.copies(), 2);
}
