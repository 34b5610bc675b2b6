//! Client connections: requests, logins, limits and watchers.

use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::wait::wait_until;
use std::collections::BTreeSet;

#[test]
fn clients_store_and_read() {
    let node = Node::builder().start();
    let mut client = node.connect();
    client.ask("set k 5 0 2\r\nhi\r\nget k\r\n", "STORED\r\nVALUE k 5 2\r\nhi\r\nEND\r\n");
    let value = "v".repeat(900_000);
    client.ask(&format!("set large 0 0 900000\r\n{value}\r\n"), "STORED\r\n");
    let reply = format!("VALUE large 0 900000\r\n{value}\r\nEND\r\n");
    client.ask("get large\r\n", &reply);
    client.ask("quit\r\n", "");
    assert_eq!(client.rest(), "");
}

#[test]
fn an_auth_file_requires_a_login() {
    let folder = Folder::new();
    let users = folder.write("users", "ann:secret\n");
    let node = Node::builder().auth_file(&users).start();
    let mut client = node.connect();
    client.ask("get k\r\n", "CLIENT_ERROR unauthenticated\r\n");
    client.ask("set a 0 0 10\r\nann secret\r\nget k\r\n", "STORED\r\nEND\r\n");
}

#[test]
fn connections_are_counted_and_listed() {
    let node = Node::builder().flags("-c 3").start();
    let mut one = node.connect();
    let mut two = node.connect();
    two.ask("version\r\n", "VERSION ");
    let lines = one.lines("stats conns\r\n");
    let peer = two.local_address();
    assert!(lines.iter().any(|line| line.ends_with(&format!("addr tcp:{peer}"))), "{lines:?}");
    let states = lines.iter().filter_map(|line| line.split_once(":state ")).map(|(_, state)| state);
    // In the order of the workers, each of which has one connection.
    let states: BTreeSet<&str> = states.collect();
    assert_eq!(states, ["conn_listening", "conn_parse_cmd", "conn_read"].into());
    let listens = format!(":addr tcp:{}", node.address());
    assert!(lines.iter().any(|line| line.ends_with(&listens)), "{lines:?}");
    let mut three = node.connect();
    three.ask("version\r\n", "VERSION ");
    assert_eq!(
        node.connect().finish("version\r\n").unwrap(),
        "ERROR Too many open connections\r\n"
    );
    let lines = one.lines("stats\r\n");
    for line in [
        "STAT curr_connections 3",
        "STAT total_connections 3",
        "STAT rejected_connections 1",
        // A connection above the limit is accepted, so that it can read an error.
        "STAT accepting_conns 1",
        "STAT time_in_listen_disabled_us 0",
    ] {
        assert!(lines.iter().any(|found| found == line), "{line}: {lines:?}");
    }
}

#[test]
fn stats_show_when_accepting_is_paused() {
    let node = Node::builder().flags("-c 1 -o no_maxconns_fast").start();
    let mut one = node.connect();
    one.ask("version\r\n", "VERSION ");
    let _waits = node.connect();
    wait_until("it stops accepting connections", || {
        let lines = one.lines("stats\r\n");
        let has = |line: &str| lines.iter().any(|found| found == line);
        has("STAT accepting_conns 0") && !has("STAT time_in_listen_disabled_us 0")
    });
}

#[test]
fn watchers_receive_events() {
    let node = Node::builder().threads(2).start();
    let mut watcher = node.connect();
    watcher.ask("watch fetchers\r\n", "OK\r\n");
    let mut client = node.connect();
    for _ in 0..3 {
        client.ask("get missing\r\n", "END\r\n");
        let line = watcher.line();
        assert!(line.contains("type=item_get key=missing status=not_found"), "{line}");
    }
}

/// It could be a proxy, so it gets a moment to say so.
#[test]
#[ignore = "full suite"]
fn a_silent_connection_above_the_limit_is_refused_too() {
    let node = Node::builder().flags("-c 1").start();
    let mut first = node.connect();
    first.ask("mn\r\n", "MN\r\n");
    assert_eq!(node.connect().rest(), "ERROR Too many open connections\r\n");
    assert_eq!(first.count("stats", "rejected_connections"), 1);
}
