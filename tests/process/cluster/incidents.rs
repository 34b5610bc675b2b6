//! `status` sees what clients see. Each incident is staged on one node, and another one is asked.

use crate::support::cluster::Cluster;
use crate::support::incident::{Repeating, output_of, wait_for_status};
use crate::support::wait::wait_until;

#[test]
fn refused_connections_change_the_verdict() {
    let cluster = Cluster::builder().nodes(2).flags("-c 20").start();
    let _leaked: Vec<_> = (0..30).map(|_| cluster[1].connect()).collect();
    let _clients = Repeating::connections(&cluster[1]);
    let cause = "of new connections to node-1 are refused at the limit of 20";
    wait_for_status(&cluster[0], "CRITICAL", cause);
}

#[test]
#[ignore = "full suite"]
#[cfg(target_os = "linux")]
fn a_node_without_file_descriptors_is_named() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let cluster = Cluster::builder().nodes(2).start();
    let limit = Rlimit { current: Some(128), maximum: Some(128) };
    prlimit(Pid::from_raw(cluster[1].pid() as i32), Resource::Nofile, limit).unwrap();
    let _clients: Vec<_> = (0..140).map(|_| cluster[1].connect()).collect();
    wait_for_status(&cluster[0], "CRITICAL", "new connections to node-1 are left waiting");
}

#[test]
#[ignore = "full suite"]
fn oversized_values_change_the_verdict_until_they_stop() {
    let cluster = Cluster::builder().nodes(2).start();
    let write = format!("set large 0 0 1500000\r\n{}\r\n", "x".repeat(1_500_000));
    let load = Repeating::requests(&cluster[1], vec![write]);
    let cause = "100% of writes to node-1 fail: the values are too large";
    wait_for_status(&cluster[0], "DEGRADED", cause);
    drop(load);
    wait_until("it is over", || output_of("status", &cluster[0]).starts_with("HEALTHY"));
}
