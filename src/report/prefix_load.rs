//! How much memory the keys with one prefix are taking up, and whether anyone reads them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The prefixes that a list keeps for their writes, and again for their reads.
const PREFIXES_LISTED: usize = 10;

/// The requests for one prefix in the last ten seconds, estimated from a sample of its keys. Reads
/// and writes are those of the same keys, so they can be compared even if the sample is small.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PrefixLoad {
    /// The keys up to the delimiter, encoded as in a URI. Empty for the keys without a prefix.
    pub prefix: String,
    /// Reads per second.
    pub reads_per_s: f64,
    /// Writes per second.
    pub writes_per_s: f64,
    /// The memory that one copy of them takes, without keys that are written over and over.
    pub added_bytes_per_s: f64,
    /// The number of sampled writes from which that memory is estimated.
    pub samples: u64,
}

impl PrefixLoad {
    /// Adds the figures of another node, or of another moment.
    pub fn add(&mut self, other: &Self) {
        self.reads_per_s += other.reads_per_s;
        self.writes_per_s += other.writes_per_s;
        self.added_bytes_per_s += other.added_bytes_per_s;
        self.samples = self.samples.saturating_add(other.samples);
    }

    /// The sums of the prefixes that add the most memory. Those with the most reads follow, because
    /// their writes may go through other nodes.
    pub fn heaviest<'a>(loads: impl IntoIterator<Item = &'a Self>) -> Vec<Self> {
        let mut sums: BTreeMap<&str, Self> = BTreeMap::new();
        for load in loads {
            sums.entry(&load.prefix)
                .and_modify(|sum| sum.add(load))
                .or_insert_with(|| load.clone());
        }
        let mut sums: Vec<Self> = sums.into_values().collect();
        sums.sort_by(|one, other| other.added_bytes_per_s.total_cmp(&one.added_bytes_per_s));
        if let Some(others) = sums.get_mut(PREFIXES_LISTED..) {
            others.sort_by(|one, other| other.reads_per_s.total_cmp(&one.reads_per_s));
        }
        sums.truncate(2 * PREFIXES_LISTED);
        sums
    }
}
