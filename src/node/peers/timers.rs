//! Timeouts for batches that wait for other nodes.

use super::completion::Completion;
use ringcached_protocol::item::Timestamp;
use ringcached_sync::Locked;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::Notify;

/// How many timers a new one checks for completions that are gone.
const RECENT_TIMERS: usize = 8;

/// Completions that wake up at a given time if they are still pending. Most are done long before,
/// so the entries hold weak references.
#[derive(Debug, Default)]
pub(crate) struct WakeTimers {
    timers: Mutex<Vec<(Timestamp, Weak<Completion>)>>,
    /// Tells the control thread of a new pause, which may end before its next tick.
    pub(crate) paused: Notify,
}

impl WakeTimers {
    /// Wakes the task behind `completion` at this time if it is still pending.
    pub(crate) fn wake_at(&self, completion: &Arc<Completion>, at: Timestamp) {
        let mut timers = self.timers.locked();
        // A timer keeps the memory of its completion. Freeing it here, while it is in the processor's
        // cache, costs less than on the control thread.
        let recent = timers.len().saturating_sub(RECENT_TIMERS);
        timers.extract_if(recent.., |(_, it)| it.strong_count() == 0).for_each(drop);
        timers.push((at, Arc::downgrade(completion)));
    }

    /// Whether no task is to be woken before this time.
    pub(crate) fn is_quiet_until(&self, until: Timestamp) -> bool {
        let is_due = |(at, it): &(Timestamp, Weak<_>)| *at < until && it.strong_count() > 0;
        !self.timers.locked().iter().any(is_due)
    }

    /// Wakes all tasks whose time has come.
    pub(crate) fn wake_due(&self, now: Timestamp) {
        wake(self.take(|at, _| at <= now));
    }

    /// Ends all pauses early. A paused task only waits for a newer view, in which another node may
    /// be the primary.
    pub(crate) fn end_pauses(&self) {
        wake(self.take(|_, completion| completion.upgrade().is_none_or(|it| it.is_pause())));
    }

    fn take(
        &self,
        matches: impl Fn(Timestamp, &Weak<Completion>) -> bool,
    ) -> Vec<(Timestamp, Weak<Completion>)> {
        self.timers.locked().extract_if(.., |(at, completion)| matches(*at, completion)).collect()
    }
}

fn wake(due: Vec<(Timestamp, Weak<Completion>)>) {
    for (at, completion) in due {
        if let Some(completion) = completion.upgrade() {
            completion.expire(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    const AT: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
    const LATER: Timestamp = Timestamp::from_unix_ms(1_800_000_000_005);

    fn new_timers() -> (WakeTimers, Arc<Completion>, Arc<Completion>) {
        let timers = WakeTimers::default();
        let pause = Arc::new(Completion::pause());
        let call = Arc::new(Completion::for_all(1));
        timers.wake_at(&pause, LATER);
        timers.wake_at(&call, LATER);
        (timers, pause, call)
    }

    fn is_empty(timers: &WakeTimers) -> bool {
        timers.timers.locked().is_empty()
    }

    #[test]
    fn all_tasks_are_woken_when_their_time_has_come() {
        let (timers, pause, call) = new_timers();
        timers.wake_due(AT);
        assert!(!pause.is_over(Waker::noop()) && !call.is_alarmed() && !is_empty(&timers));
        timers.wake_due(LATER);
        assert!(pause.is_over(Waker::noop()) && call.is_alarmed() && is_empty(&timers));
    }

    #[test]
    fn pauses_can_end_early_and_calls_cannot() {
        let (timers, pause, call) = new_timers();
        timers.end_pauses();
        assert!(pause.is_over(Waker::noop()));
        assert!(!call.is_alarmed() && !call.is_over(Waker::noop()) && !is_empty(&timers));
        timers.wake_due(LATER);
        assert!(call.is_alarmed());
    }

    #[test]
    fn only_timers_of_waiting_tasks_need_a_tick() {
        let (timers, pause, call) = new_timers();
        assert!(timers.is_quiet_until(LATER) && !timers.is_quiet_until(LATER.after_ms(1)));
        drop((pause, call));
        assert!(timers.is_quiet_until(LATER.after_ms(1)));
    }

    #[test]
    fn timers_of_finished_batches_are_dropped() {
        let (timers, _pause, call) = new_timers();
        for _ in 0..100 {
            timers.wake_at(&Arc::new(Completion::for_all(1)), LATER);
        }
        assert_eq!(timers.timers.locked().len(), 3);
        timers.wake_due(LATER);
        assert!(call.is_alarmed());
    }
}
