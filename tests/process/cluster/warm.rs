//! Warm restarts: nodes that come back with their items.

use crate::support::cluster::{Cluster, on_ring, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::reservation::Ports;
use crate::support::wait::wait_until;
use std::fs::{self, File};
use std::net::TcpListener;
use std::net::TcpStream;
use std::process::Command;

const KEYS: usize = 100;

fn fill(node: &Node) {
    let mut client = node.connect();
    for number in 0..KEYS {
        client.ask(&format!("set gone-{number} 0 0 3\r\nold\r\n"), "STORED\r\n");
        client.ask(&format!("set new-{number} 0 0 3\r\nold\r\n"), "STORED\r\n");
        client.ask(&format!("set kept-{number} 0 0 3\r\nold\r\n"), "STORED\r\n");
    }
}

#[test]
fn items_deleted_during_a_restart_stay_deleted() {
    change_while_away("", |_| {});
}

/// By then its slots have other owners.
#[test]
#[ignore = "full suite"]
fn a_file_is_read_after_the_grace_period() {
    change_while_away("--grace 1", |others| {
        // It keeps them for as long as nothing is written.
        fill(&others[0]);
        wait_until("its slots have other owners", || on_ring(&others[0]) == others.len());
    });
}

/// Each node answers for what [`fill`] wrote.
fn assert_items_kept(nodes: &[Node]) {
    for node in nodes {
        let mut client = node.connect();
        for number in 0..KEYS {
            let expected = format!("VALUE kept-{number} 0 3\r\nold\r\nEND\r\n");
            client.ask(&format!("get kept-{number}\r\n"), &expected);
        }
    }
}

/// Deletes and writes made while a node was away are in effect on all nodes.
fn change_while_away(flags: &str, wait: impl FnOnce(&[Node])) {
    let mut cluster = Cluster::builder().nodes(3).profile("local").warm_file().flags(flags).start();
    fill(&cluster[0]);
    let log = cluster.pop().stop_by("INT");
    assert!(log.contains(" written: "), "{log}");
    wait(&cluster);
    let mut client = cluster[0].connect();
    for number in 0..KEYS {
        client.ask(&format!("delete gone-{number}\r\n"), "DELETED\r\n");
        client.ask(&format!("set new-{number} 0 0 3\r\nnew\r\n"), "STORED\r\n");
    }
    cluster.start_node(2);
    let log = cluster[2].wait_for_log(" read: ");
    assert!(!log.contains(" read: 0 items"), "{log}");
    wait_until_all_serve(&cluster);
    for node in &cluster {
        let mut client = node.connect();
        for number in 0..KEYS {
            client.ask(&format!("get gone-{number}\r\n"), "END\r\n");
            for (key, value) in [("new", "new"), ("kept", "old")] {
                let expected = format!("VALUE {key}-{number} 0 3\r\n{value}\r\nEND\r\n");
                client.ask(&format!("get {key}-{number}\r\n"), &expected);
            }
        }
    }
}

#[test]
fn a_node_that_ran_alone_brings_its_items_into_a_cluster() {
    let mut cluster = Cluster::builder().profile("local").warm_file().start();
    let alone = Node::builder().threads(2).warm_file(cluster.warm_file(0)).start();
    fill(&alone);
    alone.stop_by("TERM");
    (0..2).for_each(|number| cluster.start_node(number));
    wait_until_all_serve(&cluster);
    assert_items_kept(&cluster);
}

/// The cluster has grown one node at a time, so a ring that is founded anew would have other owners.
#[test]
#[ignore = "full suite"]
fn all_nodes_restart_together_with_all_items_beside_an_empty_one() {
    const WARM: usize = 5;
    let zone = |number: usize| format!("--zone zone-{}", number % 3);
    let mut cluster = Cluster::builder().profile("local").threads(1).warm_file().start();
    for number in 0..WARM {
        cluster.start_node_with(number, &zone(number));
        wait_until_all_serve(&cluster);
    }
    fill(&cluster[0]);
    cluster.iter().for_each(|node| node.signal("INT"));
    for _ in 0..WARM {
        let (_, log) = cluster.pop().end();
        assert!(log.contains(" written: "), "{log}");
    }

    // A node also takes the ports after its peer port.
    let ports = [(); WARM + 1].map(|()| Ports::reserve());
    let peer = |number: usize| format!("127.0.0.1:{}", ports[number].nth(0));
    let nodes = [WARM, 3, 0, 4, 2, 1].map(|number| {
        let node = cluster.node_builder(number).flags(&zone(number)).peer_listen(peer(number));
        (0..=WARM).fold(node, |node, seed| node.join(peer(seed))).spawn()
    });
    for mut node in nodes {
        node.become_ready();
        cluster.push(node);
    }
    wait_until_all_serve(&cluster);
    assert_items_kept(&cluster);
}

const MANY: usize = 100_000;
const CHANGED: usize = 100;
const BATCH: usize = 1000;

/// Items that these nodes have sent to others.
fn transferred_items(nodes: &[Node]) -> usize {
    nodes.iter().map(|node| node.count("stats cluster", "moved_items")).sum()
}

fn write(node: &Node, keys: std::ops::Range<usize>, value: &str) {
    let mut client = node.connect();
    for from in keys.clone().step_by(BATCH) {
        let to = keys.end.min(from + BATCH);
        let sets = (from..to).map(|key| format!("set key-{key} 0 0 3\r\n{value}\r\n"));
        client.ask(&sets.collect::<String>(), &"STORED\r\n".repeat(to - from));
    }
}

/// Items that the node has kept are not sent again.
#[test]
#[ignore = "full suite"]
fn a_warm_restart_transfers_only_what_changed() {
    let mut cluster = Cluster::builder()
        .nodes(3)
        .profile("local")
        .warm_file()
        .memory_mb(128)
        .grace("120s")
        .start();
    write(&cluster[0], 0..MANY, "old");
    let log = cluster.pop().stop_by("INT");
    assert!(log.contains(" written: "), "{log}");
    let before = transferred_items(&cluster);
    write(&cluster[0], 0..CHANGED, "new");
    cluster.start_node(2);
    wait_until_all_serve(&cluster);
    let transferred = transferred_items(&cluster[..2]) - before;
    // Each changed item may come with the rest of its slot.
    assert!(
        (1..10 * CHANGED).contains(&transferred),
        "{transferred} of {MANY} items, not {CHANGED}"
    );
    for (key, value) in [(0, "new"), (CHANGED - 1, "new"), (CHANGED, "old"), (MANY - 1, "old")] {
        let expected = format!("VALUE key-{key} 0 3\r\n{value}\r\nEND\r\n");
        cluster[2].connect().ask(&format!("get key-{key}\r\n"), &expected);
    }
}

/// Meanwhile the other nodes answer: clients of this node would only wait.
#[test]
#[ignore = "full suite"]
fn no_client_is_accepted_before_the_file_is_read() {
    let mut cluster =
        Cluster::builder().nodes(2).profile("local").warm_file().memory_mb(128).start();
    write(&cluster[0], 0..MANY, "old");
    let last = cluster.pop();
    let file = cluster.warm_file(1);
    let client = last.address();
    let log = last.stop_by("INT");
    assert!(log.contains(" written: "), "{log}");
    let mut back = cluster.node_builder(1).spawn();
    let bytes = fs::metadata(&file).unwrap().len();
    wait_until("it accepts connections", || TcpStream::connect(client).is_ok());
    assert!(bytes_read(&back) >= bytes, "the file has not been read yet");
    back.become_ready();
    cluster.push(back);
    wait_until_all_serve(&cluster);
}

/// Bytes that a node has read from files and pipes so far.
fn bytes_read(node: &Node) -> u64 {
    let counts = fs::read_to_string(format!("/proc/{}/io", node.pid())).unwrap();
    let count = counts.lines().find_map(|line| line.strip_prefix("rchar: "));
    count.unwrap().parse().unwrap()
}

/// A port belongs to the first process that listens on it. Two nodes that still read their warm
/// files may both have reserved it.
#[test]
#[ignore = "full suite"]
fn a_port_conflict_while_loading_keeps_the_file() {
    let mut cluster =
        Cluster::builder().nodes(2).profile("local").warm_file().memory_mb(128).start();
    fill(&cluster[0]);
    let address = cluster[1].address();
    let log = cluster.pop().stop_by("INT");
    assert!(log.contains(" written: "), "{log}");

    // A node binds its client port, then its peer port, and then opens the draft of its next warm
    // file. If that is a FIFO, the node blocks there until somebody opens the other end.
    let file = cluster.warm_file(1);
    let draft = file.with_extension("warm.new");
    assert!(Command::new("mkfifo").arg("-m600").arg(&draft).status().unwrap().success());
    let ports = Ports::reserve();
    let node = cluster.node_builder(1).peer_listen(format!("127.0.0.1:{}", ports.nth(0))).spawn();
    wait_until("it has bound its ports", || is_udp_port_bound(ports.nth(0)));
    let rival = TcpListener::bind(address).unwrap();
    // The node finds that its draft has been moved away, and creates a real one.
    let fifo = file.with_extension("fifo");
    fs::rename(draft, &fifo).unwrap();
    let _other_end = File::options().read(true).write(true).open(fifo).unwrap();

    let (status, log) = node.end();
    assert!(status.code() == Some(1) && log.contains("is taken"), "{log}");
    assert!(file.exists(), "{log}");
    drop(rival);
    cluster.start_node(1);
    cluster[1].wait_for_log(" read: ");
    wait_until_all_serve(&cluster);
}

fn is_udp_port_bound(port: u16) -> bool {
    fs::read_to_string("/proc/net/udp").unwrap().contains(&format!(":{port:04X} "))
}

/// No other node has a copy.
#[test]
#[ignore = "full suite"]
fn the_only_copy_outlives_a_restart() {
    let mut cluster = Cluster::builder().nodes(2).profile("local").warm_file().copies(1).start();
    fill(&cluster[0]);
    cluster.pop().stop_by("INT");
    cluster.start_node(1);
    wait_until_all_serve(&cluster);
    assert_items_kept(&cluster);
}

/// It may have started with the only copies of some items.
#[test]
#[ignore = "full suite"]
fn a_node_that_is_stopped_while_it_joins_writes_its_file() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    // No node ever answers at this address.
    let seed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let node = Node::builder().id("joins").threads(1).profile("local").warm_file(&file);
    let node = node.join(seed.local_addr().unwrap()).spawn();
    node.wait_for_log("no node answers");
    node.signal("TERM");
    let (_, log) = node.end();
    assert!(file.exists(), "{log}");
}
