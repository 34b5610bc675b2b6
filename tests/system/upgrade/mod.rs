//! Nodes of the previous release and of this one, in one cluster under load.

mod previous;

use crate::support::cluster::wait_until_all_serve;
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::{Node, path, stable_port};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Writes between two restarts.
const SOME_WRITES: usize = 300;

/// The nodes of a cluster, each of which can be started again by either program.
struct Cluster {
    /// The command line of each node.
    flags: Vec<String>,
    nodes: Vec<Node>,
}

impl Cluster {
    fn start(program: &Path) -> Self {
        // A node also uses the ports after that of `--peer-listen`.
        let ports = NAMES.map(|_| [(); 8].map(|()| stable_port()));
        let seeds: String = ports
            .iter()
            .map(|[_, peer, ..]| format!("--join 127.0.0.1:{peer} "))
            .collect::<Vec<_>>()
            .concat();
        let flags = (0..NAMES.len()).map(|at| {
            let file = path(&format!("upgrade-{}.warm", NAMES[at]));
            let _ = fs::remove_file(&file);
            format!(
                "--node-id {} -p {} --peer-listen 127.0.0.1:{} {seeds} --admin-listen 127.0.0.1:0 \
                 --profile local -t 2 --warm-file {}",
                NAMES[at],
                ports[at][0],
                ports[at][1],
                file.display()
            )
        });
        let flags: Vec<String> = flags.collect();
        let begun: Vec<Node> = (0..NAMES.len()).map(|at| begin(program, at, &flags[at])).collect();
        let mut cluster = Self { flags, nodes: begun };
        cluster.nodes.iter_mut().for_each(Node::become_ready);
        wait_until_all_serve(&cluster.nodes);
        cluster
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Node::address).collect()
    }

    /// Restarts a node with this program, as `docs/operations.md` says.
    fn restart(&mut self, at: usize, program: &Path) {
        let log = self.nodes.remove(at).stop();
        check_log(&log);
        assert!(log.contains(" written: "), "{log}");
        let mut node = begin(program, at, &self.flags[at]);
        node.become_ready();
        let log = node.stderr();
        assert!(log.contains(" read: ") && !log.contains(" read: 0 items"), "{log}");
        self.nodes.insert(at, node);
        wait_until_all_serve(&self.nodes);
    }
}

fn begin(program: &Path, at: usize, flags: &str) -> Node {
    let name = format!("upgrade-{}", NAMES[at]);
    let ready_file = path(&format!("{name}.ready"));
    let mut command = Command::new(program);
    command.args(flags.split_whitespace()).stdin(Stdio::null());
    command.arg("--ready-file").arg(&ready_file);
    let _ = fs::remove_file(&ready_file);
    Node::begin_as_told(&name, command)
}

/// Nodes that do not understand each other say so.
#[track_caller]
fn check_log(log: &str) {
    for trouble in [" ERROR ", " WARN ", "invalid message", "panicked"] {
        assert!(!log.contains(trouble), "{log}");
    }
}

/// Runs `status` of one release against a node of another.
fn check_status(program: &Path, node: &Node) {
    let admin = node.ready["admin"].as_str().unwrap();
    let shown = Command::new(program).args(["status", "--admin", admin]).output().unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(NAMES.iter().all(|name| shown.contains(&format!("\n{name}"))), "{shown}");
}

#[test]
#[ignore = "needs the previous release"]
fn a_rolling_upgrade_loses_nothing() {
    let old = previous::program();
    let new = Path::new(env!("CARGO_BIN_EXE_ringcached"));
    let mut cluster = Cluster::start(&old);
    let report = run_under_load(&cluster.addresses(), |load| {
        // All are upgraded, then one is rolled back and upgraded again.
        for (at, program) in [(0, new), (1, new), (2, new), (0, &old), (0, new)] {
            load.wait_for_writes(SOME_WRITES);
            cluster.restart(at, program);
            check_status(&old, &cluster.nodes[at]);
            check_status(new, &cluster.nodes[2]);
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
