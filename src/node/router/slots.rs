//! Reads this node's slots for anti-entropy.

use super::Router;
use crate::peers::batch::OutgoingBatch;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::FullWalk;
use std::collections::BTreeSet;

impl Router {
    /// The current digests of these slots on this node.
    ///
    /// A slot whose writes this node does not receive has digest zero. Its items are about to be
    /// removed, so other nodes must not rely on them.
    pub(crate) fn digests(&self, slots: impl Iterator<Item = u32>) -> Vec<u64> {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let me = self.me();
        let receives = |slot| view.receives_slot_writes(slot, me);
        slots.map(|slot| self.digest(slot).filter(|_| receives(slot)).unwrap_or_default()).collect()
    }

    /// The other owners of a slot whose primary is this node. None if any owner is still catching
    /// up.
    pub(crate) fn anti_entropy_peers(&self, slot: u32) -> Option<BTreeSet<NodeId>> {
        self.view.borrow_mut().view().other_owners_if_first(slot, self.me())
    }

    /// Visits the versions of items and tombstones in some slots, which must be sorted. Expired
    /// records are removed on the way. Returns whether the walk has more to visit.
    pub(crate) fn list(
        &self,
        walk: &mut FullWalk,
        now: Timestamp,
        slots: &[u32],
        mut visit: impl FnMut(KeyHash, Version, bool),
    ) -> bool {
        let is_wanted = |slot| slots.binary_search(&slot).is_ok();
        self.shared.store.list(walk, now, is_wanted, |hash, found| {
            visit(hash, found.meta().version, found.is_tombstone());
        })
    }

    /// Adds this node's item or tombstone under a hash to the batch, for another node, if it was
    /// written since `since_ms`.
    pub(crate) fn offer(
        &self,
        to: NodeId,
        hash: KeyHash,
        since_ms: u64,
        now: Timestamp,
        batch: &mut OutgoingBatch,
    ) {
        self.shared.store.find(hash, now, |key, item| {
            if item.meta().version.unix_ms() >= since_ms {
                batch.add_optional_copy(to, key.bytes(), item);
            }
        });
    }

    /// The digest of a slot on this node.
    pub(crate) fn digest(&self, slot: u32) -> Option<u64> {
        self.shared.store.digest(slot as usize)
    }

    /// Whether this node lacked memory within the lifetime of a tombstone. It may then have evicted
    /// any item of that age.
    pub(crate) fn has_evicted_lately(&self, now: Timestamp) -> bool {
        let is_short = self.shared.store.take_memory_shortage();
        self.shared.cluster.was_short_of_memory(is_short, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_cluster::ClusterView;
    use ringcached_protocol::item::{Expiry, Key, RecacheState, ReplicatedBody, ReplicatedItem};
    use ringcached_ring::{Layout, Node, Ring};
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    /// A node that still sees this one as an owner sends it what its digest lacks. Items that are
    /// about to be removed must therefore not be in the digest.
    #[test]
    fn digests_leave_out_slots_that_are_about_to_be_removed() {
        let nodes = [NodeId(1), NodeId(2)];
        let shared = node_of(&nodes, &Arc::new(AtomicU64::new(START_MS)));
        let router = Router::new(&shared, 0);
        let body = ReplicatedBody { flags: 0, cas: 9, lease: RecacheState::default(), value: b"v" };
        let version = Version(START_MS << 21);
        let copied = ReplicatedItem { version, expiry: Expiry::Never, body: Some(body) };
        let layout = Layout::default();
        let keys: Vec<String> = (0..100).map(|number| format!("key-{number}")).collect();
        let slots: Vec<u32> = keys
            .iter()
            .map(|key| {
                router.merge(
                    router.hashed(Key::new(key.as_bytes()).unwrap()),
                    &copied,
                    false,
                    Timestamp::from_unix_ms(START_MS),
                );
                router.slot(KeyHash::new(layout.seed, key.as_bytes()))
            })
            .collect();
        let before = router.digests(slots.iter().copied());
        assert!(before.iter().all(|&digest| digest != 0));
        let ring = Ring::new(&Layout { copies: 1, ..layout }, &nodes.map(Node::new)).unwrap();
        shared.view.publish(ClusterView::settled(&ring));
        let mine = router.view.borrow_mut().view().slots_of(nodes[0]);
        let after = router.digests(slots.iter().copied());
        for ((slot, before), after) in slots.iter().zip(before).zip(&after) {
            let is_mine = mine.binary_search(slot).is_ok();
            assert_eq!(*after, if is_mine { before } else { 0 });
        }
        assert!(after.contains(&0) && after.iter().any(|&digest| digest != 0));
    }
}
