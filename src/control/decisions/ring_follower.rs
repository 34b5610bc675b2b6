//! Applies the ring phases that the coordinator sends, and acknowledges them. The rules are in the `follower`
//! module of the cluster crate.
//!
//! The coordinator takes an acknowledgement as proof that this node no longer acts on the previous phase. Suppose
//! that a slot moves from A to B, and that A acknowledged `hand_over` on receipt. One of its workers could still be
//! executing a write when B starts in `commit`. So each phase goes through these steps:
//!
//! 1. `handle_phase` accepts the ring, and keeps it as pending.
//! 2. `take_phase_if_ready` plans its transfers, on another thread if that takes long, and returns the phase once it
//!    is safe to apply. The reconciler then publishes the new view.
//! 3. `begin_phase` starts a barrier for the batches and copies that began under the previous view.
//! 4. `advance` acknowledges the phase once the barrier has ended and the phase's conditions are met. Until then,
//!    it answers "not yet".
//!
//! The coordinator's own node takes the same steps for the phases that it starts.

use crate::change::{Change, NextPhase};
use crate::cluster_state::ClusterState;
use crate::cluster_state::lifecycle::LifecycleInput;
use crate::effects::{ControlEffect, EffectQueue};
use crate::state::ControlState;
use crate::timing::{APPLIED_HAND_OVER_TIMEOUT, BRIEF_PAUSE, PHASE_POLL_PERIOD};
use crate::transmit::ControlReply;
use ringcached_calls::Peers;
use ringcached_cluster::{
    AppliedRings, FollowerInput, FormerRing, NodeInfo, NodeState, PendingStep, PhaseCondition,
    PlannedPhase, RingAnswer, RingBuild, RingPhase, RingState, RingVersion,
};
use ringcached_links::Link;
use ringcached_protocol::item::Timestamp;
use ringcached_replication::{Authority, Barrier, ReplicationParts, WorkInFlight};
use ringcached_ring::{NodeId, Ring};
use ringcached_telemetry::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

/// Tracks the ring phase that this node will apply next, and the remaining work of the current one.
pub(crate) struct RingFollower {
    /// This node's permission to execute requests, including its leases.
    authority: Arc<Authority>,
    work: WorkInFlight,
    peers: Arc<Peers>,
    clock: Arc<Clock>,
    /// The last ring that this node was on, so that it can ask for the same slots when it returns.
    former_ring: Option<FormerRing>,
    /// The version of the last phase in reply to which `former_ring` was sent to the coordinator.
    former_ring_sent_for: Option<RingVersion>,
    pending_phase: Option<PendingPhase>,
    /// The last phase that was pending. A slow node may receive phases that it never applies.
    last_received_phase: Option<RingState>,
    /// Whether any ring received since the applied one did not [continue](RingState::continues) its ring change.
    is_change_interrupted: bool,
    ring_trust: RingTrust,
    background_build: BackgroundBuild,
    /// Coordinators that wait for the message that this node has finished a phase.
    waiting_coordinators: BTreeMap<NodeId, WaitingCoordinator>,
    /// When this node applied its ring.
    applied_at: Timestamp,
    /// Waits for the work that began under the previous ring.
    barrier: Option<Barrier>,
}

/// Whether this node's ring is known to be the cluster's current one.
#[derive(Debug, PartialEq, Eq)]
enum RingTrust {
    Current,
    /// Other nodes carried on without this one during a partition, and may have a newer ring.
    Unconfirmed {
        /// The coordinators that have sent a ring since the partition. Only a serving coordinator confirms the ring,
        /// because any other may have been on this node's side of the partition.
        coordinators_heard: BTreeSet<NodeId>,
    },
}

/// A phase that this node has received, and applies as soon as that is safe.
#[derive(Debug)]
struct PendingPhase {
    rings: RingState,
    /// Whether this node has missed phases before this one. If so, it has to rejoin before it executes requests.
    has_missed_phases: bool,
    /// The phase with its transfers, once they are planned.
    plan: Option<PlannedPhase>,
}

/// Plans the transfers of the next phase on another thread, one phase at a time.
enum BackgroundBuild {
    /// Nothing to build.
    Idle,
    /// The planning has not been handed to a thread yet.
    Queued(Box<RingBuild>),
    /// Another thread is planning the phase.
    Running,
}

/// A coordinator that waits for this node to finish a phase.
#[derive(Debug)]
struct WaitingCoordinator {
    link: Arc<Link>,
    /// The call to answer. None after this node has answered "not yet".
    call: Option<u32>,
    version: RingVersion,
    received_at: Timestamp,
}

impl RingFollower {
    pub(crate) fn new(parts: &ReplicationParts, saved: Option<Ring>) -> Self {
        Self {
            authority: Arc::clone(&parts.authority),
            work: parts.work.clone(),
            peers: Arc::clone(&parts.peers),
            clock: Arc::clone(&parts.clock),
            former_ring: saved.map(FormerRing::from_warm_file),
            former_ring_sent_for: None,
            pending_phase: None,
            last_received_phase: None,
            is_change_interrupted: false,
            ring_trust: RingTrust::Current,
            background_build: BackgroundBuild::Idle,
            waiting_coordinators: BTreeMap::new(),
            applied_at: Timestamp::default(),
            barrier: None,
        }
    }

    /// Whether this node has applied the last ring that it received.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.pending_phase.is_none()
    }

    /// Whether no ring change and no work for one is under way.
    pub(crate) fn is_idle(&self, cluster: &ClusterState) -> bool {
        cluster.rings().is_none_or(|rings| rings.phase == RingPhase::Settled)
            && self.pending_phase.is_none()
            && self.waiting_coordinators.is_empty()
            && self.barrier.is_none()
    }

    pub(crate) fn applied_at(&self) -> Timestamp {
        self.applied_at
    }

    pub(crate) fn may_be_outdated(&self) -> bool {
        self.ring_trust != RingTrust::Current
    }

    /// Records that other nodes may have a newer ring, until a serving coordinator sends one.
    pub(crate) fn mark_ring_unconfirmed(&mut self) {
        self.ring_trust = RingTrust::Unconfirmed { coordinators_heard: BTreeSet::new() };
    }

    /// The ring whose slots this node would ask for if it had to return.
    pub(crate) fn former_ring(&self) -> Option<&Ring> {
        self.former_ring.as_ref().map(FormerRing::ring)
    }

    /// The rings that this node already has, so that a coordinator only needs to send their fingerprints.
    pub(crate) fn known_rings<'a>(&'a self, cluster: &'a ClusterState) -> Vec<&'a Ring> {
        let phases = self.last_received_phase.iter().chain(cluster.rings());
        phases.flat_map(|rings| [&rings.old, &rings.new]).collect()
    }

    /// Stores a ring as pending, to be applied as soon as that is safe.
    pub(crate) fn queue_phase(&mut self, rings: RingState) {
        let before = self.last_received_phase.replace(rings.clone());
        self.is_change_interrupted |= before.is_none_or(|before| !rings.continues(&before));
        // Keep the flag, because the phases were missed even if a newer ring replaces the pending one.
        let has_missed_phases =
            self.pending_phase.as_ref().is_some_and(|pending| pending.has_missed_phases);
        let plan = self.pending_phase.take().and_then(|pending| pending.plan);
        let plan = plan.filter(|plan| plan.applied.rings().is_equivalent(&rings));
        self.pending_phase = Some(PendingPhase { rings, has_missed_phases, plan });
    }

    /// Records that this node has missed phases before the ring that it is about to apply.
    pub(crate) fn mark_phases_missed(&mut self) {
        if let Some(pending) = &mut self.pending_phase {
            pending.has_missed_phases = true;
        }
    }

    /// Handles a coordinator's request to apply the phase `theirs`.
    pub(crate) fn handle_phase(
        &mut self,
        link: &Arc<Link>,
        call: u32,
        theirs: RingState,
        cluster: &ClusterState,
        out: &mut EffectQueue,
    ) -> Option<Change> {
        let pending = self.pending_phase.as_ref().map(|pending| &pending.rings);
        let answer = RingAnswer::decide(&theirs, cluster.rings(), pending, cluster.coordinator());
        if answer == RingAnswer::Refuse {
            let rings =
                pending.or(cluster.rings()).map(|rings| ringcached_wire::encode_rings(rings, &[]));
            out.reply(link, ControlReply::Refuse(call));
            out.reply(link, ControlReply::NewerRing(rings.unwrap_or_default()));
            return None;
        }
        if let RingTrust::Unconfirmed { coordinators_heard } = &mut self.ring_trust {
            coordinators_heard.insert(link.node());
        }
        let version = theirs.version();
        // Send the former ring first. As soon as the coordinator has the answer, it may add this node to the ring,
        // and has to know which slots to give back to it.
        if let Some(former) = &self.former_ring
            && cluster.may_have_unique_items()
            && !theirs.is_on_either_ring(cluster.me())
            && cluster.info().state != NodeState::Leaving
            && self.former_ring_sent_for.replace(version) != Some(version)
        {
            out.reply(link, ControlReply::FormerRing(former.ring().to_bytes()));
        }
        let received_at = self.clock.now();
        let waiting =
            WaitingCoordinator { link: Arc::clone(link), call: Some(call), version, received_at };
        self.waiting_coordinators.insert(link.node(), waiting);
        let RingAnswer::Follow { has_missed_phases } = answer else {
            return Some(Change::SetCoordinator(theirs.ballot, theirs.coordinator));
        };
        self.queue_phase(theirs);
        if has_missed_phases {
            self.mark_phases_missed();
        }
        None
    }

    /// Plans the pending phase, and returns the change that applies it as soon as that is safe. Once the change has
    /// been applied, call [`RingFollower::begin_phase`].
    pub(crate) fn take_phase_if_ready(
        &mut self,
        state: ControlState<'_>,
        out: &mut EffectQueue,
    ) -> Option<Change> {
        let pending = self.pending_phase.as_ref()?;
        let cluster = state.cluster;
        let input = FollowerInput {
            me: cluster.info(),
            members: cluster.members(),
            applied: cluster.rings(),
            is_cluster_known: cluster.rings().is_some() || cluster.is_cluster_known(),
            has_recovered: state.takeover.is_complete(Some(&pending.rings)),
        };
        let step = input.next_step(&pending.rings, pending.has_missed_phases);
        match step {
            PendingStep::StepDown => return Some(Change::Lifecycle(LifecycleInput::StepDown)),
            PendingStep::Discard => self.pending_phase = None,
            PendingStep::Wait | PendingStep::Apply => self.plan_pending_phase(cluster),
        }
        let PendingPhase { rings, has_missed_phases, plan } = self
            .pending_phase
            .take_if(|pending| step == PendingStep::Apply && pending.plan.is_some())?;
        let PlannedPhase { applied, transfers } = plan?;
        out.push(ControlEffect::LogRingPhase(rings.phase, rings.revision));
        self.former_ring =
            FormerRing::after_applying(self.former_ring.take(), &rings, cluster.me());
        Some(Change::ApplyPhase(Box::new(NextPhase {
            // Another coordinator may have sent the same ring since.
            applied: applied.with_coordinator(rings.ballot, rings.coordinator),
            transfers,
            is_change_interrupted: mem::take(&mut self.is_change_interrupted),
            has_missed_phases,
        })))
    }

    /// Plans the transfers of the next phase, on another thread if that takes long.
    fn plan_pending_phase(&mut self, cluster: &ClusterState) {
        let Some(pending) = self.pending_phase.as_mut().filter(|pending| pending.plan.is_none())
        else {
            return;
        };
        let me = cluster.me();
        let applied = AppliedRings::reusing_plan(cluster.applied_rings(), pending.rings.clone());
        // Requests are blocked during a hand-over, so plan the next phase on this thread without delay.
        let hands_over = cluster.rings().is_some_and(|rings| rings.phase.moves_primaries());
        if hands_over || PlannedPhase::is_cheap_to_plan(&applied) {
            pending.plan = Some(PlannedPhase::new(me, applied));
        } else if matches!(self.background_build, BackgroundBuild::Idle) {
            self.background_build = BackgroundBuild::Queued(RingBuild::Plan { me, applied }.into());
        }
    }

    /// Takes the next phase that another thread should plan.
    pub(crate) fn poll_build(&mut self) -> Option<RingBuild> {
        match mem::replace(&mut self.background_build, BackgroundBuild::Running) {
            BackgroundBuild::Queued(build) => Some(*build),
            other => {
                self.background_build = other;
                None
            }
        }
    }

    pub(crate) fn handle_planned_phase(&mut self, plan: PlannedPhase) {
        self.background_build = BackgroundBuild::Idle;
        // If a different ring has arrived in the meantime, discard this plan. The new ring is planned next.
        if let Some(pending) = &mut self.pending_phase
            && pending.rings.is_equivalent(plan.applied.rings())
        {
            pending.plan = Some(plan);
        }
    }

    /// Begins to wait for the work that still uses the previous ring.
    pub(crate) fn begin_phase(&mut self) {
        self.barrier = Some(self.work.barrier(None));
        self.applied_at = self.clock.now();
    }

    pub(crate) fn check_barrier(&mut self) {
        self.barrier.take_if(Barrier::is_finished);
    }

    /// Reports this node's progress in the current phase to the coordinators.
    pub(crate) fn advance(&mut self, state: ControlState<'_>, out: &mut EffectQueue) {
        self.update_trust(state.cluster);
        self.answer_coordinators(state, out);
    }

    fn update_trust(&mut self, cluster: &ClusterState) {
        if let RingTrust::Unconfirmed { coordinators_heard } = &self.ring_trust
            && coordinators_heard.iter().any(|&sender| cluster.membership().can_execute(sender))
            && cluster.has_info_of_all_live_peers()
        {
            self.ring_trust = RingTrust::Current;
        }
    }

    fn answer_coordinators(&mut self, state: ControlState<'_>, out: &mut EffectQueue) {
        if self.waiting_coordinators.is_empty() {
            return;
        }
        let mine = state.cluster.rings().map(RingState::version);
        let now = self.clock.now();
        let is_finished = self.has_finished_phase(state);
        self.waiting_coordinators.retain(|_, waiting| {
            let is_current = Some(waiting.version) == mine;
            // Keep the call open briefly, so that a phase with little work takes just one round trip.
            if !is_finished
                && (waiting.call.is_some() && now < waiting.received_at + PHASE_POLL_PERIOD)
            {
                return true;
            }
            let is_answered = waiting.call.is_none();
            // `PhaseApplied` is sent twice for a slow phase: along with the refusal that means "not yet", and again
            // when the work is done. The second message makes the coordinator repeat its call at once.
            if is_current && is_finished == is_answered {
                out.reply(&waiting.link, ControlReply::PhaseApplied(waiting.version));
            }
            if let Some(call) = waiting.call.take() {
                let answer = if is_current && is_finished {
                    ControlReply::Accept(call)
                } else {
                    ControlReply::Refuse(call)
                };
                out.reply(&waiting.link, answer);
            }
            is_current && !is_finished
        });
    }

    /// Whether this node has finished the work of the present phase.
    pub(crate) fn has_finished_phase(&self, state: ControlState<'_>) -> bool {
        let cluster = state.cluster;
        let Some(rings) = cluster.rings() else { return false };
        if self.pending_phase.is_some() || self.barrier.is_some() {
            return false;
        }
        rings.phase.conditions().iter().all(|condition| match condition {
            PhaseCondition::UnownedItemsPurged => state.recovery.is_purged(),
            PhaseCondition::ParticipantsLive => {
                rings.are_participants_live(cluster.info(), cluster.members())
            }
            PhaseCondition::IncludesAllServingNodes => {
                rings.includes_all_serving(cluster.me(), cluster.members())
            }
            PhaseCondition::FailoverComplete => state.takeover.is_complete(Some(rings)),
            PhaseCondition::TransfersComplete => state.transfers.are_done(rings, cluster),
            PhaseCondition::CanExecute => {
                self.can_execute_phase(rings, cluster)
                    && (!rings.is_on_either_ring(cluster.me())
                        || state.recovery.has_applied_journals()
                            && state.recovery.is_epoch_announced())
            }
            PhaseCondition::ReadinessAnnounced => {
                !rings.is_new_owner(cluster.me()) || cluster.info().state != NodeState::Joining
            }
        })
    }

    /// Whether this node has the links and leases to execute in its new slots at once.
    ///
    /// This is checked in `fill`, so that requests don't have to wait for them after the hand-over. A new owner
    /// needs links to all participants and leases from all nodes that execute. Any other node needs leases from the
    /// new owners.
    fn can_execute_phase(&self, rings: &RingState, cluster: &ClusterState) -> bool {
        let me = cluster.me();
        let now = self.clock.now();
        let leases = self.authority.leases();
        let mut others = rings.participants.iter().filter(|participant| participant.node != me);
        if rings.is_new_owner(me) {
            return others.all(|participant| cluster.is_linked(participant.node))
                && leases.holds_from_all(now)
                && cluster.unknown_owners().is_empty();
        }
        others.all(|other| rings.is_on_old_ring(other.node) || leases.holds_from(other.node, now))
    }

    /// Whether a ring change is blocking requests, because some slots have no primary, or not all nodes know the new
    /// primary yet. False once the phase should have ended, because faster ticks would no longer help.
    pub(crate) fn is_handing_over(&self, cluster: &ClusterState) -> bool {
        let pending = self.pending_phase.as_ref().map(|pending| &pending.rings);
        let mut rings = cluster.rings().into_iter().chain(pending);
        let timeout = || self.hand_over_timeout(cluster).max(APPLIED_HAND_OVER_TIMEOUT);
        rings.any(|rings| rings.phase.moves_primaries())
            && self.clock.now() < self.applied_at + timeout()
    }

    /// The timeout of `hand_over`: how long moving slots may have no primary before the old owners resume. It grows
    /// with the latency to the farthest node, because messages take most of the time.
    pub(crate) fn hand_over_timeout(&self, cluster: &ClusterState) -> Duration {
        let hedge_after_ms = |info: &NodeInfo| self.peers.hedge_after_ms(info.node);
        let farthest_ms = cluster.membership().live_infos().map(hedge_after_ms).max();
        BRIEF_PAUSE.max(Duration::from_millis(2 * farthest_ms.unwrap_or_default()))
    }
}

impl fmt::Debug for RingFollower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingFollower")
            .field("pending", &self.pending_phase)
            .field("barrier", &self.barrier)
            .finish_non_exhaustive()
    }
}
