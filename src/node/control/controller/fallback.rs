//! Slots whose owners are all down. The nodes that have been up longest serve them, until an owner
//! returns or the slots get new owners.
//!
//! The first fallback nodes know every write that the owners miss. A node that replaces one of them
//! does not. If only such latecomers are left, they count the slot's past as forgotten, and the
//! owners drop their old items.

use super::purging::Receivers;
use super::state::Controller;
use crate::peers::slots::SlotSet;
use ringcached_cluster::{ClusterView, Member};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_store::IN_FLIGHT_MS;
use std::collections::{BTreeMap, BTreeSet};

/// This node's part in the slots that no owner has served since fallback nodes took them over.
#[derive(Debug, Default)]
pub(super) struct Fallback {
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
    /// Whether this node has the latest writes of a slot that no owner serves.
    pub(super) fn holds(&self, slot: u32) -> bool {
        self.served.contains(&slot) && !self.missing.contains(&slot)
    }

    /// Whether other fallback nodes have taken writes for a slot without this one.
    pub(super) fn misses(&self, slot: u32) -> bool {
        self.missing.contains(&slot)
    }

    fn update(&mut self, view: &ClusterView, me: NodeId, now: Version) -> FallbackChange {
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
}

impl Controller {
    /// Updates the slots that this node serves in place of down owners. It executes for new ones
    /// only after the leases of their owners have expired.
    pub(super) fn update_fallback_slots(&mut self, view: &ClusterView) {
        let me = self.info.node;
        let now = self.shared.store.version_time(self.shared.now());
        // An owner has served these since, so this node starts afresh, and is not late for them.
        self.retire(&self.reclaim_outdated(view));
        let change = self.fallback.update(view, me, Version::start_of(now));
        self.retire(&change.outdated);
        if !self.fallback.serving.is_empty() {
            self.cluster.stale.note_served(self.fallback.serving.iter().copied());
        }
        let forgotten = self.shared.store.forgotten();
        if change.is_first {
            // Writes in flight may be a little older.
            let from = Timestamp::from_unix_ms(now.unix_ms().saturating_sub(IN_FLIGHT_MS));
            forgotten.note_keys_from(Version::start_of(from));
        }
        if self.fallback.is_primary {
            self.failover.hold_back(&change.taken_over);
        }
        // In a minority, the nodes that seem down have lost nothing.
        if !self.lifecycle.executes() {
            self.fallback.late.clear();
        } else if self.has_majority(Member::is_live) {
            for slot in self.fallback.take_lost_slots(view, me) {
                forgotten.inherit(slot, self.fallback.began);
            }
        }
        if change.has_ended {
            self.purge(Receivers::Live);
        }
    }

    /// Counts as forgotten whatever the owners that are down had written, before their slots get new
    /// owners. One of them may have missed writes of another, or of a fallback node that has failed,
    /// and return with older values.
    pub(super) fn forget_lost_writes(&self) {
        // In a minority, the owners that seem down have lost nothing.
        if !self.has_majority(Member::is_live) {
            return;
        }
        let Fallback { serving, late, is_primary, began, .. } = &self.fallback;
        let is_replicated = self.router.copies_per_key() > 1;
        for &slot in serving.iter().filter(|it| is_replicated || *is_primary && late.contains(it)) {
            self.shared.store.forgotten().inherit(slot, *began);
        }
    }

    /// The slots that this node served in place of down owners and must transfer, by next owner.
    pub(super) fn fallback_transfers(&self) -> Vec<(NodeId, Vec<u32>)> {
        let Fallback { serving, is_primary, .. } = &self.fallback;
        let mut transfers: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        let mut reader = self.shared.view.reader();
        let view = reader.view();
        for &slot in serving.iter().filter(|_| *is_primary) {
            let owners = view.live_future_owners(slot).into_iter();
            for owner in owners.filter(|&owner| owner != self.info.node) {
                transfers.entry(owner).or_default().push(slot);
            }
        }
        transfers.into_iter().collect()
    }
}
