//! Slots whose owners are all down. The nodes that have been up longest serve them, until an owner
//! returns or the slots get new owners.
//!
//! The first fallback nodes know every write that the owners miss. A node that replaces one of them
//! does not. If only such latecomers are left, they count the slot's past as forgotten, and the
//! owners drop their old items.

use super::knowledge::Knowledge;
use super::purging::{Purging, Receivers};
use super::takeover::Takeover;
use crate::peers::slots::SlotSet;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{ClusterView, Member};
use ringcached_protocol::item::Version;
use ringcached_ring::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// This node's part in the slots that no owner has served since fallback nodes took them over.
pub(super) struct Fallback {
    shared: Arc<Shared>,
    router: Rc<Router>,
    /// The slots that this node serves now.
    serving: BTreeSet<u32>,
    /// This node is their primary. Otherwise it only keeps copies.
    is_primary: bool,
    /// The time of versions at which the last of them was added.
    began: Version,
    /// The slots that this node serves or has served.
    served: BTreeSet<u32>,
    /// The slots that other nodes serve, or served last, without this one.
    missing: BTreeSet<u32>,
    /// The served slots whose first writes this node has missed.
    late: BTreeSet<u32>,
}

/// What a new view changes for a fallback node.
struct FallbackChange {
    is_first: bool,
    /// The slots that it has become the primary of.
    taken_over: Vec<u32>,
    /// The slots that it serves from now on, and that others have served without it.
    outdated: SlotSet,
    /// Whether owners execute again for some slots that it has served.
    has_ended: bool,
}

impl Fallback {
    pub(super) fn new(shared: &Arc<Shared>, router: &Rc<Router>) -> Self {
        Self {
            shared: Arc::clone(shared),
            router: Rc::clone(router),
            serving: BTreeSet::new(),
            is_primary: false,
            began: Version::default(),
            served: BTreeSet::new(),
            missing: BTreeSet::new(),
            late: BTreeSet::new(),
        }
    }

    /// Whether this node has the latest writes of a slot that no owner serves.
    pub(super) fn holds(&self, slot: u32) -> bool {
        self.served.contains(&slot) && !self.missing.contains(&slot)
    }

    /// Whether other fallback nodes have taken writes for a slot without this one.
    pub(super) fn misses(&self, slot: u32) -> bool {
        self.missing.contains(&slot)
    }

    fn update_slots(&mut self, view: &ClusterView, me: NodeId, now: Version) -> FallbackChange {
        let served_before = self.served.len();
        for slots in [&mut self.served, &mut self.missing, &mut self.late] {
            slots.retain(|&slot| !view.has_executing_owner(slot));
        }
        let has_ended = self.served.len() < served_before;

        let serving: BTreeSet<u32> = view.fallback_slots(me).into_iter().collect();
        let is_primary = !serving.is_empty() && view.is_fallback_primary(me);
        if serving.is_empty() {
            let is_missed = |&slot: &u32| !view.receives_slot_writes(slot, me);
            self.missing.extend(view.slots_with_fallback().filter(is_missed));
        }
        let outdated: SlotSet =
            serving.iter().copied().filter(|slot| self.missing.remove(slot)).collect();
        self.late.extend(outdated.iter());
        self.served.extend(&serving);

        let had = |slot: &u32| self.is_primary && self.serving.contains(slot);
        let taken_over = serving.iter().copied().filter(|slot| is_primary && !had(slot)).collect();
        let is_first = self.serving.is_empty() && !serving.is_empty();
        if !serving.is_subset(&self.serving) {
            self.began = now;
        }
        self.serving = serving;
        self.is_primary = is_primary;
        FallbackChange { is_first, taken_over, outdated, has_ended }
    }

    /// Takes the slots to which an owner is returning, and whose first writes no node has any more.
    /// Any node that has them would have served longer than the primary.
    fn take_lost_slots(&mut self, view: &ClusterView, me: NodeId) -> BTreeSet<u32> {
        let is_lost = |&slot: &u32| view.is_fallback_primary(me) && view.has_live_owner(slot);
        let (lost, late) = self.late.iter().copied().partition(is_lost);
        self.late = late;
        lost
    }

    /// Updates the slots that this node serves in place of down owners. It executes for new ones
    /// only after the leases of their owners have expired.
    pub(super) fn update(
        &mut self,
        view: &ClusterView,
        known: &Knowledge,
        purging: &mut Purging,
        takeover: &mut Takeover,
    ) {
        let me = known.me();
        let now = self.shared.store.version_time(self.shared.now());
        // An owner has served these since, so this node starts afresh, and is not late for them.
        purging.retire(&purging.reclaim_outdated(view, known));
        let change = self.update_slots(view, me, Version::start_of(now));
        purging.retire(&change.outdated);
        if !self.serving.is_empty() {
            self.shared.cluster.stale.note_served(self.serving.iter().copied());
        }
        if change.is_first {
            self.shared.store.forgotten().note_keys_from(self.shared.cluster.in_sync_until());
        }
        if self.is_primary {
            takeover.hold_back(&change.taken_over);
        }
        // In a minority, the nodes that seem down have lost nothing.
        if !known.lifecycle().executes() {
            self.late.clear();
        } else if known.has_majority(Member::is_live) {
            for slot in self.take_lost_slots(view, me) {
                self.shared.store.forgotten().lose_history(slot, self.began);
            }
        }
        if change.has_ended {
            purging.request(Receivers::Live);
        }
    }

    /// Counts as forgotten whatever the owners that are down had written, before their slots get new
    /// owners. One of them may have missed writes of another, or of a fallback node that has failed,
    /// and return with older values.
    pub(super) fn forget_lost_writes(&self, known: &Knowledge) {
        // In a minority, the owners that seem down have lost nothing.
        if !known.has_majority(Member::is_live) {
            return;
        }
        let Self { serving, late, is_primary, began, .. } = self;
        let is_replicated = self.router.replica().copies_per_key() > 1;
        for &slot in serving.iter().filter(|it| is_replicated || *is_primary && late.contains(it)) {
            self.shared.store.forgotten().inherit(slot, *began, None);
        }
    }

    /// The slots that this node served in place of down owners and must transfer, by next owner.
    pub(super) fn transfers(&self, me: NodeId) -> Vec<(NodeId, Vec<u32>)> {
        let Self { serving, is_primary, .. } = self;
        let mut transfers: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        let mut reader = self.shared.view.reader();
        let view = reader.view();
        for &slot in serving.iter().filter(|_| *is_primary) {
            let owners = view.live_future_owners(slot).into_iter();
            for owner in owners.filter(|&owner| owner != me) {
                transfers.entry(owner).or_default().push(slot);
            }
        }
        transfers.into_iter().collect()
    }
}
