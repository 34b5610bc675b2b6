//! The messages in flight of one scan over the memory.

use crate::copies::batch::SentCopies;
use ringcached_calls::CallOutcome;
use ringcached_ring::NodeId;
use std::collections::VecDeque;
use std::task::Waker;

/// Maximum bytes that one transfer pass has in flight: a little more than a link of ten gigabits
/// holds.
const BULK_WINDOW_BYTES: usize = 2 << 20;

/// The messages in flight, with the bytes of each.
#[derive(Debug, Default)]
pub(crate) struct InFlight(VecDeque<(SentCopies, usize)>);

impl InFlight {
    pub(crate) fn push(&mut self, sent: SentCopies, bytes: usize) {
        self.0.push_back((sent, bytes));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the in-flight window is full.
    pub(crate) fn are_full(&self) -> bool {
        self.0.iter().map(|(_, bytes)| bytes).sum::<usize>() >= BULK_WINDOW_BYTES
    }

    /// Removes the calls that have ended. Returns the receiver and the outcome of each.
    pub(crate) fn reap(&mut self, waker: &Waker) -> Vec<(NodeId, CallOutcome)> {
        let mut ended = Vec::new();
        while self.0.front().is_some_and(|(sent, _)| sent.completion.is_over(waker)) {
            let Some((sent, _)) = self.0.pop_front() else { break };
            for (call, to) in sent.receivers() {
                ended.push((to, sent.completion.take(call).unwrap_or(CallOutcome::Lost)));
            }
        }
        ended
    }
}
