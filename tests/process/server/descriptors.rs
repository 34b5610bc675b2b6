//! The program when it has run out of file descriptors.
#![cfg(target_os = "linux")]

use crate::support::connection::Connection;
use crate::support::http::get;
use crate::support::node::Node;
use crate::support::wait::wait_until;
use ringcached_connections::ACCEPT_PAUSE_MS;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::fs;
use std::time::{Duration, Instant};

#[test]
#[ignore = "full suite"]
fn a_node_recovers_from_running_out_of_descriptors() {
    let node = Node::builder().threads(2).start();
    let mut served = node.connect();
    served.ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    assert_eq!(get(&node, "/livez").status, 200);
    let pid = node.pid();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count() as u64;
    let set_limit = |descriptors| {
        let limit = Rlimit { current: Some(descriptors), maximum: Some(open + 2) };
        prlimit(Pid::from_raw(pid as i32), Resource::Nofile, limit).unwrap();
    };
    // The standard streams use up this limit, so nothing that the node closes lets a client in.
    set_limit(3);
    let started = Instant::now();
    let mut clients: Vec<Connection> = (0..8).map(|_| node.connect()).collect();
    // The wait grows from attempt to attempt; a busy loop would reach this count at once.
    wait_until("it has retried accepting", || served.count("stats", "listen_disabled_num") >= 5);
    let elapsed = started.elapsed();
    let pauses_ms = (0..4).map(|index| ACCEPT_PAUSE_MS.start() << index).sum();
    assert!(elapsed >= Duration::from_millis(pauses_ms), "{elapsed:?}");
    assert_eq!(served.count("stats", "total_connections"), 1);

    set_limit(open + 2);
    wait_until("it accepts clients again", || served.count("stats", "total_connections") > 1);
    let pauses = served.count("stats", "listen_disabled_num");
    wait_until("it runs out again", || served.count("stats", "listen_disabled_num") > pauses);
    served.ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
    assert!(served.count("stats", "curr_connections") < 9, "some clients are not accepted yet");
    // The node keeps trying to accept the other clients, which must never get the probes' descriptor.
    let pauses = served.count("stats", "listen_disabled_num");
    wait_until("it has retried three times", || {
        for _ in 0..100 {
            assert_eq!(get(&node, "/livez").status, 200, "probes have a descriptor in reserve");
        }
        served.count("stats", "listen_disabled_num") >= pauses + 3
    });

    // Each client that leaves makes room for the next.
    for mut client in clients.drain(..) {
        client.ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
    }
    wait_until("all have gone", || served.count("stats", "curr_connections") == 1);
    assert_eq!(served.count("stats", "total_connections"), 9);
    assert_eq!(served.count("stats", "rejected_connections"), 0);
}
