//! Decides when this node may serve the slots of a primary that has failed.
//!
//! A write is acknowledged only once every live owner has it, or has dropped its older value if the namespace keeps
//! fewer copies. So the next owner of a slot needs no data to take over. Nor is there an election or a ring change:
//! each node publishes a view in which the failed node is down, and the primary of a slot is simply its first owner
//! that still executes requests.
//!
//! The hard part is that a node which looks dead may only be frozen or cut off. Suppose that A is the primary of a
//! key, B is its replica, and C mirrors it (keeps a copy of a hot item that it doesn't own). If B took over as soon
//! as A fell silent, A could wake up and answer a `get` with a value that B has overwritten, or let a second client
//! win the same `add`. And C would keep serving its mirror, because only A knew that it has to be invalidated.
//!
//! # Leases
//!
//! So a node answers from its own memory only under leases, which expire without any message:
//!
//! - A **peer lease**, also called a primary lease, is B's promise not to take over from A for about the detection
//!   time, which is the few seconds that gossip needs to notice a silent node. A needs one from each node that
//!   could succeed it. See `leases`.
//! - A **watcher lease** normally lasts 0.2 s, and comes from either of two nodes that A has chosen as its
//!   watchers. Together, they can prove that A has stopped long before its peer leases expire. See `fencing`.
//! - A **read lease** lets C answer reads from a replica or a mirror. C needs one from every live owner of the key,
//!   so B alone can stop it. See `read_leases`.
//!
//! The workers check these leases for each request, through `Authority` in the replication crate.
//!
//! # A failover, step by step
//!
//! 1. A fails. Writes to its keys wait, while B can still answer hedged reads from its copy.
//! 2. B learns that A is down. Before it publishes the new view, it **holds back** the slots that it inherits: it
//!    is their primary from now on, but doesn't act as such yet. See `held_back`.
//! 3. B publishes the view, and then ends its links and calls to A, so that waiting requests are routed again.
//!    A proxy's connection to a frozen A stays open, so the proxy learns of this from the views of the other nodes.
//!    It has hedged its sets and deletes as soon as A fell silent. It retries the other writes if a node that has a
//!    majority reports A as down before their deadline (0.4 s by default) and within a second of silence, as happens
//!    after a fence. That is safe because A has no lease, and drops those requests when it rejoins. After a longer
//!    silence, A may be serving beyond a partition, so those writes fail.
//! 4. B waits until A can no longer execute (see below), until its own workers have finished the batches in which
//!    they may be storing A's copies, and until every read lease that it has granted has been returned or has
//!    expired. C drops its mirrors when it returns its lease.
//! 5. B advances its version clock, so that its writes win over A's last, unacknowledged ones. It then releases the
//!    slots, and the waiting writes execute. A write that A has already executed and copied to B is recognized by
//!    its receipt, and doesn't take effect twice. A can't complete a write later, because the others refuse
//!    copies from a node that is down. So a write that never reached B is executed again, with a new CAS token.
//!    A misses these writes, so B only acknowledges them once they are journaled in a new epoch (see the recovery
//!    crate).
//! 6. If A sent its writes to several nodes, the last ones may have reached only some of them. B then brings the
//!    next anti-entropy check forward.
//!
//! How long step 4 waits for A depends on how B has learned of the failure:
//!
//! - A announced that it stops, or steps down. It had stopped executing first, so its leases don't matter.
//! - A's process exited: its machine closed the TCP connection, and A didn't answer a probe. Its leases end at
//!   once, and the failover takes tens of milliseconds. If the whole machine dies, one of the next cases applies.
//! - A's watchers fenced it. Its leases end at once here too, and the failover takes about a quarter of a second.
//! - Only gossip reports A as down, for example because there are just two nodes, there is no majority for a fence,
//!   or the WAN profile has turned fencing off. A may still be running, so B waits until A's peer lease has
//!   expired. On a LAN, that lease lasts 3.4 s, or up to a quarter longer in a large cluster. This is longer than a
//!   proxy's default deadline, so the writes that proxies send to A fail meanwhile.
//!
//! # Afterwards
//!
//! While A is away, the others journal the keys that they write without it. If A comes back, it rejoins with a new
//! generation, drops those keys, and catches up before it executes again (`docs/recovery.md`). If it stays down for
//! the grace period, the coordinator gives its slots new owners in a ring change.
//!
//! Leases don't prevent two primaries in a lasting network partition: each side declares the other down, and both
//! keep serving on purpose, unless `--min-nodes-for-writes` or `--strict-quorum` stops one of them.
//! `docs/replication.md` describes how that heals.

mod fencing;
pub(crate) mod held_back;
pub(crate) mod leases;
pub(crate) mod read_leases;
pub(crate) mod watchers;

use crate::cluster_state::ClusterState;
use crate::effects::EffectQueue;
use crate::failover::held_back::{FailoverCounters, HeldBackSlots};
use crate::transmit::ControlReply;
use leases::PeerLeases;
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

/// Tracks everything that has to end before this node serves the slots of a failed primary.
pub(crate) struct Takeover {
    peers: Arc<Peers>,
    work: WorkInFlight,
    clock: Arc<Clock>,
    router: Rc<Router>,
    leases: PeerLeases,
    read_leases: ReadLeases,
    held_back_slots: HeldBackSlots,
    /// Work in flight that must finish before the slots of down nodes get a new primary. A worker may still be
    /// storing replica writes from such a node, although the view already shows it as down.
    barriers: Vec<Barrier>,
}

impl Takeover {
    pub(crate) fn new(
        parts: &ReplicationParts,
        router: &Rc<Router>,
        failovers: &Arc<FailoverCounters>,
        detection_time: Duration,
    ) -> Self {
        Self {
            router: Rc::clone(router),
            peers: Arc::clone(&parts.peers),
            work: parts.work.clone(),
            clock: Arc::clone(&parts.clock),
            leases: PeerLeases::new(parts, detection_time),
            read_leases: ReadLeases::new(parts, detection_time),
            held_back_slots: HeldBackSlots::new(parts, router, failovers),
            barriers: Vec::new(),
        }
    }

    pub(crate) fn leases(&mut self) -> &mut PeerLeases {
        &mut self.leases
    }

    /// See [`PeerLeases::routine_calls_in_flight`].
    pub(crate) fn routine_calls_in_flight(&self) -> usize {
        self.leases.routine_calls_in_flight(self.clock.now())
    }

    /// Grants a lease to a live node, and returns the reply to its request.
    pub(crate) fn grant_lease(
        &mut self,
        node: NodeId,
        LeaseRequest { call, duration_ms, wants_reads }: LeaseRequest,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> ControlReply {
        let until = self.leases.grant(node, Duration::from_millis(duration_ms.into()), now, out);
        // No read leases during a takeover: the previous primary may still be running, and could let the node
        // mirror items that this node would not know to invalidate.
        let may_read = wants_reads && self.held_back_slots.is_idle() && self.router.executes(node);
        if may_read && self.read_leases.grant(node, until) {
            ControlReply::GrantReadLease(call)
        } else {
            ControlReply::Accept(call)
        }
    }

    /// Ends all leases of a node that has exited or is fenced.
    pub(crate) fn end_leases_of(&mut self, node: NodeId) {
        self.leases.end_leases_of(node);
        self.read_leases.end(node);
    }

    /// Ends expired read leases, and revokes those that block a write or a takeover.
    ///
    /// Only the failed primary knew which nodes mirror its items, so a takeover revokes all of them.
    pub(crate) fn advance_read_leases(&mut self, now: Timestamp, out: &mut EffectQueue) {
        self.read_leases.advance(now, out);
        self.read_leases.end_lapsed_mirror_leases(&self.peers, now);
        if !self.held_back_slots.is_idle() {
            self.read_leases.revoke_all(now, out);
        }
    }

    /// Whether requests are waiting for read leases to end.
    pub(crate) fn awaits_read_leases(&self) -> bool {
        !(self.read_leases.is_idle()
            && (self.held_back_slots.is_idle() || self.read_leases.is_empty()))
    }

    /// Holds back the slots that this node inherits from failed nodes.
    ///
    /// Call it before the view changes, or a worker could see itself as their primary and execute at once.
    pub(crate) fn hold_back_slots_of_failed(&mut self, changes: &[MemberChange]) {
        // A node that returns may have restarted before its failure was noticed.
        let has_ended = |change: &&MemberChange| {
            matches!(change.what, MemberChangeKind::Down | MemberChangeKind::Returned)
        };
        self.held_back_slots
            .hold_back_slots_of(changes.iter().filter(has_ended).map(|change| change.node));
    }

    /// Holds back slots that this node takes over from nodes which may still execute.
    pub(crate) fn hold_back(&mut self, slots: &[u32]) {
        self.held_back_slots.hold_back(slots);
    }

    /// Decides whether a takeover has to wait for a member's leases. Call it before the view changes, because it
    /// needs to know whether the member has been executing.
    pub(crate) fn handle_member_change(&mut self, change: &MemberChange, cluster: &ClusterState) {
        let node = change.node;
        match change.what {
            MemberChangeKind::Down => {
                // A node that leaves stops executing first, so its leases do not matter. Neither do those of a node
                // that never executed. But while this node is joining, it cannot rely on the latter, because its
                // previous generation may have granted a lease.
                let never_executed =
                    cluster.info().state != NodeState::Joining && !self.router.executes(node);
                if change.cause == Cause::Itself || never_executed {
                    self.leases.forget_peer(node);
                    self.read_leases.end(node);
                } else {
                    self.leases.handle_peer_down(node, self.clock.now());
                }
            }
            // The node may have restarted before its failure was noticed.
            MemberChangeKind::Returned | MemberChangeKind::Discovered => {
                self.leases.forget_peer(node);
            }
            // The node no longer executes: it stalled, or has stepped down.
            MemberChangeKind::InfoChanged if cluster.membership().is_joining(node) => {
                self.held_back_slots.hold_back_slots_of([node]);
                self.read_leases.end(node);
            }
            _ => {}
        }
    }

    /// Ends the calls to a node that is down, and starts a barrier for the work that may still involve it.
    ///
    /// Call it after the view has changed, so that a request whose call fails here is routed by the new view.
    pub(crate) fn end_calls_to(&mut self, node: NodeId) {
        self.peers.handle_declared_down(node);
        self.barriers.push(self.work.barrier(Some(node)));
    }

    /// Releases the held-back slots once nothing blocks the takeover. Returns whether anti-entropy should compare the
    /// remaining copies.
    pub(crate) fn advance(&mut self, rings: Option<&RingState>) -> bool {
        self.barriers.retain_mut(|barrier| !barrier.is_finished());
        // Read leases are normal at other times, so they only count while slots are held back.
        let has_readers = !self.held_back_slots.is_idle() && !self.read_leases.is_empty();
        if has_readers || !self.barriers.is_empty() || !self.down_lease_holders(rings).is_empty() {
            return false;
        }
        self.held_back_slots.release_slots();
        self.held_back_slots.take_needs_anti_entropy()
    }

    /// The ring's nodes that are down, and whose leases have yet to expire. If there is no ring, all down nodes
    /// count, because any of them may have been a primary.
    pub(crate) fn down_lease_holders(&self, rings: Option<&RingState>) -> Vec<NodeId> {
        let is_member = |&node: &NodeId| rings.is_none_or(|rings| rings.is_on_either_ring(node));
        self.leases.down_lease_holders(self.clock.now()).filter(is_member).collect()
    }

    /// Whether every failover is complete: no down node of the ring can still execute, and no slot is held back.
    pub(crate) fn is_complete(&self, rings: Option<&RingState>) -> bool {
        self.down_lease_holders(rings).is_empty()
            && self.barriers.is_empty()
            && self.held_back_slots.is_idle()
    }
}
