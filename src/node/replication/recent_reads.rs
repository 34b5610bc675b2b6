//! Tells the other owners which items are read here.
//!
//! Reads go to the primary of a key, so the copies of the other owners look unused and would be
//! evicted first. After a failure or restart of the primary, clients would then miss the items that
//! they read most.

use crate::shared::Shared;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::RECENT_READS_MAX;
use std::collections::BTreeMap;

/// The items that were read since the last report.
#[derive(Debug, Default)]
pub(crate) struct ReadReports {
    /// The encoded hashes for each of their other owners. If a report is lost, the next reads of the
    /// same items are reported again.
    pub(crate) by_owner: BTreeMap<NodeId, Vec<u8>>,
    /// The items for which a mirror has answered. A mirror does not survive a failover, so it is no
    /// substitute for a hot replica that this node lacks.
    pub(crate) mirrored_here: Vec<KeyHash>,
    /// Whether they are so many that the next report has to follow soon, or some would be lost.
    pub(crate) are_many: bool,
}

/// Takes the reads since the last call.
pub(crate) fn take_reports(shared: &Shared) -> ReadReports {
    let reads = shared.store.take_recent_reads();
    if reads.is_empty() {
        return ReadReports::default();
    }
    let mut reader = shared.view.reader();
    let view = reader.view();
    let mut by_owner: BTreeMap<NodeId, Vec<u8>> = BTreeMap::new();
    for &hash in &reads {
        for owner in view.read_owners(hash).iter().map(|owner| view.node(owner)) {
            if owner != shared.cluster.me {
                by_owner.entry(owner).or_default().extend(hash.0.to_le_bytes());
            }
        }
    }
    let mirrored_here = shared.store.take_reported_reads(&shared.namespaces.table());
    // A long tick takes five short ones.
    ReadReports { by_owner, mirrored_here, are_many: reads.len() > RECENT_READS_MAX / 8 }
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
        assert!(!take_reports(&shared).are_many);
        assert_eq!(
            keys.filter_map(|key| shared.store.get(key, shared.now(), |_| ())).count(),
            4000
        );
        assert!(take_reports(&shared).are_many && !take_reports(&shared).are_many);
    }
}
