//! The command line: parses arguments and prints results. Data goes to stdout, everything else to
//! stderr.
//!
//! Logic that belongs to another module stays there.

mod config;
mod demo;
mod hash_password;
mod host_names;
mod moved;
mod operator;
mod options;
mod reach;
mod ring;
mod serve;
mod top;

use clap::{CommandFactory, Parser, Subcommand};
use options::OptionValues;
use ringcached_terminal::{CliError, EXIT_CODES, Exit, output};
use std::ffi::OsString;

/// A memcached you scale by starting another node. Runs a node if no command is given.
#[derive(Debug, Parser)]
#[command(name = "ringcached", version, after_help = EXIT_CODES)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<CliCommand>,
    #[command(flatten)]
    node: serve::ServeArgs,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Inspect and plan the hash ring of a described cluster, without running nodes
    Ring(Box<ring::RingArgs>),
    /// Show or check the options of a node: from its command line, variables and a file
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Start a demo cluster on this machine
    Demo(demo::DemoArgs),
    /// Show the health of a cluster and its nodes
    #[command(after_help = operator::STATUS_EXIT_CODES)]
    Status(operator::ReportArgs),
    /// List the nodes like `status`, but exit with 0 whatever their health
    Members(operator::ReportArgs),
    /// Succeed if one node serves clients, for health checks
    Ready(operator::AdminArgs),
    /// Watch the load and the health of a cluster
    Top(top::TopArgs),
    /// Remove a node from its cluster for good: it hands its keys to the others, and stops. For a
    /// restart, send it SIGTERM instead
    #[command(alias = "decommission")]
    Drain(operator::DrainArgs),
    /// Read the options and secrets of a node again, as SIGHUP does
    Reload(operator::ReloadArgs),
    /// Show, pause or resume rebalancing
    Rebalance(operator::RebalanceArgs),
    /// Show the keys with the most requests or the largest values
    #[command(name = "hotkeys")]
    HotKeys(operator::HotKeysArgs),
    /// Show the latest slow requests, and where their time went; `-o wide` shows each part
    #[command(name = "slowlog")]
    SlowLog(operator::SlowLogArgs),
    /// Print the events of all nodes as they happen
    Watch(operator::WatchArgs),
    /// Print the value of an item
    Get(operator::GetArgs),
    /// Store an item
    Set(operator::SetArgs),
    /// Delete an item
    Delete(operator::DeleteArgs),
    /// Run a command while holding a lock, so that it runs on one machine at a time
    Lock(operator::LockArgs),
    /// Run a command on one machine at a time, and on another one if that fails
    Lead(operator::LockArgs),
    #[command(hide = true)]
    RunLocked(operator::RunLockedArgs),
    /// Moved to `ringcached-bench load`
    #[command(hide = true)]
    Bench(moved::MovedArgs),
    /// Print the access token of the admin port, for use with curl
    AdminToken(operator::TokenArgs),
    /// Print the hash of a password, for a file of users; reads the password from stdin
    HashPassword,
    /// Print shell completions
    Completions {
        /// Shell to complete for
        shell: clap_complete::Shell,
    },
    /// Print a manual page in roff format
    Man {
        /// Subcommand to document, such as `ring plan`
        command: Vec<String>,
    },
}

/// Runs one command line. The first argument is the program's name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> Exit {
    host_names::load_no_libraries();
    let command_line: Vec<OsString> = arguments.into_iter().collect();
    let completed = options::complete(&Arguments::command(), command_line.clone());
    let (arguments, options) = match completed {
        Ok(completed) => completed,
        Err(error) => return node_failed(&error),
    };
    match Arguments::try_parse_from(arguments) {
        Ok(Arguments { command: Some(command), .. }) => {
            command.run().unwrap_or_else(|error| error.report())
        }
        Ok(Arguments { node, .. }) => {
            let ended = serve::run(&node, command_line.clone(), options);
            ended.unwrap_or_else(|error| node_failed(&options::locate(&command_line, error)))
        }
        Err(error) => output::usage(&error),
    }
}

/// Reports the error of a node to systemd too.
fn node_failed(error: &CliError) -> Exit {
    serve::report_failure(error);
    error.report()
}

/// The options of a node with this command line, and their values as they are written there, in the
/// environment or in a file.
fn node_options(command_line: &[OsString]) -> Result<(serve::ServeArgs, OptionValues), CliError> {
    let (arguments, options) = options::complete(&Arguments::command(), command_line.to_vec())?;
    let refused = |error: clap::Error| CliError::usage(options::in_short(&error));
    let Arguments { node, .. } = Arguments::try_parse_from(arguments).map_err(refused)?;
    Ok((node, options))
}

impl CliCommand {
    fn run(&self) -> Result<Exit, CliError> {
        match self {
            Self::Ring(args) => ring::run(args),
            Self::Bench(_) => Err(moved::to_bench_program("bench", "load")),
            Self::Config(command) => config::run(command),
            Self::Demo(args) => demo::run(args),
            Self::Status(args) => operator::status(args),
            Self::Members(args) => operator::members(args),
            Self::Ready(args) => operator::ready(args),
            Self::Top(args) => top::run(args),
            Self::Drain(args) => operator::drain(args),
            Self::Reload(args) => operator::reload(args),
            Self::Rebalance(args) => operator::rebalance(args),
            Self::HotKeys(args) => operator::hotkeys(args),
            Self::SlowLog(args) => operator::slowlog(args),
            Self::Watch(args) => operator::watch(args),
            Self::Get(args) => operator::get(args),
            Self::Set(args) => operator::set(args),
            Self::Delete(args) => operator::delete(args),
            Self::Lock(args) => operator::lock(args),
            Self::Lead(args) => operator::lead(args),
            Self::RunLocked(args) => operator::run_locked(args),
            Self::AdminToken(args) => operator::admin_token(args),
            Self::HashPassword => hash_password::run(),
            Self::Completions { shell } => completions(*shell),
            Self::Man { command } => man(command),
        }
    }
}

fn completions(shell: clap_complete::Shell) -> Result<Exit, CliError> {
    // The script is generated in memory first, because the generator panics if it cannot write.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "ringcached", &mut script);
    output::print(|out| out.write_all(&script))?;
    Ok(Exit::Ok)
}

fn man(path: &[String]) -> Result<Exit, CliError> {
    let mut root = Arguments::command();
    root.build();
    let mut command = &root;
    for word in path {
        command = command.find_subcommand(word).ok_or_else(|| no_command(command, word))?;
    }
    let page = clap_mangen::Man::new(command.clone());
    output::print(|out| page.render(out))?;
    Ok(Exit::Ok)
}

fn no_command(parent: &clap::Command, word: &str) -> CliError {
    let known: Vec<&str> = parent.get_subcommands().map(clap::Command::get_name).collect();
    CliError::usage(match known[..] {
        [] => format!("`{}` has no subcommands, so no `{word}`", parent.get_name()),
        _ => format!("no subcommand `{word}`; there are: {}", known.join(", ")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_finds_no_fault() {
        Arguments::command().debug_assert();
    }
}
