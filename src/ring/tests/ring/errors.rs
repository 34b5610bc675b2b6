//! Invalid input gives an error that names the problem, and no ring.

use crate::clusters::{ring, uniform};
use ringcached_ring::analysis::Movement;
use ringcached_ring::{Bound, Diff, Layout, NODES_MAX, Node, NodeId, Ring, RingError, WEIGHT_MAX};

fn ring_error(layout: Layout, nodes: &[Node]) -> RingError {
    Ring::new(&layout, nodes).expect_err("an invalid cluster")
}

#[test]
fn empty_node_list_is_rejected() {
    assert_eq!(ring_error(Layout::default(), &[]), RingError::NoNodes);
}

#[test]
fn duplicate_nodes_are_rejected() {
    let nodes = [5, 3, 5].map(|id| Node::new(NodeId(id)));
    assert_eq!(ring_error(Layout::default(), &nodes), RingError::DuplicateNode(NodeId(5)));
}

#[test]
fn out_of_range_weights_are_rejected() {
    for weight in [0, WEIGHT_MAX + 1, u32::MAX] {
        let mut nodes = uniform(0..3);
        nodes[1].weight = weight;
        assert_eq!(ring_error(Layout::default(), &nodes), RingError::Weight(NodeId(1), weight));
    }
}

#[test]
fn too_many_nodes_are_rejected() {
    let nodes = uniform(0..NODES_MAX as u64 + 1);
    let refused = ring_error(Layout { vnodes: 1, ..Layout::default() }, &nodes);
    assert_eq!(refused, RingError::TooManyNodes(NODES_MAX + 1));
}

#[test]
fn too_much_weight_is_rejected() {
    let mut nodes = uniform(0..1049);
    for node in &mut nodes {
        node.weight = WEIGHT_MAX;
    }
    let refused = ring_error(Layout::default(), &nodes);
    assert_eq!(refused, RingError::TotalWeight(1_049_000));
}

#[test]
fn out_of_range_layouts_are_rejected() {
    let layout = Layout::default();
    let refused = |layout| ring_error(layout, &uniform(0..3));
    assert_eq!(refused(Layout { copies: 0, ..layout }), RingError::Copies(0));
    assert_eq!(refused(Layout { copies: 5, ..layout }), RingError::Copies(5));
    assert_eq!(refused(Layout { vnodes: 0, ..layout }), RingError::Vnodes(0));
    assert_eq!(refused(Layout { vnodes: u32::MAX, ..layout }), RingError::Vnodes(u32::MAX));
    assert_eq!(refused(Layout { slot_bits: 7, ..layout }), RingError::SlotBits(7));
    assert_eq!(refused(Layout { slot_bits: 21, ..layout }), RingError::SlotBits(21));
    let bound = Bound::Permille(9001);
    assert_eq!(refused(Layout { bound, ..layout }), RingError::Bound(9001));
}

#[test]
fn rings_with_different_slots_cannot_be_compared() {
    let one = ring(&Layout::default(), &uniform(0..3));
    for other in
        [Layout { seed: 1, ..Layout::default() }, Layout { slot_bits: 8, ..Layout::default() }]
    {
        let other = ring(&other, &uniform(0..3));
        assert_eq!(Diff::new(&one, &other).unwrap_err(), RingError::OtherSlots);
        assert_eq!(Movement::new(&one, &other).unwrap_err(), RingError::OtherSlots);
    }
}

#[test]
fn table_for_rejects_invalid_node_lists() {
    let ring = ring(&Layout::default(), &uniform(0..3));
    let refused = |ids: &[u64]| {
        let ids: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
        ring.table_for(&ids).expect_err("an invalid node list")
    };
    assert_eq!(refused(&[0, 1]), RingError::MissingNode(NodeId(2)));
    assert_eq!(refused(&[0, 1, 1, 2]), RingError::DuplicateNode(NodeId(1)));
    assert_eq!(refused(&[2, 1, 0]), RingError::DuplicateNode(NodeId(1)));
}

#[test]
fn error_messages_are_readable() {
    assert_eq!(RingError::NoNodes.to_string(), "a ring needs at least one node");
    let weight = RingError::Weight(NodeId(0xab), 0).to_string();
    assert_eq!(weight, "node 00000000000000ab has weight 0: it must be 1 to 1000");
    assert_eq!(RingError::Copies(9).to_string(), "9 copies: it must be 1 to 4");
}
