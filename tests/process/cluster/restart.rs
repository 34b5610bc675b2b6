//! Nodes that are restarted with their own command line, which may name no other node.

use crate::support::cluster::{listed, nodes, on_ring, wait_until_all_serve};
use crate::support::incident::wait_for_status;
use crate::support::node::{Node, program, wait_until};

const KEYS: usize = 100;

/// Returns a function that restarts the first node at its old address, without `--join`.
pub(crate) fn restarter(name: &str, first: &Node) -> impl Fn() -> Node + use<> {
    let port = first.address().port();
    let peer = first.ready["peer"].as_str().unwrap();
    let name = format!("cluster-{name}-0");
    let flags = format!("--profile local -t 2 -p {port} --peer-listen {peer} --node-id {name}");
    move || Node::start_as(&format!("{name}-again"), &flags)
}

/// Counts through one node, kills the first node, runs `meanwhile`, and restarts the first node.
/// From the moment it is ready, all nodes have every acknowledged write.
fn assert_restart_loses_nothing(name: &str, meanwhile: impl Fn(&[Node])) {
    let mut nodes = nodes(name, 3, "--profile local");
    let mut client = nodes[1].connect();
    for key in 0..KEYS {
        client.ask(&format!("set count-{key} 0 0 1\r\n4\r\n"), "STORED\r\n");
        client.ask(&format!("incr count-{key} 1\r\n"), "5\r\n");
    }
    let mut first = nodes.remove(0);
    first.child.kill().unwrap();
    first.child.wait().unwrap();
    meanwhile(&nodes);
    let restarted = restarter(name, &first)();
    let mut client = restarted.connect();
    for key in 0..KEYS {
        client.ask(&format!("add count-{key} 0 0 1\r\n0\r\n"), "NOT_STORED\r\n");
    }
    nodes.insert(0, restarted);
    for node in &nodes {
        let mut client = node.connect();
        for key in 0..KEYS {
            let expected = format!("VALUE count-{key} 0 1\r\n5\r\nEND\r\n");
            client.ask(&format!("get count-{key}\r\n"), &expected);
        }
    }
    wait_until_all_serve(&nodes);
}

#[test]
fn an_immediate_restart_of_the_first_node_loses_no_write() {
    assert_restart_loses_nothing("first-at-once", |_| {});
}

#[test]
fn a_restart_of_the_first_node_after_failover_loses_no_write() {
    assert_restart_loses_nothing("first-late", |others| {
        wait_until("the node is marked down", || others.iter().all(|node| listed(node) == 2));
    });
}

#[test]
fn a_restarted_node_learns_from_the_others_which_one_is_missed() {
    let mut nodes = nodes("died-before", 4, "--profile local --grace 1");
    let dead = nodes.pop().unwrap();
    drop(dead);
    wait_until("its slots have other owners", || on_ring(&nodes[1]) == 3);
    let first = nodes.remove(0);
    let restart = restarter("died-before", &first);
    drop(first);
    let first = restart();
    wait_until("gossip reports the dead node", || {
        first.connect().lines("stats cluster\r\n").contains(&"STAT members 4".to_owned())
    });
    nodes.insert(0, first);
    wait_until_all_serve(&nodes);
    let admin = nodes[0].ready["admin"].as_str().unwrap();
    let dismiss = "dismiss cluster-died-before-3";
    wait_for_status(&nodes[0], "DEGRADED", dismiss);
    assert!(program(&format!("{dismiss} --admin {admin}")).output().unwrap().status.success());
    wait_for_status(&nodes[0], "HEALTHY", " 3 members ");
}

/// The node is not ready, says which seed it waits for, and continues when the seed is there.
#[test]
fn a_node_whose_seeds_do_not_answer_waits_for_them() {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = socket.local_addr().unwrap();
    drop(socket);
    let flags = "-p 0 -t 1 --profile local --node-id";
    let join = format!("{flags} waits --join {seed}");
    let mut waiting = Node::begin_as("cluster-no-seed-waits", &join);
    let log = waiting.wait_for_log(&format!("not in a cluster yet: {seed}: no node answers"));
    assert!(!waiting.ready_file.exists(), "{log}");
    let first = format!("{flags} seed --peer-listen {seed}");
    let first = Node::start_as("cluster-no-seed-first", &first);
    waiting.become_ready();
    wait_until_all_serve(&[first, waiting]);
}

/// Without `--node-id`, a restarted node would leave its slots behind.
#[test]
fn a_node_without_a_name_is_known_by_its_address() {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    drop(socket);
    let start = || Node::start("no-name", &format!("-t 1 --peer-listen {address}"));
    let first = start();
    let id = first.ready["node_id"].clone();
    first.stop();
    let restarted = start();
    assert_eq!(restarted.ready["node_id"], id);
    let other = Node::start("no-name-other", "-t 1 --peer-listen 127.0.0.1:0");
    assert_ne!(other.ready["node_id"], id);
}
