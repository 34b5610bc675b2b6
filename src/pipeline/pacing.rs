//! Fits the batches of a pipeline to how the earlier ones have gone.
//!
//! A batch has one deadline, which begins when its requests are read. That goes wrong in two ways:
//!
//! - **The batch is too much work.** A short `append` or `touch` makes the primary copy the whole value to each
//!   replica, so twenty of them may be 20 MB. With a few such clients, a healthy cluster would miss every deadline.
//!   The size of these *rewrites* only shows in their replies. So each pipeline begins with a few, and its batches
//!   grow as long as the items turn out to be small. The rest stays unread, which slows the client down instead of
//!   failing it. Latency would be a poor signal, because it would also shrink the batches on a slow link.
//! - **A node is frozen.** Each batch of a long pipeline would wait for the whole deadline. So the input behind a
//!   batch that has failed is *overdue*, and gets [less time](BatchPace::Overdue). That lasts for one deadline in
//!   all, or requests that need more time would keep each other overdue for as long as the client sends any.

use crate::batch::BYTES_HIGH;
use ringcached_delivery::BatchPace;
use std::time::Duration;

/// The rewrites in the first batch of a pipeline.
const FIRST_WINDOW: u8 = 2;

/// With this factor, a `gat` of 170 small items takes four round trips.
const GROWTH: usize = 4;

/// Decides how much the next batch of a connection may hold, and how long it may take. It is kept small, because
/// every idle connection has one.
#[derive(Clone, Copy, Debug)]
pub struct Pacing {
    /// The most rewrites in the next batch.
    window: u8,
    is_overdue: bool,
    /// How much longer overdue input gets less time, in 255ths of the deadline.
    hurry_left: u8,
}

/// How a batch [has gone](crate::HeldBatch::report).
#[derive(Clone, Copy, Debug)]
pub struct BatchReport {
    /// The time from its start to its answers.
    pub(crate) elapsed: Duration,
    pub(crate) rewrites: usize,
    /// The length of the longest value that its writes are known to have left.
    pub(crate) value_len_max: usize,
    /// Whether a request has failed, so that the input behind it has waited in vain.
    pub(crate) has_failed: bool,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { window: FIRST_WINDOW, is_overdue: false, hurry_left: 0 }
    }
}

impl Pacing {
    /// The most writes in the next batch that make the primary copy an item of unknown size.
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
        if batch.rewrites > 0 {
            // A write that has failed says nothing about the size of its item.
            let growth = if batch.has_failed { 1 } else { GROWTH };
            let wanted = (growth * batch.rewrites).max(self.window.into());
            let fitting = BYTES_HIGH / batch.value_len_max.max(1);
            self.window = wanted.min(fitting).clamp(1, u8::MAX.into()) as u8;
        }
        if self.hurry_left > 0 {
            let used = batch.elapsed.div_duration_f32(deadline) * f32::from(u8::MAX);
            self.hurry_left = self.hurry_left.saturating_sub(used as u8);
        } else if batch.has_failed {
            self.is_overdue = true;
            self.hurry_left = u8::MAX;
        }
    }

    /// Records that no input is left that has waited for an earlier batch. The next pipeline starts over, because a
    /// pooled connection may use it for quite different items.
    #[inline]
    pub fn catch_up(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_millis(400);

    /// Records a slow batch with as many rewrites as the window allows, and returns the next window.
    fn rewrite(pacing: &mut Pacing, value_len_max: usize) -> usize {
        let rewrites = pacing.rewrites_max();
        let batch =
            BatchReport { elapsed: DEADLINE / 2, rewrites, value_len_max, has_failed: false };
        pacing.record(batch, DEADLINE);
        pacing.rewrites_max()
    }

    fn fail(pacing: &mut Pacing, ms: u64) {
        let elapsed = Duration::from_millis(ms);
        let rewrites = pacing.rewrites_max();
        pacing.record(
            BatchReport { elapsed, rewrites, value_len_max: 0, has_failed: true },
            DEADLINE,
        );
    }

    #[test]
    fn the_window_follows_the_size_of_the_items() {
        let mut pacing = Pacing::default();
        assert_eq!([100; 5].map(|len| rewrite(&mut pacing, len)), [8, 32, 128, 255, 255]);
        assert_eq!([50_000, 1_000_000, 0].map(|len| rewrite(&mut pacing, len)), [5, 1, 4]);
    }

    #[test]
    fn neither_an_earlier_pipeline_nor_a_failure_widens_the_window() {
        let mut pacing = Pacing::default();
        rewrite(&mut pacing, 100);
        pacing.catch_up();
        fail(&mut pacing, 400);
        assert_eq!(pacing.rewrites_max(), 2);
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
