//! Stands for waiting writes while their keys are on the way into the journal.

use crate::copies::readers::Readers;
use crate::copies::wait::{PendingWait, WaitOutcome};
use ringcached_ring::NodeId;
use std::sync::Arc;

/// Keeps the writes of one batch from being acknowledged. Whoever journals their keys has to
/// [finish](Self::finish) or [fail](Self::fail) it, on any thread.
#[derive(Debug)]
pub struct JournalWait {
    pub(super) wait: PendingWait,
    /// The owner that has gone down with their copies in flight, and may still hold a read lease.
    pub(super) missed_by: Option<(NodeId, Arc<Readers>)>,
}

impl JournalWait {
    /// The keys are journaled, so the writes go on.
    pub fn finish(self) {
        match self.missed_by {
            Some((owner, readers)) => readers.end_with_lease(owner, self.wait),
            None => self.wait.end(WaitOutcome::Met),
        }
    }

    /// The keys could not be journaled in time, so the writes are not acknowledged.
    pub fn fail(self) {
        self.wait.end(WaitOutcome::Failed);
    }
}
