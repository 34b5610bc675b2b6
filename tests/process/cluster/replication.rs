//! Items survive the death of a node, and get new copies.

use crate::support::cluster::{Cluster, listed};
use crate::support::node::Node;
use crate::support::wait::wait_until;

#[test]
fn killing_a_node_loses_no_item() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").start();
    let mut client = cluster[0].connect();
    for number in 0..300 {
        client.ask(&format!("set key-{number} 0 0 3\r\nabc\r\n"), "STORED\r\n");
    }
    drop(cluster.pop());
    wait_until("the node is marked down", || listed(&cluster[0]) == 2 && listed(&cluster[1]) == 2);
    // The node logs the death by itself, with its cause.
    let log = cluster[0].wait_for_log("WARN node node-2 is down: ");
    for what in ["INFO node node-2 is joining\n", "INFO node node-2 is serving\n"] {
        assert!(log.contains(what), "{what}: {log}");
    }
    for node in &cluster {
        let mut client = node.connect();
        for number in 0..300 {
            let reply = format!("VALUE key-{number} 0 3\r\nabc\r\nEND\r\n");
            client.ask(&format!("get key-{number}\r\n"), &reply);
        }
    }
    let mut client = cluster[1].connect();
    for number in 0..300 {
        client.ask(&format!("set key-{number} 0 0 3\r\ndef\r\n"), "STORED\r\n");
    }
}

#[test]
#[ignore = "full suite"]
fn copies_are_restored_when_slots_are_reassigned() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").grace("1s").copies(2).start();
    let mut client = cluster[0].connect();
    for number in 0..300 {
        client.ask(&format!("set key-{number} 0 0 3\r\nabc\r\n"), "STORED\r\n");
    }
    drop(cluster.pop());
    let holds_all = |node: &Node| node.count("stats", "curr_items") == 300;
    let owns_all = |node: &Node| {
        let stats = node.connect().lines("stats cluster\r\n");
        let is = |line: &str| stats.iter().any(|stats| stats == line);
        is("STAT ring_phase settled") && is("STAT slots_with_too_few_copies 0")
    };
    for node in &cluster {
        node.wait_for_log("has been down for too long: its keys go to other nodes");
        wait_until("it has a copy of each", || holds_all(node));
        wait_until("it owns each", || owns_all(node));
    }
    drop(cluster.pop());
    let mut client = cluster[0].connect();
    wait_until("it is alone", || listed(&cluster[0]) == 1);
    for number in 0..300 {
        let reply = format!("VALUE key-{number} 0 3\r\nabc\r\nEND\r\n");
        client.ask(&format!("get key-{number}\r\n"), &reply);
    }
}
