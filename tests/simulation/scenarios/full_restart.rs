//! All nodes stop together, and come back with their warm files.
//!
//! The clusters have grown one node at a time, so a ring that is founded anew would have other owners.

use crate::harness::client::Client;
use crate::harness::conditions::Conditions;
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::{World, id};
use ringcached_cluster::{ReadFrom, RingPhase};

/// Enough for a key in nearly every slot.
const KEYS: usize = 800;

/// Nodes that serve before the restart. Two more have yet to start.
const MEMBERS: usize = 5;

/// Longer than nodes wait for their seeds before they found a cluster.
const LONG_PAUSE_MS: u64 = 4000;

/// What the ring is doing when the nodes are told to stop.
#[derive(Clone, Copy, Debug)]
enum Activity {
    Idle,
    Join(RingPhase),
    Drain(RingPhase),
}

/// A node without a warm file that starts before all others.
#[derive(Clone, Copy, Debug)]
enum EmptyNode {
    None,
    /// It waits for its seeds.
    Waits,
    /// It has no seeds, so it founds a cluster.
    Founds,
}

#[derive(Clone, Copy, Debug)]
struct Restart {
    /// It also decides the order in which nodes start, and whether the empty one has the least ID.
    seed: u64,
    zones: usize,
    copies: u8,
    /// The operator configures this many copies while the nodes are down.
    new_copies: Option<u8>,
    activity: Activity,
    empty_node: EmptyNode,
    /// The time between the starts of two nodes.
    pause_ms: u64,
}

const PLAIN: Restart = Restart {
    seed: 0,
    zones: 1,
    copies: 2,
    new_copies: None,
    activity: Activity::Idle,
    empty_node: EmptyNode::None,
    pause_ms: 0,
};

impl Restart {
    fn lost_items(self) -> usize {
        let Self { seed, zones, copies, .. } = self;
        let plan = Plan { nodes: MEMBERS + 2, zones, copies, ..Plan::DEFAULT };
        let mut nodes: Vec<usize> = (0..plan.nodes).collect();
        nodes.sort_by_key(|&node| id(node));
        let empty = nodes.remove(if seed.is_multiple_of(2) { 0 } else { MEMBERS });
        let mut world = World::without_nodes(seed, &plan);
        shuffle(&mut world, &mut nodes);
        world.grow(&nodes[..MEMBERS]);
        let stored = ask_for_each_key(&mut world, nodes[0], |key| format!("ms {key} 0\r\n\r\n"));
        assert_eq!(stored, KEYS);

        match self.activity {
            Activity::Idle => nodes.truncate(MEMBERS),
            Activity::Join(phase) => {
                world.start(nodes[MEMBERS], true);
                wait_for_phase(&mut world, phase);
            }
            Activity::Drain(phase) => {
                nodes.truncate(MEMBERS);
                world.drain(nodes[seed as usize % MEMBERS]);
                wait_for_phase(&mut world, phase);
            }
        }
        for &node in &nodes {
            world.stop_warm(node);
        }
        wait_until(&mut world, "the stop", |world| nodes.iter().all(|&node| !world.is_up(node)));
        advance(&mut world, 100);
        world.change_copies(self.new_copies.unwrap_or(copies));

        shuffle(&mut world, &mut nodes);
        self.start_all(&mut world, empty, &nodes);
        KEYS - ask_for_each_key(&mut world, nodes[0], |key| format!("mg {key}\r\n"))
    }

    fn start_all(self, world: &mut World, empty: usize, warm: &[usize]) {
        match self.empty_node {
            EmptyNode::None => {}
            EmptyNode::Waits => world.start(empty, true),
            EmptyNode::Founds => world.grow(&[empty]),
        }
        for &node in warm {
            advance(world, self.pause_ms);
            world.start_warm(node);
        }
        wait_until_settled(world, self.seed, "after the restart");
        wait_until(world, "a balanced ring", |world| {
            let mut up = world.nodes.iter().flat_map(|node| &node.up);
            up.all(|up| up.controller.ring_to_save().is_some_and(|ring| ring.is_balanced()))
        });
        wait_until_settled(world, self.seed, "at the end");
    }
}

/// Returns how many of the requests have succeeded.
fn ask_for_each_key(world: &mut World, node: usize, request: fn(usize) -> String) -> usize {
    let requests: String = (0..KEYS).map(request).collect();
    ask(world, &mut Client::new(node), &requests).matches("HD").count()
}

fn shuffle(world: &mut World, nodes: &mut [usize]) {
    for last in 1..nodes.len() {
        nodes.swap(last, world.random.below(last + 1));
    }
}

/// Waits until the first node is in this phase of a change. The others are still in the one before.
fn wait_for_phase(world: &mut World, phase: RingPhase) {
    let is_in = |world: &World, phase| world.nodes.iter().any(|node| node.phase == Some(phase));
    if phase == RingPhase::Settled {
        wait_for_phase(world, RingPhase::Commit);
        wait_until(world, "the hand-over's end", |world| !is_in(world, RingPhase::HandOver));
    }
    wait_until(world, "the phase", |world| is_in(world, phase));
}

fn assert_nothing_lost(restarts: impl IntoIterator<Item = Restart>) {
    let losses = restarts.into_iter().filter_map(|restart| {
        let lost = restart.lost_items();
        (lost > 0).then(|| format!("{lost} items are lost in {restart:?}"))
    });
    let losses: Vec<String> = losses.collect();
    assert!(losses.is_empty(), "{}", losses.join("\n"));
}

/// The restart with and without zones and pauses, in several orders.
fn variations(restart: Restart) -> impl Iterator<Item = Restart> {
    let shapes = [(1, 2), (3, 2), (2, 3), (1, 1)].into_iter();
    let shapes =
        shapes.flat_map(|shape| [0, 0, LONG_PAUSE_MS, LONG_PAUSE_MS].map(|ms| (shape, ms)));
    let first_seed = 16 * crate::seeds().start;
    (first_seed..).zip(shapes).map(move |(seed, ((zones, copies), pause_ms))| Restart {
        seed,
        zones,
        copies,
        pause_ms,
        ..restart
    })
}

fn in_each_phase(activity: fn(RingPhase) -> Activity) -> impl Iterator<Item = Restart> {
    let restarts = RingPhase::ALL.map(|phase| Restart { activity: activity(phase), ..PLAIN });
    let empty_nodes = [EmptyNode::None, EmptyNode::Waits, EmptyNode::Founds].into_iter().cycle();
    let restarts = restarts.into_iter().flat_map(variations).zip(empty_nodes);
    restarts.map(|(restart, empty_node)| Restart { empty_node, ..restart })
}

#[test]
fn a_grown_cluster_restarts_with_all_items_beside_an_empty_node() {
    assert_nothing_lost([Restart { zones: 3, empty_node: EmptyNode::Waits, ..PLAIN }]);
}

#[test]
fn a_cluster_that_stops_during_a_join_restarts_with_all_items() {
    assert_nothing_lost([Restart { activity: Activity::Join(RingPhase::Commit), ..PLAIN }]);
}

#[test]
#[ignore = "full suite"]
fn nodes_may_start_in_any_order() {
    assert_nothing_lost(variations(PLAIN));
}

#[test]
#[ignore = "full suite"]
fn nodes_may_start_with_another_number_of_copies() {
    assert_nothing_lost(variations(Restart { new_copies: Some(2), ..PLAIN }));
}

#[test]
#[ignore = "full suite"]
fn an_empty_node_may_start_first() {
    for empty_node in [EmptyNode::Waits, EmptyNode::Founds] {
        assert_nothing_lost(variations(Restart { empty_node, ..PLAIN }));
    }
}

#[test]
#[ignore = "full suite"]
fn nodes_may_stop_in_any_phase_of_a_join() {
    assert_nothing_lost(in_each_phase(Activity::Join));
}

#[test]
#[ignore = "full suite"]
fn nodes_may_stop_in_any_phase_of_a_drain() {
    assert_nothing_lost(in_each_phase(Activity::Drain));
}

/// One node is late, so the others still hide their items when the drained node joins them.
#[test]
#[ignore = "full suite"]
fn a_drained_node_takes_no_slots_back_from_nodes_in_quarantine() {
    let activity = Activity::Drain(RingPhase::Commit);
    let pause_ms = LONG_PAUSE_MS;
    assert_nothing_lost([Restart { seed: 2_998_382, copies: 1, activity, pause_ms, ..PLAIN }]);
}

/// The keys that hit at their primaries. A hedged read may miss at a replica that has evicted the item, so
/// such a reading is repeated.
fn hits_of_first(world: &mut World, keys: usize) -> Vec<usize> {
    let hedged = |world: &World| {
        world.nodes[0].up.as_ref().unwrap().parts.telemetry.stats.sums().reads_hedged
    };
    let requests = (0..keys).map(|key| format!("mg {key} u\r\n")).collect::<Vec<_>>().concat();
    for _ in 0..10 {
        let before = hedged(world);
        let answer = ask(world, &mut Client::new(0), &requests);
        if hedged(world) == before {
            let hits = (0..).zip(answer.lines()).filter(|&(_, line)| line == "HD");
            return hits.map(|(key, _)| key).collect();
        }
    }
    panic!("every reading was hedged");
}

/// Fills five nodes, stops them one after another, and starts them again, the last one `late_ms` after the
/// others. Returns the keys that have hit before, and those that hit afterwards.
fn hits_around_a_slow_stop(seed: u64, pause_ms: u64, late_ms: u64) -> [Vec<usize>; 2] {
    const FILLER_KEYS: usize = 1200;
    // Otherwise a key that its primary has evicted would hit whenever the client's node may read its own replica.
    let read_from = ReadFrom::Primary;
    let conditions = Conditions::Full;
    let plan = Plan { nodes: MEMBERS, conditions, read_from, grace_ms: 15_000, ..Plan::DEFAULT };
    let mut world = World::new(seed, &plan);
    wait_until_settled(&mut world, seed, "at the start");
    for key in 0..FILLER_KEYS {
        ask(&mut world, &mut Client::new(0), &format!("ms {key} 7000\r\n{:7000}\r\n", ""));
    }
    let before = hits_of_first(&mut world, FILLER_KEYS);
    let mut nodes: Vec<usize> = (0..MEMBERS).collect();
    shuffle(&mut world, &mut nodes);
    for &node in &nodes {
        world.stop_warm(node);
        wait_until(&mut world, "the stop", |world| !world.is_up(node));
        advance(&mut world, pause_ms);
    }
    shuffle(&mut world, &mut nodes);
    nodes[1..].iter().for_each(|&node| world.start_warm(node));
    advance(&mut world, late_ms);
    world.start_warm(nodes[0]);
    wait_until_settled(&mut world, seed, "after the restart");
    [before, hits_of_first(&mut world, FILLER_KEYS)]
}

fn assert_a_slow_stop_loses_nothing(seed: u64, pause_ms: u64, late_ms: u64) {
    let [before, after] = hits_around_a_slow_stop(seed, pause_ms, late_ms);
    let lost = before.iter().filter(|key| !after.contains(key)).count();
    assert!(before.len() > 1000 && lost == 0, "{lost} of {} are lost", before.len());
}

#[test]
#[ignore = "full suite"]
fn full_nodes_may_stop_one_after_another() {
    assert_a_slow_stop_loses_nothing(0, 500, 0);
}

/// The longest pause outlasts the grace period, and all of them together outlast the journals.
#[test]
#[ignore = "full suite"]
fn full_nodes_may_stop_at_any_pace() {
    for (seed, pause_ms) in (crate::seeds().start..).zip([0, 3000, 20_000, 200_000]) {
        assert_a_slow_stop_loses_nothing(seed, pause_ms, 0);
    }
}

#[test]
#[ignore = "full suite"]
fn a_full_node_may_start_long_after_the_others() {
    for seed in (crate::seeds().start..).take(5) {
        assert_a_slow_stop_loses_nothing(seed, 500, 12_000);
    }
}

/// It has gone on alone, so its ring is not the one with which the others begin again.
#[test]
#[ignore = "full suite"]
fn a_late_node_passes_on_what_was_written_after_the_others_had_stopped() {
    let mut world = World::new(0, &Plan { nodes: MEMBERS, grace_ms: 15_000, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 0, "at the start");
    let set: fn(usize) -> String = |key| format!("ms {key} 0\r\n\r\n");
    ask_for_each_key(&mut world, 0, |key| format!("ms old-{key} 0\r\n\r\n"));
    (1..MEMBERS).for_each(|node| world.stop_warm(node));
    advance(&mut world, 5000);
    ask_for_each_key(&mut world, 0, set);
    advance(&mut world, 20_000);
    assert_eq!(ask_for_each_key(&mut world, 0, set), KEYS);
    world.stop_warm(0);
    wait_until(&mut world, "the stop", |world| !world.is_up(0));
    (1..MEMBERS).for_each(|node| world.start_warm(node));
    advance(&mut world, 8000);
    world.start_warm(0);
    wait_until_settled(&mut world, 0, "after the restart");
    assert_eq!(ask_for_each_key(&mut world, 1, |key| format!("mg {key}\r\n")), KEYS);
}

#[test]
#[ignore = "full suite"]
fn a_node_with_a_warm_file_loses_its_keys_once_the_cache_is_written_to() {
    let owners = |world: &World| {
        world.nodes[0].up.as_ref().unwrap().controller.ring_to_save().unwrap().nodes().len()
    };
    let mut world = World::new(0, &Plan { grace_ms: 1000, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 0, "at the start");
    world.stop_warm(2);
    advance(&mut world, 5000);
    assert_eq!(owners(&world), 3);
    assert_eq!(ask_for_each_key(&mut world, 0, |key| format!("ms {key} 0\r\n\r\n")), KEYS);
    wait_until(&mut world, "its removal", |world| owners(world) == 2);
}
