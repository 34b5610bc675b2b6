//! Coordinates ring changes. The node that has served longest drives each change: it sends every
//! phase to all live nodes, and starts the next phase once all of them have finished the last.

use super::coordinator::{PhaseWait, SendState, SentPhase};
use super::effects::ControlEffect;
use super::lifecycle::Lifecycle;
use super::state::Controller;
use super::transmit::ControlCall;
use ringcached_cluster::{
    ClusterId, CoordinatorInput, EpochOrder, Member, NodeInfo, NodeState, OwnerInput, RingPhase,
    RingState, choose_coordinator,
};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{Node, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Maximum milliseconds that slots have no primary during `hand_over`. That is four round trips
/// between nodes 12 ms apart, and clients hardly notice it.
pub const HAND_OVER_MS: u64 = 50;

/// Number of late attempts after which the limit of `hand_over` doubles with each attempt, up to
/// eight times its value.
const HAND_OVER_TRIES: u32 = 4;

/// Number of times that the pause before the next attempt doubles after a late `hand_over`. The
/// first pause is as long as the limit.
const HAND_OVER_DOUBLINGS: u32 = 7;

/// Milliseconds after which the coordinator logs the nodes that a ring phase waits for. The
/// interval doubles after each line. Phases with little data to transfer take some tenths of a
/// second.
pub const PHASE_WAIT_LOG_MS: u64 = 5000;

/// A phase that waits longer is logged: a node has trouble, or much data to transfer.
const PHASE_WAIT: Duration = Duration::from_millis(PHASE_WAIT_LOG_MS);

impl Controller {
    /// Bootstraps a cluster with these nodes, which include this one.
    pub(super) fn bootstrap_with(&mut self, nodes: Vec<Node>) {
        let cluster = ClusterId { generation: self.info.generation, founder: self.info.node };
        self.ring.set_pending(RingState::bootstrap(cluster, nodes), false);
    }

    /// Forgets all answers, because a new phase or coordinator begins.
    pub(super) fn reset_phase_progress(&mut self) {
        self.coordinator.sent.clear();
        self.coordinator.awaited.clear();
        self.coordinator.overdue_nodes.clear();
        self.coordinator.waits_logged = 0;
    }

    /// Handles a ring from a peer that refused this coordinator's ring as older than its own.
    pub(super) fn handle_newer_ring(&mut self, theirs: &RingState) {
        let me = self.info.node;
        let coordinator = self.current_coordinator().filter(|&node| node == me);
        let follower = &mut self.ring;
        let Some(mine) = follower.rings().filter(|_| follower.is_up_to_date()) else { return };
        if theirs.cluster == mine.cluster {
            let seen = (theirs.coordinator_epoch, theirs.coordinator);
            self.coordinator.seen = self.coordinator.seen.max(Some(seen));
        }
        if let Some(next) = mine.corrected_by(theirs, coordinator, self.coordinator.seen) {
            let has_missed_phases = mine.compare_epoch(&next) != EpochOrder::Next;
            follower.set_pending(next, has_missed_phases);
        }
    }

    /// Whether every peer has finished the last ring that this node sent, if it sent any.
    pub(super) fn is_coordinator_idle(&self) -> bool {
        let is_over = |it: &SentPhase| matches!(it.state, SendState::Acknowledged);
        self.coordinator.sent.values().all(is_over)
    }

    /// The live nodes with their generations, and whether they have all data that they own.
    pub(super) fn living(&self) -> BTreeMap<NodeId, (u64, bool)> {
        let is_synced = |info: &NodeInfo| info.state != NodeState::Joining;
        let others = self.live_infos().map(|info| (info.node, (info.generation, is_synced(info))));
        let me = (self.info.generation, self.lifecycle.executes());
        others.chain([(self.info.node, me)]).collect()
    }

    /// Drives the ring change if this node is the coordinator: sends the present phase to all live
    /// nodes, and starts the next one.
    pub(super) fn advance_ring_change(&mut self, now: Timestamp) {
        let Some(rings) = self.ring.rings().filter(|_| self.ring.is_up_to_date()) else {
            return;
        };
        let me = self.info.node;
        let live = self.living();
        let coordinator = self.current_coordinator();
        let Some(led) = rings.led_by(me, coordinator, self.coordinator.seen) else {
            let has_changed = !self.coordinator.overdue_nodes.is_empty();
            self.reset_phase_progress();
            if has_changed {
                self.publish_overview();
            }
            return;
        };
        if led.version() != rings.version() {
            self.ring.set_coordinator(led.coordinator_epoch, me);
            self.reset_phase_progress();
        }
        let rings = led;
        self.send_phase(&rings, &live, now);
        let peers = live
            .iter()
            .filter(|&(&node, &(_, is_complete))| node != me && rings.waits_for(node, is_complete));
        let mut peers = peers.map(|(&node, &(generation, _))| (node, generation));
        let all =
            peers.clone().all(|(id, generation)| self.coordinator.has_acknowledged(id, generation));
        let is_acknowledged = all && self.has_finished_phase();
        if peers.all(|(id, generation)| self.coordinator.has_applied(id, generation)) {
            self.coordinator.established = Some(rings.coordinator_epoch);
        }
        let is_established = self.coordinator.established == Some(rings.coordinator_epoch);
        let late_after = (rings.phase == RingPhase::HandOver).then(|| {
            // The limit doubles after several timeouts, so that busy nodes finish in the end.
            let doublings = self.coordinator.timeouts.saturating_sub(HAND_OVER_TRIES).min(3);
            self.hand_over_limit() * (1 << doublings)
        });
        let is_late = late_after.is_some_and(|limit| now >= self.ring.applied_at + limit);
        let must_pause = rings.phase == RingPhase::Fill && now < self.coordinator.next_hand_over_at;
        let is_acknowledged = is_acknowledged && !must_pause;
        let owners = OwnerInput {
            me: &self.info,
            members: &self.members,
            live: &live,
            started_lately: now < self.started + self.config.grace,
        };
        let wanted = rings.wanted_owners(&owners, |node, generation| {
            self.coordinator.has_acknowledged(node, generation)
        });
        let has_majority = self.has_majority(Member::is_live);
        let input = CoordinatorInput {
            me,
            wanted,
            live,
            is_acknowledged,
            is_established,
            is_late,
            has_majority,
        };
        let Some(next) = rings.next(&input) else {
            return self.log_phase_wait(&rings, &input.live, now);
        };
        if next.phase == RingPhase::Commit {
            self.coordinator.timeouts = 0;
        } else if let Some(limit) = late_after.filter(|_| is_late && !is_acknowledged) {
            let pause = limit * (1 << self.coordinator.timeouts.min(HAND_OVER_DOUBLINGS));
            self.coordinator.next_hand_over_at = now + pause;
            self.coordinator.timeouts += 1;
        }
        self.ring.set_pending(next, false);
    }

    /// How long moving slots may have no primary before the old owners continue. Between distant
    /// nodes the limit grows with the latency, because messages take most of the time.
    pub(super) fn hand_over_limit(&self) -> Duration {
        let hedge_after_ms = |&node: &NodeId| self.cluster.hedge_after_ms(node);
        let farthest_ms = self.live_others().iter().map(hedge_after_ms).max().unwrap_or_default();
        Duration::from_millis(HAND_OVER_MS.max(2 * farthest_ms))
    }

    /// Records the nodes that a phase has waited for too long, and logs them.
    fn log_phase_wait(
        &mut self,
        rings: &RingState,
        live: &BTreeMap<NodeId, (u64, bool)>,
        now: Timestamp,
    ) {
        let awaited = self.awaited_in(rings, live);
        let since = &mut self.coordinator.awaited;
        since.retain(|node, _| awaited.contains(node));
        let waits =
            awaited.iter().map(|&node| (node, now.since(*since.entry(node).or_insert(now))));
        let late: Vec<_> = waits.filter(|&(_, waited)| waited >= PHASE_WAIT).collect();
        let waited = late.iter().map(|&(_, waited)| waited).max().unwrap_or_default();
        let late: Vec<NodeId> = late.into_iter().map(|(node, _)| node).collect();
        let has_changed = self.coordinator.overdue_nodes != late;
        self.coordinator.overdue_nodes = late;
        if has_changed {
            self.publish_overview();
        }
        if self.coordinator.overdue_nodes.is_empty() {
            self.coordinator.waits_logged = 0;
        }
        let is_due = waited >= PHASE_WAIT * (1 << self.coordinator.waits_logged.min(20));
        if is_due && !self.coordinator.overdue_nodes.is_empty() {
            self.coordinator.waits_logged += 1;
            let phase = rings.phase;
            let names = self.phase_waits_for();
            let waits = PhaseWait { phase, waited, names };
            self.effects.push(ControlEffect::LogPhaseWait(waits));
        }
    }

    /// The nodes that have not finished the present phase, which may include this one.
    fn awaited_in(
        &self,
        rings: &RingState,
        live: &BTreeMap<NodeId, (u64, bool)>,
    ) -> BTreeSet<NodeId> {
        let me = self.info.node;
        if rings.phase == RingPhase::Settled
            && self.is_coordinator_idle()
            && self.has_finished_phase()
        {
            return BTreeSet::new();
        }
        let catches_up = |node: NodeId, is_synced: bool| {
            let stays = rings.had(node) && rings.will_have(node);
            rings.phase == RingPhase::Fill && !is_synced && stays
        };
        let lacks = |&(&node, &(generation, is_synced)): &(&NodeId, &(u64, bool))| {
            let is_finished = if node == me {
                self.has_finished_phase()
            } else {
                self.coordinator.has_acknowledged(node, generation)
            };
            let is_awaited = node == me || rings.waits_for(node, is_synced);
            is_awaited && (!is_finished || catches_up(node, is_synced))
        };
        live.iter().filter(lacks).map(|(&node, _)| node).collect()
    }

    /// The coordinator, as far as this node knows.
    pub(super) fn current_coordinator(&self) -> Option<NodeId> {
        // If all peers know that this node is about to serve, they may expect it to lead.
        let announced = self.answered_announcement().filter(|it| it.answers.are_all_met());
        let announced = announced.filter(|_| matches!(self.lifecycle, Lifecycle::Announcing(..)));
        let me = announced.map_or(&self.info, |it| &it.info);
        choose_coordinator(self.live_infos().chain([me]), |node| self.knows_rings(node))
    }

    /// Whether a node knows the ring. A peer does if it synced this node by one.
    fn knows_rings(&self, node: NodeId) -> bool {
        node == self.info.node || self.synced_by(node).is_some_and(|by| by.ring != 0)
    }

    /// Sends the ring to all live nodes that have not finished its phase.
    fn send_phase(
        &mut self,
        rings: &RingState,
        live: &BTreeMap<NodeId, (u64, bool)>,
        now: Timestamp,
    ) {
        let me = self.info.node;
        let version = rings.version();
        let mut bytes: Option<Rc<[u8]>> = None;
        self.coordinator.sent.retain(|node, _| live.contains_key(node));
        for (&node, &(generation, _)) in live.iter().filter(|&(&node, _)| node != me) {
            let sent = self.coordinator.sent.get_mut(&node);
            let sent = sent.filter(|it| (it.generation, it.version) == (generation, version));
            let (must_send, tries, has_applied) = match sent {
                Some(sent) => (sent.poll_resend(rings.phase, now), sent.tries, sent.has_applied),
                None => (true, 0, false),
            };
            if must_send && self.cluster.is_linked(node) {
                let bytes =
                    bytes.get_or_insert_with(|| ringcached_wire::encode_rings(rings).into());
                let call = ControlCall::ApplyPhase(Rc::clone(bytes));
                let state = SendState::Sent(self.effects.call(vec![node], call, now));
                // Tries count only once the peer has applied the ring. Until then the pauses stay
                // short.
                let tries = tries + u32::from(has_applied);
                let sent = SentPhase { generation, version, tries, has_applied, state };
                self.coordinator.sent.insert(node, sent);
            }
        }
    }
}
