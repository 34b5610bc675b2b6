//! Drives the [`Epochs`] of this node: opens one whenever its slots or the present nodes change, and
//! carries their reports and cleanups to where they belong. `docs/epochs.md` has the rules.

mod journaling;
mod minority;
mod presence;

use crate::effects::EffectQueue;
use crate::knowledge::Knowledge;
use crate::knowledge::lifecycle::Lifecycle;
use crate::reconciler::purging::Purging;
use crate::transmit::ControlNotice;
use journaling::Journaling;
use minority::{Census, MinorityBudget};
use presence::Presence;
use ringcached_calls::Peers;
use ringcached_cluster::epochs::{
    EpochReport, EpochTerms, Epochs, OwnFacts, PeerFacts, ProcessId, SlotList,
};
use ringcached_cluster::{ClusterView, Fitness, Member, NodeInfo};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_replication::{
    Authority, ClusterClock, JournalQueue, MissedWrites, Repairs, SharedView, Trust, WorkInFlight,
};
use ringcached_ring::NodeId;
use ringcached_store::Store;
use ringcached_sync::SlotSet;
use ringcached_telemetry::Clock;
use std::fmt;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

/// The records may take this part of the store's memory on top of it, within these limits. A journal
/// needs four bytes for each key.
const LOG_PART: u64 = 64;
const LOG_BYTES_MIN: u64 = 4 << 20;
const LOG_BYTES_MAX: u64 = 64 << 20;

/// How often absences and old records are looked at.
const REVIEW_MS: u64 = 1000;

/// The pause between two epochs that are opened only because the witness has failed.
const RETRY_MS: u64 = 100;

/// Records in which slots this node writes, and without whom.
pub(crate) struct EpochRecorder {
    handles: RecorderHandles,
    epochs: Epochs,
    presence: Presence,
    journaling: Journaling,
    minority: MinorityBudget,
    /// The journaled and the other slots of the last terms, with their encodings.
    slot_lists: [(SlotSet, SlotList); 2],
    /// Whether the terms of the open epoch may no longer hold.
    has_changed: bool,
    /// Whether the node has stopped executing since the epoch was opened.
    has_stopped: bool,
    /// Whether this side refuses writes and has none left to journal. Its epochs then claim no slots of
    /// absent nodes, who would lose them if the journal were lost.
    is_read_only: bool,
    resyncs: u64,
    opened_at: Timestamp,
    advanced_at: Timestamp,
    reviewed_at: Timestamp,
    /// After a stall this long, the others may have gone on without this node.
    stall_max: Duration,
}

/// What the recorder reads and changes outside the controller.
pub(crate) struct RecorderHandles {
    pub(crate) store: Arc<Store>,
    pub(crate) view: SharedView,
    pub(crate) clock: Arc<Clock>,
    pub(crate) cluster_clock: ClusterClock,
    pub(crate) authority: Arc<Authority>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) work: WorkInFlight,
    pub(crate) journal: Arc<JournalQueue>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) repairs: Arc<Repairs>,
    pub(crate) min_nodes_for_writes: usize,
}

impl EpochRecorder {
    pub(crate) fn new(
        handles: RecorderHandles,
        saved: Option<EpochReport>,
        info: &NodeInfo,
        detection_time: Duration,
        now: Timestamp,
    ) -> Self {
        let mut epochs =
            Epochs::new(ProcessId { node: info.node, started: info.generation }, detection_time);
        if let Some(saved) = saved {
            epochs.restore(saved, now);
        }
        handles.repairs.set_last_own_version(handles.store.versions().last_version());
        if handles.journal.end_unattended() {
            let unjournaled = SlotList::of_ascending(0..handles.store.replica().slots());
            epochs.open(EpochTerms { unjournaled, ..EpochTerms::default() }, now);
            epochs.write_off();
        }
        Self {
            handles,
            epochs,
            presence: Presence::new(now),
            journaling: Journaling::default(),
            minority: MinorityBudget::default(),
            slot_lists: Default::default(),
            has_changed: true,
            has_stopped: false,
            is_read_only: false,
            resyncs: 0,
            opened_at: now,
            advanced_at: now,
            reviewed_at: now,
            stall_max: detection_time * 3 / 4,
        }
    }

    pub(crate) fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    pub(crate) fn epochs_mut(&mut self) -> &mut Epochs {
        &mut self.epochs
    }

    /// Whether this node may begin to execute for the slots that it keeps.
    pub(crate) fn is_ready(&self) -> bool {
        self.epochs.is_informed()
            && self.epochs.is_active()
            && !self.has_changed
            && self.epochs.are_resyncs_heard()
            && !self.handles.trust.has_turned_away(|node| self.presence.is_present(node))
    }

    /// How many nodes have to serve for this one to take writes, as of the last advance.
    pub(crate) fn write_quorum(&self) -> usize {
        let for_journals = self.minority.write_quorum(
            self.epochs.recorded_bytes(),
            self.log_bytes(),
            self.advanced_at,
        );
        for_journals.max(self.handles.min_nodes_for_writes)
    }

    /// Asks some nodes to sync this one again.
    pub(crate) fn ask_for_resyncs(&mut self, is_asked: impl Fn(NodeId) -> bool) {
        self.resyncs += 1;
        self.epochs.ask_for_resyncs(is_asked);
    }

    /// How often this node has asked to be synced again.
    pub(crate) fn resyncs(&self) -> u64 {
        self.resyncs
    }

    /// Whether all live nodes have the journals of all writes so far.
    pub(crate) fn is_closed(&self) -> bool {
        self.epochs.own_epoch().is_none() && self.epochs.has_told_all()
    }

    /// Call it when this node stops executing. It may be about to follow another ring.
    pub(crate) fn stop(&mut self) {
        self.handles.repairs.set_last_own_version(self.handles.store.versions().last_version());
        self.has_stopped = true;
        self.has_changed = true;
    }

    /// Call it when a node has a new generation.
    pub(crate) fn mark_absent(&mut self, node: NodeId, known: &Knowledge) {
        self.presence.mark_absent(
            |other| other == node,
            &self.handles.view.load(),
            known,
            self.handles.clock.now(),
        );
        self.has_changed = true;
    }

    /// Call it before a view is published, so that no write by that view escapes the journal, and no
    /// request goes to a node that has just returned with old values.
    pub(crate) fn prepare_for(&mut self, view: &ClusterView, known: &Knowledge) {
        let live = known.membership().live_infos();
        let unjudged =
            live.filter(|info| self.epochs.generation_of(info.node) != Some(info.generation));
        self.handles.trust.distrust(&unjudged.map(|info| info.node).collect::<Vec<_>>());
        let is_gone = |node| !gets_writes(node, view, known);
        self.presence.mark_absent(
            is_gone,
            &self.handles.view.load(),
            known,
            self.handles.clock.now(),
        );
        if known.lifecycle().executes() {
            let of_absent = self.presence.slots_of_absent(view, &self.epochs, known);
            self.handles.journal.slots().add_all(&of_absent);
        }
        self.has_changed = true;
    }

    /// Whether [`EpochRecorder::advance`] should not wait for the next tick.
    pub(crate) fn is_due(&self) -> bool {
        self.has_changed
            || self.epochs.has_input()
            || !self.journaling.is_idle()
            || self.handles.journal.is_awaited()
    }

    /// Call it at every tick, and whenever it is due.
    pub(crate) fn advance(
        &mut self,
        known: &Knowledge,
        purging: &mut Purging,
        out: &mut EffectQueue,
    ) {
        let now = self.handles.clock.now();
        if now >= mem::replace(&mut self.advanced_at, now) + self.stall_max {
            self.epochs.enter_quarantine(now);
        }
        let is_ending = matches!(known.lifecycle(), Lifecycle::ShuttingDown | Lifecycle::Ended);
        self.epochs.set_unheard(is_ending || has_withdrawn(known), now);
        let view = Arc::clone(&self.handles.view.load());
        self.update_contacts(known);
        self.apply_cleanups(known, purging, now);
        if self.update_own_epoch(&view, purging.kept_slots(), known, now, out) {
            self.update_contacts(known);
            self.apply_cleanups(known, purging, now);
        }
        self.journaling.release(&self.epochs, now);

        let is_caught_up = known.lifecycle().executes() || self.epochs.is_informed();
        let takes_values = is_caught_up && known.is_on_ring(known.me()) && !purging.is_dropping();
        for (node, report) in
            self.epochs.poll_reports(OwnFacts { ring: known.ring_id(), takes_values }, now)
        {
            out.tell(vec![node], ControlNotice::Epochs(ringcached_wire::encode_epochs(&report)));
        }
        self.handles.trust.set_own_sequence(self.epochs.sequence());
    }

    fn update_contacts(&mut self, known: &Knowledge) {
        let membership = known.membership();
        let facts = |(node, &Member { generation, .. })| {
            let executes = membership.can_execute(node);
            let is_in_reach =
                known.is_linked(node) || executes && !self.handles.peers.is_unreachable(node);
            let is_awaited =
                is_in_reach && !has_withdrawn(known) && !membership.has_shut_down(node);
            (
                node,
                PeerFacts {
                    generation,
                    is_awaited,
                    executes,
                    is_present: self.presence.is_present(node),
                },
            )
        };
        // A node's new generation may arrive before its info. If it counted as gone meanwhile, its epoch
        // would be abandoned, and the nodes that have missed it would hide their items.
        let contacts = membership.live_members().filter(|&(node, member)| {
            member.current_info().is_some() || self.epochs.generation_of(node).is_some()
        });
        self.epochs.set_contacts(&contacts.map(facts).collect::<Vec<_>>());
    }

    fn apply_cleanups(&mut self, known: &Knowledge, purging: &mut Purging, now: Timestamp) {
        let trust = &self.handles.trust;
        let cleanups = self.epochs.advance(now);
        trust.set_peers(self.epochs.trust().collect(), self.epochs.is_bridge());
        let turned_away = trust.take_turned_away();
        let mut has_dropped = false;
        if !cleanups.is_empty() {
            trust.withhold_misses(now);
            has_dropped = purging.apply(&cleanups, known);
            // An absent node may have gained slots.
            self.has_changed = true;
        }
        trust.set_bridged_epochs(&self.epochs);
        if !trust.is_bridge() {
            self.handles.repairs.stale.release_withheld();
        }

        if has_dropped || !turned_away.is_empty() {
            self.ask_for_resyncs(|node| has_dropped || turned_away.contains(&node));
        }
    }

    /// Journals the new writes, in an epoch whose terms hold. Returns whether anything else has changed.
    fn update_own_epoch(
        &mut self,
        view: &ClusterView,
        kept: &SlotSet,
        known: &Knowledge,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> bool {
        let mut newcomers = known.membership().live_others();
        newcomers.retain(|&node| {
            !self.presence.is_present(node)
                && known.is_linked(node)
                && gets_writes(node, view, known)
        });
        // In this order: the writes that the admitted nodes have missed are in the queue by now.
        self.has_changed |=
            self.presence.admit(&newcomers, &self.epochs, known, &self.handles.work);
        let MissedWrites { keys, flushed_prefixes, missed_by, calls } = self.handles.journal.take();
        self.journaling.add_flushes(flushed_prefixes);
        self.journaling.add(&keys, calls, now);
        self.journaling.enter(&mut self.epochs, now, out);
        let has_stopped = mem::take(&mut self.has_stopped);
        let is_gone = |node| {
            has_stopped
                || missed_by.contains(&node)
                || self.handles.peers.is_unreachable(node) && !known.is_linked(node)
        };
        if has_stopped || self.presence.is_any_present(is_gone) {
            self.presence.mark_absent(is_gone, view, known, now);
            self.has_changed = true;
        }
        let is_read_only = self.handles.authority.lacks_write_quorum()
            && known.lifecycle().executes()
            && self.journaling.is_idle()
            && known.membership().live_infos().all(|info| self.presence.is_present(info.node));
        self.has_changed |= mem::replace(&mut self.is_read_only, is_read_only) != is_read_only;
        self.review(known, now);

        let own = self.epochs.own_epoch();
        let may_open = || {
            self.epochs.is_informed()
                && newcomers.iter().all(|&node| self.presence.is_present(node))
        };
        let is_joining = known.lifecycle().join().is_some() && known.is_on_ring(known.me());
        let is_needed = known.lifecycle().executes()
            || !self.journaling.is_idle()
            || is_joining && !has_stopped && (own.is_some() || may_open());
        let has_failed = self.journaling.needs_new_epoch()
            && now >= self.opened_at.after_ms(RETRY_MS)
            && self.epochs.next_witness().is_none_or(|witness| known.is_linked(witness.node));
        let has_other_witness = own.is_some_and(|own| {
            !own.terms.journaled.is_empty() && own.terms.witness != self.epochs.next_witness()
        });
        if !(mem::take(&mut self.has_changed)
            || has_failed
            || has_other_witness
            || is_needed != own.is_some())
        {
            return false;
        }
        let terms = is_needed.then(|| self.terms(view, kept, known));
        if has_failed || terms.as_ref() != self.epochs.own_epoch().map(|own| &own.terms) {
            self.replace_epoch(terms, now, out);
        }
        true
    }

    fn terms(&mut self, view: &ClusterView, kept: &SlotSet, known: &Knowledge) -> EpochTerms {
        let of_absent = self.presence.slots_of_absent(view, &self.epochs, known);
        self.handles.journal.slots().replace(&of_absent);
        let unjournaled = kept.without(&of_absent);
        let journaled =
            if self.is_read_only { SlotSet::default() } else { kept.without(&unjournaled) };
        for (slots, (listed, list)) in
            [journaled, unjournaled].into_iter().zip(&mut self.slot_lists)
        {
            if slots != *listed {
                *list = SlotList::of_ascending(slots.iter());
                *listed = slots;
            }
        }
        let [journaled, unjournaled] = self.slot_lists.each_ref().map(|(_, list)| list.clone());
        let witness = if journaled.is_empty() { None } else { self.epochs.next_witness() };
        EpochTerms { present: self.presence.present(), witness, journaled, unjournaled }
    }

    fn replace_epoch(&mut self, terms: Option<EpochTerms>, now: Timestamp, out: &mut EffectQueue) {
        if self.handles.store.versions().last_version() == Version::ZERO {
            self.epochs.close_unused();
        }
        let Some(terms) = terms else { return self.epochs.close() };
        self.epochs.open(terms, self.handles.cluster_clock.now());
        self.opened_at = now;
        self.journaling.start_over();
        self.journaling.enter(&mut self.epochs, now, out);
    }

    fn log_bytes(&self) -> u64 {
        (self.handles.store.memory_limit() / LOG_PART).clamp(LOG_BYTES_MIN, LOG_BYTES_MAX)
    }

    fn review(&mut self, known: &Knowledge, now: Timestamp) {
        if self.has_changed || now >= self.reviewed_at.after_ms(REVIEW_MS) {
            self.reviewed_at = now;
            self.handles.trust.trim_origins(self.epochs.bridged_since().unwrap_or(now));
            self.has_changed |= self.presence.review(&self.epochs, known, now);
            self.minority.update(Census::of(known), self.epochs.recorded_bytes(), now);
            let bytes = self.log_bytes() as usize;
            self.epochs
                .trim(if self.presence.has_long_been_full(now) { 0 } else { bytes }, 2 * bytes);
        }
    }
}

impl fmt::Debug for EpochRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EpochRecorder")
            .field("is_informed", &self.epochs.is_informed())
            .field("is_active", &self.epochs.is_active())
            .field("present", &self.presence.present())
            .field("trust", &self.epochs.trust().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

fn has_withdrawn(known: &Knowledge) -> bool {
    matches!(known.info().fitness, Fitness::Withdrawn(_))
}

fn gets_writes(node: NodeId, view: &ClusterView, known: &Knowledge) -> bool {
    known.is_on_ring(node) && view.roster().is_available(node)
}
