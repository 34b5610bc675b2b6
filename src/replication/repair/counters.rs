//! Totals of slot syncs, for the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Totals of all slot syncs since the start.
#[derive(Debug, Default)]
pub struct SyncCounters {
    compared: AtomicU64,
    differing: AtomicU64,
    repaired: AtomicU64,
}

/// The values of [`SyncCounters`].
#[derive(Clone, Copy, Debug)]
pub struct SyncCounts {
    /// Slots whose digests were compared with another node's.
    pub slots_compared: u64,
    /// Those of them that differed.
    pub slots_differing: u64,
    /// Items that a periodic check has sent.
    pub items_repaired: u64,
}

impl SyncCounters {
    /// Counts a comparison of digests.
    pub fn count_compared(&self, slots: u32, differing: u32) {
        self.compared.fetch_add(slots.into(), Ordering::Relaxed);
        self.differing.fetch_add(differing.into(), Ordering::Relaxed);
    }

    pub(crate) fn count_repaired(&self, items: u64) {
        self.repaired.fetch_add(items, Ordering::Relaxed);
    }

    /// The totals so far.
    pub fn counts(&self) -> SyncCounts {
        SyncCounts {
            slots_compared: self.compared.load(Ordering::Relaxed),
            slots_differing: self.differing.load(Ordering::Relaxed),
            items_repaired: self.repaired.load(Ordering::Relaxed),
        }
    }
}
