//! The program when it has run out of file descriptors.
#![cfg(target_os = "linux")]

use crate::support::http::get;
use crate::support::node::{Client, Node, wait_until};
use ringcached_net::ACCEPT_PAUSE_MS;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::fs;
use std::time::{Duration, Instant};

fn count(client: &mut Client, name: &str) -> u64 {
    let lines = client.lines("stats\r\n");
    let found = lines.iter().find_map(|line| line.strip_prefix(&format!("STAT {name} ")));
    found.unwrap().parse().unwrap()
}

#[test]
fn a_node_recovers_from_running_out_of_descriptors() {
    let node = Node::start("descriptors", "-t 2");
    let mut served = node.connect();
    served.ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    assert_eq!(get(&node, "/livez").status, 200);
    let pid = node.child.id();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count() as u64;
    let limit = Rlimit { current: Some(open + 2), maximum: Some(open + 2) };
    prlimit(Pid::from_raw(pid as i32), Resource::Nofile, limit).unwrap();

    let mut clients: Vec<Client> = (0..8).map(|_| node.connect()).collect();
    // The wait grows from attempt to attempt; a busy loop would reach this count at once. If a
    // descriptor becomes free in between, one more client is accepted and the waits start again.
    loop {
        let accepted = count(&mut served, "total_connections");
        let started = Instant::now();
        let before = count(&mut served, "listen_disabled_num");
        let tries = before + 5;
        wait_until("it has retried accepting", || {
            count(&mut served, "listen_disabled_num") >= tries
        });
        let elapsed = started.elapsed();
        if count(&mut served, "total_connections") == accepted {
            let pauses_ms = (0..4).map(|index| ACCEPT_PAUSE_MS.start() << index).sum();
            assert!(elapsed >= Duration::from_millis(pauses_ms), "{elapsed:?}");
            break;
        }
    }
    served.ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
    assert!(count(&mut served, "curr_connections") < 9, "some clients are not accepted yet");
    for _ in 0..3 {
        assert_eq!(get(&node, "/livez").status, 200, "probes have a descriptor in reserve");
    }

    // Each client that leaves makes room for the next.
    for mut client in clients.drain(..) {
        client.ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
    }
    wait_until("all have gone", || count(&mut served, "curr_connections") == 1);
    assert_eq!(count(&mut served, "total_connections"), 9);
    assert_eq!(count(&mut served, "rejected_connections"), 0);
}
