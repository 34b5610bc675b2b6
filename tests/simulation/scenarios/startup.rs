//! When a started node begins to serve.

use crate::harness::client::Client;
use crate::harness::incompatible_nodes::Incompatibility;
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::{World, id};
use ringcached_cluster::{Cause, LivenessNotice, MemberEvent, NodeState};

/// A restarted node that is known to be alive, and has sent no node info yet.
const SILENT: usize = 3;

fn send_event(world: &mut World, event: &MemberEvent) {
    let now = world.now_at(1);
    world.nodes[1].up.as_mut().unwrap().controller.handle_event(event, now).unwrap();
}

fn node_state(world: &World) -> NodeState {
    world.nodes[1].up.as_ref().unwrap().controller.info().state
}

#[test]
#[ignore = "full suite"]
fn a_node_does_not_serve_until_it_knows_the_state_of_every_peer() {
    let mut world = World::new(1, &Plan { nodes: 4, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 1, "at the start");
    world.kill(1);
    world.kill(SILENT);
    world.start(1, true);
    let generation = world.nodes[SILENT].generation + 1;
    let silent =
        LivenessNotice { node: id(SILENT), generation, incarnation: 0, cause: Cause::Itself };
    send_event(&mut world, &MemberEvent::Alive(silent));

    let from = world.now_ms();
    while world.now_ms() < from + 20_000 {
        world.step();
        assert_eq!(node_state(&world), NodeState::Joining);
    }
    send_event(&mut world, &MemberEvent::Down(silent));
    wait_until_settled(&mut world, 1, "once the silent node is down");
    assert_eq!(node_state(&world), NodeState::Serving);
}

fn value(world: &mut World, node: usize, key: &str) -> String {
    let text = ask(world, &mut Client::new(node), &format!("get {key}\r\n"));
    text.lines().nth(1).unwrap_or("none").to_owned()
}

fn set(world: &mut World, node: usize, key: &str, value: &str) {
    let request = format!("set {key} 0 0 {}\r\n{value}\r\n", value.len());
    assert_eq!(ask(world, &mut Client::new(node), &request), "STORED\r\n");
}

/// A node that finds no peers starts a cluster of its own, and joins the older cluster once it
/// hears of it. Only the keys that it has written alone miss afterwards.
#[test]
#[ignore = "full suite"]
fn a_standalone_node_joins_an_older_cluster() {
    for seed in 1..5 {
        let mut world = World::new(seed, &Plan::DEFAULT);
        wait_until_settled(&mut world, seed, "at the start");
        let keys: Vec<String> = (0..12).map(|key| format!("key-{key}")).collect();
        for key in &keys {
            set(&mut world, 0, key, "old");
        }
        world.kill(1);
        world.partition(|node| node == 1);
        world.start(1, false);
        let started = world.now_ms();
        while node_state(&world) != NodeState::Serving {
            world.step();
            assert!(world.now_ms() < started + 10_000, "seed {seed}: it should serve alone");
        }
        for key in &keys {
            assert_eq!(value(&mut world, 1, key), "none", "it should start empty");
        }
        set(&mut world, 1, "key-0", "alone");
        set(&mut world, 1, "key-1", "alone");
        // By now the others consider the node down.
        (0..5000).for_each(|_| world.step());
        set(&mut world, 2, "key-1", "newer");

        world.heal();
        let healed = world.now_ms();
        while node_state(&world) != NodeState::Joining {
            world.step();
            assert!(world.now_ms() < healed + 10_000, "seed {seed}: it does not join");
        }
        while node_state(&world) != NodeState::Serving {
            world.step();
            for node in [0, 2] {
                let others = world.nodes[node].up.as_ref().unwrap().controller.info().state;
                assert_eq!(
                    others,
                    NodeState::Serving,
                    "seed {seed}: the older cluster should keep serving"
                );
                assert_eq!(value(&mut world, node, "key-5"), "old", "seed {seed}");
            }
            assert!(world.now_ms() < healed + 20_000, "seed {seed}: it does not serve");
        }
        // The others may read the older value until they have the node's journal.
        wait_until_settled(&mut world, seed, "at the end");
        for node in 0..3 {
            let read: Vec<String> = keys.iter().map(|key| value(&mut world, node, key)).collect();
            assert_eq!(read[..2], ["none", "none"], "seed {seed}, node {node}");
            assert!(
                read[2..].iter().all(|value| value == "old"),
                "seed {seed}, node {node}: {read:?}"
            );
        }
    }
}

/// Starts three nodes with `--join`, after `cut_off` has cut node 1 off from the others. Those form
/// a cluster; node 1 serves only once the network heals.
fn check_only_two_of_three_start(cut_off: impl Fn(&mut World)) {
    for seed in 1..5 {
        let mut world = World::new(seed, &Plan::DEFAULT);
        (0..3).for_each(|node| world.kill(node));
        cut_off(&mut world);
        (0..3).for_each(|node| world.start(node, true));
        let started = world.now_ms();
        let serves = |world: &World, node: usize| {
            let up = world.nodes[node].up.as_ref().unwrap();
            up.controller.info().state == NodeState::Serving
        };
        while world.now_ms() < started + 60_000 {
            world.step();
            assert!(!serves(&world, 1), "seed {seed}: the isolated node must not serve");
        }
        assert!(serves(&world, 0) && serves(&world, 2), "seed {seed}: the majority should serve");
        set(&mut world, 0, "key", "value");
        world.heal();
        if world.nodes[1].incompatibility.take().is_some() {
            world.kill(1);
            world.start(1, true);
        }
        wait_until_settled(&mut world, seed, "once all see each other");
        assert_eq!(value(&mut world, 1, "key"), "value", "seed {seed}");
    }
}

/// Nodes that were all started with `--join` form a cluster by themselves. A node that reaches only
/// a minority of them does not start to serve.
#[test]
#[ignore = "full suite"]
fn a_node_waits_for_unreachable_seeds() {
    check_only_two_of_three_start(|world| world.partition(|node| node == 1));
}

/// A firewall lets gossip through but blocks links. The node behind it must not start a cluster of
/// its own.
#[test]
#[ignore = "full suite"]
fn a_firewalled_node_does_not_start_its_own_cluster() {
    check_only_two_of_three_start(|world| {
        world.cut_links(1, 0);
        world.cut_links(1, 2);
    });
}

/// One of three nodes has another ring layout.
#[test]
#[ignore = "full suite"]
fn a_majority_with_matching_settings_starts_the_cluster() {
    check_only_two_of_three_start(|world| {
        world.nodes[1].incompatibility = Some(Incompatibility::Slots);
    });
}

#[test]
fn the_last_survivor_keeps_its_items_when_it_meets_an_empty_cluster() {
    let mut world =
        World::new(1, &Plan { nodes: 3, copies: 3, grace_ms: 900_000, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 1, "at the start");
    set(&mut world, 0, "key", "kept");
    world.kill(1);
    world.kill(2);
    advance(&mut world, 8000);
    world.stall(0, 5000);
    world.partition(|node| node == 1);
    advance(&mut world, 15_000);
    world.start(1, false);
    wait_until(&mut world, "a second cluster", |world| node_state(world) == NodeState::Serving);

    world.heal();
    for _ in 0..15_000 {
        world.step();
        let survivor = world.nodes[0].up.as_ref().unwrap();
        assert_eq!(survivor.controller.info().state, NodeState::Serving);
    }
    assert_eq!([0, 1].map(|node| value(&mut world, node, "key")), ["kept"; 2]);
}

/// Most of them drain, so the last one has nearly all items.
#[test]
#[ignore = "full suite"]
fn nodes_that_were_stopped_one_at_a_time_come_back_with_all_items() {
    let requests = |request: fn(usize) -> String| (0..300).map(request).collect::<String>();
    for (seed, copies, order, pause_ms) in [
        (1, 2, [0, 1, 2, 3, 4], 0),
        (2, 2, [4, 3, 2, 0, 1], 0),
        (3, 1, [0, 1, 2, 3, 4], 0),
        (4, 2, [0, 1, 2, 3, 4], 8000),
    ] {
        let mut world = World::new(seed, &Plan { nodes: 5, copies, ..Plan::DEFAULT });
        wait_until_settled(&mut world, seed, "at the start");
        ask(&mut world, &mut Client::new(0), &requests(|key| format!("ms {key} 0\r\n\r\n")));
        for node in order {
            world.stop(node);
            wait_until(&mut world, "the stop", |world| !world.is_up(node));
        }
        for node in order {
            world.start_warm(node);
            advance(&mut world, pause_ms);
        }
        wait_until_settled(&mut world, seed, "after the restart");
        let answer = ask(&mut world, &mut Client::new(0), &requests(|key| format!("mg {key}\r\n")));
        assert_eq!(answer.matches("HD").count(), 300, "seed {seed}");
    }
}

#[test]
fn a_standalone_node_serves_at_once_and_keeps_its_items_when_it_is_joined() {
    let is_standalone = |world: &World| world.nodes[0].up.as_ref().unwrap().is_standalone();
    let mut world = World::new(1, &Plan { nodes: 1, ..Plan::DEFAULT });
    assert_eq!(ask(&mut world, &mut Client::new(0), "set k 0 0 1\r\nv\r\n"), "STORED\r\n");
    assert_eq!(world.now_ms(), 0);
    wait_until_settled(&mut world, 1, "at the start");
    assert!(is_standalone(&world));

    world.add_node();
    wait_until_settled(&mut world, 1, "after the join");
    assert!(!is_standalone(&world));
    assert_eq!(ask(&mut world, &mut Client::new(1), "get k\r\n"), "VALUE k 0 1\r\nv\r\nEND\r\n");
}
