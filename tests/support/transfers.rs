//! Items that are large enough to test slot transfers with, and the statistics of those transfers.

use crate::support::node::Node;
use std::fmt::Write;

pub(crate) const KEYS: usize = 400;

/// Large enough for many messages.
pub(crate) const VALUE_BYTES: usize = 8 << 10;

fn value(number: usize) -> String {
    let mut value = format!("value of {number} ");
    while value.len() < VALUE_BYTES {
        write!(value, "{:x}", value.len()).unwrap();
    }
    value
}

pub(crate) fn write_all(node: &Node) {
    let mut client = node.connect();
    for number in 0..KEYS {
        let value = value(number);
        let set = format!("set key-{number} {number} 0 {}\r\n{value}\r\n", value.len());
        client.ask(&set, "STORED\r\n");
    }
}

pub(crate) fn read_all(node: &Node) {
    let mut client = node.connect();
    for number in 0..KEYS {
        let value = value(number);
        let expected = format!("VALUE key-{number} {number} {}\r\n{value}\r\nEND\r\n", value.len());
        client.ask(&format!("get key-{number}\r\n"), &expected);
    }
}

/// A statistic that one node reports about another.
pub(crate) fn peer_stat(node: &Node, name: &str, what: &str) -> Option<String> {
    let lines = node.connect().lines("stats cluster\r\n");
    let line = lines.iter().find(|line| line.ends_with(&format!(":name {name}")))?;
    let id = line.strip_prefix("STAT ")?.split(':').next()?;
    let start = format!("STAT {id}:{what} ");
    lines.iter().find_map(|line| line.strip_prefix(&start)).map(ToOwned::to_owned)
}
