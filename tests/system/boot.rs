//! A node that starts before its machine has a network.

use crate::support::program::program_path;
use crate::tools::require_root;
use std::process::Command;

/// The unit restarts a node after any exit code but 2.
#[test]
fn a_node_without_a_route_exits_so_that_systemd_tries_again() {
    require_root();
    let output = Command::new("unshare")
        .arg("--net")
        .arg(program_path())
        .args(["--join", "10.0.0.1:7946"])
        .env("RINGCACHED_SECRET", "0123456789abcdef".repeat(4))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("no default route"), "{stderr}");
    assert_eq!(output.status.code(), Some(1));
}
