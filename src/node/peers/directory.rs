//! Finds the state of another node by its ID.

use super::peer::Peer;
use ringcached_ring::NodeId;
use ringcached_sync::{Published, Subscriber};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// Peers by their IDs.
pub(crate) type PeerMap = BTreeMap<NodeId, Arc<Peer>>;

/// The nodes that this one has had a link to.
#[derive(Debug, Default)]
pub(crate) struct PeerDirectory {
    /// The number of this node's lanes, without the one for slot transfers.
    lanes: usize,
    peers: Published<PeerMap>,
}

impl PeerDirectory {
    pub(super) fn new(lanes: usize) -> Self {
        Self { lanes, ..Self::default() }
    }

    /// A list of the peers that keeps itself up to date, for one thread.
    pub(crate) fn subscribe(&self) -> Subscriber<PeerMap> {
        self.peers.reader()
    }

    pub(super) fn get_or_add(&self, node: NodeId) -> Arc<Peer> {
        let new = || Arc::new(Peer::new(node, self.lanes));
        let add = |peers: &mut PeerMap| Arc::clone(peers.entry(node).or_insert_with(new));
        self.get(node).unwrap_or_else(|| self.peers.update(add))
    }

    pub(super) fn remove(&self, node: NodeId) {
        self.peers.update(|peers| peers.remove(&node));
    }

    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.peers.load().values().cloned().collect()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.load().get(&node).cloned()
    }

    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.is_linked())
    }

    /// How long a read waits for a node before it asks another owner.
    pub(crate) fn hedge_after_ms(&self, node: NodeId) -> u64 {
        self.get(node).map_or(0, |peer| peer.hedge_after_ms())
    }

    /// The address for slot transfers to a node, and the node's generation.
    pub(crate) fn bulk_address(&self, node: NodeId) -> Option<(SocketAddr, u64)> {
        self.get(node)?.bulk_address()
    }

    pub(crate) fn has_bulk_link(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.has_bulk_link())
    }
}
