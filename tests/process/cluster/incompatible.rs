//! Nodes that know the secret, but whose settings are incompatible with the cluster's.

use crate::support::cluster::{Cluster, listed};
use crate::support::folder::Folder;
use crate::support::load::assert_writes_succeed;
use std::fs;

/// The ring layout of the node differs, so the others leave it out. It does not serve alone either.
#[test]
#[ignore = "full suite"]
fn a_node_with_a_different_seed_fails_no_write() {
    let folder = Folder::new();
    let file = folder.secret_file();
    let cluster = Cluster::builder().nodes(2).profile("local").secret_file(&file).start();
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("seed = ", "seed = not ")).unwrap();
    let incompatible = cluster.node_builder(2).threads(1).spawn();
    let line = "has a different seed";
    assert_writes_succeed(&cluster[0], || cluster.iter().all(|node| node.stderr().contains(line)));
    let log = incompatible.wait_for_log(line);
    // Longer than the node would search for others.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_writes_succeed(&cluster[1], || true);
    assert!(!incompatible.is_ready(), "{log}");
    for node in &cluster {
        let log = node.stderr();
        // The verdict may repeat the line as its cause.
        let logged =
            log.lines().filter(|text| text.contains(line) && !text.contains("the cluster is now"));
        assert_eq!((listed(node), logged.count()), (2, 1));
        let lines = node.connect().lines("stats cluster\r\n");
        assert!(lines.contains(&"STAT slots_with_too_few_copies 0".to_owned()), "{lines:?}");
    }
}
