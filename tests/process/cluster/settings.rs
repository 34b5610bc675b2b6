//! The settings that belong to a cluster, and how they change while it serves.

use super::scaling::{SOME_WRITES, assert_unnoticed, wait_until_settled};
use crate::support::cluster::{Cluster, listed, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::http::{address, get};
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
    assert_prints(&format!("{command} --server {}", address(node)), 0, text)
}

/// How many of its owners have one of the keys of [`write_all`].
fn stored_copies(node: &Node) -> usize {
    let report = get(node, "/v1/keys/key-7").body;
    report["copies"].as_array().unwrap().iter().filter(|copy| !copy["item"].is_null()).count()
}

const CHANGED: &str = "copies = 3\n[namespaces.shop]\nprefix = 'shop:'\nmin = '20%'\n";

/// Whether `config show --running` has a row that begins with these words.
fn shows(node: &Node, words: &str) -> bool {
    let shown = order(node, "config show --running", "");
    shown.lines().any(|row| row.split_whitespace().collect::<Vec<_>>().join(" ").starts_with(words))
}

fn has_changed(node: &Node) -> bool {
    shows(node, "copies 3 cluster") && shows(node, "namespaces.shop.min 20% cluster")
}

fn wait_for_copies(cluster: &Cluster, copies: usize) {
    wait_until("the change is done", || {
        cluster.iter().all(|node| node.count("stats cluster", "copies") == copies)
    });
}

fn restart_all(cluster: &mut Cluster) {
    let count = cluster.len();
    cluster.iter().for_each(|node| node.signal("TERM"));
    while !cluster.is_empty() {
        cluster.pop().end();
    }
    (0..count).for_each(|number| cluster.start_node(number));
    wait_until_all_serve(cluster);
}

#[test]
#[ignore = "full suite"]
fn a_change_is_pending_until_every_node_has_it() {
    let cluster = Cluster::builder().nodes(3).config("").start();
    cluster[0].connect().ask("set key-7 0 0 1\r\nx\r\n", "STORED\r\n");
    let folder = Folder::new();
    let check = format!("config check {}", folder.write("new.toml", CHANGED).display());
    order(&cluster[0], &check, "will be copied");
    let change = "copies 2 -> 3; add namespace shop (prefix = shop:, min = 20%)";
    for node in &cluster[..2] {
        let printed = node.reload(CHANGED);
        assert!(printed.ends_with(&format!(": once all nodes have it: {change}\n")), "{printed}");
    }
    wait_for_status(
        &cluster[0],
        "HEALTHY",
        &format!("node-2 lacks, so this change is pending: {change}"),
    );
    assert!(shows(&cluster[0], "copies 2 cluster") && !shows(&cluster[0], "namespaces"));
    assert_eq!(stored_copies(&cluster[0]), 2);

    cluster[2].reload(CHANGED);
    wait_until("all follow", || cluster.iter().all(has_changed));
    assert_eq!(stored_copies(&cluster[0]), 3);
    order(&cluster[0], &check, "already has these");
}

#[test]
#[ignore = "full suite"]
fn a_rolling_restart_applies_a_change_which_outlasts_a_restart_of_all_nodes() {
    let mut cluster = Cluster::builder().nodes(5).config("").start();
    write_all(&cluster[0]);
    cluster.set_config(CHANGED);
    for number in 0..5 {
        assert!(shows(&cluster[4], "copies 2 cluster"));
        cluster.remove(0).stop();
        cluster.start_node(number);
        read_all(&cluster[0]);
        wait_until_settled(&cluster);
    }
    wait_until("all follow", || cluster.iter().all(has_changed));
    read_all(&cluster[0]);
    restart_all(&mut cluster);
    assert!(cluster.iter().all(has_changed));
}

#[test]
fn a_node_shows_the_options_that_it_really_has() {
    let node = Node::builder().config("connections = 200").flags("-m 256").start();
    let printed = node.reload(&format!("connections = 300\n{CHANGED}port = 0"));
    assert!(printed.contains("needs a restart: connections, the ports of namespaces"), "{printed}");
    assert!(shows(&node, "memory 256 command line") && shows(&node, "connections 200 "));
    assert!(has_changed(&node) && !shows(&node, "namespaces.shop.port"));
    node.connect().ask("cache_memlimit 100\r\n", "OK\r\n");
    assert!(shows(&node, "memory 100 a client"));
}

#[test]
fn commands_find_the_node_and_the_secret_in_its_config_file() {
    let folder = Folder::new();
    let secret = folder.secret_file();
    let node = Node::builder().secret_file(&secret).start();
    let text = format!(
        "admin-listen = '0.0.0.0:{}'\nsecret-file = '{}'",
        address(&node).port(),
        secret.display()
    );
    let file = folder.write("node.toml", text);
    assert_prints(&format!("reload --server {}", address(&node)), 1, "secret is missing");
    assert_prints(&format!("reload --config {}", file.display()), 0, "nothing has changed");
}

#[test]
#[ignore = "full suite"]
fn copies_go_up_and_down_under_load_without_a_miss() {
    let mut cluster = Cluster::builder().nodes(5).profile("local").config("").start();
    write_all(&cluster[0]);
    let all = cluster.addresses();
    let report = run_under_load(&all, |load| {
        for copies in [3, 1, 2] {
            load.wait_for_writes(SOME_WRITES);
            cluster.reload(&format!("copies = {copies}"));
            wait_for_copies(&cluster, copies);
            assert_eq!(stored_copies(&cluster[0]), copies);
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

/// The node that dies is the one that coordinates the change.
#[test]
#[ignore = "full suite"]
fn a_crash_while_copies_are_added_loses_nothing() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").config("").start();
    write_all(&cluster[0]);
    let all: Vec<SocketAddr> = cluster[1..].iter().map(Node::address).collect();
    let report = run_under_load(&all, |load| {
        order(&cluster[0], "rebalance pause", "");
        cluster.reload("copies = 3");
        wait_until("copies are due", || {
            cluster.iter().all(|node| node.stat("stats cluster", "ring_phase") == "fill")
        });
        load.wait_for_writes(SOME_WRITES);
        drop(cluster.remove(0));
        wait_until("the node is marked down", || cluster.iter().all(|node| listed(node) == 2));
        let resume = format!("rebalance resume --server {}", address(&cluster[0]));
        assert_prints(&resume, 1, "Cannot reach node-0");
        wait_for_copies(&cluster, 3);
        load.wait_for_writes(SOME_WRITES);
        cluster.start_node(0);
        wait_until_settled(&cluster);
    });
    assert!(report.missed.is_empty() && report.failed.is_empty(), "{report}");
    // The node that has returned has a copy of everything.
    drop([cluster.remove(0), cluster.remove(0)]);
    wait_until("the others are marked down", || listed(&cluster[0]) == 1);
    assert_has_all_writes(&cluster[0], &report);
    read_all(&cluster[0]);
}

#[test]
#[ignore = "full suite"]
fn copies_are_not_given_up_until_a_dead_node_is_back() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").config("").start();
    write_all(&cluster[0]);
    drop(cluster.pop());
    wait_until("the node is marked down", || cluster.iter().all(|node| listed(node) == 2));
    cluster.reload("copies = 1");
    wait_for_status(&cluster[0], "", "node-2 lacks, so this change is pending: copies 2 -> 1");
    read_all(&cluster[0]);
    cluster.start_node(2);
    wait_for_copies(&cluster, 1);
    read_all(&cluster[0]);
}

#[test]
#[ignore = "full suite"]
fn a_node_with_an_outdated_file_follows_its_cluster_and_is_named() {
    let mut cluster = Cluster::builder().nodes(2).profile("local").config(CHANGED).start();
    cluster.set_config("");
    for _ in ["joins", "returns"] {
        cluster.start_node(2);
        wait_until_settled(&cluster);
        cluster[2].wait_for_log(
            "the cluster has --copies 3, but this node's configuration has --copies 2",
        );
        wait_for_status(
            &cluster[0],
            "HEALTHY",
            "node-2 has a configuration that node-0 and node-1 lack",
        );
        assert!(cluster.iter().all(has_changed));
        cluster.pop().stop();
    }
}

#[test]
#[ignore = "full suite"]
fn warm_files_survive_another_number_of_copies() {
    let mut cluster =
        Cluster::builder().nodes(2).profile("local").config("copies = 1").warm_file().start();
    write_all(&cluster[0]);
    cluster.set_config("copies = 2");
    restart_all(&mut cluster);
    assert_eq!(cluster[0].stat("stats cluster", "copies"), "2");
    read_all(&cluster[0]);
}

#[test]
#[ignore = "full suite"]
fn an_outdated_node_that_outlives_the_others_waits_for_a_reload() {
    let mut cluster =
        Cluster::builder().nodes(2).profile("local").grace("1s").config(CHANGED).start();
    cluster.set_config("");
    cluster.start_node(2);
    wait_until_settled(&cluster);
    drop([cluster.remove(0), cluster.remove(0)]);
    wait_for_status(
        &cluster[0],
        "",
        "are gone, so this change in the configuration of node-2 is pending",
    );
    assert!(has_changed(&cluster[0]));
    cluster.reload("");
    wait_until("the node has its own settings", || shows(&cluster[0], "copies 2 cluster"));
}

#[test]
fn a_command_with_a_config_file_reaches_no_other_node() {
    let folder = Folder::new();
    let file = folder.write("node.toml", "");
    let reload = format!("reload --config {}", file.display());
    let _neighbour = Node::builder().start();
    assert_prints(&reload, 3, "no node on this machine runs with");
    let node = Node::builder().config_file(&file).start();
    assert_prints(&reload, 0, &format!("{}: nothing has changed", address(&node)));
}
