//! Nodes on machines whose clocks are wrong, and change while the nodes run. Debian's `faketime`
//! gives each process its own clock.

use crate::support::cluster::{listed, wait_until_all_serve};
use crate::support::node::{Node, path, program, stable_port, wait_until};
use crate::tools::missing;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

const KEYS: usize = 60;

fn library() -> PathBuf {
    let folders = fs::read_dir("/usr/lib").unwrap().flatten();
    let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    libraries.find(|library| library.exists()).unwrap_or_else(|| missing("faketime"))
}

/// Writes the clock file of a node: its clock is ahead by this many seconds.
fn set_clock(file: &Path, seconds: i64) {
    let draft = file.with_extension("draft");
    fs::write(&draft, format!("{seconds:+}")).unwrap();
    fs::rename(draft, file).unwrap();
}

/// Starts a node that uses the clock in its clock file.
fn start(library: &Path, number: usize, join: &str) -> Node {
    let name = format!("cluster-clocks-{number}");
    let flags = format!(
        "-p {} -t 2 --peer-listen 127.0.0.1:0 --node-id {name} --profile local {join}",
        stable_port()
    );
    let stderr = path(&format!("{name}.stderr"));
    let mut command = program(&flags);
    command
        .env("LD_PRELOAD", library)
        .env("FAKETIME_TIMESTAMP_FILE", clock(number))
        .envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")])
        .env("FAKETIME_DISABLE_SHM", "1")
        .stderr(File::create(&stderr).unwrap());
    Node::spawn(command, path(&format!("{name}.ready")), stderr)
}

fn clock(number: usize) -> PathBuf {
    path(&format!("cluster-clocks-{number}.clock"))
}

fn join(node: &Node) -> String {
    format!("--join {}", node.ready["peer"].as_str().unwrap())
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
#[ignore = "needs faketime"]
fn clock_skew_loses_no_write_and_no_item() {
    let library = library();
    for (number, seconds) in [0, 3600, -70].into_iter().enumerate() {
        set_clock(&clock(number), seconds);
    }
    let mut nodes = vec![start(&library, 0, "")];
    let first = join(&nodes[0]);
    nodes.extend([1, 2].map(|number| start(&library, number, &first)));
    wait_until_all_serve(&nodes);
    write_and_read(&nodes, 1);
    for (value, seconds) in [(2, 7200), (3, -3600), (4, 15)] {
        (0..3).for_each(|number| set_clock(&clock(number), seconds));
        read(&nodes, value - 1);
        write_and_read(&nodes, value);
    }
    (0..3).for_each(|number| set_clock(&clock(number), -7200));
    for _ in 0..3 {
        // The oldest node restarts, with a clock more than an hour before its first start.
        nodes.remove(0).stop_by("INT");
        wait_until("it has left", || nodes.iter().all(|node| listed(node) == 2));
        let number =
            (0..3).find(|number| !nodes.iter().any(|node| has_number(node, *number))).unwrap();
        let restarted = start(&library, number, &join(&nodes[0]));
        nodes.push(restarted);
        wait_until_all_serve(&nodes);
        read(&nodes, 4);
    }
    write_and_read(&nodes, 5);
}

fn has_number(node: &Node, number: usize) -> bool {
    node.ready_file == path(&format!("cluster-clocks-{number}.ready"))
}

/// A machine without a battery for its clock begins in 1970.
#[test]
#[ignore = "needs faketime"]
fn a_node_whose_clock_was_never_set_joins() {
    let library = library();
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    set_clock(&clock(3), 0);
    set_clock(&clock(4), 60 - since_1970 as i64);
    let first = start(&library, 3, "");
    let join = join(&first);
    let nodes = [first, start(&library, 4, &join)];
    wait_until_all_serve(&nodes);
    write_and_read(&nodes, 1);
}
