//! Nodes on machines whose clocks are wrong, and change while the nodes run. Debian's `faketime`
//! gives each process its own clock.

use crate::support::cluster::{Cluster, listed, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::proxy::Proxy;
use crate::support::wait::wait_until;
use crate::tools::missing;
use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const KEYS: usize = 60;

fn library() -> PathBuf {
    let folders = fs::read_dir("/usr/lib").unwrap().flatten();
    let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    libraries.find(|library| library.exists()).unwrap_or_else(|| missing("faketime"))
}

/// The wall clock of one machine.
struct Clock(Folder);

impl Clock {
    fn ahead_by(seconds: i64) -> Self {
        let clock = Self(Folder::new());
        clock.set_ahead_by(seconds);
        clock
    }

    fn set_ahead_by(&self, seconds: i64) {
        let draft = self.0.write("draft", format!("{seconds:+}"));
        fs::rename(draft, self.0.join("offset")).unwrap();
    }

    /// Starts a node of the cluster that uses this clock.
    fn start_node(&self, cluster: &mut Cluster, number: usize) {
        let node = cluster
            .node_builder(number)
            .env("LD_PRELOAD", library())
            .env("FAKETIME_TIMESTAMP_FILE", self.0.join("offset"))
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("FAKETIME_DISABLE_SHM", "1");
        cluster.push(node.start());
    }
}

/// Writes each key through one node and reads it through another.
fn write_and_read(nodes: &[Node], value: usize) {
    let mut clients: Vec<_> = nodes.iter().map(Node::connect).collect();
    for key in 0..KEYS {
        let set = format!("set key-{key} 0 600 1\r\n{value}\r\n");
        clients[key % nodes.len()].ask(&set, "STORED\r\n");
    }
    read(nodes, value);
}

fn read(nodes: &[Node], value: usize) {
    let mut clients: Vec<_> = nodes.iter().map(Node::connect).collect();
    for key in 0..KEYS {
        let expected = format!("VALUE key-{key} 0 1\r\n{value}\r\nEND\r\n");
        clients[(key + 1) % nodes.len()].ask(&format!("get key-{key}\r\n"), &expected);
    }
}

#[test]
fn clock_skew_loses_no_write_and_no_item() {
    let clocks = [0, 3600, -70].map(Clock::ahead_by);
    let mut cluster = Cluster::builder().profile("local").start();
    for (number, clock) in clocks.iter().enumerate() {
        clock.start_node(&mut cluster, number);
    }
    wait_until_all_serve(&cluster);
    write_and_read(&cluster, 1);
    for (value, seconds) in [(2, 7200), (3, -3600), (4, 15)] {
        for clock in &clocks {
            clock.set_ahead_by(seconds);
        }
        read(&cluster, value - 1);
        write_and_read(&cluster, value);
    }
    for clock in &clocks {
        clock.set_ahead_by(-7200);
    }
    for (number, clock) in clocks.iter().enumerate() {
        // The oldest node restarts, with a clock more than an hour before its first start.
        cluster.remove(0).stop_by("INT");
        wait_until("it has left", || cluster.iter().all(|node| listed(node) == 2));
        clock.start_node(&mut cluster, number);
        wait_until_all_serve(&cluster);
        read(&cluster, 4);
    }
    write_and_read(&cluster, 5);
}

/// A machine without a battery for its clock begins in 1970.
#[test]
fn a_node_whose_clock_was_never_set_joins() {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let clocks = [0, 60 - since_1970 as i64].map(Clock::ahead_by);
    let mut cluster = Cluster::builder().profile("local").start();
    for (number, clock) in clocks.iter().enumerate() {
        clock.start_node(&mut cluster, number);
    }
    wait_until_all_serve(&cluster);
    write_and_read(&cluster, 1);
}

#[test]
fn a_pending_removal_works_after_a_warm_restart_with_an_earlier_clock() {
    let clock = Clock::ahead_by(0);
    let mut cluster = Cluster::builder().warm_file().start();
    clock.start_node(&mut cluster, 0);
    let proxy = Proxy::builder(cluster[0].address()).start();
    proxy.wait_until_using(1);
    let mut client = proxy.connect();
    for key in ["deleted", "a:flushed", "kept"] {
        client.ask(&format!("set {key} 0 0 1\r\n1\r\n"), "STORED\r\n");
    }
    cluster.pop().stop();
    proxy.wait_until_using(0);
    assert!(client.request("delete deleted\r\n").unwrap().starts_with("SERVER_ERROR"));
    assert!(client.request("flush_prefix a:\r\n").unwrap().starts_with("SERVER_ERROR"));
    // The outage has to be longer than the margin of a late removal.
    thread::sleep(Duration::from_millis(500));

    clock.set_ahead_by(-3600);
    clock.start_node(&mut cluster, 0);
    proxy.wait_for_removals();
    cluster[0].connect().ask("get deleted a:flushed kept\r\n", "VALUE kept 0 1\r\n1\r\nEND\r\n");
}
