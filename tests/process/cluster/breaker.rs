//! A stalled node, before the others consider it down.

use crate::support::cluster::nodes;
use crate::support::node::{Client, wait_until};
use std::time::Instant;

fn stat(client: &mut Client, name: &str) -> String {
    let lines = client.lines("stats cluster\r\n");
    let start = format!("STAT {name} ");
    lines.iter().find_map(|line| line.strip_prefix(&start)).unwrap().to_owned()
}

#[test]
fn reads_bypass_a_stalled_node() {
    let nodes = nodes("breaker", 3, "--profile wan");
    let mut client = nodes[0].connect();
    for key in 0..30 {
        client.ask(&format!("set key-{key} 0 0 1\r\nx\r\n"), "STORED\r\n");
    }
    nodes[2].signal("STOP");
    wait_until("reads bypass the stalled node", || {
        for key in 0..30 {
            client.ask(
                &format!("get key-{key}\r\n"),
                &format!("VALUE key-{key} 0 1\r\nx\r\nEND\r\n"),
            );
        }
        stat(&mut client, "reads_past_breakers") != "0"
    });
    nodes[0].wait_for_log("WARN node cluster-breaker-2 did not answer 4 requests in a row");
    nodes[2].signal("CONT");
    nodes[0].wait_for_log("INFO node cluster-breaker-2 is answering reads again");
}

/// With this profile, the stalled node is not declared down for many seconds.
#[test]
fn writes_to_a_stalled_node_fail_at_the_deadline() {
    let nodes = nodes("deadline", 2, "--profile wan --deadline 100ms");
    let mut client = nodes[0].connect();
    nodes[1].stall();
    for key in 0..8 {
        let began = Instant::now();
        let reply = client.lines(&format!("ms key-{key} 1\r\nx\r\nget other\r\n"));
        let took = began.elapsed();
        assert!(reply[0].starts_with("SERVER_ERROR"), "{reply:?}");
        assert!((90..2000).contains(&took.as_millis()), "{took:?}");
    }
    nodes[1].signal("CONT");
}
