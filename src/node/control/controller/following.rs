//! Applies the rings that the coordinator sends: when this node may switch to a ring, and when it
//! has finished the work of a phase.

use super::effects::ControlEffect;
use super::lifecycle::LifecycleInput;
use super::purging::Receivers;
use super::ring_follower::{BackgroundBuild, PendingPhase, WaitingCoordinator};
use super::state::Controller;
use super::transmit::ControlReply;
use crate::peers::barrier::Barrier;
use crate::peers::overview::InfoVersion;
use ringcached_cluster::{
    BuiltRings, FollowerInput, Member, NodeState, PendingStep, PhaseCondition, RingAnswer,
    RingBuild, RingPhase, RingState,
};
use ringcached_ring::{Node, NodeId, RingError};
use ringcached_transport::peers::Link;
use std::sync::Arc;
use std::time::Duration;

/// How long a coordinator's call stays open before it is answered with "not yet". A call that stays
/// open longer would count as unanswered.
const ANSWER_WAIT: Duration = Duration::from_millis(15);

impl Controller {
    /// Handles a ring that another node sent.
    pub(crate) fn handle_phase(&mut self, link: &Arc<Link>, call: Option<u32>, theirs: RingState) {
        let coordinator = self.current_coordinator();
        let follower = &mut self.ring;
        let pending = follower.pending.as_ref().map(|pending| &pending.rings);
        let Some(call) = call else {
            // A ring without a call corrects a coordinator that is behind.
            return self.handle_newer_ring(&theirs);
        };
        let node = link.node();
        let answer = RingAnswer::to(&theirs, follower.rings(), pending, coordinator);
        if answer == RingAnswer::Refuse {
            let rings =
                pending.or(follower.rings()).map(ringcached_wire::encode_rings).unwrap_or_default();
            self.effects.reply(link, ControlReply::Refuse(call));
            return self.effects.reply(link, ControlReply::NewerRing(rings));
        }
        follower.may_be_outdated = false;
        let version = theirs.version();
        let asked_at = self.shared.now();
        let waiting =
            WaitingCoordinator { link: Arc::clone(link), call: Some(call), version, asked_at };
        follower.waiting_coordinators.insert(node, waiting);
        match answer {
            RingAnswer::Follow { has_missed_phases } => {
                follower.set_pending(theirs, has_missed_phases);
            }
            _ => follower.set_coordinator(theirs.coordinator_epoch, theirs.coordinator),
        }
    }

    /// Applies the ring that was received, as soon as no primary executes by the previous one.
    pub(super) fn advance_ring_follower(&mut self) -> Result<(), RingError> {
        self.apply_pending_phase()?;
        let cluster = &self.cluster;
        self.ring.barrier.take_if(|barrier| barrier.is_over(cluster));
        self.advance_purge();
        self.answer_coordinators();
        self.send_messages();
        Ok(())
    }

    fn apply_pending_phase(&mut self) -> Result<(), RingError> {
        let Some(pending) = &self.ring.pending else { return Ok(()) };
        let step = self
            .follower_input(&pending.rings)
            .next_step(&pending.rings, pending.has_missed_phases);
        match step {
            PendingStep::StepDown => return self.transition(LifecycleInput::StepDown),
            PendingStep::Discard => {
                self.ring.pending = None;
                return Ok(());
            }
            PendingStep::Wait | PendingStep::Apply => self.build_pending_ring(),
        }
        let may_apply = step == PendingStep::Apply;
        let pending = self.ring.pending.take_if(|pending| may_apply && pending.built.is_some());
        let Some(PendingPhase { rings, has_missed_phases, built: Some(built) }) = pending else {
            return Ok(());
        };
        self.apply_phase(&rings, built)?;
        if has_missed_phases {
            // Other nodes now own the slots that were written here since.
            self.sync_all_peers();
            self.purge(Receivers::All);
        }
        Ok(())
    }

    /// Builds the tables of the next ring: small ones here, large ones on another thread.
    fn build_pending_ring(&mut self) {
        let follower = &mut self.ring;
        let Some(pending) = follower.pending.as_mut().filter(|it| it.built.is_none()) else {
            return;
        };
        let known = follower.applied.as_ref().or(follower.alone.as_ref());
        let new_build = || RingBuild {
            me: self.info.node,
            layout: self.config.layout,
            known: known.cloned(),
            rings: pending.rings.clone(),
        };
        // Requests wait during a hand-over, so the next ring is built right here.
        let hands_over =
            follower.applied.as_ref().is_some_and(|it| it.rings().phase.moves_primaries());
        if hands_over || RingBuild::is_quick(known, &pending.rings) {
            pending.built = Some(new_build().build());
        } else if matches!(follower.build, BackgroundBuild::Idle) {
            follower.build = BackgroundBuild::Waits(new_build().into());
        }
    }

    /// Takes the next ring whose tables another thread should build.
    pub fn poll_ring_build(&mut self) -> Option<RingBuild> {
        self.ring.build.take()
    }

    /// Handles the built tables of a ring.
    ///
    /// # Errors
    /// See [`Controller::handle_event`].
    pub fn handle_built_rings(&mut self, built: BuiltRings) -> Result<(), RingError> {
        let follower = &mut self.ring;
        follower.build = BackgroundBuild::Idle;
        // If another ring has arrived since, its tables are built next.
        if let Some(pending) = &mut follower.pending
            && pending.rings.is_equivalent(&built.rings)
        {
            pending.built = Some(built);
        }
        self.advance_ring_follower()
    }

    /// What this node knows when it decides whether to apply a ring.
    fn follower_input(&self, rings: &RingState) -> FollowerInput<'_> {
        FollowerInput {
            me: &self.info,
            members: &self.members,
            applied: self.ring.rings(),
            is_cluster_known: self.ring.applied.is_some() || self.is_cluster_known(),
            has_recovered: self.has_recovered(rings),
        }
    }

    /// Whether no node of a ring that is down can still execute, and its slots are taken over.
    fn has_recovered(&self, rings: &RingState) -> bool {
        self.may_take_over(Some(rings))
            && self.failure_barriers.is_empty()
            && self.failover.is_idle()
    }

    /// Whether all leases of the ring's down nodes have expired. Without a ring, any down node may
    /// have been a primary.
    pub(super) fn may_take_over(&self, rings: Option<&RingState>) -> bool {
        let is_member = |node| rings.is_none_or(|rings| rings.has(node));
        self.leases.may_take_over(self.shared.now(), is_member)
    }

    fn apply_phase(&mut self, rings: &RingState, built: BuiltRings) -> Result<(), RingError> {
        let fingerprint_before = self.ring.fingerprint();
        // Another coordinator may have sent the same ring since.
        let applied = built.applied?.with_coordinator(rings.coordinator_epoch, rings.coordinator);
        self.ring.is_refused = built.transfers.is_err();
        let transfers = built.transfers.unwrap_or_else(|flaw| {
            self.effects.push(ControlEffect::LogRefusedPlan(rings.ring_epoch, flaw));
            Vec::new()
        });
        let me = self.info.node;
        let phase = rings.phase;
        self.effects.push(ControlEffect::LogRingPhase(phase, rings.ring_epoch));
        self.ring.applied = Some(applied);
        self.ring.alone = None;
        self.reset_phase_progress();
        self.transition(LifecycleInput::PhaseApplied { phase, is_owner: self.owns(me) })?;
        self.publish()?;
        self.note_serving();
        if let Some(witnesses) = &mut self.witnesses
            && fingerprint_before == 0
            && !self.router.has_executor()
        {
            witnesses.note_cold_start();
        }
        self.check_witnesses();
        self.ring.barrier = Some(Barrier::begin(&self.cluster, None));
        self.ring.applied_at = self.shared.now();
        if matches!(phase, RingPhase::Settled | RingPhase::Write | RingPhase::Fill) {
            self.ring.receivers.clear();
        }
        if phase == RingPhase::Settled {
            self.forget_marks();
        }
        let fallback = match phase {
            RingPhase::Fill => {
                self.forget_lost_writes();
                self.fallback_transfers()
            }
            _ => Vec::new(),
        };
        for (node, slots) in transfers.into_iter().chain(fallback) {
            self.ring.receivers.insert(node);
            self.sync.schedule_sync(node, slots);
        }
        if fingerprint_before != self.ring.fingerprint() {
            // A node that catches up owns other slots now, so its sync starts again.
            for node in self.live_others() {
                if self.is_joining(node) && self.owns(node) {
                    self.sync_peer(node);
                }
            }
        }
        if fingerprint_before == 0 && self.router.has_items() {
            // This node joined with data that the other owners may lack.
            self.sync_all_peers();
        }
        if phase == RingPhase::Settled && fingerprint_before != 0 {
            self.purge(Receivers::Live);
        }
        Ok(())
    }

    /// Drops the stale marks of nodes that are neither members nor owners any more.
    fn forget_marks(&self) {
        let Some(rings) = self.ring.rings() else { return };
        for node in self.cluster.stale.lacking().into_keys() {
            if !rings.has(node) && self.members.find(node).is_none() {
                self.cluster.stale.forget(node);
            }
        }
    }

    /// Whether requests wait for a ring change: some slots have no primary, or not all nodes know
    /// the new one yet. After the hand-over limit this is false, because faster ticks would not
    /// help.
    pub(super) fn is_handing_over(&self) -> bool {
        let follower = &self.ring;
        let pending = follower.pending.as_ref().map(|pending| &pending.rings);
        let mut rings = follower.rings().into_iter().chain(pending);
        rings.any(|rings| rings.phase.moves_primaries())
            && self.shared.now() < follower.applied_at + self.hand_over_limit()
    }

    /// Whether a node owns slots on the ring that is read.
    pub(super) fn owns(&self, node: NodeId) -> bool {
        self.ring.rings().is_some_and(|rings| rings.is_on_read_ring(node))
    }

    /// Whether this node has finished the work of the present phase.
    pub(super) fn has_finished_phase(&self) -> bool {
        let follower = &self.ring;
        let Some(rings) = follower.rings() else { return false };
        if follower.pending.is_some() || follower.barrier.is_some() {
            return false;
        }
        rings.phase.conditions().iter().all(|condition| match condition {
            PhaseCondition::Purged => self.purging.is_idle(),
            PhaseCondition::ParticipantsLive => {
                rings.are_participants_live(&self.info, &self.members)
            }
            PhaseCondition::AllServingKnown => {
                rings.includes_all_serving(self.info.node, &self.members)
            }
            PhaseCondition::Recovered => self.has_recovered(rings),
            PhaseCondition::Transferred => !follower.is_refused && self.has_transferred(),
            PhaseCondition::CanExecute => self.can_execute_phase(rings),
            PhaseCondition::Announced => {
                !rings.is_new_owner(self.info.node) || self.info.state != NodeState::Joining
            }
        })
    }

    /// Whether all nodes have received the slots that this node must transfer, or refuse them.
    fn has_transferred(&self) -> bool {
        // A node that was an owner before may become the primary of more slots, so it must not be
        // stale either.
        let lacks = |node: &Node| {
            self.members.find(node.id).is_some_and(Member::is_live)
                && self.cluster.stale.has_missed(node.id)
        };
        self.ring.receivers.iter().all(|&node| self.cluster.stale.is_synced(node))
            && !self.ring.rings().is_some_and(|rings| rings.new.iter().any(lacks))
    }

    /// Whether this node could execute for its new slots at once. All others must be linked, and
    /// every present or future primary must have granted it a lease.
    fn can_execute_phase(&self, rings: &RingState) -> bool {
        let me = self.info.node;
        let now = self.shared.now();
        let mut others = rings.participants.iter().filter(|participant| participant.node != me);
        if rings.is_new_owner(me) {
            return others.all(|participant| self.cluster.is_linked(participant.node))
                && self.cluster.leases.holds_for_all(now)
                && !self.has_unknown_owners();
        }
        others.all(|it| rings.had(it.node) || self.cluster.leases.holds_from(it.node, now))
    }

    fn answer_coordinators(&mut self) {
        if self.ring.waiting_coordinators.is_empty() {
            return;
        }
        let mine = self.ring.rings().map(RingState::version);
        let now = self.shared.now();
        let is_finished = self.has_finished_phase();
        self.ring.waiting_coordinators.retain(|_, waiting| {
            let is_current = Some(waiting.version) == mine;
            if !is_finished && (waiting.call.is_some() && now < waiting.asked_at + ANSWER_WAIT) {
                return true;
            }
            let is_answered = waiting.call.is_none();
            // The second message, after the work is done, makes the coordinator ask again at once.
            if is_current && is_finished == is_answered {
                self.effects.reply(&waiting.link, ControlReply::PhaseApplied(waiting.version));
            }
            if let Some(call) = waiting.call.take() {
                let answer = if is_current && is_finished {
                    ControlReply::Accept(call)
                } else {
                    ControlReply::Refuse(call)
                };
                self.effects.reply(&waiting.link, answer);
            }
            is_current && !is_finished
        });
    }

    /// The version of a node's latest info. The message that a sync is done carries it, so that the
    /// peer knows which announce it answers.
    pub(super) fn info_version(&self, node: NodeId) -> InfoVersion {
        self.members.current_info(node).map(InfoVersion::of).unwrap_or_default()
    }
}
