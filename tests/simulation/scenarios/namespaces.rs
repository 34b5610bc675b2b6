//! How namespaces spread, and what becomes of items that have fewer copies than the cluster.

use crate::THREE;
use crate::harness::client::Client;
use crate::harness::conditions::Conditions;
use crate::harness::filler::Filler;
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::World;
use std::sync::Arc;

const KEYS: usize = 120;

/// Three nodes with these namespaces, whose memory is full.
fn full_cluster(definitions: &str) -> (World, Filler) {
    let mut world = World::new(1, &Plan { conditions: Conditions::Full, ..THREE });
    wait_until_settled(&mut world, 1, "at the start");
    world.set_namespaces(definitions);
    let mut filler = Filler::new();
    flood(&mut world, &mut filler);
    (world, filler)
}

fn flood(world: &mut World, filler: &mut Filler) {
    for _ in 0..150 {
        ask(world, &mut Client::new(0), &filler.write_and_read(8));
    }
}

/// Sends a request for each key, and counts the replies that have this text.
fn count(world: &mut World, request: &str, reply: &str) -> usize {
    let requests: Vec<_> =
        (0..KEYS).map(|number| request.replace("KEY", &format!("app:{number}"))).collect();
    ask(world, &mut Client::new(0), &requests.concat()).matches(reply).count()
}

fn write(world: &mut World, value: &str) {
    assert_eq!(count(world, &format!("ms KEY {}\r\n{value}\r\n", value.len()), "HD"), KEYS);
}

fn hits(world: &mut World, value: &str) -> usize {
    count(world, "get KEY\r\n", value)
}

/// The copies of all keys on all nodes.
fn copies(world: &World) -> usize {
    copies_of_first(world, KEYS)
}

fn copies_of_first(world: &World, keys: usize) -> usize {
    let on_node = |node: usize| {
        let Some(up) = &world.nodes[node].up else { return 0 };
        let has_item = |number: &usize| {
            let hash = up.parts.view.reader().view().hash(format!("app:{number}").as_bytes());
            up.parts.store.replica().find(hash, world.now_at(node), |_, item| item.is_tombstone())
                == Some(false)
        };
        (0..keys).filter(has_item).count()
    };
    (0..world.nodes.len()).map(on_node).sum()
}

#[test]
#[ignore = "full suite"]
fn an_outdated_node_changes_nothing_even_after_it_has_been_alone() {
    let mut world = World::new(1, &Plan { nodes: 5, grace_ms: 5000, ..THREE });
    wait_until_settled(&mut world, 1, "at the start");
    let node = Arc::clone(&world.nodes[0].up.as_ref().unwrap().node.control.configuration);
    let outdated = node.options_in_force();
    world.change_copies(3);
    world.set_namespaces("new,prefix=n");
    node.configure(outdated);
    advance(&mut world, 3000);
    assert!(world.has_wanted_copies() && world.has_wanted_namespaces());
    world.partition(|node| node == 0);
    advance(&mut world, 20_000);
    assert!(world.has_wanted_copies() && world.has_wanted_namespaces());
    world.heal();
    wait_until_settled(&mut world, 1, "at the end");
    wait_until(&mut world, "the namespaces", World::has_wanted_namespaces);
}

#[test]
#[ignore = "full suite"]
fn a_write_with_one_copy_removes_the_replica_of_the_value_before() {
    let (mut world, _) = full_cluster("app,prefix=app:,min=10%");
    write(&mut world, "old");
    assert_eq!(copies(&world), 2 * KEYS);
    world.set_namespaces("app,copies=1");
    write(&mut world, "new");
    assert_eq!(copies(&world), KEYS);
    world.kill(2);
    wait_until_settled(&mut world, 1, "after the crash");
    assert_eq!(hits(&mut world, "old"), 0);
    assert!((KEYS / 2..KEYS).contains(&hits(&mut world, "new")));
}

#[test]
#[ignore = "full suite"]
fn single_copies_survive_a_slow_primary_a_stall_a_drain_and_a_join() {
    let (mut world, mut filler) = full_cluster("app,prefix=app:,min=10%,copies=1");
    write(&mut world, "value");
    // The replicas forget that they ever heard of the keys.
    advance(&mut world, 65_000);
    flood(&mut world, &mut filler);
    advance(&mut world, 15_000);
    // Long enough for hedged reads, and too short for a fence.
    world.stall(2, 120);
    assert_eq!(hits(&mut world, "value"), KEYS, "no replica answers with a miss");
    world.stall(2, 8000);
    advance(&mut world, 10_000);
    wait_until_settled(&mut world, 1, "after the stall");
    assert_eq!(hits(&mut world, "value"), KEYS, "after the stall");
    world.drain(1);
    wait_until(&mut world, "the drain", |world| world.nodes[1].up.is_none());
    assert_eq!(hits(&mut world, "value"), KEYS, "after the drain");
    world.start(1, true);
    wait_until_settled(&mut world, 1, "after the join");
    assert_eq!(hits(&mut world, "value"), KEYS, "after the join");
}

#[test]
#[ignore = "full suite"]
fn items_get_their_replicas_when_their_namespace_asks_for_all_copies() {
    let (mut world, mut filler) = full_cluster("app,prefix=app:,min=10%,copies=1");
    write(&mut world, "value");
    advance(&mut world, 65_000);
    flood(&mut world, &mut filler);
    advance(&mut world, 6000);
    world.set_namespaces("app,copies=all");
    wait_until(&mut world, "the replicas", |world| copies(world) == 2 * KEYS);
}

#[test]
#[ignore = "full suite"]
fn items_that_become_hot_get_their_replicas_back_and_survive_a_crash() {
    let (mut world, mut filler) = full_cluster("default,copies=hot");
    write(&mut world, "value");
    hits(&mut world, "value");
    for _ in 0..20 {
        ask(&mut world, &mut Client::new(0), &filler.write_and_read(5));
        advance(&mut world, 50);
    }
    assert!(
        copies(&world) < KEYS + KEYS / 4,
        "cold items have lost their replicas: {}",
        copies(&world)
    );
    for _ in 0..12 {
        assert_eq!(hits(&mut world, "value"), KEYS);
        advance(&mut world, 1000);
    }
    assert_eq!(copies(&world), 2 * KEYS);
    world.kill(2);
    assert_eq!(hits(&mut world, "value"), KEYS);
}

/// The new owners of their slots have never had the items, so they must not take them for evicted.
#[test]
#[ignore = "full suite"]
fn protected_items_return_to_full_nodes_after_all_their_owners_were_removed() {
    const ITEMS: usize = 3000;
    let sets: Vec<_> = (0..ITEMS).map(|key| format!("ms app:{key} 0 q\r\n\r\n")).collect();
    for seed in 0..3 {
        let plan = Plan { nodes: 5, grace_ms: 3000, conditions: Conditions::Full, ..THREE };
        let mut world = World::new(seed, &plan);
        wait_until_settled(&mut world, seed, "at the start");
        world.set_namespaces("app,prefix=app:,min=20%");
        advance(&mut world, 2000);
        ask(&mut world, &mut Client::new(0), &sets.concat());
        let mut filler = Filler::new();
        let mut run = |world: &mut World, ms| {
            for _ in 0..ms {
                filler.step(world);
                world.step();
            }
        };
        run(&mut world, 6000);
        world.stop_warm(3);
        world.stop_warm(4);
        run(&mut world, 10_000);
        for node in [3, 4] {
            world.start_warm(node);
            run(&mut world, 6000);
            wait_until_settled(&mut world, seed, "after a return");
            assert_eq!(copies_of_first(&world, ITEMS), 2 * ITEMS, "seed {seed}, node-{node}");
        }
    }
}
