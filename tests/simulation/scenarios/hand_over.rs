//! While a ring change hands slots over, their keys have no executor. That stays short, even if a
//! node dies, stalls or is heard of late.

use crate::harness::client::Client;
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::{World, id};
use crate::scenarios::stuck_ring_change::coordinator;
use ringcached_cluster::{Cause, LivenessNotice, MemberEvent, RingPhase};
use ringcached_control::BRIEF_PAUSE;
use ringcached_control::FailoverMode;
use ringcached_ring::NodeId;

/// A node returns to the old owners once the coordinator has noticed the timeout and its message
/// has arrived.
const ROLLBACK_MS: u64 = BRIEF_PAUSE.as_millis() as u64 + 50;

/// How long each node has been in the `hand_over` phase without interruption.
#[derive(Default)]
struct Phases {
    since_ms: Vec<Option<u64>>,
    longest_ms: u64,
    count: usize,
}

impl Phases {
    /// Advances the clock by a millisecond and records the phases of all nodes except `stalled`.
    fn step(&mut self, world: &mut World, stalled: Option<usize>) {
        world.step();
        self.since_ms.resize(world.nodes.len(), None);
        for (number, since_ms) in self.since_ms.iter_mut().enumerate() {
            if world.nodes[number].phase != Some(RingPhase::HandOver) || stalled == Some(number) {
                *since_ms = None;
                continue;
            }
            if since_ms.is_none() {
                self.count += 1;
            }
            let since_ms = *since_ms.get_or_insert(world.now_ms());
            self.longest_ms = self.longest_ms.max(world.now_ms() - since_ms);
        }
    }

    fn step_until(
        &mut self,
        world: &mut World,
        stalled: Option<usize>,
        is_done: impl Fn(&World) -> bool,
    ) {
        let from = world.now_ms();
        while !is_done(world) {
            self.step(world, stalled);
            assert!(world.now_ms() < from + 60_000, "{}", world.describe());
        }
    }

    fn check(&self, seed: u64, what: &str) {
        assert!(self.count > 0, "seed {seed}: nothing was handed over");
        let longest_ms = self.longest_ms;
        assert!(longest_ms <= ROLLBACK_MS, "seed {seed}, {what}: no executor for {longest_ms} ms");
    }
}

fn is_at_hand_over(world: &World) -> bool {
    world.nodes.iter().any(|node| node.phase == Some(RingPhase::HandOver))
}

fn three_nodes(seed: u64) -> World {
    let mut world = World::new(seed, &Plan::DEFAULT);
    wait_until_settled(&mut world, seed, "at the start");
    world
}

#[test]
#[ignore = "full suite"]
fn replacing_a_node_keeps_hand_overs_short() {
    for seed in 0..8 {
        let mut world = three_nodes(seed);
        let mut phases = Phases::default();
        let leaver = seed as usize % 3;
        world.drain(leaver);
        phases.step_until(&mut world, None, |world| world.nodes[leaver].up.is_none());
        world.add_node();
        phases
            .step_until(&mut world, None, |world| world.nodes[3].phase == Some(RingPhase::Settled));
        phases.step_until(&mut world, None, World::is_settled);
        phases.check(seed, "a replacement");
    }
}

/// During the hand-over, all nodes hear of a node that was gone before they started.
#[test]
fn late_news_of_a_departure_does_not_delay_a_hand_over() {
    for seed in 0..4 {
        let mut world = three_nodes(seed);
        let mut phases = Phases::default();
        world.add_node();
        phases.step_until(&mut world, None, is_at_hand_over);
        let node = NodeId::from_name("gone");
        let cause = Cause::ReportedBy(id(0));
        let notice = LivenessNotice { node, generation: 1, incarnation: 0, cause };
        for number in 0..4 {
            let now = world.now_at(number);
            let controller = &mut world.nodes[number].up.as_mut().unwrap().controller;
            controller.handle_event(&MemberEvent::Alive(notice), now).unwrap();
            controller.handle_event(&MemberEvent::Down(notice), now).unwrap();
        }
        let started = world.now_ms();
        phases.step_until(&mut world, None, |world| {
            world.nodes.iter().all(|node| node.phase == Some(RingPhase::Settled))
        });
        phases.check(seed, "a departure");
        assert!(world.now_ms() < started + 1000, "seed {seed}: the ring change should not wait");
    }
}

/// Each new owner exchanges several messages with all other nodes, and one message in twenty is up to 30 ms late.
#[test]
#[ignore = "full suite"]
fn nodes_that_join_together_need_no_second_hand_over() {
    for seed in 0..8 {
        let mut world = three_nodes(seed);
        let leader = coordinator(&world);
        (0..9).for_each(|_| world.add_node());
        let mut phases = Phases::default();
        let mut last_phase = None;
        let deadline_ms = world.now_ms() + 60_000;
        while !world.is_settled() {
            phases.step(&mut world, None);
            let phase = world.nodes[leader].phase;
            let step = (std::mem::replace(&mut last_phase, phase), phase);
            assert_ne!(step, (Some(RingPhase::HandOver), Some(RingPhase::Write)), "seed {seed}");
            assert!(world.now_ms() < deadline_ms, "{}", world.describe());
        }
        assert!((1..200).contains(&phases.longest_ms), "seed {seed}: {} ms", phases.longest_ms);
    }
}

fn slots_compared(world: &World) -> Vec<u64> {
    let running = world.nodes.iter().filter_map(|node| node.up.as_ref());
    running.map(|up| up.parts.repairs.sync_counters.counts().slots_compared).collect()
}

#[test]
fn a_late_hand_over_does_not_repeat_the_fill() {
    const KEYS: usize = 100;
    // A node that was fenced would compare slots when it returns.
    let mut world = World::new(1, &Plan { failover: FailoverMode::Gossip, ..Plan::DEFAULT });
    wait_until_settled(&mut world, 1, "at the start");
    for key in 0..KEYS {
        let set = format!("set key-{key} 0 0 1\r\nx\r\n");
        assert_eq!(ask(&mut world, &mut Client::new(0), &set), "STORED\r\n");
    }
    let leader = coordinator(&world);
    let reach = |world: &mut World, phase: RingPhase| {
        Phases::default().step_until(world, None, |world| world.nodes[leader].phase == Some(phase));
    };
    let before_fill = slots_compared(&world);
    world.add_node();
    reach(&mut world, RingPhase::HandOver);
    let after_fill = slots_compared(&world);
    assert_ne!(after_fill[..3], before_fill[..]);

    world.stall((leader + 1) % 3, 2 * ROLLBACK_MS);
    reach(&mut world, RingPhase::Write);
    reach(&mut world, RingPhase::HandOver);
    assert_eq!(slots_compared(&world), after_fill);

    wait_until_settled(&mut world, 1, "at the end");
    assert_eq!(world.replica_differences(), Vec::<String>::new());
    for key in 0..KEYS {
        let answer = ask(&mut world, &mut Client::new(3), &format!("get key-{key}\r\n"));
        assert_eq!(answer, format!("VALUE key-{key} 0 1\r\nx\r\nEND\r\n"));
    }
}

/// The old owners continue at once, and the ring change completes when all nodes answer again.
#[test]
#[ignore = "full suite"]
fn a_stalled_node_does_not_prolong_a_hand_over() {
    for seed in 0..4 {
        for after in 1..4 {
            let mut world = three_nodes(seed);
            let mut phases = Phases::default();
            let coordinator_node = coordinator(&world);
            let stalled = (coordinator_node + after) % 4;
            world.add_node();
            phases.step_until(&mut world, None, |world| {
                world.nodes[coordinator_node].phase == Some(RingPhase::HandOver)
            });
            world.stall(stalled, 900);
            let until = world.now_ms() + 900;
            phases.step_until(&mut world, Some(stalled), |world| world.now_ms() >= until);
            let has_joined = |world: &World| world.nodes[3].phase == Some(RingPhase::Settled);
            phases.step_until(&mut world, None, has_joined);
            wait_until_settled(&mut world, seed, "at the end");
            phases.check(seed, &format!("node-{stalled} stalls"));
        }
    }
}

/// The coordinator has heard from the new owner in this phase, so it can't tell the stall from a late message.
#[test]
#[ignore = "full suite"]
fn a_node_that_stalls_in_the_middle_of_a_hand_over_pauses_it_for_less_than_a_failover() {
    let mut world = three_nodes(0);
    world.has_delay_spikes = false;
    let leader = coordinator(&world);
    let mut phases = Phases::default();
    world.add_node();
    phases.step_until(&mut world, None, |world| world.nodes[3].phase == Some(RingPhase::HandOver));
    // The new owner can't finish without this node, and tells the coordinator that it needs more time.
    let other = (leader + 1) % 3;
    world.set_cuts(&[(other, 3)].into());
    let stalls_at_ms = world.now_ms() + 20;
    phases.step_until(&mut world, None, |world| world.now_ms() >= stalls_at_ms);
    world.stall(3, 900);
    phases.step_until(&mut world, Some(3), |world| world.now_ms() >= stalls_at_ms + 400);
    assert!((ROLLBACK_MS..250).contains(&phases.longest_ms), "{} ms", phases.longest_ms);

    world.heal();
    wait_until_settled(&mut world, 0, "at the end");
}

/// The node never hears of the commit, so it goes on serving slots that the others have taken from it.
#[test]
fn a_node_that_is_cut_off_as_a_change_commits_passes_on_its_later_writes() {
    const KEYS: usize = 200;
    let mut world = three_nodes(0);
    let sets = (0..KEYS).map(|key| format!("ms {key} 3\r\nold\r\n")).collect::<Vec<_>>().concat();
    ask(&mut world, &mut Client::new(0), &sets);
    let leader = coordinator(&world);
    let victim = (leader + 1) % 3;
    world.add_node();
    wait_until(&mut world, "the commit", |world| {
        world.nodes[leader].phase == Some(RingPhase::Commit)
    });
    world.partition(|node| node == victim);
    assert_eq!(world.nodes[victim].phase, Some(RingPhase::HandOver));
    advance(&mut world, 8000);

    let mut client = Client::new(victim);
    let has_value = |world: &mut World, client: &mut Client, key: usize, value: &str| {
        ask(world, client, &format!("mg {key} v\r\n")).contains(value)
    };
    let owned: Vec<_> =
        (0..KEYS).filter(|&key| has_value(&mut world, &mut client, key, "old")).collect();
    assert!(owned.len() > KEYS / 2);
    for key in &owned {
        assert_eq!(ask(&mut world, &mut client, &format!("ms {key} 3\r\nnew\r\n")), "HD\r\n");
    }

    world.heal();
    advance(&mut world, 5000);
    wait_until_settled(&mut world, 0, "after the heal");
    let mut client = Client::new(leader);
    let lost = owned.iter().filter(|&&key| !has_value(&mut world, &mut client, key, "new"));
    assert_eq!(lost.count(), 0);
}
