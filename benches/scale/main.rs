//! Simulates clusters of thousands of nodes through mass events, for `docs/scale.md`. The gossip,
//! membership and ring code is the server's, in virtual time.

mod charts;
mod event;
mod report;
mod rings;
mod seen;
mod trial;
mod world;

use clap::Parser;
use event::ScaleEvent;
use report::ScaleRow;
use ringcached_terminal::CliError;
use ringcached_terminal::output::{self, Format};
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use trial::Trial;

/// Maximum number of simulated nodes. Their addresses come from one private network, and their
/// knowledge of each other takes gigabytes long before.
const NODES_MAX: i64 = 20_000;

/// Simulate failures and restarts in large clusters, until all live nodes agree on the members
#[derive(Debug, Parser)]
#[command(name = "scale")]
struct ScaleArgs {
    /// Cluster sizes to simulate. 5,000 nodes take 16 GB of memory
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "100,300,1000")]
    #[arg(value_parser = clap::value_parser!(u16).range(10..=NODES_MAX))]
    nodes: Vec<u16>,
    /// Events to simulate, each in a cluster of its own
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    #[arg(default_value = "start,join,deaths,zone,restart")]
    events: Vec<ScaleEvent>,
    /// Number of runs for each size and event, each with another seed
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    repeat: u64,
    /// Write SVG charts to this folder
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
}

fn main() -> ExitCode {
    run(&ScaleArgs::parse()).map_or_else(|error| error.report().into(), |()| ExitCode::SUCCESS)
}

fn run(args: &ScaleArgs) -> Result<(), CliError> {
    let mut rows = Vec::new();
    for &nodes in &args.nodes {
        for &event in &args.events {
            output::note(format_args!("{}, {nodes} nodes", event.name()));
            let nodes = usize::from(nodes);
            let outcomes = (0..args.repeat).map(|seed| Trial { event, nodes, seed }.run());
            let outcomes = outcomes.collect::<Result<_, _>>().map_err(CliError::failed)?;
            rows.push(ScaleRow { nodes, event, outcomes });
        }
    }
    output::print(|out| report::table(&rows).write_aligned(out, Format::Wide))?;
    output::note(
        "\nTimes are simulated seconds, for the median and the slowest run. Traffic is per node.",
    );
    if let Some(folder) = &args.svg {
        fs::create_dir_all(folder).map_err(CliError::failed)?;
        for (name, picture) in charts::all(&rows) {
            fs::write(folder.join(name), picture).map_err(CliError::failed)?;
        }
    }
    Ok(())
}
