//! Nodes without a link for so long that requests no longer wait for one.

use ringcached_ring::NodeId;
use ringcached_sync::Published;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

/// Nodes that gossip reaches but calls do not. All workers read this set.
#[derive(Debug, Default)]
pub(crate) struct UnreachableNodes {
    /// Usually false, which saves a look at the set.
    is_any: AtomicBool,
    nodes: Published<BTreeSet<NodeId>>,
}

impl UnreachableNodes {
    #[inline]
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.is_any.load(Ordering::Acquire) && self.nodes.load().contains(&node)
    }

    pub(crate) fn set(&self, nodes: BTreeSet<NodeId>) {
        if **self.nodes.load() != nodes {
            let is_any = !nodes.is_empty();
            self.nodes.publish(nodes);
            self.is_any.store(is_any, Ordering::Release);
        }
    }
}
