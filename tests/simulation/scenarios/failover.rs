//! The primary dies while its copies to one of two other owners are still on their way.

use crate::harness::client::Client;
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::{World, id};

const PLAN: Plan = Plan { nodes: 3, copies: 3, ..Plan::DEFAULT };

/// The primary, which dies. The slow node receives nothing from it; the other node gets every write.
const PRIMARY: usize = 0;
const OTHER: usize = 1;
const SLOW: usize = 2;

/// A key with these owners, in this order.
fn key_owned_by(world: &World, owners: [usize; 3]) -> String {
    let mut reader = world.nodes[PRIMARY].up.as_ref().unwrap().parts.view.reader();
    let view = reader.view();
    let has_these_owners = |key: &String| {
        let actual =
            view.read_owners(view.hash(key.as_bytes())).iter().map(|owner| view.node(owner));
        actual.eq(owners.map(id))
    };
    (0..10_000).map(|number| format!("key-{number}")).find(has_these_owners).unwrap()
}

/// Three nodes, and two counters whose last write has reached only one replica.
fn cluster_with_lagging_replica(seed: u64) -> (World, [String; 2]) {
    let mut world = World::new(seed, &PLAN);
    wait_until_settled(&mut world, seed, "at the start");
    let keys =
        [[PRIMARY, OTHER, SLOW], [PRIMARY, SLOW, OTHER]].map(|owners| key_owned_by(&world, owners));
    // After a flush, versions run ahead of the clocks.
    ask(&mut world, &mut Client::new(PRIMARY), "flush_all\r\n");
    for key in &keys {
        ask(&mut world, &mut Client::new(PRIMARY), &format!("set {key} 0 0 1\r\n1\r\n"));
    }
    world.stall_link(PRIMARY, SLOW);
    for key in &keys {
        let mut client = Client::new(PRIMARY);
        let _ = client.begin(&mut world, &format!("set {key} 0 0 1\r\n5\r\n").repeat(20));
        advance(&mut world, 100);
        assert_eq!(client.poll(&world), None, "a write waits for every live owner");
    }
    (world, keys)
}

/// Repeats an increment until it succeeds, and returns the new count.
fn increment(world: &mut World, key: &str) -> u64 {
    loop {
        let answer = ask(world, &mut Client::new(SLOW), &format!("incr {key} 10\r\n"));
        if let Ok(count) = answer.trim_end().parse() {
            return count;
        }
    }
}

#[test]
#[ignore = "full suite"]
fn an_unacknowledged_write_does_not_win_over_those_of_the_next_primary() {
    for seed in 1..5 {
        let (mut world, keys) = cluster_with_lagging_replica(seed);
        world.kill(PRIMARY);
        let counts = keys.each_ref().map(|key| increment(&mut world, key));
        advance(&mut world, 2000);
        assert_eq!(world.replica_differences(), Vec::<String>::new(), "seed {seed}");
        assert_eq!(keys.map(|key| increment(&mut world, &key) - 10), counts, "seed {seed}");
    }
}

#[test]
fn the_remaining_owners_even_out_an_unacknowledged_write() {
    let (mut world, _) = cluster_with_lagging_replica(1);
    world.kill(PRIMARY);
    assert!(!world.replica_differences().is_empty());
    advance(&mut world, 5000);
    assert_eq!(world.replica_differences(), Vec::<String>::new());
}
