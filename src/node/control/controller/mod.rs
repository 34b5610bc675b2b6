//! The state machine of a clustered node: gossip, links, frames and ticks go in, and effects come
//! out.
//!
//! The controller does no I/O. Its caller takes each [`ControlEffect`] with
//! [`Controller::poll_effect`] and carries it out.

mod catching_up;
pub(crate) mod clocks;
pub(crate) mod coordinating;
pub(crate) mod coordinator;
pub(crate) mod effects;
pub(crate) mod fallback;
pub(crate) mod following;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod lifecycle;
pub(crate) mod membership;
pub(crate) mod partition;
pub(crate) mod possible_exit;
mod purging;
pub(crate) mod reachability;
pub(crate) mod ring_follower;
pub(crate) mod state;
pub(crate) mod status;
#[cfg(test)]
mod tests;
pub(crate) mod transitions;
pub(crate) mod transmit;
pub(crate) mod unknown_peers;
pub(crate) mod withdrawal;
mod witnesses;

pub use effects::ControlEffect;
pub use state::{Controller, ControllerConfig};

use super::rediscovery::Rediscovery;
use crate::peer_server::executor::{ControlMessage, InvalidMessage, PeerExecutor};
use crate::peers::barrier::Barrier;
use crate::peers::leases::PrimaryLeases;
use crate::peers::overview::InfoVersion;
use crate::replication::failover::Failover;
use crate::replication::recent_reads;
use crate::replication::sync::SlotSync;
use crate::router::Router;
use crate::session::Session;
use crate::shared::Shared;
use coordinator::Coordinator;
use effects::EffectQueue;
use fallback::Fallback;
use lifecycle::{Join, Lifecycle, LifecycleInput};
use purging::Purging;
use reachability::{CHECK_PERIOD, UnlinkedPeers, must_step_down};
use ring_follower::RingFollower;
use ringcached_cluster::{
    Capability, ClusterView, Incompatibility, Member, MemberChange, MemberChangeKind, MemberEvent,
    Members, NodeInfo, NodeState, PartitionClaim,
};
use ringcached_protocol::item::Timestamp;
use ringcached_protocol::memcache::ChangeNotice;
use ringcached_ring::{NodeId, RingError};
use ringcached_sync::Locked;
use ringcached_transport::peers::Link;
use ringcached_wire::NodeGeneration;
use state::ClockWatch;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use transmit::{ControlCall, ControlReply};
use withdrawal::SelfCheck;

impl Controller {
    /// Creates the controller of the node that `info` describes. `worker` is the number of a worker
    /// whose counters no other thread uses.
    #[must_use]
    pub fn new(
        config: ControllerConfig,
        info: NodeInfo,
        shared: &Arc<Shared>,
        worker: usize,
    ) -> Self {
        let cluster = Arc::clone(&shared.cluster);
        let router = Rc::new(Router::new(shared, worker));
        // No waker is needed: the controller polls on every tick and after every batch of frames.
        let executor = PeerExecutor::new(Rc::clone(&router), || {});
        let shared = Arc::clone(shared);
        let started = shared.now();
        let sync = SlotSync::new(Rc::clone(&router), started);
        let failover = Failover::new(Rc::clone(&router));
        let leases = PrimaryLeases::new(&cluster, config.detection_time);
        let unlinked = UnlinkedPeers::new(config.detection_time);
        let before = InfoVersion { sequence: 0, ..InfoVersion::of(&info) };
        let mut controller = Self {
            shared,
            cluster,
            router,
            executor,
            sync,
            failover,
            witnesses: None,
            idle_peers: BTreeMap::new(),
            never_served: BTreeMap::new(),
            leases,
            rediscovery: Rediscovery::new(config.rediscovery_period),
            self_check: SelfCheck::new(config.detection_time),
            config,
            lifecycle: Lifecycle::Joining(Join::begin(started, before)),
            begun_work: None,
            announcement: None,
            members: Members::new(),
            claim: PartitionClaim::NEWCOMER,
            ring: RingFollower::default(),
            coordinator: Coordinator::default(),
            started,
            pending_announces: Vec::new(),
            failure_barriers: Vec::new(),
            unlinked,
            clocks: ClockWatch::new(started),
            possible_exits: Vec::new(),
            has_many_reads: false,
            shut_down: BTreeMap::new(),
            hand_over_since: None,
            accepts_unknown_peers: true,
            fallback: Fallback::default(),
            purging: Purging::default(),
            end_reason: None,
            begun_syncs: BTreeMap::new(),
            effects: EffectQueue::default(),
            info,
        };
        if controller.info.state == NodeState::Serving {
            // A node that serves from the start forms a ring of its own.
            controller.lifecycle = Lifecycle::Serving;
            controller.bootstrap_with(vec![controller.info.ring_node()]);
        } else {
            controller.begin_catching_up();
        }
        // The ring of this node alone was built before, so this cannot fail.
        let _ = controller.publish();
        let _ = controller.advance_ring_follower();
        controller
    }

    /// This node's own info.
    #[must_use]
    pub fn info(&self) -> &NodeInfo {
        &self.info
    }

    /// The other nodes.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Opens a session for a client of this thread.
    #[must_use]
    pub fn session(&self, worker: usize) -> Session {
        Session::new(&self.shared, worker)
    }

    /// Handles an event from gossip.
    ///
    /// # Errors
    /// If the live nodes do not form a valid ring. The view stays as it was.
    pub fn handle_event(&mut self, event: &MemberEvent, now: Timestamp) -> Result<(), RingError> {
        if let MemberEvent::Renewed { generation, cause } = *event {
            let change = MemberChange {
                node: self.info.node,
                generation,
                what: MemberChangeKind::Returned,
                cause,
            };
            self.effects.push(ControlEffect::LogMember(change, self.info.name.clone()));
            return self.rejoin_after_partition(generation);
        }
        let mut found_older_cluster = false;
        if let MemberEvent::NodeInfo(info) = event {
            self.shared.apply_flush(info.flush_floor);
            found_older_cluster = self.has_found_older_cluster(info);
        }
        let changes = self.members.apply(event, now.since(self.started));
        self.apply_member_changes(changes)?;
        if !found_older_cluster {
            return Ok(());
        }
        // Otherwise this node would serve again at once, by the ring of its own cluster.
        self.ring.may_be_outdated = true;
        self.transition(LifecycleInput::Rejoin)
    }

    /// Whether this node serves alone and has just found an older node that serves. Then it has
    /// bootstrapped a second cluster by mistake, and must join the first one.
    fn has_found_older_cluster(&self, info: &NodeInfo) -> bool {
        let is_new = self.members.find(info.node).is_none_or(|known| {
            known.generation < info.generation || known.current_info().is_none()
        });
        self.info.state == NodeState::Serving
            && info.node != self.info.node
            && is_new
            && Capability::of(info.state) == Capability::Executes
            && info.generation < self.info.generation
            && self.has_no_serving_peer()
    }

    /// Handles a new link to another node.
    ///
    /// # Errors
    /// See [`Controller::handle_event`].
    pub fn handle_linked(&mut self, link: &Arc<Link>) -> Result<(), RingError> {
        self.cluster.linked(link);
        self.tell_if_never_served(link);
        self.send_messages();
        self.unlinked.next_check_at = Timestamp::default();
        self.check_links()?;
        self.update_link(link.node())?;
        if self.is_joining(link.node()) && !self.has_shut_down(link.node()) {
            // The previous link may have closed before the message that its sync is done arrived.
            self.ensure_sync_to(link.node());
        }
        Ok(())
    }

    /// Checks which nodes cannot be called, logs them, and steps down if they are too many.
    fn check_links(&mut self) -> Result<(), RingError> {
        let now = self.shared.now();
        if now < self.unlinked.next_check_at {
            return Ok(());
        }
        self.unlinked.next_check_at = now + CHECK_PERIOD;
        let others = self.live_others();
        let unlinked = others.iter().copied().filter(|&node| !self.cluster.is_linked(node));
        self.unlinked.update(&unlinked.collect(), now);
        if self.self_check.is_out() {
            // The others refuse its requests, so its clients get an error at once.
            self.cluster.unreachable_nodes.set(others.into_iter().collect());
            return Ok(());
        }
        let out_of_reach = self.unlinked.out_of_reach(now);
        let unlogged = self.unlinked.take_unlogged(&out_of_reach, now);
        for node in unlogged {
            self.effects.push(ControlEffect::LogUnlinked(node));
        }
        let serving: Vec<NodeId> =
            others.into_iter().filter(|&node| self.can_execute(node)).collect();
        let steps_down =
            self.lifecycle.executes() && must_step_down(self.info.node, &serving, &out_of_reach);
        self.cluster.unreachable_nodes.set(out_of_reach);
        if steps_down {
            self.effects.push(ControlEffect::LogSteppedDown);
            self.transition(LifecycleInput::StepDown)?;
        }
        Ok(())
    }

    /// Handles the loss of a link.
    ///
    /// # Errors
    /// See [`Controller::handle_event`].
    pub fn handle_unlinked(&mut self, link: &Arc<Link>) -> Result<(), RingError> {
        self.cluster.unlinked(link);
        self.update_link(link.node())
    }

    /// Publishes the view anew if the link matters for it: a node that does not execute receives
    /// copies only while it is linked.
    fn update_link(&mut self, node: NodeId) -> Result<(), RingError> {
        let is_known = self.members.find(node).is_some_and(Member::is_live);
        if is_known && !self.can_execute(node) { self.publish() } else { Ok(()) }
    }

    /// Leaves out a node that cannot be in one cluster with this one. Returns false if that was
    /// known.
    ///
    /// # Errors
    /// See [`Controller::handle_event`].
    pub fn handle_incompatible(
        &mut self,
        NodeGeneration { node, generation }: NodeGeneration,
        why: Incompatibility,
    ) -> Result<bool, RingError> {
        let is_new = self.members.mark_incompatible(node, generation, why);
        if is_new {
            self.publish()?;
            self.cluster.stale.forget(node);
        }
        // Other nodes may be compatible with both, and would let this one in beside a node that
        // cannot call it.
        if why == Incompatibility::Version && self.can_execute(node) && !self.has_served() {
            let reason = self.members.explain_incompatibility(node, &self.info);
            self.end_reason = reason.map(Into::into);
            self.publish_overview();
        }
        Ok(is_new)
    }

    /// Handles a frame from another node. Returns false if the frame is invalid and the link must
    /// be closed.
    ///
    /// # Errors
    /// See [`Controller::handle_event`].
    pub fn handle_frame(
        &mut self,
        link: &Arc<Link>,
        frame: &[u8],
        now: Timestamp,
    ) -> Result<bool, RingError> {
        let node = link.node();
        match self.executor.frame(link, frame) {
            Err(InvalidMessage) => return Ok(false),
            Ok(None) => {}
            Ok(Some(ControlMessage::SyncDone(info_version, by))) => {
                if let Some(join) = self.lifecycle.join_mut()
                    && info_version > join.after
                {
                    let has_served =
                        self.members.current_info(node).is_some_and(|it| it.serves_since > 0);
                    if has_served && by.ring == self.ring.fingerprint() {
                        self.witnesses.iter_mut().for_each(|witnesses| witnesses.add(node));
                    }
                    join.synced_by.insert(node, by);
                }
            }
            Ok(Some(ControlMessage::ApplyPhase(call, rings))) => {
                self.handle_phase(link, call, rings);
            }
            Ok(Some(ControlMessage::PhaseApplied(version))) => {
                self.coordinator.note_applied(node, version);
            }
            Ok(Some(ControlMessage::LeaseRequest(term))) => self.leases.grant(node, term, now),
            Ok(Some(ControlMessage::NeverServed(message))) => self.note_never_served(link, message),
            // A node may announce only itself.
            Ok(Some(ControlMessage::Announce(_, info))) if info.node != node => return Ok(false),
            Ok(Some(ControlMessage::Announce(call, info))) => {
                // A node that joins announces the same state, but only by gossip.
                let is_shutting_down = info.state == NodeState::Joining;
                if is_shutting_down {
                    self.shut_down.insert(node, info.generation);
                }
                self.handle_event(&MemberEvent::NodeInfo(info), now)?;
                if is_shutting_down {
                    // Gossip may have been faster.
                    self.publish()?;
                }
                let barrier = if is_shutting_down {
                    Barrier::including_requests(&self.cluster, node)
                } else {
                    Barrier::begin(&self.cluster, Some(node))
                };
                // A newer announce replaces the call before it.
                self.pending_announces.retain(|(other, ..)| other.node() != node);
                self.pending_announces.push((Arc::clone(link), call, barrier));
                self.acknowledge_announces();
            }
        }
        self.send_messages();
        Ok(true)
    }

    /// Finishes a batch of frames that arrived together.
    ///
    /// # Errors
    /// See [`Controller::handle_event`].
    pub fn handle_idle(&mut self) -> Result<(), RingError> {
        self.executor.finish_jobs();
        self.acknowledge_announces();
        self.advance_ring_follower()
    }

    /// Acknowledges announces once all earlier work of this node has ended.
    fn acknowledge_announces(&mut self) {
        let cluster = &self.cluster;
        let shut_down = &self.shut_down;
        // Calls that could not be sent count as ended, and their slots are marked stale. A node
        // that shuts down is not synced.
        let is_over = |(link, _, barrier): &mut (Arc<Link>, u32, Barrier)| {
            let is_shutting_down = shut_down.get(&link.node()) == Some(&link.generation());
            barrier.is_over(cluster) && (is_shutting_down || cluster.stale.is_synced(link.node()))
        };
        for (link, call, _) in self.pending_announces.extract_if(.., is_over) {
            self.effects.reply(&link, ControlReply::Accept(call));
        }
        self.send_messages();
    }

    /// Advances everything that depends on time.
    ///
    /// # Errors
    /// See [`Controller::handle_event`].
    pub fn handle_tick(&mut self, now: Timestamp) -> Result<(), RingError> {
        let result = self.tick(now);
        self.send_messages();
        result
    }

    fn tick(&mut self, now: Timestamp) -> Result<(), RingError> {
        if !self.cluster.has_ticked_lately(now) {
            // This process stalled, and others may have taken over its slots.
            if !self.cluster.leases.holds_for_all(now) {
                self.note_own_absence();
            }
            self.transition(LifecycleInput::StepDown)?;
        }
        self.cluster.check_leases(now);
        self.cluster.tick(now);
        self.check_possible_exits(now)?;
        // A worker may have sent a call by the previous view just before this one replaced it.
        for (node, _) in self.members.iter().filter(|(_, member)| !member.is_live()) {
            self.cluster.down(node);
        }
        self.executor.finish_jobs();
        self.acknowledge_announces();
        self.check_fitness(now)?;
        if self.self_check.is_out() {
            return self.tick_while_out();
        }
        self.failure_barriers.retain_mut(|barrier| !barrier.is_over(&self.cluster));
        self.advance_failover(now);
        let others = self.live_others();
        self.announce_clocks(&others, now);
        // The next three steps send at once, and must not overtake what is queued.
        self.send_messages();
        self.has_many_reads = recent_reads::send_to_owners(&self.shared);
        self.leases.step(&others, now, |cluster, node, term_ms| {
            transmit::request_lease(cluster, node, term_ms, now)
        });
        self.advance_syncs(now);
        self.record_in_sync(&others, now);
        let addresses = self.rediscovery.due(self.info.node, others.len(), now);
        for lost in addresses {
            self.effects.push(ControlEffect::Greet(lost));
        }
        self.announce_flush_floor(now);
        self.send_messages();
        self.check_begun_work()?;
        self.check_links()?;
        self.advance_ring_follower()?;
        self.advance_join(now)?;
        self.advance_hand_over()?;
        // An announcement to no peers is accepted once it is sent, and may make this node the
        // coordinator.
        self.send_messages();
        self.advance_ring_change(now);
        self.send_messages();
        // If this node just started a phase as the coordinator, it applies that phase at once.
        self.advance_ring_follower()?;
        let forgotten = self.members.forget(now.since(self.started), self.config.grace);
        self.apply_member_changes(forgotten)
    }

    /// Serves the slots of failed nodes, once these can no longer execute.
    fn advance_failover(&mut self, now: Timestamp) {
        if self.failure_barriers.is_empty() && self.may_take_over(self.ring.rings()) {
            self.failover.release_slots();
            if self.failover.take_need_for_check() {
                self.sync.check_soon(now);
            }
        }
    }

    fn advance_syncs(&mut self, now: Timestamp) {
        let are_items_judged = self.judge_items_before_sync(now);
        self.drop_unconfirmed();
        if !are_items_judged || self.has_unconfirmed_items() {
            return;
        }
        self.sync.step(now);
        self.sync.step_check(self.is_settled(), now);
        // While this node waits for its seeds, it may lack data itself.
        if !self.awaits_seeds(now) {
            self.sync.notify_synced(now);
        }
        self.cluster
            .stale
            .end_absences(|node| self.can_execute(node) && self.router.executes(node));
    }

    /// Whether this node serves and no ring change is under way.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.lifecycle == Lifecycle::Serving
            && self.ring.is_idle()
            && self.purging.is_idle()
            && self.is_coordinator_idle()
    }

    /// Whether no work is pending that ticks before this time would advance.
    #[must_use]
    pub fn is_idle_until(&self, until: Timestamp) -> bool {
        self.lifecycle == Lifecycle::Serving
            && self.pending_announces.is_empty()
            && self.failure_barriers.is_empty()
            && self.possible_exits.is_empty()
            && !self.has_many_reads
            && self.ring.is_idle()
            && self.purging.is_idle()
            && self.is_coordinator_idle()
            && self.may_take_over(self.ring.rings())
            && self.sync.is_idle()
            && self.failover.is_idle()
            && self.cluster.is_idle_until(until)
    }

    /// Whether requests wait for the next ticks, as they do in a hand-over.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.is_handing_over()
    }

    pub(super) fn send_messages(&mut self) {
        while let Some(transmit) = self.effects.pop_transmit() {
            transmit.send(&self.cluster);
        }
    }

    /// Takes the next action for the caller to carry out.
    pub fn poll_effect(&mut self) -> Option<ControlEffect> {
        self.effects.pop_effect()
    }

    /// Syncs all live peers, because they may lack any data.
    fn sync_all_peers(&mut self) {
        for node in self.live_others() {
            self.sync_peer(node);
        }
    }

    fn sync_peer(&mut self, node: NodeId) {
        self.sync.sync_node(node, self.info_version(node), self.ring.fingerprint());
    }

    /// Syncs a peer, unless a sync of its present generation is already under way.
    fn ensure_sync_to(&mut self, node: NodeId) {
        if !self.sync.update_repeated_join(node, self.info_version(node)) {
            self.sync_peer(node);
        }
    }

    /// Puts the latest flush into the node info, so that nodes that were down learn of it.
    fn announce_flush_floor(&mut self, now: Timestamp) {
        let floor = self.shared.store.flush_floor(now);
        let has_called = matches!(self.lifecycle, Lifecycle::Announcing(..) | Lifecycle::Ended);
        // Newer gossip would replace a state that was announced by calls.
        if floor <= self.info.flush_floor || has_called {
            return;
        }
        self.info.flush_floor = floor;
        self.announce_info();
        if self.cluster.needs_flush_announcement(floor) {
            // The flush was scheduled, so no client waits for it.
            self.effects.call(self.live_others(), ControlCall::Flush(floor), now);
        }
        self.publish_overview();
    }

    fn announce_info(&mut self) {
        self.info.sequence += 1;
        self.effects.push(ControlEffect::GossipInfo(self.info.clone()));
    }

    fn is_joining(&self, node: NodeId) -> bool {
        self.members.current_info(node).is_some_and(|info| info.state == NodeState::Joining)
    }

    fn can_execute(&self, node: NodeId) -> bool {
        let info = self.members.current_info(node);
        info.is_some_and(|info| Capability::of(info.state) == Capability::Executes)
    }

    /// Builds and publishes the view from all that is known.
    fn publish(&mut self) -> Result<(), RingError> {
        self.update_write_quorum();
        self.update_partition_claim();
        // The link of a node that shuts down ends soon. A copy under way would be lost, and its write
        // would fail.
        let ending = self.shut_down.keys().copied().filter(|&node| self.has_shut_down(node));
        let ending: BTreeSet<NodeId> = ending.collect();
        let is_linked = |node| self.cluster.is_linked(node) && !ending.contains(&node);
        let (rings, tables) = self.ring.for_view(&self.config.layout, &self.info)?;
        let mut view = ClusterView::of_rings(rings, &self.info, &self.members, is_linked, tables)?;
        if !self.shared.settings.strict_quorum {
            view = view.with_fallback(&self.info, &self.members);
        }
        self.update_fallback_slots(&view);
        self.note_absences(&view);
        self.cluster.leases.set_required(&view, self.info.node, self.shared.now());
        self.shared.view.publish(self.with_unknown_peers(view));
        // Other nodes may execute for some keys from now on, and announce no changes of what this one
        // has read.
        self.shared.watch.announce(ChangeNotice::All, self.shared.now());
        self.cluster.timers.end_pauses();
        self.cluster.set_roster(self.roster());
        self.publish_overview();
        // A new or restarted peer is synced in full.
        for node in self.live_others() {
            let generation = self.members.find(node).map_or(0, |member| member.generation);
            if self.begun_syncs.insert(node, generation) != Some(generation) {
                self.cluster.outdated.locked().remove_witness(node);
                self.sync_peer(node);
            }
        }
        Ok(())
    }
}
