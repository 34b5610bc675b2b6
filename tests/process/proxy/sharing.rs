//! The applications of a proxy share its connections to the nodes, and must not disturb each other.

use super::{STORED, get, hit, keys, send_each, set, store_all};
use crate::support::cluster::Cluster;
use crate::support::connection::{Connection, binary_request};
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::proxy::Proxy;
use crate::support::wait::wait_until;
use std::io::{ErrorKind, Write};

#[test]
fn a_write_that_waits_for_a_frozen_replica_holds_up_nobody() {
    // Neither deadline passes, and the frozen node is not declared down.
    let cluster = Cluster::builder().nodes(2).profile("wan").flags("--deadline 10s").start();
    let proxy = Proxy::builder(cluster[0].address()).flags("--deadline 60s").start();
    proxy.wait_until_using(2);
    let keys = keys(16);
    let (read, written) = keys.split_at(8);
    let mut reader = proxy.connect();
    store_all(&mut reader, read, "v");

    cluster[1].stall();
    let values = ["small".to_owned(), "large".repeat(20_000)];
    let sets = written.iter().zip(values.iter().cycle()).map(|(key, value)| set(key, value));
    let writers = send_each(&proxy, &sets.collect::<Vec<_>>());
    for key in read {
        reader.ask(&get(key), &hit(key, "v"));
    }
    for writer in writers.into_iter().map(Connection::into_stream) {
        writer.set_nonblocking(true).unwrap();
        assert_eq!(writer.peek(&mut [0]).map_err(|why| why.kind()), Err(ErrorKind::WouldBlock));
    }
}

#[test]
fn a_client_that_pauses_in_a_large_value_holds_up_nobody() {
    let cluster = Cluster::builder().nodes(1).start();
    let proxy = Proxy::of(&cluster);
    let value = "v".repeat(500_000);
    let request = set("large", &value);
    let (first, rest) = request.split_at(300_000);
    let mut slow = send_each(&proxy, &[first]).remove(0);
    let mut other = proxy.connect();
    other.ask(&(set("other", &value) + &get("other")), &[STORED, &hit("other", &value)].concat());
    slow.ask(rest, STORED);
    other.ask(&get("large"), &hit("large", &value));
}

#[test]
fn bad_input_gets_the_reply_of_a_node_and_disturbs_nobody() {
    let cluster = Cluster::builder().nodes(1).start();
    let proxy = Proxy::of(&cluster);
    let mut neighbour = proxy.connect();
    neighbour.ask(&set("neighbour", "v"), STORED);
    let mut endless_packet = binary_request(0x01, &[0; 8], "k", "");
    endless_packet[8..12].fill(0xff);
    let inputs: [Vec<u8>; 12] = [
        "nonsense\r\n".into(),
        "set k 0 0 -1\r\ndelete neighbour\r\n".into(),
        "set k 0 0 1\r\ntoo long\r\n".into(),
        "set k 0 0 100\r\ntoo short".into(),
        get(&"k".repeat(251)).into(),
        set("k", &"v".repeat(2 << 20)).into(),
        "GET / HTTP/1.1\r\n\r\ndelete neighbour\r\n".into(),
        "ms a2V5IA0K 1 b\r\nv\r\nmg a2V5IA0K b k v\r\n".into(),
        vec![0; 100_000],
        binary_request(0x00, &[], "k\r\ndelete neighbour\r\n", ""),
        binary_request(0x7f, &[], "k", "v"),
        endless_packet,
    ];
    for input in inputs {
        let shown = input[..input.len().min(40)].escape_ascii();
        let of_node = cluster[0].connect().exchange_last(&input);
        assert_eq!(proxy.connect().exchange_last(&input), of_node, "{shown}");
        neighbour.ask(&get("neighbour"), &hit("neighbour", "v"));
    }
    assert!(!proxy.stderr().contains("cannot use the node"), "{}", proxy.stderr());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn clients_that_never_read_take_bounded_memory_on_linux() {
    let cluster = Cluster::builder().nodes(1).start();
    let proxy = Proxy::of(&cluster);
    let mut neighbour = proxy.connect();
    let sizes = [("small", 900), ("medium", 60_000), ("large", 900_000), ("neighbour", 1)];
    for (key, len) in sizes {
        neighbour.ask(&set(key, &"v".repeat(len)), STORED);
    }
    let empty = proxy.peak_kb();

    // They ask for many gigabytes.
    let flood = |&(key, _): &(&str, usize)| {
        let mut stream = proxy.connect().into_stream();
        stream.set_nonblocking(true).unwrap();
        // The proxy stops reading at some point.
        let _ = stream.write_all(get(&[key; 100].join(" ")).repeat(100).as_bytes());
        stream
    };
    let _deaf: Vec<_> = sizes[..3].iter().cycle().take(90).map(flood).collect();
    // Each of these gives the proxy a turn for the others too.
    for _ in 0..300 {
        neighbour.ask(&get("neighbour"), &hit("neighbour", "v"));
    }
    let taken = proxy.peak_kb() - empty;
    assert!(taken < 80 << 10, "{taken} kB");
}

#[test]
fn connections_beyond_the_limit_are_refused() {
    let cluster = Cluster::builder().nodes(1).start();
    let proxy = Proxy::builder(cluster[0].address()).flags("-c 1").start();
    let mut first = proxy.connect();
    first.ask("mn\r\n", "MN\r\n");
    assert_eq!(proxy.connect().rest(), "ERROR Too many open connections\r\n");
    assert_eq!(first.count("stats", "rejected_connections"), 1);
    proxy.wait_for_log("as many as -c allows");
}

/// A node has room for only a few watchers.
#[test]
fn a_watch_ends_when_its_client_hangs_up() {
    let cluster = Cluster::builder().nodes(1).start();
    let proxy = Proxy::of(&cluster);
    proxy.connect().ask("watch evictions\r\n", "OK\r\n");
    let mut client = proxy.connect();
    wait_until("the watcher is gone", || client.count("stats", "curr_connections") == 1);
}

#[test]
fn a_node_that_is_full_of_clients_admits_proxies() {
    let folder = Folder::new();
    let users = folder.write("users", "ann:word\n");
    let login =
        format!("--user ann --password-file {}", folder.write("password", "word").display());
    let node = Node::builder().peer_listen("127.0.0.1:0").secret_file(folder.secret_file());
    let node = node.threads(1).auth_file(users).flags("-c 1").start();
    let mut client = node.connect();
    client.ask(&set("auth", "ann word"), STORED);

    let proxies = [(); 3].map(|()| Proxy::builder(node.address()).flags(&login).start());
    for proxy in &proxies {
        let requests = set("large", &"v".repeat(20_000)) + "flush_all\r\n";
        proxy.connect().ask(&requests, "STORED\r\nOK\r\n");
    }
    let counts = ["curr_connections", "rejected_connections"];
    assert_eq!(counts.map(|name| client.count("stats", name)), [1, 0]);

    let mut other = node.connect();
    other.ask("set auth 0 -1 8\r\nann word\r\n", STORED);
    other.send(get("large"));
    assert_eq!(other.rest(), "ERROR Too many open connections\r\n");
}
