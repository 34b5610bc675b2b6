//! The copies that this node keeps, for the code that brings copies up to date.

use super::Router;
use crate::observe::watch::Topic;
use crate::peers::slots::SlotSet;
use ringcached_cluster::ClusterView;
use ringcached_namespace::Copies;
use ringcached_protocol::item::{HashedKey, Key, ReplicatedItem, Timestamp};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{CopySource, MergeOutcome, StoredItem};
use std::collections::{BTreeMap, BTreeSet};

/// This node as one of the owners of its keys, by the view of a router.
#[derive(Clone, Copy)]
pub(crate) struct LocalReplica<'a> {
    router: &'a Router,
}

impl<'a> LocalReplica<'a> {
    pub(super) fn new(router: &'a Router) -> Self {
        Self { router }
    }

    /// The current digests of these slots on this node.
    ///
    /// A slot whose writes this node does not receive has digest zero. Its items are about to be
    /// removed, so other nodes must not rely on them.
    pub(crate) fn digests(self, slots: impl Iterator<Item = u32>) -> Vec<u64> {
        let mut reader = self.router.view.borrow_mut();
        let view = reader.view();
        let receives = |slot| view.receives_slot_writes(slot, self.router.me());
        let digest =
            |slot| self.router.shared.store.digest(slot as usize).filter(|_| receives(slot));
        slots.map(|slot| digest(slot).unwrap_or_default()).collect()
    }

    /// The slots that this node owns together with each other node that executes.
    pub(crate) fn shared_slots(self) -> BTreeMap<NodeId, SlotSet> {
        let mut reader = self.router.view.borrow_mut();
        let view = reader.view();
        let mut shared: BTreeMap<NodeId, SlotSet> = BTreeMap::new();
        let Some(me) = view.roster().index_of(self.router.me()) else { return shared };
        for (slot, owners) in (0..).zip(view.read_table().slots()) {
            let others =
                owners.iter().filter(|&owner| owner != me && view.roster().executes(owner));
            for owner in others.filter(|_| owners.contains(me)) {
                shared.entry(view.node(owner)).or_default().insert(slot);
            }
        }
        shared
    }

    /// Whether `node` keeps copies.
    pub(crate) fn is_live(self, node: NodeId) -> bool {
        self.router.view(|view| view.roster().is_available(node))
    }

    /// Whether this node accepts copies from `node`.
    pub(crate) fn accepts_copies_from(self, node: NodeId) -> bool {
        self.router.view(|view| view.roster().accepts_writes_from(node))
    }

    /// The slots that a node owns by the ring for reads, as far as this one receives their writes.
    pub(crate) fn slots_of(self, node: NodeId) -> Vec<u32> {
        self.router.view(|view| {
            let kept: SlotSet = view.slots_kept_by(self.router.me()).into_iter().collect();
            view.slots_of(node).into_iter().filter(|&slot| kept.contains(slot)).collect()
        })
    }

    /// The slots that another node owns on either ring, as far as this one receives their writes.
    pub(crate) fn slots_kept_with(self, node: NodeId) -> Vec<u32> {
        self.router.view(|view| {
            let me = self.router.me();
            let mut slots = view.slots_of_any(|other| other == node);
            if !view.is_returning(me) {
                let kept: SlotSet = view.slots_kept_by(me).into_iter().collect();
                slots.retain(|&slot| kept.contains(slot));
            }
            slots
        })
    }

    /// Whether this node stores any item.
    pub(crate) fn has_items(self) -> bool {
        self.router.shared.store.stats().items > 0
    }

    /// How many copies of each key the ring asks for.
    pub(crate) fn copies_per_key(self) -> usize {
        self.router.view(|view| view.read_table().owners(KeyHash(0)).len())
    }

    /// Which owners are meant to keep an item.
    #[inline]
    pub(crate) fn copies_of(self, key: Key<'_>, item: &StoredItem<'_>) -> Copies {
        self.router.namespaces.table(|table| {
            if table.is_fully_replicated() || item.is_tombstone() {
                return Copies::All;
            }
            table.policy(table.of_item(key.bytes(), item.meta().flags)).copies
        })
    }

    /// Whether a primary sends some writes to more than one node. During a ring change, the future
    /// owners get them too.
    pub(crate) fn has_several_replicas(self) -> bool {
        self.copies_per_key() > 2 || self.router.view(ClusterView::is_changing)
    }

    /// Whether this node is up to date with all others, as far as it knows.
    pub(crate) fn is_up_to_date(self, now: Timestamp) -> bool {
        self.router.authority(|it| it.is_up_to_date(now))
    }

    /// Whether the view lets a node execute.
    pub(crate) fn executes(self, node: NodeId) -> bool {
        self.router.authority(|it| it.executes(node))
    }

    /// Whether a node is still catching up with nodes that execute.
    pub(crate) fn is_syncing(self, node: NodeId) -> bool {
        !self.executes(node) && self.has_executor()
    }

    /// Whether the view lets any node execute.
    pub(crate) fn has_executor(self) -> bool {
        self.router.view(|view| view.roster().has_executor())
    }

    /// The slots that this node becomes the primary of if these nodes fail.
    pub(crate) fn slots_taken_over(self, dead: &BTreeSet<NodeId>) -> Vec<u32> {
        self.router.view(|view| view.slots_taken_over(dead, self.router.me()))
    }

    /// Whether the view sends a node the writes of a key.
    pub(crate) fn receives_writes(self, hash: KeyHash, node: NodeId) -> bool {
        self.router.view(|view| view.receives_writes(hash, node))
    }

    /// Stores another node's copy of an item, unless the copy is of no use.
    ///
    /// It is of no use if this node is up to date and its rings send it no writes of the key. The
    /// copy would go stale here, and would be served once this node owns the slot again.
    pub(crate) fn merge(
        self,
        key: HashedKey<'_>,
        copied: &ReplicatedItem<'_>,
        source: CopySource,
        now: Timestamp,
    ) -> Option<MergeOutcome> {
        let accepts = self.receives_writes(key.hash, self.router.me()) || !self.is_up_to_date(now);
        let outcome =
            accepts.then(|| self.router.shared.store.merge_from(key, now, copied, source));
        // A primary gets newer copies from the other side of a partition, or from a failed primary.
        if accepts && self.router.view(|view| view.primary(key.hash)) == Some(self.router.me()) {
            self.router.invalidate_mirrors(key.hash);
        }
        if accepts && self.router.shared.watch.wants(Topic::Changes) {
            self.router.shared.watch.announce_change(key.bytes(), now);
        }
        outcome
    }
}
