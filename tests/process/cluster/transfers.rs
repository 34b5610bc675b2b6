//! Slot transfers use a link of their own.

use crate::support::cluster::{nodes, start_another};
use crate::support::transfers::{KEYS, VALUE_BYTES, count, peer_stat, read_all, write_all};

#[test]
fn transfers_use_their_own_link() {
    let mut nodes = nodes("bulk", 2, "-m 128");
    write_all(&nodes[0]);
    assert_eq!(
        peer_stat(&nodes[0], "cluster-bulk-1", "bulk").unwrap(),
        "no",
        "no transfer has run yet"
    );
    nodes.push(start_another(&nodes, "bulk", 2, "-m 128"));
    for node in &nodes[..2] {
        // The link stays open for some seconds after its last use.
        assert_eq!(peer_stat(node, "cluster-bulk-2", "bulk").unwrap(), "yes");
        let items = count(node, "stats cluster", "moved_items");
        let bytes = count(node, "stats cluster", "moved_bytes");
        assert!((1..=2 * KEYS).contains(&items) && bytes >= items * VALUE_BYTES, "{items} {bytes}");
    }
    read_all(&nodes[2]);
}

/// Otherwise requests queue up behind transfers on a busy machine: see decision 15.
#[test]
fn transfers_run_at_a_lower_priority_than_workers() {
    let nodes = crate::support::cluster::nodes("transfer-priority", 2, "");
    let nice_of = |name: &str| {
        let threads = std::fs::read_dir(format!("/proc/{}/task", nodes[0].ready["pid"])).unwrap();
        let read = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("stat"));
        let mut stats = threads.filter_map(|thread| thread.and_then(read).ok());
        let stat = stats.find(|stat| stat.contains(&format!("({name})"))).unwrap();
        // The 19th field, by proc(5).
        stat.split(' ').nth(18).unwrap().parse::<i32>().unwrap()
    };
    assert_eq!(nice_of("transfer"), (nice_of("worker-1") + 10).min(19));
}
