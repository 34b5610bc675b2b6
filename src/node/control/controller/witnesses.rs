//! Slots for which a node that catches up has no witness: no other owner that knows what was written
//! while this node was away.
//!
//! Normally the other owners confirm a returning node's items in a slot sync. But they may have died
//! since, or have lost their memory. Any old item may then have been overwritten, so the node drops
//! them. It also counts the past of such a slot as lost, so that no third copy brings it back.
//! But the others may only be out of reach, and if they have served all along, they keep their items.

use crate::peers::slots::SlotSet;
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_store::{FullWalk, PurgeAction, Store};
use std::collections::BTreeSet;

/// Maximum store regions that one step scans: about a millisecond.
const SCANS_MAX: usize = 16;

/// What a node may have missed before it serves again.
#[derive(Debug)]
pub(super) struct Witnesses {
    /// The newest version that the node had when it left.
    newest: Version,
    /// When it last began to catch up.
    since: Timestamp,
    /// Whether other nodes may have acknowledged writes without this one.
    was_away: bool,
    /// Nodes that have kept their memory, and have synced this one since it left.
    synced_by: BTreeSet<NodeId>,
    /// The slots that were found to have no witness.
    lost: SlotSet,
    /// The pass that drops their old items.
    walk: Option<FullWalk>,
}

/// What a node knows of another owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerMemory {
    /// It is live and has served, so it knows the writes of its slots.
    Kept,
    /// It has restarted without them, or is down for certain.
    Gone,
    /// It has not served since before this node left, so it has written nothing without it.
    Idle,
    /// It may still answer.
    Unknown,
}

impl Witnesses {
    /// For a process that starts, with or without a warm file.
    pub(super) fn at_start(newest: Version, now: Timestamp) -> Self {
        Self { was_away: true, ..Self::at_step_down(newest, now) }
    }

    /// For a node that stops executing.
    pub(super) fn at_step_down(newest: Version, now: Timestamp) -> Self {
        Self {
            newest,
            since: now,
            was_away: false,
            synced_by: BTreeSet::new(),
            lost: SlotSet::default(),
            walk: None,
        }
    }

    /// Notes that other nodes may have continued without this one, also after any sync so far.
    pub(super) fn note_absence(&mut self, now: Timestamp) {
        self.since = now;
        self.was_away = true;
        self.synced_by.clear();
    }

    /// Keeps all items, because no node has served since this one wrote its warm file.
    pub(super) fn note_cold_start(&mut self) {
        self.was_away = false;
    }

    /// Whether the node has items that may have been overwritten while it was away.
    pub(super) fn may_have_old_items(&self) -> bool {
        self.was_away && self.newest > Version::ZERO
    }

    /// Notes that a node which has kept its memory has synced this one.
    pub(super) fn add(&mut self, node: NodeId) {
        self.synced_by.insert(node);
    }

    /// Notes that a node has missed the same writes as this one.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.synced_by.remove(&node);
    }

    /// Finds the slots of `me` without a witness, and begins to drop their old items. Returns
    /// how many there are, or zero if the node has no old items.
    pub(super) fn find_lost_slots(
        &mut self,
        view: &ClusterView,
        me: NodeId,
        store: &Store,
        memory: impl Fn(NodeId) -> OwnerMemory,
    ) -> u32 {
        let Some(me) = view.roster().index_of(me).filter(|_| self.was_away) else { return 0 };
        let judge = |&node: &NodeId| {
            if self.synced_by.contains(&node) { OwnerMemory::Kept } else { memory(node) }
        };
        let memories: Vec<OwnerMemory> = view.nodes().iter().map(judge).collect();
        if !memories.iter().zip(0..).any(|(&it, index)| it == OwnerMemory::Gone && index != me) {
            return 0;
        }
        let mut found = 0;
        for (slot, owners) in (0..).zip(view.read_table().slots()) {
            let others =
                || owners.iter().filter(|&it| it != me).map(|it| memories[usize::from(it)]);
            let is_lost = owners.contains(me)
                && others().all(|memory| matches!(memory, OwnerMemory::Gone | OwnerMemory::Idle))
                && others().any(|memory| memory == OwnerMemory::Gone);
            if is_lost && !self.lost.contains(slot) {
                self.lost.insert(slot);
                // Another owner may be back with a warm file, and have items that these replaced.
                store.forgotten().lose_history(slot, self.newest);
                found += 1;
            }
        }
        if found == 0 || self.newest == Version::ZERO {
            return 0;
        }
        self.walk = Some(FullWalk::default());
        found
    }

    /// Continues to drop old items, and returns how many it has dropped.
    pub(super) fn step(&mut self, store: &Store, in_sync_until: Version) -> u64 {
        if !self.is_dropping() {
            return 0;
        }
        // The other owners may have missed the later writes, and still have the values that those replaced.
        store.forgotten().note_keys_from(in_sync_until);
        let decide = |slot, version| {
            if version > self.newest || !self.lost.contains(slot) {
                PurgeAction::Keep
            } else if version >= in_sync_until {
                PurgeAction::Forget
            } else {
                PurgeAction::Remove
            }
        };
        let mut dropped = 0;
        for _ in 0..SCANS_MAX {
            let Some(walk) = &mut self.walk else { break };
            let purged = store.purge(walk, decide);
            dropped += purged.items as u64;
            if !purged.more {
                self.walk = None;
            }
        }
        dropped
    }

    /// Counts everything from before this node began to catch up as lost in the slots without
    /// a witness. That has to wait until it serves, or it would ignore the items of fallback nodes.
    pub(super) fn finish(self, store: &Store) {
        let missed_until = Version::start_of(store.version_time(self.since));
        self.lost.iter().for_each(|slot| store.forgotten().lose_history(slot, missed_until));
    }

    /// Whether the node still has items that it must neither serve nor send.
    pub(super) fn is_dropping(&self) -> bool {
        self.walk.is_some()
    }
}
