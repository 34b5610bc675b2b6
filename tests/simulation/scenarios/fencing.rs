//! What a silent node costs when its watchers can fence it, and what its return costs.

use crate::harness::client::Client;
use crate::harness::conditions::Conditions;
use crate::harness::filler::Filler;
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::{World, id};
use crate::scenarios::hedged_reads::key_owned_by;
use crate::{FIVE, THREE};
use ringcached_cluster::{Cause, LivenessNotice, Member, MemberEvent};
use std::sync::Arc;
use std::time::Duration;

/// The lease, and the takeover after it.
const FAILOVER_MS_MAX: u64 = 260;

/// Longer than a node remembers a delay, or a request for a sync can be under way.
const CALM_MS: u64 = 11_000;

fn calm_world(seed: u64, plan: &Plan) -> World {
    let mut world = World::new(seed, plan);
    world.has_delay_spikes = false;
    wait_until_settled(&mut world, seed, "at the start");
    advance(&mut world, 4000 + seed * 13);
    world
}

/// Returns the answer, and how long it took.
fn timed(world: &mut World, node: usize, request: &str) -> (String, u64) {
    let from_ms = world.now_ms();
    (ask(world, &mut Client::new(node), request), world.now_ms() - from_ms)
}

fn is_live(world: &World, node: usize) -> bool {
    let members = world.nodes[0].up.as_ref().unwrap().controller.members();
    members.find(id(node)).is_some_and(Member::is_live)
}

fn generations(world: &World) -> Vec<u64> {
    let all = world.nodes.iter().flat_map(|node| &node.up);
    all.map(|up| up.controller.info().generation).collect()
}

fn failover_times(world: &World) -> Vec<Duration> {
    let all = world.nodes.iter().flat_map(|node| &node.up);
    all.map(|up| up.node.control.failovers.failover_time()).collect()
}

fn slots_compared(world: &World) -> u64 {
    let all = world.nodes.iter().flat_map(|node| &node.up);
    all.map(|up| up.parts.repairs.sync_counters.counts().slots_compared).sum()
}

#[test]
fn a_write_waits_a_quarter_of_a_second_for_a_frozen_primary_or_replica() {
    for (seed, owners) in [(1, [1, 2]), (2, [2, 1])] {
        let mut world = calm_world(seed, &THREE);
        let key = key_owned_by(&world, owners[0], owners[1]);
        ask(&mut world, &mut Client::new(0), &format!("set {key} 0 0 1\r\n1\r\n"));
        world.stall(1, 1000);
        let (answer, took_ms) = timed(&mut world, 0, &format!("incr {key} 1\r\n"));
        assert_eq!(answer, "2\r\n");
        assert!(took_ms <= FAILOVER_MS_MAX, "{owners:?}: {took_ms} ms");
        wait_until(&mut world, "the thaw", |world| !world.is_stalled(1));
        assert_eq!(timed(&mut world, 1, &format!("mg {key} v\r\n")).0, "VA 1\r\n2\r\n");
    }
}

#[test]
fn the_slow_log_names_the_frozen_primary_and_not_its_successor() {
    let mut world = calm_world(1, &THREE);
    let key = key_owned_by(&world, 1, 2);
    world.stall(1, 1000);
    assert_eq!(timed(&mut world, 0, &format!("set {key} 0 0 1\r\nx\r\n")).0, "STORED\r\n");
    let slow = world.nodes[0].up.as_ref().unwrap().parts.telemetry.stats.slow_log.latest(1);
    assert_eq!(slow[0].waited_for.as_deref(), Some("node-1"));
}

/// A write that arrives late calls no other node. It waits for the end of the old lease, or for the journal.
#[test]
fn the_slow_log_names_the_frozen_owner_at_every_stage_of_the_failover() {
    for owners in [[1, 0], [0, 1], [1, 2]] {
        let mut world = calm_world(1, &THREE);
        let key = key_owned_by(&world, owners[0], owners[1]);
        let stats = Arc::clone(&world.nodes[0].up.as_ref().unwrap().parts.telemetry.stats);
        // With node 2 as an owner, a healthy round trip is a wait too.
        stats.slow_log.set_threshold(if owners.contains(&0) { 1 } else { 10 });
        world.stall(1, 1000);
        let mut clients: Vec<Client> = Vec::new();
        for _ in 0..14 {
            let mut client = Client::new(0);
            assert_eq!(client.begin(&mut world, &format!("set {key} 0 0 1\r\nx\r\n")), None);
            clients.push(client);
            for _ in 0..20 {
                advance(&mut world, 1);
                clients.retain_mut(|client| client.poll(&world).is_none());
            }
        }
        let slow = stats.slow_log.latest(usize::MAX);
        assert!(slow.len() >= 7, "{owners:?}: {slow:?}");
        for request in slow {
            assert_eq!(request.waited_for.as_deref(), Some("node-1"), "{owners:?}: {request:?}");
        }
    }
}

/// It keeps running, so only its own clock can stop it in time.
#[test]
fn a_node_that_is_cut_off_has_stopped_answering_before_the_others_go_on() {
    for seed in 0..3 {
        let mut world = calm_world(seed, &THREE);
        let key = key_owned_by(&world, 1, 2);
        ask(&mut world, &mut Client::new(0), &format!("set {key} 0 0 3\r\nold\r\n"));
        world.partition(|node| node == 1);
        let (answer, took_ms) = timed(&mut world, 0, &format!("set {key} 0 0 3\r\nnew\r\n"));
        assert_eq!(answer, "STORED\r\n");
        assert!(took_ms <= FAILOVER_MS_MAX, "{took_ms} ms");
        assert_eq!(Client::new(1).begin(&mut world, &format!("get {key}\r\n")), None);
    }
}

/// Its watchers keep hearing from it, as they do when a firewall only drops incoming packets.
#[test]
fn a_node_that_can_send_but_not_receive_is_fenced() {
    /// It sends two more renewals before it notices.
    const DEAF_FAILOVER_MS_MAX: u64 = FAILOVER_MS_MAX + 100;
    for (seed, owners) in [(1, [1, 2]), (2, [2, 1]), (3, [1, 3])] {
        let mut world = calm_world(seed, &Plan { nodes: 5, ..THREE });
        let key = key_owned_by(&world, owners[0], owners[1]);
        ask(&mut world, &mut Client::new(0), &format!("set {key} 0 0 3\r\nold\r\n"));
        for other in [0, 2, 3, 4] {
            world.cut(other, 1);
        }
        let (answer, took_ms) = timed(&mut world, 0, &format!("set {key} 0 0 3\r\nnew\r\n"));
        assert_eq!(answer, "STORED\r\n");
        assert!(took_ms <= DEAF_FAILOVER_MS_MAX, "{owners:?}: {took_ms} ms");
        assert_eq!(Client::new(1).begin(&mut world, &format!("get {key}\r\n")), None);
    }
}

#[test]
#[ignore = "full suite"]
fn a_flush_waits_a_quarter_of_a_second_for_a_frozen_node() {
    let mut world = calm_world(3, &FIVE);
    world.stall(3, 1000);
    let (answer, took_ms) = timed(&mut world, 0, "flush_all\r\n");
    assert!(answer == "OK\r\n" && took_ms <= FAILOVER_MS_MAX, "{answer} after {took_ms} ms");
}

#[test]
#[ignore = "full suite"]
fn the_nodes_of_a_lost_zone_are_fenced_together() {
    for seed in 0..4 {
        let mut world = calm_world(seed, &Plan { nodes: 6, zones: 3, ..THREE });
        world.partition(|node| node % 3 == 1);
        advance(&mut world, FAILOVER_MS_MAX);
        let live: Vec<usize> = (1..6).filter(|&node| is_live(&world, node)).collect();
        assert_eq!(live, [2, 3, 5], "seed {seed}");
    }
}

/// As in a rolling restart.
#[test]
#[ignore = "full suite"]
fn a_node_that_is_down_is_replaced_as_a_watcher() {
    for frozen in 1..4 {
        let mut world = calm_world(4, &FIVE);
        let before = generations(&world);
        world.kill(4);
        advance(&mut world, 1000);
        assert_eq!(generations(&world), before[..4], "nobody else is fenced");
        world.stall(frozen, 1000);
        advance(&mut world, FAILOVER_MS_MAX);
        assert!(!is_live(&world, frozen), "node {frozen}");
    }
}

#[test]
fn two_owners_of_a_key_that_pause_together_are_waited_for() {
    let mut world = calm_world(5, &Plan { nodes: 5, ..THREE });
    let key = key_owned_by(&world, 1, 2);
    ask(&mut world, &mut Client::new(0), &format!("set {key} 0 0 1\r\nx\r\n"));
    let before = generations(&world);
    world.stall(1, 700);
    world.stall(2, 700);
    advance(&mut world, 400);
    assert_eq!(timed(&mut world, 0, &format!("mg {key} v\r\n")).0, "VA 1\r\nx\r\n");
    advance(&mut world, 500);
    assert_eq!(generations(&world), before);
}

#[test]
#[ignore = "full suite"]
fn a_cluster_that_is_slow_everywhere_lengthens_its_leases_until_it_recovers() {
    let mut world = calm_world(6, &FIVE);
    let shortest = failover_times(&world);
    // Each pause outlasts the shortest lease, and no two nodes begin theirs together.
    let pause_all = |world: &mut World, rounds: usize| {
        for node in (0..5).cycle().take(5 * rounds) {
            world.stall(node, 300);
            advance(world, 190);
        }
    };
    pause_all(&mut world, 4);
    let before = generations(&world);
    pause_all(&mut world, 15);
    assert_eq!(generations(&world), before, "nobody is fenced");
    assert!(failover_times(&world).iter().all(|time| time.as_millis() >= 600));
    advance(&mut world, CALM_MS);
    assert_eq!(failover_times(&world), shortest);
}

/// Full owners differ in every slot, so a comparison would list all their items.
#[test]
#[ignore = "full suite"]
fn a_full_node_that_was_away_gets_what_it_has_missed_without_a_comparison() {
    for restarts in [false, true] {
        let mut world = calm_world(7, &Plan { conditions: Conditions::Full, ..THREE });
        let mut filler = Filler::new();
        for _ in 0..150 {
            ask(&mut world, &mut Client::new(0), &filler.write_and_read(8));
        }
        let [written, touched] = [0, 2].map(|other| key_owned_by(&world, 1, other));
        ask(&mut world, &mut Client::new(0), &format!("set {touched} 0 0 1\r\nt\r\n"));
        advance(&mut world, 100);
        let before = slots_compared(&world);
        if restarts {
            world.stop(1);
            wait_until(&mut world, "the stop", |world| world.nodes[1].up.is_none());
        } else {
            world.stall(1, 1000);
        }
        let writes = format!("set {written} 0 0 1\r\nw\r\ntouch {touched} 1000\r\n");
        assert_eq!(timed(&mut world, 0, &writes).0, "STORED\r\nTOUCHED\r\n");
        if restarts {
            world.start_warm(1);
        }
        advance(&mut world, 1000);
        wait_until_settled(&mut world, 7, "after the return");
        assert!(slots_compared(&world) <= before, "restarts: {restarts}");
        world.kill(0);
        world.kill(2);
        advance(&mut world, 8000);
        let reads = format!("mg {written} v\r\nmg {touched} v\r\n");
        assert_eq!(timed(&mut world, 1, &reads).0, "VA 1\r\nw\r\nVA 1\r\nt\r\n", "{restarts}");
    }
}

/// A node turns copies away while it doubts their sender, which is common in a rolling restart. No journal names
/// those keys, and its own log of them ends with its process.
#[test]
fn a_warm_restart_gets_the_recent_writes_that_the_node_has_turned_away() {
    let mut world = calm_world(8, &THREE);
    let key = key_owned_by(&world, 0, 1);
    ask(&mut world, &mut Client::new(0), &format!("set {key} 0 0 1\r\nx\r\n"));
    let parts = |world: &World| Arc::clone(&world.nodes[1].up.as_ref().unwrap().parts);
    let hash = parts(&world).view.reader().view().hash(key.as_bytes());
    let store = Arc::clone(&parts(&world).store);
    let version =
        store.replica().find(hash, parts(&world).clock.now(), |_, item| item.meta().version);
    assert!(store.replica().discard(hash, version.unwrap()));
    world.stop_warm(1);
    wait_until(&mut world, "the stop", |world| world.nodes[1].up.is_none());
    world.start_warm(1);
    wait_until_settled(&mut world, 8, "after the restart");
    assert_eq!(parts(&world).store.stats().items, 1);
}

#[test]
fn a_watcher_that_keeps_stalling_does_not_delay_the_failover_of_others() {
    let mut world = calm_world(9, &THREE);
    for _ in 0..2 {
        world.stall(2, 1000);
        advance(&mut world, 2000);
        wait_until_settled(&mut world, 9, "after a stall");
    }
    assert!(failover_times(&world)[2] > Duration::from_secs(2));
    world.stall(1, 1000);
    advance(&mut world, FAILOVER_MS_MAX);
    assert!(!is_live(&world, 1));
}

/// As at the end of a broken link, node 0 doesn't see the connections close.
#[test]
fn a_node_that_has_missed_an_exit_does_not_wait_for_the_peer_lease() {
    let mut world = calm_world(10, &THREE);
    let key = key_owned_by(&world, 1, 0);
    world.cut(0, 1);
    world.kill(1);
    let (answer, took_ms) = timed(&mut world, 0, &format!("set {key} 0 0 1\r\nx\r\n"));
    assert!(answer == "STORED\r\n" && took_ms <= FAILOVER_MS_MAX, "{answer} after {took_ms} ms");
}

/// Node 0 can't tell whether it was fenced in its stall. That only matters if it loses a node that could tell it.
#[test]
fn a_repeated_notice_of_a_death_does_not_turn_a_stall_into_a_rejoin() {
    for (dead, stays_in_service) in [(2, true), (1, false)] {
        let mut world = calm_world(10, &FIVE);
        let generation = generations(&world)[dead];
        world.kill(2);
        advance(&mut world, FAILOVER_MS_MAX);
        assert!(!is_live(&world, 2));
        world.stall(0, 400);
        advance(&mut world, 399);
        let now = world.now_at(0);
        let notice =
            LivenessNotice { node: id(dead), generation, incarnation: 0, cause: Cause::NoAnswer };
        let up = world.nodes[0].up.as_mut().unwrap();
        up.controller.handle_event(&MemberEvent::Down(notice), now).unwrap();
        assert_eq!(up.parts.authority.is_in_service(), stays_in_service, "node {dead} is down");
    }
}
