//! `ringcached-bench ring`: compares ringcached's own ring with other algorithms on clusters of several sizes,
//! and draws the results.

use crate::cli::{chart, ring_charts};
use crate::{
    Algorithm, Case, Conditions, Distribution, Figure, Keys, Row, Scenario, Unit, algorithms,
};
use ringcached_ring::{Bound, COPIES_MAX, Layout, NODES_MAX, ZoneId};
use ringcached_terminal::check::{self, Check};
use ringcached_terminal::numbers::{percent, tenths, thousands, thousandths};
use ringcached_terminal::output::{self, Cell, Format, TableBuilder, TextTable};
use ringcached_terminal::progress::ProgressDisplay;
use ringcached_terminal::units::{self, within};
use ringcached_terminal::{CliError, Exit};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::slice;

/// Maximum keys to look up. More would take gigabytes of memory.
const KEYS_MAX: usize = 100_000_000;

#[derive(Debug, clap::Args)]
pub(crate) struct RingBenchArgs {
    /// Cluster sizes, or ranges such as 3..64
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = sizes)]
    #[arg(default_value = "3,10,100,1000")]
    nodes: Vec<Sizes>,
    /// Algorithms to compare, or `all`
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', default_value = "ring,vec-ring")]
    algo: Vec<String>,
    /// Virtual nodes per unit of weight
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "2048")]
    vnodes: Vec<u32>,
    /// Maximum load of a node above its fair share, or `none`
    #[arg(long, value_name = "PERCENT,...", value_delimiter = ',', value_parser = units::bound)]
    #[arg(default_value = "5%")]
    bound: Vec<Bound>,
    /// Number of slots: a power of two, or `auto` to derive it from the size
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = slots)]
    #[arg(default_value = "auto")]
    slots: Vec<SlotCount>,
    /// Number of owners of each key
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(COPIES_MAX)))]
    copies: u8,
    /// Weights, assigned to the nodes in turn
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(ringcached_ring::WEIGHT_MAX)))]
    weights: Vec<u32>,
    /// Number of zones, or a list of zone numbers, assigned to the nodes in turn
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1")]
    zones: Vec<u64>,
    /// Number of keys to look up
    #[arg(long, value_name = "N", value_parser = within(1..=KEYS_MAX), default_value = "1M")]
    keys: usize,
    /// Distribution of the keys: uniform, sequential or zipf:EXPONENT
    #[arg(long, value_name = "KIND", default_value = "uniform")]
    dist: Distribution,
    /// Changes to measure besides the balance: add, remove, remove-zone, resize
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = scenario)]
    #[arg(default_value = "add,remove")]
    scenario: Vec<MeasuredScenario>,
    /// Random seed of the first cluster; equal seeds give equal results
    #[arg(long, value_name = "N", default_value_t = 0)]
    seed: u64,
    /// Number of clusters of each size, each with the next seed
    #[arg(long, value_name = "N", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1000))]
    repeat: u64,
    /// Number of timing rounds; 0 skips the timing
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=1000))]
    rounds: u16,
    /// Folder for charts of the results, as SVG
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
    /// Fail unless every row meets this, such as `max_over_mean<=1.05`
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    check: Vec<Check>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
}

/// Measures all cases, prints and draws the results, and evaluates the checks.
pub(crate) fn run(args: &RingBenchArgs) -> Result<Exit, CliError> {
    let format = args.output;
    check::refuse_unknown(&args.check, &Figure::ALL.map(Figure::name))?;
    let cases = args.cases()?;
    let rows = measure(&cases, &args.conditions());
    if rows.is_empty() {
        return Err(CliError::usage("no algorithm could serve any of these clusters"));
    }
    let table = table(&rows);
    output::print_report(&table, &BTreeMap::from([("rows", &table)]), format, |out| {
        table.write_aligned(out, format)?;
        histogram(&rows, out)
    })?;
    if let Some(folder) = &args.svg {
        chart::draw(folder, ring_charts::all(&rows, args.skewed()))?;
    }
    if format.is_for_people() {
        explain(&rows);
    }
    judge(&args.check, &rows, &table)
}

impl RingBenchArgs {
    /// All requested combinations, with the cluster sizes as the outermost loop.
    fn cases(&self) -> Result<Vec<Case>, CliError> {
        let algorithms = self.algorithms()?;
        let zones = self.zones()?;
        let mut cases = Vec::new();
        for nodes in self.nodes.iter().flat_map(|sizes| sizes.0.clone()) {
            for algorithm in &algorithms {
                for layout in self.layouts(nodes, algorithm) {
                    layout.check().map_err(CliError::usage)?;
                    let weights = self.weights.clone();
                    let zones = zones.clone();
                    cases.push(Case { algorithm: **algorithm, nodes, weights, zones, layout });
                }
            }
        }
        Ok(cases)
    }

    fn algorithms(&self) -> Result<Vec<&'static Algorithm>, CliError> {
        if self.algo.iter().any(|name| name == "all") {
            return Ok(algorithms().collect());
        }
        let find = |name: &String| {
            algorithms().find(|algorithm| algorithm.name == name).ok_or_else(|| unknown(name))
        };
        self.algo.iter().map(find).collect()
    }

    /// The layouts to measure. Options that an algorithm does not support are not repeated.
    fn layouts(&self, nodes: usize, algorithm: &Algorithm) -> Vec<Layout> {
        let bounded = algorithm.bounded;
        let (bounds, slots) = if bounded {
            (&*self.bound, &*self.slots)
        } else {
            (&self.bound[..1], &self.slots[..1])
        };
        let vnodes = if algorithm.has_vnodes() { &*self.vnodes } else { &self.vnodes[..1] };
        let mut layouts = Vec::new();
        for &vnodes in vnodes {
            for &bound in bounds {
                for slots in slots {
                    let slot_bits = match slots {
                        SlotCount::Auto => Layout::slot_bits_for(nodes),
                        SlotCount::Bits(bits) => *bits,
                    };
                    let seed = self.seed;
                    let copies = self.copies;
                    layouts.push(Layout { seed, slot_bits, vnodes, bound, copies });
                }
            }
        }
        layouts
    }

    fn zones(&self) -> Result<Vec<ZoneId>, CliError> {
        match *self.zones {
            [count] if (1..=NODES_MAX as u64).contains(&count) => {
                Ok((0..count).map(ZoneId).collect())
            }
            [_] => Err(CliError::usage(format!("there must be 1 to {NODES_MAX} zones"))),
            ref pattern => Ok(pattern.iter().map(|&zone| ZoneId(zone)).collect()),
        }
    }

    fn conditions(&self) -> Conditions {
        Conditions {
            keys: Keys::draw(self.dist, self.keys, self.seed),
            count_slots: self.dist == Distribution::Uniform,
            scenarios: self.scenario.iter().filter_map(|scenario| scenario.0).collect(),
            seeds: self.repeat,
            rounds: usize::from(self.rounds),
        }
    }

    fn skewed(&self) -> bool {
        matches!(self.dist, Distribution::Zipf(_))
    }
}

fn unknown(name: &str) -> CliError {
    let known: Vec<&str> = algorithms().map(|algorithm| algorithm.name).collect();
    let more = if cfg!(feature = "rivals") {
        ""
    } else {
        "; more with a build that has the feature `rivals`"
    };
    CliError::usage(format!("no algorithm `{name}`; there are: {}{more}", known.join(", ")))
}

/// Measures all cases. Unsupported cases are reported and left out.
fn measure(cases: &[Case], conditions: &Conditions) -> Vec<Row> {
    let mut progress = ProgressDisplay::new(Some(cases.len() as u64));
    let mut rows = Vec::new();
    for (done, case) in (1..).zip(cases) {
        let name = case.algorithm.name;
        progress.start_step(format!("{name}, {} nodes", thousands(case.nodes as u64)));
        match case.measure(conditions) {
            Ok(row) => rows.push(row),
            Err(why) => progress.print(format!("{name} left out at {} nodes: {why}", case.nodes)),
        }
        progress.set_done(done);
    }
    rows
}

/// The figures of the plain table, with their headings.
const PLAIN: [(Figure, &str); 12] = [
    (Figure::MinOverMean, "MIN/MEAN"),
    (Figure::MaxOverMean, "MAX/MEAN"),
    (Figure::Stddev, "STDDEV"),
    (Figure::CopiesMaxOverMean, "COPIES MAX/MEAN"),
    (Figure::AddMoved, "ADD MOVED"),
    (Figure::AddCopiesMoved, "COPIES"),
    (Figure::AddMisplaced, "MISPLACED"),
    (Figure::RemoveMoved, "REMOVE MOVED"),
    (Figure::LookupNs, "LOOKUP NS"),
    (Figure::OwnersNs, "OWNERS NS"),
    (Figure::BuildMs, "BUILD MS"),
    (Figure::Bytes, "BYTES"),
];

fn table(rows: &[Row]) -> TextTable {
    let mut table = TableBuilder::new(rows);
    table.words("algorithm", |row| row.case.algorithm.name.to_owned());
    table.words("origin", |row| row.case.algorithm.origin.to_owned()).only_wide();
    table.words("hash", |row| row.case.algorithm.hash.to_owned()).only_wide();
    table.numbers("nodes", |row| row.case.nodes as u64, thousands);
    table.words("weights", weights).only_wide();
    let zones = |row: &Row| row.case.zones.iter().collect::<BTreeSet<_>>().len() as u64;
    table.numbers("zones", zones, thousands).only_wide();
    table.numbers("copies", |row| u64::from(row.case.layout.copies), thousands).only_wide();
    let layout = |row: &Row, is_used: bool| is_used.then_some(row.case.layout);
    let walks = |row: &Row| layout(row, row.case.algorithm.has_vnodes());
    table.numbers("vnodes", |row| Some(u64::from(walks(row)?.vnodes)), thousands);
    let bounded = |row: &Row| layout(row, row.case.algorithm.bounded);
    table.numbers("slots", |row| Some(u64::from(bounded(row)?.slots())), thousands);
    table.words("bound", |row| Some(bounded(row)?.bound.to_string()));
    table.words("counted", |row| row.counted.to_owned()).only_wide();
    for figure in Figure::ALL {
        let column = table.cells(figure.name(), |row| cell(row, figure)).aligned_right();
        match PLAIN.iter().find(|(plain, _)| *plain == figure) {
            Some((_, heading)) => column.headed(heading),
            None => column.only_wide(),
        };
    }
    table.finish()
}

fn weights(row: &Row) -> String {
    row.case.weights.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// The summary value of a figure.
fn cell(row: &Row, figure: Figure) -> Cell {
    let number = row.figures.get(&figure).map(|summary| summary.take(figure.statistic()));
    match figure.unit() {
        Unit::Ratio => Cell::number(number, thousandths),
        Unit::Part => Cell::number(number, percent),
        Unit::Nanoseconds => Cell::number(number, |ns: f64| format!("{ns:.2}")),
        Unit::Milliseconds => Cell::number(number, tenths),
        Unit::Count => Cell::number(number.map(|count| count as u64), thousands),
    }
}

/// Draws the load distribution of the largest ring as text.
fn histogram(rows: &[Row], out: &mut dyn std::io::Write) -> std::io::Result<()> {
    let ring = rows.iter().filter(|row| row.case.algorithm.bounded);
    let Some(row) = ring.max_by_key(|row| row.case.nodes) else { return Ok(()) };
    if row.case.nodes < 10 {
        return Ok(());
    }
    writeln!(out)?;
    let nodes = thousands(row.case.nodes as u64);
    writeln!(out, "{nodes} nodes of `{}` by primaries held over fair", row.case.algorithm.name)?;
    ringcached_terminal::histogram(&row.spread.primaries).write_aligned(out, Format::Table)
}

/// Prints notes that help to read the numbers.
fn explain(rows: &[Row]) {
    output::note("\nbalance: worst seed; moved: relative to the minimum, mean of all seeds");
    if rows.iter().any(|row| row.counted == "keys") {
        output::note("rows counted by keys are samples, whose own noise adds to max/mean");
    }
    let hash = rows.iter().filter_map(|row| row.figures.get(&Figure::HashNs));
    if let Some(hash) = hash.min_by(|a, b| a.median.total_cmp(&b.median)) {
        let median = hash.median;
        let min = hash.min;
        let max = hash.max;
        output::note(format_args!(
            "times are of the median round; the hash alone took {median:.2} ns ({min:.2} to {max:.2})"
        ));
    }
}

/// Evaluates the checks for every row. Some algorithms lack some figures, such as copies, but a
/// check of a figure that no row has is an error.
fn judge(checks: &[Check], rows: &[Row], table: &TextTable) -> Result<Exit, CliError> {
    let mut exit = Exit::Ok;
    let mut unmeasured = Vec::new();
    for check in checks {
        let mut is_measured = false;
        for (number, Row { case, .. }) in rows.iter().enumerate() {
            let figures = table.figures(number);
            if !figures.iter().any(|(name, _)| *name == check.name()) {
                continue;
            }
            is_measured = true;
            if check::judge(slice::from_ref(check), &figures) == Exit::Failed {
                let Case { algorithm, nodes, .. } = case;
                output::note(format_args!("  by {} at {nodes} nodes", algorithm.name));
                exit = Exit::Failed;
            }
        }
        if !is_measured && !unmeasured.contains(&check.name()) {
            unmeasured.push(check.name());
        }
    }
    match unmeasured[..] {
        [] => Ok(exit),
        _ => Err(CliError::usage(format!(
            "not measured here: {} (add --rounds or --scenario)",
            unmeasured.join(", ")
        ))),
    }
}

/// A cluster size or a range of sizes.
#[derive(Clone, Debug)]
struct Sizes(std::ops::RangeInclusive<usize>);

fn sizes(text: &str) -> Result<Sizes, String> {
    let size = |text: &str| match text.trim().parse::<usize>() {
        Ok(size) if (1..=NODES_MAX).contains(&size) => Ok(size),
        _ => Err(format!("`{text}` is not a number of nodes from 1 to {NODES_MAX}")),
    };
    match text.split_once("..") {
        Some((first, last)) if size(first)? <= size(last)? => Ok(Sizes(size(first)?..=size(last)?)),
        Some(_) => Err(format!("`{text}` is an empty range")),
        None => Ok(Sizes(size(text)?..=size(text)?)),
    }
}

#[derive(Clone, Copy, Debug)]
enum SlotCount {
    Auto,
    Bits(u8),
}

fn slots(text: &str) -> Result<SlotCount, String> {
    match text {
        "auto" => Ok(SlotCount::Auto),
        number => units::slot_bits(number).map(SlotCount::Bits),
    }
}

/// A scenario to measure. `None` stands for the balance, which is always measured.
#[derive(Clone, Copy, Debug)]
struct MeasuredScenario(Option<Scenario>);

fn scenario(text: &str) -> Result<MeasuredScenario, String> {
    if text == "balance" {
        return Ok(MeasuredScenario(None));
    }
    let found = Scenario::ALL.into_iter().find(|scenario| scenario.name() == text);
    let known = || format!("balance, {}", Scenario::ALL.map(Scenario::name).join(", "));
    found
        .map(|found| MeasuredScenario(Some(found)))
        .ok_or_else(|| format!("there are: {}", known()))
}
