//! Follows the rings that the coordinator sends: decides when this node may switch to a ring, and
//! when it has finished the work of a phase.

use crate::effects::{ControlEffect, EffectQueue};
use crate::knowledge::Knowledge;
use crate::knowledge::lifecycle::LifecycleInput;
use crate::reconciler::Reconciler;
use crate::transmit::ControlReply;
use ringcached_calls::Peers;
use ringcached_cluster::{
    AppliedRings, FollowerInput, FormerRing, NodeInfo, NodeState, PendingStep, PhaseCondition,
    PlanFlaw, PlannedPhase, RingAnswer, RingBuild, RingPhase, RingState, RingVersion,
};
use ringcached_links::Link;
use ringcached_protocol::item::Timestamp;
use ringcached_replication::{Authority, Barrier, Repairs, WorkInFlight};
use ringcached_ring::{Node, NodeId, Ring, RingError};
use ringcached_telemetry::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

/// Maximum milliseconds that slots have no primary during `hand_over`. That is four round trips
/// between nodes 12 ms apart, and clients hardly notice it.
pub const HAND_OVER_MS: u64 = 50;

/// How long a coordinator's call stays open before it is answered with "not yet". A call that stays
/// open longer would count as unanswered.
const ANSWER_WAIT: Duration = Duration::from_millis(15);

/// The ring that this node will apply next, and its work for the one that it applies.
pub(crate) struct RingFollower {
    authority: Arc<Authority>,
    work: WorkInFlight,
    peers: Arc<Peers>,
    repairs: Arc<Repairs>,
    clock: Arc<Clock>,
    former: Option<FormerRing>,
    /// The phase whose coordinator has been sent the former ring.
    former_sent_in: Option<RingVersion>,
    pending: Option<PendingPhase>,
    /// The last ring that was pending. A slow node hears of phases that it never applies.
    last_heard: Option<RingState>,
    /// Some ring since the one that this node applies did not [continue](RingState::continues) its change.
    is_interrupted: bool,
    trust: RingTrust,
    build: BackgroundBuild,
    /// Coordinators that wait for the message that this node has finished a phase.
    waiting_coordinators: BTreeMap<NodeId, WaitingCoordinator>,
    /// When this node applied its ring.
    applied_at: Timestamp,
    /// Work that began by the previous ring.
    barrier: Option<Barrier>,
    /// The transfer plan of this change is invalid: nothing is transferred, and the change stops
    /// here.
    is_refused: bool,
    /// The nodes to which this one must transfer slots in this change.
    receivers: BTreeSet<NodeId>,
}

/// Whether the rest of the cluster may have another ring.
#[derive(Debug, PartialEq, Eq)]
enum RingTrust {
    Current,
    /// Others continued without this node during a partition.
    Unconfirmed {
        /// The coordinators that have sent a ring since. Those that don't serve may be from the same side.
        senders: BTreeSet<NodeId>,
    },
}

/// A ring that this node applies as soon as it may.
#[derive(Debug)]
struct PendingPhase {
    rings: RingState,
    /// This node missed phases in between. It has to join again before it executes.
    has_missed_phases: bool,
    /// The phase with its transfers, once they are planned.
    built: Option<PlannedPhase>,
}

/// A ring that this node must apply now.
pub(crate) struct ReadyPhase {
    rings: RingState,
    applied: AppliedRings,
    transfers: Result<Vec<(NodeId, Vec<u32>)>, PlanFlaw>,
    has_missed_phases: bool,
}

/// Plans the transfers of the next phase on another thread, one phase at a time.
enum BackgroundBuild {
    /// Nothing to build.
    Idle,
    /// A build that waits for a thread.
    Waits(Box<RingBuild>),
    /// A thread builds it.
    UnderWay,
}

#[derive(Debug)]
struct WaitingCoordinator {
    link: Arc<Link>,
    /// The call to answer. None after this node has answered "not yet".
    call: Option<u32>,
    version: RingVersion,
    asked_at: Timestamp,
}

impl RingFollower {
    pub(crate) fn new(
        authority: &Arc<Authority>,
        work: &WorkInFlight,
        peers: &Arc<Peers>,
        repairs: &Arc<Repairs>,
        clock: &Arc<Clock>,
        saved: Option<Ring>,
    ) -> Self {
        Self {
            authority: Arc::clone(authority),
            work: work.clone(),
            peers: Arc::clone(peers),
            repairs: Arc::clone(repairs),
            clock: Arc::clone(clock),
            former: saved.map(FormerRing::saved),
            former_sent_in: None,
            pending: None,
            last_heard: None,
            is_interrupted: false,
            trust: RingTrust::Current,
            build: BackgroundBuild::Idle,
            waiting_coordinators: BTreeMap::new(),
            applied_at: Timestamp::default(),
            barrier: None,
            is_refused: false,
            receivers: BTreeSet::new(),
        }
    }

    /// Whether this node has applied the last ring that it received.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.pending.is_none()
    }

    /// Whether no ring change and no work for one is under way.
    pub(crate) fn is_idle(&self, known: &Knowledge) -> bool {
        known.rings().is_none_or(|rings| rings.phase == RingPhase::Settled)
            && self.pending.is_none()
            && self.waiting_coordinators.is_empty()
            && self.barrier.is_none()
    }

    pub(crate) fn applied_at(&self) -> Timestamp {
        self.applied_at
    }

    pub(crate) fn may_be_outdated(&self) -> bool {
        self.trust != RingTrust::Current
    }

    /// Records that other nodes may have a newer ring, until a serving coordinator sends one.
    pub(crate) fn distrust_ring(&mut self) {
        self.trust = RingTrust::Unconfirmed { senders: BTreeSet::new() };
    }

    /// The ring whose slots this node would ask for if it had to return.
    pub(crate) fn former_ring(&self) -> Option<&Ring> {
        self.former.as_ref().map(FormerRing::ring)
    }

    /// The rings that a coordinator need only name.
    pub(crate) fn known_rings<'a>(&'a self, known: &'a Knowledge) -> Vec<&'a Ring> {
        let phases = self.last_heard.iter().chain(known.rings());
        phases.flat_map(|rings| [&rings.old, &rings.new]).collect()
    }

    /// Keeps a ring to apply as soon as that is safe.
    pub(crate) fn follow(&mut self, rings: RingState) {
        let before = self.last_heard.replace(rings.clone());
        self.is_interrupted |= before.is_none_or(|before| !rings.continues(&before));
        // A newer ring does not make up for the missed phases.
        let has_missed_phases =
            self.pending.as_ref().is_some_and(|pending| pending.has_missed_phases);
        let built = self.pending.take().and_then(|pending| pending.built);
        let built = built.filter(|built| built.applied.rings().is_equivalent(&rings));
        self.pending = Some(PendingPhase { rings, has_missed_phases, built });
    }

    /// Records that this node has missed phases before the ring that it is about to apply.
    pub(crate) fn mark_phases_missed(&mut self) {
        if let Some(pending) = &mut self.pending {
            pending.has_missed_phases = true;
        }
    }

    /// Handles a coordinator's call with a ring.
    pub(crate) fn handle_phase(
        &mut self,
        link: &Arc<Link>,
        call: u32,
        theirs: RingState,
        reconciler: &mut Reconciler,
        out: &mut EffectQueue,
    ) {
        let known = reconciler.known();
        let pending = self.pending.as_ref().map(|pending| &pending.rings);
        let answer = RingAnswer::to(&theirs, known.rings(), pending, known.coordinator());
        if answer == RingAnswer::Refuse {
            let rings =
                pending.or(known.rings()).map(|rings| ringcached_wire::encode_rings(rings, &[]));
            out.reply(link, ControlReply::Refuse(call));
            return out.reply(link, ControlReply::NewerRing(rings.unwrap_or_default()));
        }
        if let RingTrust::Unconfirmed { senders } = &mut self.trust {
            senders.insert(link.node());
        }
        let version = theirs.version();
        // The coordinator has this before the answer, after which it may add this node to the ring.
        if let Some(former) = &self.former
            && known.has_own_items()
            && !theirs.has(known.me())
            && known.info().state != NodeState::Leaving
            && self.former_sent_in.replace(version) != Some(version)
        {
            out.reply(link, ControlReply::FormerRing(former.ring().to_bytes()));
        }
        let asked_at = self.clock.now();
        let waiting =
            WaitingCoordinator { link: Arc::clone(link), call: Some(call), version, asked_at };
        self.waiting_coordinators.insert(link.node(), waiting);
        match answer {
            RingAnswer::Follow { has_missed_phases } => {
                self.follow(theirs);
                if has_missed_phases {
                    self.mark_phases_missed();
                }
            }
            _ => reconciler.set_coordinator(theirs.ballot, theirs.coordinator),
        }
    }

    /// Prepares the ring that was received, and returns it as soon as no primary executes by the
    /// previous one. The caller must pass it to [`RingFollower::apply`].
    pub(crate) fn poll_ready_phase(
        &mut self,
        reconciler: &mut Reconciler,
        out: &mut EffectQueue,
    ) -> Result<Option<ReadyPhase>, RingError> {
        let Some(pending) = &self.pending else { return Ok(None) };
        let known = reconciler.known();
        let input = FollowerInput {
            me: known.info(),
            members: known.members(),
            applied: known.rings(),
            is_cluster_known: known.rings().is_some() || known.is_cluster_known(),
            has_recovered: reconciler.takeover().has_recovered(Some(&pending.rings)),
        };
        let step = input.next_step(&pending.rings, pending.has_missed_phases);
        match step {
            PendingStep::StepDown => reconciler.transition(LifecycleInput::StepDown, out)?,
            PendingStep::Discard => self.pending = None,
            PendingStep::Wait | PendingStep::Apply => self.plan_pending_phase(known),
        }
        let pending =
            self.pending.take_if(|pending| step == PendingStep::Apply && pending.built.is_some());
        let Some(PendingPhase { rings, has_missed_phases, built: Some(built) }) = pending else {
            return Ok(None);
        };
        // Another coordinator may have sent the same ring since.
        let applied = built.applied.with_coordinator(rings.ballot, rings.coordinator);
        Ok(Some(ReadyPhase { rings, applied, transfers: built.transfers, has_missed_phases }))
    }

    /// Plans the transfers of the next phase, on another thread if that takes long.
    fn plan_pending_phase(&mut self, known: &Knowledge) {
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.built.is_none()) else {
            return;
        };
        let me = known.me();
        let applied = AppliedRings::after(known.applied(), pending.rings.clone());
        // Requests wait during a hand-over, so the next phase is planned right here.
        let hands_over = known.rings().is_some_and(|rings| rings.phase.moves_primaries());
        if hands_over || PlannedPhase::is_quick(&applied) {
            pending.built = Some(PlannedPhase::new(me, applied));
        } else if matches!(self.build, BackgroundBuild::Idle) {
            self.build = BackgroundBuild::Waits(RingBuild::Plan { me, applied }.into());
        }
    }

    /// Takes the next phase that another thread should plan.
    pub(crate) fn poll_build(&mut self) -> Option<RingBuild> {
        match mem::replace(&mut self.build, BackgroundBuild::UnderWay) {
            BackgroundBuild::Waits(build) => Some(*build),
            other => {
                self.build = other;
                None
            }
        }
    }

    pub(crate) fn handle_planned(&mut self, built: PlannedPhase) {
        self.build = BackgroundBuild::Idle;
        // If another ring has arrived since, that is planned next.
        if let Some(pending) = &mut self.pending
            && pending.rings.is_equivalent(built.applied.rings())
        {
            pending.built = Some(built);
        }
    }

    /// Switches to a ring, and begins the work of its phase.
    pub(crate) fn apply(
        &mut self,
        ReadyPhase { rings, applied, transfers, has_missed_phases }: ReadyPhase,
        reconciler: &mut Reconciler,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        let fingerprint_before = reconciler.known().ring_fingerprint();
        self.is_refused = transfers.is_err();
        let transfers = transfers.unwrap_or_else(|flaw| {
            out.push(ControlEffect::LogRefusedPlan(rings.revision, flaw));
            Vec::new()
        });
        let phase = rings.phase;
        out.push(ControlEffect::LogRingPhase(phase, rings.revision));
        if mem::take(&mut self.is_interrupted) || has_missed_phases {
            reconciler.forget_fill();
        }
        self.former = FormerRing::after(self.former.take(), &rings, reconciler.known().me());
        reconciler.apply_rings(applied, out)?;
        self.barrier = Some(self.work.barrier(None));
        self.applied_at = self.clock.now();
        if matches!(phase, RingPhase::Settled | RingPhase::Write | RingPhase::Fill) {
            self.receivers.clear();
        }
        self.receivers.extend(reconciler.start_phase_work(phase, transfers, fingerprint_before));
        if has_missed_phases {
            reconciler.make_up_for_missed_phases(fingerprint_before);
        }
        Ok(())
    }

    /// Continues the work of the present phase, and tells the coordinators how far it is.
    pub(crate) fn advance(&mut self, reconciler: &mut Reconciler, out: &mut EffectQueue) {
        self.barrier.take_if(Barrier::is_over);
        if reconciler.recovery().is_due() {
            reconciler.advance_epochs(out);
        }
        self.update_trust(reconciler.known());
        self.answer_coordinators(reconciler, out);
    }

    fn update_trust(&mut self, known: &Knowledge) {
        if let RingTrust::Unconfirmed { senders } = &self.trust
            && senders.iter().any(|&sender| known.membership().can_execute(sender))
            && known.has_info_of_all_live_peers()
        {
            self.trust = RingTrust::Current;
        }
    }

    fn answer_coordinators(&mut self, reconciler: &Reconciler, out: &mut EffectQueue) {
        if self.waiting_coordinators.is_empty() {
            return;
        }
        let mine = reconciler.known().rings().map(RingState::version);
        let now = self.clock.now();
        let is_finished = self.has_finished_phase(reconciler);
        self.waiting_coordinators.retain(|_, waiting| {
            let is_current = Some(waiting.version) == mine;
            if !is_finished && (waiting.call.is_some() && now < waiting.asked_at + ANSWER_WAIT) {
                return true;
            }
            let is_answered = waiting.call.is_none();
            // The second message, after the work is done, makes the coordinator ask again at once.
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
    pub(crate) fn has_finished_phase(&self, reconciler: &Reconciler) -> bool {
        let known = reconciler.known();
        let Some(rings) = known.rings() else { return false };
        if self.pending.is_some() || self.barrier.is_some() {
            return false;
        }
        rings.phase.conditions().iter().all(|condition| match condition {
            PhaseCondition::Purged => reconciler.is_purged(),
            PhaseCondition::ParticipantsLive => {
                rings.are_participants_live(known.info(), known.members())
            }
            PhaseCondition::AllServingKnown => {
                rings.includes_all_serving(known.me(), known.members())
            }
            PhaseCondition::Recovered => reconciler.takeover().has_recovered(Some(rings)),
            PhaseCondition::Transferred => !self.is_refused && self.has_transferred(rings, known),
            PhaseCondition::CanExecute => {
                self.can_execute_phase(rings, known)
                    && (!rings.has(known.me()) || reconciler.are_epochs_ready())
            }
            PhaseCondition::Announced => {
                !rings.is_new_owner(known.me()) || known.info().state != NodeState::Joining
            }
        })
    }

    /// Whether all nodes have received the slots that this node must transfer, or refuse them.
    fn has_transferred(&self, rings: &RingState, known: &Knowledge) -> bool {
        let stale = &self.repairs.stale;
        // A node that was an owner before may become the primary of more slots, so it must not be
        // stale either.
        let lacks = |node: &Node| known.membership().is_live(node.id) && stale.has_missed(node.id);
        self.receivers.iter().all(|&node| stale.is_synced(node))
            && !rings.new.nodes().iter().any(lacks)
    }

    /// Whether this node could execute for its new slots at once. All others must be linked, and
    /// every present or future primary must have granted it a lease.
    fn can_execute_phase(&self, rings: &RingState, known: &Knowledge) -> bool {
        let me = known.me();
        let now = self.clock.now();
        let leases = self.authority.leases();
        let mut others = rings.participants.iter().filter(|participant| participant.node != me);
        if rings.is_new_owner(me) {
            return others.all(|participant| known.is_linked(participant.node))
                && leases.holds_for_all(now)
                && !known.has_unknown_owners();
        }
        others.all(|other| rings.had(other.node) || leases.holds_from(other.node, now))
    }

    /// Whether requests wait for a ring change: some slots have no primary, or not all nodes know
    /// the new one yet. After the hand-over limit this is false, because faster ticks would not
    /// help.
    pub(crate) fn is_handing_over(&self, known: &Knowledge) -> bool {
        let pending = self.pending.as_ref().map(|pending| &pending.rings);
        let mut rings = known.rings().into_iter().chain(pending);
        rings.any(|rings| rings.phase.moves_primaries())
            && self.clock.now() < self.applied_at + self.hand_over_limit(known)
    }

    /// How long moving slots may have no primary before the old owners continue. Between distant
    /// nodes the limit grows with the latency, because messages take most of the time.
    pub(crate) fn hand_over_limit(&self, known: &Knowledge) -> Duration {
        let hedge_after_ms = |info: &NodeInfo| self.peers.hedge_after_ms(info.node);
        let farthest_ms = known.membership().live_infos().map(hedge_after_ms).max();
        Duration::from_millis(HAND_OVER_MS.max(2 * farthest_ms.unwrap_or_default()))
    }
}

impl fmt::Debug for RingFollower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingFollower")
            .field("pending", &self.pending)
            .field("barrier", &self.barrier)
            .finish_non_exhaustive()
    }
}
