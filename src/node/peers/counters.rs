//! Totals of failovers and slot syncs, for the metrics.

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

/// Totals of all slot syncs since the start.
#[derive(Debug, Default)]
pub(crate) struct SyncCounters {
    compared: AtomicU64,
    differing: AtomicU64,
    repaired: AtomicU64,
}

/// The values of [`SyncCounters`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct SyncCounts {
    pub(crate) slots_compared: u64,
    pub(crate) slots_differing: u64,
    /// Items that a periodic check has sent.
    pub(crate) items_repaired: u64,
}

impl SyncCounters {
    pub(crate) fn count_compared(&self, slots: u32, differing: u32) {
        self.compared.fetch_add(slots.into(), Ordering::Relaxed);
        self.differing.fetch_add(differing.into(), Ordering::Relaxed);
    }

    pub(crate) fn count_repaired(&self, items: u64) {
        self.repaired.fetch_add(items, Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> SyncCounts {
        SyncCounts {
            slots_compared: self.compared.load(Ordering::Relaxed),
            slots_differing: self.differing.load(Ordering::Relaxed),
            items_repaired: self.repaired.load(Ordering::Relaxed),
        }
    }
}
