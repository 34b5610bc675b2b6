//! Ring changes during a network partition. They have too many states to visit them all, so the
//! model of `ring_changes` takes random walks, and replays paths that once exposed a bug.

use crate::model::checker::random_walks;
use crate::model::cluster::FaultBudget;
use crate::model::node::NodeSet;
use crate::model::protocol::Protocol;
use crate::model::ring_changes::Step::{
    self, ClientsWrite, Crashes, HearsOf, IsCutOff, Joins, Leaves, NetworkHeals,
    PartitionIsNoticed, ReceivesRing, Restarts, SendsData,
};
use crate::model::ring_changes::{ALL, ClientWrite, FIRST_TWO, LAST_TWO, RingChanges, TWO_FAULTS};
use crate::model::rings::Placement;
use crate::model::slot_views::SlotViews;
use ringcached_cluster::CoordinatorInput;

type Tamper = fn(&mut CoordinatorInput);

/// Takes random walks from these steps on, until all keys have a primary again.
fn explore(
    serving: &[NodeSet],
    prefix: &'static [Step],
    budget: FaultBudget,
    tamper: Tamper,
) -> Result<(), String> {
    let protocol = Protocol { views: SlotViews::default(), tamper };
    let serving = serving.to_vec();
    let client_write = ClientWrite::AtAnyTime;
    let model = RingChanges {
        protocol,
        budget,
        serving,
        placement: Placement::Another,
        prefix,
        client_write,
    };
    // Few walks go through all the steps of a change by chance.
    random_walks(&model, if prefix.is_empty() { 5000 } else { 500 })
}

fn check(serving: &[NodeSet], prefix: &'static [Step], budget: FaultBudget) {
    explore(serving, prefix, budget, |_| {}).unwrap_or_else(|trace| panic!("{trace}"));
}

const PARTITION: FaultBudget = FaultBudget { partitions: 1, ..TWO_FAULTS };

/// Faults that only the scripted steps use.
const SCRIPTED: FaultBudget = FaultBudget { joins: 1, crashes: 1, ..PARTITION };

#[test]
#[ignore = "full suite"]
fn a_node_crashes_during_a_partition() {
    check(&[FIRST_TWO, ALL], &[], FaultBudget { crashes: 1, ..PARTITION });
}

#[test]
#[ignore = "full suite"]
fn a_node_joins_during_a_partition() {
    check(&[FIRST_TWO, LAST_TWO], &[], FaultBudget { joins: 1, ..PARTITION });
}

#[test]
#[ignore = "full suite"]
fn a_node_leaves_during_a_partition() {
    check(&[FIRST_TWO, ALL], &[], FaultBudget { leaves: 1, ..PARTITION });
}

const THREE_FAULTS: FaultBudget =
    FaultBudget { joins: 1, leaves: 1, crashes: 1, all: 3, ..TWO_FAULTS };

#[test]
#[ignore = "full suite"]
fn a_node_joins_while_one_leaves_and_another_crashes() {
    check(&[FIRST_TWO, LAST_TWO, ALL], &[], THREE_FAULTS);
}

/// Each coordinator allocates another ring for the same members.
#[test]
#[ignore = "full suite"]
fn two_faults_happen_while_a_ring_is_balanced() {
    let model = RingChanges {
        protocol: Protocol { views: SlotViews::default(), tamper: |_| {} },
        budget: FaultBudget { long_absences: 1, late_hand_overs: 1, ..PARTITION },
        serving: vec![ALL],
        placement: Placement::Unbalanced,
        prefix: &[],
        client_write: ClientWrite::AtAnyTime,
    };
    random_walks(&model, 2000).unwrap_or_else(|trace| panic!("{trace}"));
}

/// Node 2 leaves, and does not know that its change has ended when node 0 has joined.
#[test]
#[ignore = "full suite"]
fn a_leaving_node_does_not_resume_an_old_change() {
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
    check(&[LAST_TWO], steps, THREE_FAULTS);
}

/// Nodes 0 and 2 have equal claims, so both join again. Each may hear that others serve before it
/// serves itself.
#[test]
#[ignore = "full suite"]
fn nodes_that_rejoin_together_end_up_serving() {
    let steps =
        &[ClientsWrite, IsCutOff(0), Crashes(1), PartitionIsNoticed, Restarts(1), NetworkHeals];
    check(&[ALL], steps, SCRIPTED);
}

/// Node 1 leads, and crashes when only node 2 knows that the change is over.
#[test]
#[ignore = "full suite"]
fn another_node_finishes_the_change_of_a_crashed_coordinator() {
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
    check(&[LAST_TWO], steps, SCRIPTED);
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
#[ignore = "full suite"]
fn a_change_without_the_majority_splits_the_cluster() {
    check(&[FIRST_TWO], LOST_MAJORITY, SCRIPTED);
    let trace = explore(&[FIRST_TWO], LOST_MAJORITY, SCRIPTED, |input| input.has_majority = true);
    assert!(trace.unwrap_err().contains("two nodes execute"));
}

/// Node 1 owns nothing yet, but is the only one that still knows the ring.
#[test]
#[ignore = "full suite"]
fn a_joining_node_restores_the_ring() {
    let steps =
        &[Joins(1), HearsOf { node: 0, peer: 1 }, ReceivesRing { node: 1, from: 0 }, Crashes(0)];
    check(&[0b001], steps, SCRIPTED);
}
