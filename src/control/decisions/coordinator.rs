//! Drives ring changes while this node is the coordinator. `RingState` in the cluster crate decides on the next
//! phase, and this module collects the acknowledgements.
//!
//! Suppose that A coordinates, and B has to transfer slots in `fill`. A applies the phase itself, and sends it to
//! every live node as a call. B may need minutes, but a call that stayed open for that long would count as
//! unanswered. So the exchange has two stages:
//!
//! 1. B reports that it has **applied** the phase, and refuses the call to say "not yet". A repeats the call at
//!    intervals.
//! 2. When B has finished, it sends the report again. A repeats the call at once, and B **acknowledges** the phase
//!    by accepting it.
//!
//! A starts the next phase once all live owners have acknowledged. A majority would not do, because each node has
//! to confirm that its own requests under the previous phase have ended. Answers only count for the generation that
//! gave them, so a node that restarts is asked again.
//!
//! Only `hand_over` has a timeout, because the moving slots have no primary during it. If it expires, A goes back
//! to `write`, so that the old owners serve again, and retries with exponential backoff. The timeout is short while
//! some node has not applied the phase, because that node may have stalled. It is longer once all have, because going
//! back would then only add a second pause to one that is about to end.

use super::allocator::RingAllocator;
use super::ring_follower::RingFollower;
use crate::change::Change;
use crate::cluster_state::ClusterState;
use crate::effects::{ControlEffect, EffectQueue, OverduePhase};
use crate::state::ControlState;
use crate::timing::{APPLIED_HAND_OVER_TIMEOUT, PHASE_POLL_PERIOD, POLL_PERIOD, SETTLING_TIME};
use crate::transmit::{CallAnswers, ControlCall};
use ringcached_cluster::{
    CoordinatorInput, Member, NodeInfo, NodeState, OwnerInput, RevisionOrder, RingPhase, RingState,
    RingVersion,
};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{NodeId, Ring};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// How many times the retry interval may double while a node is still transferring data for a phase.
const RESEND_BACKOFF_DOUBLINGS_MAX: u32 = 3;

/// After this many consecutive timeouts, each further one doubles the `hand_over` timeout, up to eight times its
/// initial value.
const HAND_OVER_RETRIES_BEFORE_DOUBLING: u32 = 4;

/// How many times the backoff after a timed-out `hand_over` may double. It starts at the initial `hand_over`
/// timeout.
const HAND_OVER_BACKOFF_DOUBLINGS_MAX: u32 = 7;

/// Drives ring changes while this node is the coordinator, and tracks which peers have applied the current phase.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    started_at: Timestamp,
    /// How long a node may be down before its slots get new owners.
    grace: Duration,
    is_coordinator: bool,
    /// The time since which the ring has had an owner whose grace period is over.
    removal_due_since: Option<Timestamp>,
    /// The highest ballot (a coordinator's election number) seen in the peers' replies, and the coordinator that used
    /// it.
    highest_ballot: Option<(u64, NodeId)>,
    /// This coordinator's ballot, once all owners have applied one of its phases under that ballot.
    established_ballot: Option<u64>,
    /// The number of consecutive `hand_over` phases that have timed out.
    hand_over_timeouts: u32,
    /// The end of the backoff after a timed-out `hand_over`.
    next_hand_over_at: Timestamp,
    /// The phase that was last sent to each peer.
    sent_phases: BTreeMap<NodeId, SentPhase>,
    /// The fingerprints of the rings that each peer was last sent. Later phases refer to those rings by fingerprint
    /// only, and a peer that is missing one requests it.
    sent_fingerprints: BTreeMap<NodeId, [u64; 2]>,
    allocator: RingAllocator,
    /// The nodes that have not finished the current phase, with the time at which the wait for each began.
    awaited_since: BTreeMap<NodeId, Timestamp>,
    /// How many times the overdue nodes have been logged. The interval doubles each time.
    overdue_log_count: u32,
}

/// The ring that was last sent to a peer, and how the peer answered.
#[derive(Debug)]
struct SentPhase {
    generation: u64,
    version: RingVersion,
    /// How many times the ring has been resent since the peer applied it.
    resend_count: u32,
    /// The peer has applied the ring, but may still have work to do for this phase.
    has_applied: bool,
    state: SendState,
}

#[derive(Debug)]
enum SendState {
    /// The call has been sent, and its answer has not been processed yet.
    Sent(CallAnswers),
    /// The peer did not answer, or has not finished. The ring is sent again at this time.
    RetryAt(Timestamp),
    Acknowledged,
}

/// For each live node, its generation and whether it has all the data that it owns.
type LiveNodes = BTreeMap<NodeId, (u64, bool)>;

impl Coordinator {
    pub(crate) fn new(started_at: Timestamp, grace: Duration) -> Self {
        Self { started_at, grace, ..Self::default() }
    }

    /// Whether every peer has acknowledged the last phase that this node sent, if any, and no new ring is being
    /// computed.
    pub(crate) fn is_idle(&self) -> bool {
        self.sent_phases.values().all(|sent| matches!(sent.state, SendState::Acknowledged))
            && self.allocator.is_idle()
    }

    pub(crate) fn allocator_mut(&mut self) -> &mut RingAllocator {
        &mut self.allocator
    }

    /// Makes the next call to a peer carry the full rings, because it didn't recognize a fingerprint.
    pub(crate) fn handle_rings_wanted(&mut self, node: NodeId) {
        self.sent_fingerprints.remove(&node);
    }

    /// The nodes that may have kept serving on the other side of a partition: those that have not sent their info
    /// yet, and those that are serving but have not applied this node's ring.
    pub(crate) fn nodes_with_other_ring(
        &self,
        follower: &RingFollower,
        cluster: &ClusterState,
    ) -> Vec<NodeId> {
        if !follower.may_be_outdated() {
            return Vec::new();
        }
        let may_differ = |&(node, member): &(NodeId, &Member)| {
            let follows = || self.has_applied(node, member.generation);
            let is_known = member.current_info().is_some();
            member.is_live() && (!is_known || cluster.membership().can_execute(node) && !follows())
        };
        let others = cluster.members().iter().filter(|&(node, _)| node != cluster.me());
        others.filter(may_differ).map(|(node, _)| node).collect()
    }

    /// Forgets the peers' answers. Call it when the phase or the coordinator changes.
    pub(crate) fn reset_progress(&mut self) {
        self.sent_phases.clear();
        self.awaited_since.clear();
        self.overdue_log_count = 0;
    }

    /// Handles the message of a peer that has applied a ring. A second message means that the peer
    /// has also finished the work of the phase, so the ring is sent again at once.
    pub(crate) fn handle_applied(&mut self, node: NodeId, version: RingVersion) {
        let sent = self.sent_phases.get_mut(&node).filter(|sent| sent.version == version);
        let Some(sent) = sent else { return };
        let may_resend = match &sent.state {
            SendState::Sent(answers) => answers.is_complete(),
            SendState::RetryAt(_) => true,
            SendState::Acknowledged => false,
        };
        if sent.has_applied && may_resend {
            sent.state = SendState::RetryAt(Timestamp::default());
        }
        sent.has_applied = true;
    }

    /// Handles a ring from a peer that refused this coordinator's ring as older than its own.
    pub(crate) fn handle_newer_ring(
        &mut self,
        theirs: &RingState,
        follower: &mut RingFollower,
        cluster: &ClusterState,
    ) {
        let coordinator = cluster.coordinator().filter(|&node| node == cluster.me());
        if !follower.is_up_to_date() {
            return;
        }
        let Some(mine) = cluster.rings() else { return };
        if theirs.cluster == mine.cluster {
            self.highest_ballot =
                self.highest_ballot.max(Some((theirs.ballot, theirs.coordinator)));
        }
        if let Some(next) = mine.after_refusal(theirs, coordinator, self.highest_ballot) {
            let has_missed_phases = mine.compare_revision(&next) != RevisionOrder::Next;
            follower.queue_phase(next);
            if has_missed_phases {
                follower.mark_phases_missed();
            }
        }
    }

    /// Updates whether this node is the coordinator. Returns a change with a new ballot if it has just become the
    /// coordinator, or has become it again.
    pub(crate) fn update_leadership(
        &mut self,
        follower: &RingFollower,
        cluster: &ClusterState,
    ) -> Option<Change> {
        let applied = cluster.rings().filter(|_rings| follower.is_up_to_date())?;
        let me = cluster.me();
        let rings = applied.announced_by(me, cluster.coordinator(), self.highest_ballot);
        self.is_coordinator = rings.is_some();
        if !self.is_coordinator {
            self.removal_due_since = None;
            self.sent_fingerprints.clear();
            self.reset_progress();
        }
        let rings = rings.filter(|rings| rings.version() != applied.version())?;
        self.reset_progress();
        Some(Change::SetCoordinator(rings.ballot, me))
    }

    /// Drives the ring change if this node [leads](Self::update_leadership) it: sends the current phase to all
    /// live nodes, and starts the next one.
    pub(crate) fn advance(
        &mut self,
        follower: &mut RingFollower,
        state: ControlState<'_>,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> Option<Change> {
        let cluster = state.cluster;
        self.allocator.prune_former_rings(cluster);
        let rings = cluster.rings().filter(|_rings| follower.is_up_to_date())?;
        if !self.is_coordinator {
            return Some(Change::SetOverdueNodes(Vec::new()));
        }
        let live = live_nodes(cluster);
        self.send_phase(rings, &live, cluster, now, out);
        let input = self.collect_input(rings, live, follower, state, now);
        let allocate = |wanted| self.allocator.poll_ring(wanted, follower.former_ring());
        // The coordinator applies the next phase through its own follower, like any other node, and only sends it
        // out after that.
        let Some(next) = rings.next(&input, allocate) else {
            let awaited = self.unfinished_nodes(rings, &input.live, follower, state);
            return Some(Change::SetOverdueNodes(self.check_overdue_nodes(
                rings.phase,
                &awaited,
                cluster,
                now,
                out,
            )));
        };
        if next.phase == RingPhase::Commit {
            self.hand_over_timeouts = 0;
        } else if input.is_hand_over_overdue && !input.is_acknowledged {
            let limit = follower.hand_over_timeout(cluster);
            let pause = limit * (1 << self.hand_over_timeouts.min(HAND_OVER_BACKOFF_DOUBLINGS_MAX));
            // Clients get at least as much time to catch up as they have just waited.
            self.next_hand_over_at = now + pause.max(now.since(follower.applied_at()));
            self.hand_over_timeouts += 1;
        }
        follower.queue_phase(next);
        None
    }

    /// Sends the ring to all live nodes that have not finished its phase.
    fn send_phase(
        &mut self,
        rings: &RingState,
        live: &LiveNodes,
        cluster: &ClusterState,
        now: Timestamp,
        out: &mut EffectQueue,
    ) {
        let version = rings.version();
        let fingerprints = [&rings.old, &rings.new].map(Ring::fingerprint);
        let mut encodings: BTreeMap<Option<[u64; 2]>, Rc<[u8]>> = BTreeMap::new();
        self.sent_fingerprints.retain(|node, _| live.contains_key(node));
        self.sent_phases.retain(|node, _| live.contains_key(node));
        for (&node, &(generation, _)) in live.iter().filter(|&(&node, _)| node != cluster.me()) {
            let sent = self.sent_phases.get_mut(&node);
            let sent = sent.filter(|sent| (sent.generation, sent.version) == (generation, version));
            let (must_send, resend_count, has_applied) = match sent {
                Some(sent) => {
                    (sent.poll_resend(rings.phase, now), sent.resend_count, sent.has_applied)
                }
                None => (true, 0, false),
            };
            if must_send && cluster.is_linked(node) {
                let held = self.sent_fingerprints.insert(node, fingerprints);
                let encode =
                    || ringcached_wire::encode_rings(rings, held.as_slice().as_flattened());
                let bytes = encodings.entry(held).or_insert_with(|| encode().into());
                let call = ControlCall::ApplyPhase(Rc::clone(bytes));
                let state = SendState::Sent(out.call(vec![node], call, now));
                // Resends only count once the peer has applied the ring, so that the retry interval stays short
                // until then.
                let resend_count = resend_count + u32::from(has_applied);
                let sent = SentPhase { generation, version, resend_count, has_applied, state };
                self.sent_phases.insert(node, sent);
            }
        }
    }

    /// Collects the input for the decision on the next phase.
    fn collect_input(
        &mut self,
        rings: &RingState,
        live: LiveNodes,
        follower: &RingFollower,
        state: ControlState<'_>,
        now: Timestamp,
    ) -> CoordinatorInput {
        let cluster = state.cluster;
        let me = cluster.me();
        let peers = live.iter().filter(|&(&node, &(_, is_complete))| {
            node != me && rings.needs_ack_from(node, is_complete)
        });
        let mut peers = peers.map(|(&node, &(generation, _))| (node, generation));
        // A fence must not change the ring, because the node may only have paused. A change that is under way would
        // remove it, so recently fenced nodes count as ended, and the change waits in `write`.
        let fenced: BTreeSet<NodeId> = cluster.recently_fenced_nodes().collect();
        let must_pause = match rings.phase {
            RingPhase::Write => !fenced.is_empty(),
            RingPhase::Fill => now < self.next_hand_over_at,
            _ => false,
        };
        let is_acknowledged =
            peers.clone().all(|(node, generation)| self.has_acknowledged(node, generation))
                && follower.has_finished_phase(state)
                && !must_pause;
        let have_all_applied = peers.all(|(node, generation)| self.has_applied(node, generation));
        if have_all_applied {
            self.established_ballot = Some(rings.ballot);
        }
        let is_removal_due = rings
            .old
            .nodes()
            .iter()
            .any(|node| node.id != me && cluster.members().find(node.id).is_none());
        self.removal_due_since = is_removal_due.then(|| self.removal_due_since.unwrap_or(now));
        let owners = OwnerInput {
            me: cluster.info(),
            members: cluster.members(),
            live: &live,
            nodes_without_grace: &cluster.membership().nodes_without_grace(),
            started_recently: now < self.started_at + self.grace,
            is_removal_overdue: self.removal_due_since.is_some_and(|due| now >= due + self.grace),
        };
        let wanted = rings
            .wanted_owners(&owners, |node, generation| self.has_acknowledged(node, generation));
        let is_warm = |node| cluster.members().current_info(node).is_some_and(|info| info.is_warm);
        let hand_over_deadline = || {
            let timeout = follower.hand_over_timeout(cluster) * self.hand_over_retry_factor();
            let timeout_min = if have_all_applied { APPLIED_HAND_OVER_TIMEOUT } else { timeout };
            follower.applied_at() + timeout.max(timeout_min)
        };
        CoordinatorInput {
            me,
            wanted,
            agreed_settings: cluster.agreed_settings(),
            live,
            ended: &cluster.membership().ended() | &fenced,
            lost: cluster.lost_nodes().collect(),
            is_acknowledged,
            is_ballot_established: self.established_ballot == Some(rings.ballot),
            is_hand_over_overdue: rings.phase == RingPhase::HandOver && now >= hand_over_deadline(),
            has_majority: cluster.has_majority(Member::is_live),
            has_quarantined_nodes: state.recovery.epochs().has_quarantined_node(is_warm),
        }
    }

    /// The factor by which the `hand_over` timeout grows after failed attempts, so that busy nodes eventually finish.
    fn hand_over_retry_factor(&self) -> u32 {
        1 << self.hand_over_timeouts.saturating_sub(HAND_OVER_RETRIES_BEFORE_DOUBLING).min(3)
    }

    /// The nodes that have not finished the present phase, which may include this one.
    fn unfinished_nodes(
        &self,
        rings: &RingState,
        live: &LiveNodes,
        follower: &RingFollower,
        state: ControlState<'_>,
    ) -> BTreeSet<NodeId> {
        let me = state.cluster.me();
        let has_finished = follower.has_finished_phase(state);
        if rings.phase == RingPhase::Settled && self.is_idle() && has_finished {
            return BTreeSet::new();
        }
        let catches_up = |node: NodeId, is_synced: bool| {
            let stays = rings.is_on_old_ring(node) && rings.is_on_new_ring(node);
            rings.phase == RingPhase::Fill && !is_synced && stays
        };
        let is_unfinished = |&(&node, &(generation, is_synced)): &(&NodeId, &(u64, bool))| {
            let is_finished =
                if node == me { has_finished } else { self.has_acknowledged(node, generation) };
            let is_awaited = node == me || rings.needs_ack_from(node, is_synced);
            is_awaited && (!is_finished || catches_up(node, is_synced))
        };
        live.iter().filter(is_unfinished).map(|(&node, _)| node).collect()
    }

    /// Returns the nodes that a phase has waited for too long, and logs them.
    fn check_overdue_nodes(
        &mut self,
        phase: RingPhase,
        awaited: &BTreeSet<NodeId>,
        cluster: &ClusterState,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> Vec<NodeId> {
        let since = &mut self.awaited_since;
        since.retain(|node, _| awaited.contains(node));
        let waits =
            awaited.iter().map(|&node| (node, now.since(*since.entry(node).or_insert(now))));
        let late: Vec<_> = waits.filter(|&(_, waited)| waited >= SETTLING_TIME).collect();
        let Some(waited) = late.iter().map(|&(_, waited)| waited).max() else {
            self.overdue_log_count = 0;
            return Vec::new();
        };
        if waited >= SETTLING_TIME * (1 << self.overdue_log_count.min(20)) {
            self.overdue_log_count += 1;
            let names = late.iter().map(|&(node, _)| cluster.name_of(node)).collect();
            out.push(ControlEffect::LogOverduePhase(OverduePhase { phase, waited, names }));
        }
        late.into_iter().map(|(node, _)| node).collect()
    }

    /// Whether a peer has applied the ring that this node sent it as the coordinator.
    fn has_applied(&self, node: NodeId, generation: u64) -> bool {
        let sent = self.sent_phases.get(&node);
        sent.is_some_and(|sent| sent.generation == generation && sent.has_applied)
    }

    fn has_acknowledged(&self, node: NodeId, generation: u64) -> bool {
        self.sent_phases.get(&node).is_some_and(|sent| {
            sent.generation == generation && matches!(sent.state, SendState::Acknowledged)
        })
    }
}

impl SentPhase {
    /// Takes the peer's answer if it has arrived. Returns whether the ring must be sent again now.
    fn poll_resend(&mut self, phase: RingPhase, now: Timestamp) -> bool {
        match &self.state {
            SendState::RetryAt(at) => return now >= *at,
            SendState::Sent(answers) if answers.is_complete() => {
                if answers.is_accepted() {
                    self.state = SendState::Acknowledged;
                    self.has_applied = true;
                } else {
                    self.state = SendState::RetryAt(now + self.retry_delay(phase));
                }
            }
            SendState::Sent(_) | SendState::Acknowledged => {}
        }
        false
    }

    /// How long to wait before sending the phase again to a peer that has not acknowledged it.
    fn retry_delay(&self, phase: RingPhase) -> Duration {
        match phase {
            // The duration of a transfer depends on the amount of data, so back off.
            RingPhase::Fill if self.has_applied => {
                POLL_PERIOD * (1 << self.resend_count.min(RESEND_BACKOFF_DOUBLINGS_MAX))
            }
            _ => PHASE_POLL_PERIOD,
        }
    }
}

fn live_nodes(cluster: &ClusterState) -> LiveNodes {
    let entry = |info: &NodeInfo| (info.node, (info.generation, info.state != NodeState::Joining));
    let me = (cluster.info().generation, cluster.lifecycle().executes());
    cluster.membership().live_infos().map(entry).chain([(cluster.me(), me)]).collect()
}
