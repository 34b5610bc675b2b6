//! How long a batch took on this node before it waited for other nodes.

use crate::peers::batch::{OutgoingCall, SentBatch};
use crate::router::timing::BatchStart;
use ringcached_report::SlowRequest;
use std::time::Duration;

/// Bytes of a request that the slow log may need. A command and the longest key fit.
const REQUEST_BYTES: usize = 320;

/// The part of a batch before it waited for other nodes.
#[derive(Debug, Default)]
pub(super) struct LocalPart {
    queued: Duration,
    lock_wait: Duration,
    /// The time of execution, without the waits for locks.
    executed: Duration,
    /// The start of a request, for waits whose last answer names none.
    pub(super) request: Box<[u8]>,
}

impl LocalPart {
    /// Creates the local part of a batch with this input, which has sent these `rounds`. It took
    /// `elapsed` since its start, on this thread.
    pub(super) fn new(
        start: BatchStart,
        elapsed: Duration,
        rounds: &[SentBatch],
        input: &[u8],
    ) -> Self {
        let lock_wait = ringcached_store::lock_wait().saturating_sub(start.lock_wait);
        let executed = elapsed.saturating_sub(lock_wait);
        let mut part = Self { queued: start.queued, lock_wait, executed, ..Self::default() };
        // The answer to a forwarded request names it. Most batches need no copy of their input.
        let has_only_requests = |sent: &SentBatch| {
            !sent.calls.is_empty() && sent.calls.iter().all(OutgoingCall::has_requests)
        };
        if !rounds.iter().all(has_only_requests) {
            part.keep_request(input);
        }
        part
    }

    /// Keeps the start of a request, unless there is one already.
    pub(super) fn keep_request(&mut self, request: &[u8]) {
        if self.request.is_empty() {
            self.request = request[..request.len().min(REQUEST_BYTES)].into();
        }
    }

    pub(super) fn took(&self) -> Duration {
        self.queued + self.lock_wait + self.executed
    }

    pub(super) fn times(&self) -> SlowRequest {
        SlowRequest {
            total_s: self.took().as_secs_f64(),
            queue_s: self.queued.as_secs_f64(),
            lock_s: self.lock_wait.as_secs_f64(),
            execute_s: self.executed.as_secs_f64(),
            ..SlowRequest::default()
        }
    }
}
