//! The nodes that may answer reads from their own copies, because this node has granted them a read
//! lease. No write is acknowledged here until each of them that has a copy knows of it, or has lost
//! its lease.

use ringcached_calls::HeldCall;
use ringcached_ring::NodeId;
use ringcached_sync::{Locked, Published};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// The holders of read leases. The control thread adds and removes them, and all workers look.
#[derive(Debug, Default)]
pub struct Readers {
    nodes: Published<BTreeSet<NodeId>>,
    /// The writes that could not be passed on to a reader.
    waiting: Mutex<BTreeMap<NodeId, Vec<HeldCall>>>,
}

impl Readers {
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.load().contains(&node)
    }

    pub fn any(&self, matches: impl Fn(NodeId) -> bool) -> bool {
        self.nodes.load().iter().any(|&node| matches(node))
    }

    /// Call it before the node learns of its lease.
    pub fn add(&self, node: NodeId) {
        self.nodes.update(|nodes| nodes.insert(node));
    }

    /// Notes that a node's lease is over, and ends the calls that have waited for that.
    pub fn remove(&self, node: NodeId) {
        self.nodes.update(|nodes| nodes.remove(&node));
        let calls = self.waiting.locked().remove(&node);
        calls.into_iter().flatten().for_each(HeldCall::end);
    }

    /// Ends a call as soon as a node has no lease, which may be now.
    pub fn end_with_lease(&self, node: NodeId, call: HeldCall) {
        // A node may be down for long, and all that time workers should not share a lock.
        if self.contains(node) {
            let mut waiting = self.waiting.locked();
            if self.contains(node) {
                return waiting.entry(node).or_default().push(call);
            }
        }
        call.end();
    }

    /// The nodes for the end of whose lease a write is waiting.
    pub fn awaited(&self) -> Vec<NodeId> {
        self.waiting.locked().keys().copied().collect()
    }
}
