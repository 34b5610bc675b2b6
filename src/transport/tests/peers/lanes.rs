//! Several links between two nodes: one for each lane.

use crate::node::{Node, NodeSpec};
use ringcached_ring::NodeId;
use ringcached_wire::BULK_LANE;
use std::sync::Arc;

fn meet(ours: &Node, theirs: &Node, lanes: &[u16]) {
    for &lane in lanes {
        ours.peers.add_peer(NodeId(theirs.birth.id), lane, theirs.addr, theirs.birth.generation);
    }
}

fn lanes_at(node: &Node, wanted: &[u16]) {
    node.ear.until("not these lanes", |told| {
        let mut lanes: Vec<u16> = told.links.iter().map(|link| link.lane()).collect();
        lanes.sort_unstable();
        lanes == wanted
    });
}

/// For example, between a node with three workers and one with a single worker.
#[test]
fn lanes_are_links_of_their_own() {
    let one = NodeSpec { lane: 1, ..NodeSpec::of(1) }.start();
    let two = NodeSpec { lane: 1, ..NodeSpec::of(2) }.start();
    for (ours, theirs) in [(&one, &two), (&two, &one)] {
        meet(ours, theirs, &[1, 2, 3]);
    }
    lanes_at(&one, &[1, 2, 3]);
    lanes_at(&two, &[1, 2, 3]);
    // A newer generation of one node ends all its links. Forgetting a node ends the links made
    // since.
    let second = Arc::clone(&one.ear.told().links[1]);
    one.peers.end_older_links(NodeId(2), 2);
    one.ear.until("still linked", |told| told.links.is_empty());
    assert_eq!(second.why_ended(), Some("the node has restarted"));
    assert!(second.send(|_| panic!("it has ended")).is_err());
}

#[test]
fn a_forgotten_node_loses_all_lanes_and_no_other_does() {
    let one = NodeSpec { lane: 1, ..NodeSpec::of(1) }.start();
    let two = NodeSpec { lane: 1, ..NodeSpec::of(2) }.start();
    let three = NodeSpec { lane: 1, ..NodeSpec::of(3) }.start();
    meet(&one, &two, &[1, 2]);
    meet(&one, &three, &[1]);
    one.ear.until("no links", |told| told.links.len() == 3);
    one.peers.forget(NodeId(2));
    one.ear.until("still linked", |told| told.links.len() == 1);
    assert_eq!(one.ear.told().links[0].node(), NodeId(3));
}

#[test]
fn who_is_linked_tells_where_its_lanes_are() {
    let one = NodeSpec { lanes: &[1001, 1002], ..NodeSpec::of(1) }.start();
    let two = NodeSpec::of(2).start();
    one.meet(&two);
    let told: Vec<String> = two.link(&one).lanes().iter().map(ToString::to_string).collect();
    assert_eq!(told, ["127.0.0.1:1001", "127.0.0.1:1002"]);
    assert!(one.link(&two).lanes().is_empty());
}

/// Messages about the cluster must arrive in order, which a second link would not guarantee.
#[test]
fn a_lane_takes_no_first_link() {
    let one = NodeSpec::of(1).start();
    let two = NodeSpec { lane: 1, ..NodeSpec::of(2) }.start();
    let three = NodeSpec::of(3).start();
    let four = NodeSpec::of(4).start();
    meet(&one, &two, &[0]);
    meet(&three, &four, &[1]);
    for node in [&two, &four] {
        node.ear.until("not refused", |told| {
            told.refused.iter().any(|why| why.contains("wrong port for this kind of link"))
        });
        assert!(node.log().is_empty(), "{:?}", node.log());
    }
}

/// The node that has something to send dials, whichever node has the smaller ID.
#[test]
fn each_end_has_a_link_of_its_own_for_bulk() {
    let one = NodeSpec { lane: BULK_LANE, ..NodeSpec::of(1) }.start();
    let two = NodeSpec { lane: BULK_LANE, ..NodeSpec::of(2) }.start();
    meet(&two, &one, &[BULK_LANE]);
    lanes_at(&two, &[BULK_LANE]);
    lanes_at(&one, &[BULK_LANE - 1]);
    meet(&one, &two, &[BULK_LANE]);
    for node in [&one, &two] {
        lanes_at(node, &[BULK_LANE - 1, BULK_LANE]);
    }
    one.peers.disconnect_lane(NodeId(2), BULK_LANE);
    lanes_at(&one, &[BULK_LANE - 1]);
    lanes_at(&two, &[BULK_LANE]);
    two.peers.disconnect_lane(NodeId(1), BULK_LANE);
    for node in [&one, &two] {
        lanes_at(node, &[]);
    }
}

/// Slot transfers would delay requests on a shared link, and would wait behind them.
#[test]
fn bulk_has_a_port_of_its_own() {
    let one = NodeSpec::of(1).start();
    let two = NodeSpec { lane: 1, ..NodeSpec::of(2) }.start();
    let bulk = NodeSpec { lane: BULK_LANE, ..NodeSpec::of(3) }.start();
    let four = NodeSpec { lane: BULK_LANE, ..NodeSpec::of(4) }.start();
    let five = NodeSpec::of(5).start();
    meet(&four, &one, &[BULK_LANE]);
    meet(&four, &two, &[BULK_LANE]);
    meet(&one, &bulk, &[1]);
    meet(&one, &five, &[BULK_LANE]);
    for node in [&one, &two, &bulk, &five] {
        node.ear.until("not refused", |told| {
            told.refused.iter().any(|why| why.contains("wrong port for this kind of link"))
        });
        assert!(node.log().is_empty(), "{:?}", node.log());
    }
}

/// After a restart a node may have fewer workers, and other ports.
#[test]
fn lanes_that_are_gone_are_given_up() {
    let one = NodeSpec { lane: 1, ..NodeSpec::of(1) }.start();
    let two = NodeSpec { lane: 1, ..NodeSpec::of(2) }.start();
    meet(&one, &two, &[1, 2, 3]);
    lanes_at(&one, &[1, 2, 3]);
    one.peers.forget_above(NodeId(2), 1);
    lanes_at(&one, &[1]);
    lanes_at(&two, &[1]);
}

#[test]
fn a_lane_that_moved_is_dialled_where_it_is() {
    let one = NodeSpec { lane: 1, ..NodeSpec::of(1) }.start();
    let two = NodeSpec { lane: 1, ..NodeSpec::of(2) };
    let moved = NodeSpec { lane: 1, ..NodeSpec::of(2) };
    let two = two.start();
    let moved = moved.start();
    meet(&one, &two, &[1]);
    // Wait until the first dial is done; otherwise it might dial again by itself.
    lanes_at(&one, &[1]);
    lanes_at(&two, &[1]);
    meet(&one, &moved, &[1]);
    lanes_at(&two, &[]);
    lanes_at(&moved, &[1]);
    lanes_at(&one, &[1]);
}
