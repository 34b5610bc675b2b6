//! Operator commands such as `status` and `members`, run against real nodes.

use crate::support::cluster::{listed, nodes, start_another, wait_until_all_serve};
use crate::support::node::{Node, program, wait_until};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

/// The exit code and the output of a command. The client port leads it to the admin port.
fn ask(command: &str, node: &Node) -> (i32, String) {
    let line = format!("{command} --server {}", node.address());
    let output = program(&line).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code().unwrap(), text)
}

fn json(command: &str, node: &Node) -> Value {
    let (_, text) = ask(&format!("{command} -o json"), node);
    serde_json::from_str(&text).unwrap()
}

fn is_healthy(node: &Node) -> bool {
    ask("status", node).0 == 0
}

#[test]
fn members_lists_the_details_of_every_node() {
    let nodes = nodes("members", 3, "--zone east --copies 2 --write-ack all");
    for node in &nodes {
        // The last node to join is linked a moment after it is listed.
        wait_until("the cluster is healthy", || is_healthy(node));
        let (code, text) = ask("members", node);
        assert_eq!((code, text.lines().count()), (0, 4), "{text}");
        assert!(text.starts_with("NODE  ") && text.contains("cluster-members-1"), "{text}");
        assert_eq!(text.matches("* ").count(), 1, "{text}");
        let report = json("members", node);
        assert_eq!((&report["schema_version"], &report["copies"]), (&2.into(), &2.into()));
        assert_eq!((&report["health"], &report["write_ack"]), (&"healthy".into(), &"all".into()));
        assert_eq!(report["ring"]["slots_with_too_few_copies"], 0);
        let listed = report["members"].as_array().unwrap();
        assert_eq!(listed.len(), 3);
        let owned: f64 = listed.iter().map(|node| node["primary_share"].as_f64().unwrap()).sum();
        assert!((owned - 1.0).abs() < 1e-9, "{owned}");
        for member in listed {
            let is_me = member["node_id"] == report["node_id"];
            assert_eq!((&member["health"], &member["phase"]), (&"alive".into(), &"serving".into()));
            assert_eq!((&member["zone"], &member["linked"]), (&"east".into(), &true.into()));
            assert_eq!(member["client"] == node.ready["client"], is_me);
            assert!(member["generation"].as_u64().unwrap() > 0);
            assert!(member["report"]["memory"]["limit_bytes"].as_u64().unwrap() > 0, "{member}");
        }
    }
}

/// A cluster with too few nodes for all copies is healthy, but gets a hint.
#[test]
fn status_hints_at_too_few_nodes_for_all_copies() {
    let mut nodes = vec![start_another(&[], "lack", 0, "--copies 3 --on-sigterm drain")];
    let join = nodes[0].ready["peer"].as_str().unwrap().to_owned();
    let has_hint = |node: &Node, owners| {
        let hint = format!("only {owners} of 3 copies: start another node with --join {join}");
        ask("status", node).1.contains(&hint)
    };
    for owners in [1, 2] {
        wait_until("the cluster is healthy", || is_healthy(&nodes[0]));
        // A lone node on a loopback address is taken for a plain memcached.
        assert_eq!(has_hint(&nodes[0], owners), owners == 2);
        nodes.push(start_another(&nodes, "lack", owners, "--copies 3 --on-sigterm drain"));
        wait_until_all_serve(&nodes);
    }
    wait_until("the cluster is healthy", || is_healthy(&nodes[0]));
    assert!(!ask("status", &nodes[0]).1.contains("copies: start another node"));
    nodes.remove(2).stop();
    wait_until("it has left", || has_hint(&nodes[0], 2));
    let (_, text) = ask("members", &nodes[0]);
    assert!(text.lines().any(|line| line.starts_with("cluster-lack-2   left")), "{text}");
}

#[test]
fn a_dead_node_degrades_the_cluster() {
    let mut nodes = nodes("unhealthy", 3, "--profile local --copies 2");
    wait_until("the cluster is healthy", || is_healthy(&nodes[0]));
    drop(nodes.pop());
    wait_until("the node is marked down", || listed(&nodes[0]) == 2);
    let (code, text) = ask("status", &nodes[0]);
    assert_eq!(code, 6, "{text}");
    assert!(text.starts_with("DEGRADED") && text.contains("cluster-unhealthy-2 is down"), "{text}");
    let ring = &json("status", &nodes[0])["ring"];
    assert!(ring["slots_with_too_few_copies"].as_u64().unwrap() > 0, "{ring}");
    assert_eq!(ring["slots_without_copy"], 0, "{ring}");
    assert_eq!(ask("members", &nodes[0]).0, 0);
}

#[test]
fn a_node_that_rejects_writes_is_critical() {
    let node = start_another(&[], "unwritten", 0, "--min-nodes-for-writes 2");
    let (code, text) = ask("status", &node);
    assert_eq!(code, 7, "{text}");
    let problem = "critical  cluster-unwritten-0 rejects writes";
    assert!(text.starts_with("CRITICAL") && text.contains(problem), "{text}");
}

#[test]
fn a_pause_is_shown_until_it_ends() {
    let node = start_another(&[], "halted", 0, "");
    let is_paused = || ask("status", &node).1.contains("rebalancing is paused on cluster-halted-0");
    assert!(!is_paused());
    assert_eq!(ask("rebalance pause", &node).0, 0);
    assert!(is_paused());
    assert_eq!(ask("rebalance resume", &node).0, 0);
    assert!(!is_paused());
}

#[test]
fn nodes_without_a_cluster_are_asked_at_their_admin_port() {
    let alone = Node::start("seen-alone", "--peer-listen off --admin-listen 127.0.0.1:0");
    let admin = alone.ready["admin"].as_str().unwrap().to_owned();
    for command in ["status", "members", "top"] {
        let output = program(&format!("{command} --admin {admin}")).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && text.contains("serving"), "{text}");
        assert_eq!(text.contains("never written"), command == "top", "{text}");
    }
    let output = program(&format!("status --server {}", alone.address())).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && stderr.contains("port 12211"), "{stderr}");
    alone.stop();
    let output = program(&format!("members --admin {admin}")).output().unwrap();
    assert_eq!(output.status.code(), Some(3));
}

#[test]
fn items_are_written_read_and_found() {
    let nodes = nodes("items", 3, "--copies 2");
    assert_eq!(ask("set user:1 one --ttl 1h", &nodes[0]).0, 0);
    assert_eq!(ask("get user:1", &nodes[1]), (0, "one".to_owned()));
    let found = &json("ring owner user:1", &nodes[2])["keys"][0];
    let copies = found["copies"].as_array().unwrap();
    assert_eq!((copies.len(), &copies[0]["is_primary"]), (2, &true.into()), "{found}");
    for copy in copies {
        let item = &copy["item"];
        assert_eq!(
            (&item["version"], &item["value_bytes"]),
            (&copies[0]["item"]["version"], &3.into())
        );
        assert!((3590.0..=3600.0).contains(&item["expires_in_s"].as_f64().unwrap()), "{found}");
    }
    assert_eq!(ask("delete user:1", &nodes[2]).0, 0);
    assert_eq!(ask("get user:1", &nodes[0]), (1, String::new()));
    assert_eq!(ask("delete user:1", &nodes[0]).0, 1);
    let value = b"a\r\nb\0\xff";
    let mut set = program(&format!("set bytes - --server {}", nodes[0].address()));
    let mut set = set.stdin(Stdio::piped()).spawn().unwrap();
    set.stdin.take().unwrap().write_all(value).unwrap();
    assert!(set.wait().unwrap().success());
    let get = program(&format!("get bytes --server {}", nodes[1].address())).output().unwrap();
    assert_eq!(get.stdout, value);
}

#[test]
fn events_and_a_drain_by_name_are_seen_from_any_node() {
    let mut nodes = nodes("watched", 3, "--profile local");
    let mut watch = program(&format!("watch --server {}", nodes[0].address()));
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut wait_for = |text: &str| lines.any(|line| line.unwrap().contains(text));
    assert!(wait_for("INFO   cluster-watched-2  this node is serving"));
    assert_eq!(ask("drain --node cluster-watched-2 --wait", &nodes[0]).0, 0);
    let (status, log) = nodes.pop().unwrap().end();
    assert_eq!(status.code(), Some(0), "{log}");
    assert!(wait_for("node cluster-watched-2 is draining"));
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(ask("drain --node nobody", &nodes[0]).0, 2);
}

#[test]
fn flush_empties_every_node_but_only_when_confirmed() {
    let nodes = nodes("flushed", 2, "--copies 2");
    assert_eq!(ask("set k v", &nodes[0]).0, 0);
    assert_eq!(ask("flush", &nodes[0]).0, 2);
    assert_eq!(ask("get k", &nodes[1]).0, 0);
    assert_eq!(ask("flush --yes", &nodes[0]).0, 0);
    assert_eq!(ask("get k", &nodes[1]).0, 1);
    let protected = Node::start("unflushable", "-F");
    assert_eq!(ask("flush --yes", &protected).0, 1);
}

#[test]
fn stats_prints_the_statistics_of_one_node() {
    let node = Node::start("stats", "-m 128");
    assert_eq!(json("stats", &node)["stats"]["pid"], node.child.id());
    let (code, text) = ask("stats settings", &node);
    let is_the_limit = |line: &str| line.split_whitespace().eq(["maxbytes", "134217728"]);
    assert!(code == 0 && text.lines().any(is_the_limit), "{text}");
}

#[test]
fn ring_commands_describe_and_predict_the_running_cluster() {
    let mut nodes = nodes("planned", 2, "--zone east");
    // Without a name, a node goes by its ID.
    nodes.push(start_another(&nodes, "planned", 2, "--node-id 00000000000000ff --weight 2"));
    wait_until_all_serve(&nodes);
    let wait_for_shares = |predicted: &Value, column: &str, node: &Node| {
        wait_until("the nodes have the predicted shares", || {
            let members = json("members", node)["members"].as_array().unwrap().clone();
            members.iter().all(|member| {
                let mut rows = predicted["nodes"].as_array().unwrap().iter();
                let row = rows.find(|row| row["node"] == member["name"]).unwrap();
                row[column] == member["primary_share"]
            })
        });
    };
    wait_until("the ring has settled", || is_healthy(&nodes[0]));
    wait_for_shares(&json("ring show", &nodes[0]), "primaries_share", &nodes[0]);
    let explained = json("ring owner k --explain", &nodes[0]);
    let stored = json("ring owner k", &nodes[0]);
    assert_eq!(explained["keys"][0]["owners"][0]["node"], stored["keys"][0]["copies"][0]["node"]);
    let plan = json("ring plan --add name=cluster-planned-3,zone=west", &nodes[1]);
    nodes.push(start_another(&nodes, "planned", 3, "--zone west"));
    wait_until_all_serve(&nodes);
    wait_for_shares(&plan, "primaries_after", &nodes[0]);
}
