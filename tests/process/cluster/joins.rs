//! Nodes that join others, fail to join, or were not told to.

use crate::support::cluster::{listed, wait_until_all_serve};
use crate::support::incident::{problems, wait_for_status};
use crate::support::node::{Node, program, wait_until};

const KEYS: usize = 300;

/// The node from the first command of the README gets a second node without a restart.
#[test]
fn a_single_node_gains_a_second_without_a_miss() {
    let first = Node::start("joins-alone", "-t 2");
    let status = program(&format!("status --server {}", first.address())).output().unwrap();
    let text = String::from_utf8(status.stdout).unwrap();
    assert!(status.status.success() && text.starts_with("HEALTHY"), "{text}");

    let mut client = first.connect();
    for key in 0..KEYS {
        client.ask(&format!("set key-{key} 0 0 1\r\nv\r\n"), "STORED\r\n");
    }
    let reads_all = |node: &Node| {
        let mut client = node.connect();
        for key in 0..KEYS {
            let expected = format!("VALUE key-{key} 0 1\r\nv\r\nEND\r\n");
            client.ask(&format!("get key-{key}\r\n"), &expected);
        }
    };
    let join = first.ready["peer"].as_str().unwrap();
    let mut second = Node::begin_as("joins-second", &format!("-p 0 -t 2 --join {join}"));
    wait_until("it has joined", || {
        reads_all(&first);
        second.ready_file.exists()
    });
    second.become_ready();
    reads_all(&second);
    wait_until_all_serve(&[first, second]);
}

/// The likeliest mistake: port 11211 instead of 7946.
#[test]
fn joining_a_client_port_suggests_the_peer_port() {
    let first = Node::start("joins-told", "-t 1");
    let client = first.address();
    let peer = first.ready["peer"].as_str().unwrap();
    let flags = format!("-p 0 -t 1 --admin-listen 127.0.0.1:0 --join {client}");
    let lost = Node::begin_as("joins-client-port", &flags);
    let log = lost.wait_for_log(&format!("join that node at {peer}"));
    assert!(log.contains("not in a cluster yet") && !lost.ready_file.exists(), "{log}");
}

/// A copied unit file is enough to cause this.
#[test]
fn a_duplicate_node_id_is_refused() {
    let first = Node::start("joins-id-1", "-t 1 --profile local --node-id seed");
    let join = first.ready["peer"].as_str().unwrap().to_owned();
    let flags = format!("-t 1 --profile local --node-id twin --join {join}");
    let twin = Node::start("joins-id-2", &flags);
    wait_until_all_serve(&[&first, &twin]);
    let (status, log) = Node::begin_as("joins-id-3", &format!("-p 0 --grace 1s {flags}")).end();
    assert_eq!(status.code(), Some(1), "{log}");
    let by = twin.ready["peer"].as_str().unwrap();
    let expected = format!("node ID \"twin\" is already in use by {by}");
    assert!(log.contains(&expected), "{log}");
    // A node that was killed may return at another address.
    drop(twin);
    let back = Node::start("joins-id-4", &flags);
    wait_until_all_serve(&[&first, &back]);
    assert_eq!(listed(&first), 2);
}

/// After a forced delete, Kubernetes starts the new pod while the old one is still running.
#[test]
fn a_successor_waits_for_the_process_that_has_its_node_id() {
    let first = Node::start("joins-successor-1", "-t 1 --profile local --node-id seed");
    let join = first.ready["peer"].as_str().unwrap().to_owned();
    let flags = format!("-t 1 --profile local --node-id pod --join {join}");
    let old = Node::start("joins-successor-2", &flags);
    wait_until_all_serve(&[&first, &old]);
    let mut new = Node::begin_as("joins-successor-3", &format!("-p 0 {flags}"));
    let by = old.ready["peer"].as_str().unwrap();
    new.wait_for_log(&format!("the process at {by} is still using this node's ID"));
    let log = old.stop();
    assert!(!log.contains("took over"), "{log}");
    new.become_ready();
    // The warnings of its wait are history now.
    assert_eq!(problems(&wait_for_status(&new, "HEALTHY", " 2 members ")), [""; 0]);
}

/// Somebody started a node again elsewhere while its first process stalled.
#[test]
fn a_process_that_was_replaced_while_it_stalled_stops() {
    let first = Node::start("joins-stalled-1", "-t 1 --profile local --node-id seed");
    let join = first.ready["peer"].as_str().unwrap().to_owned();
    let flags = format!("-t 1 --profile local --node-id twin --join {join}");
    let stalled = Node::start("joins-stalled-2", &flags);
    wait_until_all_serve(&[&first, &stalled]);
    stalled.signal("STOP");
    let replacement = Node::start("joins-stalled-3", &flags);
    stalled.signal("CONT");
    let by = replacement.ready["peer"].as_str().unwrap();
    stalled.wait_for_log(&format!("the process at {by} took over this node's ID"));
    assert_eq!(stalled.end().0.code(), Some(0));
    wait_until_all_serve(&[&first, &replacement]);
}
