//! How many workers a node uses, and connections that move between them.

use crate::support::cluster::Cluster;
use crate::support::connection::Connection;
use crate::support::folder::Folder;
use crate::support::metrics::{scrape, value};
use crate::support::node::Node;
use crate::support::proxy::Proxy;
use crate::support::wait::wait_until;
use std::fmt::Write;
use std::thread;

fn metric(node: &Node, name: &str) -> f64 {
    value(&scrape(node), &format!("ringcached_{name}")).unwrap()
}

fn moves(node: &Node) -> f64 {
    metric(node, "connections_moved_total")
}

/// Sends pipelines whose replies show each request that is lost, repeated or out of order.
fn check_pipelines(mut client: Connection, name: &str, is_done: impl Fn() -> bool) {
    let counters = [0, 1, 2, 3].map(|number| format!("{name}-{number}"));
    for key in &counters {
        client.ask(&format!("set {key} 0 0 1\r\n0\r\n"), "STORED\r\n");
    }
    for round in 1.. {
        let mut requests = String::new();
        let mut replies = String::new();
        for key in &counters {
            write!(requests, "incr {key} 2 noreply\r\ndecr {key} 1\r\n").unwrap();
            write!(replies, "{round}\r\n").unwrap();
        }
        if round % 20 == 0 {
            let large = format!("{round:08}").repeat(20_000);
            let bytes = large.len();
            write!(requests, "set {name} 0 0 {bytes}\r\n{large}\r\nget {name}\r\n").unwrap();
            write!(replies, "STORED\r\nVALUE {name} 0 {bytes}\r\n{large}\r\nEND\r\n").unwrap();
        }
        client.ask(&requests, &replies);
        if round % 100 == 0 && is_done() {
            return;
        }
        assert!(round < 100_000, "the connections hardly move");
    }
}

#[test]
fn a_node_has_no_more_threads_than_cores_and_starts_with_one_in_use() {
    let node = Node::builder().start();
    let cores = thread::available_parallelism().unwrap().get();
    assert_eq!(node.count("stats", "threads"), cores.min(4));
    assert_eq!(metric(&node, "workers_max") as usize, cores.min(4));
    assert_eq!(metric(&node, "workers_in_use") as usize, 1);
}

#[test]
#[ignore = "full suite"]
fn pipelines_keep_their_order_while_their_connections_move() {
    let cluster = Cluster::builder().nodes(5).threads(3).shuffle_connections().start();
    thread::scope(|scope| {
        for (number, node) in cluster.iter().enumerate().take(2) {
            let is_done = || moves(node) >= 2000.0;
            scope.spawn(move || check_pipelines(node.connect(), &format!("n{number}"), is_done));
        }
    });
}

#[test]
#[ignore = "full suite"]
fn the_connections_of_a_proxy_move_too() {
    let cluster = Cluster::builder().nodes(3).shuffle_connections().start();
    let proxy = Proxy::builder(cluster[0].address()).flags("--deadline 5s").start();
    proxy.wait_until_using(3);
    let is_done = || cluster.iter().map(moves).sum::<f64>() >= 3000.0;
    thread::scope(|scope| {
        for name in ["a", "b", "c"] {
            let client = proxy.connect();
            scope.spawn(move || check_pipelines(client, name, is_done));
        }
    });
}

#[test]
#[ignore = "full suite"]
fn a_watcher_keeps_its_login_and_gets_every_event_while_it_moves() {
    let folder = Folder::new();
    let users = folder.write("users", "ann:word\n");
    let node = Node::builder().threads(3).auth_file(users).shuffle_connections().start();
    let [mut watcher, mut client] = [(); 2].map(|()| {
        let mut connection = node.connect();
        connection.ask("set auth 0 0 8\r\nann word\r\n", "STORED\r\n");
        connection
    });
    watcher.ask("watch fetchers\r\n", "OK\r\n");
    let mut keys = 0..;
    wait_until("they have moved a thousand times each", || {
        for key in keys.by_ref().take(1000) {
            client.ask(&format!("get {key}\r\n"), "END\r\n");
            let line = watcher.line();
            assert!(line.contains(&format!("type=item_get key={key} ")), "{line}");
        }
        moves(&node) >= 2000.0
    });
}
