//! Warm restarts: nodes that come back with their items.

use crate::support::cluster::{nodes, on_ring, start_another, wait_until_all_serve};
use crate::support::node::{Node, path, stable_port, wait_until};
use socket2::{Domain, Socket, Type};
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

const KEYS: usize = 100;

fn warm_file(name: &str) -> PathBuf {
    path(&format!("cluster-{name}.warm"))
}

/// Starts nodes of which the last has a warm file. Also returns the flags that restart it.
pub(super) fn nodes_with_file(name: &str, count: usize, flags: &str) -> (Vec<Node>, String) {
    let file = warm_file(name);
    let _ = fs::remove_file(&file);
    let flags = format!("--profile local {flags}");
    let mut nodes = nodes(name, count - 1, &flags);
    let last = count - 1;
    let first = nodes[0].ready["peer"].as_str().unwrap();
    let restart_flags = format!(
        "-p {} -t 2 --peer-listen 127.0.0.1:0 --join {first} --node-id cluster-{name}-{last} \
         --warm-file {} {flags}",
        stable_port(),
        file.display()
    );
    nodes.push(Node::start_as(&format!("cluster-{name}-{last}"), &restart_flags));
    wait_until_all_serve(&nodes);
    (nodes, restart_flags)
}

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
    change_while_away("warm-gone", "", |_| {});
}

/// By then its slots have other owners.
#[test]
fn a_file_is_read_after_the_grace_period() {
    change_while_away("warm-late", "--grace 1", |others| {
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
fn change_while_away(name: &str, flags: &str, wait: impl FnOnce(&[Node])) {
    let (mut nodes, restart_flags) = nodes_with_file(name, 3, &format!("--write-ack all {flags}"));
    fill(&nodes[0]);
    let log = nodes.pop().unwrap().stop_by("INT");
    assert!(log.contains(" written: "), "{log}");
    wait(&nodes);
    let mut client = nodes[0].connect();
    for number in 0..KEYS {
        client.ask(&format!("delete gone-{number}\r\n"), "DELETED\r\n");
        client.ask(&format!("set new-{number} 0 0 3\r\nnew\r\n"), "STORED\r\n");
    }
    let back = Node::start_as(&format!("cluster-{name}-again"), &restart_flags);
    let log = back.wait_for_log(" read: ");
    assert!(!log.contains(" read: 0 items"), "{log}");
    nodes.push(back);
    wait_until_all_serve(&nodes);
    for node in &nodes {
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
    let file = warm_file("warm-alone");
    let _ = fs::remove_file(&file);
    let port = stable_port();
    let flags = format!("-p {port} -t 2 --warm-file {}", file.display());
    let alone = Node::start_as("cluster-warm-alone", &flags);
    fill(&alone);
    alone.stop_by("TERM");
    let cluster = "--profile local --peer-listen 127.0.0.1:0";
    let first = Node::start_as("cluster-warm-alone-0", &format!("{flags} {cluster} --node-id a"));
    let joined = start_another(std::slice::from_ref(&first), "warm-alone", 1, "--profile local");
    let nodes = [first, joined];
    wait_until_all_serve(&nodes);
    assert_items_kept(&nodes);
}

const MANY: usize = 100_000;
const CHANGED: usize = 100;
const BATCH: usize = 1000;

/// Items that a node has sent to others.
fn transferred_items(node: &Node) -> usize {
    let lines = node.connect().lines("stats cluster\r\n");
    let count = lines.iter().find_map(|line| line.strip_prefix("STAT moved_items "));
    count.unwrap().parse().unwrap()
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
fn a_warm_restart_transfers_only_what_changed() {
    let (mut nodes, restart_flags) = nodes_with_file("warm-few", 3, "-m 128 --grace 120");
    write(&nodes[0], 0..MANY, "old");
    let log = nodes.pop().unwrap().stop_by("INT");
    assert!(log.contains(" written: "), "{log}");
    let before: usize = nodes.iter().map(transferred_items).sum();
    write(&nodes[0], 0..CHANGED, "new");
    let back = Node::start_as("cluster-warm-few-again", &restart_flags);
    nodes.push(back);
    wait_until_all_serve(&nodes);
    let transferred = nodes[..2].iter().map(transferred_items).sum::<usize>() - before;
    // Each changed item may come with the rest of its slot.
    assert!(
        (1..10 * CHANGED).contains(&transferred),
        "{transferred} of {MANY} items, not {CHANGED}"
    );
    for (key, value) in [(0, "new"), (CHANGED - 1, "new"), (CHANGED, "old"), (MANY - 1, "old")] {
        let expected = format!("VALUE key-{key} 0 3\r\n{value}\r\nEND\r\n");
        nodes[2].connect().ask(&format!("get key-{key}\r\n"), &expected);
    }
}

/// Meanwhile the other nodes answer: clients of this node would only wait.
#[test]
fn no_client_is_accepted_before_the_file_is_read() {
    let (mut nodes, restart_flags) = nodes_with_file("warm-door", 2, "-m 128");
    write(&nodes[0], 0..MANY, "old");
    let last = nodes.pop().unwrap();
    let file = warm_file("warm-door");
    let client = last.ready["client"].as_str().unwrap().to_owned();
    let log = last.stop_by("INT");
    assert!(log.contains(" written: "), "{log}");
    let mut back = Node::begin_as("cluster-warm-door-again", &restart_flags);
    let bytes = fs::metadata(&file).unwrap().len();
    wait_until("it accepts connections", || TcpStream::connect(&client).is_ok());
    assert!(bytes_read(&back) >= bytes, "the file has not been read yet");
    back.become_ready();
    nodes.push(back);
    wait_until_all_serve(&nodes);
}

/// Bytes that a node has read from files and pipes so far.
fn bytes_read(node: &Node) -> u64 {
    let counts = fs::read_to_string(format!("/proc/{}/io", node.child.id())).unwrap();
    let count = counts.lines().find_map(|line| line.strip_prefix("rchar: "));
    count.unwrap().parse().unwrap()
}

/// A port belongs to the first process that listens on it. Two nodes that still read their warm
/// files may both have reserved it.
#[test]
fn a_port_conflict_while_loading_keeps_the_file() {
    let (mut nodes, restart_flags) = nodes_with_file("warm-clash", 2, "-m 128");
    write(&nodes[0], 0..MANY, "old");
    let last = nodes.pop().unwrap();
    let file = warm_file("warm-clash");
    let mut node = last;
    let rival = loop {
        let address = node.address();
        let log = node.stop_by("INT");
        assert!(log.contains(" written: "), "{log}");
        node = Node::begin_as("cluster-warm-clash-again", &restart_flags);
        wait_until("it has begun to read", || file.with_extension("warm.new").exists());
        // If the node already listens, it was faster than this test, which then tries again.
        match try_listen(address) {
            Ok(rival) => break rival,
            Err(_) => node.become_ready(),
        }
    };
    let (status, log) = node.end();
    assert!(status.code() == Some(1) && log.contains("is taken"), "{log}");
    assert!(file.exists(), "{log}");
    drop(rival);
    let back = Node::start_as("cluster-warm-clash-again", &restart_flags);
    back.wait_for_log(" read: ");
    nodes.push(back);
    wait_until_all_serve(&nodes);
}

/// Listens on an address that another process has reserved, but does not listen on yet.
fn try_listen(address: SocketAddr) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(1)?;
    Ok(socket)
}

/// No other node has a copy.
#[test]
fn the_only_copy_outlives_a_restart() {
    let (mut nodes, restart_flags) = nodes_with_file("warm-only", 2, "--copies 1");
    fill(&nodes[0]);
    nodes.pop().unwrap().stop_by("INT");
    let back = Node::start_as("cluster-warm-only-again", &restart_flags);
    nodes.push(back);
    wait_until_all_serve(&nodes);
    assert_items_kept(&nodes);
}

/// Its file would look as recent as that of a node that has heard of all deletes.
#[test]
fn a_node_that_is_stopped_while_it_joins_writes_no_file() {
    let file = warm_file("warm-joins");
    let _ = fs::remove_file(&file);
    // No node ever answers at this address.
    let seed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let joins = format!(
        "-p 0 -t 1 --profile local --node-id joins --join {} --warm-file {}",
        seed.local_addr().unwrap(),
        file.display()
    );
    let mut node = Node::begin_as("cluster-warm-joins", &joins);
    node.wait_for_log("no node answers");
    node.signal("TERM");
    wait_until("it has ended", || node.child.try_wait().unwrap().is_some());
    let log = node.stderr();
    assert!(log.contains("not written: the node was still joining"), "{log}");
    assert!(!file.exists());
}
