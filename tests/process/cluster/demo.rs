//! `demo` runs a cluster with traffic, and lets the user kill and add nodes.

use crate::support::connection::Connection;
use crate::support::program::{program, send_signal};
use crate::support::wait::wait_until;
use ringcached_os::is_running;
use std::fs;
use std::io::Write;
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

/// Transfers run at low priority, so on a busy machine a join under traffic can take most of a minute.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// The demo itself only checks its nodes this often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running demo whose output goes to a file.
struct Demo {
    child: Child,
    output: NamedTempFile,
    /// The bytes of output that earlier expectations have consumed.
    seen: usize,
}

impl Demo {
    fn start(flags: &str) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = output.reopen().unwrap();
        let mut demo = program(&format!("demo {flags}"));
        demo.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file);
        let mut demo = Self { child: demo.spawn().unwrap(), output, seen: 0 };
        demo.expect("q  quit");
        demo
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn press(&mut self, key: u8) {
        self.child.stdin.as_mut().unwrap().write_all(&[key]).unwrap();
    }

    /// Waits for this text, after whatever was expected before.
    #[track_caller]
    fn expect(&mut self, wanted: &str) {
        let started = Instant::now();
        while !self.text()[self.seen..].contains(wanted) {
            assert!(started.elapsed() < STEP_TIMEOUT, "the demo never printed: {wanted}");
            thread::sleep(POLL_INTERVAL);
        }
        self.seen += self.text()[self.seen..].find(wanted).unwrap() + wanted.len();
    }

    /// The numbers that follow a word, such as `pid`, anywhere in the output.
    fn numbers(&self, label: &str) -> Vec<u32> {
        let number = |rest: &str| {
            rest.replace(',', "")
                .split(|character: char| !character.is_ascii_digit())
                .next()?
                .parse()
                .ok()
        };
        self.text().split(&format!("{label} ")).skip(1).filter_map(number).collect()
    }

    /// Waits until the client has asked for every key once more.
    fn wait_for_all_keys(&self) {
        let reads = || self.numbers("reads").pop().unwrap_or(0);
        // The last status line is up to a second old, and there are 2,000 keys.
        let enough = reads() + 3000;
        wait_until("every key has been read", || reads() >= enough);
    }

    /// Waits until the demo has exited, checks that no process is left, and returns the exit code.
    fn end(&mut self) -> Option<i32> {
        wait_until("the demo exits", || self.child.try_wait().unwrap().is_some());
        for pid in self.numbers("pid") {
            assert!(!is_running(pid.into()), "{pid} is still running");
        }
        self.child.wait().unwrap().code()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            eprintln!("{}", self.text());
            send_signal("TERM", self.child.id());
            self.child.wait().unwrap();
        }
    }
}

#[test]
#[ignore = "full suite"]
fn no_read_misses_while_nodes_are_killed_restarted_added_and_drained() {
    let mut demo = Demo::start("");
    demo.press(b'k');
    demo.expect("demo-3 is dead");
    demo.expect("The cluster is DEGRADED");
    demo.wait_for_all_keys();
    demo.press(b'r');
    demo.expect("demo-3 has its keys");
    demo.press(b'a');
    demo.expect("demo-4 has its keys");
    demo.press(b'd');
    demo.expect("demo-4 has handed over its keys");
    demo.expect("HEALTHY, 3 nodes up");
    demo.press(b'q');
    assert_eq!(demo.end(), Some(0));
    assert!(demo.text().ends_with("misses 0  errors 0\n"), "{}", demo.text());
}

#[test]
#[ignore = "full suite"]
fn reads_miss_after_a_kill_without_replication() {
    let mut demo = Demo::start("--nodes 2 --copies 1");
    demo.press(b'k');
    wait_until("reads miss", || demo.numbers("misses").iter().any(|&misses| misses > 0));
    demo.press(b'k');
    demo.expect("the last node has to stay");
}

#[test]
#[ignore = "full suite"]
fn another_server_does_not_take_over_the_port_of_a_killed_node() {
    let last_address = |demo: &Demo| {
        let text = demo.text();
        text.rsplit("clients ").next().unwrap().split(' ').next().unwrap().to_owned()
    };
    let mut demo = Demo::start("--nodes 2");
    demo.press(b'k');
    demo.expect("demo-2 is dead");
    assert_ne!(last_address(&Demo::start("--nodes 1")), last_address(&demo));
}

#[test]
fn the_printed_commands_reach_the_demo_until_a_signal_stops_it() {
    for signal in ["INT", "TERM", "HUP"] {
        let mut demo = Demo::start("--nodes 1");
        let text = demo.text();
        let top = text.lines().find_map(|line| line.strip_prefix("Terminal: ringcached ")).unwrap();
        let top = String::from_utf8(program(top).output().unwrap().stdout).unwrap();
        assert!(top.contains(&format!("cluster demo-{}", demo.child.id())), "{top}");
        assert!(send_signal(signal, demo.child.id()));
        assert_eq!(demo.end(), Some(0));
    }
}

#[test]
fn the_demo_fails_once_all_nodes_are_gone() {
    let mut demo = Demo::start("--nodes 1");
    assert!(send_signal("KILL", demo.numbers("pid")[0]));
    assert_eq!(demo.end(), Some(1));
    demo.expect("all nodes have stopped");
}

#[test]
fn the_traffic_goes_through_a_proxy_without_which_the_demo_fails() {
    let mut demo = Demo::start("--nodes 1");
    let text = demo.text();
    let proxy = text.split_once("listens ").unwrap().1.split(' ').next().unwrap();
    assert!(Connection::open(proxy.parse().unwrap()).count("stats", "cmd_set") >= 2000);
    assert!(send_signal("KILL", demo.numbers("pid")[1]));
    assert_eq!(demo.end(), Some(1));
    demo.expect("the proxy has stopped");
}
