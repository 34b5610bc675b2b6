//! Nodes that know the secret, but whose settings are incompatible with the cluster's.

use crate::support::cluster::{listed, nodes};
use crate::support::load::assert_writes_succeed;
use crate::support::node::{Node, secret_file};
use std::fs;

/// The ring layout of the node differs, so the others leave it out. It does not serve alone either.
#[test]
fn a_node_with_a_different_seed_fails_no_write() {
    let file = secret_file("strange");
    let flags = format!("--profile local --secret-file {}", file.display());
    let nodes = nodes("strange", 2, &flags);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("seed = ", "seed = not ")).unwrap();
    let join = nodes[0].ready["peer"].as_str().unwrap();
    let flags = format!("-p 0 -t 1 {flags} --node-id strange --join {join}");
    let incompatible = Node::begin_as("cluster-strange-one", &flags);
    let line = "has a different seed";
    assert_writes_succeed(&nodes[0], || nodes.iter().all(|node| node.stderr().contains(line)));
    let log = incompatible.wait_for_log(line);
    // Longer than the node would search for others.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_writes_succeed(&nodes[1], || true);
    assert!(!incompatible.ready_file.exists(), "{log}");
    for node in &nodes {
        assert_eq!((listed(node), node.stderr().matches(line).count()), (2, 1));
        let lines = node.connect().lines("stats cluster\r\n");
        assert!(lines.contains(&"STAT slots_with_too_few_copies 0".to_owned()), "{lines:?}");
    }
}
