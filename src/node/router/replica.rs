//! The copies that this node keeps, for the code that brings copies up to date.

use super::Router;
use crate::peers::batch::OutgoingBatch;
use crate::peers::transfers::{RecordKind, TransferScope};
use ringcached_cluster::AfterFailure;
use ringcached_protocol::item::{HashedKey, ReplicatedItem, Timestamp};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{FullWalk, MergeOutcome};
use std::collections::{BTreeMap, BTreeSet};

impl Router {
    /// Adds some of this node's items or tombstones to the batch, for the nodes that need their
    /// slots. Returns whether the walk has more to visit.
    pub(crate) fn gather(
        &self,
        walk: &mut FullWalk,
        kind: RecordKind,
        now: Timestamp,
        receivers: &BTreeMap<NodeId, TransferScope>,
        batch: &mut OutgoingBatch,
    ) -> bool {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        self.shared.store.walk_all(walk, now, |key, found| {
            if kind.is(found.is_tombstone()) {
                let slot = view.slot(view.hash(key.bytes()));
                for (&to, wanted) in receivers {
                    if wanted.has(slot, kind) {
                        batch.add_required_copy(to, slot, key.bytes(), found);
                    }
                }
            }
            !batch.is_full()
        })
    }

    /// Whether this node stores any item.
    pub(crate) fn has_items(&self) -> bool {
        self.shared.store.stats().items > 0
    }

    /// Adds items written since `since_ms` that the dead node also kept to the batch, for all their
    /// other owners. Returns whether the walk has more to visit.
    ///
    /// If the view no longer knows the dead node, the items it kept are unknown, so all recent
    /// items count. An item without other known owners goes to all live nodes: its owners keep it.
    pub(crate) fn gather_recent_writes(
        &self,
        walk: &mut FullWalk,
        now: Timestamp,
        dead: NodeId,
        since_ms: u64,
        batch: &mut OutgoingBatch,
    ) -> bool {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let me = self.me();
        let dead = view.index_of(dead);
        let is_other = |&owner: &u16| view.keeps_copies(owner) && view.node(owner) != me;
        self.shared.store.walk_all(walk, now, |key, found| {
            if found.meta().version.unix_ms() >= since_ms {
                let hash = view.hash(key.bytes());
                let (owners, write_only) = view.owners_for_write(hash);
                let mut add_copy = |owner: u16| {
                    batch.add_required_copy(view.node(owner), view.slot(hash), key.bytes(), found);
                };
                if owners.iter().all(|owner| view.node(owner) == me) {
                    (0..view.nodes().len() as u16).filter(is_other).for_each(add_copy);
                } else if dead.is_none_or(|dead| owners.contains(dead) || write_only.contains(dead))
                {
                    let write_only = write_only.iter().filter(|&owner| !owners.contains(owner));
                    owners.iter().chain(write_only).filter(is_other).for_each(&mut add_copy);
                }
            }
            !batch.is_full()
        })
    }

    /// How many copies of each key the ring asks for.
    pub(crate) fn copies_per_key(&self) -> usize {
        self.view.borrow_mut().view().read_table().owners(KeyHash(0)).len()
    }

    /// Whether this node is up to date with all others, as far as it knows.
    pub(crate) fn is_up_to_date(&self, now: Timestamp) -> bool {
        self.shared.cluster.may_execute(now) && self.executes(self.me())
    }

    /// Whether the view lets a node execute.
    pub(crate) fn executes(&self, node: NodeId) -> bool {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        view.index_of(node).is_some_and(|index| view.executes(index))
    }

    /// Whether a node is still catching up with nodes that execute.
    pub(crate) fn is_syncing(&self, node: NodeId) -> bool {
        !self.executes(node) && self.view.borrow_mut().view().has_executor()
    }

    /// The effect that the death of these nodes has on the slots that this node owns with them.
    pub(crate) fn slots_after(&self, dead: &BTreeSet<NodeId>) -> AfterFailure {
        self.view.borrow_mut().view().after_failure(dead, self.me())
    }

    /// Stores another node's copy of an item, unless the copy is of no use.
    ///
    /// It is of no use if this node is up to date and its rings send it no writes of the key. The
    /// sender then still uses older rings. The copy would go stale here, and would be served once
    /// this node owns the slot again.
    ///
    /// With `sender_catching_up`, the sender may have missed a change of expiry.
    pub(crate) fn merge(
        &self,
        key: HashedKey<'_>,
        copied: &ReplicatedItem<'_>,
        sender_catching_up: bool,
        now: Timestamp,
    ) -> Option<MergeOutcome> {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let is_receiver = view.receives_writes(key.hash, self.me());
        drop(reader);
        let accepts = is_receiver || !self.is_up_to_date(now);
        let store = &self.shared.store;
        let outcome = accepts.then(|| {
            if sender_catching_up {
                store.merge_keeping_expiry(key, now, copied)
            } else {
                store.merge(key, now, copied)
            }
        });
        self.announce_change(key, accepts, now);
        outcome
    }
}
