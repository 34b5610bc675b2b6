//! Slots that this node has given up, after a ring change or after serving them as a fallback node.
//! Other nodes write to them, and this one does not hear of it. Each goes through three steps:
//!
//! 1. It is **outdated** until the owners have its items, which are of no other use any more.
//! 2. It is **retired**: its items are hidden at once, and a purge frees their memory.
//! 3. It is empty, and a sync may fill it again.

use super::fallback::Fallback;
use super::knowledge::Knowledge;
use crate::peers::slots::SlotSet;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{ClusterView, RingPhase};
use ringcached_sync::Locked;
use std::rc::Rc;
use std::sync::Arc;

/// The remaining work for the slots that this node has given up.
pub(super) struct Purging {
    shared: Arc<Shared>,
    router: Rc<Router>,
    /// Some of them may not be marked as outdated yet.
    is_requested: bool,
    /// Set until the outdated ones are retired.
    waits_for: Option<Receivers>,
    has_retired_items: bool,
}

/// The owners that must have received the outdated slots before they are retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Receivers {
    Live,
    /// Also those that are down, because this node may have the only copy of some items.
    All,
}

impl Purging {
    pub(super) fn new(shared: &Arc<Shared>, router: &Rc<Router>) -> Self {
        Self {
            shared: Arc::clone(shared),
            router: Rc::clone(router),
            is_requested: false,
            waits_for: None,
            has_retired_items: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waits_for.is_none() && !self.has_retired_items
    }

    /// Starts to remove all items of the slots that this node no longer keeps.
    pub(super) fn request(&mut self, receivers: Receivers) {
        self.is_requested = true;
        self.waits_for = self.waits_for.max(Some(receivers));
    }

    pub(super) fn advance(&mut self, known: &Knowledge, fallback: &Fallback) {
        if self.has_retired_items && self.shared.cluster.purges.are_finished() {
            self.finish(known, fallback);
        }
        if std::mem::take(&mut self.is_requested) {
            self.mark_outdated(known, fallback);
        }
    }

    /// Retires the outdated slots once their owners have been synced.
    pub(super) fn retire_if_received(&mut self, known: &Knowledge) {
        if self.waits_for.is_some_and(|receivers| self.have_received_all(receivers, known)) {
            self.waits_for = None;
            let outdated = self.shared.cluster.outdated.locked().slots().collect();
            self.retire(&outdated);
        }
    }

    fn mark_outdated(&mut self, known: &Knowledge, fallback: &Fallback) {
        let given_up = self.given_up_slots(fallback);
        let live = known.membership().live_others().into_iter().collect();
        self.shared.cluster.outdated.locked().add(&given_up, self.shared.now(), live);
        if known.lifecycle().executes() {
            // Other fallback nodes have newer writes for these, so the owners need nothing from here.
            self.retire(&given_up.iter().filter(|&slot| fallback.misses(slot)).collect());
        }
    }

    /// Handles the outdated slots that this node keeps again in the next view. Returns those that it
    /// serves as a fallback node. An owner may have overwritten their items since.
    pub(super) fn reclaim_outdated(&self, view: &ClusterView, known: &Knowledge) -> SlotSet {
        let me = known.me();
        let mut outdated = self.shared.cluster.outdated.locked();
        if outdated.is_empty() {
            return SlotSet::default();
        }
        // Phase `write` waits for the purge. A node that has missed it catches up like any other.
        if known.rings().is_none_or(|rings| rings.phase != RingPhase::Write) {
            let owned = outdated.slots().filter(|&it| view.receives_slot_writes(it, me)).collect();
            outdated.remove(&owned);
        }
        view.fallback_slots(me).into_iter().filter(|&slot| outdated.contains(slot)).collect()
    }

    /// Hides the items of these slots, and forgets that this node has served them.
    pub(super) fn retire(&mut self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        self.shared.cluster.stale.remove_served(slots);
        self.shared.store.retire(slots.iter());
        self.shared.cluster.outdated.locked().remove(slots);
        self.shared.cluster.purges.request();
        self.shared.cluster.transfers.wake();
        self.has_retired_items = true;
    }

    fn finish(&mut self, known: &Knowledge, fallback: &Fallback) {
        let store = &self.shared.store;
        store.end_retirement();
        self.has_retired_items = false;
        // A worker may have stored a copy by the old view just after its slot was retired.
        let has_items = |slot| store.digest(slot as usize) != Some(0);
        if known.lifecycle().executes() && self.given_up_slots(fallback).iter().any(has_items) {
            self.request(Receivers::Live);
        }
    }

    fn given_up_slots(&self, fallback: &Fallback) -> SlotSet {
        let own = self.router.replica().own_slots();
        let is_given_up = |&slot: &u32| !own.contains(slot) && !fallback.holds(slot);
        (0..self.shared.store.slots()).filter(is_given_up).collect()
    }

    fn have_received_all(&self, receivers: Receivers, known: &Knowledge) -> bool {
        let Some(rings) = known.rings() else { return false };
        rings.new.iter().all(|node| {
            let member = known.members().find(node.id).filter(|member| member.is_compatible());
            let must_be_synced =
                member.is_some_and(|member| receivers == Receivers::All || member.is_live());
            node.id == known.me() || !must_be_synced || self.shared.cluster.stale.is_synced(node.id)
        })
    }
}
