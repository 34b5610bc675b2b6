//! Times how long an algorithm takes to build its table and to look keys up. The clock is the
//! thread's CPU time, which stands still while another program has the processor.

use super::figure::Figure;
use super::keys::Keys;
use super::placement::{Algorithm, Placement, Setup, key_hash};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::hint::black_box;

/// The least time to measure. Fast algorithms go through the keys several times to fill it.
const LOOP_NS: f64 = 2e6;

/// Fewer keys than this would let the branch predictor learn them.
const LOOP_KEYS_MIN: usize = 5000;

/// More keys than this would compete with the tables for the processor's caches.
const LOOP_KEYS_MAX: usize = 30_000;

/// The number of timed builds. The first also pays for getting memory from the system.
const BUILDS: usize = 3;

/// Times one placement, round by round.
pub(crate) struct Stopwatch {
    placement: Box<dyn Placement>,
    keys: Keys,
    seed: u64,
    copies: usize,
    times: BTreeMap<Figure, Vec<f64>>,
}

impl Stopwatch {
    /// Builds the placement, which is the first thing to be timed.
    ///
    /// # Errors
    /// Says why the algorithm does not support the setup.
    pub(crate) fn new(algorithm: &Algorithm, setup: &Setup, keys: &Keys) -> Result<Self, String> {
        let mut builds_ms = Vec::new();
        let placement = loop {
            let start = cpu_ns();
            let placement = (algorithm.build)(setup)?;
            builds_ms.push((cpu_ns() - start) / 1e6);
            if builds_ms.len() == BUILDS {
                break placement;
            }
        };
        Ok(Self {
            placement,
            keys: keys.cycled(keys.len().clamp(LOOP_KEYS_MIN, LOOP_KEYS_MAX)),
            seed: setup.layout.seed,
            copies: setup.copies(),
            times: BTreeMap::from([(Figure::BuildMs, builds_ms)]),
        })
    }

    /// Times each kind of lookup once.
    pub(crate) fn run_round(&mut self) {
        let Self { placement, keys, seed, copies, times } = self;
        // The other algorithms have had the processor's caches since the last round.
        black_box(placement.look_up_all_owners(keys, *copies));
        let mut time = |figure, run: &dyn Fn(&Keys) -> u64| {
            times.entry(figure).or_default().push(ns_per_key(keys, run));
        };
        time(Figure::LookupNs, &|keys| placement.look_up_all_owners(keys, *copies));
        time(Figure::LatencyNs, &|keys| placement.look_up_chained(keys));
        time(Figure::HashNs, &|keys| hash_all(keys, *seed));
    }

    /// The median of each time, because a busy machine would distort the mean.
    pub(crate) fn medians(self) -> impl Iterator<Item = (Figure, f64)> {
        self.times.into_iter().map(|(figure, mut times)| {
            times.sort_unstable_by(f64::total_cmp);
            (figure, times[(times.len() - 1) / 2])
        })
    }
}

fn hash_all(keys: &Keys, seed: u64) -> u64 {
    let hash = |key| key_hash(seed, black_box(key));
    keys.iter().fold(0, |sum, key| sum.wrapping_add(hash(key)))
}

fn ns_per_key(keys: &Keys, run: impl Fn(&Keys) -> u64) -> f64 {
    let start = cpu_ns();
    let mut lookups = 0;
    loop {
        black_box(run(black_box(keys)));
        lookups += keys.len();
        let elapsed = cpu_ns() - start;
        if elapsed >= LOOP_NS {
            return elapsed / lookups as f64;
        }
    }
}

fn cpu_ns() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}
