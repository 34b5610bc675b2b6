//! The random numbers of a run. Tests name the seeds that once found a bug, so the numbers of a seed
//! must never change.

use rand::{Rng, RngExt, SeedableRng};
use rand_xoshiro::SplitMix64;

#[derive(Clone, Debug)]
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(crate) fn word(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number of at least zero and less than one.
    pub(crate) fn fraction(&mut self) -> f64 {
        self.0.random()
    }

    /// A number less than `end`. rand's `random_range` may give other numbers with each release.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.word() % end as u64) as usize
    }
}

#[test]
fn a_seed_always_gives_the_same_numbers() {
    let mut random = Random::new(0);
    assert_eq!(random.word(), 0xe220_a839_7b1d_cdaf);
    assert_eq!(random.below(1000), 700);
    assert_eq!(random.fraction().to_string(), "0.026433771592597743");
}
