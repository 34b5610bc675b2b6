//! Outages in which real clusters have lost items, or returned old values.

use super::player::play;
use super::schedule::{Event, Outage, Schedule, What};
use crate::harness::conditions::Conditions;
use crate::harness::run::Plan;

fn schedule(nodes: usize, events: Vec<Event>) -> Schedule {
    let plan = Plan { nodes, conditions: Conditions::Expiring, ..Plan::DEFAULT };
    Schedule { has_writes: true, ..Schedule::new(0, plan, events) }
}

fn each_alone(nodes: usize, for_ms: u64) -> Vec<Event> {
    (0..nodes)
        .map(|node| Event { at_ms: 20_000, for_ms, what: What::Isolate(vec![node]) })
        .collect()
}

fn assert_holds(schedule: &Schedule) {
    for seed in 0..2 {
        assert_eq!(play(&Schedule { seed, ..schedule.clone() }), [].into(), "seed {seed}");
    }
}

#[test]
#[ignore = "full suite"]
fn clients_of_the_other_nodes_notice_no_single_outage() {
    for outage in [Outage::Death, Outage::Crash, Outage::Stall] {
        for (copies, deadline_ms) in [(2, 5000), (3, 5000), (2, 100)] {
            let event = Event { at_ms: 500, for_ms: 4000, what: What::Outage(1, outage) };
            let mut schedule = Schedule { has_applications: true, ..schedule(5, vec![event]) };
            schedule.plan = Plan { copies, deadline_ms, workers: 2, ..schedule.plan };
            assert_holds(&schedule);
        }
    }
}

#[test]
#[ignore = "full suite"]
fn a_switch_reboot_loses_nothing() {
    assert_holds(&Schedule { has_writes: false, ..schedule(5, each_alone(5, 20_000)) });
}

#[test]
#[ignore = "full suite"]
fn two_isolated_nodes_bring_no_old_value_back() {
    assert_holds(&schedule(5, each_alone(2, 20_000)));
}

#[test]
#[ignore = "full suite"]
fn an_outage_beyond_the_grace_period_brings_no_old_value_back() {
    assert_holds(&schedule(3, each_alone(3, 40_000)));
}

#[test]
#[ignore = "full suite"]
fn overlapping_stalls_lose_nothing() {
    let stall =
        |node, at_ms| Event { at_ms, for_ms: 8000, what: What::Outage(node, Outage::Stall) };
    let stalls = schedule(3, vec![stall(0, 1000), stall(1, 8000)]);
    assert_holds(&Schedule { has_writes: false, ..stalls });
}

#[test]
#[ignore = "full suite"]
fn a_blip_after_a_death_loses_nothing() {
    let mut events = each_alone(3, 5000);
    events.push(Event { at_ms: 16_000, for_ms: 0, what: What::Outage(2, Outage::Death) });
    assert_holds(&Schedule { has_writes: false, ..schedule(3, events) });
}

#[test]
#[ignore = "full suite"]
fn a_death_while_some_links_are_cut_loses_nothing() {
    assert_eq!(play(&Schedule::random(907)), [].into());
}

#[test]
#[ignore = "full suite"]
fn a_node_that_catches_up_during_a_hand_over_serves_soon() {
    assert_eq!(play(&Schedule::random(1500)), [].into());
}

#[test]
#[ignore = "full suite"]
fn a_returning_node_passes_its_items_to_an_owner_that_it_meets_late() {
    assert_eq!(play(&Schedule::random(2921)), [].into());
}

/// Removing nodes 0 and 8 also moves a few slots away from node 2. Once it is alone, it takes writes to
/// them as a fallback node.
#[test]
#[ignore = "full suite"]
fn a_former_owner_that_is_cut_off_loses_only_its_fallback_writes() {
    let events = vec![
        Event { at_ms: 500, for_ms: 39_938, what: What::Isolate(vec![0, 8]) },
        Event { at_ms: 32_753, for_ms: 5023, what: What::Outage(1, Outage::ColdRestart) },
        Event { at_ms: 34_122, for_ms: 10_275, what: What::Isolate(vec![2]) },
    ];
    assert_eq!(play(&Schedule { events, ..Schedule::random(424) }), [].into());
}

/// Node 0 has the only copies of some items, and is cut off with node 1 while it stops.
fn warm_restart_in_a_minority() -> Vec<Event> {
    vec![
        Event { at_ms: 500, for_ms: 10_675, what: What::Outage(4, Outage::ColdRestart) },
        Event { at_ms: 9322, for_ms: 9076, what: What::Outage(0, Outage::WarmRestart) },
        Event { at_ms: 10_175, for_ms: 5363, what: What::Isolate(vec![0, 1]) },
    ]
}

#[test]
#[ignore = "full suite"]
fn a_warm_restart_in_a_minority_loses_nothing() {
    let events = warm_restart_in_a_minority();
    assert_eq!(play(&Schedule { events, ..Schedule::random(750) }), [].into());
}

#[test]
#[ignore = "full suite"]
fn a_warm_and_a_cold_restart_as_a_partition_begins_spare_the_majority() {
    // Which of the two nodes ends first depends on the moment.
    for at_ms in [11_000, 12_000, 12_500, 12_711] {
        let mut events = warm_restart_in_a_minority();
        events.push(Event { at_ms, for_ms: 15_978, what: What::Outage(1, Outage::ColdRestart) });
        assert_eq!(play(&Schedule { events, ..Schedule::random(750) }), [].into(), "{at_ms}");
    }
}

/// Node 2 changes a key without node 6. After the heal, node 1 gets the old value from 6, and syncs 2.
#[test]
#[ignore = "full suite"]
fn an_old_value_does_not_reach_its_writer_through_a_bridge() {
    let cuts = vec![
        (0, 1),
        (1, 0),
        (2, 3),
        (2, 6),
        (4, 0),
        (4, 5),
        (5, 0),
        (5, 2),
        (5, 6),
        (6, 0),
        (6, 2),
    ];
    let events = vec![
        Event { at_ms: 500, for_ms: 29_711, what: What::Cut(cuts) },
        Event { at_ms: 2369, for_ms: 4343, what: What::Outage(2, Outage::Drain) },
        Event { at_ms: 7411, for_ms: 2426, what: What::Outage(3, Outage::Drain) },
        Event { at_ms: 9828, for_ms: 9253, what: What::Outage(4, Outage::Drain) },
    ];
    assert_eq!(play(&Schedule { events, ..Schedule::random(1565) }), [].into());
}

#[test]
#[ignore = "full suite"]
fn removing_one_absent_node_takes_no_slot_from_another() {
    assert_eq!(play(&Schedule::random(821)), [].into());
}

/// A side moves its own writes to other owners, and then has to follow the ring of another side.
#[test]
#[ignore = "full suite"]
fn a_side_passes_on_the_writes_that_it_has_moved() {
    assert_eq!(play(&Schedule::random(897)), [].into());
}

/// Both owners have a write when the cluster splits in half, and the replica's side retries it.
#[test]
#[ignore = "full suite"]
fn a_write_that_is_in_flight_as_two_halves_part_is_not_lost() {
    assert_eq!(play(&Schedule::random(638).with_applications()), [].into());
}

#[test]
#[ignore = "full suite"]
fn a_node_that_has_just_started_does_not_miss_the_write_quorum() {
    assert_eq!(play(&Schedule::random(937).with_applications()), [].into());
}
