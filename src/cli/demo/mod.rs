//! `demo`: starts a complete cluster on this machine, to try it out.

use super::options::VARIABLE_PREFIX;
use super::serve::SECRET_VARIABLE;
use clap::Args;
use ringcached_terminal::{CliError, Exit, output};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// The options of `demo`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes to start
    #[arg(long, value_name = "COUNT", default_value_t = 3,
          value_parser = clap::value_parser!(u16).range(1..=50))]
    nodes: u16,

    /// Number of nodes that keep each key
    #[arg(long, value_name = "COUNT", default_value_t = 2)]
    copies: u8,

    /// Memory for items on each node, in megabytes
    #[arg(short, long, value_name = "MB", default_value_t = 64)]
    memory: u32,
}

/// Maximum time for a node to start serving.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// Maximum time for a node to stop before it is killed.
const STOP_PATIENCE: Duration = Duration::from_secs(10);

/// Interval between two checks of the nodes.
const LOOK: Duration = Duration::from_millis(50);

/// Starts the nodes. Stops them on a signal, or when one of them has ended.
pub(crate) fn run(args: &DemoArgs) -> Result<Exit, CliError> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(CliError::failed)?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt()).map_err(CliError::failed)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(CliError::failed)?;
        let mut stop = pin!(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        let folder = DemoFolder::new().map_err(CliError::failed)?;
        let mut demo = Demo { nodes: Vec::new(), folder: &folder.0 };
        for number in 1..=args.nodes {
            tokio::select! {
                started = demo.start(args, number) => started?,
                () = &mut stop => return Ok(demo.end().await),
            }
        }
        demo.show()?;
        tokio::select! {
            gone = demo.any_gone() => {
                demo.end().await;
                Err(CliError::failed(gone))
            }
            () = &mut stop => Ok(demo.end().await),
        }
    })
}

/// A temporary directory, deleted when this value is dropped.
struct DemoFolder(PathBuf);

impl DemoFolder {
    fn new() -> io::Result<Self> {
        let name = format!("ringcached-demo-{}", process::id());
        let folder = std::env::temp_dir().join(name);
        // `create_dir` fails if the directory exists: one created by another user cannot be
        // trusted.
        fs::create_dir(&folder)?;
        Ok(Self(folder))
    }
}

impl Drop for DemoFolder {
    fn drop(&mut self) {
        // The directory may have been deleted already.
        let _ = fs::remove_dir_all(&self.0);
    }
}

struct Demo<'a> {
    nodes: Vec<DemoNode>,
    folder: &'a Path,
}

struct DemoNode {
    name: String,
    child: Child,
    client: String,
    peer: String,
}

impl Drop for DemoNode {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Keeps the options of other nodes, which the environment may have, from a node of the demo.
fn forget_options(command: &mut Command) {
    for (variable, _) in std::env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with(VARIABLE_PREFIX) && name != SECRET_VARIABLE {
            command.env_remove(&variable);
        }
    }
}

impl Demo<'_> {
    /// Starts a node and waits until it serves.
    async fn start(&mut self, args: &DemoArgs, number: u16) -> Result<(), CliError> {
        let failed = |why: io::Error| CliError::failed(format!("cannot start a node: {why}"));
        let name = format!("node-{number}");
        let ready = self.folder.join(&name);
        let said = self.folder.join(format!("{name}.log"));
        let log = fs::File::create(&said).map_err(failed)?;
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        forget_options(&mut command);
        command.args(["-p", "0", "-t", "2", "--peer-listen", "127.0.0.1:0", "--profile", "local"]);
        command.args(["-m", &args.memory.to_string(), "--copies", &args.copies.to_string()]);
        // A cluster name of its own keeps the demo apart from other clusters on this machine.
        command.args(["--cluster", &format!("demo-{}", process::id()), "--node-id", &name]);
        if let Some(first) = self.nodes.first() {
            command.args(["--join", &first.peer]);
        }
        command.arg("--ready-file").arg(&ready).stdin(Stdio::null()).stderr(log);
        apart(&mut command);
        let child = command.spawn().map_err(failed)?;
        let mut node = DemoNode { name, child, client: String::new(), peer: String::new() };
        let started = Instant::now();
        let told = loop {
            if let Ok(text) = fs::read_to_string(&ready) {
                break text;
            }
            if node.child.try_wait().map_err(failed)?.is_some() {
                let said = fs::read_to_string(&said).unwrap_or_default();
                let name = &node.name;
                let said = said.trim();
                return Err(CliError::failed(format!("{name} failed to start: {said}")));
            }
            if started.elapsed() > START_PATIENCE {
                return Err(CliError::timed_out(format!("{} did not serve in time", node.name)));
            }
            sleep(LOOK).await;
        };
        let told: Value = serde_json::from_str(&told).unwrap_or_default();
        let address = |name: &str| told[name].as_str().unwrap_or_default().to_owned();
        node.client = address("client");
        node.peer = address("peer");
        self.nodes.push(node);
        Ok(())
    }

    /// Prints the addresses of the nodes and some commands to try.
    fn show(&self) -> Result<(), CliError> {
        output::print(|out| {
            for node in &self.nodes {
                let DemoNode { name, client, peer, child } = node;
                writeln!(out, "{name}  clients {client}  peers {peer}  pid {}", child.id())?;
            }
            Ok(())
        })?;
        let ask = |node: &DemoNode, words: &str| {
            format!("printf '{words}quit\\r\\n' | nc {}", node.client.replace(':', " "))
        };
        let (Some(first), Some(last)) = (self.nodes.first(), self.nodes.last()) else {
            return Ok(());
        };
        let set = ask(first, "set k 0 0 5\\r\\nhello\\r\\n");
        let get = ask(last, "get k\\r\\n");
        let status = format!("ringcached status --server {}", first.client);
        output::note(format_args!(
            "try     {set}\n        {get}\n        {status}\nCtrl-C  stops all nodes"
        ));
        Ok(())
    }

    /// Waits until a node ends unexpectedly, and describes it.
    async fn any_gone(&mut self) -> String {
        loop {
            for node in &mut self.nodes {
                if let Ok(Some(status)) = node.child.try_wait() {
                    return format!("{} has stopped ({status}); stopping the others", node.name);
                }
            }
            sleep(LOOK).await;
        }
    }

    /// Stops all nodes.
    async fn end(&mut self) -> Exit {
        for node in &self.nodes {
            let pid = rustix::process::Pid::from_child(&node.child);
            // The process may have ended already.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
        let asked = Instant::now();
        while asked.elapsed() < STOP_PATIENCE {
            let mut nodes = self.nodes.iter_mut();
            if nodes.all(|node| matches!(node.child.try_wait(), Ok(Some(_)) | Err(_))) {
                break;
            }
            sleep(LOOK).await;
        }
        // Dropping a node kills its process if it still runs.
        self.nodes.clear();
        Exit::Ok
    }
}

/// Puts a node into its own process group. A terminal sends Ctrl-C to the whole group, but the demo
/// has to stop the nodes itself.
fn apart(command: &mut Command) {
    use std::os::unix::process::CommandExt;
    command.process_group(0);
}
