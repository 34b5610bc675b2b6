//! Tracks the low watermark of open versions: no copy with an older version is in flight.
//!
//! The clock that versions come from jumps ahead when a node with a faster clock joins. So its past
//! values are recorded, because they cannot be computed from the current one.

use ringcached_protocol::item::Timestamp;
use ringcached_transport::peers::CALL_MS;
use std::collections::VecDeque;

/// The longest time between taking the version of a write and the sending of its copies.
const VERSION_TO_SEND_MS: u64 = 1000;

/// The interval at which the version clock is recorded.
const RECORD_MS: u64 = 250;

/// The low watermark of open versions, and the history of the version clock for as long as a copy
/// may be in flight.
#[derive(Debug)]
pub(crate) struct OpenSince {
    open_since: Timestamp,
    /// Each time of recording, with the version clock at that time.
    history: VecDeque<(Timestamp, Timestamp)>,
}

impl OpenSince {
    /// Starts with the time at which the node started.
    pub(crate) fn new(started: Timestamp) -> Self {
        Self { open_since: started, history: VecDeque::new() }
    }

    /// Records the version clock, and returns the low watermark. Every write with an older version
    /// has reached its owners, or is known to have failed.
    pub(crate) fn step(&mut self, now: Timestamp, version_time: Timestamp) -> Timestamp {
        if self.history.back().is_none_or(|(at, _)| now >= at.after_ms(RECORD_MS)) {
            self.history.push_back((now, version_time));
        }
        while let Some(&(at, open_since)) = self.history.front()
            && now >= at.after_ms(CALL_MS + VERSION_TO_SEND_MS)
        {
            self.open_since = open_since;
            self.history.pop_front();
        }
        self.open_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn earlier_versions_stay_open_after_the_clock_jumps_ahead() {
        let at = |ms| Timestamp::from_unix_ms(HOUR_MS + ms);
        let mut open = OpenSince::new(at(0));
        for ms in (0..10_000).step_by(5) {
            assert!(open.step(at(ms), at(ms)) <= at(ms.saturating_sub(CALL_MS)));
        }
        for ms in (10_000..16_000).step_by(5) {
            assert!(open.step(at(ms), at(HOUR_MS + ms)) <= at(ms - CALL_MS), "{ms}");
        }
        assert_eq!(open.step(at(16_000), at(HOUR_MS + 16_000)), at(HOUR_MS + 10_000));
    }
}
