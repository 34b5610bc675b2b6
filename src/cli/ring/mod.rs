//! `ring`: answers questions about the hash ring of a described cluster. Everything is computed
//! locally; no cluster has to run. Only `ring owner` can also ask a running cluster.

#[cfg(feature = "lab")]
mod bench;
mod change;
pub(super) mod cluster;
mod cluster_file;
mod export;
mod owner;
#[cfg(feature = "lab")]
mod pictures;
mod plan;
#[cfg(feature = "lab")]
mod scale;
#[cfg(feature = "lab")]
mod scale_pictures;
mod show;

use super::output::Format;
use super::{CliError, Exit};
use clap::{Args, Subcommand};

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
    /// Measure the ring, and compare it with other placement algorithms
    #[cfg(feature = "lab")]
    Bench(bench::RingBenchArgs),
    /// Simulate failures and restarts in clusters of thousands of nodes
    #[cfg(feature = "lab")]
    Scale(scale::ScaleArgs),
}

pub(crate) fn run(args: &RingArgs) -> Result<Exit, CliError> {
    let output = args.output;
    match &args.command {
        RingCommand::Show(args) => show::run(args, output),
        RingCommand::Owner(args) => owner::run(args, output),
        RingCommand::Plan(args) => plan::run(args, output),
        RingCommand::Export(args) => export::run(args, output),
        #[cfg(feature = "lab")]
        RingCommand::Bench(args) => bench::run(args, output),
        #[cfg(feature = "lab")]
        RingCommand::Scale(args) => scale::run(args, output),
    }
}
