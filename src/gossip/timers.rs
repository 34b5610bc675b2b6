//! A queue of timers.

use std::collections::BTreeMap;
use std::time::Duration;

/// Planned actions by time. Actions with the same time keep the order in which they were planned.
#[derive(Debug)]
pub(crate) struct Timers<T> {
    planned: BTreeMap<(Duration, u64), T>,
    count: u64,
}

impl<T> Timers<T> {
    pub(crate) fn new() -> Self {
        Self { planned: BTreeMap::new(), count: 0 }
    }

    pub(crate) fn plan(&mut self, at: Duration, action: T) {
        self.count += 1;
        self.planned.insert((at, self.count), action);
    }

    /// The time of the next action.
    pub(crate) fn next(&self) -> Option<Duration> {
        self.planned.keys().next().map(|&(at, _)| at)
    }

    /// Takes the next action that is due by `now`.
    pub(crate) fn due(&mut self, now: Duration) -> Option<T> {
        let first = self.planned.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Postpones all actions, after a stall of this length.
    pub(crate) fn postpone(&mut self, delay: Duration) {
        let planned = std::mem::take(&mut self.planned);
        self.planned = planned
            .into_iter()
            .map(|((at, count), action)| ((at + delay, count), action))
            .collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn due_actions_come_in_order() {
        let mut timers = Timers::new();
        timers.plan(3 * S, "late");
        timers.plan(S, "first");
        timers.plan(S, "second");
        assert_eq!(timers.next(), Some(S));
        assert_eq!([timers.due(2 * S), timers.due(2 * S)], [Some("first"), Some("second")]);
        assert_eq!(timers.due(2 * S), None);
    }

    #[test]
    fn a_stall_postpones_all_actions() {
        let mut timers = Timers::new();
        timers.plan(S, "first");
        timers.plan(2 * S, "second");
        timers.postpone(10 * S);
        assert_eq!((timers.due(10 * S), timers.due(11 * S)), (None, Some("first")));
        assert_eq!(timers.next(), Some(12 * S));
    }
}
