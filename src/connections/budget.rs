//! The memory budget that all client connections of a node share.
//!
//! The budget covers incomplete requests, partly received large values and unsent replies,
//! including the large values in them. Replies received from other nodes count until they are sent
//! to clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};

/// Granularity in bytes at which the memory of connections is accounted. Less is not counted, so a
/// batch that ends within a request costs no accounting. The connection limit bounds what is not
/// counted.
pub const BUDGET_STEP_BYTES: usize = 4 << 10;

/// The unreserved part of the memory budget. It is negative while a connection that was told to
/// release memory has not done so yet.
#[derive(Debug)]
pub struct Budget {
    free: AtomicIsize,
    bytes: usize,
    /// The largest reservation that failed since the last [`Budget::take_largest_failed`].
    largest_failed: AtomicUsize,
}

/// A reservation in the memory budget, released on drop.
#[derive(Debug)]
pub struct Reserved {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Reserved {
    /// The reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Releases what exceeds this many bytes.
    pub fn shrink_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(round_to_step(bytes));
        if excess > 0 {
            self.bytes -= excess;
            self.budget.give_back(excess);
        }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.give_back(self.bytes);
        }
    }
}

impl Budget {
    /// A budget of which nothing is used yet.
    #[must_use]
    pub fn new(bytes: usize) -> Arc<Self> {
        let free = AtomicIsize::new(isize::try_from(bytes).unwrap_or(isize::MAX));
        Arc::new(Self { free, bytes, largest_failed: AtomicUsize::new(0) })
    }

    /// The size of the whole budget.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The reserved part of the budget.
    pub fn used(&self) -> usize {
        self.bytes.saturating_add_signed(-self.free.load(Ordering::Relaxed))
    }

    /// Reserves memory for a reply of another node, if at least `keep_free` bytes remain free
    /// afterwards.
    pub fn reserve(self: &Arc<Self>, bytes: usize, keep_free: usize) -> Option<Reserved> {
        let bytes = round_to_step(bytes);
        if bytes > 0 && self.take(bytes, -(keep_free as isize)).is_err() {
            self.largest_failed.fetch_max(bytes, Ordering::Relaxed);
            return None;
        }
        Some(Reserved { budget: Arc::clone(self), bytes })
    }

    /// Reserves memory that the caller has just seen to be [free](Self::free), with plenty to spare.
    pub fn reserve_unchecked(self: &Arc<Self>, bytes: usize) -> Reserved {
        let bytes = round_to_step(bytes);
        if bytes > 0 {
            self.free.fetch_sub(bytes as isize, Ordering::Relaxed);
        }
        Reserved { budget: Arc::clone(self), bytes }
    }

    /// The unreserved part of the budget.
    pub fn free(&self) -> usize {
        self.free.load(Ordering::Relaxed).try_into().unwrap_or(0)
    }

    /// The largest reservation for a reply of another node that failed since the last call, or zero
    /// if none failed.
    pub(super) fn take_largest_failed(&self) -> usize {
        self.largest_failed.swap(0, Ordering::Relaxed)
    }

    /// Changes the reservation of a connection from `from` to `to` bytes, both multiples of the
    /// step. `releasing` bytes count as free already, because other connections are about to
    /// release them.
    pub(super) fn resize(
        &self,
        from: usize,
        to: usize,
        releasing: usize,
    ) -> Result<(), OverBudget> {
        match to.checked_sub(from) {
            Some(more) => self.take(more, releasing as isize),
            None => {
                self.give_back(from - to);
                Ok(())
            }
        }
    }

    /// Reserves memory if it is free, where `extra` more bytes count as free. A negative `extra`
    /// keeps that many bytes free.
    fn take(&self, bytes: usize, extra: isize) -> Result<(), OverBudget> {
        let bytes = bytes as isize;
        let subtract = |free: isize| (free + extra >= bytes).then(|| free - bytes);
        // No other memory depends on this number, so relaxed ordering is enough.
        let taken = self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        taken.map(drop).map_err(|free| OverBudget { missing: (bytes - free) as usize })
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.free.fetch_add(bytes as isize, Ordering::Relaxed);
    }
}

/// The memory budget is exhausted. The reservation stays as it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OverBudget {
    /// The number of missing bytes.
    pub(super) missing: usize,
}

/// Rounds down to a multiple of the step, so less than one step costs nothing.
pub(super) fn round_to_step(bytes: usize) -> usize {
    bytes - bytes % BUDGET_STEP_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn over_by(missing: usize) -> Result<(), OverBudget> {
        Err(OverBudget { missing })
    }

    #[test]
    fn connections_share_the_budget() {
        let budget = Budget::new(64 << 10);
        assert_eq!(budget.resize(0, 48 << 10, 0), Ok(()));
        assert_eq!(budget.resize(0, 20 << 10, 0), over_by(4 << 10));
        assert_eq!(budget.resize(0, 16 << 10, 0), Ok(()));
        assert_eq!(budget.resize(48 << 10, 0, 0), Ok(()));
        assert_eq!(budget.resize(16 << 10, 64 << 10, 0), Ok(()));
        budget.give_back(64 << 10);
        assert_eq!(budget.resize(0, 64 << 10, 0), Ok(()));
    }

    #[test]
    fn memory_being_released_is_granted_once() {
        let budget = Budget::new(8 << 10);
        let large = 8 << 10;
        budget.resize(0, large, 0).unwrap();
        assert_eq!(budget.resize(0, 4 << 10, 0), over_by(4 << 10));
        assert_eq!(budget.resize(0, 4 << 10, large), Ok(()));
        assert_eq!(budget.resize(4 << 10, 8 << 10, large), Ok(()));
        assert_eq!(budget.resize(0, 4 << 10, large), over_by(12 << 10));
        assert_eq!(budget.used(), 16 << 10, "more than the budget, for a moment");
        budget.give_back(large);
        assert_eq!(budget.resize(0, 4 << 10, 0), over_by(4 << 10));
        budget.give_back(8 << 10);
        assert_eq!(budget.resize(0, 8 << 10, 0), Ok(()));
    }

    #[test]
    fn a_reservation_keeps_some_free_and_ends_on_drop() {
        let budget = Budget::new(64 << 10);
        assert!(budget.reserve(52 << 10, 16 << 10).is_none());
        assert_eq!((budget.take_largest_failed(), budget.take_largest_failed()), (52 << 10, 0));
        let reserved = budget.reserve(48 << 10, 16 << 10).unwrap();
        assert!(budget.reserve(BUDGET_STEP_BYTES - 1, 32 << 10).is_some(), "under a step is free");
        assert_eq!(budget.resize(0, 16 << 10, 0), Ok(()));
        assert_eq!(budget.resize(0, 4 << 10, 0), over_by(4 << 10));
        drop(reserved);
        assert_eq!(budget.free(), 48 << 10);
    }

    #[test]
    fn less_than_a_step_is_free() {
        assert_eq!(round_to_step(BUDGET_STEP_BYTES - 1), 0);
        assert_eq!(round_to_step(2 * BUDGET_STEP_BYTES + 1), 2 * BUDGET_STEP_BYTES);
    }
}
