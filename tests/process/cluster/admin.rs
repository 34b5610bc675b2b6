//! The admin ports of nodes that join, leave and hand over slots.

use super::scaling::{assert_no_failures, wait_until_settled};
use crate::support::cluster::{listed, nodes, start_another};
use crate::support::http::{address, ask, get, reasons, token_of_name};
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::{Node, PATIENCE, program, wait_until};
use serde_json::Value;
use socket2::{Domain, Socket, Type};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

fn store_some(node: &Node) {
    let mut client = node.connect();
    for number in 0..100 {
        client.ask(&format!("set key-{number} 0 0 3\r\nabc\r\n"), "STORED\r\n");
    }
}

/// The entry of one node in the member list of another.
fn member(node: &Node, name: &str) -> Option<Value> {
    let reply = get(node, "/v1/cluster").body;
    reply["members"].as_array()?.iter().find(|member| member["name"] == name).cloned()
}

#[test]
fn members_are_listed_with_all_addresses() {
    let nodes = nodes("admin-members", 3, "--zone east");
    for node in &nodes {
        wait_until("the ring has settled", || {
            get(node, "/v1/cluster").body["ring"]["phase"] == "settled"
        });
        let reply = get(node, "/v1/cluster").body;
        assert_eq!(
            (&reply["cluster"], &reply["node_id"]),
            (&"ringcached".into(), &node.ready["node_id"])
        );
        assert!(reply["ring"]["epoch"].as_u64().unwrap() > 1, "{reply}");
        assert_eq!(reply["members"].as_array().unwrap().len(), 3);
        for (number, other) in nodes.iter().enumerate() {
            let seen = member(node, &format!("cluster-admin-members-{number}")).unwrap();
            for address in ["client", "peer", "admin"] {
                assert_eq!(seen[address], other.ready[address], "{seen}");
            }
            assert_eq!(seen["node_id"], other.ready["node_id"]);
            assert_eq!((&seen["health"], &seen["zone"]), (&"alive".into(), &"east".into()));
            assert_eq!((&seen["phase"], &seen["weight"]), (&"serving".into(), &1.into()));
            assert!(seen["generation"].as_u64().unwrap() > 0);
        }
    }
}

#[test]
fn a_node_that_joins_is_not_ready_yet() {
    let nodes = nodes("admin-joins", 2, "");
    // The stalled node sends no data, and is not considered down at once.
    nodes[1].signal("STOP");
    let name = "cluster-admin-joins-2";
    let join = nodes[0].ready["peer"].as_str().unwrap();
    let flags = format!("-p 0 -t 2 --peer-listen 127.0.0.1:0 --join {join} --node-id {name}");
    let mut third = Node::begin_as(name, &flags);
    let mut admin = None;
    wait_until("the new node is listed", || {
        let member = member(&nodes[0], name);
        admin = member.and_then(|member| member["admin"].as_str()?.parse::<SocketAddr>().ok());
        admin.is_some()
    });
    let reply = ask(admin.unwrap(), "GET", "/readyz", "");
    assert_eq!((reply.status, reasons(&reply)), (503, vec!["joining"]), "{reply:?}");
    assert!(reply.body["reasons"][0]["waits_for"].is_array(), "{reply:?}");
    assert_eq!(ask(admin.unwrap(), "GET", "/livez", "").status, 200);
    let (code, stderr) = end(begin("ready", admin.unwrap()));
    assert!(code == 1 && stderr.contains(" is not ready: joining"), "{code}: {stderr}");
    nodes[1].signal("CONT");
    third.become_ready();
    assert_eq!(get(&third, "/readyz").status, 200);
    assert_eq!(end(begin("ready", admin.unwrap())), (0, String::new()));
}

#[test]
fn a_leaving_node_is_no_longer_ready() {
    let mut nodes = nodes("admin-leaves", 2, "--on-sigterm drain");
    assert_eq!(get(&nodes[0], "/readyz").status, 200);
    // The stalled node acknowledges no phase of the ring change.
    nodes[1].signal("STOP");
    nodes[0].signal("TERM");
    nodes[0].wait_for_log("draining: handing over all keys");
    let reply = get(&nodes[0], "/readyz");
    assert_eq!((reply.status, reasons(&reply)), (503, vec!["leaving"]), "{reply:?}");
    assert_eq!(get(&nodes[0], "/v1/drain").body["state"], "leaving");
    nodes[1].signal("CONT");
    let (status, log) = nodes.remove(0).end();
    assert_eq!(status.code(), Some(0), "{log}");
}

#[test]
fn a_fully_replicated_node_is_safe_to_stop() {
    // A short grace period, so that dead nodes soon own nothing.
    let flags = "--profile local --copies 2 --grace 1s";
    let mut nodes = nodes("admin-safe", 2, flags);
    store_some(&nodes[0]);
    for node in &nodes {
        wait_until("the node is safe to stop", || get(node, "/safe-to-stop").status == 200);
        assert_eq!(get(node, "/safe-to-stop").body["safe"], true);
    }
    drop(nodes.pop());
    // A node counts as missing as soon as it is suspect.
    wait_until("the node is no longer safe to stop", || {
        get(&nodes[0], "/safe-to-stop").status == 503
    });
    wait_until("the node is marked down", || listed(&nodes[0]) == 1);
    let reply = get(&nodes[0], "/safe-to-stop");
    assert_eq!(reply.status, 503, "{reply:?}");
    assert_eq!(reply.body["slots_without_another_owner"], reply.body["slots"]);
    nodes.push(start_another(&nodes, "admin-safe", 2, flags));
    for node in &nodes {
        wait_until("the node is safe to stop", || get(node, "/safe-to-stop").status == 200);
    }
}

#[test]
fn slots_with_one_copy_are_never_safe() {
    let nodes = nodes("admin-one", 2, "--copies 1");
    store_some(&nodes[0]);
    for node in &nodes {
        wait_until("the ring has settled", || {
            reasons(&get(node, "/safe-to-stop")) == ["no_other_owner"]
        });
    }
}

#[test]
fn a_node_leaves_when_it_is_asked_to() {
    let mut nodes = nodes("admin-drain", 2, "");
    store_some(&nodes[0]);
    let admin = address(&nodes[0]);
    let token = token_of_name("ringcached");
    let token = format!("Authorization: Bearer {}\r\n", token.text());
    assert_eq!(ask(admin, "POST", "/v1/drain", "").status, 401);
    assert_eq!(get(&nodes[0], "/v1/drain").body["state"], "stays");
    let response = ask(admin, "POST", "/v1/drain", &token);
    assert_eq!((response.status, &response.body["state"]), (202, &"leaving".into()));
    // The request returns when the hand-over is done, before the node ends.
    assert_eq!(ask(admin, "GET", "/v1/drain?wait_ms=5000", "").body["state"], "handed_over");
    let (status, log) = nodes.remove(0).end();
    assert_eq!(status.code(), Some(0), "{log}");
    assert!(log.contains("drain complete: other nodes own the keys"), "{log}");
    let mut client = nodes[0].connect();
    for number in 0..100 {
        let reply = format!("VALUE key-{number} 0 3\r\nabc\r\nEND\r\n");
        client.ask(&format!("get key-{number}\r\n"), &reply);
    }
}

#[test]
fn a_drain_is_refused_if_draining_is_disabled() {
    let nodes = nodes("admin-no-drain", 1, "--drain-timeout 0");
    let token = token_of_name("ringcached");
    let token = format!("Authorization: Bearer {}\r\n", token.text());
    let reply = ask(address(&nodes[0]), "POST", "/v1/drain", &token);
    assert_eq!(reply.status, 409, "{reply:?}");
}

/// The exit code, and the output on both streams.
fn run(command: &str, node: &Node) -> (i32, String, String) {
    let output = program(&format!("{command} --admin {}", address(node))).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Starts a command without waiting for its end.
fn begin(command: &str, at: SocketAddr) -> Child {
    program(&format!("{command} --admin {at}")).stderr(Stdio::piped()).spawn().unwrap()
}

/// Waits for the end of a command. Returns its exit code and stderr.
fn end(command: Child) -> (i32, String) {
    let output = command.wait_with_output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_drain_under_load_fails_no_request() {
    let mut nodes = nodes("admin-load", 4, "--profile local");
    let all: Vec<SocketAddr> = nodes[..3].iter().map(Node::address).collect();
    let report = run_under_load(&all, |load| {
        load.wait_for_writes(300);
        let (code, _, stderr) = run("drain --wait", &nodes[3]);
        assert_eq!(code, 0, "{stderr}");
        assert!(stderr.contains("Drain complete"), "{stderr}");
        let (status, stderr) = nodes.pop().unwrap().end();
        assert_eq!(status.code(), Some(0), "{stderr}");
        assert!(stderr.contains("drain complete: other nodes own the keys"), "{stderr}");
        wait_until_settled(&nodes);
        load.wait_for_writes(300);
    });
    assert_no_failures("one of four is drained", &report);
    for node in &nodes {
        assert_has_all_writes(node, &report);
        assert!(
            !node.stderr().contains("has been down for too long"),
            "the others did not wait for the drain"
        );
    }
}

#[test]
fn drain_failures_have_distinct_exit_codes() {
    let mut nodes = nodes("admin-exits", 2, "");
    // The stalled node acknowledges no phase of the ring change.
    nodes[1].signal("STOP");
    let (code, _, stderr) = run("drain --wait --timeout 300ms", &nodes[0]);
    assert_eq!(code, 4, "{stderr}");
    nodes[1].signal("CONT");
    let left = nodes.remove(0);
    assert_eq!(left.end().0.code(), Some(0));
    // Nothing answers at a port that is taken by a socket which does not listen.
    let silent = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    silent.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let admin = silent.local_addr().unwrap().as_socket().unwrap();
    let output = program(&format!("drain --wait --admin {admin}")).output().unwrap();
    assert_eq!(output.status.code(), Some(3));
    let alone = Node::start("admin-drain-alone", "--peer-listen off");
    let (code, _, stderr) = run("drain", &alone);
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("it is not in a cluster"), "{stderr}");
    assert_eq!(run("rebalance status", &alone).0, 1);
    assert_eq!(run("drain --timeout", &alone).0, 2);
}

fn rebalance_status(node: &Node) -> Value {
    let (_, text, stderr) = run("rebalance status -o json", node);
    serde_json::from_str(&text).unwrap_or_else(|_| panic!("{stderr}"))
}

#[test]
fn transfers_are_paused_shown_and_resumed() {
    let nodes = nodes("admin-pause", 2, "");
    store_some(&nodes[0]);
    let (code, text, stderr) = run("rebalance pause", &nodes[1]);
    assert_eq!((code, text.lines().count()), (0, 3), "{stderr}");
    assert!(text.lines().skip(1).all(|line| line.ends_with("yes")), "{text}");
    assert_eq!(rebalance_status(&nodes[0])["paused"].as_array().unwrap().len(), 2);
    let name = "cluster-admin-pause-2";
    let join = nodes[0].ready["peer"].as_str().unwrap();
    let flags = format!("-p 0 -t 2 --peer-listen 127.0.0.1:0 --join {join} --node-id {name}");
    let mut third = Node::begin_as(name, &flags);
    let mut rows = Vec::new();
    wait_until("a transfer to the new node is pending", || {
        rows = rebalance_status(&nodes[0])["moves"].as_array().unwrap().clone();
        rows.iter().any(|row| row["target"] == name)
    });
    let row = rows.iter().find(|row| row["target"] == name).unwrap();
    assert!(row["source"].as_str().unwrap().starts_with("cluster-admin-pause-"), "{row}");
    assert!(row["slots"].as_u64().unwrap() > 0, "{row}");
    assert!((0.0..=1.0).contains(&row["share_done"].as_f64().unwrap()), "{row}");
    let is_sender = |node| get(node, "/v1/rebalance").body["moves"][0]["to"] == name;
    assert!(nodes.iter().any(is_sender));
    let reply = member(&nodes[0], name).unwrap();
    assert_eq!(reply["phase"], "joining");
    let (code, text, stderr) = run("rebalance resume -o json", &nodes[0]);
    assert_eq!(code, 0, "{stderr}");
    let reply: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((&reply["paused"], reply["nodes"].as_array().unwrap().len()), (&false.into(), 3));
    let (code, text, stderr) = run("rebalance status --watch", &nodes[1]);
    assert_eq!((code, text.as_str()), (0, ""), "{stderr}");
    assert!(stderr.contains("No rebalance in progress"), "{stderr}");
    third.become_ready();
    assert_eq!(rebalance_status(&third)["moves"].as_array().unwrap().len(), 0);
}

#[test]
fn a_pause_and_a_resume_are_logged() {
    let nodes = nodes("admin-logged", 1, "");
    for _ in 0..2 {
        assert_eq!(run("rebalance pause", &nodes[0]).0, 0);
    }
    nodes[0].wait_for_log("slot transfers paused by an operator");
    assert_eq!(run("rebalance resume", &nodes[0]).0, 0);
    let log = nodes[0].wait_for_log("slot transfers resumed by an operator");
    assert_eq!(log.matches("by an operator").count(), 2, "a repeated pause is not logged");
}

/// Two nodes without replicas, with transfers paused on both: neither can hand over its slots.
fn paused_cluster(name: &str, flags: &str) -> Vec<Node> {
    let nodes = nodes(name, 2, &format!("--copies 1 {flags}"));
    store_some(&nodes[0]);
    wait_until("the ring has settled", || {
        get(&nodes[0], "/v1/cluster").body["ring"]["phase"] == "settled"
    });
    let (code, _, stderr) = run("rebalance pause", &nodes[0]);
    assert_eq!(code, 0, "{stderr}");
    nodes
}

#[test]
fn a_paused_drain_says_so_and_times_out() {
    let mut nodes = paused_cluster("admin-halted", "");
    let (code, _, stderr) = run("drain --wait --timeout 3", &nodes[0]);
    assert_eq!(code, 4, "{stderr}");
    let names = "cluster-admin-halted-0, cluster-admin-halted-1";
    assert!(stderr.contains(&format!("Rebalancing is paused on {names}")), "{stderr}");
    assert_eq!(run("rebalance resume", &nodes[1]).0, 0);
    let (status, stderr) = nodes.remove(0).end();
    assert_eq!(status.code(), Some(0), "{stderr}");
    assert!(stderr.contains("drain complete: other nodes own the keys"), "{stderr}");
}

#[test]
fn drain_reports_that_the_node_timed_out() {
    let mut nodes = paused_cluster("admin-gives-up", "--drain-timeout 1s");
    let (code, _, stderr) = run("drain --wait", &nodes[0]);
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("stopped before all keys were handed over"), "{stderr}");
    assert!(nodes.remove(0).end().1.contains("not all data was handed over"));
}

#[test]
fn a_drain_outlasts_its_timeout_while_it_makes_progress() {
    let mut nodes = nodes("admin-slow-drain", 2, "--copies 1 --drain-timeout 3s --move-limit 1m");
    let mut client = nodes[0].connect();
    let value = "v".repeat(10_000);
    // Half of them are on the node that leaves, which needs six seconds to send them.
    for key in 0..1300 {
        client.ask(&format!("set key-{key} 0 0 10000\r\n{value}\r\n"), "STORED\r\n");
    }
    let began = std::time::Instant::now();
    let (code, _, stderr) = run("drain --wait", &nodes[0]);
    assert_eq!(code, 0, "{stderr}");
    assert!(began.elapsed().as_secs() >= 4, "the drain was too quick to show anything");
    assert!(nodes.remove(0).end().1.contains("drain complete"));
}

#[test]
fn drain_reports_that_the_node_died() {
    let nodes = paused_cluster("admin-dies", "");
    let drain = begin("drain --wait", address(&nodes[0]));
    nodes[0].wait_for_log("draining: handing over all keys");
    nodes[0].signal("KILL");
    let (code, stderr) = end(drain);
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("stopped without reporting the result"), "{stderr}");
    assert!(!stderr.contains("invalid response"), "{stderr}");
}

/// Starts a proxy in front of the admin port of a node. It cuts off the first `answers` replies
/// about the progress of a drain and reports each of them. It ends with the node.
fn truncating_proxy(node: &Node, mut answers: usize) -> (SocketAddr, Receiver<()>) {
    let (cut, cuts) = channel();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = listener.local_addr().unwrap();
    let node = address(node);
    thread::spawn(move || {
        loop {
            let (operator, _) = listener.accept().unwrap();
            let Ok(mut node) = TcpStream::connect(node) else { return };
            let mut request = String::new();
            let mut lines = BufReader::new(&operator);
            while lines.read_line(&mut request).is_ok_and(|bytes| bytes > 2) {}
            if request.is_empty() {
                continue;
            }
            if request.starts_with("POST ") {
                // The signed request follows on the same connection.
                node.write_all(request.as_bytes()).unwrap();
                thread::scope(|scope| {
                    scope.spawn(|| io::copy(&mut &operator, &mut &node));
                    let _ = io::copy(&mut &node, &mut &operator);
                });
                continue;
            }
            let mut answer = Vec::new();
            if node
                .write_all(request.as_bytes())
                .and_then(|()| node.read_to_end(&mut answer))
                .is_err()
            {
                continue;
            }
            if answers > 0 && request.starts_with("GET /v1/drain") {
                answers -= 1;
                answer.truncate(answer.len() / 2);
                cut.send(()).unwrap();
            }
            let _ = (&operator).write_all(&answer);
        }
    });
    (at, cuts)
}

#[test]
fn drain_retries_after_a_truncated_reply() {
    let cut = |node: &Node, answers| {
        let (at, cuts) = truncating_proxy(node, answers);
        let drain = begin("drain --wait", at);
        // The drain lasts as long as transfers are paused, so it asks again.
        (0..answers).for_each(|_| cuts.recv_timeout(PATIENCE).expect("it asks again"));
        drain
    };
    let mut nodes = paused_cluster("admin-cut", "");
    let (code, stderr) = end(cut(&nodes[0], 2));
    assert_eq!(code, 1, "{stderr}");
    assert!(
        stderr.contains("invalid response") && stderr.contains("may not have been"),
        "{stderr}"
    );
    assert_eq!(run("rebalance resume", &nodes[1]).0, 0);
    nodes.remove(0).end();
    let mut nodes = paused_cluster("admin-cut-once", "");
    let drain = cut(&nodes[0], 1);
    assert_eq!(run("rebalance resume", &nodes[1]).0, 0);
    let (code, stderr) = end(drain);
    assert_eq!(code, 0, "{stderr}");
    assert!(stderr.contains("Drain complete"), "{stderr}");
    nodes.remove(0).end();
}

#[test]
fn rebalance_watch_prints_progress_immediately() {
    let nodes = paused_cluster("admin-watch", "");
    let join = nodes[0].ready["peer"].as_str().unwrap();
    let name = "cluster-admin-watch-2";
    let flags =
        format!("-p 0 -t 2 --copies 1 --peer-listen 127.0.0.1:0 --join {join} --node-id {name}");
    let mut third = Node::begin_as(name, &flags);
    wait_until("a transfer to the new node is pending", || {
        rebalance_status(&nodes[0])["moves"]
            .as_array()
            .is_some_and(|rebalance_status| !rebalance_status.is_empty())
    });
    let mut watch = begin("rebalance status --watch", address(&nodes[0]));
    let mut stderr = BufReader::new(watch.stderr.take().unwrap());
    let mut line = String::new();
    stderr.read_line(&mut line).unwrap();
    let (share, rest) = line.split_once("%  ").unwrap_or_else(|| panic!("{line}"));
    assert!(share.parse::<u8>().is_ok() && rest.contains(" sent, "), "{line}");
    assert!(line.contains(" paused") && !line.contains("percent"), "{line}");
    assert_eq!(run("rebalance resume", &nodes[0]).0, 0);
    third.become_ready();
    assert_eq!(watch.wait().unwrap().code(), Some(0));
    let mut rest = String::new();
    stderr.read_to_string(&mut rest).unwrap();
    assert!(rest.ends_with("No rebalance in progress\n"), "{rest}");
}

#[test]
fn rebalance_names_unreachable_nodes() {
    let mut nodes = nodes("admin-unreached", 3, "--profile local");
    nodes.push(start_another(&nodes, "admin-unreached", 3, "--profile local --admin-listen off"));
    wait_until("all know each other", || nodes.iter().all(|node| listed(node) == 4));
    drop(nodes.remove(1));
    wait_until("the node is marked down", || listed(&nodes[0]) == 3);
    for command in ["rebalance pause", "rebalance status", "rebalance resume"] {
        let (code, _, stderr) = run(command, &nodes[0]);
        assert_eq!(code, 1, "{command}: {stderr}");
        assert!(
            stderr.contains("cluster-admin-unreached-1: the node is down"),
            "{command}: {stderr}"
        );
        // Other nodes tell its state, but cannot change it for an operator.
        let is_named = stderr.contains("cluster-admin-unreached-3: its admin port");
        assert_eq!(is_named, command != "rebalance status", "{command}: {stderr}");
    }
}
