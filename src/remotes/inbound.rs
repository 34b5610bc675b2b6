//! How far the invalidations of another region have reached this cluster, and when the keys that it
//! shares with that region have to be dropped.

use ringcached_protocol::item::Timestamp;
use ringcached_wire::TargetProgress;
use std::time::Duration;

/// How long a reason to drop the keys has to last. A node that has just woken up must first hear the
/// others.
const OVERDUE_MIN: Duration = Duration::from_secs(2);

/// What this node has heard from a region, directly or through the other nodes.
#[derive(Debug, Default)]
pub(crate) struct Inbound {
    heard_until: Timestamp,
    dropped_at: Timestamp,
    /// The region's [history](super::history) that the items here are in line with.
    history: Option<u64>,
    /// The history in the last heartbeat, until it has been compared with that one.
    announced: Option<u64>,
    overdue_since: Option<Timestamp>,
    drops: u64,
}

/// Why the keys that are shared with a region have to be dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleReason {
    /// Its invalidations are this far behind, which is more than allowed.
    Lag(Duration),
    /// All its nodes have restarted, so it may have lost invalidations.
    Restart,
}

impl Inbound {
    pub(crate) fn hear(&mut self, current_until: Timestamp, history: u64) {
        self.heard_until = self.heard_until.max(current_until);
        self.announced = (self.history != Some(history)).then_some(history);
    }

    /// Adds what another node knows, or this node's previous process.
    pub(crate) fn merge(&mut self, theirs: &TargetProgress, now: Timestamp) {
        let time = |ms| Timestamp::from_unix_ms(ms).min(now);
        if self.history.is_none() || time(theirs.dropped_at_ms) > self.dropped_at {
            self.history = theirs.heard_history.or(self.history);
        }
        self.heard_until = self.heard_until.max(time(theirs.heard_until_ms));
        self.dropped_at = self.dropped_at.max(time(theirs.dropped_at_ms));
    }

    /// The fields that [`Self::merge`] reads.
    pub(crate) fn progress(&self) -> TargetProgress {
        TargetProgress {
            heard_until_ms: self.heard_until.unix_ms(),
            dropped_at_ms: self.dropped_at.unix_ms(),
            heard_history: self.history,
            ..TargetProgress::default()
        }
    }

    /// Accepts the history of a region that was never heard before. Call it only after all serving
    /// nodes have reported.
    pub(crate) fn accept_first_history(&mut self) {
        self.history = self.history.or(self.announced);
    }

    /// None for a region that has never been heard, and so may not pass anything on to this one.
    pub(crate) fn lag(&self, now: Timestamp) -> Option<Duration> {
        (self.heard_until > Timestamp::default()).then(|| now.since(self.heard_until))
    }

    pub(crate) fn drops(&self) -> u64 {
        self.drops
    }

    /// Why the region's keys have to be dropped now, if they have to.
    pub(crate) fn take_stale_reason(
        &mut self,
        max_lag: Option<Duration>,
        now: Timestamp,
    ) -> Option<StaleReason> {
        let lag = self.lag(now)?;
        self.announced.take_if(|announced| self.history == Some(*announced));
        let has_gap = self.history.is_some() && self.announced.is_some();
        let is_behind =
            max_lag.is_some_and(|max_lag| lag.min(now.since(self.dropped_at)) > max_lag);
        self.overdue_since = (has_gap || is_behind).then(|| self.overdue_since.unwrap_or(now));
        self.overdue_since.take_if(|since| now.since(*since) >= OVERDUE_MIN)?;
        self.history = self.announced.take().or(self.history);
        self.dropped_at = now;
        self.drops += 1;
        Some(if has_gap { StaleReason::Restart } else { StaleReason::Lag(lag) })
    }
}
