//! Ring changes beside a network partition. They have too many states to visit them all, so the model
//! of `ring_changes` goes random ways, and ways that once led to a fault.

use crate::changing_cluster::Troubles;
use crate::changing_node::NodeSet;
use crate::checker::wander;
use crate::protocol::Protocol;
use crate::ring_changes::Step::{
    self, ClientsWrite, Crashes, HearsOf, IsCutOff, Joins, Leaves, NetworkHeals,
    PartitionIsNoticed, ReceivesRing, Restarts, SendsData,
};
use crate::ring_changes::{ALL, ClientWrite, FIRST_TWO, LAST_TWO, RingChanges, TWO};
use crate::slot_views::SlotViews;
use ringcached_cluster::CoordinatorInput;

type Distort = fn(&mut CoordinatorInput);

/// Goes random ways from these steps on, until all keys have a primary again.
fn follow(
    serving: &[NodeSet],
    begun: &'static [Step],
    troubles: Troubles,
    distort: Distort,
) -> Result<(), String> {
    let protocol = Protocol { views: SlotViews::new(), distort };
    let serving = serving.to_vec();
    let client_write = ClientWrite::AtAnyTime;
    let model = RingChanges { protocol, troubles, serving, begun, client_write };
    // Few ways lead through all the steps of a change by chance.
    wander(&model, if begun.is_empty() { 5000 } else { 500 })
}

fn check(serving: &[NodeSet], begun: &'static [Step], troubles: Troubles) {
    follow(serving, begun, troubles, |_| {}).unwrap_or_else(|trace| panic!("{trace}"));
}

const PARTITION: Troubles = Troubles { partitions: 1, ..TWO };

/// Troubles that only the given steps use.
const GIVEN: Troubles = Troubles { joins: 1, crashes: 1, ..PARTITION };

#[test]
fn a_node_crashes_beside_a_partition() {
    check(&[FIRST_TWO, ALL], &[], Troubles { crashes: 1, ..PARTITION });
}

#[test]
fn a_node_joins_beside_a_partition() {
    check(&[FIRST_TWO, LAST_TWO], &[], Troubles { joins: 1, ..PARTITION });
}

#[test]
fn a_node_leaves_beside_a_partition() {
    check(&[FIRST_TWO, ALL], &[], Troubles { leaves: 1, ..PARTITION });
}

const THREE: Troubles = Troubles { joins: 1, leaves: 1, crashes: 1, all: 3, ..TWO };

#[test]
fn a_node_joins_while_one_leaves_and_another_crashes() {
    check(&[FIRST_TWO, LAST_TWO, ALL], &[], THREE);
}

/// Node 2 leaves, and does not know that its change has ended when node 0 has joined.
#[test]
fn a_leaving_node_takes_up_no_old_change() {
    let steps = &[
        ClientsWrite,
        Joins(0),
        HearsOf { node: 1, peer: 0 },
        Leaves(2),
        HearsOf { node: 1, peer: 2 },
        HearsOf { node: 2, peer: 0 },
        ReceivesRing { node: 2, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        ReceivesRing { node: 0, from: 1 },
        ReceivesRing { node: 0, from: 1 },
        ReceivesRing { node: 0, from: 1 },
        SendsData { node: 1, to: 0 },
        ReceivesRing { node: 0, from: 1 },
        HearsOf { node: 1, peer: 0 },
        ReceivesRing { node: 0, from: 1 },
        Crashes(1),
    ];
    check(&[LAST_TWO], steps, THREE);
}

/// Nodes 0 and 2 have equal claims, so both join again. Each may hear that others serve before it
/// serves itself.
#[test]
fn nodes_that_join_again_together_serve() {
    let steps =
        &[ClientsWrite, IsCutOff(0), Crashes(1), PartitionIsNoticed, Restarts(1), NetworkHeals];
    check(&[ALL], steps, GIVEN);
}

/// Node 1 leads, and crashes when only node 2 knows that the change is over.
#[test]
fn another_node_ends_a_change() {
    let steps = &[
        ClientsWrite,
        Joins(0),
        HearsOf { node: 1, peer: 0 },
        HearsOf { node: 2, peer: 0 },
        ReceivesRing { node: 0, from: 1 },
        ReceivesRing { node: 0, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        ReceivesRing { node: 0, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        SendsData { node: 1, to: 0 },
        SendsData { node: 2, to: 0 },
        ReceivesRing { node: 0, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        HearsOf { node: 1, peer: 0 },
        HearsOf { node: 2, peer: 0 },
        ReceivesRing { node: 0, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        ReceivesRing { node: 2, from: 1 },
        Crashes(1),
    ];
    check(&[LAST_TWO], steps, GIVEN);
}

/// Node 0 keeps the majority, and nodes 1 and 2 have begun to change owners.
const LOST_MAJORITY: &[Step] = &[
    ClientsWrite,
    Joins(2),
    HearsOf { node: 0, peer: 2 },
    HearsOf { node: 1, peer: 2 },
    ReceivesRing { node: 2, from: 0 },
    ReceivesRing { node: 2, from: 0 },
    ReceivesRing { node: 1, from: 0 },
    IsCutOff(0),
    PartitionIsNoticed,
];

#[test]
fn a_change_without_the_majority_splits_the_cluster() {
    check(&[FIRST_TWO], LOST_MAJORITY, GIVEN);
    let trace = follow(&[FIRST_TWO], LOST_MAJORITY, GIVEN, |input| input.has_majority = true);
    assert!(trace.unwrap_err().contains("two nodes execute"));
}

/// Node 1 owns nothing yet, but is the only one that still knows the ring.
#[test]
fn a_joining_node_brings_the_ring_back() {
    let steps =
        &[Joins(1), HearsOf { node: 0, peer: 1 }, ReceivesRing { node: 1, from: 0 }, Crashes(0)];
    check(&[0b001], steps, GIVEN);
}
