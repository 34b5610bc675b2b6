//! Detects that this node has stalled, from the gaps between the ticks of its control thread.
//!
//! A stall causes two problems. First, the node may have been declared down meanwhile, so it must not execute until
//! it knows. Every thread checks the time of the last tick itself, because a worker may wake up before the control
//! thread.
//!
//! Second, requests have been waiting in its sockets. Suppose that a client sends `set k 1` to the frozen node A,
//! times out, and sends `set k 2` to B, which has taken over. If A simply forwarded the first write when it woke
//! up, the older value would replace the newer one. So after a stall in which others may have taken over, A rejects
//! all writes for as long as it takes to read that backlog. Only those of its own clients need this: a proxy's writes
//! carry deadlines, and A closes the connections of proxies when it rejoins.

use super::held_leases::HeldLeases;
use ringcached_protocol::item::Timestamp;
use std::sync::atomic::{AtomicU64, Ordering};

/// A node without a tick for this long has stalled. Its peers may consider it down.
const STALL_THRESHOLD_MS: u64 = 1000;

/// How long writes are refused after a long stall. That is enough time to read the requests that have queued up.
const REFUSE_AFTER_STALL_MS: u64 = 250;

/// The stalls of this node. The control thread writes, and every thread reads. All times are in
/// milliseconds on the node's monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    last_tick_ms: AtomicU64,
    /// The time of the tick that ended the most recent stall.
    resumed_at_ms: AtomicU64,
    /// The time of the tick that ended the most recent stall during which other nodes may have taken over.
    replaced_at_ms: AtomicU64,
}

impl StallDetector {
    /// Records that other nodes may have taken over during a stall that has just ended.
    pub(crate) fn mark_replaced(&self, now: Timestamp) {
        self.replaced_at_ms.store(now.unix_ms(), Ordering::Release);
    }

    pub(crate) fn tick(&self, leases: &HeldLeases, now: Timestamp) {
        // Both checks measure the gap since the previous tick, so the current tick is recorded last.
        if self.may_have_been_replaced(leases, now) {
            self.mark_replaced(now);
        }
        if !self.has_ticked_recently(now) {
            self.resumed_at_ms.store(now.unix_ms(), Ordering::Release);
        }
        self.last_tick_ms.store(now.unix_ms(), Ordering::Release);
    }

    /// Whether the control thread has ticked within the last second. Gossip always takes longer than that to
    /// declare a node down, and the watcher lease covers a fence, which is faster. After a longer stall, this node must
    /// not execute requests until it has checked what its peers think of it.
    #[inline]
    pub(crate) fn has_ticked_recently(&self, now: Timestamp) -> bool {
        let ticked = self.last_tick_ms.load(Ordering::Acquire);
        ticked == 0 || now.unix_ms().saturating_sub(ticked) < STALL_THRESHOLD_MS
    }

    /// The time at which this node last resumed after a stall.
    pub(crate) fn resumed_at(&self, now: Timestamp) -> Timestamp {
        if self.has_ticked_recently(now) {
            Timestamp::from_unix_ms(self.resumed_at_ms.load(Ordering::Acquire))
        } else {
            now
        }
    }

    /// Whether requests may have been queued while their worker was stuck, or while this node stalled and others took
    /// over. Their clients have timed out by now, and may have written newer values elsewhere.
    #[inline]
    pub(crate) fn may_have_old_requests(
        &self,
        leases: &HeldLeases,
        stuck_at: Timestamp,
        now: Timestamp,
    ) -> bool {
        let replaced = Timestamp::from_unix_ms(self.replaced_at_ms.load(Ordering::Acquire));
        now < replaced.max(stuck_at).after_ms(REFUSE_AFTER_STALL_MS)
            || self.may_have_been_replaced(leases, now)
    }

    /// Whether a peer lease has expired during the current stall, so that others may have taken over.
    #[inline]
    fn may_have_been_replaced(&self, leases: &HeldLeases, now: Timestamp) -> bool {
        !self.has_ticked_recently(now) && !leases.holds_from_all(now)
    }
}
