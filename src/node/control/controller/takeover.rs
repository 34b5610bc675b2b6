//! Decides when this node may serve the slots of nodes that have failed: once their leases have
//! expired, and the copies that they sent are stored.

use super::knowledge::Knowledge;
use super::leases::PrimaryLeases;
use crate::peers::barrier::Barrier;
use crate::replication::failover::Failover;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{Cause, MemberChange, MemberChangeKind, NodeState, RingState};
use ringcached_ring::NodeId;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// What has to end before this node takes over slots.
pub(super) struct Takeover {
    shared: Arc<Shared>,
    router: Rc<Router>,
    leases: PrimaryLeases,
    failover: Failover,
    /// Work that must end before the slots of down nodes get a new primary. A worker may still
    /// store copies that they sent, although the view already shows them as down.
    barriers: Vec<Barrier>,
}

impl Takeover {
    pub(super) fn new(shared: &Arc<Shared>, router: &Rc<Router>, lease_term: Duration) -> Self {
        Self {
            shared: Arc::clone(shared),
            router: Rc::clone(router),
            leases: PrimaryLeases::new(&shared.cluster, lease_term),
            failover: Failover::new(Rc::clone(router)),
            barriers: Vec::new(),
        }
    }

    pub(super) fn leases(&mut self) -> &mut PrimaryLeases {
        &mut self.leases
    }

    /// Holds back the slots of the nodes that have failed. Call it before the view changes.
    pub(super) fn hold_back_failed(&mut self, changes: &[MemberChange]) {
        // A node that returns may have restarted before its failure was noticed.
        let has_ended = |change: &&MemberChange| {
            matches!(change.what, MemberChangeKind::Down | MemberChangeKind::Returned)
        };
        self.failover.peers_stopped_executing(changes.iter().filter(has_ended).map(|it| it.node));
    }

    /// Holds back slots that this node takes over from nodes which may still execute.
    pub(super) fn hold_back(&mut self, slots: &[u32]) {
        self.failover.hold_back(slots);
    }

    /// Call it before the view changes.
    pub(super) fn note_member_change(&mut self, change: &MemberChange, known: &Knowledge) {
        let node = change.node;
        match change.what {
            MemberChangeKind::Down => {
                // A node that leaves stops executing first, so its leases do not matter. Neither do
                // those of a node that never executed. A joining node cannot rely on the latter:
                // its previous generation may have granted a lease.
                let never_executed = known.info().state != NodeState::Joining
                    && !self.router.replica().executes(node);
                if change.cause == Cause::Itself || never_executed {
                    self.leases.forget_peer(node);
                } else {
                    self.leases.peer_down(node, self.shared.now());
                }
            }
            // The node may have restarted before its failure was noticed.
            MemberChangeKind::Returned | MemberChangeKind::Found => self.leases.forget_peer(node),
            // The node no longer executes: it stalled, or has stepped down.
            MemberChangeKind::InfoChanged if known.membership().is_joining(node) => {
                self.failover.peers_stopped_executing([node]);
            }
            _ => {}
        }
    }

    /// Ends the calls to a node that is down, and waits for the work that may still involve it. Call
    /// it after the view has changed: a request that learns here that its call is lost is then routed
    /// by the new view.
    pub(super) fn cut_off(&mut self, node: NodeId) {
        self.shared.cluster.declared_down(node);
        self.barriers.push(Barrier::begin(&self.shared.cluster, Some(node)));
    }

    /// Serves the slots of failed nodes, once these can no longer execute. Returns whether the
    /// remaining copies should be compared.
    pub(super) fn advance(&mut self, rings: Option<&RingState>) -> bool {
        self.barriers.retain_mut(|barrier| !barrier.is_over(&self.shared.cluster));
        if !self.barriers.is_empty() || !self.have_leases_expired(rings) {
            return false;
        }
        self.failover.release_slots();
        self.failover.take_need_for_check()
    }

    /// Whether all leases of the ring's down nodes have expired. Without a ring, any down node may
    /// have been a primary.
    pub(super) fn have_leases_expired(&self, rings: Option<&RingState>) -> bool {
        let is_member = |node| rings.is_none_or(|rings| rings.has(node));
        self.leases.may_take_over(self.shared.now(), is_member)
    }

    /// Whether no node of a ring that is down can still execute, and its slots are taken over.
    pub(super) fn has_recovered(&self, rings: Option<&RingState>) -> bool {
        self.have_leases_expired(rings) && self.barriers.is_empty() && self.failover.is_idle()
    }
}
