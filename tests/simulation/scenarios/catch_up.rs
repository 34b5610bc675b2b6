//! A node that returns with its memory is sent only what it lacks, and requests never wait long for that.

use crate::harness::client::Client;
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::{World, id};
use crate::{FIVE, THREE};
use ringcached_cluster::NodeState;
use ringcached_replication::Repairs;

const KEYS: usize = 600;
const CHANGED: usize = 12;

pub(crate) fn stat(world: &mut World, node: usize, name: &str) -> u64 {
    let text = ask(world, &mut Client::new(node), "stats cluster\r\n");
    let start = format!("STAT {name} ");
    text.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
}

/// Items that all nodes except the last have sent to others.
fn items_sent(world: &mut World) -> u64 {
    let others = 0..world.nodes.len() - 1;
    others.map(|node| stat(world, node, "moved_items")).sum()
}

fn set(world: &mut World, number: usize, value: &str) {
    let set = format!("set key-{number} 0 0 {}\r\n{value}\r\n", value.len());
    assert_eq!(ask(world, &mut Client::new(0), &set), "STORED\r\n");
}

/// A cluster whose last node was away for 8 s: stalled with `is_stalled`, otherwise restarted
/// with its memory. Meanwhile some items were replaced, some deleted, and one was added. Also
/// returns the number of items sent before.
fn after_return(seed: u64, plan: &Plan, is_stalled: bool) -> (World, u64) {
    let mut world = World::new(seed, plan);
    wait_until_settled(&mut world, seed, "at the start");
    for number in 0..KEYS {
        set(&mut world, number, "old");
    }
    let last = plan.nodes - 1;
    let before = items_sent(&mut world);
    let snapshot = world.snapshot_of(last);
    if is_stalled {
        world.stall(last, 8000);
    } else {
        world.kill(last);
    }
    let until = world.now_ms() + 8000;
    while world.nodes[0].up.as_ref().unwrap().controller.members().find(id(last)).unwrap().is_live()
    {
        world.step();
    }
    // Its slots get another primary once its lease has expired.
    (0..4000).for_each(|_| world.step());
    for number in 0..CHANGED {
        set(&mut world, number, "new");
        let delete = format!("delete key-{}\r\n", KEYS - 1 - number);
        assert_eq!(ask(&mut world, &mut Client::new(0), &delete), "DELETED\r\n");
    }
    set(&mut world, KEYS, "new");
    while world.now_ms() < until {
        world.step();
    }
    if !is_stalled {
        world.start_with(last, true, &snapshot);
    }
    wait_until_settled(&mut world, seed, "at the end");
    (world, before)
}

#[test]
#[ignore = "full suite"]
fn a_returning_node_receives_only_what_changed() {
    for seed in 1..4 {
        for (plan, is_stalled) in [(THREE, true), (THREE, false), (FIVE, true), (FIVE, false)] {
            let (mut world, before) = after_return(seed, &plan, is_stalled);
            let items_sent = items_sent(&mut world) - before;
            let changed = 2 * CHANGED as u64 + 1;
            // Each other owner may send a changed item.
            let most = changed * (u64::from(plan.copies) - 1);
            assert!(
                (1..=most).contains(&items_sent),
                "seed {seed}: {items_sent} items, {is_stalled}"
            );
            assert_eq!(world.replica_differences(), Vec::<String>::new(), "seed {seed}");
            for node in 0..plan.nodes {
                let mut client = Client::new(node);
                let get_deleted = format!("get key-{} key-{}\r\n", KEYS - 1, KEYS - CHANGED);
                assert_eq!(ask(&mut world, &mut client, &get_deleted), "END\r\n");
                let hit = "VALUE key-0 0 3\r\nnew\r\nEND\r\n";
                assert_eq!(ask(&mut world, &mut client, "get key-0\r\n"), hit);
            }
        }
    }
}

/// The flush happens while the node is away.
#[test]
fn a_returning_node_does_not_resurrect_flushed_items() {
    for seed in 1..4 {
        let mut world = World::new(seed, &THREE);
        wait_until_settled(&mut world, seed, "at the start");
        for number in 0..50 {
            set(&mut world, number, "old");
        }
        let snapshot = world.snapshot_of(2);
        world.kill(2);
        (0..9000).for_each(|_| world.step());
        assert_eq!(ask(&mut world, &mut Client::new(0), "flush_all\r\n"), "OK\r\n");
        set(&mut world, 60, "new");
        world.start_with(2, true, &snapshot);
        wait_until_settled(&mut world, seed, "at the end");
        for node in 0..3 {
            for number in 0..50 {
                let get = format!("get key-{number}\r\n");
                assert_eq!(ask(&mut world, &mut Client::new(node), &get), "END\r\n");
            }
        }
        assert_eq!(world.replica_differences(), Vec::<String>::new());
    }
}

const RESTARTED: usize = 4;

fn repairs(world: &World, node: usize) -> &Repairs {
    &world.nodes[node].up.as_ref().unwrap().parts.repairs
}

fn is_serving_again(world: &World) -> bool {
    world.nodes[RESTARTED].up.as_ref().unwrap().controller.info().state == NodeState::Serving
}

/// Five nodes, of which one has restarted. All but node 0 have synced it, and all transfers are paused.
fn waiting_for_the_last_sync(namespaces: &'static str) -> World {
    let mut world = World::new(1, &Plan { nodes: 5, namespaces, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 1, "at the start");
    (0..100).for_each(|number| set(&mut world, number, "old"));
    world.stop(RESTARTED);
    wait_until(&mut world, "the stop", |world| world.nodes[RESTARTED].up.is_none());
    repairs(&world, 0).transfers.pause();
    world.start(RESTARTED, true);
    advance(&mut world, 1500);
    for node in 1..RESTARTED {
        assert!(repairs(&world, node).stale.is_synced(id(RESTARTED)));
        repairs(&world, node).transfers.pause();
    }
    assert!(!is_serving_again(&world));
    world
}

#[test]
fn a_node_that_repeats_its_join_is_not_synced_twice() {
    let mut world = waiting_for_the_last_sync("");
    advance(&mut world, 3000);
    repairs(&world, 0).transfers.resume();
    wait_until(&mut world, "the node to serve", is_serving_again);
}

/// New settings take effect as soon as all nodes say that they serve.
#[test]
fn a_returning_node_does_not_wait_for_the_copies_that_new_settings_add() {
    let mut world = waiting_for_the_last_sync("default,copies=1");
    world.configure_namespaces("default,copies=all");
    advance(&mut world, 300);
    // The settings then reach the peers before the node has heard from all of them.
    world.stall_link(2, RESTARTED);
    repairs(&world, 0).transfers.resume();
    wait_until(&mut world, "the namespaces", World::has_wanted_namespaces);
    world.resume_link(2, RESTARTED);
    wait_until(&mut world, "the node to serve", is_serving_again);
}

#[test]
#[ignore = "full suite"]
fn other_owners_keep_serving_if_a_returning_node_falls_behind_again() {
    let mut world = waiting_for_the_last_sync("");
    world.cut_links(1, RESTARTED);
    let has_missed_a_write = (0..100).any(|number| {
        ask(&mut world, &mut Client::new(1), &format!("delete key-{number}\r\n"));
        repairs(&world, 1).stale.has_missed(id(RESTARTED))
    });
    assert!(has_missed_a_write);
    world.heal();
    advance(&mut world, 1000);
    repairs(&world, 0).transfers.resume();
    let until = world.now_ms() + 6000;
    while world.now_ms() < until {
        (100..200).for_each(|number| set(&mut world, number, "new"));
    }
    assert!(!is_serving_again(&world));

    (1..RESTARTED).for_each(|node| repairs(&world, node).transfers.resume());
    wait_until_settled(&mut world, 1, "at the end");
    assert_eq!(world.replica_differences(), Vec::<String>::new());
}

/// One of the slow nodes is the coordinator, so the new ring arrives late.
#[test]
#[ignore = "full suite"]
fn a_node_that_missed_a_ring_change_gets_the_items_of_its_new_slots() {
    for slow in 0..3 {
        let mut world = World::new(1, &Plan { nodes: 5, grace_ms: 900_000, ..Plan::DEFAULT });
        wait_until_settled(&mut world, 1, "at the start");
        (0..KEYS).for_each(|number| set(&mut world, number, "old"));
        world.stall(4, 30_000);
        advance(&mut world, 10_000);
        world.drain(3);
        wait_until(&mut world, "the drain", |world| world.nodes[3].up.is_none());
        assert!(world.is_stalled(4));
        world.stall_link(slow, 4);
        wait_until(&mut world, "the end of the stall", |world| !world.is_stalled(4));
        advance(&mut world, 1500);
        world.resume_link(slow, 4);
        wait_until_settled(&mut world, 1, "at the end");
        assert_eq!(world.replica_differences(), Vec::<String>::new(), "node {slow} was slow");
    }
}
