//! Finds the state of another node by its ID.

use super::peer::Peer;
use ringcached_ring::NodeId;
use ringcached_sync::{Published, Subscriber};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};

/// Peers by their IDs.
pub(crate) type PeerMap = BTreeMap<NodeId, Arc<Peer>>;

/// The nodes that this one has had a link to.
#[derive(Debug, Default)]
pub(crate) struct PeerDirectory {
    /// The number of this node's lanes, without the one for slot transfers.
    lanes: usize,
    peers: RwLock<PeerMap>,
    /// A copy of the peers, for threads that must not take the lock.
    published: Published<PeerMap>,
}

impl PeerDirectory {
    pub(super) fn new(lanes: usize) -> Self {
        Self { lanes, ..Self::default() }
    }

    /// A list of the peers that keeps itself up to date, for one thread.
    pub(crate) fn subscribe(&self) -> Subscriber<PeerMap> {
        self.published.reader()
    }

    pub(super) fn get_or_add(&self, node: NodeId) -> Arc<Peer> {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.get(&node).cloned().unwrap_or_else(|| {
            let peer = Arc::new(Peer::new(node, self.lanes));
            peers.insert(node, Arc::clone(&peer));
            self.published.publish(peers.clone());
            peer
        })
    }

    pub(super) fn remove(&self, node: NodeId) {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.remove(&node);
        self.published.publish(peers.clone());
    }

    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.values().cloned().collect()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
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
