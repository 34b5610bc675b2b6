//! A stalled node, before the others consider it down.

use crate::support::cluster::nodes;
use crate::support::node::{Client, wait_until};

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
