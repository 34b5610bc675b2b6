//! Slot transfers use a link of their own, and share a busy machine with other work.

use crate::support::cluster::Cluster;
use crate::support::transfers::{KEYS, VALUE_BYTES, peer_stat, read_all, write_all};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

#[test]
#[ignore = "full suite"]
fn transfers_use_their_own_link() {
    let mut cluster = Cluster::builder().nodes(2).memory_mb(128).start();
    write_all(&cluster[0]);
    assert_eq!(peer_stat(&cluster[0], "node-1", "bulk").unwrap(), "no", "no transfer has run yet");
    cluster.start_node(2);
    for node in &cluster[..2] {
        // The link stays open for some seconds after its last use.
        assert_eq!(peer_stat(node, "node-2", "bulk").unwrap(), "yes");
        let items = node.count("stats cluster", "moved_items");
        let bytes = node.count("stats cluster", "moved_bytes");
        assert!((1..=2 * KEYS).contains(&items) && bytes >= items * VALUE_BYTES, "{items} {bytes}");
    }
    read_all(&cluster[2]);
}

/// Otherwise requests queue up behind transfers on a busy machine.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs thread priorities")]
fn transfers_run_at_a_lower_priority_than_workers_on_linux() {
    let cluster = Cluster::builder().nodes(2).start();
    let nice_of = |name: &str| {
        let threads = std::fs::read_dir(format!("/proc/{}/task", cluster[0].pid())).unwrap();
        let read = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("stat"));
        let mut stats = threads.filter_map(|thread| thread.and_then(read).ok());
        let stat = stats.find(|stat| stat.contains(&format!("({name})"))).unwrap();
        // The 19th field, by proc(5).
        stat.split(' ').nth(18).unwrap().parse::<i32>().unwrap()
    };
    assert_eq!(nice_of("transfer"), (nice_of("worker-1") + 10).min(19));
}

/// `.ci/nextest.toml` runs this test alone. The nodes are in the same session as the busy loops, so
/// Linux's autogroups don't shield them.
#[test]
#[ignore = "full suite"]
fn empty_nodes_join_quickly_on_a_starved_machine() {
    let mut cluster = Cluster::builder().nodes(1).profile("lan").start();
    // The loops end when this is dropped, even if the test fails.
    let running = Arc::new(());
    for _ in 0..4 * thread::available_parallelism().unwrap().get() {
        let running = Arc::downgrade(&running);
        thread::spawn(move || while running.strong_count() > 0 {});
    }
    for number in 1..5 {
        let began = Instant::now();
        cluster.start_node(number);
        let took = began.elapsed();
        assert!(took <= Duration::from_secs(5), "node {number} took {took:?} to join");
    }
}
