//! Batches whose answers from other nodes do not fit into memory at once. The next answers are
//! fetched when the client has taken the previous ones.

use crate::peers::reply_memory::Permit;

/// Limits the retries of a batch whose answers do not fit into memory at once.
#[derive(Debug)]
pub(super) struct Backlog {
    /// Pending replies from this index on are retried only when all before them are finished.
    pub(super) blocked_from: usize,
    /// How many requests are retried at a time; unlimited while all answers fit.
    pub(super) max_retries: usize,
    /// The permit needed for retries once `max_retries` is limited.
    pub(super) permit: Option<Permit>,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { blocked_from: usize::MAX, max_retries: usize::MAX, permit: None }
    }
}

impl Backlog {
    /// Whether the answers did not fit into memory at once.
    pub(super) fn is_limited(&self) -> bool {
        self.max_retries != usize::MAX
    }

    /// Whether the batch waits for its permit.
    pub(super) fn is_queued(&self) -> bool {
        self.permit.as_ref().is_some_and(|permit| !permit.is_granted())
    }
}
