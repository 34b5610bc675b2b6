//! `ring`: answers questions about the hash ring of the running cluster, or of one that the user
//! describes. Nothing here changes a cluster.

mod change;
mod cluster;
mod cluster_args;
mod cluster_file;
mod export;
mod owner;
mod plan;
mod running;
mod show;

pub(crate) use cluster_file::node_id;

use clap::{Args, Subcommand};
use ringcached_terminal::output::Format;
use ringcached_terminal::{CliError, Exit};

#[derive(Debug, Args)]
#[command(after_help = "\
These commands use the running cluster, unless you describe one with --nodes or --cluster-file.
A ring depends on the changes that led to it, so a described cluster has the same balance as a
running one with those nodes, but other owners.

Examples:
  ringcached ring show
  ringcached ring owner user:17
  ringcached ring plan --add name=cache-4
  ringcached ring plan --nodes 100 --zones 3 --remove node-7")]
pub(crate) struct RingArgs {
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
    #[command(subcommand)]
    command: RingCommand,
}

#[derive(Debug, Subcommand)]
enum RingCommand {
    /// Show how evenly the keys are spread over the nodes
    Show(show::ShowArgs),
    /// Show which nodes own a key
    Owner(owner::OwnerArgs),
    /// Show what adding or removing nodes would move, without changing anything
    Plan(plan::PlanArgs),
    /// Print the owners of every slot, or save the ring
    Export(export::ExportArgs),
}

pub(crate) fn run(args: &RingArgs) -> Result<Exit, CliError> {
    let output = args.output;
    match &args.command {
        RingCommand::Show(args) => show::run(args, output)?,
        RingCommand::Owner(args) => owner::run(args, output)?,
        RingCommand::Plan(args) => return plan::run(args, output),
        RingCommand::Export(args) => export::run(args, output)?,
    }
    Ok(Exit::Ok)
}
