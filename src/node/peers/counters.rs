//! Totals of failovers and comparisons, for the metrics.

use crate::observe::counters::Counter;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The failovers in which this node took over slots. Only the control thread counts them.
#[derive(Debug, Default)]
pub(crate) struct FailoverCounters {
    failovers: AtomicU64,
    last_wait_us: AtomicU64,
}

impl FailoverCounters {
    /// Counts a failover whose slots had to wait for this long.
    pub(crate) fn count(&self, waited: Duration) {
        self.failovers.fetch_add(1, Ordering::Relaxed);
        self.last_wait_us.store(waited.as_micros() as u64, Ordering::Relaxed);
    }

    /// The number of failovers, and how long the slots of the last one had to wait.
    pub(crate) fn counts(&self) -> (u64, Duration) {
        let last_wait_us = self.last_wait_us.load(Ordering::Relaxed);
        (self.failovers.load(Ordering::Relaxed), Duration::from_micros(last_wait_us))
    }
}

/// Totals of all comparisons since the start. Only the control thread counts them.
#[derive(Debug, Default)]
pub(crate) struct DigestCounters {
    pub(crate) slots: Counter,
    /// Slots that differed or had no answer.
    pub(crate) differing: Counter,
    /// Items that were sent to a node because a comparison showed that it lacks them.
    pub(crate) repaired: Counter,
}
