//! Decides who may execute a key. This is the only place that does, for this node's clients and
//! for other nodes alike.

pub(crate) mod barrier;
pub(crate) mod held_leases;
mod stall;

use crate::authority::held_leases::HeldLeases;
use crate::authority::stall::StallWatch;
use ringcached_cluster::{ClusterView, OnRing};
use ringcached_protocol::item::{Failure, Timestamp};
use ringcached_ring::NodeId;
use ringcached_sync::{SharedSlotSet, SlotSet};
use ringcached_wire::Role;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// What this node may do. The controller grants and withdraws it, and every thread asks.
#[derive(Debug)]
pub struct Authority {
    me: NodeId,
    leases: HeldLeases,
    /// When the lease from its watchers expires, in Unix milliseconds.
    watcher_lease_ms: AtomicU64,
    /// How often this node has rejoined after the others had taken it for down.
    rejoins: AtomicU64,
    stalls: StallWatch,
    /// Slots that this node has taken over from other primaries, and must not serve yet.
    held_back: SharedSlotSet,
    /// This node leaves or has stepped down, and executes nothing any more.
    stepped_down: AtomicBool,
    /// This node sees too few serving nodes, and refuses writes.
    lacks_write_quorum: AtomicBool,
}

/// The node that may execute any request for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Primary {
    /// This node, which has the leases that it needs.
    Me,
    /// Another node, according to the view.
    Other(NodeId),
    /// No node at the moment, because a lease has run out or has yet to.
    NoneYet,
    /// No node soon: all owners of the key are down.
    OwnersDown,
}

/// Whether requests may have waited through a long stall of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RequestAge {
    #[default]
    Fresh,
    /// Their clients may have given up, and written newer values elsewhere.
    MaybeOld,
}

impl Authority {
    pub(crate) fn new(me: NodeId, slots: u32) -> Self {
        Self {
            me,
            leases: HeldLeases::default(),
            watcher_lease_ms: AtomicU64::new(u64::MAX),
            rejoins: AtomicU64::new(0),
            stalls: StallWatch::default(),
            held_back: SharedSlotSet::new(slots),
            stepped_down: AtomicBool::new(false),
            lacks_write_quorum: AtomicBool::new(false),
        }
    }

    /// The primary of a key. The clock is only read if the view does not name another node.
    #[inline]
    pub fn primary(
        &self,
        view: &ClusterView,
        key: impl OnRing,
        now: impl Fn() -> Timestamp,
    ) -> Primary {
        match view.primary(key) {
            Some(node) if node != self.me => Primary::Other(node),
            // Another node may have become primary. This node has to find out before it executes.
            Some(_) if !self.has_lease(view, key, now()) => Primary::NoneYet,
            // The previous primary may still hold a lease.
            Some(_) if self.held_back.contains(view.slot(key.hash())) => Primary::NoneYet,
            Some(_) => Primary::Me,
            // Only a node that is in touch with the others would know if an owner were alive.
            None if self.stalls.has_ticked_lately(now())
                && view.executes(self.me)
                && view.are_all_owners_down(key) =>
            {
                Primary::OwnersDown
            }
            None => Primary::NoneYet,
        }
    }

    /// Whether the owners of a key acknowledge no write of it without telling this node. If so, an
    /// item that this node has as a replica, or mirrors, is as good as the primary's.
    #[inline]
    pub fn has_read_lease(&self, view: &ClusterView, key: impl OnRing, now: Timestamp) -> bool {
        let Some(owners) = view.steady_owners(key) else { return false };
        // Any of them may become the primary before this node hears of it.
        let executing = owners.iter().filter(|&owner| view.roster().executes(owner));
        let others = executing.map(|owner| view.node(owner)).filter(|&node| node != self.me);
        self.may_execute(now) && self.leases.covers_reads(others, now)
    }

    /// Whether this node has every acknowledged write of its keys, as far as it knows. After a stall
    /// it may have been declared down without having heard of it.
    pub fn is_up_to_date(&self, view: &ClusterView, now: Timestamp) -> bool {
        self.may_execute(now) && view.executes(self.me)
    }

    /// Whether this node executes any request that another node sends it in this role.
    ///
    /// The sender may not know yet that this node has restarted. After a network partition, old
    /// requests may arrive that the other side has executed already.
    pub(crate) fn accepts_call(
        &self,
        view: &ClusterView,
        from: NodeId,
        role: Role,
        now: Timestamp,
    ) -> bool {
        match role {
            Role::Primary if self.leases.is_in_minority() => view.roster().is_available(from),
            Role::Primary => !view.roster().is_unavailable(from),
            Role::HedgedRead | Role::ReplicaRead => self.is_up_to_date(view, now),
            Role::ValueSource => true,
        }
    }

    /// Why this node refuses all writes, if it does.
    #[inline]
    pub(crate) fn write_refusal(&self, age: RequestAge) -> Option<Failure> {
        if self.lacks_write_quorum.load(Ordering::Relaxed) {
            return Some(Failure::TooFewNodes);
        }
        (age == RequestAge::MaybeOld).then_some(Failure::Stalled)
    }

    /// Whether requests that are read now may have waited through a stall. Their worker was last
    /// found stuck at `stuck_at`.
    #[inline]
    pub(crate) fn age_of_requests(&self, stuck_at: Timestamp, now: Timestamp) -> RequestAge {
        if self.stalls.may_have_old_requests(&self.leases, stuck_at, now) {
            RequestAge::MaybeOld
        } else {
            RequestAge::Fresh
        }
    }

    /// The leases that other nodes have granted to this one.
    pub fn leases(&self) -> &HeldLeases {
        &self.leases
    }

    /// Shows that the control thread runs. A second without it counts as a stall.
    pub fn tick(&self, now: Timestamp) {
        self.stalls.tick(&self.leases, now);
    }

    /// Whether this node has not stalled since its last tick.
    pub fn has_ticked_lately(&self, now: Timestamp) -> bool {
        self.stalls.has_ticked_lately(now)
    }

    /// When this node last resumed after a stall. That is `now` if it has not ticked since.
    #[inline]
    pub fn resumed_at(&self, now: Timestamp) -> Timestamp {
        self.stalls.resumed_at(now)
    }

    /// Keeps this node from executing in slots whose previous primary may still hold a lease.
    pub fn hold_back(&self, slots: impl IntoIterator<Item = u32>) {
        self.held_back.add(slots);
    }

    /// Lets this node execute in all slots that were held back.
    pub fn release_held_back(&self) {
        self.held_back.clear();
    }

    /// The slots that are [held back](Self::hold_back).
    pub fn held_back(&self) -> SlotSet {
        self.held_back.snapshot()
    }

    /// Whether this node refuses writes, because it sees too few serving nodes.
    #[inline]
    pub fn lacks_write_quorum(&self) -> bool {
        self.lacks_write_quorum.load(Ordering::Relaxed)
    }

    /// Makes this node refuse writes, or accept them again. Returns whether it refused them before.
    pub fn set_lacks_write_quorum(&self, lacks: bool) -> bool {
        self.lacks_write_quorum.swap(lacks, Ordering::Relaxed)
    }

    /// Stops executing requests. Other nodes take over as soon as they learn of it.
    pub fn step_down(&self) {
        self.stepped_down.store(true, Ordering::SeqCst);
    }

    /// Allows execution again, for a node that only rejoins the cluster.
    pub fn resume(&self) {
        self.stepped_down.store(false, Ordering::SeqCst);
    }

    /// Sets until when no other node can have fenced this one.
    pub fn set_watcher_lease(&self, until: Timestamp) {
        self.watcher_lease_ms.store(until.unix_ms(), Ordering::Release);
    }

    /// Whether this node may answer from its own memory a request that has arrived by `now`.
    #[inline]
    pub fn may_execute(&self, now: Timestamp) -> bool {
        !self.may_be_fenced(now) && self.is_running(now)
    }

    /// Whether the lease from this node's watchers has expired.
    #[inline]
    pub fn may_be_fenced(&self, now: Timestamp) -> bool {
        now.unix_ms() >= self.watcher_lease_ms.load(Ordering::Acquire)
    }

    /// Refuses the writes that have waited through a stall in which this node was fenced. Without its lease, it
    /// has neither executed nor forwarded any of them since.
    pub fn refuse_old_requests(&self, now: Timestamp) {
        self.stalls.mark_replaced(now);
    }

    /// Call it before the others can hear that this node rejoins.
    pub fn count_rejoin(&self) {
        self.rejoins.fetch_add(1, Ordering::SeqCst);
    }

    /// How often this node has rejoined after the others had taken it for down.
    #[inline]
    pub fn rejoins(&self) -> u64 {
        self.rejoins.load(Ordering::SeqCst)
    }

    /// Whether this node has neither stalled nor stepped down.
    #[inline]
    pub fn is_running(&self, now: Timestamp) -> bool {
        self.is_in_service() && self.stalls.has_ticked_lately(now)
    }

    /// Whether this node has not stepped down.
    #[inline]
    pub fn is_in_service(&self) -> bool {
        !self.stepped_down.load(Ordering::SeqCst)
    }

    /// Whether no other node can have become primary of a key in place of this one.
    #[inline]
    fn has_lease(&self, view: &ClusterView, key: impl OnRing, now: Timestamp) -> bool {
        self.may_execute(now) && self.leases.holds(view, key.hash(), self.me, now)
    }
}
