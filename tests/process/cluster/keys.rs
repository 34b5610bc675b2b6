//! `ringcached keys` lists each key of the cluster once.

use crate::support::cluster::{Cluster, listed, wait_until_all_serve};
use crate::support::node::Node;
use crate::support::program::{assert_prints, program};
use crate::support::wait::wait_until;

/// The exit code, the sorted keys and the messages.
fn keys(node: &Node) -> (i32, Vec<String>, String) {
    let output =
        program(&format!("keys --prefix a: --server {}", node.address())).output().unwrap();
    let mut keys: Vec<String> =
        String::from_utf8(output.stdout).unwrap().lines().map(Into::into).collect();
    keys.sort();
    (output.status.code().unwrap(), keys, String::from_utf8(output.stderr).unwrap())
}

fn fill(node: &Node, value_bytes: usize) -> Vec<String> {
    let keys: Vec<String> = (100..500).map(|number| format!("a:{number}")).collect();
    let value = "x".repeat(value_bytes);
    let mut client = node.connect();
    for key in &keys {
        client.ask(
            &format!("ms {key} {value_bytes}\r\n{value}\r\nms b{key} 0\r\n\r\n"),
            "HD\r\nHD\r\n",
        );
    }
    keys
}

#[test]
#[ignore = "full suite"]
fn each_key_is_listed_once_although_copies_differ_or_a_node_is_down() {
    let mut cluster = Cluster::builder().nodes(2).memory_mb(256).start();
    cluster.start_node_with(2, "-m 4");
    wait_until_all_serve(&cluster);
    let expected = fill(&cluster[0], 30_000);
    assert!(cluster[2].count("stats", "evictions") > 0);
    wait_until("the ring has settled", || keys(&cluster[2]).0 == 0);
    assert_eq!(keys(&cluster[2]), (0, expected.clone(), String::new()));
    cluster[2].signal("KILL");
    wait_until("it is down", || listed(&cluster[0]) == 2 && keys(&cluster[0]).0 == 0);
    let (_, listed, messages) = keys(&cluster[0]);
    assert_eq!(listed, expected);
    assert!(messages.contains("node-2 is not serving"), "{messages}");
}

#[test]
#[ignore = "full suite"]
fn a_serving_node_that_lists_nothing_makes_the_command_fail() {
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.start_node_with(1, "-X");
    wait_until_all_serve(&cluster);
    let expected = fill(&cluster[0], 1);
    let (code, listed, messages) = keys(&cluster[0]);
    assert_eq!((code, listed), (1, expected));
    assert!(messages.contains("not allowed") && messages.contains("may be missing"), "{messages}");
}

#[test]
fn a_key_with_a_line_end_takes_one_line() {
    let node = Node::builder().start();
    node.connect().ask("ms YQpi 0 b\r\n\r\n", "HD\r\n");
    assert_eq!(assert_prints(&format!("keys --server {}", node.address()), 0, ""), "a%0Ab\n");
}
