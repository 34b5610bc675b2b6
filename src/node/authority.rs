//! Decides who may execute a key. This is the only place that does, for this node's clients and
//! for other nodes alike.

use crate::peers::ClusterPeers;
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::{Failure, Timestamp};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::Role;
use std::sync::atomic::Ordering;

/// What this node may do, by one view of the cluster and the leases that it holds.
#[derive(Clone, Copy)]
pub(crate) struct Authority<'a> {
    cluster: &'a ClusterPeers,
    view: &'a ClusterView,
}

/// The node that may execute any request for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Primary {
    Me,
    Other(NodeId),
    /// No node at the moment, because a lease has run out or has yet to.
    NoneYet,
    /// No node soon: all owners of the key are down.
    OwnersDown,
}

impl<'a> Authority<'a> {
    #[inline]
    pub(crate) fn new(cluster: &'a ClusterPeers, view: &'a ClusterView) -> Self {
        Self { cluster, view }
    }

    /// The primary of a key. The clock is only read if the view does not name another node.
    #[inline]
    pub(crate) fn primary(self, hash: KeyHash, now: impl Fn() -> Timestamp) -> Primary {
        let Self { cluster, view } = self;
        match view.primary(hash) {
            Some(node) if node != cluster.me => Primary::Other(node),
            // Another node may have become primary. This node has to find out before it executes.
            Some(_) if !self.has_lease(hash, now()) => Primary::NoneYet,
            // The previous primary may still hold a lease.
            Some(_) if cluster.held_back.contains(view.slot(hash)) => Primary::NoneYet,
            Some(_) => Primary::Me,
            // Only a node that is in touch with the others would know if an owner were alive.
            None if cluster.stalls.has_ticked_lately(now())
                && self.executes(cluster.me)
                && view.are_all_owners_down(hash) =>
            {
                Primary::OwnersDown
            }
            None => Primary::NoneYet,
        }
    }

    /// Whether the owners of a key acknowledge no write of it without telling this node. If so, an
    /// item that this node has as a replica, or mirrors, is as good as the primary's.
    #[inline]
    pub(crate) fn has_read_lease(self, hash: KeyHash, now: Timestamp) -> bool {
        let Self { cluster, view } = self;
        let Some(owners) = view.steady_owners(hash) else { return false };
        // Any of them may become the primary before this node hears of it.
        let executing = owners.iter().filter(|&owner| view.roster().executes(owner));
        let others = executing.map(|owner| view.node(owner)).filter(|&node| node != cluster.me);
        cluster.may_execute(now) && cluster.leases.covers_reads(others, now)
    }

    /// Whether this node is one of the owners of a key.
    #[inline]
    pub(crate) fn owns(self, hash: KeyHash) -> bool {
        self.view.read_owners(hash).iter().any(|owner| self.view.node(owner) == self.cluster.me)
    }

    /// Whether this node may answer a read in place of a primary that does not.
    pub(crate) fn may_read_copy(self, hash: KeyHash) -> bool {
        self.view.may_answer_reads(hash, self.cluster.me)
    }

    /// Whether this node has every acknowledged write of its keys, as far as it knows. After a stall
    /// it may have been declared down without having heard of it.
    pub(crate) fn is_up_to_date(self, now: Timestamp) -> bool {
        self.cluster.may_execute(now) && self.executes(self.cluster.me)
    }

    /// Whether this node executes any request that another node sends it in this role.
    ///
    /// The sender may not know yet that this node has restarted. After a network partition, old
    /// requests may arrive that the other side has executed already.
    pub(crate) fn accepts_call(self, from: NodeId, role: Role, now: Timestamp) -> bool {
        let view = self.view;
        match role {
            Role::Primary if self.cluster.leases.in_minority.load(Ordering::Relaxed) => {
                view.roster().is_available(from)
            }
            Role::Primary => !view.roster().is_unavailable(from),
            Role::HedgedRead | Role::ReplicaRead => self.is_up_to_date(now),
        }
    }

    /// Why this node refuses all writes, if it does.
    #[inline]
    pub(crate) fn write_refusal(self, age: RequestAge) -> Option<Failure> {
        if self.cluster.lacks_write_quorum.load(Ordering::Relaxed) {
            return Some(Failure::TooFewNodes);
        }
        (age == RequestAge::MaybeOld).then_some(Failure::Stalled)
    }

    /// Whether the view lets a node execute.
    pub(crate) fn executes(self, node: NodeId) -> bool {
        let roster = self.view.roster();
        roster.index_of(node).is_some_and(|index| roster.executes(index))
    }

    /// Whether no other node can have become primary of a key in place of this one.
    #[inline]
    fn has_lease(self, hash: KeyHash, now: Timestamp) -> bool {
        let Self { cluster, view } = self;
        cluster.may_execute(now) && cluster.leases.holds(view, hash, cluster.me, now)
    }
}

/// Whether requests may have waited through a long stall of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RequestAge {
    #[default]
    Fresh,
    /// Their clients may have given up, and written newer values elsewhere.
    MaybeOld,
}
