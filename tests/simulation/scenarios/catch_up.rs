//! A node that returns with its memory is sent only what it lacks.

use crate::harness::client::Client;
use crate::harness::run::{Plan, ask, wait_until_settled};
use crate::harness::world::{World, id};
use crate::{FIVE, THREE};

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
