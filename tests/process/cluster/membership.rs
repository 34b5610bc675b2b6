//! How nodes become members of a cluster, link to each other and leave.

use crate::support::cluster::{listed, nodes, nodes_at_once, start_another, wait_until_all_serve};
use crate::support::node::{Node, path, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_node_is_ready_once_it_serves() {
    let nodes = nodes_at_once("ready", 3, "");
    for (number, node) in nodes.iter().enumerate() {
        // A ready node is listed by itself and by all nodes that were ready before.
        assert!(listed(node) > number, "{}", node.stderr());
        let log = node.wait_for_log("peers");
        let ring = match number {
            0 => "1 member".to_owned(),
            _ => format!("{} serving", number + 1),
        };
        assert!(log.contains(&ring), "{log}");
        assert!(log.contains(&format!("peers    {number} linked")), "{log}");
    }
}

/// The nodes have different numbers of workers.
#[test]
fn each_worker_has_a_lane_to_each_node() {
    let mut nodes = nodes("lanes", 2, "");
    nodes.push(start_another(&nodes, "lanes", 2, "-t 3"));
    for (node, workers) in nodes.iter().zip(["2", "2", "3"]) {
        let lanes = || {
            let lines = node.connect().lines("stats cluster\r\n");
            lines.iter().filter(|line| line.ends_with(&format!(":lanes {workers}"))).count()
        };
        wait_until("all lanes are linked", || lanes() == 2);
    }
    // One connection more than there are workers, so that each worker serves some.
    let mut clients: Vec<_> =
        nodes.iter().flat_map(|node| [node.connect(), node.connect()]).collect();
    for (number, key) in (0..60).map(|number| (number, format!("key-{number}"))) {
        let writer = number % clients.len();
        clients[writer].ask(&format!("set {key} 0 0 1\r\na\r\n"), "STORED\r\n");
        for client in &mut clients {
            client.ask(&format!("append {key} 0 0 1\r\nb\r\n"), "STORED\r\n");
        }
        let expected = format!("VALUE {key} 0 7\r\nabbbbbb\r\nEND\r\n");
        clients[writer].ask(&format!("get {key}\r\n"), &expected);
    }
}

#[test]
fn a_stopped_node_leaves_the_cluster() {
    let mut nodes = nodes("leave", 3, "");
    let log = nodes.pop().unwrap().stop();
    assert!(!log.contains("panicked"), "{log}");
    for node in &nodes {
        wait_until("it has left", || listed(node) == 2);
    }
}

#[test]
fn a_node_with_the_wrong_secret_cannot_join() {
    let start = |name: &str, flags: &str| {
        let file = path(&format!("cluster-secret-{name}"));
        fs::write(&file, name).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let secret = format!("--secret-file {}", file.display());
        let flags = format!("-p 0 --peer-listen 127.0.0.1:0 {secret} {flags}");
        Node::begin_as(&format!("cluster-{name}"), &flags)
    };
    let mut inside = start("one-and-not-the-other", "");
    inside.become_ready();
    let join = inside.ready["peer"].as_str().unwrap();
    let outside = start("the-other-and-not-the-one", &format!("--join {join}"));
    inside.wait_for_log("ignored gossip from 127.0.0.1: ");
    // The node learns that it was refused, but not which setting differs.
    let log = outside.wait_for_log("a different secret or cluster name");
    assert!(log.contains(join) && !outside.ready_file.exists(), "{log}");
    assert_eq!(listed(&inside), 1);
    // The refusal is logged once, however often the node tries.
    let log = inside.stop();
    assert_eq!(log.matches("ignored gossip from").count(), 1, "{log}");
}

/// The two clusters have the same name, and no secret to tell them apart.
#[test]
fn a_node_of_another_cluster_at_a_lost_nodes_address_stays_a_stranger() {
    let mut ours = nodes("reused-ours", 3, "--profile local");
    let theirs = nodes("reused-theirs", 1, "--profile local");
    ours[0].connect().ask("set k 0 0 4\r\nours\r\n", "STORED\r\n");
    theirs[0].connect().ask("set k 0 0 6\r\ntheirs\r\n", "STORED\r\n");
    let peer = |node: &Node| node.ready["peer"].as_str().unwrap().to_owned();
    let reused = peer(&ours.pop().unwrap());
    let flags = format!(
        "-t 1 --profile local --peer-listen {reused} --node-id cluster-reused-ours-2 --join {}",
        peer(&theirs[0])
    );
    let stranger = Node::start("cluster-reused-stranger", &flags);
    // A join takes long enough for our nodes to have greeted the address in the meantime.
    ours.push(start_another(&ours, "reused-ours", 3, "--profile local"));
    wait_until_all_serve(&ours);
    wait_until_all_serve(&[&theirs[0], &stranger]);
    ours[0].connect().ask("get k\r\n", "VALUE k 0 4\r\nours\r\nEND\r\n");
    stranger.connect().ask("get k\r\n", "VALUE k 0 6\r\ntheirs\r\nEND\r\n");
}
