//! The processes of the demo: starts, kills and watches them. It knows nothing about their keys.

use super::process::DemoProcess;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};
use std::{io, process};
use tempfile::TempDir;

/// A limit for someone who holds down a key, because each node is a process with its own memory.
pub(super) const NODES_MAX: usize = 10;

/// A node that doesn't serve after this long is stopped.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The flags of every node. The short grace period lets the user watch lost copies being restored,
/// and SIGTERM is how the demo drains a node.
const NODE_FLAGS: &str =
    "-t 2 --peer-listen 127.0.0.1:0 --profile local --grace 5s --on-sigterm drain";

/// The nodes of the demo. Dropping this kills them and deletes their files.
///
/// If it can't do what the user asks for, nothing changes, and the error says why.
pub(super) struct DemoNodes {
    memory_mb: u32,
    copies: u8,
    /// The oldest node comes first.
    running: Vec<DemoNode>,
    /// The names of the nodes that have died and not been restarted.
    dead: Vec<String>,
    names_used: u32,
    /// For ready files and logs. It comes last, so that it outlives the nodes.
    directory: TempDir,
}

/// What a node writes to its ready file.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct NodeAddresses {
    pub(super) client: String,
    pub(super) admin: String,
    pub(super) pid: u32,
    peer: String,
}

/// Something that has happened to a node.
#[derive(Debug)]
pub(super) enum NodeChange {
    Serving {
        name: String,
        addresses: NodeAddresses,
    },
    /// Its process has ended. The sentence tells the user how.
    Ended(String),
}

impl DemoNodes {
    pub(super) fn new(memory_mb: u32, copies: u8) -> io::Result<Self> {
        let directory = TempDir::with_prefix("ringcached-demo-")?;
        Ok(Self { memory_mb, copies, running: vec![], dead: vec![], names_used: 0, directory })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// The addresses of the nodes that serve, oldest first.
    pub(super) fn serving(&self) -> impl Iterator<Item = &NodeAddresses> {
        self.running.iter().filter_map(DemoNode::addresses)
    }

    /// Starts a new node and returns its name. [`Self::poll`] reports when it serves.
    pub(super) fn add(&mut self) -> io::Result<String> {
        let name = format!("demo-{}", self.names_used + 1);
        self.start(&name)?;
        self.names_used += 1;
        Ok(name)
    }

    /// Starts the node that died last, and returns its name.
    pub(super) fn restart(&mut self) -> io::Result<String> {
        let refusal = || io::Error::other("no node is dead; press k to kill one");
        let name = self.dead.last().ok_or_else(refusal)?.clone();
        self.start(&name)?;
        self.dead.pop();
        Ok(name)
    }

    /// Kills the newest node and returns its name.
    pub(super) fn kill(&mut self) -> io::Result<String> {
        self.stop_newest(Signal::KILL)
    }

    /// Tells the newest node to hand over its keys and leave, and returns its name.
    pub(super) fn drain(&mut self) -> io::Result<String> {
        self.stop_newest(Signal::TERM)
    }

    /// The next change that hasn't been reported yet.
    pub(super) fn poll(&mut self) -> Option<NodeChange> {
        let exited =
            |(at, node): (usize, &mut DemoNode)| Some((at, node.process.child.try_wait().ok()??));
        let Some((at, status)) = self.running.iter_mut().enumerate().find_map(exited) else {
            return self.running.iter_mut().find_map(DemoNode::poll_start);
        };
        let DemoNode { name, process, state } = self.running.remove(at);
        if !status.success() {
            self.dead.push(name.clone());
        }
        Some(NodeChange::Ended(if status.success() {
            format!("{name} has handed over its keys and stopped.")
        } else if matches!(state, DemoNodeState::Starting(_)) {
            format!("{name} failed to start: {}", process.last_log_line())
        } else if status.signal() == Some(Signal::KILL.as_raw()) {
            format!("{name} is dead. Press r to restart it.")
        } else {
            format!("{name} has crashed ({status}).")
        }))
    }

    /// The oldest node is never stopped, because the user has its console open.
    fn stop_newest(&mut self, signal: Signal) -> io::Result<String> {
        let serving = self.running.iter_mut().filter(|node| node.addresses().is_some());
        let refusal = || io::Error::other("the last node has to stay; press a to add another");
        let node = serving.skip(1).last().ok_or_else(refusal)?;
        kill_process(Pid::from_child(&node.process.child), signal)?;
        node.state = DemoNodeState::Stopping;
        Ok(node.name.clone())
    }

    fn start(&mut self, name: &str) -> io::Result<()> {
        if self.running.len() >= NODES_MAX {
            return Err(io::Error::other(format!("the demo runs at most {NODES_MAX} nodes")));
        }
        let process = DemoProcess::start(&self.arguments(name), self.directory.path().join(name))?;
        let state = DemoNodeState::Starting(Instant::now());
        self.running.push(DemoNode { name: name.to_owned(), process, state });
        Ok(())
    }

    fn arguments(&self, name: &str) -> String {
        let mut arguments = vec![
            format!("{NODE_FLAGS} -m {} --copies {}", self.memory_mb, self.copies),
            // A name of its own keeps the demo apart from other clusters on this machine.
            format!("--cluster demo-{} --node-id {name}", process::id()),
        ];
        if !self.running.is_empty() {
            // The user may kill this node. The next server to start would take over a default port,
            // and with it some of the demo's requests.
            arguments.push("--port 0".to_owned());
        }
        arguments.extend(self.serving().map(|node| format!("--join {}", node.peer)));
        arguments.join(" ")
    }
}

struct DemoNode {
    name: String,
    process: DemoProcess,
    state: DemoNodeState,
}

enum DemoNodeState {
    Starting(Instant),
    Serving(NodeAddresses),
    Stopping,
}

impl DemoNode {
    fn addresses(&self) -> Option<&NodeAddresses> {
        match &self.state {
            DemoNodeState::Serving(addresses) => Some(addresses),
            _ => None,
        }
    }

    fn poll_start(&mut self) -> Option<NodeChange> {
        let DemoNodeState::Starting(since) = self.state else { return None };
        if since.elapsed() > START_TIMEOUT {
            // The next poll reports its exit.
            let _ = self.process.child.kill();
        }
        let addresses: NodeAddresses = self.process.ready()?;
        self.state = DemoNodeState::Serving(addresses.clone());
        Some(NodeChange::Serving { name: self.name.clone(), addresses })
    }
}
