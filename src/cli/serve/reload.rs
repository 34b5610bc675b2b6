//! Reads the options and secrets of a running node again, on SIGHUP or for `ringcached reload`.

use super::args::ServeArgs;
use super::secrets::Secrets;
use super::{config, remotes_file};
use crate::getopt::CommandLine;
use crate::node_options;
use crate::options::{self, OptionValues};
use ringcached_node::{NodeStatus, Relay, Running};
use ringcached_report::ReloadReport;
use ringcached_sync::Locked;
use ringcached_terminal::{CliError, numbers};
use std::ffi::OsString;
use std::sync::{Arc, Mutex};

/// The options that can change while a node runs. The others need a restart.
const CHANGEABLE: [&str; 6] =
    ["client-rate-limit", "memory", "rate-limit", "remotes", "slow-request", "verbose"];

/// Applies changed options to a node, and reads its secrets again.
#[derive(Debug)]
pub(super) struct Reloader {
    /// The one that the node was started with.
    command_line: Vec<OsString>,
    /// The options when they were last read.
    options: Mutex<OptionValues>,
    secrets: Secrets,
    node: NodeStatus,
    relay: Arc<Relay>,
}

impl Reloader {
    pub(super) fn new(
        command_line: &CommandLine,
        options: OptionValues,
        secrets: Secrets,
        running: &Running,
    ) -> Self {
        Self {
            command_line: command_line.arguments.clone(),
            options: Mutex::new(options),
            secrets,
            node: running.panel(None),
            relay: running.relay(),
        }
    }

    /// Reads everything again. If anything is wrong, nothing changes.
    pub(super) fn reload(&self) -> Result<ReloadReport, CliError> {
        let mut options = self.options.locked();
        let (args, mut new_options) = node_options(&self.command_line)?;
        let locate = |error| options::locate(&self.command_line, error);
        config::check(&args).map_err(locate)?;
        if args.memory < self.node.memory_min() {
            return Err(locate(CliError::usage(
                "-m: too small to hold the largest items that -I allows",
            )));
        }
        let renew = self.secrets.renewal(&self.node).map_err(locate)?;
        let remotes = remotes_file::read(args.cluster.remotes.as_deref()).map_err(locate)?;
        self.relay.configure(&remotes).map_err(CliError::failed)?;
        let mut report = ReloadReport { renewed: renew(), ..ReloadReport::default() };
        if args.cluster.remotes.is_some() {
            report.renewed.push(numbers::counted(remotes.remotes.len(), "remote"));
        }
        for (name, values) in options::changes(&options, &new_options) {
            if CHANGEABLE.contains(&name) {
                self.change(name, &args);
                let value = if values.is_empty() { "none" } else { &values.join(",") };
                report.changed.push(format!("{name} = {value}"));
            } else {
                report.needs_restart.push(name.to_owned());
            }
        }
        // What needs a restart is named again at the next reload.
        options.extend(CHANGEABLE.iter().filter_map(|&name| new_options.remove_entry(name)));
        Ok(report)
    }

    fn change(&self, option: &str, args: &ServeArgs) {
        match option {
            "memory" => self.node.limit_memory(args.memory),
            "client-rate-limit" | "rate-limit" => self.node.set_rate_limits(args.rate_limits()),
            "slow-request" => self.node.set_slow_request_ms(args.slow_request_ms()),
            // The file is read at every reload.
            "remotes" => {}
            _ => self.node.set_verbosity(args.verbose),
        }
    }
}
