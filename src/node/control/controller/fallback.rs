//! Slots whose owners are all down. The nodes that have been up longest serve them, until an owner
//! returns or the slots get new owners.

use super::state::{Controller, FallbackSlots};
use ringcached_cluster::{ClusterView, Member};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_store::IN_FLIGHT_MS;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

impl Controller {
    /// Updates the slots that this node serves in place of down owners. It executes for new ones
    /// only after the leases of their owners have expired.
    ///
    /// Returns whether the purge must start again. It must if owners serve some of the slots again,
    /// or if this node serves more slots than when a running purge began.
    pub(super) fn update_fallback_slots(&mut self, view: &ClusterView) -> bool {
        let (slots, executes) = view.fallback_slots(self.info.node);
        if !slots.is_empty() {
            self.cluster.stale.note_served(slots.iter().copied());
        }
        let slots: BTreeSet<u32> = slots.into_iter().collect();
        let before = mem::take(&mut self.fallback_slots);
        if before.slots.is_empty() && !slots.is_empty() {
            // Writes in flight may be a little older.
            let now_ms = self.shared.store.version_time(self.shared.now()).unix_ms();
            let from = Timestamp::from_unix_ms(now_ms.saturating_sub(IN_FLIGHT_MS));
            self.shared.store.forgotten().note_keys_from(Version::start_of(from));
        }
        if executes {
            let had = |slot: &&u32| before.executes && before.slots.contains(slot);
            let new: Vec<u32> = slots.iter().filter(|slot| !had(slot)).copied().collect();
            self.failover.hold_back(&new);
        }
        let ended = before.slots.union(&before.unserved).filter(|slot| !slots.contains(slot));
        let (served, unserved): (BTreeSet<u32>, _) =
            ended.partition(|&&slot| view.has_executing_owner(slot));
        let has_more = self.ring.purging.is_some() && !slots.is_subset(&before.slots);
        let began = if slots.is_subset(&before.slots) {
            before.began
        } else {
            Version::start_of(self.shared.store.version_time(self.shared.now()))
        };
        self.fallback_slots = FallbackSlots { slots, executes, unserved, began };
        !served.is_empty() || has_more
    }

    /// Counts as forgotten whatever the owners that are down had written, before their slots get new
    /// owners. One of them may have missed writes of another, and return with older values.
    pub(super) fn forget_lost_writes(&self) {
        // In a minority, the owners that seem down have lost nothing.
        if self.router.copies_per_key() < 2 || !self.has_majority(Member::is_live) {
            return;
        }
        let store = &self.shared.store;
        for &slot in &self.fallback_slots.slots {
            store.forgotten().inherit(slot, self.fallback_slots.began);
        }
    }

    /// The slots that this node served in place of down owners and must transfer, by next owner.
    pub(super) fn fallback_transfers(&self) -> Vec<(NodeId, Vec<u32>)> {
        let FallbackSlots { slots, executes, .. } = &self.fallback_slots;
        let mut transfers: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        let mut reader = self.shared.view.reader();
        let view = reader.view();
        for &slot in slots.iter().filter(|_| *executes) {
            let owners = view.live_future_owners(slot).into_iter();
            for owner in owners.filter(|&owner| owner != self.info.node) {
                transfers.entry(owner).or_default().push(slot);
            }
        }
        transfers.into_iter().collect()
    }
}
