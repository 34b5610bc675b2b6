//! A minority of the nodes is cut off and returns. Clients use only the majority, so every
//! acknowledged write stays readable: the minority took no writes.

use super::hedged_reads::key_owned_by;
use crate::harness::client::Client;
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::{World, id};
use ringcached_cluster::{Cause, LivenessNotice, MemberEvent};
use ringcached_gossip::GossipConfig;

/// How the minority is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    /// For a short time, which the others may notice or not.
    Once,
    /// For longer than down nodes keep their slots.
    Long,
    /// Again and again.
    Flapping,
    /// The others hear it, but it hears none of them.
    Inbound,
    /// It hears the others, but none of them hears it.
    Outbound,
}

impl World {
    /// Draws the minority: nodes that no client uses, and that are to be cut off.
    pub(crate) fn draw_minority(&mut self, count: usize) {
        while self.minority.len() < count {
            let node = self.random.below(self.nodes.len());
            self.minority.insert(node);
        }
    }

    /// Cuts the minority off.
    pub(crate) fn cut_off(&mut self, cut: Cut) {
        let minority = self.minority.clone();
        let others = (0..self.nodes.len()).filter(|node| !minority.contains(node));
        for other in others.collect::<Vec<_>>() {
            for &node in &minority {
                if cut != Cut::Outbound {
                    self.cut(other, node);
                }
                if cut != Cut::Inbound {
                    self.cut(node, other);
                }
            }
        }
    }
}

/// One case for each kind of write: a request before the partition, the write of the majority and
/// its reply, and a later request and its reply.
const WRITES: [(&str, &str, &str, &str, &str); 11] = [
    (
        "set KEY 0 0 1\r\n5\r\n",
        "set KEY 0 0 1\r\n6\r\n",
        "STORED\r\n",
        "mg KEY v t\r\n",
        "VA 1 t-1\r\n6\r\n",
    ),
    ("", "add KEY 0 0 1\r\n6\r\n", "STORED\r\n", "add KEY 0 0 1\r\n7\r\n", "NOT_STORED\r\n"),
    ("set KEY 0 0 1\r\n5\r\n", "incr KEY 1\r\n", "6\r\n", "mg KEY v\r\n", "VA 1\r\n6\r\n"),
    (
        "set KEY 0 0 1\r\n5\r\n",
        "append KEY 0 0 1\r\n6\r\n",
        "STORED\r\n",
        "mg KEY v\r\n",
        "VA 2\r\n56\r\n",
    ),
    ("ms KEY 1 E7\r\n5\r\n", "ms KEY 1 C7 E8\r\n6\r\n", "HD\r\n", "ms KEY 1 C7\r\n7\r\n", "EX\r\n"),
    ("set KEY 0 0 1\r\n5\r\n", "delete KEY\r\n", "DELETED\r\n", "mg KEY v\r\n", "EN\r\n"),
    (
        "set KEY 0 0 1\r\n5\r\n",
        "touch KEY 0\r\n",
        "TOUCHED\r\n",
        "mg KEY v t\r\n",
        "VA 1 t-1\r\n5\r\n",
    ),
    (
        "set KEY 0 900 1\r\n5\r\n",
        "touch KEY 0\r\n",
        "TOUCHED\r\n",
        "mg KEY v t\r\n",
        "VA 1 t-1\r\n5\r\n",
    ),
    ("set KEY 0 900 1\r\n5\r\n", "mg KEY T0\r\n", "HD\r\n", "mg KEY v t\r\n", "VA 1 t-1\r\n5\r\n"),
    ("", "mg KEY N900 v\r\n", "VA 0 W\r\n\r\n", "mg KEY N900 v\r\n", "VA 0 Z\r\n\r\n"),
    (
        "set KEY 0 900 1\r\n5\r\n",
        "mg KEY R1000 v\r\n",
        "VA 1 W\r\n5\r\n",
        "mg KEY R1000 v\r\n",
        "VA 1 Z\r\n5\r\n",
    ),
];

/// Keys for each case: enough for every way in which owners may be split over both sides.
const KEYS: usize = 12;

fn key(kind: usize, number: usize) -> String {
    format!("kind-{kind}-{number}")
}

/// Repeats a request as long as it is refused: refused requests did nothing.
fn retry_until_accepted(world: &mut World, node: usize, request: &str) -> String {
    loop {
        let answer = ask(world, &mut Client::new(node), request);
        if !answer.starts_with("SERVER_ERROR") {
            return answer;
        }
        // An immediate refusal takes no simulated time.
        advance(world, 1);
    }
}

fn check_all_kinds(seed: u64, plan: &Plan, partition_ms: u64) {
    let mut world = World::new(seed, plan);
    wait_until_settled(&mut world, seed, "at the start");
    world.draw_minority((plan.nodes - 1) / 2);
    let majority: Vec<usize> =
        (0..plan.nodes).filter(|node| !world.minority.contains(node)).collect();
    let all = (0..WRITES.len()).flat_map(|kind| (0..KEYS).map(move |number| (kind, number)));
    let all: Vec<(usize, usize)> = all.collect();
    for &(kind, number) in all.iter().filter(|(kind, _)| !WRITES[*kind].0.is_empty()) {
        let request = WRITES[kind].0.replace("KEY", &key(kind, number));
        retry_until_accepted(&mut world, majority[0], &request);
    }
    world.cut_off(Cut::Once);
    world.minority.clear();
    // Wait until the minority is considered down. Before that, a request that returns an error may
    // have been done.
    advance(&mut world, 5000);
    for &(kind, number) in &all {
        let (_, write, answer, ..) = WRITES[kind];
        let node = majority[number % majority.len()];
        let reply =
            ask(&mut world, &mut Client::new(node), &write.replace("KEY", &key(kind, number)));
        assert_eq!(reply, answer, "seed {seed}: {write:?}");
    }
    advance(&mut world, partition_ms);
    world.heal();
    let healed = world.now_ms();
    // At first only the majority is asked: the other nodes may not know yet that they were cut off.
    let mut nodes = majority;
    while world.now_ms() < healed + 12_000 {
        if world.now_ms() > healed + 8000 {
            nodes = (0..plan.nodes).collect();
        }
        let (kind, number) = all[world.random.below(all.len())];
        let node = nodes[world.random.below(nodes.len())];
        let (_, write, _, read, expected) = WRITES[kind];
        let reply =
            retry_until_accepted(&mut world, node, &read.replace("KEY", &key(kind, number)));
        let ms = world.now_ms() - healed;
        assert_eq!(
            reply, expected,
            "seed {seed}: {write:?}, {ms} ms after the partition, at {node}"
        );
    }
    wait_until_settled(&mut world, seed, "at the end");
}

#[test]
#[ignore = "full suite"]
fn every_kind_of_write_survives_a_partition() {
    for seed in 0..3 {
        check_all_kinds(seed, &Plan::DEFAULT, 1000);
        check_all_kinds(seed, &Plan { nodes: 5, copies: 3, ..Plan::DEFAULT }, 1000);
    }
}

#[test]
#[ignore = "full suite"]
fn every_kind_of_write_survives_a_long_partition() {
    for seed in 0..2 {
        check_all_kinds(seed, &Plan::DEFAULT, 40_000);
    }
}

/// In place of a count, says that the key was missing. No count may follow that.
const GONE: u64 = u64::MAX;

/// Only clients of the isolated node increment, during the partition and as it heals. An increment
/// that was not acknowledged may still have been applied.
fn check_counters(seed: u64, plan: &Plan) {
    let mut world = World::new(seed, plan);
    wait_until_settled(&mut world, seed, "at the start");
    let node = seed as usize % plan.nodes;
    let mut counts: Vec<(String, u64)> = (0..40).map(|key| (format!("count-{key}"), 0)).collect();
    for (key, _) in &counts {
        retry_until_accepted(&mut world, node, &format!("set {key} 0 0 1\r\n0\r\n"));
    }
    world.partition(|other| other == node);
    advance(&mut world, 5000);
    // Both owners of the others are on the other side.
    counts.retain(|(key, _)| {
        retry_until_accepted(&mut world, node, &format!("incr {key} 1\r\n")) == "1\r\n"
    });
    for (_, count) in &mut counts {
        *count = 1;
    }
    assert!(counts.len() > 10, "seed {seed}");
    let until = world.now_ms() + 3000;
    let mut is_cut = true;
    while world.now_ms() < until + 2000 {
        if is_cut && world.now_ms() > until {
            world.heal();
            is_cut = false;
        }
        // A request that is executed at once takes no time.
        advance(&mut world, 2);
        // Several at once, some for keys that this node has no copy of.
        let from = world.random.below(counts.len() - 3);
        let some = &mut counts[from..from + 3];
        let requests =
            some.iter().map(|(key, _)| format!("incr other-{key} 1\r\nincr {key} 1\r\n"));
        let requests: String = requests.collect();
        let reply = ask(&mut world, &mut Client::new(node), &requests);
        let ms = world.now_ms().saturating_sub(until);
        for ((_, count), reply) in some.iter_mut().zip(reply.lines().skip(1).step_by(2)) {
            match reply.parse::<u64>() {
                Ok(value) => {
                    assert!(
                        value > *count,
                        "seed {seed}: {value} after {count}, {ms} ms after the end"
                    );
                    *count = value;
                }
                // The majority has dropped its older count, and has not been sent this one yet.
                Err(_) if reply == "NOT_FOUND" && !is_cut => *count = GONE,
                Err(_) => assert!(reply.starts_with("SERVER_ERROR"), "seed {seed}: {reply}"),
            }
        }
    }
    wait_until_settled(&mut world, seed, "at the end");
    for (key, count) in &counts {
        let reply =
            retry_until_accepted(&mut world, (node + 1) % plan.nodes, &format!("mg {key} v\r\n"));
        let value: u64 = reply.lines().nth(1).and_then(|line| line.parse().ok()).unwrap_or(GONE);
        assert!(value >= *count, "seed {seed}: {value} is less than the acknowledged {count}");
    }
}

#[test]
#[ignore = "full suite"]
fn counters_never_go_backwards_on_an_isolated_node() {
    for seed in 0..6 {
        check_counters(seed, &Plan::DEFAULT);
        check_counters(seed, &Plan { nodes: 2, ..Plan::DEFAULT });
        check_counters(seed, &Plan { nodes: 5, copies: 3, ..Plan::DEFAULT });
    }
}

/// Requests that were in flight when a partition began must not arrive after it: the node that they
/// were sent to has old copies by then, and the new counts would go back.
fn check_requests_in_flight(seed: u64) {
    // A node is down before its links end by themselves.
    let plan = Plan { nodes: 2, ..Plan::DEFAULT };
    let mut world = World::with_latency(seed, &plan, 0, GossipConfig::local());
    wait_until_settled(&mut world, seed, "at the start");
    let node = seed as usize % 2;
    let keys: Vec<String> = (0..40).map(|key| format!("count-{key}")).collect();
    for key in &keys {
        retry_until_accepted(&mut world, node, &format!("set {key} 0 0 1\r\n0\r\n"));
    }
    world.partition(|other| other == node);
    let mut in_flight: Vec<Client> = keys.iter().map(|_| Client::new(node)).collect();
    for (client, key) in in_flight.iter_mut().zip(&keys) {
        client.begin(&mut world, &format!("incr {key} 1\r\n"));
    }
    let number = |reply: &str| match reply.trim_end() {
        "NOT_FOUND" => GONE,
        count => count.parse().unwrap(),
    };
    let mut counts = vec![0; keys.len()];
    for _ in 0..5 {
        for (count, key) in counts.iter_mut().zip(&keys) {
            *count = number(&retry_until_accepted(&mut world, node, &format!("incr {key} 1\r\n")));
        }
    }
    // Links send again what was lost, but with backoff, so gossip arrives first.
    world.link_cuts = std::mem::take(&mut world.cuts);
    let pause_ms = world.random.below(700) as u64;
    advance(&mut world, pause_ms);
    world.heal();
    for _ in 0..300 {
        advance(&mut world, 20);
        let at = world.random.below(keys.len());
        let value =
            number(&retry_until_accepted(&mut world, node, &format!("incr {} 1\r\n", keys[at])));
        assert!(value > counts[at] || value == GONE, "seed {seed}: {value} after {}", counts[at]);
        counts[at] = value;
    }
}

#[test]
#[ignore = "full suite"]
fn no_request_from_before_a_partition_arrives_after_it() {
    (0..12).for_each(check_requests_in_flight);
}

/// If the write were journaled, the majority would lose its key at the heal.
#[test]
fn an_isolated_node_acknowledges_no_waiting_write_before_it_suspects_all_peers() {
    let mut world = World::new(1, &Plan::DEFAULT);
    wait_until_settled(&mut world, 1, "at the start");
    let set = format!("set {} 0 0 1\r\nx\r\n", key_owned_by(&world, 1, 0));
    world.stall_link(0, 1);
    world.stall_link(2, 1);
    let mut client = Client::new(1);
    assert_eq!(client.begin(&mut world, &set), None);
    advance(&mut world, 2000);

    let now = world.now_at(1);
    let controller = &mut world.nodes[1].up.as_mut().unwrap().controller;
    let generation = controller.members().find(id(0)).unwrap().generation;
    let notice = LivenessNotice { node: id(0), generation, incarnation: 0, cause: Cause::NoAnswer };
    controller.handle_event(&MemberEvent::Down(notice), now).unwrap();
    advance(&mut world, 10);
    assert_eq!(client.poll(&world), None);
}
