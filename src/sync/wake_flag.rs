//! Tells a task that other threads have left work for it.

use crate::atomic::{AtomicBool, OnceLock, Ordering};
use std::task::Waker;

/// A flag that any thread can raise without a lock, and that one task polls.
#[derive(Debug, Default)]
pub struct WakeFlag {
    is_raised: AtomicBool,
    waker: OnceLock<Waker>,
}

impl WakeFlag {
    /// Call it after leaving work. Wakes the task, unless the flag was raised already.
    #[inline]
    pub fn raise(&self) {
        if !self.is_raised.swap(true, Ordering::AcqRel)
            && let Some(waker) = self.waker.get()
        {
            waker.wake_by_ref();
        }
    }

    /// Whether work may be waiting. If not, `waker` is woken when there is some. Only the waker of
    /// the first call has an effect.
    #[inline]
    #[must_use]
    pub fn is_raised(&self, waker: &Waker) -> bool {
        self.waker.get_or_init(|| waker.clone());
        // This is a write, so that a thread that raises the flag later is sure to see the waker.
        self.is_raised.fetch_or(false, Ordering::AcqRel)
    }

    /// Call it before taking the work. Work that the task then misses raises the flag again.
    #[inline]
    pub fn lower(&self) {
        self.is_raised.swap(false, Ordering::AcqRel);
    }
}
