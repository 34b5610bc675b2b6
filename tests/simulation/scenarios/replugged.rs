//! A node's link is down, for its clients too, and they are the first to reach it when it is back.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::World;

const KEYS: usize = 100;

/// The peers take this much longer than the client, as when the node has to look up their addresses again.
const PEERS_LATE_MS: u64 = 900;

fn for_each_key(request: impl Fn(usize) -> String) -> String {
    (0..KEYS).map(request).collect()
}

fn cut_off(nodes: usize, victim: usize) -> World {
    let mut world = World::new(0, &Plan { nodes, grace_ms: 10_000, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 0, "at the start");
    ask(&mut world, &mut Client::new(0), &for_each_key(|key| format!("ms {key} 3\r\nold\r\n")));
    world.partition(|node| node == victim);
    world
}

fn old_values_after_return(nodes: usize, victim: usize, away_ms: u64, change: &str) -> usize {
    let mut world = cut_off(nodes, victim);
    advance(&mut world, away_ms);
    old_values_after_change(world, victim, (victim + 1) % nodes, change)
}

fn old_values_after_change(mut world: World, victim: usize, other: usize, change: &str) -> usize {
    let answer = ask(&mut world, &mut Client::new(other), change);
    assert!(!answer.contains("ERROR"), "{answer}");
    let mut client = Client::new(victim);
    let mut result = client.begin(&mut world, &for_each_key(|key| format!("mg {key} v\r\n")));
    advance(&mut world, PEERS_LATE_MS);
    world.heal();
    loop {
        if let Some(BatchResult::Answer(answer)) = result {
            return answer.matches("old").count();
        }
        world.step();
        result = client.poll(&world);
    }
}

#[test]
fn a_node_whose_link_is_back_answers_nothing_old() {
    let sets = for_each_key(|key| format!("ms {key} 3\r\nnew\r\n"));
    assert_eq!(old_values_after_return(5, 0, 6000, &sets), 0);
}

#[test]
#[ignore = "full suite"]
fn that_goes_for_either_half_for_flushes_and_beyond_the_grace_period() {
    let deletes = for_each_key(|key| format!("md {key}\r\n"));
    for (nodes, victim) in [(2, 0), (2, 1), (5, 3)] {
        for (away_ms, change) in [(6000, "flush_all\r\n"), (20_000, &deletes)] {
            let old = old_values_after_return(nodes, victim, away_ms, change);
            assert_eq!(old, 0, "node {victim} of {nodes}, after {away_ms} ms");
        }
    }
}

#[test]
fn a_client_that_loses_the_node_later_than_the_peers_gets_nothing_old() {
    let mut world = cut_off(5, 0);
    for _ in 0..15 {
        ask(&mut world, &mut Client::new(0), "mn\r\n");
        advance(&mut world, 100);
    }
    advance(&mut world, 5000);
    assert_eq!(old_values_after_change(world, 0, 1, "flush_all\r\n"), 0);
}

#[test]
fn the_survivor_of_an_earlier_outage_answers_nothing_old() {
    let mut world = World::new(0, &Plan { nodes: 4, grace_ms: 5000, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 0, "at the start");
    (2..4).for_each(|node| world.stall(node, 600_000));
    advance(&mut world, 15_000);
    ask(&mut world, &mut Client::new(0), &for_each_key(|key| format!("ms {key} 3\r\nold\r\n")));
    world.partition(|node| node == 0);
    advance(&mut world, 6000);
    assert_eq!(old_values_after_change(world, 0, 1, "flush_all\r\n"), 0);
}

#[test]
fn a_survivor_holds_up_a_new_client_once_and_then_serves_its_items() {
    let mut world = cut_off(2, 0);
    advance(&mut world, 6000);
    let gets = for_each_key(|key| format!("mg {key} v\r\n"));
    let mut client = Client::new(0);
    for is_first in [true, false] {
        assert_eq!(ask(&mut world, &mut client, &gets).matches("old").count(), KEYS);
        assert_eq!(client.waited_ms() > 0, is_first);
        assert!(client.waited_ms() <= 1500);
        advance(&mut world, 2000);
    }
}

/// Whichever has the lower ID, and whether or not each has removed the other from its ring.
#[test]
#[ignore = "full suite"]
fn of_two_nodes_the_one_that_has_outrun_its_journals_keeps_serving() {
    for (victim, away_ms) in [(0, 0), (1, 0), (0, 12_000), (1, 12_000)] {
        let mut world = cut_off(2, victim);
        let stayed = 1 - victim;
        advance(&mut world, 5000);
        let mut client = Client::new(stayed);
        // Each fingerprint takes four bytes of the log's 4 MiB.
        for round in 0..300 {
            let keys = (0..4000).map(|key| format!("md {round}-{key} q\r\n"));
            ask(&mut world, &mut client, &keys.collect::<Vec<_>>().concat());
        }
        advance(&mut world, away_ms);
        world.heal();
        let gets = for_each_key(|key| format!("mg {key} v\r\n"));
        for _ in 0..1000 {
            assert_eq!(ask(&mut world, &mut client, &gets).matches("old").count(), KEYS);
            advance(&mut world, 5);
        }
        wait_until_settled(&mut world, 0, "at the end");
        assert_eq!(ask(&mut world, &mut Client::new(victim), &gets).matches("old").count(), KEYS);
    }
}
