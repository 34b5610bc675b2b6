//! Connects the [`Epochs`] state machine to the rest of the node: opens a new epoch whenever the node's slots or the
//! present nodes change, applies the cleanups to the store, and has the reports sent.

use crate::client_hold::ClientHold;
use crate::command::{RecoveryCommand, RecoveryCommands};
use crate::context::{LifecycleStage, RecoveryContext, WritesEndedCheck};
use crate::epochs::{
    EpochId, EpochParams, EpochReport, Epochs, LocalStatus, PeerStatus, ProcessId, SlotList,
};
use crate::gaps::KeyGaps;
use crate::journal_queue::{JournalQueue, MissedWrites};
use crate::journaling::JournalPipeline;
use crate::outage::{LogUsage, Outage, OwnerStates, OwnerStatus};
use crate::presence::Presence;
use crate::purge_walk::Purges;
use crate::purging::Purger;
use crate::trust::Trust;
use ringcached_cluster::{ClusterView, Member, NodeInfo};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::Store;
use ringcached_sync::{Published, SlotSet};
use ringcached_telemetry::Clock;
use std::collections::BTreeSet;
use std::fmt;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

/// The epoch log may use `1 / LOG_MEMORY_DIVISOR` of the store's memory limit, in addition to that limit and within
/// the bounds below. A journal needs four bytes for each key.
const LOG_MEMORY_DIVISOR: u64 = 64;
const LOG_BYTES_MIN: u64 = 4 << 20;
const LOG_BYTES_MAX: u64 = 64 << 20;

/// The interval at which absences are expired and old records are trimmed.
const MAINTENANCE_INTERVAL_MS: u64 = 1000;

/// The pause between two epochs that are opened only because the witness has failed.
const WITNESS_RETRY_MS: u64 = 100;

/// After the network has healed, the kernel may take this long to retry its ARP request for a peer.
const ARP_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Drives recovery on the control thread. It records which slots this node writes to and which nodes miss those
/// writes, and drops the items that other nodes have overwritten in this node's absence.
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct Recovery<W> {
    handles: RecoveryHandles<W>,
    epochs: Epochs,
    presence: Presence,
    journaling: JournalPipeline<W>,
    purging: Purger,
    outage: Option<Outage>,
    /// The journaled and the unjournaled slots of the last epoch parameters, each with its cached encoding.
    slot_lists: [(SlotSet, SlotList); 2],
    /// Whether the parameters of the open epoch may be out of date.
    are_params_stale: bool,
    /// Whether the node has stopped executing since the epoch was opened.
    has_stopped_executing: bool,
    /// Whether this node refuses writes for lack of a quorum, and has no writes left to journal. Its epochs then omit
    /// the slots of absent nodes, because those nodes would have to drop these slots if the journal were lost.
    is_read_only: bool,
    has_asked_for_resync: bool,
    epoch_opened_at: Timestamp,
    /// When `advance` last ran. A long gap means that this node has stalled.
    advanced_at: Timestamp,
    last_maintenance_at: Timestamp,
    /// How long gossip takes to notice a silent node.
    detection_time: Duration,
    /// How long a node that is marked down may take to respond after the network has healed.
    reconnect_time: Duration,
}

/// What recovery shares with the other threads.
#[expect(missing_docs, reason = "the type of each part says what it is")]
pub struct RecoveryHandles<W> {
    pub store: Arc<Store>,
    pub view: Published<ClusterView>,
    pub clock: Arc<Clock>,
    pub journal: Arc<JournalQueue<W>>,
    pub trust: Arc<Trust>,
    pub purges: Arc<Purges>,
    pub gaps: Arc<KeyGaps>,
    pub hold: Arc<ClientHold>,
    /// Takes a snapshot of the writes in flight, and returns a closure that tells when they have all finished.
    pub watch_writes: Box<dyn Fn() -> WritesEndedCheck>,
}

impl<W> Recovery<W> {
    /// Starts recovery with the epochs that were `saved` in a warm file, if any. `greeting_period` is the interval at
    /// which this node tries to contact the nodes that are down.
    #[must_use]
    pub fn new(
        handles: RecoveryHandles<W>,
        saved: Option<EpochReport>,
        info: &NodeInfo,
        detection_time: Duration,
        greeting_period: Duration,
        now: Timestamp,
    ) -> Self {
        let mut epochs =
            Epochs::new(ProcessId { node: info.node, started: info.generation }, detection_time);
        let started = handles.store.versions().version_time(now);
        if let Some(saved) = saved {
            // The previous process may have dropped journaled keys while it was stopping, without receiving their new
            // values. So those keys count as missing.
            for journal in saved.missed_journals() {
                handles.gaps.add_keys(&journal.keys, started);
            }
            handles.gaps.mark_restart(started);
            epochs.restore(saved, now);
        } else {
            handles.gaps.add_unknown_keys(started);
        }
        if handles.journal.end_standalone() {
            let unjournaled_slots =
                SlotList::from_ascending(0..handles.store.replica().slot_count());
            epochs.open(EpochParams { unjournaled_slots, ..EpochParams::default() }, now);
            epochs.force_close();
        }
        Self {
            purging: Purger::new(&handles),
            handles,
            epochs,
            presence: Presence::new(now),
            journaling: JournalPipeline::new(),
            outage: None,
            slot_lists: Default::default(),
            are_params_stale: true,
            has_stopped_executing: false,
            is_read_only: false,
            has_asked_for_resync: false,
            epoch_opened_at: now,
            advanced_at: now,
            last_maintenance_at: now,
            detection_time,
            reconnect_time: ARP_RETRY_INTERVAL + greeting_period,
        }
    }

    /// The epochs that this node knows of.
    #[must_use]
    pub fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Handles a report from this generation of a node.
    pub fn handle_report(
        &mut self,
        node: NodeId,
        generation: u64,
        report: EpochReport,
    ) -> Vec<RecoveryCommand<W>> {
        let wants_sync = self.epochs.handle_report(generation, report);
        wants_sync.then_some(RecoveryCommand::Resync(node)).into_iter().collect()
    }

    /// The records for a warm file.
    ///
    /// During an outage, open epochs that have no other participant are omitted. Suppose that A and B are cut off
    /// from the rest, and both stop. A may still learn that B has opened an epoch alone. If B then comes back empty,
    /// its writes are lost with it, and the record would only make the majority drop its items in B's slots. Omitting
    /// it is safe, because B wasn't required to tell A, and brings the record itself if it keeps its memory.
    #[must_use]
    pub fn save_epochs(&self) -> EpochReport {
        let mut saved = self.epochs.save();
        if self.outage.is_some() {
            saved.epochs.retain(|epoch| !epoch.is_open_without_peers());
        }
        saved
    }

    /// Adds keys to another node's journal, as its witness. Returns false if the writer has to open a new epoch
    /// first.
    pub fn witness_keys(&mut self, epoch: EpochId, witness: ProcessId, keys: &[KeyHash]) -> bool {
        self.epochs.witness_keys(epoch, witness, keys)
    }

    /// Repeats the last report to a node, because it may have been lost with the previous link.
    pub fn handle_linked(&mut self, node: NodeId) {
        self.epochs.resend_report(node);
    }

    /// Whether all items have been purged from the slots that this node no longer keeps.
    #[must_use]
    pub fn is_purged(&self) -> bool {
        self.purging.is_idle()
    }

    /// Whether this node has learned of all writes that it has missed, and has dropped their keys.
    #[must_use]
    pub fn has_applied_journals(&self) -> bool {
        self.epochs.knows_all_epochs() && !self.purging.is_purging_cleanup()
    }

    /// Whether all live nodes have the record of this node's current epoch, and have acknowledged its requests for
    /// another slot sync.
    #[must_use]
    pub fn is_epoch_announced(&self) -> bool {
        self.epochs.is_own_epoch_active()
            && !self.are_params_stale
            && self.epochs.are_resyncs_acknowledged()
            && !self.handles.trust.has_refused_sender(|node| self.presence.is_present(node))
    }

    /// How many nodes have to be serving for this node to accept writes, as of the last [`Recovery::advance`]. Zero
    /// means that recovery imposes no such limit.
    #[must_use]
    pub fn write_quorum(&self) -> usize {
        self.outage
            .as_ref()
            .map_or(0, |outage| outage.write_quorum(self.log_usage(), self.advanced_at))
    }

    /// Whether this node is on one side of an even split and has overflowed its journals, so that the other side will
    /// have to drop all its items.
    #[must_use]
    pub fn has_overflowed_journals(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.has_overflowed_journals(self.log_usage()))
    }

    /// The nodes that are down, and until whose return this node hides items or refuses writes.
    #[must_use]
    pub fn awaited_nodes(&self, context: &RecoveryContext<'_>) -> BTreeSet<NodeId> {
        // While this node is still joining, items may only be hidden because live nodes haven't answered yet.
        let hides = context.is_executing() && self.handles.purges.hidden_slots() > 0;
        let mut awaited = if hides { self.epochs.awaited_nodes() } else { BTreeSet::new() };
        if context.lacks_write_quorum && self.write_quorum() > 0 {
            let owners = self.outage.iter().flat_map(Outage::owners);
            awaited.extend(owners.filter(|&node| context.owner_status(node) != OwnerStatus::Live));
        }
        awaited
    }

    /// Asks the nodes for which `is_asked` is true to send this node its missing items in another slot sync.
    pub fn ask_for_resyncs(&mut self, is_asked: impl Fn(NodeId) -> bool) {
        self.has_asked_for_resync = true;
        self.epochs.ask_for_resyncs(is_asked);
    }

    /// Whether this node has asked to be synced again since [`Recovery::clear_resync_flag`].
    #[must_use]
    pub fn has_asked_for_resync(&self) -> bool {
        self.has_asked_for_resync
    }

    /// Resets [`Recovery::has_asked_for_resync`]. Call it when this node announces that it is about to serve.
    pub fn clear_resync_flag(&mut self) {
        self.has_asked_for_resync = false;
    }

    /// Whether this node has no open epoch, and all live nodes have the journals of its closed epochs.
    #[must_use]
    pub fn is_epoch_closed_everywhere(&self) -> bool {
        self.epochs.own_epoch().is_none() && self.epochs.are_own_records_replicated()
    }

    /// Call it when this node stops executing requests. The next [`Recovery::advance`] marks all peers as absent,
    /// because this node may be about to follow another ring.
    pub fn handle_execution_stopped(&mut self) {
        self.has_stopped_executing = true;
        self.are_params_stale = true;
    }

    /// Hides all items until the other nodes have reported which writes this node has missed.
    pub fn enter_quarantine(&mut self) {
        self.epochs.enter_quarantine(self.handles.clock.now());
    }

    /// Marks a node as absent from this node's epochs. Call it when that node has a new generation.
    pub fn mark_absent(&mut self, node: NodeId, context: &RecoveryContext<'_>) {
        self.presence.mark_absent(
            |other| other == node,
            &self.handles.view.load(),
            context,
            self.handles.clock.now(),
        );
        self.are_params_stale = true;
    }

    /// Call it before a view is published, so that every write that is routed by that view is journaled if a node
    /// misses it, and no request goes to a node that has just returned with old values.
    pub fn prepare_for_view(
        &mut self,
        view: &ClusterView,
        context: &RecoveryContext<'_>,
    ) -> Vec<RecoveryCommand<W>> {
        let mut out = Vec::new();
        self.purging.prepare_for_view(view, &self.handles.view.load(), context, &mut out);
        self.purging.emit_commands(context, &mut out);
        let live = context.membership.live_infos();
        let unevaluated =
            live.filter(|info| self.epochs.generation_of(info.node) != Some(info.generation));
        self.handles.trust.distrust(&unevaluated.map(|info| info.node).collect::<Vec<_>>());
        let has_settled = self.handles.view.load().has_new_primaries();
        let straggles = |node| {
            has_settled && context.rings.is_some_and(|rings| rings.stragglers.contains(&node))
        };
        let is_gone = |node| !context.receives_writes(node, view) || straggles(node);
        self.presence.mark_absent(
            is_gone,
            &self.handles.view.load(),
            context,
            self.handles.clock.now(),
        );
        if context.is_executing() {
            let of_absent = self.presence.slots_of_absent(view, &self.epochs, context);
            self.handles.journal.slots().add_all(&of_absent);
        }
        self.are_params_stale = true;
        out
    }

    /// Whether [`Recovery::advance`] should not wait for the next tick.
    #[must_use]
    pub fn is_advance_due(&self) -> bool {
        self.are_params_stale
            || self.epochs.has_new_input()
            || !self.journaling.is_idle()
            || self.handles.journal.has_waiting_client()
    }

    /// Updates the epochs and the store from all inputs so far. Call it at every tick, and whenever
    /// [`Recovery::is_advance_due`] returns true.
    pub fn advance(&mut self, context: &RecoveryContext<'_>) -> Vec<RecoveryCommand<W>> {
        let mut commands = Vec::new();
        let out = &mut commands;
        self.purging.advance(out);
        let now = self.handles.clock.now();
        // After a stall this long, the others may have declared this node down and written without it.
        if now >= mem::replace(&mut self.advanced_at, now) + self.detection_time * 3 / 4 {
            self.epochs.enter_quarantine(now);
        }
        let is_out_of_service =
            context.stage == LifecycleStage::ShuttingDown || context.me.health.is_withdrawn();
        self.epochs.set_out_of_service(is_out_of_service, now);
        self.epochs.set_dismissed(context.membership.dismissed());
        let view = Arc::clone(&self.handles.view.load());
        self.update_contacts(context);
        self.apply_cleanups(context, now, out);
        if self.update_own_epoch(&view, context, now, out) {
            self.update_contacts(context);
            self.apply_cleanups(context, now, out);
        }
        self.update_outage(context, now);
        self.journaling.release_writes(&self.epochs, now, out);

        // Reports are sent after the cleanups, because they make peers accept this node's values. This node only asks
        // for values once the purge has finished, because the store would ignore some of them until then.
        let is_caught_up = context.is_executing() || self.epochs.knows_all_epochs();
        let accepts_values = is_caught_up
            && context.is_on_ring(context.me.node)
            && !self.purging.is_purging_cleanup();
        let reports = self.epochs.poll_reports(
            LocalStatus { ring: context.ring_id(context.me.node), accepts_values },
            now,
        );
        // A node that has withdrawn is about to be cut off, so it sends no reports. If it announced a new epoch now,
        // it couldn't announce the epoch's end, and the other nodes would hide their items until it returned.
        if !context.me.health.is_withdrawn() {
            let send = |(node, report)| RecoveryCommand::SendReport(node, Box::new(report));
            out.extend(reports.into_iter().map(send));
        }
        self.handles.trust.set_own_sequence(self.epochs.sequence());
        self.purging.emit_commands(context, out);
        commands
    }

    fn update_contacts(&mut self, context: &RecoveryContext<'_>) {
        let membership = context.membership;
        let status = |(node, &Member { generation, .. })| {
            let is_executing = membership.can_execute(node);
            let is_in_reach = context.peers.is_linked(node)
                || is_executing && !context.peers.is_unreachable(node);
            let is_awaited =
                is_in_reach && !context.me.health.is_withdrawn() && !membership.has_shut_down(node);
            (
                node,
                PeerStatus {
                    generation,
                    is_awaited,
                    is_executing,
                    is_present: self.presence.is_present(node),
                },
            )
        };
        // A node's new generation may arrive before its info. If it counted as gone meanwhile, its epoch
        // would be abandoned, and the nodes that have missed it would hide their items.
        let contacts = membership.live_members().filter(|&(node, member)| {
            member.current_info().is_some() || self.epochs.generation_of(node).is_some()
        });
        self.epochs.set_contacts(&contacts.map(status).collect::<Vec<_>>());
    }

    fn apply_cleanups(
        &mut self,
        context: &RecoveryContext<'_>,
        now: Timestamp,
        out: &mut RecoveryCommands<W>,
    ) {
        let trust = &self.handles.trust;
        let cleanups = self.epochs.advance(now);
        trust.set_peers(self.epochs.trusted_sequences().collect(), self.epochs.is_bridge());
        let refused_senders = trust.take_refused_senders();
        let mut has_dropped = false;
        if !cleanups.is_empty() {
            trust.withhold_misses(now);
            has_dropped = self.purging.apply(&cleanups, context);
            out.push(RecoveryCommand::InvalidateMirrors);
            // An absent node may have gained slots.
            self.are_params_stale = true;
        }
        trust.set_bridged_epochs(&self.epochs);
        // Any owner may have a dropped item, whereas a refused value only has to come from its sender again.
        if has_dropped || !refused_senders.is_empty() {
            self.ask_for_resyncs(|node| has_dropped || refused_senders.contains(&node));
        }
    }

    /// Journals the new writes, and opens a new epoch if the parameters of the current one are out of date. Returns
    /// whether anything other than the journal may have changed.
    fn update_own_epoch(
        &mut self,
        view: &ClusterView,
        context: &RecoveryContext<'_>,
        now: Timestamp,
        out: &mut RecoveryCommands<W>,
    ) -> bool {
        let mut newcomers = context.membership.live_others();
        newcomers.retain(|&node| {
            !self.presence.is_present(node)
                && context.peers.is_linked(node)
                && context.receives_writes(node, view)
        });
        // Admit nodes before draining the queue, so that the queue already has all writes that they have missed.
        self.are_params_stale |= self.presence.admit_as_present(
            &newcomers,
            &self.epochs,
            context,
            &self.handles.watch_writes,
        );
        let MissedWrites { keys, flushed_prefixes, missed_by, pending_acks } =
            self.handles.journal.take();
        self.journaling.add_flushes(flushed_prefixes);
        self.journaling.add(&keys, pending_acks, now);
        self.journaling.write_to_journal(&mut self.epochs, now, out);
        let has_stopped_executing = mem::take(&mut self.has_stopped_executing);
        let is_gone = |node| {
            has_stopped_executing
                || missed_by.contains(&node)
                || context.peers.is_unreachable(node) && !context.peers.is_linked(node)
        };
        if has_stopped_executing || self.presence.is_any_present(is_gone) {
            self.presence.mark_absent(is_gone, view, context, now);
            self.are_params_stale = true;
        }
        let is_read_only = context.lacks_write_quorum
            && context.is_executing()
            && self.journaling.is_idle()
            && context.membership.live_infos().all(|info| self.presence.is_present(info.node));
        self.are_params_stale |= mem::replace(&mut self.is_read_only, is_read_only) != is_read_only;
        self.run_maintenance(context, now);

        let own = self.epochs.own_epoch();
        let may_open = || {
            self.epochs.knows_all_epochs()
                && newcomers.iter().all(|&node| self.presence.is_present(node))
        };
        let is_joining =
            context.stage == LifecycleStage::Joining && context.is_on_ring(context.me.node);
        let is_needed = context.is_executing()
            || !self.journaling.is_idle()
            || is_joining && !has_stopped_executing && (own.is_some() || may_open());
        let has_failed = self.journaling.needs_new_epoch()
            && now >= self.epoch_opened_at.after_ms(WITNESS_RETRY_MS)
            && self
                .epochs
                .next_witness()
                .is_none_or(|witness| context.peers.is_linked(witness.node));
        let has_other_witness = own.is_some_and(|own| {
            !own.params.journaled_slots.is_empty()
                && own.params.witness != self.epochs.next_witness()
        });
        if !(mem::take(&mut self.are_params_stale)
            || has_failed
            || has_other_witness
            || is_needed != own.is_some())
        {
            return false;
        }
        let params = is_needed.then(|| self.next_epoch_params(view, context));
        if has_failed || params.as_ref() != self.epochs.own_epoch().map(|own| &own.params) {
            self.replace_epoch(params, now, out);
        }
        true
    }

    fn next_epoch_params(
        &mut self,
        view: &ClusterView,
        context: &RecoveryContext<'_>,
    ) -> EpochParams {
        let of_absent = self.presence.slots_of_absent(view, &self.epochs, context);
        self.handles.journal.slots().replace(&of_absent);
        let kept = self.purging.kept_slots();
        let unjournaled_slots = kept.without(&of_absent);
        let journaled_slots =
            if self.is_read_only { SlotSet::default() } else { kept.without(&unjournaled_slots) };
        for (slots, (listed, list)) in
            [journaled_slots, unjournaled_slots].into_iter().zip(&mut self.slot_lists)
        {
            if slots != *listed {
                *list = SlotList::from_ascending(slots.iter());
                *listed = slots;
            }
        }
        let [journaled_slots, unjournaled_slots] =
            self.slot_lists.each_ref().map(|(_, list)| list.clone());
        let witness = if journaled_slots.is_empty() { None } else { self.epochs.next_witness() };
        EpochParams {
            present: self.presence.present(),
            witness,
            journaled_slots,
            unjournaled_slots,
        }
    }

    fn replace_epoch(
        &mut self,
        params: Option<EpochParams>,
        now: Timestamp,
        out: &mut RecoveryCommands<W>,
    ) {
        if self.handles.store.versions().last_version() == Version::ZERO {
            self.epochs.close_unused();
        }
        let Some(params) = params else { return self.epochs.close() };
        self.epochs.open(params, self.handles.store.versions().version_time(now));
        self.epoch_opened_at = now;
        self.journaling.rejournal_all();
        self.journaling.write_to_journal(&mut self.epochs, now, out);
    }

    fn update_outage(&mut self, context: &RecoveryContext<'_>, now: Timestamp) {
        let status = &|node| context.owner_status(node);
        let owner_states = OwnerStates {
            owners: &context.owners(),
            status,
            present_count: self.presence.present_count() + 1,
        };
        self.outage = Outage::update(self.outage.take(), &owner_states, self.log_usage(), now);
        let is_silent = |node| context.is_silent(node, self.detection_time, now);
        if self
            .outage
            .as_mut()
            .is_some_and(|outage| outage.detect_new_split(&owner_states, is_silent))
        {
            self.handles.hold.forget_clients();
        }
        let wait = match &self.outage {
            // A node that is live again has yet to report its journals, so clients wait longer.
            Some(outage)
                if outage.owners().any(|node| {
                    context.membership.is_live(node) && !self.presence.is_present(node)
                }) =>
            {
                Some(self.reconnect_time + self.detection_time)
            }
            Some(_) => Some(self.reconnect_time),
            // Track clients without delaying them, so that those which are active now won't wait once the outage
            // begins.
            None => owner_states.has_lost_half(is_silent).then_some(Duration::ZERO),
        };
        self.handles.hold.set_wait(wait);
    }

    fn log_usage(&self) -> LogUsage {
        let capacity_bytes = (self.handles.store.memory_limit() / LOG_MEMORY_DIVISOR)
            .clamp(LOG_BYTES_MIN, LOG_BYTES_MAX);
        LogUsage { recorded_bytes: self.epochs.recorded_bytes(), capacity_bytes }
    }

    /// Expires absent nodes, and trims the epoch log, the gap log and the value origins.
    fn run_maintenance(&mut self, context: &RecoveryContext<'_>, now: Timestamp) {
        if self.are_params_stale
            || now >= self.last_maintenance_at.after_ms(MAINTENANCE_INTERVAL_MS)
        {
            self.last_maintenance_at = now;
            self.handles.trust.trim_origins(self.epochs.bridged_since().unwrap_or(now));
            self.handles.gaps.trim(self.handles.store.versions().version_time(now));
            self.are_params_stale |= self.presence.update_absences(&self.epochs, context, now);
            let bytes = self.log_usage().capacity_bytes as usize;
            self.epochs
                .trim(if self.presence.has_no_recent_absence(now) { 0 } else { bytes }, 2 * bytes);
        }
    }
}

impl<W> fmt::Debug for Recovery<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recovery")
            .field("knows_all_epochs", &self.epochs.knows_all_epochs())
            .field("is_active", &self.epochs.is_own_epoch_active())
            .field("present", &self.presence.present())
            .field("trust", &self.epochs.trusted_sequences().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PurgeWalk;
    use crate::epochs::{Cleanup, CleanupCause, Journal};
    use ringcached_calls::Peers;
    use ringcached_cluster::{ClusterSettings, Membership};
    use ringcached_protocol::item::{Expiry, HashedKey, Key, Op, StoreMode, StoreOp};
    use ringcached_ring::{Layout, Node, Ring};
    use ringcached_store::StoreConfig;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
    const ME: NodeId = NodeId(1);
    const CAUSE: CleanupCause = CleanupCause::Quarantine;

    /// A node with the items `a`, `b` and `c`, each in a slot of its own.
    struct Scene {
        recovery: Recovery<()>,
        store: Arc<Store>,
        me: NodeInfo,
    }

    impl Scene {
        fn new() -> Self {
            let layout = Layout::default();
            let ring = Ring::new(&layout, &[Node::new(ME)]).unwrap();
            let config = StoreConfig {
                seed: layout.seed,
                slot_bits: layout.slot_bits,
                node: 1,
                ..StoreConfig::default()
            };
            let store = Arc::new(Store::new(&config, NOW));
            let handles = RecoveryHandles {
                store: Arc::clone(&store),
                view: Published::new(ClusterView::settled(&ring)),
                clock: Arc::new(Clock::new(|| NOW)),
                journal: Arc::new(JournalQueue::new(store.replica().slot_count())),
                trust: Arc::default(),
                purges: Arc::default(),
                gaps: Arc::default(),
                hold: Arc::default(),
                watch_writes: Box::new(|| Box::new(|| true)),
            };
            let address = "127.0.0.1:1".parse().unwrap();
            let mut me = NodeInfo::new(ME, address, 1, ClusterSettings::with_copies(2));
            me.is_warm = true;
            let second = Duration::from_secs(1);
            let recovery = Recovery::new(handles, None, &me, second, second, NOW);
            let scene = Self { recovery, store, me };
            for name in ["a", "b", "c"] {
                scene.set(name);
            }
            scene
        }

        fn set(&self, name: &str) {
            let set = Op::Store(StoreOp::new(StoreMode::Set, b"v", Expiry::Never));
            self.store.apply(key(name), NOW, &set, |_, _| ());
        }

        fn slot_of(&self, name: &str) -> SlotList {
            SlotList::from_ascending([self.store.replica().slot(key(name).hash)])
        }

        fn visible_items(&self) -> String {
            let is_visible = |name| self.store.replica().find(key(name).hash, NOW, |_, _| ());
            ["a", "b", "c"].into_iter().filter(|name| is_visible(name).is_some()).collect()
        }

        fn apply(&mut self, cleanup: Cleanup) {
            let context = RecoveryContext {
                me: &self.me,
                stage: LifecycleStage::Joining,
                rings: None,
                membership: &Membership::new(ME, NOW, Duration::ZERO),
                peers: &Peers::new(1, &Arc::default()),
                lacks_write_quorum: false,
            };
            self.recovery.purging.apply(&[cleanup], &context);
        }

        fn finish_purge(&mut self) {
            let mut walk = PurgeWalk::default();
            while walk.step(&self.recovery.handles.purges, &self.store) {}
            self.recovery.purging.advance::<()>(&mut Vec::new());
        }
    }

    fn key(name: &str) -> HashedKey<'_> {
        HashedKey::new(Layout::default().seed, Key::new(name.as_bytes()).unwrap())
    }

    fn drop_and_unhide(keys: &[&str], slots: Option<SlotList>) -> Cleanup {
        let keys = keys.iter().map(|name| key(name).hash.fingerprint()).collect();
        Cleanup::DropAndUnhide(CAUSE, Arc::new(Journal { keys, prefixes: Vec::new() }), slots)
    }

    #[test]
    fn hidden_items_come_back_unless_their_key_or_their_slot_was_written() {
        let mut scene = Scene::new();
        scene.apply(Cleanup::Hide(CAUSE, None));
        assert_eq!(scene.visible_items(), "");
        scene.apply(drop_and_unhide(&["a"], Some(scene.slot_of("b"))));
        assert_eq!(scene.visible_items(), "c");
        scene.finish_purge();
        assert_eq!(scene.visible_items(), "c");
    }

    #[test]
    fn an_item_that_is_written_while_its_slot_is_hidden_is_not_dropped_with_the_slot() {
        let mut scene = Scene::new();
        scene.apply(Cleanup::Hide(CAUSE, None));
        scene.set("b");
        assert_eq!(scene.visible_items(), "b");
        scene.apply(drop_and_unhide(&[], None));
        scene.finish_purge();
        assert_eq!(scene.visible_items(), "b");
    }

    #[test]
    fn a_node_whose_items_all_came_from_others_drops_them_instead_of_hiding_them() {
        let mut scene = Scene::new();
        scene.me.is_warm = false;
        scene.apply(Cleanup::Hide(CAUSE, Some(scene.slot_of("a"))));
        scene.apply(drop_and_unhide(&[], Some(SlotList::default())));
        assert_eq!(scene.visible_items(), "bc");
    }

    #[test]
    fn a_journal_counts_as_applied_only_once_its_keys_are_purged() {
        let mut scene = Scene::new();
        let progress =
            |scene: &Scene| (scene.recovery.has_applied_journals(), scene.recovery.is_purged());
        assert_eq!(progress(&scene), (false, true), "no epoch has been looked at yet");
        scene.recovery.epochs.advance(NOW);
        assert_eq!(progress(&scene), (true, true));
        scene.apply(drop_and_unhide(&["a"], Some(SlotList::default())));
        assert_eq!(progress(&scene), (false, false));
        scene.finish_purge();
        assert_eq!(progress(&scene), (true, true));
    }
}
