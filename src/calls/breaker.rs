//! Circuit breakers for nodes that do not answer. Reads go to another owner at once, and only an
//! occasional read probes whether the node answers again. Writes ignore the breaker: the view alone
//! decides where they go.

use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_sync::Published;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicIsize, AtomicU64, Ordering};

/// Number of unanswered reads in a row after which a node gets no more reads. Each of them has
/// delayed a client until a hedged read was sent.
pub(crate) const BREAKER_FAILURES: u32 = 4;

/// Minimum milliseconds from the first to the last of the [`BREAKER_FAILURES`] unanswered reads.
/// Many failures at one moment only show that a process was stalled.
const BREAKER_SPAN_MS: u64 = 50;

/// Milliseconds between two reads that test whether a node that gets no other reads answers again.
const BREAKER_PAUSE_MS: u64 = 1000;

/// The recent failures of one node. A plain value; the caller passes the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Breaker {
    /// The number of failures in a row, and the time of the first.
    Closed { failures: u32, since: Timestamp },
    /// No read is sent before `probe_at`.
    Open { probe_at: Timestamp },
}

impl Breaker {
    fn new(now: Timestamp) -> Self {
        Self::Closed { failures: 0, since: now }
    }

    /// Counts one more unanswered read. Failures at the same moment do not open the breaker: they
    /// may only mean that one of the two nodes stalled.
    fn failed(self, now: Timestamp) -> Self {
        match self {
            Self::Closed { failures, since } => {
                let failures = failures + 1;
                if failures >= BREAKER_FAILURES && now >= since.after_ms(BREAKER_SPAN_MS) {
                    Self::Open { probe_at: now.after_ms(BREAKER_PAUSE_MS) }
                } else {
                    Self::Closed { failures, since }
                }
            }
            open @ Self::Open { .. } => open,
        }
    }

    /// The next state when a read is about to be sent, and whether it may be sent.
    fn try_read(self, now: Timestamp) -> (Self, bool) {
        match self {
            Self::Closed { .. } => (self, true),
            Self::Open { probe_at } if now < probe_at => (self, false),
            Self::Open { .. } => (Self::Open { probe_at: now.after_ms(BREAKER_PAUSE_MS) }, true),
        }
    }

    fn is_open(self) -> bool {
        matches!(self, Self::Open { .. })
    }
}

/// The breakers of all nodes with recent failures.
#[derive(Debug, Default)]
pub struct Breakers {
    failing: Published<BTreeMap<NodeId, Breaker>>,
    /// The length of `failing`. It is usually zero, which saves a look at the map.
    count: AtomicIsize,
    opened: AtomicU64,
    skipped_reads: AtomicU64,
}

impl Breakers {
    /// Whether a read may be sent to a node.
    #[inline]
    pub fn may_ask(&self, node: NodeId, now: Timestamp) -> bool {
        let Some(breaker) = self.get(node) else { return true };
        match breaker.try_read(now) {
            (next, is_allowed) if next == breaker => is_allowed,
            // Only one worker gets to send the probe.
            (next, _) => self.failing.update(|failing| {
                let is_unchanged = failing.get(&node) == Some(&breaker);
                if is_unchanged {
                    failing.insert(node, next);
                }
                is_unchanged
            }),
        }
    }

    /// Counts an unanswered read. Returns whether the breaker opens now.
    pub(crate) fn failed(&self, node: NodeId, now: Timestamp) -> bool {
        if self.is_open(node) {
            return false;
        }
        let (before, next) = self.failing.update(|failing| {
            let next = failing.get(&node).copied().unwrap_or(Breaker::new(now)).failed(now);
            (failing.insert(node, next), next)
        });
        self.count.fetch_add(before.is_none().into(), Ordering::Relaxed);
        let opens = next.is_open() && !before.is_some_and(Breaker::is_open);
        self.opened.fetch_add(opens.into(), Ordering::Relaxed);
        opens
    }

    /// Closes the breaker of a node that answers or has restarted. Returns whether it was open.
    #[inline]
    pub fn clear(&self, node: NodeId) -> bool {
        self.get(node).is_some() && self.remove(node).is_some_and(Breaker::is_open)
    }

    fn remove(&self, node: NodeId) -> Option<Breaker> {
        let removed = self.failing.update(|failing| failing.remove(&node))?;
        self.count.fetch_sub(1, Ordering::Relaxed);
        Some(removed)
    }

    /// Whether reads avoid a node. Unlike [`Self::may_ask`], this never uses up a probe.
    pub fn is_open(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(Breaker::is_open)
    }

    #[inline]
    fn get(&self, node: NodeId) -> Option<Breaker> {
        let are_any = self.count.load(Ordering::Relaxed) != 0;
        are_any.then(|| self.failing.load().get(&node).copied())?
    }

    /// Counts a read that went to another owner because of an open breaker.
    pub fn count_skipped_read(&self) {
        self.skipped_reads.fetch_add(1, Ordering::Relaxed);
    }

    /// How often a breaker has opened, and how many reads went to another owner because of one.
    pub fn counts(&self) -> (u64, u64) {
        (self.opened.load(Ordering::Relaxed), self.skipped_reads.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(1_000_000 + ms)
    }

    /// Lets reads fail one after the other, and returns the millisecond at which the breaker opens.
    fn open(breakers: &Breakers) -> u64 {
        (0..100).map(|number| number * 25).find(|&ms| breakers.failed(NODE, at(ms))).unwrap()
    }

    #[test]
    fn it_opens_after_several_failures_in_a_row() {
        let breakers = Breakers::default();
        assert!(breakers.may_ask(NODE, at(0)));
        let ms = open(&breakers);
        assert_eq!(ms, 25 * u64::from(BREAKER_FAILURES - 1));
        assert!(breakers.is_open(NODE) && !breakers.may_ask(NODE, at(ms)));
        assert!(!breakers.is_open(OTHER) && breakers.may_ask(OTHER, at(ms)));
        // Only the first failure reports that it opens.
        assert!(!breakers.failed(NODE, at(ms)));
        assert_eq!(breakers.counts(), (1, 0));
    }

    #[test]
    fn failures_at_one_moment_do_not_open_it() {
        let breakers = Breakers::default();
        for _ in 0..100 {
            assert!(!breakers.failed(NODE, at(0)));
        }
        assert!(breakers.may_ask(NODE, at(0)));
        assert!(breakers.failed(NODE, at(BREAKER_SPAN_MS)));
    }

    #[test]
    fn an_answer_resets_the_count() {
        let breakers = Breakers::default();
        for ms in 0..1000 {
            assert!(!breakers.failed(NODE, at(ms)));
            if ms % u64::from(BREAKER_FAILURES - 1) == 0 {
                assert!(!breakers.clear(NODE));
            }
        }
        assert!(breakers.may_ask(NODE, at(1000)));
    }

    #[test]
    fn an_occasional_read_probes_the_node() {
        let breakers = Breakers::default();
        let mut ms = open(&breakers);
        for _ in 0..3 {
            assert!(!breakers.may_ask(NODE, at(ms + BREAKER_PAUSE_MS - 1)));
            ms += BREAKER_PAUSE_MS;
            assert!(breakers.may_ask(NODE, at(ms)));
            assert!(!breakers.may_ask(NODE, at(ms)));
            assert!(!breakers.failed(NODE, at(ms + 25)));
        }
        assert!(breakers.clear(NODE) && !breakers.clear(NODE));
        assert!(breakers.may_ask(NODE, at(ms)) && breakers.may_ask(NODE, at(ms)));
        assert!(!breakers.failed(NODE, at(ms)) && !breakers.is_open(NODE));
    }
}
