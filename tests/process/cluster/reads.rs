//! Reads from real nodes that need not go to the primary.

use crate::support::cluster::nodes;
use crate::support::node::Node;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

fn stat(node: &Node, topic: &str, name: &str) -> String {
    let start = format!("STAT {name} ");
    let lines = node.connect().lines(&format!("stats {topic}\r\n"));
    lines.iter().find_map(|line| line.strip_prefix(&start)).unwrap().to_owned()
}

/// Every owner has all acknowledged writes.
#[test]
fn the_nearest_owner_answers_reads() {
    let nodes = nodes("read-nearest", 3, "--read-from nearest --zone east");
    let mut writer = nodes[0].connect();
    let mut line = "get".to_owned();
    let mut values = String::new();
    for number in 0..60 {
        writer.ask(&format!("set key-{number} 0 0 1\r\nx\r\n"), "STORED\r\n");
        write!(line, " key-{number}").unwrap();
        write!(values, "VALUE key-{number} 0 1\r\nx\r\n").unwrap();
    }
    for node in &nodes {
        let mut client = node.connect();
        client.ask(&format!("{line}\r\n"), &format!("{values}END\r\n"));
        for number in 0..60 {
            let value = format!("VALUE key-{number} 0 1\r\nx\r\nEND\r\n");
            client.ask(&format!("get key-{number}\r\n"), &value);
            client.ask(&format!("mg key-{number} v\r\n"), "VA 1\r\nx\r\n");
        }
        client.ask("delete key-7\r\nget key-7\r\n", "DELETED\r\nEND\r\n");
        client.ask("set key-7 0 0 1\r\nx\r\n", "STORED\r\n");
        assert_eq!(stat(node, "settings", "read_from"), "nearest");
        let counted: u64 = stat(node, "cluster", "reads_from_copies").parse().unwrap();
        // For a third of the keys this node is an owner, but not the primary.
        assert!(counted > 20, "{counted}");
    }
}

/// Each item is read at its primary only. The other owner's memory is full as well, and it must not
/// take the items for unread ones.
#[test]
fn items_that_are_read_survive_the_death_of_their_primary() {
    let mut nodes = nodes("hot", 2, "-m 16");
    let mut client = nodes[0].connect();
    let hot = 1000;
    let value = "v".repeat(1000);
    let mut write = |from: usize, to: usize| {
        let set = |mut sets: String, number| {
            write!(sets, "set key-{number} 0 0 1000\r\n{value}\r\n").unwrap();
            sets
        };
        client.ask(&(from..to).fold(String::new(), set), &"STORED\r\n".repeat(to - from));
    };
    let read_all = (0..hot).fold("get".to_owned(), |line, number| format!("{line} key-{number}"));
    let found = |node: &Node| node.connect().lines(&format!("{read_all}\r\n")).len() / 2;
    // Once more than half of the memory is in use, each item's reads are reported once a second.
    write(0, 12 * hot);
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(2) {
        assert_eq!(found(&nodes[0]), hot);
    }
    for from in (12 * hot..50 * hot).step_by(200) {
        write(from, from + 200);
        found(&nodes[0]);
    }
    drop(nodes.pop());
    let left = found(&nodes[0]);
    assert!(left > hot * 9 / 10, "{left} of {hot} items are left");
}
