//! Nodes join and leave for good under load.

use super::again::again;
use crate::support::cluster::{all_serve, listed, nodes, start_another};
use crate::support::load::{LoadReport, has_all, run_under_load};
use crate::support::node::{Node, wait_until};
use std::net::SocketAddr;
use std::thread;

/// Enough writes for all clients to have noticed an event.
pub(super) const SOME_WRITES: usize = 300;

fn is_settled(node: &Node) -> bool {
    let told = node.connect().lines("stats cluster\r\n");
    let is = |line: &str| told.iter().any(|told| told == line);
    is("STAT ring_phase settled") && is("STAT slots_with_too_few_copies 0")
}

fn all_settle(nodes: &[Node]) {
    all_serve(nodes);
    wait_until("owners do not change", || nodes.iter().all(is_settled));
}

/// Checks that no read missed and no write failed.
pub(super) fn assert_no_failures(what: &str, met: &LoadReport) {
    println!("{what}: {met}");
    met.failed_once().values().take(20).for_each(|failed| println!("  {failed}"));
    met.missed.iter().take(20).for_each(|missed| println!("  missed {missed}"));
    assert!(met.missed.is_empty() && met.failed.is_empty(), "{met}");
    assert!(met.reads > 2 * SOME_WRITES, "{met}");
}

#[test]
fn nodes_join_under_load_and_nobody_notices() {
    let mut nodes = nodes("elastic-join", 3, "--profile local");
    let all: Vec<SocketAddr> = nodes.iter().map(Node::address).collect();
    let met = run_under_load(&all, |crowd| {
        crowd.wait_for_writes(SOME_WRITES);
        for number in [3, 4] {
            nodes.push(start_another(&nodes, "elastic-join", number, "--profile local"));
            all_settle(&nodes);
            crowd.wait_for_writes(SOME_WRITES);
        }
    });
    assert_no_failures("two join three", &met);
    for node in &nodes {
        has_all(node, &met);
    }
    // The new nodes own slots and have their data: another node may die.
    drop(nodes.remove(0));
    wait_until("it is held for dead", || nodes.iter().all(|node| listed(node) == 4));
    for node in &nodes {
        has_all(node, &met);
    }
}

#[test]
fn nodes_leave_under_load_and_nobody_notices() {
    let mut nodes = nodes("elastic-leave", 5, "--profile local --on-sigterm drain");
    let all: Vec<SocketAddr> = nodes[..3].iter().map(Node::address).collect();
    let met = run_under_load(&all, |crowd| {
        crowd.wait_for_writes(SOME_WRITES);
        for _ in 0..2 {
            let said = nodes.pop().unwrap().stop();
            assert!(said.contains("drain complete: other nodes own the keys"), "{said}");
            all_settle(&nodes);
            crowd.wait_for_writes(SOME_WRITES);
        }
    });
    assert_no_failures("two of five leave", &met);
    for node in &nodes {
        has_all(node, &met);
        assert!(!node.stderr().contains("is removed"), "they were waited for");
    }
}

#[test]
fn counts_are_exact_while_nodes_come_and_go() {
    let mut nodes = nodes("elastic-count", 3, "--profile local");
    let all: Vec<SocketAddr> = nodes.iter().map(Node::address).collect();
    for number in 0..8 {
        nodes[0].connect().ask(&format!("set n{number} 0 0 1\r\n0\r\n"), "STORED\r\n");
    }
    let goes_on = std::sync::atomic::AtomicBool::new(true);
    let counted: Vec<u64> = thread::scope(|scope| {
        let counts: Vec<_> = (0..8)
            .map(|number| {
                let mut client = nodes[number % 3].connect();
                let goes_on = &goes_on;
                scope.spawn(move || {
                    let mut count = 0;
                    while goes_on.load(std::sync::atomic::Ordering::Relaxed) {
                        count += 1;
                        client.ask(&format!("incr n{number} 1\r\n"), &format!("{count}\r\n"));
                    }
                    count
                })
            })
            .collect();
        nodes.push(start_another(&nodes, "elastic-count", 3, "--profile local --on-sigterm drain"));
        all_settle(&nodes);
        let said = nodes.pop().unwrap().stop();
        assert!(said.contains("drain complete: other nodes own the keys"), "{said}");
        all_settle(&nodes);
        goes_on.store(false, std::sync::atomic::Ordering::Relaxed);
        counts.into_iter().map(|count| count.join().unwrap()).collect()
    });
    assert_eq!(all.len(), nodes.len());
    for (number, count) in counted.into_iter().enumerate() {
        for node in &nodes {
            let lines = node.connect().lines(&format!("get n{number}\r\n"));
            assert_eq!(lines[1].trim_end(), count.to_string(), "n{number}");
        }
    }
}

/// No node is left that could take over slots.
#[test]
fn all_nodes_may_leave_at_once() {
    let nodes = nodes("elastic-all", 3, "--profile local");
    for node in &nodes {
        node.signal("TERM");
    }
    for node in nodes {
        let (status, said) = node.end();
        assert_eq!(status.code(), Some(0), "{said}");
        assert!(!said.contains("not all data was handed over"), "{said}");
    }
}

#[test]
fn a_second_signal_ends_what_is_handed_over() {
    let nodes = nodes("elastic-twice", 2, "--profile local --on-sigterm drain");
    // The stalled node never acknowledges a phase of the ring change.
    nodes[1].signal("STOP");
    nodes[0].signal("TERM");
    nodes[0].wait_for_log("draining: handing over all keys");
    nodes[0].signal("TERM");
    nodes[0].wait_for_log("shutting down: finishing open requests");
}

/// With this profile the lease of a dead node lasts longer than a write is retried. Not every node
/// notices the end of the process itself: gossip tells some, and they tell the others.
#[test]
fn nobody_waits_for_a_node_that_was_stopped() {
    let mut nodes = nodes("elastic-stopped", 5, "--profile wan");
    nodes.pop().unwrap().stop();
    let mut client = nodes[0].connect();
    for number in 0..300 {
        client.ask(&format!("set key-{number} 0 0 1\r\nv\r\n"), "STORED\r\n");
    }
}

/// Neither requests forwarded to the node nor copies sent to it make a write fail: not while it
/// stops, not while it is away, and not when it is back.
#[test]
fn no_write_fails_while_a_node_is_stopped_and_started_again() {
    let mut nodes = nodes("elastic-stop", 3, "--profile local");
    let all: Vec<SocketAddr> = nodes[1..].iter().map(Node::address).collect();
    let start = again("elastic-stop", &nodes[0]);
    let met = run_under_load(&all, |crowd| {
        for _ in 0..3 {
            crowd.wait_for_writes(SOME_WRITES);
            nodes.remove(0).stop();
            crowd.wait_for_writes(SOME_WRITES);
            nodes.insert(0, start());
            all_settle(&nodes);
        }
        crowd.wait_for_writes(SOME_WRITES);
    });
    assert_no_failures("one is stopped and started again", &met);
    assert_eq!(met.retried, 0, "somebody had to say it again: {met}");
}
