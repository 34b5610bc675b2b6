//! Runs Debian's `memccapable`, the conformance test of libmemcached, against a node.
//!
//! It passes in full against memcached 1.6.18, but partly contradicts later versions. The tests
//! that do are listed here with the reason. They must still fail, so that the list stays true.

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::tools::require;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

/// Tests that also fail against memcached 1.6.45, and must fail here.
const OUTDATED: [(&str, &str); 2] = [
    ("ascii delete noreply", "later versions ignore words after the key of a delete"),
    ("ascii delete", "later versions ignore words after the key of a delete"),
];

/// The width of the column with test names.
const NAME_COLUMN: usize = 40;

/// The number of tests.
const TESTS: usize = 54;

#[test]
fn memccapable_passes() {
    let node = Node::builder().standalone().start();
    assert_passes("a node alone", node.address());
    node.stop();
}

#[test]
fn memccapable_passes_through_another_node() {
    let cluster = Cluster::builder().nodes(2).start_with_non_owner();
    assert_passes("a node whose keys are elsewhere", cluster[2].address());
}

fn assert_passes(what: &str, server: SocketAddr) {
    require("memccapable");
    let port = server.port().to_string();
    let run =
        Command::new("memccapable").args(["-h", "127.0.0.1", "-p", &port, "-t", "20"]).output();
    let run = run.unwrap();
    let stdout = String::from_utf8_lossy(&run.stdout);
    let tests: Vec<(&str, bool)> = stdout.lines().flat_map(results).collect();
    assert_eq!(tests.len(), TESTS, "{stdout}");
    let failed: BTreeSet<&str> =
        tests.iter().filter(|(_, passed)| !passed).map(|(name, _)| *name).collect();
    let outdated: BTreeSet<&str> = OUTDATED.iter().map(|(name, _)| *name).collect();
    assert_eq!(failed, outdated, "{stdout}");
    println!("{what}: {} of {TESTS} pass, {} are out of date", TESTS - failed.len(), failed.len());
}

/// Parses the names and results of tests. Each name fills a column. A failed test prints nothing
/// after its name, and the next name follows on the same line.
fn results(line: &str) -> Vec<(&str, bool)> {
    let (columns, last_passed) = match line.strip_suffix("[pass]") {
        Some(columns) => (columns, true),
        None => (line, false),
    };
    let chunks = columns.as_bytes().chunks(NAME_COLUMN);
    let names: Vec<&str> =
        chunks.map(|name| str::from_utf8(name).expect("plain text").trim()).collect();
    let last = names.len().saturating_sub(1);
    let results = names.into_iter().enumerate();
    results
        .filter(|(_, name)| !name.is_empty())
        .map(|(at, name)| (name, at == last && last_passed))
        .collect()
}
