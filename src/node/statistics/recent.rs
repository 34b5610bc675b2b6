//! Keeps the counters of the last seconds, for rates.

use super::failures::FailureTotals;
use ringcached_report::FailureReport;
use ringcached_store::StoreStats;
use ringcached_sync::Locked;
use ringcached_telemetry::{CommandLatencies, NamespaceTotals, Sums};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

/// The time that rates and latencies cover.
const WINDOW: Duration = Duration::from_secs(10);

/// The least time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The least time that a rate covers. A shorter one would say little.
const COVERED_MIN: Duration = Duration::from_millis(100);

/// All counters of a node at one moment.
#[derive(Clone, Debug)]
pub(super) struct CounterSample {
    /// The time since the start of the node.
    pub(super) at: Duration,
    /// Requests of this node's clients.
    pub(super) clients: Sums,
    /// Requests that other nodes forwarded to this one.
    pub(super) peers: Sums,
    /// Grows while the node sends items to other owners, or deletes those that it no longer owns.
    pub(super) rebalance_steps: u64,
    /// Failed requests and connections, by reason.
    pub(super) failures: FailureTotals,
    /// The sizes and counts of the store.
    pub(super) store: StoreStats,
    /// By the index of their numbers.
    pub(super) namespaces: Vec<NamespaceTotals>,
    /// The histogram of each group of commands on each path.
    pub(super) latencies: Vec<CommandLatencies>,
}

/// The counters of the last seconds.
#[derive(Debug, Default)]
pub(super) struct RecentCounters(Mutex<VecDeque<CounterSample>>);

impl RecentCounters {
    /// Whether it is time for another sample.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.0.locked().back().is_none_or(|last| now >= last.at + SAMPLE_INTERVAL)
    }

    /// Adds a sample, and forgets those that are too old.
    pub(super) fn add(&self, sample: CounterSample) {
        let mut samples = self.0.locked();
        while samples.get(1).is_some_and(|second| second.at + WINDOW <= sample.at) {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// What has failed between the oldest sample that is kept and this one.
    pub(super) fn failures_until(&self, last: &CounterSample) -> Vec<FailureReport> {
        let samples = self.0.locked();
        let readings = samples.iter().chain([last]).map(|sample| &sample.failures);
        FailureTotals::between(&readings.collect::<Vec<_>>())
    }

    /// The oldest sample that is kept, if rates since then mean anything.
    pub(super) fn before(&self, now: Duration) -> Option<CounterSample> {
        self.0.locked().front().filter(|first| now >= first.at + COVERED_MIN).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_last_ten_seconds() {
        let recent = RecentCounters::default();
        assert!(recent.is_due(Duration::ZERO) && recent.before(WINDOW).is_none());
        for second in 0..=60 {
            let at = Duration::from_secs(second);
            assert!(recent.is_due(at));
            recent.add(CounterSample {
                at,
                clients: Sums::default(),
                peers: Sums::default(),
                rebalance_steps: 0,
                failures: FailureTotals::default(),
                store: StoreStats::default(),
                namespaces: Vec::new(),
                latencies: Vec::new(),
            });
            assert!(!recent.is_due(at + SAMPLE_INTERVAL / 2));
        }
        assert_eq!(recent.before(Duration::from_secs(60)).unwrap().at, Duration::from_secs(50));
        assert_eq!(recent.0.locked().len(), 11);
    }
}
