//! The ID by which other regions can tell that this cluster has lost no invalidations unnoticed.
//!
//! As long as one node lives, it notices the losses of the others. So nodes hand the ID on to each
//! other, and the last one to stop saves it. If none has it, they found a new history, and the other
//! regions drop the shared keys.

use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::SavedOutbox;
use std::time::Duration;

/// How long nodes with warm files wait for those that they need to resume their history.
const RETURN_WAIT: Duration = Duration::from_secs(60);

/// What this node knows of its cluster's history.
#[derive(Debug, Default)]
pub(crate) struct OutboxHistory {
    id: Option<u64>,
    is_restored: bool,
    /// The ID from the warm file, and the nodes that have to bring their entries back for it.
    saved: Option<u64>,
    keepers: Vec<NodeId>,
    unknown_since: Option<Timestamp>,
}

impl OutboxHistory {
    pub(crate) fn restored(saved: &SavedOutbox) -> Self {
        let keepers = saved.keepers.iter().copied().map(NodeId).collect();
        Self { is_restored: true, saved: saved.history, keepers, ..Self::default() }
    }

    pub(crate) fn id(&self) -> Option<u64> {
        self.id
    }

    pub(crate) fn is_restored(&self) -> bool {
        self.is_restored
    }

    /// Takes over the ID of another node. If two clusters merge, the older history wins.
    pub(crate) fn merge(&mut self, theirs: Option<u64>) {
        self.id = self.id.into_iter().chain(theirs).min();
    }

    /// Resumes the saved history, if the nodes that it needs are among these. Call it only after all
    /// serving nodes have reported.
    pub(crate) fn try_resume(&mut self, restored_peers: &[NodeId]) {
        if self.keepers.iter().all(|node| restored_peers.contains(node)) {
            self.id = self.id.or(self.saved);
        }
    }

    /// Founds a history, unless the old one may still be resumed. Only one node should call it.
    pub(crate) fn try_found(&mut self, restored_peers: &[NodeId], now: Timestamp) {
        let may_resume = self.is_restored || !restored_peers.is_empty();
        if !may_resume || now >= *self.unknown_since.get_or_insert(now) + RETURN_WAIT {
            self.id.get_or_insert(now.unix_ms());
        }
    }
}
