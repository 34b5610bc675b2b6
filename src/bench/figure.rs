//! The figures of a row: names, units, and the statistic that summarizes each of them.

/// One measured quantity. The table, the JSON, the CSV and `--check` all take their names from
/// here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    /// The primaries of the least loaded node, relative to its fair share.
    MinOverMean,
    /// The primaries of the most loaded node, relative to its fair share.
    MaxOverMean,
    /// Standard deviation of the primaries, relative to the fair share.
    Stddev,
    /// The copies on the least loaded node, relative to its fair share.
    CopiesMinOverMean,
    /// The copies on the most loaded node, relative to its fair share.
    CopiesMaxOverMean,
    /// Standard deviation of the copies, relative to the fair share.
    CopiesStddev,
    /// The greatest relative growth of one survivor's primaries when a node fails.
    SurvivorGain,
    /// A node joins: primaries moved, relative to the minimum.
    AddMoved,
    /// A node joins: copies moved, relative to the minimum.
    AddCopiesMoved,
    /// A node joins: fraction of all keys whose primary moved between two other nodes.
    AddMisplaced,
    /// A node leaves: primaries moved, relative to the minimum.
    RemoveMoved,
    /// A node leaves: copies moved, relative to the minimum.
    RemoveCopiesMoved,
    /// A node leaves: fraction of all keys whose primary moved between two other nodes.
    RemoveMisplaced,
    /// A zone fails: primaries moved, relative to the minimum.
    RemoveZoneMoved,
    /// A zone fails: copies moved, relative to the minimum.
    RemoveZoneCopiesMoved,
    /// A node's weight doubles: primaries moved, relative to the minimum.
    ResizeMoved,
    /// A node's weight doubles: copies moved, relative to the minimum.
    ResizeCopiesMoved,
    /// Time to hash one key.
    HashNs,
    /// Time to hash one key and find its primary.
    LookupNs,
    /// Time to hash one key and find all its owners.
    OwnersNs,
    /// Time to hash one key and find its primary when the next lookup depends on the result.
    LatencyNs,
    /// `owners_ns` divided by `hash_ns` of one round.
    OwnersOverHash,
    /// Time to build the placement.
    BuildMs,
    /// Memory that the placement uses.
    Bytes,
    /// Number of keys behind the figures above, if keys were sampled.
    Keys,
}

/// The unit of a figure, which decides how its number is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A ratio of two quantities of one kind.
    Ratio,
    /// A fraction of a whole: 0.01 is one per cent.
    Part,
    /// Nanoseconds.
    Nanoseconds,
    /// Milliseconds.
    Milliseconds,
    /// A number of bytes or keys.
    Count,
}

/// The number of a [`Summary`] that stands for the figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Statistic {
    /// The least value.
    Min,
    /// The arithmetic mean.
    Mean,
    /// The median.
    Median,
    /// The greatest value.
    Max,
}

impl Figure {
    /// All figures, in display order.
    pub const ALL: [Self; 25] = [
        Self::MinOverMean,
        Self::MaxOverMean,
        Self::Stddev,
        Self::CopiesMinOverMean,
        Self::CopiesMaxOverMean,
        Self::CopiesStddev,
        Self::SurvivorGain,
        Self::AddMoved,
        Self::AddCopiesMoved,
        Self::AddMisplaced,
        Self::RemoveMoved,
        Self::RemoveCopiesMoved,
        Self::RemoveMisplaced,
        Self::RemoveZoneMoved,
        Self::RemoveZoneCopiesMoved,
        Self::ResizeMoved,
        Self::ResizeCopiesMoved,
        Self::HashNs,
        Self::LookupNs,
        Self::OwnersNs,
        Self::LatencyNs,
        Self::OwnersOverHash,
        Self::BuildMs,
        Self::Bytes,
        Self::Keys,
    ];

    /// The figure's name in JSON, CSV and `--check`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.properties().0
    }

    /// The unit of the figure's number.
    #[must_use]
    pub fn unit(self) -> Unit {
        self.properties().1
    }

    /// The statistic that summarizes the figure over seeds or rounds. Guarantees for every ring
    /// take the worst value, averages take the mean, and timings take the median because a busy
    /// machine distorts them.
    #[must_use]
    pub fn statistic(self) -> Statistic {
        self.properties().2
    }

    fn properties(self) -> (&'static str, Unit, Statistic) {
        use Statistic::{Max, Mean, Median, Min};
        use Unit::{Count, Milliseconds, Nanoseconds, Part, Ratio};
        match self {
            Self::MinOverMean => ("min_over_mean", Ratio, Min),
            Self::MaxOverMean => ("max_over_mean", Ratio, Max),
            Self::Stddev => ("stddev", Part, Mean),
            Self::CopiesMinOverMean => ("copies_min_over_mean", Ratio, Min),
            Self::CopiesMaxOverMean => ("copies_max_over_mean", Ratio, Max),
            Self::CopiesStddev => ("copies_stddev", Part, Mean),
            Self::SurvivorGain => ("survivor_gain", Part, Max),
            Self::AddMoved => ("add_moved", Ratio, Mean),
            Self::AddCopiesMoved => ("add_copies_moved", Ratio, Mean),
            Self::AddMisplaced => ("add_misplaced", Part, Mean),
            Self::RemoveMoved => ("remove_moved", Ratio, Mean),
            Self::RemoveCopiesMoved => ("remove_copies_moved", Ratio, Mean),
            Self::RemoveMisplaced => ("remove_misplaced", Part, Mean),
            Self::RemoveZoneMoved => ("remove_zone_moved", Ratio, Mean),
            Self::RemoveZoneCopiesMoved => ("remove_zone_copies_moved", Ratio, Mean),
            Self::ResizeMoved => ("resize_moved", Ratio, Mean),
            Self::ResizeCopiesMoved => ("resize_copies_moved", Ratio, Mean),
            Self::HashNs => ("hash_ns", Nanoseconds, Median),
            Self::LookupNs => ("lookup_ns", Nanoseconds, Median),
            Self::OwnersNs => ("owners_ns", Nanoseconds, Median),
            Self::LatencyNs => ("latency_ns", Nanoseconds, Median),
            Self::OwnersOverHash => ("owners_over_hash", Ratio, Median),
            Self::BuildMs => ("build_ms", Milliseconds, Median),
            Self::Bytes => ("bytes", Count, Median),
            Self::Keys => ("keys", Count, Min),
        }
    }
}

/// The summary of a figure over several seeds or rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    /// The least value.
    pub min: f64,
    /// The arithmetic mean.
    pub mean: f64,
    /// The median; of two middle values the lower one.
    pub median: f64,
    /// The greatest value.
    pub max: f64,
}

impl Summary {
    /// Summarizes at least one number.
    pub(super) fn of(mut numbers: Vec<f64>) -> Self {
        numbers.sort_unstable_by(f64::total_cmp);
        Self {
            min: numbers[0],
            mean: numbers.iter().sum::<f64>() / numbers.len() as f64,
            median: numbers[(numbers.len() - 1) / 2],
            max: numbers[numbers.len() - 1],
        }
    }

    /// The value of one statistic.
    #[must_use]
    pub fn take(&self, statistic: Statistic) -> f64 {
        match statistic {
            Statistic::Min => self.min,
            Statistic::Mean => self.mean,
            Statistic::Median => self.median,
            Statistic::Max => self.max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_figure_is_listed_once() {
        let mut names = Figure::ALL.map(Figure::name);
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]));
        assert!(Figure::ALL.is_sorted());
    }

    #[test]
    fn summaries_hold_the_extremes() {
        let summary = Summary::of(vec![3.0, 1.0, 2.0, 10.0]);
        assert_eq!(summary, Summary { min: 1.0, mean: 4.0, median: 2.0, max: 10.0 });
        assert!(summary.take(Statistic::Max) >= summary.take(Statistic::Mean));
    }
}
