//! `demo` runs a cluster with one command.

use crate::support::node::{PATIENCE, program, send_signal, wait_until};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

/// A running demo, with the address and process ID of each node.
struct Demo {
    child: Child,
    nodes: Vec<(String, u32)>,
}

impl Demo {
    fn start(flags: &str) -> Self {
        let mut demo = program(&format!("demo {flags}"));
        let mut child = demo.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut nodes = Vec::new();
        for _ in 0..3 {
            let line = stdout.next().unwrap().unwrap();
            let words: Vec<&str> = line.split_whitespace().collect();
            assert_eq!((words[1], words[3], words[5]), ("clients", "peers", "pid"), "{line}");
            nodes.push((words[2].to_owned(), words[6].parse().unwrap()));
        }
        Self { child, nodes }
    }

    fn ask(&self, node: usize, request: &str) -> String {
        let mut stream = TcpStream::connect(&self.nodes[node].0).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(format!("{request}quit\r\n").as_bytes()).unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).unwrap();
        reply
    }

    /// Waits until the demo and all its nodes have ended, and returns its exit code.
    fn end(mut self) -> Option<i32> {
        let mut code = None;
        wait_until("it ends", || {
            code = self.child.try_wait().unwrap();
            code.is_some()
        });
        for (address, _) in &self.nodes {
            assert!(TcpStream::connect(address).is_err(), "{address} is still there");
        }
        code.unwrap().code()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // A failed test must leave no process behind.
        for (_, pid) in &self.nodes {
            send_signal("KILL", *pid);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_demo_runs_one_cluster_until_it_gets_a_signal() {
    for signal in ["INT", "TERM"] {
        let demo = Demo::start("--nodes 3");
        assert_eq!(demo.ask(0, "set k 0 0 5\r\nhello\r\n"), "STORED\r\n");
        for node in 0..3 {
            assert_eq!(demo.ask(node, "get k\r\n"), "VALUE k 0 5\r\nhello\r\nEND\r\n");
        }
        assert!(send_signal(signal, demo.child.id()));
        assert_eq!(demo.end(), Some(0));
    }
}

#[test]
fn a_demo_exits_when_a_node_dies() {
    let demo = Demo::start("--nodes 3");
    assert!(send_signal("KILL", demo.nodes[1].1));
    assert_eq!(demo.end(), Some(1));
}
