//! The processes of the demo: starts, kills and watches them. It knows nothing about their keys.

use crate::environment::VARIABLE_PREFIX;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{env, fmt, fs, io};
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
    Serving { name: String, addresses: NodeAddresses },
    FailedToStart { name: String, last_words: String },
    Left { name: String },
    Died { name: String, status: ExitStatus },
}

/// Why the demo can't do what the user asked for. Nothing has changed.
#[derive(Debug)]
pub(super) enum DemoRefusal {
    LastNode,
    NoDeadNode,
    TooManyNodes,
    Io(io::Error),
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
    pub(super) fn add(&mut self) -> Result<String, DemoRefusal> {
        let name = format!("demo-{}", self.names_used + 1);
        self.start(&name)?;
        self.names_used += 1;
        Ok(name)
    }

    /// Starts the node that died last, and returns its name.
    pub(super) fn restart(&mut self) -> Result<String, DemoRefusal> {
        let name = self.dead.last().ok_or(DemoRefusal::NoDeadNode)?.clone();
        self.start(&name)?;
        self.dead.pop();
        Ok(name)
    }

    /// Kills the newest node and returns its name.
    pub(super) fn kill(&mut self) -> Result<String, DemoRefusal> {
        self.stop_newest(Signal::KILL)
    }

    /// Tells the newest node to hand over its keys and leave, and returns its name.
    pub(super) fn drain(&mut self) -> Result<String, DemoRefusal> {
        self.stop_newest(Signal::TERM)
    }

    /// The next change that hasn't been reported yet.
    pub(super) fn poll(&mut self) -> Option<NodeChange> {
        let exited = |(at, node): (usize, &mut DemoNode)| Some((at, node.child.try_wait().ok()??));
        let Some((at, status)) = self.running.iter_mut().enumerate().find_map(exited) else {
            return self.running.iter_mut().find_map(DemoNode::poll_start);
        };
        let node = self.running.remove(at);
        let name = node.name.clone();
        if status.success() {
            return Some(NodeChange::Left { name });
        }
        self.dead.push(name.clone());
        Some(match node.state {
            DemoNodeState::Starting(_) => {
                let last_words = last_log_line(&node.ready_file.with_extension("log"));
                NodeChange::FailedToStart { name, last_words }
            }
            _ => NodeChange::Died { name, status },
        })
    }

    /// The oldest node is never stopped, because the user has its console open.
    fn stop_newest(&mut self, signal: Signal) -> Result<String, DemoRefusal> {
        let serving = self.running.iter_mut().filter(|node| node.addresses().is_some());
        let node = serving.skip(1).last().ok_or(DemoRefusal::LastNode)?;
        kill_process(Pid::from_child(&node.child), signal).map_err(io::Error::from)?;
        node.state = DemoNodeState::Stopping;
        Ok(node.name.clone())
    }

    fn start(&mut self, name: &str) -> Result<(), DemoRefusal> {
        if self.running.len() >= NODES_MAX {
            return Err(DemoRefusal::TooManyNodes);
        }
        let ready_file = self.directory.path().join(name);
        // A node that was killed has left its ready file behind.
        let _ = fs::remove_file(&ready_file);
        let log = fs::File::create(ready_file.with_extension("log"))?;
        let mut command = self.command(name)?;
        let child = command.arg("--ready-file").arg(&ready_file).stderr(log).spawn()?;
        let state = DemoNodeState::Starting(Instant::now());
        self.running.push(DemoNode { name: name.to_owned(), child, ready_file, state });
        Ok(())
    }

    fn command(&self, name: &str) -> io::Result<Command> {
        let mut command = own_program()?;
        command.args(NODE_FLAGS.split(' '));
        command.args(["-m", &self.memory_mb.to_string(), "--copies", &self.copies.to_string()]);
        // A name of its own keeps the demo apart from other clusters on this machine.
        command.args(["--cluster", &format!("demo-{}", process::id()), "--node-id", name]);
        if !self.running.is_empty() {
            // The user may kill this node. The next server to start would take over a default port,
            // and with it some of the demo's requests.
            command.args(["--port", "0"]);
        }
        for node in self.serving() {
            command.args(["--join", &node.peer]);
        }
        Ok(command)
    }
}

/// A command that starts this program in the background.
pub(super) fn own_program() -> io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    // The environment may hold options that are meant for a real node.
    let variables = env::vars_os().map(|(variable, _)| variable);
    for variable in variables.filter(|name| name.to_string_lossy().starts_with(VARIABLE_PREFIX)) {
        command.env_remove(variable);
    }
    // In a group of its own, the process doesn't get the Ctrl-C that is meant for the demo.
    command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
    Ok(command)
}

pub(super) fn last_log_line(log: &Path) -> String {
    let log = fs::read_to_string(log).unwrap_or_default();
    log.lines().last().unwrap_or("its log is empty").trim_start_matches("error: ").to_owned()
}

struct DemoNode {
    name: String,
    child: Child,
    ready_file: PathBuf,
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
            let _ = self.child.kill();
        }
        let addresses: NodeAddresses =
            serde_json::from_slice(&fs::read(&self.ready_file).ok()?).ok()?;
        self.state = DemoNodeState::Serving(addresses.clone());
        Some(NodeChange::Serving { name: self.name.clone(), addresses })
    }
}

impl Drop for DemoNode {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl fmt::Display for NodeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Serving { name, addresses: NodeAddresses { client, pid, .. } } => {
                write!(f, "{name} has its keys and serves at {client} (pid {pid}).")
            }
            Self::FailedToStart { name, last_words } => {
                write!(f, "{name} failed to start: {last_words}")
            }
            Self::Left { name } => write!(f, "{name} has handed over its keys and stopped."),
            Self::Died { name, status } if status.signal() == Some(Signal::KILL.as_raw()) => {
                write!(f, "{name} is dead. Press r to restart it.")
            }
            Self::Died { name, status } => write!(f, "{name} has crashed ({status})."),
        }
    }
}

impl From<io::Error> for DemoRefusal {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl fmt::Display for DemoRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LastNode => f.write_str("the last node has to stay; press a to add another"),
            Self::NoDeadNode => f.write_str("no node is dead; press k to kill one"),
            Self::TooManyNodes => write!(f, "the demo runs at most {NODES_MAX} nodes"),
            Self::Io(error) => error.fmt(f),
        }
    }
}
