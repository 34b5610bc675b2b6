//! `ring`: answers questions about the hash ring of a described cluster. Everything is computed
//! locally; no cluster has to run. Only `ring owner` can also ask a running cluster.

mod change;
pub(super) mod cluster;
mod cluster_file;
mod export;
mod owner;
mod plan;
mod show;

use crate::moved::{MovedArgs, to_bench_program};
use clap::{Args, Subcommand};
use ringcached_terminal::output::Format;
use ringcached_terminal::{CliError, Exit};

#[derive(Debug, Args)]
pub(crate) struct RingArgs {
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
    #[command(subcommand)]
    command: RingCommand,
}

#[derive(Debug, Subcommand)]
enum RingCommand {
    /// Show how evenly a ring loads its nodes
    Show(show::ShowArgs),
    /// Show which nodes own a key, in a described cluster or in the running one
    Owner(owner::OwnerArgs),
    /// Calculate what a change of the cluster would move, without moving it
    Plan(plan::PlanArgs),
    /// Write the owners of every slot
    Export(export::ExportArgs),
    /// Moved to `ringcached-bench ring`
    #[command(hide = true)]
    Bench(MovedArgs),
    /// Moved to `ringcached-bench scale`
    #[command(hide = true)]
    Scale(MovedArgs),
}

pub(crate) fn run(args: &RingArgs) -> Result<Exit, CliError> {
    let output = args.output;
    match &args.command {
        RingCommand::Show(args) => show::run(args, output),
        RingCommand::Owner(args) => owner::run(args, output),
        RingCommand::Plan(args) => plan::run(args, output),
        RingCommand::Export(args) => export::run(args, output),
        RingCommand::Bench(_) => Err(to_bench_program("ring bench", "ring")),
        RingCommand::Scale(_) => Err(to_bench_program("ring scale", "scale")),
    }
}
