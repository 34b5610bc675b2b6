//! A node that returns with its items keeps those that are current, and brings back no old ones.

use crate::support::cluster::{Cluster, listed, wait_until_caught_up};
use crate::support::node::Node;
use crate::support::program::program;
use crate::support::wait::wait_until;
use std::ops::Range;

/// Keys in one batch of requests.
const BATCH: usize = 100;

fn write(node: &Node, prefix: &str, numbers: Range<usize>, ttl_s: u32, value: &str) {
    let mut client = node.connect();
    let set = |number| format!("set {prefix}-{number} 0 {ttl_s} {}\r\n{value}\r\n", value.len());
    for from in numbers.clone().step_by(BATCH) {
        let to = numbers.end.min(from + BATCH);
        client.ask(&(from..to).map(set).collect::<String>(), &"STORED\r\n".repeat(to - from));
    }
}

/// The values of those keys that hit.
fn read(node: &Node, prefix: &str, numbers: Range<usize>) -> Vec<String> {
    let mut client = node.connect();
    let keys: Vec<String> = numbers.map(|number| format!("{prefix}-{number}")).collect();
    let lines =
        keys.chunks(BATCH).flat_map(|keys| client.lines(&format!("get {}\r\n", keys.join(" "))));
    lines.filter(|line| !line.starts_with("VALUE ")).collect()
}

/// How many of these keys are in the node's own memory.
fn count_own_items(node: &Node, prefix: &str) -> usize {
    let start = format!("key={prefix}-");
    let lines = node.connect().lines("lru_crawler metadump all\r\n");
    lines.iter().filter(|line| line.starts_with(&start)).count()
}

fn sum(nodes: &[Node], command: &str, what: &str) -> usize {
    nodes.iter().map(|node| node.count(command, what)).sum()
}

#[test]
#[ignore = "full suite"]
fn an_overwritten_value_stays_gone_after_a_stall_although_the_newer_one_has_expired() {
    const KEYS: Range<usize> = 0..200;
    let cluster = Cluster::builder().nodes(3).profile("local").shuffle_connections().start();
    write(&cluster[0], "key", KEYS, 0, "old");
    cluster[2].stall();
    wait_until("others take over", || cluster[..2].iter().all(|node| listed(node) == 2));
    write(&cluster[0], "key", KEYS, 1, "new");
    wait_until("the new values have expired", || read(&cluster[0], "key", KEYS).is_empty());
    cluster[2].signal("CONT");
    wait_until_caught_up(&cluster);
    let old_values: Vec<usize> = cluster.iter().map(|node| read(node, "key", KEYS).len()).collect();
    assert_eq!(old_values, [0, 0, 0], "old values through each node");
}

#[test]
#[ignore = "full suite"]
fn outdated_copies_are_dropped_without_a_notice() {
    const KEYS: Range<usize> = 0..200;
    let mut cluster = Cluster::builder().nodes(2).profile("local").warm_file().start();
    write(&cluster[0], "key", KEYS, 0, "old");
    cluster.pop().stop();
    write(&cluster[0], "key", KEYS, 0, "new");
    cluster.start_node(1);
    cluster[1].wait_for_log("This is routine after a join or a restart");
    let status = program(&format!("status --server {}", cluster[1].address())).output().unwrap();
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.contains("2 members") && !status.contains("dropped"), "{status}");
}

/// The other nodes evict while it is away, so it has items that they have forgotten.
#[test]
#[ignore = "full suite"]
fn a_warm_restart_in_a_full_cluster_keeps_unchanged_items_without_sending_them_again() {
    const UNCHANGED: Range<usize> = 0..10_000;
    const CHANGED: Range<usize> = 0..200;
    let mut cluster = Cluster::builder()
        .nodes(3)
        .profile("local")
        .warm_file()
        .memory_mb(16)
        .grace("120s")
        .start();
    let filler = "x".repeat(4000);
    let mut written = 0;
    let mut write_filler = |node: &Node| {
        write(node, "filler", written..written + BATCH, 0, &filler);
        written += BATCH;
    };
    while cluster.iter().any(|node| node.count("stats", "evictions") == 0) {
        write_filler(&cluster[0]);
    }
    write(&cluster[0], "changed", CHANGED, 0, "old");
    write(&cluster[0], "unchanged", UNCHANGED, 0, &"x".repeat(200));
    // Items that were read outlast the filler.
    assert_eq!(read(&cluster[0], "unchanged", UNCHANGED).len(), UNCHANGED.len());
    let had = count_own_items(&cluster[2], "unchanged");
    assert!((UNCHANGED.len() / 2..UNCHANGED.len()).contains(&had), "{had} items");

    let log = cluster.pop().stop_by("INT");
    assert!(log.contains(" written: "), "{log}");
    let sent_before = sum(&cluster, "stats cluster", "moved_items");
    let evicted_before = sum(&cluster, "stats", "evictions");
    write(&cluster[0], "changed", CHANGED, 0, "new");
    let mut writes = CHANGED.len();
    while sum(&cluster, "stats", "evictions") < evicted_before + 5 * BATCH {
        write_filler(&cluster[0]);
        writes += BATCH;
    }
    cluster.start_node(2);
    wait_until_caught_up(&cluster);

    assert!(read(&cluster[2], "changed", CHANGED).iter().all(|value| value == "new"));
    let has = count_own_items(&cluster[2], "unchanged");
    let sent = sum(&cluster[..2], "stats cluster", "moved_items") - sent_before;
    let sent_again = sent.saturating_sub(writes);
    assert!(
        has >= had * 9 / 10 + sent_again,
        "it has {has} of {had} unchanged items, and was sent {sent} items after {writes} writes"
    );
}
