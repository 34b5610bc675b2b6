//! Runs the transcripts of `src/node/tests` through a proxy, whose replies have to be those of a node.

#![allow(clippy::duplicate_mod, reason = "the same tests run through another entrance")]

#[path = "../forwarding/client.rs"]
mod client;
#[path = "../forwarding/large_replies.rs"]
mod large_replies;
#[path = "../../../src/node/tests/transcripts/mod.rs"]
mod transcripts;

use super::{MISS, STORED, hit, set};
use crate::support::cluster::Cluster;
use crate::support::proxy::Proxy;

/// Replies that differ from the recorded ones because of the proxy.
pub(crate) const DIFFERENCES: [(&str, &str); 0] = [];

/// The server that the client connects to.
type Entrance = Proxy;

/// Both nodes have all items, so it doesn't matter which of them the proxy asks for a dump.
fn start() -> (Cluster, Entrance) {
    let cluster = Cluster::builder().nodes(2).start();
    let proxy = Proxy::of(&cluster);
    (cluster, proxy)
}

/// A client that learnt of the nodes would go past the proxy.
#[test]
fn the_nodes_stay_hidden() {
    let mut client = client::Client::new();
    for request in ["config get cluster", "stats ring", "stats cluster", "multiplex 1"] {
        assert_eq!(client.ask(&format!("{request}\r\n")), "ERROR\r\n", "{request}");
    }
}

#[test]
fn commands_for_a_node_keep_their_place_in_a_pipeline() {
    let replies = client::Client::new().ask("set k 0 0 1\r\nv\r\nstats settings\r\nget k\r\n");
    assert!(replies.starts_with("STORED\r\nSTAT maxbytes "), "{replies}");
    assert!(replies.ends_with("\r\nEND\r\nVALUE k 0 1\r\nv\r\nEND\r\n"), "{replies}");
}

/// The proxy usually asks again for a large value, once it has the memory.
#[test]
fn a_read_that_expires_a_large_value_still_returns_it() {
    let value = "v".repeat(600_000);
    let replies = client::Client::new().ask(&(set("k", &value) + "gat -1 k\r\nget k\r\n"));
    assert!(replies == [STORED, &hit("k", &value), MISS].concat(), "{} bytes", replies.len());
}

/// A proxy first asks with too little room for such a value.
#[test]
fn a_read_of_a_large_value_is_executed_once() {
    let value = "v".repeat(300_000);
    for nodes in [1, 3] {
        let cluster = Cluster::builder().nodes(nodes).start();
        let proxy = Proxy::of(&cluster);
        let mut client = proxy.connect();
        for key in super::keys(6) {
            client.ask(&set(&key, &value), STORED);
            client.send(format!("mg {key} v h\r\n"));
            assert_eq!(client.line(), "VA 300000 h0\r\n");
            client.line();
        }
        let hits: usize = cluster.iter().map(|node| node.count("stats", "get_hits")).sum();
        assert_eq!(hits, 6);
    }
}

#[test]
fn a_large_value_is_loaded_from_flash_once_and_stays_there() {
    let cluster = Cluster::builder().nodes(1).memory_mb(8).flash_mb(64).start();
    let proxy = Proxy::of(&cluster);
    let mut client = proxy.connect();
    let value = "v".repeat(300_000);
    for key in super::keys(100) {
        client.ask(&set(&key, &value), STORED);
    }
    assert!(client.request("get key-0\r\n").unwrap() == hit("key-0", &value));
    let counts = ["get_extstore", "recache_from_extstore", "get_hits"];
    assert_eq!(counts.map(|name| cluster[0].count("stats", name)), [1, 0, 1]);
}
