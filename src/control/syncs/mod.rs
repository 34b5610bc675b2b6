//! Decides which peers this node syncs, and when. [`SlotSync`] does the syncing.

mod digests;
pub(crate) mod slot_sync;

use crate::effects::EffectQueue;
use crate::knowledge::Knowledge;
use ringcached_cluster::{MemberChange, MemberChangeKind};
use ringcached_protocol::item::Timestamp;
use ringcached_replication::{Repairs, Router};
use ringcached_ring::NodeId;
use slot_sync::SlotSync;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

/// The syncs that this node owes its peers.
pub(crate) struct PeerSyncs {
    repairs: Arc<Repairs>,
    router: Rc<Router>,
    sync: SlotSync,
    /// Peers that this node has begun to sync, with their generations.
    begun: BTreeMap<NodeId, u64>,
}

/// What the syncs need to know of the join and of ring changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SyncInput {
    /// This node serves, and no ring change is under way.
    pub(crate) is_settled: bool,
    /// This node waits for its seeds, so it may lack data itself.
    pub(crate) awaits_seeds: bool,
}

impl PeerSyncs {
    pub(crate) fn new(repairs: &Arc<Repairs>, router: &Rc<Router>, sync: SlotSync) -> Self {
        Self {
            repairs: Arc::clone(repairs),
            router: Rc::clone(router),
            sync,
            begun: BTreeMap::new(),
        }
    }

    /// Whether no node is known to lack anything.
    pub(crate) fn is_idle(&self) -> bool {
        self.sync.is_idle()
    }

    /// Syncs all live peers, because they may lack any data.
    pub(crate) fn sync_all(&mut self, known: &Knowledge) {
        for node in known.membership().live_others() {
            self.sync_peer(node, known);
        }
    }

    /// Syncs each new or restarted peer in full.
    pub(crate) fn sync_new_peers(&mut self, known: &Knowledge) {
        for node in known.membership().live_others() {
            let generation = known.members().find(node).map_or(0, |member| member.generation);
            if self.begun.insert(node, generation) != Some(generation) {
                self.sync_peer(node, known);
            }
        }
    }

    /// Makes every peer count as new.
    pub(crate) fn forget_begun(&mut self) {
        self.begun.clear();
    }

    /// Starts the syncs of the owners that catch up again, because they own other slots now.
    pub(crate) fn restart_catch_ups(&mut self, known: &Knowledge) {
        for node in known.joining_owners() {
            self.sync_peer(node, known);
        }
    }

    /// Syncs a peer that joins, unless a sync of its present generation is already under way.
    pub(crate) fn ensure_sync_if_joining(&mut self, node: NodeId, known: &Knowledge) {
        let membership = known.membership();
        if membership.is_joining(node)
            && !membership.has_shut_down(node)
            && !self.sync.update_repeated_join(
                node,
                membership.info_version(node),
                known.ring_fingerprint(),
            )
        {
            self.sync_peer(node, known);
        }
    }

    fn sync_peer(&mut self, node: NodeId, known: &Knowledge) {
        self.sync.sync_node(node, known.membership().info_version(node), known.ring_fingerprint());
    }

    /// Sends a node whatever it lacks of the slots that both keep.
    pub(crate) fn refill(&mut self, node: NodeId) {
        self.transfer(node, self.router.slots_kept_with(node));
    }

    /// Sends a node these slots, as far as they differ.
    pub(crate) fn transfer(&mut self, node: NodeId, slots: Vec<u32>) {
        self.sync.schedule_sync(node, slots);
    }

    pub(crate) fn handle_member_change(&mut self, change: &MemberChange, known: &Knowledge) {
        let node = change.node;
        match change.what {
            MemberChangeKind::Forgotten => {
                self.sync.forget(node);
                self.begun.remove(&node);
            }
            // A node that announces again that it joins asks to be synced.
            MemberChangeKind::InfoChanged if self.begun.get(&node) == Some(&change.generation) => {
                self.ensure_sync_if_joining(node, known);
            }
            _ => {}
        }
    }

    /// Drops the stale marks of nodes that are neither members nor owners any more.
    pub(crate) fn forget_marks(&self, known: &Knowledge) {
        let Some(rings) = known.rings() else { return };
        let stale = &self.repairs.stale;
        for node in stale.nodes() {
            if !rings.has(node) && known.members().find(node).is_none() {
                stale.forget(node);
            }
        }
    }

    /// Brings the next periodic check forward.
    pub(crate) fn check_soon(&mut self) {
        self.sync.check_soon();
    }

    pub(crate) fn advance(
        &mut self,
        input: SyncInput,
        takes_values: &dyn Fn(NodeId) -> bool,
        now: Timestamp,
        out: &mut EffectQueue,
    ) {
        self.sync.step(takes_values, now, out);
        self.sync.step_check(input.is_settled, now, out);
        if !input.awaits_seeds {
            self.sync.notify_synced(now, out);
        }
    }
}

impl fmt::Debug for PeerSyncs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sync.fmt(f)
    }
}
