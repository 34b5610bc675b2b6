//! Tells the other owners which items are read here.
//!
//! Reads go to the primary of a key, so the copies of the other owners look unused and would be
//! evicted first. After a failure or restart of the primary, clients would then miss the items that
//! they read most.

use crate::shared::Shared;
use ringcached_ring::NodeId;
use ringcached_store::RECENT_READS_MAX;
use ringcached_wire::{Message, RecentReads};
use std::collections::BTreeMap;

/// Sends the other owners the items that were read since the last call. Returns whether they were so
/// many that the next call has to follow soon, or some would be lost.
pub(crate) fn send_to_owners(shared: &Shared) -> bool {
    let reads = shared.store.take_recent_reads();
    if reads.is_empty() {
        return false;
    }
    let mut reader = shared.view.reader();
    let view = reader.view();
    let mut hashes: BTreeMap<NodeId, Vec<u8>> = BTreeMap::new();
    for &hash in &reads {
        for owner in view.read_owners(hash).iter().map(|owner| view.node(owner)) {
            if owner != shared.cluster.me {
                hashes.entry(owner).or_default().extend(hash.0.to_le_bytes());
            }
        }
    }
    for (node, hashes) in hashes {
        // If the message is lost, the next reads of the same items are reported again.
        shared.cluster.tell(node, &Message::RecentReads(RecentReads { hashes: &hashes }));
    }
    // A long tick takes five short ones.
    reads.len() > RECENT_READS_MAX / 8
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_protocol::item::{Expiry, HashedKey, Key, Op, StoreMode, StoreOp};
    use ringcached_ring::Layout;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    #[test]
    fn many_reads_need_another_call_soon() {
        let shared = node_of(&[NodeId(1), NodeId(2)], &Arc::new(AtomicU64::new(START_MS)));
        let names: Vec<_> = (0..4000u32).map(u32::to_le_bytes).collect();
        let keys = names
            .iter()
            .map(|name| HashedKey::new(Layout::default().seed, Key::new(name).unwrap()));
        // Reads are recorded once half of the memory is in use.
        let set = Op::Store(StoreOp::new(StoreMode::Set, &[0; 10_000], Expiry::Never));
        keys.clone().for_each(|key| shared.store.apply(key, shared.now(), &set, |_, _| ()));
        assert!(!send_to_owners(&shared));
        assert_eq!(
            keys.filter_map(|key| shared.store.get(key, shared.now(), |_| ())).count(),
            4000
        );
        assert!(send_to_owners(&shared) && !send_to_owners(&shared));
    }
}
