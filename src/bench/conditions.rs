//! The conditions that all rows of a table share.

use super::keys::Keys;
use super::scenario::Scenario;

/// The conditions that all rows of a table share.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// The keys to look up.
    pub keys: Keys,
    /// Whether to count slots, where an algorithm has them, instead of sampling keys. Counting
    /// slots is right when all keys are requested equally often.
    pub count_slots: bool,
    /// The cluster changes whose key movement is measured.
    pub scenarios: Vec<Scenario>,
    /// Number of clusters to build per row, each from its own seed.
    pub seeds: u64,
    /// Rounds of timing; zero skips the timing.
    pub rounds: usize,
}
