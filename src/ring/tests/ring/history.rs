//! Balance, movement and failover stay good over a long history of random changes.

use crate::clusters::{patterned, ring};
use ringcached_ring::analysis::{Moved, Movement};
use ringcached_ring::{KeyHash, Layout, Node, NodeId, Ring, ZoneId};

const CHANGES: u64 = 200;

#[derive(Clone, Copy, PartialEq)]
enum Cluster {
    Equal,
    /// Three zones, and weights 1 and 2.
    Zoned,
}

#[derive(Clone, Copy, PartialEq)]
enum Change {
    Join,
    Leave,
    Weight,
}

/// A cluster that stays near its size. Every ring is checked to be within one slot of each share.
fn history(cluster: Cluster, size: usize) -> impl Iterator<Item = (Change, Movement, Ring)> {
    let (zones, weights): (&[u64], &[u32]) = match cluster {
        Cluster::Equal => (&[0], &[1]),
        Cluster::Zoned => (&[0, 1, 2], &[1, 2]),
    };
    let mut ring = ring(&Layout::default(), &patterned(size as u64, zones, weights));
    let swing = (size / 10).clamp(1, 3);
    (0..CHANGES).map(move |number| {
        let random = KeyHash::new(size as u64, &number.to_le_bytes()).0 as usize;
        let mut nodes = ring.nodes().to_vec();
        let change = match random % (3 + weights.len()) {
            4 => Change::Weight,
            _ if nodes.len() + swing <= size || nodes.len() <= 2 => Change::Join,
            _ if nodes.len() >= size + swing => Change::Leave,
            0 | 1 => Change::Join,
            _ => Change::Leave,
        };
        let chosen = (random >> 8) % nodes.len();
        match change {
            Change::Join => {
                let count = |&zone: &ZoneId| nodes.iter().filter(|node| node.zone == zone).count();
                let zone = zones.iter().copied().map(ZoneId).min_by_key(count).unwrap();
                let weight = weights[number as usize % weights.len()];
                nodes.push(Node { id: NodeId(random as u64), zone, weight });
            }
            Change::Leave => _ = nodes.remove(chosen),
            Change::Weight => nodes[chosen].weight = 3 - nodes[chosen].weight,
        }
        let next = ring.derive(&nodes, 2, &[]).unwrap();
        for load in next.loads() {
            assert!((f64::from(load.primaries) - load.primaries_fair).abs() < 1.0, "{load:?}");
            assert!((f64::from(load.copies) - load.copies_fair).abs() < 1.0, "{load:?}");
        }
        let movement = Movement::new(&ring, &next).unwrap();
        ring = next;
        (change, movement, ring.clone())
    })
}

fn assert_minimal_movement(sizes: &[usize]) {
    for &size in sizes {
        for (_, Movement { copies, .. }, _) in history(Cluster::Equal, size) {
            assert!(copies.ratio() <= 1.02, "{size} nodes: {copies:?}");
        }
    }
}

/// The copies that all changes of a kind have moved, over their minimum.
fn moved(cluster: Cluster, size: usize, kind: Change) -> f64 {
    let moved = history(cluster, size).filter(|&(change, ..)| change == kind);
    let add = |sum: Moved, (_, Movement { copies, .. }, _)| Moved {
        moved: sum.moved + copies.moved,
        least: sum.least + copies.least,
        ..sum
    };
    moved.fold(Moved::default(), add).ratio()
}

#[test]
#[ignore = "full suite"]
fn equal_nodes_move_the_minimum() {
    assert_minimal_movement(&[2, 3]);
}

#[test]
#[ignore = "full suite"]
fn many_equal_nodes_move_the_minimum() {
    assert_minimal_movement(&[5, 10, 30, 100, 500, 1000]);
}

#[test]
#[ignore = "full suite"]
fn zones_and_weights_cost_little_movement() {
    let [join, leave] = [Change::Join, Change::Leave].map(|kind| moved(Cluster::Zoned, 10, kind));
    assert!(join <= 1.05 && leave <= 1.2, "{join} and {leave}");
}

#[test]
#[ignore = "full suite"]
fn zones_and_weights_cost_a_large_cluster_no_movement() {
    for size in [100, 1000] {
        let leave = moved(Cluster::Zoned, size, Change::Leave);
        assert!(leave <= 1.02, "{size} nodes: {leave}");
    }
}

/// Each size comes with the fullest that a survivor may be. Those limits are three points above what a
/// bounded walk over hashed virtual nodes achieves on such clusters.
fn assert_even_failover(cluster: Cluster, limits: &[(usize, f64)]) {
    for &(size, limit) in limits {
        let rings = history(cluster, size).filter(|(.., ring)| ring.nodes().len() == size);
        let worst = rings.filter_map(|(.., ring)| ring.failover_ratio()).fold(0.0, f64::max);
        assert!((1.0..=limit).contains(&worst), "{size} nodes: {worst}");
    }
}

#[test]
#[ignore = "full suite"]
fn the_load_of_a_dead_node_is_spread_evenly() {
    assert_even_failover(Cluster::Equal, &[(3, 1.04), (5, 1.05)]);
    assert_even_failover(Cluster::Zoned, &[(3, 1.83), (5, 1.24)]);
}

#[test]
#[ignore = "full suite"]
fn the_load_of_a_dead_node_is_spread_evenly_in_larger_clusters() {
    assert_even_failover(Cluster::Equal, &[(10, 1.05), (30, 1.05)]);
    assert_even_failover(Cluster::Zoned, &[(10, 1.16), (30, 1.09)]);
}

#[test]
#[ignore = "full suite"]
fn a_ring_of_ten_nodes_stays_small() {
    let bytes = history(Cluster::Equal, 10).map(|(.., ring)| ring.to_bytes().len()).max();
    assert!(bytes < Some(3000), "{bytes:?}");
}

#[test]
fn nodes_that_return_get_their_slots_back() {
    for cluster in [Cluster::Equal, Cluster::Zoned] {
        let (.., former) = history(cluster, 10).nth(20).unwrap();
        let (away, others) = former.nodes().split_at(3);
        let without = former.derive(others, 2, &[]).unwrap();
        let regained = |former_rings: &[Ring]| {
            let back = without.derive(former.nodes(), 2, former_rings).unwrap();
            let slots = (0..former.layout().slots()).flat_map(|slot| {
                let had = former.slot_owners(slot).filter(|owner| away.contains(owner));
                let back = &back;
                had.map(move |node| back.slot_owners(slot).any(|owner| owner == node))
            });
            slots.clone().filter(|&is_back| is_back).count() as f64 / slots.count() as f64
        };
        assert!(regained(std::slice::from_ref(&former)) > 0.97);
        assert!(regained(&[]) < 0.8);
    }
}
