//! Simulates clusters of thousands of nodes through mass events. The gossip, membership and ring code is
//! the server's, in virtual time.

mod charts;
mod event;
mod moved;
mod seen;
mod trial;
mod world;

use clap::Parser;
use event::ScaleEvent;
use moved::ToMove;
use ringcached_terminal::check::{self, Check};
use ringcached_terminal::numbers::{percent, rounded, tenths, thousands, thousandths};
use ringcached_terminal::output::{self, Format, TableBuilder, TextTable};
use ringcached_terminal::progress::ProgressDisplay;
use ringcached_terminal::{CliError, Exit, units};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use trial::{Trial, TrialOutcome};

/// Maximum number of simulated nodes. Their addresses come from one private network, and their
/// knowledge of each other takes gigabytes long before.
const NODES_MAX: u64 = 20_000;

#[derive(Debug, Parser)]
#[command(after_help = "\
Each simulation runs until all live nodes agree on the members. Simulating 5,000 nodes takes 16 GB of memory.

--check accepts one_view_s (seconds until all nodes agree), false_deaths (live nodes that were declared down) and moved (copies moved, relative to the minimum).")]
pub(crate) struct ScaleArgs {
    /// Cluster sizes to simulate
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "100,300,1000")]
    #[arg(value_parser = clap::value_parser!(u64).range(10..=NODES_MAX))]
    nodes: Vec<u64>,
    /// Events to simulate, each in a cluster of its own
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    #[arg(default_value = "start,join,deaths,zone,restart")]
    events: Vec<ScaleEvent>,
    /// Maximum number of nodes to restart
    #[arg(long, value_name = "N", value_parser = units::count, default_value = "20k")]
    restarted: u64,
    /// Packet loss in percent
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=90))]
    loss: u32,
    /// Give up if the nodes still disagree after this much simulated time
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    #[arg(default_value = "5m")]
    timeout: Duration,
    /// Random seed; the same seed gives the same results
    #[arg(long, value_name = "N", default_value_t = 0)]
    seed: u64,
    /// Number of runs for each size and event
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1000))]
    repeat: u64,
    /// Write SVG charts to this folder
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
    /// Exit with 1 unless every row meets a condition such as 'moved<=1.2' (repeatable)
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    check: Vec<Check>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
}

/// The figures that `--check` accepts.
const FIGURES: [&str; 3] = ["one_view_s", "false_deaths", "moved"];

/// The outcomes of one event with one cluster size, from several seeds.
pub(crate) struct ScaleRow {
    pub(crate) nodes: usize,
    pub(crate) event: ScaleEvent,
    pub(crate) outcomes: Vec<TrialOutcome>,
    /// Time spent on the simulation.
    took: Duration,
}

fn main() -> ExitCode {
    run(&ScaleArgs::parse()).unwrap_or_else(|error| error.report()).into()
}

/// Simulates all cases, prints and draws the results, and evaluates the checks.
pub(crate) fn run(args: &ScaleArgs) -> Result<Exit, CliError> {
    let format = args.output;
    check::refuse_unknown(&args.check, &FIGURES)?;
    let rows = simulate(args)?;
    let table = table(&rows);
    output::print_table(&table, &BTreeMap::from([("rows", &table)]), format)?;
    if let Some(folder) = &args.svg {
        fs::create_dir_all(folder).map_err(CliError::failed)?;
        for (name, picture) in charts::all(&rows) {
            fs::write(folder.join(name), picture).map_err(CliError::failed)?;
        }
    }
    if format.is_for_people() {
        output::note(
            "\nTimes are simulated seconds, for the median and the slowest run. Traffic is per node.",
        );
    }
    let judged = rows.iter().map(|row| check::judge(&args.check, &row.figures()));
    Ok(judged.fold(Exit::Ok, |all, one| if one == Exit::Ok { all } else { one }))
}

fn simulate(args: &ScaleArgs) -> Result<Vec<ScaleRow>, CliError> {
    let cases = args.nodes.iter().flat_map(|&nodes| args.events.iter().map(move |&u| (nodes, u)));
    let cases: Vec<(u64, ScaleEvent)> = cases.collect();
    let mut progress = ProgressDisplay::new(Some(cases.len() as u64 * args.repeat));
    let mut rows = Vec::new();
    for (nodes, event) in cases {
        let began = Instant::now();
        let mut outcomes = Vec::new();
        for seed in args.seed..args.seed + args.repeat {
            progress.start_step(format!(
                "{}, {} nodes, seed {seed}",
                event.name(),
                thousands(nodes)
            ));
            let trial = Trial {
                event,
                nodes: nodes as usize,
                seed,
                loss_percent: args.loss,
                restarted: args.restarted as usize,
                timeout: args.timeout,
            };
            let outcome = trial.run().map_err(CliError::failed)?;
            outcomes.push(outcome);
            progress.set_done(rows.len() as u64 * args.repeat + outcomes.len() as u64);
        }
        rows.push(ScaleRow { nodes: nodes as usize, event, outcomes, took: began.elapsed() });
    }
    Ok(rows)
}

impl ScaleRow {
    /// Seconds until all nodes had one view, in ascending order. Infinite if that did not happen in
    /// time.
    pub(crate) fn one_view_s(&self) -> Vec<f64> {
        self.seconds(|outcome| outcome.one_view)
    }

    fn nearly_all_known_s(&self) -> Vec<f64> {
        self.seconds(|outcome| outcome.nearly_all_known)
    }

    fn seconds(&self, of: impl Fn(&TrialOutcome) -> Option<Duration>) -> Vec<f64> {
        let seconds = |time: Option<Duration>| time.map_or(f64::INFINITY, |d| d.as_secs_f64());
        let all = self.outcomes.iter().map(|outcome| seconds(of(outcome)));
        let mut all: Vec<f64> = all.collect();
        all.sort_unstable_by(f64::total_cmp);
        all
    }

    fn mean(&self, of: impl Fn(&TrialOutcome) -> f64) -> f64 {
        self.outcomes.iter().map(of).sum::<f64>() / self.outcomes.len() as f64
    }

    fn sum(&self, of: impl Fn(&TrialOutcome) -> u64) -> u64 {
        self.outcomes.iter().map(of).sum()
    }

    /// The mean of a transfer figure; `None` if there was no ring before the event.
    fn to_move(&self, of: impl Fn(&ToMove) -> f64) -> Option<f64> {
        let all: Option<Vec<f64>> =
            self.outcomes.iter().map(|outcome| outcome.to_move.as_ref().map(&of)).collect();
        all.map(|all| all.iter().sum::<f64>() / all.len() as f64)
    }

    fn figures(&self) -> Vec<(&'static str, f64)> {
        let slowest = self.one_view_s().pop().unwrap_or(f64::INFINITY);
        let false_deaths = self.sum(|outcome| outcome.false_deaths) as f64;
        // Without a previous ring nothing can move, so the ratio is ideal.
        let moved = self.to_move(|to_move| to_move.copies.ratio()).unwrap_or(1.0);
        vec![("one_view_s", slowest), ("false_deaths", false_deaths), ("moved", moved)]
    }
}

fn table(rows: &[ScaleRow]) -> TextTable {
    let mut table = TableBuilder::new(rows);
    table.numbers("nodes", |row| row.nodes as u64, thousands);
    table.words("event", |row| row.event.name().to_owned());
    table.numbers("seeds", |row| row.outcomes.len() as u64, thousands).only_wide();
    let lasted_s = |row: &ScaleRow| row.mean(|one| one.event_duration.as_secs_f64());
    table.numbers("lasted_s", lasted_s, tenths).only_wide();
    table.numbers("fastest_one_view_s", |row| row.one_view_s()[0], tenths).only_wide();
    let known_s = |row: &ScaleRow| median(&row.nearly_all_known_s());
    table.numbers("nearly_all_known_s", known_s, tenths).headed("99.9% AGREE (S)");
    table.numbers("one_view_s", |row| median(&row.one_view_s()), tenths).headed("ALL AGREE (S)");
    table.numbers("slowest_one_view_s", |row| row.one_view_s().pop(), tenths).headed("SLOWEST");
    table.numbers("false_deaths", |row| row.sum(|one| one.false_deaths), thousands);
    let falsely_dead = |row: &ScaleRow| row.sum(|one| one.falsely_dead as u64);
    table.numbers("falsely_dead", falsely_dead, thousands).only_wide();
    let packets = |row: &ScaleRow| row.mean(|one| one.at_rest.packets);
    table.numbers("rest_packets_per_s", packets, tenths).only_wide().headed("IDLE PACKETS/S");
    let bytes = |row: &ScaleRow| row.mean(|one| one.at_rest.bytes);
    table.numbers("rest_bytes_per_s", bytes, rounded).headed("IDLE B/S");
    let packets = |row: &ScaleRow| row.mean(|one| one.converging.packets);
    table.numbers("packets_per_s", packets, tenths).only_wide().headed("BUSY PACKETS/S");
    let bytes = |row: &ScaleRow| row.mean(|one| one.converging.bytes);
    table.numbers("bytes_per_s", bytes, rounded).headed("BUSY B/S");
    table.numbers("sent_packets", |row| row.mean(|one| one.sent.packets), tenths).only_wide();
    table.numbers("sent_bytes", |row| row.mean(|one| one.sent.bytes), rounded).only_wide();
    add_movement(&mut table);
    table.numbers("took_s", |row| row.took.as_secs_f64(), tenths).only_wide();
    table.finish()
}

fn median(sorted: &[f64]) -> f64 {
    sorted[sorted.len() / 2]
}

/// Adds the columns of what a ring change moves.
fn add_movement(table: &mut TableBuilder<'_, ScaleRow>) {
    let slots = |row: &ScaleRow| row.to_move(|one| one.slots.into()).map(|slots| slots as u64);
    table.numbers("slots", slots, thousands).only_wide();
    let part = |slots: f64, one: &ToMove| slots / one.all_copies as f64;
    let moved = |row: &ScaleRow| row.to_move(|one| part(one.copies.moved as f64, one));
    table.numbers("moved_share", moved, percent).headed("MOVED");
    let least = |row: &ScaleRow| row.to_move(|one| part(one.copies.least, one));
    table.numbers("least_share", least, percent).headed("MINIMUM");
    let ratio = |row: &ScaleRow| row.to_move(|one| one.copies.ratio());
    table.numbers("moved", ratio, thousandths).only_wide().headed("MOVED/MINIMUM");
    let primaries = |row: &ScaleRow| row.to_move(|one| one.primaries.ratio());
    table.numbers("primaries_moved", primaries, thousandths).only_wide();
    let misplaced = |row: &ScaleRow| row.to_move(|one| part(one.copies.misplaced as f64, one));
    table.numbers("misplaced_share", misplaced, percent).only_wide();
    table.numbers("runs", |row| row.to_move(|one| one.runs as f64), rounded).only_wide();
    let ring_bytes = |row: &ScaleRow| row.to_move(|one| one.ring_bytes as f64);
    table.numbers("ring_bytes", ring_bytes, rounded).only_wide();
    let over_mean = |row: &ScaleRow, most: fn(&ToMove) -> u64| {
        let mean = |one: &ToMove| one.copies.moved as f64 / row.nodes as f64;
        // Nobody sends anything if nothing moves.
        row.to_move(|one| if most(one) == 0 { 0.0 } else { most(one) as f64 / mean(one) })
    };
    let got_most = |row: &ScaleRow| over_mean(row, |one| one.received_most);
    table.numbers("got_most_over_mean", got_most, thousandths).only_wide();
    let sent_most = |row: &ScaleRow| over_mean(row, |one| one.sent_most);
    table.numbers("sent_most_over_mean", sent_most, thousandths).only_wide();
}
