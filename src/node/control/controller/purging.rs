//! Slots that this node has given up, after a ring change or after serving them as a fallback node.
//!
//! Other nodes write to them, and this one does not hear of it. So a slot is retired as soon as those
//! nodes have its items: they are hidden at once, and a purge frees their memory. No sync fills the
//! slot again before the purge has finished.

use super::state::Controller;
use crate::peers::slots::SlotSet;
use ringcached_cluster::ClusterView;
use ringcached_ring::NodeId;
use std::collections::BTreeMap;

/// What is left to do for the slots that this node has given up.
#[derive(Debug, Default)]
pub(super) struct Purging {
    /// Set until all of them are retired.
    waiting: Option<WaitingSlots>,
    has_retired_items: bool,
}

impl Purging {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_none() && !self.has_retired_items
    }
}

/// Slots whose owners have yet to receive them.
#[derive(Debug, Default)]
struct WaitingSlots {
    /// This node may have the only copy of some items, so owners that are down must receive them
    /// first too.
    may_have_only_copies: bool,
    /// The nodes that executed at the last look, and whether each was synced.
    executors: BTreeMap<NodeId, bool>,
}

impl Controller {
    /// Starts to remove all items of the slots that this node no longer keeps.
    pub(super) fn purge(&mut self, may_have_only_copies: bool) {
        let waiting = self.purging.waiting.get_or_insert_default();
        waiting.may_have_only_copies |= may_have_only_copies;
        waiting.executors.clear();
    }

    pub(super) fn advance_purge(&mut self) {
        if self.purging.has_retired_items && self.cluster.purges.are_finished() {
            self.finish_purge();
        }
        let Some(waiting) = &self.purging.waiting else { return };
        if self.have_owners_received_all(waiting) {
            self.purging.waiting = None;
            self.retire(&self.given_up_slots());
        } else {
            let handed_over = self.take_handed_over_slots();
            self.retire(&handed_over);
        }
    }

    /// Hides the items of these slots, and forgets that this node has served them.
    pub(super) fn retire(&mut self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        self.cluster.stale.remove_served(slots);
        self.shared.store.retire(slots.iter());
        self.cluster.purges.request();
        self.cluster.transfers.wake();
        self.purging.has_retired_items = true;
    }

    fn finish_purge(&mut self) {
        let store = &self.shared.store;
        store.end_retirement();
        self.purging.has_retired_items = false;
        // A worker may have stored a copy by the old view just after its slot was retired.
        let has_items = |slot| store.digest(slot as usize) != Some(0);
        if self.lifecycle.executes() && self.given_up_slots().iter().any(has_items) {
            self.purge(false);
        }
    }

    fn given_up_slots(&self) -> SlotSet {
        let own = self.router.own_slots();
        let is_given_up = |&slot: &u32| !own.contains(slot) && !self.fallback.holds(slot);
        (0..self.shared.store.slots()).filter(is_given_up).collect()
    }

    fn have_owners_received_all(&self, waiting: &WaitingSlots) -> bool {
        let Some(rings) = self.ring.rings() else { return false };
        rings.new.iter().all(|node| {
            let member = self.members.find(node.id).filter(|member| member.is_compatible());
            let must_be_synced =
                member.is_some_and(|member| waiting.may_have_only_copies || member.is_live());
            node.id == self.info.node || !must_be_synced || self.cluster.stale.is_synced(node.id)
        })
    }

    /// The given-up slots that need not wait for the others. None if no node has begun to execute or
    /// was synced since the last call, because this looks at every slot.
    fn take_handed_over_slots(&mut self) -> SlotSet {
        let mut reader = self.shared.view.reader();
        let view = reader.view();
        let stale = &self.cluster.stale;
        let executing = (0..).zip(view.nodes()).filter(|&(index, _)| view.executes(index));
        let executors = executing.map(|(_, &node)| (node, stale.is_synced(node))).collect();
        let Some(waiting) = self.purging.waiting.as_mut().filter(|it| it.executors != executors)
        else {
            return SlotSet::default();
        };
        waiting.executors = executors;
        let lacking = stale.lacking();
        self.given_up_slots().iter().filter(|&slot| is_handed_over(view, slot, &lacking)).collect()
    }
}

/// Whether some owners execute for a slot, and all of those have this node's items. They fill the
/// other owners.
fn is_handed_over(view: &ClusterView, slot: u32, lacking: &BTreeMap<NodeId, SlotSet>) -> bool {
    let lacks = |owner| lacking.get(&view.node(owner)).is_some_and(|slots| slots.contains(slot));
    let mut owners = view.read_table().slot_owners(slot).into_iter().flat_map(|it| it.iter());
    view.has_executing_owner(slot) && !owners.any(|owner| view.executes(owner) && lacks(owner))
}
