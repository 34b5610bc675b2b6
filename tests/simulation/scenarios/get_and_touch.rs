//! Reads that change an item are replicated like writes.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::World;
use crate::scenarios::hedged_reads::key_owned_by;

/// Three nodes, and two keys whose primary is node 1. The replica of the first key is on node 2,
/// that of the second on node 0.
fn three_nodes() -> (World, String, String) {
    let mut world = World::new(5, &Plan::DEFAULT);
    wait_until_settled(&mut world, 5, "at the start");
    let far = key_owned_by(&world, 1, 2);
    let near = key_owned_by(&world, 1, 0);
    for key in [&far, &near] {
        ask(&mut world, &mut Client::new(0), &format!("set {key} 0 0 1\r\nx\r\n"));
    }
    (world, far, near)
}

fn cut_off_replica(world: &mut World) {
    world.cut(1, 2);
    world.cut(2, 1);
}

const NOT_ACKNOWLEDGED: &str = "SERVER_ERROR write not acknowledged\r\n";

#[test]
#[ignore = "full suite"]
fn an_unacknowledged_gat_returns_only_an_error() {
    for node in [1, 0] {
        let (mut world, far, _) = three_nodes();
        let mut client = Client::new(node);
        cut_off_replica(&mut world);
        let batch = format!("gat 100 {far}\r\nmn\r\n");
        assert_eq!(
            ask(&mut world, &mut client, &batch),
            format!("{NOT_ACKNOWLEDGED}MN\r\n"),
            "{node}"
        );
        assert_eq!(ask(&mut world, &mut client, "mn\r\n"), "MN\r\n");
    }
}

#[test]
fn a_multi_key_gat_returns_only_acknowledged_keys() {
    for node in [1, 0] {
        let (mut world, far, near) = three_nodes();
        let mut client = Client::new(node);
        cut_off_replica(&mut world);
        let batch = format!("gat 100 {far} {near}\r\nmn\r\n");
        let expected = format!("VALUE {near} 0 1\r\nx\r\nEND\r\nMN\r\n");
        assert_eq!(ask(&mut world, &mut client, &batch), expected, "{node}");
        assert_eq!(ask(&mut world, &mut client, "mn\r\n"), "MN\r\n");
    }
}

#[test]
fn gat_waits_for_replication() {
    for node in 0..3 {
        let (mut world, far, near) = three_nodes();
        world.cut(1, 2);
        let mut client = Client::new(node);
        assert_eq!(client.begin(&mut world, &format!("gat 100 {far}\r\n")), None);
        for _ in 0..500 {
            world.step();
            assert_eq!(client.poll(&world), None, "{node}");
        }
        world.heal();
        let answer = loop {
            world.step();
            if let Some(answer) = client.poll(&world) {
                break answer;
            }
        };
        assert_eq!(answer, BatchResult::Answer(format!("VALUE {far} 0 1\r\nx\r\nEND\r\n")));
        let answer = ask(&mut world, &mut client, &format!("get {near}\r\n"));
        assert_eq!(answer, format!("VALUE {near} 0 1\r\nx\r\nEND\r\n"));
    }
}

const KEYS: usize = 200;
const FIRST_TTL_S: u64 = 600;

/// The node that misses the touches.
const AWAY: usize = 2;

/// The node that is killed afterwards, so that [`AWAY`] has the only copy of the keys that the two share.
const KILLED: usize = 1;

#[derive(Clone, Copy, Debug)]
enum Absence {
    Stall,
    WarmRestart,
    Partition,
}

const ABSENCES: [Absence; 3] = [Absence::Stall, Absence::WarmRestart, Absence::Partition];

fn ask_all_keys(world: &mut World, node: usize, request: impl Fn(usize) -> String) -> String {
    ask(world, &mut Client::new(node), &(0..KEYS).map(request).collect::<String>())
}

/// Extends the TTL of all keys while one of five nodes is away. Returns at the end of the absence.
fn extend_during(absence: Absence, absence_ms: u64, seed: u64) -> World {
    let mut world = World::new(seed, &Plan { nodes: 5, ..Plan::DEFAULT });
    wait_until_settled(&mut world, seed, "at the start");
    ask_all_keys(&mut world, 0, |key| format!("set key-{key} 0 {FIRST_TTL_S} 1\r\nx\r\n"));
    match absence {
        Absence::Stall => world.stall(AWAY, absence_ms),
        Absence::WarmRestart => {
            world.stop(AWAY);
            wait_until(&mut world, "the stop", |world| !world.is_up(AWAY));
        }
        Absence::Partition => world.partition(|node| node == AWAY),
    }
    let back_at_ms = world.now_ms() + absence_ms;
    let replies = ask_all_keys(&mut world, 0, |key| format!("touch key-{key} 7200\r\n"));
    assert_eq!(replies, "TOUCHED\r\n".repeat(KEYS), "{absence:?} of {absence_ms} ms");
    wait_until(&mut world, "the end of the absence", |world| world.now_ms() >= back_at_ms);
    match absence {
        Absence::Stall => {}
        Absence::WarmRestart => world.start_warm(AWAY),
        Absence::Partition => world.heal(),
    }
    world
}

/// Kills a node, and returns the remaining TTL of each key that is still found.
fn ttls_after_a_failover(mut world: World) -> Vec<u64> {
    world.kill(KILLED);
    advance(&mut world, 8000);
    let replies = ask_all_keys(&mut world, AWAY, |key| format!("mg key-{key} t\r\n"));
    let hits = replies.lines().filter(|&reply| reply != "EN");
    hits.map(|hit| hit.strip_prefix("HD t").expect(hit).parse().unwrap()).collect()
}

/// A touch that extends a TTL keeps the item's version, so no comparison of versions shows that a node has missed
/// it. The node has to learn that from the journals, or from a copy.
#[test]
#[ignore = "full suite"]
fn an_extended_ttl_survives_a_failover_to_a_node_that_was_away() {
    for absence in ABSENCES {
        for absence_ms in [100, 2000, 22_000] {
            let mut world = extend_during(absence, absence_ms, 1);
            wait_until_settled(&mut world, 1, "after the return");
            let ttls = ttls_after_a_failover(world);
            let extended = ttls.iter().filter(|&&ttl| ttl > FIRST_TTL_S).count();
            assert_eq!(extended, KEYS, "{absence:?} of {absence_ms} ms");
        }
    }
}

/// If the other owner dies before the node has caught up, a key has lost both copies and may miss.
#[test]
#[ignore = "full suite"]
fn a_node_that_is_still_catching_up_serves_no_item_with_its_earlier_ttl() {
    for absence in ABSENCES {
        // The seed decides whether the killed node's machine reports its end.
        for (seed, absence_ms, delay_ms) in
            [(1, 100, 0), (2, 2000, 0), (3, 2000, 20), (4, 22_000, 300)]
        {
            let mut world = extend_during(absence, absence_ms, seed);
            advance(&mut world, delay_ms);
            let ttls = ttls_after_a_failover(world);
            let case = format!("{absence:?} with seed {seed}: {ttls:?}");
            assert!(ttls.len() > KEYS / 2, "{case}");
            assert!(ttls.iter().all(|&ttl| ttl > FIRST_TTL_S), "{case}");
        }
    }
}
