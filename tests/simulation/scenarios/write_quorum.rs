//! The minority side of a network partition takes no writes.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::{World, id};
use ringcached_control::ControlEffect;
use ringcached_replication::REMOVAL_MARGIN_MS;

const KEYS: usize = 40;

const REFUSED: &str = "SERVER_ERROR not enough live nodes for writes\r\n";

const FIVE: Plan = Plan { nodes: 5, copies: 3, min_nodes_for_writes: 3, ..Plan::DEFAULT };

/// With the `lan` profile, deaths are noticed and leases have expired within this time. Several
/// deaths are not noticed at the same moment.
const DETECTION_MS: u64 = 12_000;

fn set(world: &mut World, node: usize, number: usize, value: &str) -> String {
    let set = format!("set key-{number} 0 0 {}\r\n{value}\r\n", value.len());
    ask(world, &mut Client::new(node), &set)
}

fn get(world: &mut World, node: usize, number: usize) -> String {
    ask(world, &mut Client::new(node), &format!("get key-{number}\r\n"))
}

fn hit(number: usize, value: &str) -> String {
    format!("VALUE key-{number} 0 {}\r\n{value}\r\nEND\r\n", value.len())
}

/// The last report of a node on writes: when it came, whether it takes them, and how many nodes it
/// saw.
fn last_write_report(world: &World, node: usize) -> Option<(u64, bool, usize)> {
    let mut reports = world.reports.iter().rev();
    reports.find_map(|(at, reporter, effect)| match effect {
        ControlEffect::LogWritesAccepted(accepts_writes, seen) if *reporter == node => {
            Some((*at, *accepts_writes, *seen))
        }
        _ => None,
    })
}

/// Writes a new key every 50 ms, through each node in turn. Returns the acknowledged ones.
fn write_meanwhile(world: &mut World, until: u64) -> Vec<usize> {
    let mut writers: Vec<(usize, Client)> = Vec::new();
    let mut next = KEYS;
    let mut acknowledged = Vec::new();
    while world.now_ms() < until || !writers.is_empty() {
        world.step();
        let stored = BatchResult::Answer("STORED\r\n".to_owned());
        if world.now_ms() < until && world.now_ms().is_multiple_of(50) {
            let mut client = Client::new(next % 5);
            let set = format!("set key-{next} 0 0 4\r\nlate\r\n");
            match client.begin(world, &set) {
                Some(result) if result == stored => acknowledged.push(next),
                Some(_) => {}
                None => writers.push((next, client)),
            }
            next += 1;
        }
        writers.retain_mut(|(number, client)| {
            let result = client.poll(world);
            acknowledged.extend((result.as_ref() == Some(&stored)).then_some(*number));
            result.is_none()
        });
    }
    acknowledged
}

#[test]
#[ignore = "full suite"]
fn only_the_majority_side_of_a_partition_accepts_writes() {
    for seed in 1..6 {
        let mut world = World::new(seed, &FIVE);
        wait_until_settled(&mut world, seed, "at the start");
        for number in 0..KEYS {
            assert_eq!(set(&mut world, number % 5, number, "early"), "STORED\r\n");
        }
        world.partition(|node| node < 2);
        let cut = world.now_ms();
        // The refused sets remove their keys, unless the majority writes them later.
        let mut last: Vec<Option<String>> = vec![None; KEYS];
        let acknowledged = write_meanwhile(&mut world, cut + DETECTION_MS);
        assert!(acknowledged.len() > KEYS, "{} writes", acknowledged.len());
        // Reads continue on both sides, from the owners there.
        let answered = (0..KEYS).filter(|&key| get(&mut world, 0, key) == hit(key, "early"));
        assert!(answered.count() > KEYS / 2);
        for node in 0..2 {
            let (at, accepts_writes, seen) = last_write_report(&world, node).unwrap();
            assert!(!accepts_writes && seen == 2, "node {node} sees {seen}");
            assert!(at < cut + DETECTION_MS);
            for number in 0..KEYS {
                assert_eq!(set(&mut world, node, number, "of the lesser"), REFUSED);
            }
        }
        advance(&mut world, 2 * REMOVAL_MARGIN_MS);
        for node in 2..5 {
            assert!(
                last_write_report(&world, node).is_none_or(|(_, accepts_writes, _)| accepts_writes)
            );
            for number in (node..KEYS).step_by(3) {
                let value = format!("of the greater by {node}");
                assert_eq!(set(&mut world, node, number, &value), "STORED\r\n", "{number}");
                last[number] = Some(value);
            }
        }
        world.heal();
        wait_until_settled(&mut world, seed, "at the end");
        for node in 0..5 {
            assert!(
                last_write_report(&world, node)
                    .is_none_or(|(_, accepts_writes, seen)| accepts_writes && seen >= 3)
            );
            // Writes that the minority acknowledged before it noticed the partition are kept too.
            for &number in &acknowledged {
                assert_eq!(get(&mut world, node, number), hit(number, "late"), "{}", id(node));
            }
            for (number, value) in last.iter().enumerate() {
                let reply = value.as_ref().map_or("END\r\n".into(), |value| hit(number, value));
                assert_eq!(get(&mut world, node, number), reply, "{}", id(node));
            }
        }
        assert_eq!(world.replica_differences(), Vec::<String>::new());
        assert_eq!(set(&mut world, 0, 0, "again"), "STORED\r\n");
    }
}

#[test]
#[ignore = "full suite"]
fn a_minority_refuses_writes_before_it_would_empty_the_cache_of_the_majority() {
    let mut world = World::new(1, &Plan { nodes: 5, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 1, "at the start");
    for number in 0..KEYS {
        assert_eq!(set(&mut world, 0, number, "old"), "STORED\r\n");
    }
    world.partition(|node| node == 0);
    advance(&mut world, DETECTION_MS);
    let thousands = (0..1200).position(|batch| {
        let deletes: Vec<_> = (0..1000).map(|number| format!("md {batch}-{number}\r\n")).collect();
        // Once the node has a ring of its own, its writes take no time.
        world.step();
        ask(&mut world, &mut Client::new(0), &deletes.concat()).ends_with(REFUSED)
    });
    assert!(thousands > Some(700), "{thousands:?}");
    world.heal();
    wait_until_settled(&mut world, 1, "at the end");
    for number in 0..KEYS {
        assert_eq!(get(&mut world, 1, number), hit(number, "old"));
        assert_eq!(set(&mut world, 0, number, "new"), "STORED\r\n");
    }
}
