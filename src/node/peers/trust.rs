//! Which nodes may still have values that this one knows to be overwritten. The control thread decides
//! that by the epochs, and all threads act on it.

use ringcached_ring::NodeId;
use ringcached_sync::{Locked, Published};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Whose values this node takes.
#[derive(Debug, Default)]
pub(crate) struct Trust {
    own_sequence: AtomicU64,
    /// For each live node, the report after which it must have read them. None if it lacks some epochs.
    from_sequence: Published<BTreeMap<NodeId, Option<u64>>>,
    /// No node needs a later one, so most checks end here.
    from_sequence_max: AtomicU64,
    turned_away: Mutex<BTreeSet<NodeId>>,
}

impl Trust {
    /// The sequence of this node's last reports. Read it before the items that are sent with it.
    #[inline]
    pub(crate) fn own_sequence(&self) -> u64 {
        self.own_sequence.load(Ordering::Acquire)
    }

    /// Whether a node has accounted for all writes that it has missed, as far as this one knows.
    pub(crate) fn includes(&self, node: NodeId) -> bool {
        self.from_sequence_max.load(Ordering::Acquire) < u64::MAX
            || self.from_sequence.load().get(&node) != Some(&None)
    }

    /// Whether to store the values that a node has read after this report. If not, it is asked for
    /// them again later.
    pub(crate) fn admits(&self, node: NodeId, sequence: u64) -> bool {
        let admits = sequence >= self.from_sequence_max.load(Ordering::Acquire)
            || self
                .from_sequence
                .load()
                .get(&node)
                .is_none_or(|from| from.is_some_and(|from| sequence >= from));
        if !admits {
            self.turned_away.locked().insert(node);
        }
        admits
    }

    pub(crate) fn has_turned_away(&self, is_meant: impl Fn(NodeId) -> bool) -> bool {
        self.turned_away.locked().iter().copied().any(is_meant)
    }

    /// Takes the nodes whose values were turned away, and would be stored now.
    pub(crate) fn take_turned_away(&self) -> Vec<NodeId> {
        let mut nodes = self.turned_away.locked();
        let trusted: Vec<NodeId> =
            nodes.iter().copied().filter(|&node| self.includes(node)).collect();
        nodes.retain(|node| !trusted.contains(node));
        trusted
    }

    /// Call it before the doubts are applied, so that no dropped value is stored again.
    pub(crate) fn set_peers(&self, from_sequence: BTreeMap<NodeId, Option<u64>>) {
        if **self.from_sequence.load() != from_sequence {
            let most = from_sequence.values().map(|from| from.unwrap_or(u64::MAX)).max();
            self.from_sequence.publish(from_sequence);
            self.from_sequence_max.store(most.unwrap_or(0), Ordering::Release);
        }
    }

    /// Call it after the doubts are applied.
    pub(crate) fn set_own_sequence(&self, sequence: u64) {
        self.own_sequence.store(sequence, Ordering::Release);
    }
}
