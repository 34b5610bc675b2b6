//! Fits the batches of a pipeline to how the earlier ones have gone.
//!
//! A batch has one deadline, which begins when its requests are read. That goes wrong in two ways:
//!
//! - **The batch is too much work.** A short `append` or `touch` makes the primary copy the whole value to each
//!   replica, so twenty of them may be 20 MB. With a few such clients, a healthy cluster would miss every deadline.
//!   So the number of these *rewrites* in a batch is a window, as in TCP: it starts small, doubles while batches are
//!   quick, and halves when one is slow. The others stay unread, which slows the client down instead of failing it.
//! - **A node is frozen.** Each batch of a long pipeline would wait for the whole deadline. So the input behind a
//!   batch that has failed is *overdue*, and gets [less time](BatchPace::Overdue). That lasts for one deadline in
//!   all, or requests that need more time would keep each other overdue for as long as the client sends any.

use ringcached_delivery::BatchPace;
use std::time::Duration;

/// The rewrites in a connection's first batch.
const FIRST_WINDOW: u8 = 2;

/// A batch is slow if it takes this part of the deadline. That leaves a margin for all clients to double at once.
const SLOW_PARTS: u32 = 8;

/// Decides how much the next batch of a connection may hold, and how long it may take. It is kept small, because
/// every idle connection has one.
#[derive(Clone, Copy, Debug)]
pub struct Pacing {
    window: u8,
    is_overdue: bool,
    /// How much longer overdue input gets less time, in 255ths of the deadline.
    hurry_left: u8,
}

/// How a batch has gone.
#[derive(Clone, Copy, Debug)]
pub struct BatchReport {
    /// The time from its start to its answers.
    pub elapsed: Duration,
    /// The number of its [rewrites](crate::HeldBatch::rewrites).
    pub rewrites: usize,
    /// Whether a request has failed, so that the input behind it has waited in vain.
    pub has_failed: bool,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { window: FIRST_WINDOW, is_overdue: false, hurry_left: 0 }
    }
}

impl Pacing {
    /// The most [rewrites](crate::HeldBatch::rewrites) for the next batch.
    #[inline]
    #[must_use]
    pub fn rewrites_max(self) -> usize {
        self.window.into()
    }

    /// How long the next batch may take.
    #[inline]
    #[must_use]
    pub fn pace(self) -> BatchPace {
        if self.hurry_left > 0 { BatchPace::Overdue } else { BatchPace::Usual }
    }

    /// Whether the input that is left has waited for a batch that failed.
    #[inline]
    #[must_use]
    pub fn is_overdue(self) -> bool {
        self.is_overdue
    }

    /// Learns from a batch that has been answered. `deadline` is the time that a batch usually gets.
    #[inline]
    pub fn record(&mut self, batch: BatchReport, deadline: Duration) {
        if batch.rewrites > 0 && batch.elapsed > deadline / SLOW_PARTS {
            self.window = batch.rewrites.div_ceil(2) as u8;
        } else if batch.rewrites >= self.rewrites_max() {
            self.window = self.window.saturating_mul(2);
        }
        if self.hurry_left > 0 {
            let used = batch.elapsed.div_duration_f32(deadline) * f32::from(u8::MAX);
            self.hurry_left = self.hurry_left.saturating_sub(used as u8);
        } else if batch.has_failed {
            self.is_overdue = true;
            self.hurry_left = u8::MAX;
        }
    }

    /// Records that no input is left that has waited for an earlier batch.
    #[inline]
    pub fn catch_up(&mut self) {
        self.is_overdue = false;
        self.hurry_left = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_millis(400);

    /// Records a batch with as many rewrites as the window allows, and returns the next window.
    fn fill_window(pacing: &mut Pacing, ms: u64) -> usize {
        let elapsed = Duration::from_millis(ms);
        let batch = BatchReport { elapsed, rewrites: pacing.rewrites_max(), has_failed: false };
        pacing.record(batch, DEADLINE);
        pacing.rewrites_max()
    }

    fn fail(pacing: &mut Pacing, ms: u64) {
        let elapsed = Duration::from_millis(ms);
        pacing.record(BatchReport { elapsed, rewrites: 0, has_failed: true }, DEADLINE);
    }

    #[test]
    fn the_window_doubles_while_batches_are_quick_and_halves_when_they_are_slow() {
        let mut pacing = Pacing::default();
        assert_eq!(
            [1; 8].map(|ms| fill_window(&mut pacing, ms)),
            [4, 8, 16, 32, 64, 128, 255, 255]
        );
        assert_eq!(
            [51; 9].map(|ms| fill_window(&mut pacing, ms)),
            [128, 64, 32, 16, 8, 4, 2, 1, 1]
        );
        assert_eq!(fill_window(&mut pacing, 50), 2);
    }

    #[test]
    fn batches_that_do_not_use_the_window_do_not_widen_it() {
        let mut pacing = Pacing::default();
        for (ms, rewrites) in [(1, 1), (1, 0), (300, 0)] {
            let elapsed = Duration::from_millis(ms);
            pacing.record(BatchReport { elapsed, rewrites, has_failed: false }, DEADLINE);
            assert_eq!(pacing.rewrites_max(), 2);
        }
    }

    #[test]
    fn requests_that_need_more_time_do_not_keep_each_other_overdue() {
        let mut pacing = Pacing::default();
        fail(&mut pacing, 400);
        for _ in 0..9 {
            assert_eq!(pacing.pace(), BatchPace::Overdue);
            fail(&mut pacing, 50);
        }
        assert_eq!(pacing.pace(), BatchPace::Usual);
        assert!(pacing.is_overdue(), "its client may still have given up");
    }

    #[test]
    fn a_pipeline_whose_requests_fail_at_once_is_overdue_until_it_has_caught_up() {
        let mut pacing = Pacing::default();
        fail(&mut pacing, 400);
        (0..1000).for_each(|_| fail(&mut pacing, 0));
        assert_eq!(pacing.pace(), BatchPace::Overdue);
        pacing.catch_up();
        assert_eq!(pacing.pace(), BatchPace::Usual);
        assert!(!pacing.is_overdue());
    }
}
