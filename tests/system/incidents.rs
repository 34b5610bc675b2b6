//! Incidents, as an on-call engineer sees them: `status` and the console name the cause, and an alert
//! fires.

use crate::browser::Browser;
use crate::prometheus::Prometheus;
use crate::support::cluster::{nodes, start_another};
use crate::support::http::address;
use crate::support::node::{Client, Node, path, program, secret_file, stable_port, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Waits until `status` of a node begins with a verdict and names a cause.
#[track_caller]
fn wait_for_status(node: &Node, verdict: &str, cause: &str) {
    let admin = address(node);
    let mut stdout = String::new();
    let is_reported = || {
        let output = program(&format!("status --admin {admin}")).output().unwrap();
        stdout = String::from_utf8(output.stdout).unwrap();
        stdout.starts_with(verdict) && stdout.contains(cause)
    };
    wait_until(&format!("{verdict}: {cause}"), is_reported);
}

/// Waits until the console names a cause without scrolling, and takes a picture of it.
#[track_caller]
fn wait_for_console(browser: &mut Browser, incident: &str, cause: &str) {
    browser.expect(&format!("expect-in-sight {cause}"));
    browser.take_picture(&format!("incident-{incident}"), "LIGHT", 1440);
}

fn fill(client: &mut Client, keys: usize, value: &str) {
    for first in (0..keys).step_by(100) {
        let set = |key| format!("set key-{key} 0 0 {} noreply\r\n{value}\r\n", value.len());
        let batch: String = (first..first + 100).map(set).collect();
        client.ask(&format!("{batch}mn\r\n"), "MN\r\n");
    }
}

#[test]
#[ignore = "needs prometheus, chromium, node and playwright-core"]
fn a_dead_node_and_full_memory_are_reported() {
    let mut nodes = nodes("incident-memory", 3, "--profile local -m 16");
    let mut browser = Browser::open(&nodes[0]);
    let prometheus = Prometheus::start("incident-memory", &nodes);
    wait_for_status(&nodes[0], "HEALTHY", "3 members");
    let mut client = nodes[0].connect();
    let value = "x".repeat(1000);
    wait_until("reads miss evicted keys", || {
        fill(&mut client, 40_000, &value);
        let gets = (0..2000).map(|key| format!("mg key-{key}\r\n")).collect::<Vec<_>>().concat();
        client.lines(&format!("{gets}get end\r\n"));
        let misses = r#"sum(ringcached_misses_total{reason="evicted"})"#;
        prometheus.series(misses).iter().any(|sum| sum["value"][1] != "0")
    });
    wait_for_status(&nodes[1], "HEALTHY", "memory is full");
    wait_for_console(&mut browser, "memory", "memory is full");
    prometheus.wait_for_alert("RingcachedMemoryFull");
    drop(nodes.remove(2));
    wait_for_status(&nodes[0], "DEGRADED", "cluster-incident-memory-2 is down");
    wait_for_console(&mut browser, "dead-node", "cluster-incident-memory-2 is down");
    prometheus.wait_for_alert("RingcachedNodeDown");
}

#[test]
#[ignore = "needs prometheus, chromium, node and playwright-core"]
fn a_flush_a_hot_key_and_a_slow_node_are_reported() {
    let nodes = nodes("incident-flush", 3, "--profile wan");
    let mut browser = Browser::open(&nodes[0]);
    let prometheus = Prometheus::start("incident-flush", &nodes);
    let mut client = nodes[1].connect();
    client.ask("flush_all\r\n", "OK\r\n");
    wait_for_status(&nodes[0], "HEALTHY", "flush_all by 127.0.0.1:");
    wait_for_console(&mut browser, "flush", "flush_all by 127.0.0.1:");
    prometheus.wait_for_alert("RingcachedFlushed");
    client.ask("set celebrity 0 0 1\r\nx\r\n", "STORED\r\n");
    let gets = "mg celebrity\r\n".repeat(1000);
    let hits = "HD\r\n".repeat(1000);
    // It counts as hot from 1000, and cools down when nobody asks for it.
    wait_until("the key stays hot for a while", || {
        client.ask(&gets, &hits);
        !prometheus.series("ringcached_hottest_key_requests_per_second > 3000").is_empty()
    });
    wait_for_status(&nodes[0], "HEALTHY", "the key celebrity gets");
    wait_for_console(&mut browser, "hot-key", "the key celebrity gets");
    prometheus.wait_for_alert("RingcachedHotKey");
    // It answers nothing for a while, but not for so long that it counts as down.
    nodes[2].signal("STOP");
    let reads = (0..200).map(|key| format!("get {key}\r\n")).collect::<Vec<_>>().concat();
    let mut client = nodes[1].connect();
    for _ in 0..4 {
        client.ask(&reads, &"END\r\n".repeat(200));
    }
    let cause = "gets no timely answers from cluster-incident-flush-2";
    wait_for_status(&nodes[1], "DEGRADED", cause);
    wait_for_console(&mut browser, "slow-node", cause);
    wait_until("reads avoid it", || {
        client.ask(&reads, &"END\r\n".repeat(200));
        prometheus.fires("RingcachedPeerSlow")
    });
    nodes[2].signal("CONT");
}

#[test]
#[ignore = "needs prometheus, chromium, node and playwright-core"]
fn a_wrong_secret_is_reported_on_both_sides() {
    let secret = secret_file("incident-secret");
    let nodes = nodes("incident-secret", 2, &format!("--secret-file {}", secret.display()));
    let mut browser = Browser::open(&nodes[0]);
    let prometheus = Prometheus::start("incident-secret", &nodes);
    let wrong = path("incident-wrong-secret");
    fs::write(&wrong, "wrong horse, wrong battery\n").unwrap();
    fs::set_permissions(&wrong, fs::Permissions::from_mode(0o600)).unwrap();
    let admin = stable_port();
    let stranger = format!(
        "-p 0 --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:{admin} --join {} --secret-file {}",
        nodes[0].ready["peer"].as_str().unwrap(),
        wrong.display()
    );
    let _stranger = Node::begin_as("incident-stranger", &stranger);
    wait_for_status(&nodes[0], "HEALTHY", "the secret differs");
    wait_for_console(&mut browser, "secret", "the secret differs");
    prometheus.wait_for_alert("RingcachedNodeRefused");
    let status = || program(&format!("status --admin 127.0.0.1:{admin}")).output().unwrap();
    wait_until("the refused node says why it cannot join", || {
        let stdout = String::from_utf8(status().stdout).unwrap();
        stdout.starts_with("CRITICAL")
            && stdout.contains("cannot join")
            && stdout.contains("secret")
    });
    assert_eq!(status().status.code(), Some(7));
    browser.expect(&format!("open http://127.0.0.1:{admin}/"));
    wait_for_console(&mut browser, "secret-stranger", "cannot join");
    // The cluster takes a node with the right secret.
    let right = format!("--secret-file {}", secret.display());
    let _friend = start_another(&nodes, "incident-secret", 2, &right);
    wait_for_status(&nodes[0], "HEALTHY", "3 members");
}
