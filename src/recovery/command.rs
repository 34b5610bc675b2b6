//! What recovery asks its caller to do.

use crate::epochs::{EpochId, EpochReport, ProcessId};
use ringcached_calls::Completion;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::DropReason;
use std::sync::Arc;

/// An action outside of recovery. Carry them out in order, before the next view is published. `W` keeps
/// some writes from being acknowledged.
#[derive(Debug)]
pub enum RecoveryCommand<W> {
    /// Send this report to a node.
    Report(NodeId, Box<EpochReport>),
    /// Ask a witness to add keys to its copy of the journal.
    Witness {
        /// The epoch that they belong to.
        epoch: EpochId,
        /// Its witness.
        witness: ProcessId,
        /// The keys.
        keys: Vec<KeyHash>,
        /// Where the answer goes.
        answer: Arc<Completion>,
    },
    /// Let these writes go on, because they are journaled.
    Acknowledge(Vec<W>),
    /// Fail these writes, because they could not be journaled in time.
    Fail(Vec<W>),
    /// Send a node whatever it lacks.
    Resync(NodeId),
    /// Drop this node's mirrors.
    InvalidateMirrors,
    /// Don't take the older items that this node lacks for evicted, because it may never have had them.
    MarkIncomplete,
    /// Wake the thread that purges.
    Purge,
    /// Tell the operator that this many items were dropped.
    ReportDropped(u64, DropReason),
}

pub(crate) type RecoveryCommands<W> = Vec<RecoveryCommand<W>>;
