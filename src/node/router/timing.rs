//! The time that requests are judged by, and the start of a batch.

use super::Router;
use crate::observe::latency::RequestCounts;
use ringcached_protocol::item::Timestamp;
use std::time::{Duration, Instant};

/// The start of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchStart {
    pub(crate) began: Instant,
    /// The time for which the input had waited for this thread.
    pub(crate) queued: Duration,
    /// The time for which this thread had waited for locks of the store before.
    pub(crate) lock_wait: Duration,
}

impl Router {
    /// The time by which this node judges whether it may execute as the primary.
    ///
    /// A write needs the current moment, or two nodes might execute for a key at once. A read
    /// (`only_reads`) may reuse the moment of an earlier read in its batch.
    ///
    /// That is safe because all requests of a batch arrive before it begins. A write that another
    /// node executes after that moment runs concurrently with the read. A reply without it is as
    /// correct as one with it, however long the batch takes.
    pub(super) fn lease_time(&self, only_reads: bool) -> Timestamp {
        if !only_reads {
            return self.shared().now();
        }
        let first_read_at = self.first_read_at.get().unwrap_or_else(|| self.shared().now());
        self.first_read_at.set(Some(first_read_at));
        first_read_at
    }

    /// The requests of clients that this worker has counted since the last call.
    #[inline]
    pub(crate) fn take_request_counts(&self) -> RequestCounts {
        let counts = RequestCounts::of(self.counters());
        counts.since(self.request_counts.replace(counts))
    }

    /// Starts to measure a batch.
    #[inline]
    pub(crate) fn start_batch(&self) -> BatchStart {
        let began = Instant::now();
        let ready_since = self.ready_since.take().unwrap_or(began);
        let queued = began.saturating_duration_since(ready_since);
        BatchStart { began, queued, lock_wait: ringcached_store::lock_wait() }
    }

    /// The wall clock of this machine, in milliseconds.
    pub(crate) fn wall_ms(&self) -> u64 {
        (self.shared().wall_ms)()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::Route;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_ring::{KeyHash, NodeId};
    use std::rc::Rc;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    const ME: NodeId = NodeId(1);

    #[test]
    fn only_reads_reuse_an_earlier_moment_of_their_batch() {
        let clock_ms = Arc::new(AtomicU64::new(START_MS));
        let shared = node_of(&[ME], &clock_ms);
        let router = Rc::new(Router::new(&shared, 0));
        shared.cluster.tick(shared.now());
        let first = KeyHash(1);
        let second = KeyHash(2);
        let guard = Router::begin_batch(&router);
        assert_eq!(router.route(first, true), Route::Local);
        // The node stalls for so long that other nodes may declare it down.
        clock_ms.fetch_add(10_000, Ordering::Relaxed);
        assert_eq!(router.route(first, true), Route::Local);
        assert_eq!(router.route(first, false), Route::AwaitingLease);
        assert_eq!(router.route(first, true), Route::AwaitingLease, "it follows a deferred write");
        assert_eq!(router.route(second, true), Route::Local);
        drop(guard);
        assert_eq!(router.route(second, true), Route::AwaitingLease, "no batch is open");
        let _next = Router::begin_batch(&router);
        assert_eq!(router.route(second, true), Route::AwaitingLease);
    }
}
