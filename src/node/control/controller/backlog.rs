//! The writes that a node took while it was cut off, until every owner has heard of them.
//!
//! One sync of each peer is not always enough, because the cluster doesn't stand still meanwhile. A peer
//! may catch up or gain slots from an owner that still has the older values. Peers that do not
//! serve yet hear of the writes from the node that fills them.

use super::knowledge::Knowledge;
use crate::peers::stale_slots::StaleSlots;
use ringcached_ring::{Node, NodeId};
use std::mem;

/// The peers that are being told of the writes. The writes themselves are in the store.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PartitionBacklog {
    ring: u64,
    serving: Vec<NodeId>,
}

impl PartitionBacklog {
    /// The caller starts a sync of each live peer.
    pub(super) fn begin(known: &Knowledge) -> Self {
        Self { ring: known.ring_fingerprint(), serving: known.membership().serving_others() }
    }

    /// Returns the peers that need another sync, because they serve other slots than before, or have lost
    /// an owner that was to fill them.
    pub(super) fn update(&mut self, known: &Knowledge) -> Vec<NodeId> {
        let before = mem::replace(self, Self::begin(known));
        let has_changed =
            |node: &NodeId| self.ring != before.ring || !before.serving.contains(node);
        let mut peers: Vec<NodeId> = self.serving.iter().copied().filter(has_changed).collect();
        if before.serving.iter().any(|node| !self.serving.contains(node)) {
            peers.extend(known.joining_owners());
        }
        peers
    }

    pub(super) fn has_reached_serving_peers(&self, known: &Knowledge, stale: &StaleSlots) -> bool {
        *self == Self::begin(known) && self.serving.iter().all(|&node| stale.is_synced(node))
    }

    pub(super) fn is_delivered(&self, known: &Knowledge, stale: &StaleSlots) -> bool {
        self.has_reached_serving_peers(known, stale)
            && !known.has_unknown_owners()
            && has_met_all_owners(known)
    }
}

/// After a long partition, the ring can arrive before any news of its nodes. One that has died is waited
/// for until the change that removes it begins.
fn has_met_all_owners(known: &Knowledge) -> bool {
    let is_missing = |node: &Node| {
        node.id != known.me() && known.owns(node.id) && known.members().find(node.id).is_none()
    };
    known.rings().is_none_or(|rings| !rings.new.iter().any(is_missing))
}
