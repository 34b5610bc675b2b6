//! The settings that belong to a cluster, and how they change while it serves.

use super::scaling::{SOME_WRITES, assert_unnoticed, wait_until_settled};
use crate::support::cluster::{Cluster, listed, wait_until_all_serve};
use crate::support::http::{address, ask, bearer, get, token_of_name};
use crate::support::incident::wait_for_status;
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::Node;
use crate::support::program::assert_prints;
use crate::support::transfers::{KEYS, read_all, write_all};
use crate::support::wait::wait_until;
use std::net::SocketAddr;

/// Runs a command against a node, which has to succeed and print this text.
#[track_caller]
fn order(node: &Node, command: &str, text: &str) -> String {
    assert_prints(&format!("{command} --admin {}", address(node)), 0, text)
}

/// How many of its owners have one of the keys of [`write_all`].
fn stored_copies(node: &Node) -> usize {
    let report = get(node, "/v1/keys/key-7").body;
    report["copies"].as_array().unwrap().iter().filter(|copy| !copy["item"].is_null()).count()
}

#[test]
fn a_copy_is_added_by_command() {
    let cluster = Cluster::builder().nodes(2).copies(1).start();
    cluster[0].connect().ask("set key-7 0 0 1\r\nx\r\n", "STORED\r\n");
    assert_eq!(stored_copies(&cluster[0]), 1);
    order(&cluster[0], "config set copies 2", "now has --copies 2");
    assert_eq!(stored_copies(&cluster[0]), 2);
}

#[test]
#[ignore = "full suite"]
fn copies_go_up_and_down_under_load_without_a_miss() {
    let cluster = Cluster::builder().nodes(3).profile("local").start();
    write_all(&cluster[0]);
    let all = cluster.addresses();
    let report = run_under_load(&all, |load| {
        for (node, [before, after]) in cluster.iter().zip([[2, 3], [3, 1], [1, 2]]) {
            load.wait_for_writes(SOME_WRITES);
            let plan = format!("copies {before} -> {after} on 3 nodes");
            let output = order(node, &format!("config set copies {after}"), &plan);
            assert!(output.contains(&format!("now has --copies {after}")), "{output}");
            assert_eq!(stored_copies(node), after);
        }
        load.wait_for_writes(SOME_WRITES);
    });
    assert_unnoticed("copies go from 2 to 3 to 1 to 2", &report);
    for node in &cluster {
        assert_has_all_writes(node, &report);
        read_all(node);
    }
    let stored = || cluster.iter().map(|node| node.count("stats", "curr_items")).sum::<usize>();
    wait_until("each key has two copies", || {
        stored() == 2 * (KEYS + report.acknowledged_keys.len())
    });
}

/// The node that dies is the one that was asked for the change.
#[test]
#[ignore = "full suite"]
fn a_crash_while_copies_are_added_loses_nothing() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").start();
    write_all(&cluster[0]);
    let all: Vec<SocketAddr> = cluster[1..].iter().map(Node::address).collect();
    let report = run_under_load(&all, |load| {
        order(&cluster[0], "rebalance pause", "");
        order(&cluster[0], "config set copies 3 --no-wait", "is changing to --copies 3");
        wait_until("copies are due", || {
            cluster.iter().all(|node| node.stat("stats cluster", "ring_phase") == "fill")
        });
        load.wait_for_writes(SOME_WRITES);
        drop(cluster.remove(0));
        wait_until("the node is marked down", || cluster.iter().all(|node| listed(node) == 2));
        let resume = format!("rebalance resume --admin {}", address(&cluster[0]));
        assert_prints(&resume, 1, "Cannot reach node-0");
        wait_until("the change is done", || {
            cluster.iter().all(|node| node.stat("stats cluster", "copies") == "3")
        });
        load.wait_for_writes(SOME_WRITES);
        cluster.start_node(0);
        wait_until_settled(&cluster);
    });
    // A write that is on its way to the node when it dies has an unknown outcome, as in any crash.
    assert!(report.missed.is_empty() && report.failed.len() <= report.clients, "{report}");
    // The node that has returned has a copy of everything.
    drop([cluster.remove(0), cluster.remove(0)]);
    wait_until("the others are marked down", || listed(&cluster[0]) == 1);
    assert_has_all_writes(&cluster[0], &report);
    read_all(&cluster[0]);
}

#[test]
#[ignore = "full suite"]
fn copies_are_not_given_up_until_a_dead_node_is_back() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").start();
    write_all(&cluster[0]);
    drop(cluster.pop());
    wait_until("the node is marked down", || cluster.iter().all(|node| listed(node) == 2));
    order(&cluster[1], "config set copies 1 --no-wait", "waits until node-2 is back");
    wait_for_status(&cluster[0], "", "from --copies 2 to --copies 1, once all nodes are back");
    read_all(&cluster[0]);
    cluster.start_node(2);
    wait_until("the change is done", || {
        cluster.iter().all(|node| node.stat("stats cluster", "copies") == "1")
    });
    read_all(&cluster[0]);
}

#[test]
fn a_node_with_other_options_follows_its_cluster_and_says_so() {
    let mut cluster = Cluster::builder().nodes(2).profile("local").start();
    cluster.start_node_with(2, "--copies 3");
    wait_until_settled(&cluster);
    cluster[2]
        .wait_for_log("the cluster has --copies 2, but this node was started with --copies 3");
    wait_for_status(&cluster[0], "HEALTHY", "but node-2 was started with other options");

    order(&cluster[0], "config set copies 3 --dry-run", "nothing has changed");
    order(&cluster[0], "config set strict-quorum true", "now has --copies 2 --strict-quorum");
    cluster[0].wait_for_log("--strict-quorum was requested by an operator at 127.0.0.1");
    wait_until("all follow", || {
        cluster.iter().all(|node| node.stat("stats cluster", "strict_quorum") == "yes")
    });
    let show = format!("config show --running --copies 3 --admin-listen {}", address(&cluster[2]));
    let shown = assert_prints(&show, 0, "");
    let rows: Vec<Vec<&str>> = shown.lines().map(|row| row.split_whitespace().collect()).collect();
    for row in [["copies", "2", "cluster"], ["strict-quorum", "true", "cluster"]] {
        assert!(rows.contains(&row.to_vec()), "{shown}");
    }
}

#[test]
#[ignore = "full suite"]
fn invalid_settings_are_refused() {
    let cluster = Cluster::builder().nodes(1).profile("local").start();
    let token = bearer(&token_of_name("ringcached"));
    for (name, value, why) in [
        ("copies", "0", "from 1 to 4"),
        ("copies", "5", "from 1 to 4"),
        ("strict-quorum", "maybe", "true or false"),
        ("memory", "64", "only copies and strict-quorum"),
    ] {
        assert_prints(&format!("config set {name} {value}"), 2, why);
        let reply =
            ask(address(&cluster[0]), "POST", &format!("/v1/settings/{name}/{value}"), &token);
        assert!(reply.status == 400 && reply.body.to_string().contains(why), "{reply:?}");
    }
    assert_eq!(ask(address(&cluster[0]), "POST", "/v1/settings/copies/1", "").status, 401);
}

/// The options were never corrected, so the cluster goes back to them.
#[test]
#[ignore = "full suite"]
fn warm_files_survive_another_number_of_copies() {
    let mut cluster = Cluster::builder().nodes(2).profile("local").warm_file().start();
    write_all(&cluster[0]);
    order(&cluster[0], "config set copies 1", "now has --copies 1");
    for node in &cluster {
        node.signal("TERM");
    }
    while !cluster.is_empty() {
        cluster.pop().end();
    }
    (0..2).for_each(|number| cluster.start_node(number));
    wait_until_all_serve(&cluster);
    assert_eq!(cluster[0].stat("stats cluster", "copies"), "2");
    read_all(&cluster[0]);
}
