//! The options of `ring`, and their conversion to the cases to measure.

use crate::case::Case;
use crate::comparison::Conditions;
use crate::key_file::{self, KeyFileError, KeyFileLimits};
use crate::scenario::Scenario;
use crate::{Algorithm, Distribution, Keys, Parameter, algorithms};
use ringcached_ring::{Bound, COPIES_MAX, Layout, NODES_MAX, WEIGHT_MAX, ZoneId};
use ringcached_terminal::CliError;
use ringcached_terminal::check::Check;
use ringcached_terminal::numbers::{counted, thousands};
use ringcached_terminal::output::{Format, escape_invisible};
use ringcached_terminal::units::{self, within};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// This many generated keys take 2 GB of memory.
const KEYS_MAX: usize = 100_000_000;

/// The folder for the charts, unless the user names one.
const CHART_FOLDER: &str = "ring-charts";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  ringcached-bench ring                              Compare the algorithms and draw charts
  ringcached-bench ring --keys-file keys.txt         Use your own keys
  ringcached-bench ring --nodes 12 --weights 1,1,2   Model your own cluster
  ringcached-bench ring --check 'join_moved<=1.1x'   Fail if an algorithm moves too many keys")]
pub(crate) struct RingBenchArgs {
    /// Cluster sizes, as numbers or as ranges such as 3..8
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = sizes)]
    #[arg(default_value = "10,100")]
    nodes: Vec<RangeInclusive<usize>>,
    /// Algorithms to compare: ringcached, ketama, ketama-tuned, jump, rendezvous, maglev [default: all]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = algorithm)]
    algo: Vec<Algorithm>,
    /// Read the keys from a file with one key per line, or from stdin with -
    #[arg(long, value_name = "FILE", conflicts_with_all = ["keys", "dist"])]
    keys_file: Option<PathBuf>,
    /// Number of keys to generate
    #[arg(long, value_name = "N", value_parser = within(1..=KEYS_MAX), default_value = "1M")]
    keys: usize,
    /// How to generate them: uniform, sequential or zipf:EXPONENT
    #[arg(long, value_name = "KIND", default_value = "uniform")]
    dist: Distribution,
    /// Folder for the charts [default: ring-charts, unless the output is JSON or CSV]
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
    /// Draw no charts
    #[arg(long, conflicts_with = "svg")]
    no_svg: bool,
    /// Output format: table, wide (all figures), json or csv
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(hide_possible_values = true)]
    pub(super) output: Format,

    /// Number of copies of each key
    #[arg(long, value_name = "N", default_value_t = Layout::default().copies)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(COPIES_MAX)))]
    #[arg(help_heading = "Cluster")]
    copies: u8,
    /// Weights, assigned to the nodes in turn
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(WEIGHT_MAX)))]
    #[arg(help_heading = "Cluster")]
    weights: Vec<u32>,
    /// Number of zones, or a list of zone numbers to assign to the nodes in turn
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1")]
    #[arg(help_heading = "Cluster")]
    zones: Vec<u64>,
    /// Changes to the cluster whose effect is measured
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', default_value = "join,leave")]
    #[arg(help_heading = "Cluster")]
    scenario: Vec<Scenario>,

    /// Virtual nodes per unit of weight, for ringcached and ketama-tuned
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    #[arg(default_values_t = [Layout::default().vnodes], help_heading = "Tuning")]
    vnodes: Vec<u32>,
    /// Table size, for ringcached and maglev: a power of two such as 2^18
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = units::slot_bits)]
    #[arg(default_value = "2^16", help_heading = "Tuning")]
    slots: Vec<u8>,
    /// How far ringcached may fill a node above its fair share, or `none`
    #[arg(long, value_name = "PERCENT,...", value_delimiter = ',', value_parser = units::bound)]
    #[arg(default_values_t = [Layout::default().bound], help_heading = "Tuning")]
    bound: Vec<Bound>,

    /// Number of random clusters to average over
    #[arg(long, value_name = "N", default_value_t = 3, help_heading = "Measurement")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1000))]
    repeat: u64,
    /// Number of timing rounds; 0 skips the timing
    #[arg(long, value_name = "N", default_value_t = 9, help_heading = "Measurement")]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=1000))]
    rounds: u16,
    /// Random seed; the same seed gives the same results, apart from the timings
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Measurement")]
    seed: u64,
    /// Exit with 1 unless every row meets a condition; the names are those of `-o csv`
    #[arg(long, value_name = "CHECK", value_delimiter = ',', help_heading = "Measurement")]
    pub(super) check: Vec<Check>,
}

impl RingBenchArgs {
    /// All requested combinations, from the smallest cluster to the largest.
    pub(super) fn cases(&self) -> Result<Vec<Case>, CliError> {
        let zones = self.zones()?;
        let sizes: BTreeSet<usize> = self.nodes.iter().cloned().flatten().collect();
        let all: Vec<Algorithm> = algorithms().copied().collect();
        let mut cases = Vec::new();
        for nodes in sizes {
            for &algorithm in if self.algo.is_empty() { &all } else { &self.algo } {
                for layout in self.layouts(&algorithm) {
                    layout.check().map_err(CliError::usage)?;
                    let weights = self.weights.clone();
                    cases.push(Case { algorithm, nodes, weights, zones: zones.clone(), layout });
                }
            }
        }
        Ok(cases)
    }

    /// Every combination of the parameters that the algorithm uses.
    fn layouts(&self, algorithm: &Algorithm) -> Vec<Layout> {
        let count =
            |parameter| if algorithm.parameters.contains(&parameter) { usize::MAX } else { 1 };
        let mut layouts = Vec::new();
        for &vnodes in self.vnodes.iter().take(count(Parameter::Vnodes)) {
            for &bound in self.bound.iter().take(count(Parameter::Bound)) {
                for &slot_bits in self.slots.iter().take(count(Parameter::Slots)) {
                    let Self { seed, copies, .. } = *self;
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
            [_] => Err(CliError::usage(format!("--zones must be between 1 and {NODES_MAX}"))),
            ref pattern => Ok(pattern.iter().map(|&zone| ZoneId(zone)).collect()),
        }
    }

    /// Reads or generates the keys.
    pub(super) fn conditions(&self) -> Result<Conditions, CliError> {
        let keys = match &self.keys_file {
            Some(path) => read_keys(path).map_err(|error| {
                CliError::usage(format!("cannot read keys from {}: {error}", file_name(path)))
            })?,
            None => Keys::draw(self.dist, self.keys, self.seed),
        };
        let scenarios = self.scenario.clone();
        Ok(Conditions { keys, scenarios, clusters: self.repeat, rounds: self.rounds.into() })
    }

    /// Describes the keys, as in "1,000 random keys".
    pub(super) fn describe_keys(&self, count: usize, distinct: usize) -> String {
        let keys = match (&self.keys_file, self.dist) {
            (None, Distribution::Uniform) => return counted(count, "random key"),
            (None, Distribution::Sequential) => return counted(count, "sequential key"),
            (None, Distribution::Zipf(exponent)) => {
                format!("{} (Zipf {exponent})", counted(distinct, "key"))
            }
            (Some(path), _) => {
                let name = path.file_name().map_or(path.as_path(), Path::new);
                format!("{} from {}", counted(distinct, "key"), file_name(name))
            }
        };
        if count == distinct {
            return keys;
        }
        format!("{} requests for {keys}", thousands(count as u64))
    }

    /// Where to draw the charts, if anywhere.
    pub(super) fn chart_folder(&self) -> Option<&Path> {
        let is_default_wanted = self.output.is_for_people() && !self.no_svg;
        self.svg.as_deref().or(is_default_wanted.then_some(Path::new(CHART_FOLDER)))
    }
}

fn read_keys(path: &Path) -> Result<Keys, KeyFileError> {
    let limits = KeyFileLimits::default();
    if path == Path::new("-") {
        return key_file::read(io::stdin().lock(), limits);
    }
    key_file::read(BufReader::new(File::open(path).map_err(KeyFileError::Io)?), limits)
}

fn file_name(path: &Path) -> String {
    if path == Path::new("-") {
        return "stdin".to_owned();
    }
    escape_invisible(&path.to_string_lossy())
}

fn algorithm(name: &str) -> Result<Algorithm, String> {
    algorithms().find(|algorithm| algorithm.name == name).copied().ok_or_else(|| {
        let known: Vec<&str> = algorithms().map(|algorithm| algorithm.name).collect();
        format!("choose from {}", known.join(", "))
    })
}

fn sizes(text: &str) -> Result<RangeInclusive<usize>, String> {
    let size = |text: &str| match text.trim().parse::<usize>() {
        Ok(size) if (1..=NODES_MAX).contains(&size) => Ok(size),
        _ => Err(format!("a cluster has between 1 and {NODES_MAX} nodes")),
    };
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let range = size(first)?..=size(last)?;
    if range.is_empty() { Err("the range is empty".to_owned()) } else { Ok(range) }
}
