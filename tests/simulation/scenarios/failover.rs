//! Failover catch-up: a slow owner lacks writes when the primary, which knew about them, dies.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::{World, id};

const PLAN: Plan = Plan { nodes: 3, copies: 3, ..Plan::DEFAULT };

/// The primary, which dies. The slow node receives nothing from it; the other node has everything.
const PRIMARY: usize = 0;
const OTHER: usize = 1;
const SLOW: usize = 2;

/// A key with these owners, in this order.
fn key_owned_by(world: &World, owners: [usize; 3]) -> String {
    let mut reader = world.nodes[PRIMARY].up.as_ref().unwrap().shared.view.reader();
    let view = reader.view();
    let has_these_owners = |key: &String| {
        let actual =
            view.read_owners(view.hash(key.as_bytes())).iter().map(|owner| view.node(owner));
        actual.eq(owners.map(id))
    };
    (0..10_000).map(|number| format!("key-{number}")).find(has_these_owners).unwrap()
}

/// Three nodes, and two keys that the first node writes while the slow one receives nothing from
/// it.
fn cluster_with_lagging_replica(seed: u64) -> (World, [String; 2]) {
    let mut world = World::new(seed, &PLAN);
    wait_until_settled(&mut world, seed, "at the start");
    let keys =
        [[PRIMARY, OTHER, SLOW], [PRIMARY, SLOW, OTHER]].map(|owners| key_owned_by(&world, owners));
    for key in &keys {
        ask(&mut world, &mut Client::new(PRIMARY), &format!("set {key} 0 0 1\r\n1\r\n"));
    }
    advance(&mut world, 100);
    world.stall_link(PRIMARY, SLOW);
    for key in &keys {
        let answer =
            ask(&mut world, &mut Client::new(PRIMARY), &format!("set {key} 0 0 1\r\n5\r\n"));
        assert_eq!(answer, "STORED\r\n");
    }
    (world, keys)
}

/// Repeats an increment until it succeeds, and returns the reply.
fn increment(world: &mut World, node: usize, key: &str) -> String {
    loop {
        let answer = ask(world, &mut Client::new(node), &format!("incr {key} 1\r\n"));
        if !answer.starts_with("SERVER_ERROR") {
            return answer;
        }
    }
}

#[test]
fn failover_keeps_writes_that_a_slow_replica_missed() {
    // The copy is still in flight, has just been given up, or was given up long ago.
    for (seed, ms) in [(1, 1000), (2, 4500), (3, 5000), (4, 5100), (5, 9000), (6, 20_000)] {
        let (mut world, keys) = cluster_with_lagging_replica(seed);
        advance(&mut world, ms);
        world.kill(PRIMARY);
        for key in &keys {
            assert_eq!(increment(&mut world, SLOW, key), "6\r\n", "{ms} ms after the write");
        }
        advance(&mut world, 2000);
        assert_eq!(world.replica_differences(), Vec::<String>::new(), "{ms} ms after the write");
    }
}

/// The primary repeats its reports of stale slots to nodes that may have missed them.
#[test]
fn a_restarted_node_learns_what_a_slow_replica_missed() {
    let (mut world, keys) = cluster_with_lagging_replica(7);
    world.kill(OTHER);
    advance(&mut world, 8000);
    world.start(OTHER, true);
    // The node cannot serve before the slow one reports that it has sent everything.
    let from = world.now_ms();
    while !world.is_settled() {
        world.step();
        assert!(world.now_ms() < from + 30_000, "{}", world.describe());
    }
    world.kill(PRIMARY);
    for key in &keys {
        assert_eq!(increment(&mut world, SLOW, key), "6\r\n");
    }
}

/// The next primary waits for writes that only the other owner has, as long as they may still
/// arrive.
#[test]
fn the_new_primary_waits_for_the_writes_it_missed() {
    let (mut world, [_, key]) = cluster_with_lagging_replica(8);
    advance(&mut world, 500);
    world.stall_link(OTHER, SLOW);
    world.kill(PRIMARY);
    let killed = world.now_ms();
    let mut client = Client::new(SLOW);
    while world.now_ms() < killed + 8000 {
        let request = format!("incr {key} 1\r\n");
        let result =
            if client.is_busy() { client.poll(&world) } else { client.begin(&mut world, &request) };
        if let Some(BatchResult::Answer(answer)) = result {
            assert!(answer.starts_with("SERVER_ERROR"), "{answer}");
        }
        world.step();
    }
    world.resume_link(OTHER, SLOW);
    let answer = increment(&mut world, SLOW, &key);
    // A request that returned an error may have been done, but never on the older value.
    assert!(answer.trim_end().parse::<u64>().unwrap() >= 6, "{answer}");
}

/// A node that lacks those writes does not answer reads either, whether it is the next primary or
/// not.
#[test]
fn a_stale_replica_does_not_answer_reads_alone() {
    let (mut world, keys) = cluster_with_lagging_replica(9);
    advance(&mut world, 500);
    world.stall_link(OTHER, SLOW);
    world.kill(PRIMARY);
    let is_known = |world: &World| {
        let mut reader = world.nodes[SLOW].up.as_ref().unwrap().shared.view.reader();
        let view = reader.view();
        !view.keeps_copies(view.index_of(id(PRIMARY)).unwrap())
    };
    while !is_known(&world) {
        world.step();
    }
    let mut clients = keys.each_ref().map(|_| Client::new(SLOW));
    for (client, key) in clients.iter_mut().zip(&keys) {
        assert_eq!(client.begin(&mut world, &format!("get {key}\r\n")), None);
    }
    // Much longer than a read waits for a node that does not answer.
    for _ in 0..1000 {
        world.step();
        for client in &mut clients {
            assert_eq!(client.poll(&world), None, "it cannot know what was acknowledged");
        }
    }
    world.resume_link(OTHER, SLOW);
    for (mut client, key) in clients.into_iter().zip(&keys) {
        let until = world.now_ms() + 3000;
        let result = loop {
            world.step();
            match client.poll(&world) {
                None if world.now_ms() < until => {}
                result => break result,
            }
        };
        assert_eq!(result, Some(BatchResult::Answer(format!("VALUE {key} 0 1\r\n5\r\nEND\r\n"))));
    }
}
