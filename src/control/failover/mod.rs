//! Decides when this node may serve the slots of nodes that have failed: once their leases have
//! expired, the copies that they sent are stored, and no node relies on a mirror that they gave a
//! term.

mod fencing;
pub(crate) mod held_back;
pub(crate) mod leases;
pub(crate) mod read_leases;
pub(crate) mod watchers;

use crate::effects::EffectQueue;
use crate::failover::held_back::{FailoverCounters, HeldBackSlots};
use crate::knowledge::Knowledge;
use crate::transmit::ControlReply;
use leases::PrimaryLeases;
use read_leases::ReadLeases;
use ringcached_calls::Peers;
use ringcached_cluster::{Cause, MemberChange, MemberChangeKind, NodeState, RingState};
use ringcached_protocol::item::Timestamp;
use ringcached_replication::{Barrier, ReplicationParts, Router, WorkInFlight};
use ringcached_ring::NodeId;
use ringcached_telemetry::Clock;
use ringcached_wire::LeaseRequest;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// What has to end before this node takes over slots.
pub(crate) struct Takeover {
    peers: Arc<Peers>,
    work: WorkInFlight,
    clock: Arc<Clock>,
    router: Rc<Router>,
    leases: PrimaryLeases,
    read_leases: ReadLeases,
    held_back: HeldBackSlots,
    /// Work that must end before the slots of down nodes get a new primary. A worker may still
    /// store copies that they sent, although the view already shows them as down.
    barriers: Vec<Barrier>,
}

impl Takeover {
    pub(crate) fn new(
        parts: &ReplicationParts,
        router: &Rc<Router>,
        failovers: &Arc<FailoverCounters>,
        term: Duration,
    ) -> Self {
        Self {
            router: Rc::clone(router),
            peers: Arc::clone(&parts.peers),
            work: parts.work.clone(),
            clock: Arc::clone(&parts.clock),
            leases: PrimaryLeases::new(parts, term),
            read_leases: ReadLeases::new(parts, term),
            held_back: HeldBackSlots::new(parts, router, failovers),
            barriers: Vec::new(),
        }
    }

    pub(crate) fn leases(&mut self) -> &mut PrimaryLeases {
        &mut self.leases
    }

    /// See [`PrimaryLeases::routine_calls`].
    pub(crate) fn routine_calls(&self) -> usize {
        self.leases.routine_calls(self.clock.now())
    }

    /// Grants a lease to a live node, and returns the reply to its request.
    pub(crate) fn grant_lease(
        &mut self,
        node: NodeId,
        LeaseRequest { call, term_ms, wants_reads }: LeaseRequest,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> ControlReply {
        let until = self.leases.grant(node, Duration::from_millis(term_ms.into()), now, out);
        // Until the takeover, the previous primary may still give terms to mirrors.
        let may_read = wants_reads && self.held_back.is_idle() && self.router.executes(node);
        if may_read && self.read_leases.grant(node, until) {
            ControlReply::GrantReadLease(call)
        } else {
            ControlReply::Accept(call)
        }
    }

    /// Ends all leases of a node that has exited or is fenced.
    pub(crate) fn end_leases_of(&mut self, node: NodeId) {
        self.leases.ended(node);
        self.read_leases.end(node);
    }

    /// Ends read leases, and revokes those that are in the way. Only a failed primary knew who mirrors
    /// its items, so a takeover needs all of them back.
    pub(crate) fn advance_read_leases(&mut self, now: Timestamp, out: &mut EffectQueue) {
        self.read_leases.advance(now, out);
        self.read_leases.end_lapsed_mirror_leases(&self.peers, now);
        if !self.held_back.is_idle() {
            self.read_leases.revoke_all(now, out);
        }
    }

    /// Whether requests are waiting for read leases to end.
    pub(crate) fn awaits_read_leases(&self) -> bool {
        !(self.read_leases.is_idle() && (self.held_back.is_idle() || self.read_leases.is_empty()))
    }

    /// Holds back the slots of the nodes that have failed. Call it before the view changes.
    pub(crate) fn hold_back_failed(&mut self, changes: &[MemberChange]) {
        // A node that returns may have restarted before its failure was noticed.
        let has_ended = |change: &&MemberChange| {
            matches!(change.what, MemberChangeKind::Down | MemberChangeKind::Returned)
        };
        self.held_back
            .peers_stopped_executing(changes.iter().filter(has_ended).map(|change| change.node));
    }

    /// Holds back slots that this node takes over from nodes which may still execute.
    pub(crate) fn hold_back(&mut self, slots: &[u32]) {
        self.held_back.hold_back(slots);
    }

    /// Call it before the view changes.
    pub(crate) fn handle_member_change(&mut self, change: &MemberChange, known: &Knowledge) {
        let node = change.node;
        match change.what {
            MemberChangeKind::Down => {
                // A node that leaves stops executing first, so its leases do not matter. Neither do
                // those of a node that never executed. A joining node cannot rely on the latter:
                // its previous generation may have granted a lease.
                let never_executed =
                    known.info().state != NodeState::Joining && !self.router.executes(node);
                if change.cause == Cause::Itself || never_executed {
                    self.leases.forget_peer(node);
                    self.read_leases.end(node);
                } else {
                    self.leases.peer_down(node, self.clock.now());
                }
            }
            // The node may have restarted before its failure was noticed.
            MemberChangeKind::Returned | MemberChangeKind::Found => self.leases.forget_peer(node),
            // The node no longer executes: it stalled, or has stepped down.
            MemberChangeKind::InfoChanged if known.membership().is_joining(node) => {
                self.held_back.peers_stopped_executing([node]);
                self.read_leases.end(node);
            }
            _ => {}
        }
    }

    /// Ends the calls to a node that is down, and waits for the work that may still involve it. Call
    /// it after the view has changed: a request that learns here that its call is lost is then routed
    /// by the new view.
    pub(crate) fn cut_off(&mut self, node: NodeId) {
        self.peers.declared_down(node);
        self.barriers.push(self.work.barrier(Some(node)));
    }

    /// Serves the slots of failed nodes, once these can no longer execute. Returns whether the
    /// remaining copies should be compared.
    pub(crate) fn advance(&mut self, rings: Option<&RingState>) -> bool {
        self.barriers.retain_mut(|barrier| !barrier.is_over());
        let has_readers = !self.held_back.is_idle() && !self.read_leases.is_empty();
        if has_readers || !self.barriers.is_empty() || !self.lease_holders(rings).is_empty() {
            return false;
        }
        self.held_back.release_slots();
        self.held_back.take_need_for_check()
    }

    /// The ring's nodes that are down, and whose leases have yet to expire. Without a ring, any down
    /// node may have been a primary.
    pub(crate) fn lease_holders(&self, rings: Option<&RingState>) -> Vec<NodeId> {
        let is_member = |&node: &NodeId| rings.is_none_or(|rings| rings.has(node));
        self.leases.holders(self.clock.now()).filter(is_member).collect()
    }

    /// Whether no node of a ring that is down can still execute, and its slots are taken over.
    pub(crate) fn has_recovered(&self, rings: Option<&RingState>) -> bool {
        self.lease_holders(rings).is_empty() && self.barriers.is_empty() && self.held_back.is_idle()
    }
}
