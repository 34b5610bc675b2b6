//! Reads that need not go to the primary: which other owners can answer them.

use super::{Route, Router};
use crate::peers::ClusterPeers;
use ringcached_cluster::{ClusterView, ReadCandidate, ReadFrom, nearest};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{KeyHash, NodeId};
use std::time::Duration;

impl Router {
    /// The route of a read that changes nothing and follows no write of its batch.
    pub(crate) fn route_read(&self, hash: KeyHash, only_reads: bool) -> Route {
        let route = self.route(hash, only_reads);
        match self.shared().settings.read_from {
            ReadFrom::Primary => route,
            // No copy is newer than the primary's.
            ReadFrom::Nearest if route == Route::Local => route,
            ReadFrom::Nearest => match self.nearest(hash) {
                Some(node) if self.is_me(node) => Route::LocalReplica,
                Some(node) if route != Route::Primary(node) => Route::RemoteReplica(node),
                Some(_) | None => route,
            },
        }
    }

    /// The owner whose copy is nearest to this node.
    fn nearest(&self, hash: KeyHash) -> Option<NodeId> {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        nearest(read_candidates(&self.shared.cluster, view, hash, self.now()))
    }

    /// The owners of a key that serve, other than the primary.
    pub(super) fn live_owners_except(&self, hash: KeyHash, primary: Option<NodeId>) -> Vec<NodeId> {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let serving = view.read_owners(hash).iter().filter(|&owner| view.executes(owner));
        serving.map(|owner| view.node(owner)).filter(|&node| Some(node) != primary).collect()
    }

    /// The owners that can answer a read in place of the primary at this moment. Leaves this node
    /// out unless it is up to date: after a stall it may have been declared down without knowing it.
    pub(crate) fn readable_owners_except(
        &self,
        hash: KeyHash,
        primary: Option<NodeId>,
    ) -> Vec<NodeId> {
        let mut owners = self.live_owners_except(hash, primary);
        owners.retain(|&owner| !self.is_me(owner) || self.is_up_to_date(self.now()));
        owners
    }

    /// Whether the view lets this node answer reads of a key.
    pub(crate) fn answers(&self, hash: KeyHash) -> bool {
        self.view.borrow_mut().view().may_answer_reads(hash, self.me())
    }

    pub(crate) fn slot(&self, hash: KeyHash) -> u32 {
        self.view.borrow_mut().view().slot(hash)
    }
}

/// The owners of a key that have caught up and can be asked.
fn read_candidates<'a>(
    cluster: &'a ClusterPeers,
    view: &'a ClusterView,
    hash: KeyHash,
    now: Timestamp,
) -> impl Iterator<Item = ReadCandidate> + 'a {
    let zone = view.index_of(cluster.me).map(|me| view.zone(me));
    let owners = view.read_owners(hash).into_iter().filter(|&owner| view.executes(owner));
    owners.filter_map(move |owner| {
        let node = view.node(owner);
        let is_in_zone = zone == Some(view.zone(owner));
        let candidate = ReadCandidate {
            node,
            is_local: node == cluster.me,
            is_in_zone,
            is_unresponsive: false,
            round_trip: Duration::ZERO,
        };
        if candidate.is_local {
            return cluster.may_execute(now).then_some(candidate);
        }
        let peer = cluster.peer(node).filter(|peer| peer.is_linked())?;
        let is_silent = peer.is_silent(now);
        let round_trip = peer.round_trip();
        Some(ReadCandidate { is_unresponsive: is_silent, round_trip, ..candidate })
    })
}
