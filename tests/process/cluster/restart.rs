//! Nodes that are restarted with their own command line, which may name no other node.

use crate::support::cluster::{Cluster, listed, on_ring, wait_until_all_serve};
use crate::support::incident::wait_for_status;
use crate::support::node::{Node, NodeBuilder};
use crate::support::program::program;
use crate::support::reservation::Ports;
use crate::support::wait::wait_until;
use std::net::SocketAddr;

const KEYS: usize = 100;

/// The options that restart the first node at its old addresses, without `--join`.
pub(super) fn options_of_first(first: &Node) -> NodeBuilder {
    let node = Node::builder().id("node-0").profile("local").threads(2);
    node.port(first.address().port()).peer_listen(first.peer())
}

/// Counts through one node, kills the first node, runs `meanwhile`, and restarts the first node.
/// From the moment it is ready, all nodes have every acknowledged write.
fn assert_restart_loses_nothing(meanwhile: impl Fn(&[Node])) {
    let mut cluster = Cluster::builder().nodes(3).profile("local").start();
    let mut client = cluster[1].connect();
    for key in 0..KEYS {
        client.ask(&format!("set count-{key} 0 0 1\r\n4\r\n"), "STORED\r\n");
        client.ask(&format!("incr count-{key} 1\r\n"), "5\r\n");
    }
    let first = options_of_first(&cluster[0]);
    drop(cluster.remove(0));
    meanwhile(&cluster);
    let restarted = first.start();
    let mut client = restarted.connect();
    for key in 0..KEYS {
        client.ask(&format!("add count-{key} 0 0 1\r\n0\r\n"), "NOT_STORED\r\n");
    }
    cluster.push(restarted);
    for node in &cluster {
        let mut client = node.connect();
        for key in 0..KEYS {
            let expected = format!("VALUE count-{key} 0 1\r\n5\r\nEND\r\n");
            client.ask(&format!("get count-{key}\r\n"), &expected);
        }
    }
    wait_until_all_serve(&cluster);
}

#[test]
#[ignore = "full suite"]
fn an_immediate_restart_of_the_first_node_loses_no_write() {
    assert_restart_loses_nothing(|_| {});
}

#[test]
#[ignore = "full suite"]
fn a_restart_of_the_first_node_after_failover_loses_no_write() {
    assert_restart_loses_nothing(|others| {
        wait_until("the node is marked down", || others.iter().all(|node| listed(node) == 2));
    });
}

#[test]
#[ignore = "full suite"]
fn a_restarted_node_learns_from_the_others_which_one_is_missed() {
    let mut cluster = Cluster::builder().nodes(4).profile("local").grace("1s").start();
    let dead = cluster.pop();
    drop(dead);
    wait_until("its slots have other owners", || on_ring(&cluster[1]) == 3);
    let options = options_of_first(&cluster[0]);
    drop(cluster.remove(0));
    let first = options.start();
    wait_until("gossip reports the dead node", || first.count("stats cluster", "members") == 4);
    cluster.push(first);
    wait_until_all_serve(&cluster);
    let restarted = &cluster[2];
    let admin = restarted.ready()["admin"].as_str().unwrap();
    let dismiss = "dismiss node-3";
    wait_for_status(restarted, "DEGRADED", dismiss);
    assert!(program(&format!("{dismiss} --server {admin}")).output().unwrap().status.success());
    wait_for_status(restarted, "HEALTHY", " 3 members ");
}

/// The node is not ready, says which seed it waits for, and continues when the seed is there.
#[test]
#[ignore = "full suite"]
fn a_node_whose_seeds_do_not_answer_waits_for_them() {
    let ports = Ports::reserve();
    let seed = SocketAddr::from(([127, 0, 0, 1], ports.nth(0)));
    let options = Node::builder().threads(1).profile("local");
    let mut waiting = options.clone().id("waits").join(seed).spawn();
    let log = waiting.wait_for_log(&format!("not in a cluster yet: {seed}: no node answers"));
    assert!(!waiting.is_ready(), "{log}");
    let first = options.id("seed").peer_listen(seed).start();
    waiting.become_ready();
    wait_until_all_serve(&[first, waiting]);
}

/// Without `--node-id`, a restarted node would leave its slots behind.
#[test]
#[ignore = "full suite"]
fn a_node_without_a_name_keeps_its_id_at_the_same_port() {
    let ports = Ports::reserve();
    let address = SocketAddr::from(([127, 0, 0, 1], ports.nth(0)));
    let start = || Node::builder().threads(1).peer_listen(address).start();
    let first = start();
    let id = first.ready()["node_id"].clone();
    first.stop();
    let restarted = start();
    assert_eq!(restarted.ready()["node_id"], id);
    let other = Node::builder().threads(1).peer_listen("127.0.0.1:0").start();
    assert_ne!(other.ready()["node_id"], id);
}
