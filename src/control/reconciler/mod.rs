//! Changes what this node knows, and brings the view, the syncs and the store in line with it.
//!
//! There are three kinds of change: a transition of the lifecycle, a change among the members, and
//! a new ring. This file fixes the order of the consequences of each. Its callers decide when a
//! change is due.

mod fallback;
mod recovering;
mod rediscovery;
pub(crate) mod status;
mod view_publisher;

use crate::configuration::NodeConfiguration;
use crate::controller::ControllerConfig;
use crate::effects::{ControlEffect, EffectQueue};
use crate::failover::Takeover;
use crate::knowledge::Knowledge;
use crate::knowledge::lifecycle::{LifecycleEffect, LifecycleInput};
use crate::messages::SyncedBy;
use crate::syncs::{PeerSyncs, SyncInput};
use crate::transmit::ControlCall;
use crate::wiring::{self, ControlParts};
use fallback::Fallback;
use rediscovery::Rediscovery;
use ringcached_calls::Peers;
use ringcached_cluster::{
    AppliedRings, Cause, Fitness, HeldSecrets, Incompatibility, InfoVersion, LivenessNotice,
    Member, MemberChange, MemberChangeKind, MemberEvent, NodeInfo, Primaries, RingPhase, RingState,
    SecretId,
};
use ringcached_protocol::item::Timestamp;
use ringcached_recovery::epochs::EpochReport;
use ringcached_recovery::{Recovery, Trust};
use ringcached_replication::{
    Authority, Barrier, Flushes, JournalWait, Namespaces, Repairs, ReplicationParts, Router,
    WorkInFlight,
};
use ringcached_ring::{NodeId, RingError};
use ringcached_store::Store;
use ringcached_telemetry::Clock;
use ringcached_wire::NodeGeneration;
use ringcached_wire::gossip::Identity;
use status::StatusBoard;
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use view_publisher::ViewPublisher;

/// Owns the [`Knowledge`], and everything that has to follow it.
///
/// A method that returns a [`RingError`] could not build the view, so the previous one stays.
pub(crate) struct Reconciler {
    store: Arc<Store>,
    clock: Arc<Clock>,
    authority: Arc<Authority>,
    work: WorkInFlight,
    peers: Arc<Peers>,
    repairs: Arc<Repairs>,
    flushes: Arc<Flushes>,
    namespaces: Arc<Namespaces>,
    configuration: Arc<NodeConfiguration>,
    router: Rc<Router>,
    known: Knowledge,
    /// Work that must end before the lifecycle goes on.
    begun_work: Option<Barrier>,
    view: ViewPublisher,
    status: StatusBoard,
    takeover: Takeover,
    syncs: PeerSyncs,
    /// The receivers of this ring change's `fill`, for as long as a retry may rely on it.
    fill_receivers: Option<Vec<NodeId>>,
    recovery: Recovery<JournalWait>,
    trust: Arc<Trust>,
    min_nodes_for_writes: usize,
    resyncs_at_announce: u64,
    fallback: Fallback,
    rediscovery: Rediscovery,
}

impl Reconciler {
    /// Wires up the parts of a node that has just started. It has not published a view yet.
    pub(crate) fn new(
        config: &ControllerConfig,
        info: NodeInfo,
        saved: Option<EpochReport>,
        parts: &ReplicationParts,
        control: &ControlParts,
        router: &Rc<Router>,
        started: Timestamp,
    ) -> Self {
        parts.repairs.set_last_own_version(parts.store.versions().last_version());
        Self {
            trust: Arc::clone(&parts.trust),
            min_nodes_for_writes: config.min_nodes_for_writes,
            recovery: Recovery::new(
                wiring::recovery_handles(parts),
                saved,
                &info,
                config.detection_time,
                started,
            ),
            known: Knowledge::new(
                config,
                info,
                &parts.peers,
                &control.configuration,
                &parts.clock,
                started,
            ),
            begun_work: None,
            view: ViewPublisher::new(
                &parts.view,
                &parts.authority,
                &parts.mirrors,
                &parts.receipts,
                &parts.telemetry.watch,
                &parts.clock,
                &parts.cluster_clock,
            ),
            status: StatusBoard::new(
                &parts.overviews,
                &control.roster,
                &control.departures,
                &parts.cluster_clock,
                config.discovery,
            ),
            takeover: wiring::takeover(parts, control, router, config),
            syncs: wiring::peer_syncs(parts, router, started),
            fill_receivers: None,
            resyncs_at_announce: 0,
            fallback: Fallback::default(),
            rediscovery: Rediscovery::new(config.rediscovery_period),
            router: Rc::clone(router),
            store: Arc::clone(&parts.store),
            clock: Arc::clone(&parts.clock),
            authority: Arc::clone(&parts.authority),
            work: parts.work.clone(),
            peers: Arc::clone(&parts.peers),
            repairs: Arc::clone(&parts.repairs),
            flushes: Arc::clone(&parts.flushes),
            namespaces: Arc::clone(&parts.namespaces),
            configuration: Arc::clone(&control.configuration),
        }
    }

    pub(crate) fn known(&self) -> &Knowledge {
        &self.known
    }

    pub(crate) fn takeover(&self) -> &Takeover {
        &self.takeover
    }

    pub(crate) fn takeover_mut(&mut self) -> &mut Takeover {
        &mut self.takeover
    }

    /// Whether no items are left of the slots that this node has given up.
    pub(crate) fn is_purged(&self) -> bool {
        self.recovery.is_purged()
    }

    /// Whether this node has dropped all that it has to, and the others know that it may write.
    pub(crate) fn are_epochs_ready(&self) -> bool {
        self.recovery.is_ready()
    }

    /// A peer accepts an announcement once it has synced this node, which says nothing of later syncs.
    pub(crate) fn has_asked_for_sync_since_announce(&self) -> bool {
        self.recovery.resyncs() > self.resyncs_at_announce
    }

    pub(crate) fn recovery(&self) -> &Recovery<JournalWait> {
        &self.recovery
    }

    pub(crate) fn recovery_mut(&mut self) -> &mut Recovery<JournalWait> {
        &mut self.recovery
    }

    /// Whether no failover and no sync is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.takeover.has_recovered(self.known.rings())
            && !self.takeover.awaits_read_leases()
            && self.syncs.is_idle()
    }

    /// Builds and publishes the view from all that is known.
    pub(crate) fn publish(&mut self, out: &mut EffectQueue) -> Result<(), RingError> {
        self.view.update_write_quorum(self.write_quorum(), &self.known, out);
        self.view.update_partition_claim(&self.known, out);
        let view = self.known.build_view()?;
        self.takeover.hold_back(&self.fallback.update(&view, self.known.me()));
        self.recover(out, |recovery, situation| recovery.prepare_for(&view, situation));
        let executes = view.executes(self.known.me());
        self.takeover.leases().set_executes(executes);
        self.view.publish(view, &self.known);
        self.status.publish_roster(&self.known);
        self.publish_overview();
        self.syncs.sync_new_peers(&self.known);
        Ok(())
    }

    // The status for operators.

    pub(crate) fn publish_overview(&self) {
        self.status.publish_overview(&self.known);
    }

    /// See [`StatusBoard::set_overdue_nodes`].
    pub(crate) fn set_overdue_nodes(&mut self, nodes: Vec<NodeId>) -> bool {
        self.status.set_overdue_nodes(nodes)
    }

    pub(crate) fn set_join_troubles(&mut self, troubles: Vec<Box<str>>) {
        if let Some(join) =
            self.known.own_mut().join_mut().filter(|join| join.troubles() != troubles)
        {
            join.set_troubles(troubles);
            self.publish_overview();
        }
    }

    /// Says why this process must end, in a sentence for operators.
    pub(crate) fn set_end_reason(&mut self, reason: Option<Box<str>>) {
        self.status.publish_end_reason(reason, &self.known);
    }

    pub(crate) fn must_end(&self) -> bool {
        self.status.has_end_reason()
    }

    // Changes of this node's own state.

    /// Lets the lifecycle react to an input, and carries out the effects.
    pub(crate) fn transition(
        &mut self,
        input: LifecycleInput,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        let effects = self.known.own_mut().advance(input, self.clock.now());
        // A view that cannot be published must not stop the transition halfway.
        let results = effects.iter().map(|&effect| self.carry_out(effect, out));
        results.reduce(Result::and).unwrap_or(Ok(()))
    }

    fn carry_out(
        &mut self,
        effect: LifecycleEffect,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        match effect {
            LifecycleEffect::StopExecuting => {
                self.authority.step_down();
                self.forget_fill();
                self.stop_writing();
                self.begun_work = Some(self.work.barrier(None));
            }
            LifecycleEffect::Resume => self.authority.resume(),
            LifecycleEffect::Announce => self.known.own_mut().gossip_state(out),
            LifecycleEffect::CallPeers => {
                self.resyncs_at_announce = self.recovery.resyncs();
                let now = self.clock.now();
                let peers = self.known.peers_to_call(now);
                self.known.own_mut().call_peers(peers, &self.store, now, out);
            }
            LifecycleEffect::Adopt => self.known.own_mut().adopt_announcement(out),
            LifecycleEffect::Publish => return self.publish(out),
            LifecycleEffect::SyncPeers => self.syncs.sync_all(&self.known),
            LifecycleEffect::TakeSlots => {
                // One owner may have given this node the last write of a failed primary, which the
                // others lack. If that owner is giving up the slot, only this node can pass it on.
                if self.router.copies_per_key() > 2 {
                    self.syncs.check_soon();
                }
            }
        }
        Ok(())
    }

    /// Continues a step-down, a join or a shutdown once the work that was begun has ended.
    pub(crate) fn check_begun_work(&mut self, out: &mut EffectQueue) -> Result<(), RingError> {
        match self.begun_work.take_if(Barrier::is_over) {
            Some(_) => self.transition(LifecycleInput::WorkEnded, out),
            None => Ok(()),
        }
    }

    /// Joins again, because others have continued without this node. It serves again once the nodes
    /// that it considered down answer, or are found to be down once more.
    pub(crate) fn rejoin_after_partition(
        &mut self,
        generation: u64,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        self.known.own_mut().set_generation(generation);
        self.rejoin(out)
    }

    /// Joins again in the present generation, because others have continued without this node.
    pub(crate) fn rejoin(&mut self, out: &mut EffectQueue) -> Result<(), RingError> {
        self.known.membership_mut().make_down_refutable();
        // The nodes that continued must receive the writes that this node accepted.
        self.syncs.forget_begun();
        self.transition(LifecycleInput::Rejoin, out)
    }

    /// Announces again that this node joins, because the reply of a peer may have been lost.
    pub(crate) fn repeat_join_announce(&mut self, now: Timestamp, out: &mut EffectQueue) {
        self.known.own_mut().repeat_join_announce(now, out);
    }

    pub(crate) fn announce_fitness(&mut self, fitness: Fitness, out: &mut EffectQueue) {
        self.known.own_mut().gossip_fitness(fitness, out);
        self.publish_overview();
    }

    /// Tells the other nodes which secrets and settings this one has in its files.
    pub(crate) fn announce_configuration(
        &mut self,
        secrets: HeldSecrets<SecretId>,
        out: &mut EffectQueue,
    ) {
        let settings = self.configuration.configured_settings();
        if self.known.own_mut().gossip_configuration(secrets, settings, out) {
            self.publish_overview();
        }
    }

    /// Tells the other nodes of the latest flush.
    pub(crate) fn announce_flush_floor(&mut self, now: Timestamp, out: &mut EffectQueue) {
        let floor = self.store.flushes().flush_floor(now);
        if !self.known.own_mut().gossip_flush_floor(floor, out) {
            return;
        }
        if let Some(floors) = self.flushes.take_announcement(floor) {
            let flush = ControlCall::Flush(floors);
            // The flush was scheduled, so no client waits for the answers.
            out.call(self.known.membership().live_others(), flush, now);
        }
        self.publish_overview();
    }

    // Changes among the members.

    /// Tells the store and the operator of the slots that have no live owner in the published view.
    fn report_lost_slots(&self, out: &mut EffectQueue) {
        let now = self.clock.now();
        let lost: Vec<u32> = self.router.view(|view| view.slots_without_live_owner().collect());
        if !lost.is_empty() {
            let percent = (lost.len() * 100).div_ceil(self.store.replica().slots() as usize);
            out.push(ControlEffect::LogLostKeys(percent));
            self.store.replica().mark_slots_lost(lost.into_iter(), now);
        }
    }

    pub(crate) fn apply_event(
        &mut self,
        event: &MemberEvent,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        let changes = self.known.membership_mut().apply(event, now);
        self.apply_member_changes(changes, out)
    }

    /// Declares a node down here and in gossip, without waiting for the failure detector.
    pub(crate) fn declare_down(
        &mut self,
        peer: NodeGeneration,
        cause: Cause,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        let NodeGeneration { node, generation } = peer;
        let notice = LivenessNotice { node, generation, incarnation: 0, cause };
        self.apply_event(&MemberEvent::Down(notice), now, out)?;
        out.push(ControlEffect::DeclareDown(peer));
        Ok(())
    }

    /// Forgets the nodes that have been down for longer than the grace period.
    pub(crate) fn forget_members(
        &mut self,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        let changes = self.known.membership_mut().forget_expired(now);
        self.apply_member_changes(changes, out)
    }

    fn apply_member_changes(
        &mut self,
        changes: Vec<MemberChange>,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        if changes.is_empty() {
            return Ok(());
        }
        let lost = changes.iter().filter(|change| change.what == MemberChangeKind::Down);
        let lost: Vec<(NodeId, Cause)> = lost.map(|change| (change.node, change.cause)).collect();
        self.takeover.hold_back_failed(&changes);
        let only_suspicions = changes.iter().all(|change| {
            matches!(change.what, MemberChangeKind::Suspected | MemberChangeKind::Cleared)
        });
        for change in changes {
            self.apply_member_change(change, out);
        }
        if only_suspicions {
            self.view.publish_suspicions(&self.known, out);
            self.publish_overview();
            return Ok(());
        }
        self.publish(out)?;
        if !lost.is_empty() {
            self.report_lost_slots(out);
        }
        for (node, cause) in lost {
            if cause == Cause::NoAnswer && self.known.is_outnumbered() {
                // Most have come from the other side, which would lose their keys at the heal.
                ringcached_replication::fail_waiting_writes(&self.peers, node);
            }
            self.takeover.cut_off(node);
        }
        self.takeover.advance_read_leases(self.clock.now(), out);
        Ok(())
    }

    fn apply_member_change(&mut self, change: MemberChange, out: &mut EffectQueue) {
        let node = change.node;
        self.status.record_departure(&change, &self.known);
        self.takeover.handle_member_change(&change, &self.known);
        // The coordinator may not have noticed the absence.
        if matches!(change.what, MemberChangeKind::Down | MemberChangeKind::Returned)
            && self.known.is_on_ring(node)
        {
            self.forget_fill();
        }
        match change.what {
            MemberChangeKind::Down => {
                if let Some(info) =
                    self.known.members().find(node).and_then(|member| member.info.as_ref())
                {
                    let identity = Identity::new(node, info.generation, info.peer);
                    self.rediscovery.lost(identity, self.clock.now());
                }
            }
            MemberChangeKind::Forgotten => {
                self.known.membership_mut().forget(node);
                self.peers.forget(node);
                self.repairs.stale.forget(node);
                out.push(ControlEffect::Forget(node));
            }
            MemberChangeKind::Returned | MemberChangeKind::Found => {
                self.rediscovery.found(node);
                self.recovery
                    .mark_absent(node, &self.known.situation(self.authority.lacks_write_quorum()));
                // A node that was down may have kept links, which cannot outlive its generation. If
                // the next view counted on them, the writes with copies on them would fail.
                if let Some(peer) = self.peers.get(node) {
                    peer.end_links_before(change.generation);
                }
                // A node may have synced this one before gossip reported it for the first time.
                if change.what == MemberChangeKind::Returned
                    && let Some(join) = self.known.own_mut().join_mut()
                {
                    join.forget_sync(node);
                }
                open_link(node, &self.known, out);
            }
            MemberChangeKind::InfoChanged => open_link(node, &self.known, out),
            MemberChangeKind::Suspected | MemberChangeKind::Cleared => {}
        }
        self.syncs.handle_member_change(&change, &self.known);
        let info = self.known.members().find(node).and_then(|member| member.info.as_ref());
        let name = info.map_or_else(|| node.to_string().into(), |info| info.name.clone());
        out.push(ControlEffect::LogMember(change, name));
    }

    /// Leaves a node out of the view. Returns false if it was known to be incompatible.
    pub(crate) fn exclude(
        &mut self,
        peer: NodeGeneration,
        why: Incompatibility,
        out: &mut EffectQueue,
    ) -> Result<bool, RingError> {
        let is_new = self.known.membership_mut().mark_incompatible(peer.node, peer.generation, why);
        if is_new {
            self.publish(out)?;
            self.repairs.stale.forget(peer.node);
        }
        Ok(is_new)
    }

    /// Records that a node shuts down. The next view sends it no more copies.
    pub(crate) fn mark_shutting_down(&mut self, peer: NodeGeneration) {
        self.known.membership_mut().mark_shutting_down(peer.node, peer.generation);
    }

    /// Greets the nodes that went down, if that is due. `live` counts the other live nodes.
    pub(crate) fn greet_lost_nodes(&mut self, live: usize, now: Timestamp, out: &mut EffectQueue) {
        for lost in self.rediscovery.due(self.known.me(), live, now) {
            out.push(ControlEffect::Greet(lost));
        }
    }

    // Changes of the ring.

    /// Switches to a ring, and publishes the view by it.
    pub(crate) fn apply_rings(
        &mut self,
        applied: AppliedRings,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        let phase = applied.rings().phase;
        let settings = applied.rings().settings();
        let before = self.known.rings().map_or(self.known.info().configured, RingState::settings);
        if (settings.copies, settings.strict_quorum) != (before.copies, before.strict_quorum) {
            out.push(ControlEffect::LogSettings(settings));
        }
        self.count_repeats(applied.rings());
        self.known.set_rings(applied);
        self.status.set_overdue_nodes(Vec::new());
        let is_owner = self.known.owns(self.known.me());
        self.transition(LifecycleInput::PhaseApplied { phase, is_owner }, out)?;
        self.publish(out)?;

        Ok(())
    }

    /// Tells the transfers whether the next phase begins a ring change, repeats it or ends it.
    fn count_repeats(&self, next: &RingState) {
        let transfers = &self.repairs.transfers;
        let before = self.known.rings().filter(|rings| rings.is_same_change(next));
        match (before.map(|rings| rings.phase), next.phase) {
            (_, RingPhase::Settled) => transfers.end_ring_change(),
            (None, _) => transfers.begin_ring_change(),
            // A hand-over may fail before this node has heard of it.
            (Some(RingPhase::Fill | RingPhase::HandOver), RingPhase::Write) => {
                transfers.repeat_ring_change();
            }
            _ => {}
        }
    }

    /// Makes the next `fill` send its slots, even if an earlier one has.
    pub(crate) fn forget_fill(&mut self) {
        self.fill_receivers = None;
    }

    /// Starts the transfers and the purge of the phase that was just applied, and returns the nodes
    /// that receive slots. `fingerprint_before` is that of the previous ring.
    pub(crate) fn start_phase_work(
        &mut self,
        phase: RingPhase,
        mut transfers: Vec<(NodeId, Vec<u32>)>,
        fingerprint_before: u64,
    ) -> Vec<NodeId> {
        if phase == RingPhase::Settled {
            self.syncs.forget_marks(&self.known);
        }
        if phase == RingPhase::Fill {
            if let Some(receivers) = &self.fill_receivers {
                // They have been sent every write since, and whatever they lack is marked as stale.
                return receivers.clone();
            }
            let me = self.known.me();
            transfers.extend(self.router.view(|view| self.fallback.transfers(view, me)));
            if self.router.view(|view| view.is_returning(me)) {
                // This node is back after it was removed from the ring, and may have the only copies.
                // The coordinator may know of live nodes that this one has yet to hear from.
                let participants =
                    self.known.rings().into_iter().flat_map(|rings| &rings.participants);
                let mut others: BTreeSet<NodeId> =
                    participants.map(|participant| participant.node).collect();
                others.extend(self.known.membership().live_others());
                let others =
                    others.into_iter().filter(|&node| node != me && self.known.is_on_ring(node));
                transfers.extend(others.map(|node| (node, self.router.slots_kept_with(node))));
            }
            if !self.namespaces.table().is_fully_replicated() {
                // The plan takes any owner for as good as another, but some items are only at their primary.
                transfers.extend(
                    self.router.view(|view| Primaries::of(view).successors(self.known.me())),
                );
            }
        }
        let receivers: Vec<NodeId> = transfers.iter().map(|&(node, _)| node).collect();
        if phase == RingPhase::Fill {
            self.fill_receivers = Some(receivers.clone());
        }
        self.transfer(transfers);
        if fingerprint_before != self.known.ring_fingerprint() {
            self.syncs.restart_catch_ups(&self.known);
        }
        if fingerprint_before == 0 && self.store.stats().items > 0 {
            // This node joined with data that the other owners may lack.
            self.syncs.sync_all(&self.known);
        }

        receivers
    }

    /// Sends each node these slots, as far as they differ.
    pub(crate) fn transfer(&mut self, transfers: impl IntoIterator<Item = (NodeId, Vec<u32>)>) {
        for (node, slots) in transfers {
            self.syncs.transfer(node, slots);
        }
    }

    /// Asks all other nodes to sync this one again.
    pub(crate) fn ask_for_resyncs(&mut self) {
        self.recovery.ask_for_resyncs(|_| true);
    }

    /// Passes on what was written here while this node missed phases, and asks for what it has gained.
    pub(crate) fn make_up_for_missed_phases(&mut self, fingerprint_before: u64) {
        self.stop_writing();
        self.syncs.sync_all(&self.known);
        if fingerprint_before != self.known.ring_fingerprint() && self.known.owns(self.known.me()) {
            // Peers may have sent the new slots already, when this node had no use for them.
            self.ask_for_resyncs();
        }
    }

    /// Records that another coordinator sends the ring that this node already applies.
    pub(crate) fn set_coordinator(&mut self, ballot: u64, coordinator: NodeId) {
        self.known.set_coordinator(ballot, coordinator);
    }

    // The work on the data that the changes leave behind.

    /// Records that a peer has synced this node, as of the info that this node had `announced`.
    pub(crate) fn record_sync(&mut self, node: NodeId, announced: InfoVersion, by: SyncedBy) {
        if let Some(join) = self.known.own_mut().join_mut().filter(|join| join.includes(announced))
        {
            join.record_sync(node, by);
        }
    }

    /// Makes this node wait until all peers say once more that they have synced it.
    pub(crate) fn forget_syncs(&mut self) {
        if let Some(join) = self.known.own_mut().join_mut() {
            join.forget_syncs();
        }
    }

    /// See [`PeerSyncs::has_caught_up`].
    pub(crate) fn has_caught_up(&self, node: NodeId) -> bool {
        self.syncs.has_caught_up(node)
    }

    /// See [`PeerSyncs::ensure_sync_if_joining`].
    pub(crate) fn ensure_sync_if_joining(&mut self, node: NodeId) {
        self.syncs.ensure_sync_if_joining(node, &self.known);
    }

    pub(crate) fn advance_failover(&mut self) {
        if self.takeover.advance(self.known.rings()) {
            self.syncs.check_soon();
        }
    }

    pub(crate) fn advance_syncs(
        &mut self,
        input: SyncInput,
        now: Timestamp,
        out: &mut EffectQueue,
    ) {
        let epochs = self.recovery.epochs();
        let is_caught_up = self.known.lifecycle().executes() || epochs.is_informed();
        // The marks of a node that has left the ring only have to be cleared.
        let takes_values = |node| {
            is_caught_up && epochs.terms_of(node).takes_values
                || !self.known.is_on_ring(node)
                || !self.known.is_on_ring(self.known.me())
        };
        self.syncs.advance(input, &takes_values, now, out);
    }
}

impl fmt::Debug for Reconciler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reconciler")
            .field("own", self.known.own())
            .field("rings", &self.known.rings())
            .field("syncs", &self.syncs)
            .field("epochs", &self.recovery)
            .finish_non_exhaustive()
    }
}

fn open_link(node: NodeId, known: &Knowledge, out: &mut EffectQueue) {
    let member = known.members().find(node).filter(|member| member.is_live());
    let Some(info) = member.and_then(Member::current_info) else { return };
    let address = info.call_address();
    out.push(ControlEffect::Link { node, address, generation: info.generation });
}
