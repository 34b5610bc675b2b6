//! Brings back the replicas of items that have become hot, in namespaces with `copies=hot`.
//!
//! A replica asks when it hears of repeated reads of an item that it lacks. Nothing is retried: if the
//! item is still being read, the next report leads to the next request.

use crate::authority::Primary;
use crate::peers::copies::{CopyBatch, CopyContent, SentCopies};
use crate::router::Router;
use ringcached_namespace::Copies;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{KeyHash, NodeId};
use std::collections::BTreeMap;

/// Counts reads of items that this node's store has not served. Returns the encoded hashes to ask each
/// primary for.
pub(crate) fn note_reads(
    router: &Router,
    hashes: &[KeyHash],
    now: Timestamp,
) -> BTreeMap<NodeId, Vec<u8>> {
    let mut by_primary: BTreeMap<NodeId, Vec<u8>> = BTreeMap::new();
    let lacking = router.shared().store.mark_recently_read(hashes, now);
    for hash in lacking {
        if let Some(primary) =
            router.view(|view| view.primary(hash)).filter(|&it| it != router.cluster().me)
        {
            by_primary.entry(primary).or_default().extend(hash.0.to_le_bytes());
        }
    }
    by_primary
}

/// The refills that this node has in flight. They share a link with leases and ring changes, so each
/// replica gets one batch at a time.
#[derive(Debug, Default)]
pub(crate) struct Refills(BTreeMap<NodeId, SentCopies>);

impl Refills {
    /// Sends a replica as many of these items as fit into a batch.
    pub(crate) fn send(&mut self, router: &Router, to: NodeId, hashes: &[KeyHash]) {
        self.0.retain(|_, sent| !sent.completion.is_complete());
        if self.0.contains_key(&to) || !router.replica().executes(to) {
            return;
        }
        let store = &router.shared().store;
        let now = router.now();
        let sequence = router.cluster().trust.own_sequence();
        let mut batch = CopyBatch::for_refill(store.fence(now));
        for &hash in hashes {
            // Only the primary knows that no write below the fence is still on its way.
            if router.primary_for_read(hash) != Primary::Me
                || !router.replica().receives_writes(hash, to)
            {
                continue;
            }
            store.find(hash, now, |key, item| {
                if router.replica().copies_of(key, item) == Copies::Hot {
                    batch.add_transferred(to, key.bytes(), item, CopyContent::Whole);
                    router.counters().replicas_refilled.add(1);
                }
            });
            if batch.is_full() {
                break;
            }
        }
        if !batch.is_empty() {
            self.0.insert(to, router.rpc().replicate(&batch, sequence, now));
        }
    }
}
