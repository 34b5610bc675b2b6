//! Nodes that were taken off the ring get their slots back when they return, so that their items
//! needn't move.

use crate::harness::client::Client;
use crate::harness::conditions::Conditions;
use crate::harness::run::{Plan, ask, wait_until, wait_until_settled};
use crate::harness::world::{World, id};
use ringcached_cluster::RingPhase;

const NODES: usize = 6;

/// How many of its slots a node gets back, at least. Without its former ring, it would be about a third.
const PERCENT_BACK_ALONE: usize = 97;

/// Several nodes may return in separate changes, each of which has to balance the ring.
const PERCENT_BACK_TOGETHER: usize = 75;

fn grown_cluster(seed: u64, zones: usize) -> World {
    let plan = Plan { nodes: NODES, zones, grace_ms: 3000, ..Plan::DEFAULT };
    let mut world = World::without_nodes(seed, &plan);
    world.grow(&(0..NODES).collect::<Vec<_>>());
    // A node without items has no use for its former slots.
    let items = (0..100).map(|key| format!("ms {key} 0\r\n\r\n")).collect::<Vec<_>>().concat();
    ask(&mut world, &mut Client::new(0), &items);
    world
}

/// The slots of a node, as `observer` sees them.
fn slots_of(world: &World, node: usize, observer: usize) -> Vec<u32> {
    world.nodes[observer].up.as_ref().unwrap().parts.view.load().slots_of(id(node))
}

/// Takes nodes away until they are off the ring, and brings them back.
fn check_return(
    world: &mut World,
    away: &[usize],
    leave: impl FnOnce(&mut World),
    come_back: impl FnOnce(&mut World),
) {
    let observer = (0..NODES).find(|node| !away.contains(node)).unwrap();
    let slots = |world: &World| -> Vec<Vec<u32>> {
        away.iter().map(|&node| slots_of(world, node, observer)).collect()
    };
    let before = slots(world);
    leave(world);
    wait_until(world, "the removal", |world| slots(world).iter().all(Vec::is_empty));
    come_back(world);
    wait_until(world, "the return", |world| !slots(world).iter().any(Vec::is_empty));
    wait_until_settled(world, 0, "after the return");
    let percent = if away.len() == 1 { PERCENT_BACK_ALONE } else { PERCENT_BACK_TOGETHER };
    for ((node, before), after) in away.iter().zip(before).zip(slots(world)) {
        let back = before.iter().filter(|slot| after.contains(slot)).count();
        let all = before.len();
        assert!(100 * back >= percent * all, "node-{node} of {away:?}: {back} of {all}");
    }
}

fn check_warm_restart(world: &mut World, node: usize) {
    let stop = |world: &mut World| {
        world.stop_warm(node);
        wait_until(world, "the stop", |world| !world.is_up(node));
        // Its slots stay for as long as nothing is written.
        let sets = (0..200).map(|key| format!("ms {key} 0\r\n\r\n")).collect::<Vec<_>>().concat();
        ask(world, &mut Client::new((node + 1) % NODES), &sets);
    };
    check_return(world, &[node], stop, |world| world.start_warm(node));
}

fn check_partition(world: &mut World, minority: &[usize]) {
    let heal = |world: &mut World| {
        wait_until(world, "the minority's own ring", |world| {
            let mut others = (0..NODES).filter(|node| !minority.contains(node));
            others.all(|node| slots_of(world, node, minority[0]).is_empty())
        });
        world.heal();
    };
    check_return(world, minority, |world| world.partition(|node| minority.contains(&node)), heal);
}

#[test]
fn a_node_that_restarts_after_the_grace_period_gets_its_slots_back() {
    check_warm_restart(&mut grown_cluster(0, 1), 2);
}

#[test]
fn the_minority_of_a_healed_partition_gets_its_slots_back() {
    check_partition(&mut grown_cluster(0, 1), &[1, 3]);
}

#[test]
#[ignore = "full suite"]
fn each_node_gets_its_slots_back_in_turn() {
    for (seed, zones) in [(1, 1), (2, 2), (3, 3)] {
        let mut world = grown_cluster(seed, zones);
        for node in 0..NODES {
            check_warm_restart(&mut world, node);
            check_partition(&mut world, &[node]);
            check_partition(&mut world, &[node, (node + 3) % NODES]);
        }
    }
}

/// Keeps a node busy with writes that expire soon, so that all slots have just forgotten something.
fn write_until(world: &mut World, node: usize, what: &str, condition: impl Fn(&World) -> bool) {
    let mut client = Client::new(node);
    let limit_ms = world.now_ms() + 120_000;
    while !condition(world) {
        assert!(world.now_ms() < limit_ms, "waited in vain for {what}");
        if client.is_busy() {
            client.poll(world);
        } else if world.now_ms().is_multiple_of(10) {
            let key = world.random.below(2000);
            client.begin(world, &format!("ms busy-{key} 0 T1\r\n\r\n"));
        }
        world.step();
    }
}

/// The untouched items that are lost if a partition heals this long after the removal of its minority has
/// reached a phase.
fn lost_in_heal(seed: u64, phase: RingPhase, after_ms: u64) -> usize {
    const KEYS: usize = 2000;
    let plan = Plan { nodes: 5, grace_ms: 3000, conditions: Conditions::Expiring, ..Plan::DEFAULT };
    let mut world = World::new(seed, &plan);
    wait_until_settled(&mut world, seed, "at the start");
    let ask_all = |world: &mut World, request: fn(usize) -> String| {
        let requests: String = (0..KEYS).map(request).collect();
        ask(world, &mut Client::new(0), &requests).matches("HD").count()
    };
    assert_eq!(ask_all(&mut world, |key| format!("ms {key} 0\r\n\r\n")), KEYS);
    world.partition(|node| node >= 3);
    write_until(&mut world, 0, "the phase", |world| world.nodes[0].phase == Some(phase));
    let heal_ms = world.now_ms() + after_ms;
    write_until(&mut world, 0, "the heal", |world| world.now_ms() >= heal_ms);
    world.heal();
    // With a newcomer, the minority doesn't get all its former slots back.
    world.add_node();
    write_until(&mut world, 0, "the return", World::is_settled);
    KEYS - ask_all(&mut world, |key| format!("mg {key}\r\n"))
}

#[test]
#[ignore = "full suite"]
fn no_item_is_lost_if_a_minority_returns_while_it_is_being_removed() {
    let mut losses = Vec::new();
    for seed in crate::seeds().take(2) {
        for phase in [RingPhase::Fill, RingPhase::HandOver, RingPhase::Commit] {
            for after_ms in [0, 5, 50] {
                let lost = lost_in_heal(seed, phase, after_ms);
                losses.extend((lost > 0).then_some((seed, phase, after_ms, lost)));
            }
        }
    }
    assert_eq!(losses, []);
}
