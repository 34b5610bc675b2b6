//! Nodes of the previous release and of this one, in one cluster under load.

mod previous;

use crate::support::cluster::wait_until_all_serve;
use crate::support::folder::Folder;
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::{Node, NodeBuilder};
use crate::support::program::program_path;
use crate::support::reservation::Ports;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Writes between two restarts.
const SOME_WRITES: usize = 300;

/// The nodes of a cluster, each of which can be started again by either program.
struct MixedCluster {
    nodes: Vec<Node>,
    /// The options of each node.
    options: Vec<NodeBuilder>,
    _ports: [Ports; 3],
    _folder: Folder,
}

impl MixedCluster {
    fn start(program: &Path) -> Self {
        // A node also uses the ports after that of `--peer-listen`.
        let ports = NAMES.map(|_| Ports::reserve());
        let peer = |ports: &Ports| format!("127.0.0.1:{}", ports.nth(1));
        let folder = Folder::new();
        let shared =
            Node::builder().profile("local").threads(2).flags("--admin-listen 127.0.0.1:0");
        let shared = ports.iter().map(peer).fold(shared, NodeBuilder::join);
        let options = NAMES.iter().zip(&ports).map(|(name, ports)| {
            let node = shared.clone().id(name).warm_file(folder.join(name));
            node.port(ports.nth(0)).peer_listen(peer(ports))
        });
        let options: Vec<NodeBuilder> = options.collect();
        let mut nodes: Vec<Node> =
            options.iter().map(|node| node.clone().program(program).spawn()).collect();
        nodes.iter_mut().for_each(Node::become_ready);
        wait_until_all_serve(&nodes);
        Self { nodes, options, _ports: ports, _folder: folder }
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Node::address).collect()
    }

    /// Restarts a node with this program, as `docs/operations.md` says.
    fn restart(&mut self, at: usize, program: &Path) {
        let log = self.nodes.remove(at).stop();
        check_log(&log);
        assert!(log.contains(" written: "), "{log}");
        let node = self.options[at].clone().program(program).start();
        let log = node.stderr();
        assert!(log.contains(" read: ") && !log.contains(" read: 0 items"), "{log}");
        self.nodes.insert(at, node);
        wait_until_all_serve(&self.nodes);
    }
}

/// Nodes that do not understand each other say so.
#[track_caller]
fn check_log(log: &str) {
    for trouble in [" ERROR ", " WARN ", "invalid message", "panicked"] {
        // A verdict may catch a node in the middle of its restart.
        let mut lines = log.lines().filter(|line| !line.contains("WARN the cluster is "));
        assert!(!lines.any(|line| line.contains(trouble)), "{log}");
    }
}

/// Runs `status` and `ring show` of one release against a node of another.
fn check_commands(program: &Path, node: &Node) {
    let admin = node.ready()["admin"].as_str().unwrap();
    let shown = Command::new(program).args(["status", "--server", admin]).output().unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(NAMES.iter().all(|name| shown.contains(&format!("\n{name}"))), "{shown}");
    // This one reads the ring as the Rust client does.
    let server = node.address().to_string();
    let ring = Command::new(program).args(["ring", "show", "--server", &server]).output().unwrap();
    assert!(ring.status.success(), "{ring:?}");
}

#[test]
fn a_rolling_upgrade_loses_nothing() {
    let old = previous::program();
    let new = &program_path();
    let mut cluster = MixedCluster::start(&old);
    let report = run_under_load(&cluster.addresses(), |load| {
        // All are upgraded, then one is rolled back and upgraded again.
        for (at, program) in [(0, new), (1, new), (2, new), (0, &old), (0, new)] {
            load.wait_for_writes(SOME_WRITES);
            cluster.restart(at, program);
            check_commands(&old, &cluster.nodes[at]);
            check_commands(new, &cluster.nodes[2]);
        }
        load.wait_for_writes(SOME_WRITES);
    });
    println!("{report}");
    let troubles = (&report.errors, &report.failed, &report.missed);
    assert!(
        report.errors.is_empty() && report.failed.is_empty() && report.missed.is_empty(),
        "{troubles:?}"
    );
    for node in &cluster.nodes {
        assert_has_all_writes(node, &report);
        check_log(&node.stderr());
    }
}
