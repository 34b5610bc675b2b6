//! The batches that the worker threads execute at the moment.

use std::sync::atomic::{AtomicU64, Ordering, fence};

/// One number for each worker thread. It is odd while the thread executes a batch.
#[derive(Debug, Default)]
pub(crate) struct ActiveBatches(Box<[PaddedCount]>);

/// On cache lines of its own, so that workers do not slow each other down.
#[derive(Debug, Default)]
#[repr(align(128))]
struct PaddedCount(AtomicU64);

impl ActiveBatches {
    pub(crate) fn new(threads: usize) -> Self {
        Self(std::iter::repeat_with(PaddedCount::default).take(threads).collect())
    }

    /// Marks the start of a batch. The thread may read the view only between this call and
    /// [`ActiveBatches::end`]. Only the thread itself may call either.
    #[inline]
    pub(crate) fn begin(&self, thread: usize) {
        let cell = &self.0[thread].0;
        cell.store(cell.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        // Either this thread sees the view that was published before another thread reads this
        // number, or that thread sees this number.
        fence(Ordering::SeqCst);
    }

    #[inline]
    pub(crate) fn end(&self, thread: usize) {
        let cell = &self.0[thread].0;
        cell.store(cell.load(Ordering::Relaxed) + 1, Ordering::Release);
    }

    /// The batches in progress. They may still use the view before the one that was just published.
    pub(crate) fn in_flight(&self) -> Vec<(usize, u64)> {
        fence(Ordering::SeqCst);
        let numbers = self.0.iter().map(|cell| cell.0.load(Ordering::Acquire)).enumerate();
        numbers.filter(|(_, number)| number % 2 == 1).collect()
    }

    pub(crate) fn is_over(&self, thread: usize, number: u64) -> bool {
        self.0[thread].0.load(Ordering::Acquire) != number
    }
}
