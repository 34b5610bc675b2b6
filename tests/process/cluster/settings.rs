//! The settings that belong to a cluster, and how they change while it serves.

use super::scaling::{SOME_WRITES, assert_unnoticed, wait_until_settled};
use crate::support::cluster::{listed, nodes, start_another, wait_until_all_serve};
use crate::support::http::{address, ask, bearer, get, token_of_name};
use crate::support::incident::wait_for_status;
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::{Node, assert_prints, path, wait_until};
use crate::support::transfers::{KEYS, count, read_all, write_all};
use std::fs;
use std::net::SocketAddr;

const LOCAL: &str = "--profile local";

/// Runs a command against a node, which has to succeed and print this text.
#[track_caller]
fn order(node: &Node, command: &str, text: &str) -> String {
    assert_prints(&format!("{command} --admin {}", address(node)), 0, text)
}

fn has_stat(node: &Node, stat: &str) -> bool {
    node.connect().lines("stats cluster\r\n").contains(&format!("STAT {stat}"))
}

/// How many of its owners have one of the keys of [`write_all`].
fn stored_copies(node: &Node) -> usize {
    let report = get(node, "/v1/keys/key-7").body;
    report["copies"].as_array().unwrap().iter().filter(|copy| !copy["item"].is_null()).count()
}

#[test]
fn copies_go_up_and_down_under_load_without_a_miss() {
    let nodes = nodes("copies", 3, LOCAL);
    write_all(&nodes[0]);
    let all: Vec<SocketAddr> = nodes.iter().map(Node::address).collect();
    let report = run_under_load(&all, |load| {
        for (node, [before, after]) in nodes.iter().zip([[2, 3], [3, 1], [1, 2]]) {
            load.wait_for_writes(SOME_WRITES);
            let plan = format!("copies {before} -> {after} on 3 nodes");
            let output = order(node, &format!("config set copies {after}"), &plan);
            assert!(output.contains(&format!("now has --copies {after}")), "{output}");
            assert_eq!(stored_copies(node), after);
        }
        load.wait_for_writes(SOME_WRITES);
    });
    assert_unnoticed("copies go from 2 to 3 to 1 to 2", &report);
    for node in &nodes {
        assert_has_all_writes(node, &report);
        read_all(node);
    }
    let stored = || nodes.iter().map(|node| count(node, "stats", "curr_items")).sum::<usize>();
    wait_until("each key has two copies", || {
        stored() == 2 * (KEYS + report.acknowledged_keys.len())
    });
}

/// The node that dies is the one that was asked for the change.
#[test]
fn a_crash_while_copies_are_added_loses_nothing() {
    let mut nodes = nodes("copies-crash", 3, LOCAL);
    write_all(&nodes[0]);
    let all: Vec<SocketAddr> = nodes[1..].iter().map(Node::address).collect();
    let report = run_under_load(&all, |load| {
        order(&nodes[0], "rebalance pause", "");
        order(&nodes[0], "config set copies 3 --no-wait", "is changing to --copies 3");
        wait_until("copies are due", || nodes.iter().all(|node| has_stat(node, "ring_phase fill")));
        load.wait_for_writes(SOME_WRITES);
        drop(nodes.remove(0));
        wait_until("the node is marked down", || nodes.iter().all(|node| listed(node) == 2));
        let resume = format!("rebalance resume --admin {}", address(&nodes[0]));
        assert_prints(&resume, 1, "Cannot reach cluster-copies-crash-0");
        wait_until("the change is done", || nodes.iter().all(|node| has_stat(node, "copies 3")));
        load.wait_for_writes(SOME_WRITES);
        nodes.push(start_another(&nodes, "copies-crash", 0, LOCAL));
        wait_until_settled(&nodes);
    });
    // A write that is on its way to the node when it dies has an unknown outcome, as in any crash.
    assert!(report.missed.is_empty() && report.failed.len() <= report.clients, "{report}");
    // The node that has returned has a copy of everything.
    nodes.drain(..2).for_each(drop);
    wait_until("the others are marked down", || listed(&nodes[0]) == 1);
    assert_has_all_writes(&nodes[0], &report);
    read_all(&nodes[0]);
}

#[test]
fn copies_are_not_given_up_until_a_dead_node_is_back() {
    let mut nodes = nodes("copies-wait", 3, LOCAL);
    write_all(&nodes[0]);
    drop(nodes.pop());
    wait_until("the node is marked down", || nodes.iter().all(|node| listed(node) == 2));
    order(&nodes[1], "config set copies 1 --no-wait", "waits until cluster-copies-wait-2 is back");
    wait_for_status(&nodes[0], "", "from --copies 2 to --copies 1, once all nodes are back");
    read_all(&nodes[0]);
    nodes.push(start_another(&nodes, "copies-wait", 2, LOCAL));
    wait_until("the change is done", || nodes.iter().all(|node| has_stat(node, "copies 1")));
    read_all(&nodes[0]);
}

#[test]
fn a_node_with_other_options_follows_its_cluster_and_says_so() {
    let mut nodes = nodes("follows", 2, LOCAL);
    nodes.push(start_another(&nodes, "follows", 2, "--profile local --copies 3"));
    wait_until_settled(&nodes);
    nodes[2].wait_for_log("the cluster has --copies 2, but this node was started with --copies 3");
    wait_for_status(&nodes[0], "HEALTHY", "but cluster-follows-2 was started with other options");

    order(&nodes[0], "config set copies 3 --dry-run", "nothing has changed");
    order(&nodes[0], "config set strict-quorum true", "now has --copies 2 --strict-quorum");
    nodes[0].wait_for_log("--strict-quorum was requested by an operator at 127.0.0.1");
    wait_until("all follow", || nodes.iter().all(|node| has_stat(node, "strict_quorum yes")));
    let show = format!("config show --running --copies 3 --admin-listen {}", address(&nodes[2]));
    let shown = assert_prints(&show, 0, "");
    let rows: Vec<Vec<&str>> = shown.lines().map(|row| row.split_whitespace().collect()).collect();
    for row in [["copies", "2", "cluster"], ["strict-quorum", "true", "cluster"]] {
        assert!(rows.contains(&row.to_vec()), "{shown}");
    }
}

#[test]
fn invalid_settings_are_refused() {
    let nodes = nodes("invalid-settings", 1, LOCAL);
    let token = bearer(&token_of_name("ringcached"));
    for (name, value, why) in [
        ("copies", "0", "from 1 to 4"),
        ("copies", "5", "from 1 to 4"),
        ("strict-quorum", "maybe", "true or false"),
        ("memory", "64", "only copies and strict-quorum"),
    ] {
        assert_prints(&format!("config set {name} {value}"), 2, why);
        let reply =
            ask(address(&nodes[0]), "POST", &format!("/v1/settings/{name}/{value}"), &token);
        assert!(reply.status == 400 && reply.body.to_string().contains(why), "{reply:?}");
    }
    assert_eq!(ask(address(&nodes[0]), "POST", "/v1/settings/copies/1", "").status, 401);
}

/// The options were never corrected, so the cluster goes back to them.
#[test]
fn warm_files_survive_another_number_of_copies() {
    let warm_file = |number| path(&format!("copies-{number}.warm"));
    let start = || {
        let mut nodes = Vec::new();
        for number in 0..2 {
            let flags = format!("{LOCAL} --warm-file {}", warm_file(number).display());
            nodes.push(start_another(&nodes, "copies-warm", number, &flags));
        }
        wait_until_all_serve(&nodes);
        nodes
    };
    (0..2).for_each(|number| drop(fs::remove_file(warm_file(number))));
    let nodes = start();
    write_all(&nodes[0]);
    order(&nodes[0], "config set copies 1", "now has --copies 1");
    for node in &nodes {
        node.signal("TERM");
    }
    for node in nodes {
        node.end();
    }
    let nodes = start();
    assert!(has_stat(&nodes[0], "copies 2"));
    read_all(&nodes[0]);
}
