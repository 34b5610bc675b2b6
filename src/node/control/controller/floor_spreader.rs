//! Passes the floors of prefixes on to every live node, until it has acknowledged them.
//!
//! They are too large for the node info, which does this for a flush of all items. Every node passes on
//! all that it learns, so a flush that has reached one of them outlasts lost messages, a partition
//! and the death of the node that began it.

use super::effects::EffectQueue;
use super::transmit::{Answers, ControlCall};
use crate::flushes;
use crate::shared::Shared;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeMap;

/// The pause between two calls to one node, however often clients flush.
const PAUSE_MS: u64 = 1000;

/// Knows which floors each live node has.
#[derive(Debug, Default)]
pub(super) struct FloorSpreader(BTreeMap<NodeId, SpreadProgress>);

/// How far one node has got, by the store's count of prefix flushes.
#[derive(Debug, Default)]
struct SpreadProgress {
    acknowledged: u64,
    sent: Option<(u64, Answers)>,
    next_call_at: Timestamp,
}

impl SpreadProgress {
    fn call(&mut self, shared: &Shared, node: NodeId, out: &mut EffectQueue) {
        let now = shared.now();
        let count = shared.store.prefix_flushes();
        let call = ControlCall::Flush(flushes::encode_since(&shared.store, self.acknowledged));
        self.sent = Some((count, out.call(vec![node], call, now)));
        self.next_call_at = now.after_ms(PAUSE_MS);
    }
}

impl FloorSpreader {
    /// Sends all floors as the first call on a new link. After a partition, they have to be there
    /// before the reads that this node forwards.
    pub(super) fn start_over(&mut self, shared: &Shared, node: NodeId, out: &mut EffectQueue) {
        if shared.store.prefix_flushes() > 0 {
            let mut progress = SpreadProgress::default();
            progress.call(shared, node, out);
            self.0.insert(node, progress);
        }
    }

    pub(super) fn advance(
        &mut self,
        shared: &Shared,
        live_others: &[NodeId],
        now: Timestamp,
        out: &mut EffectQueue,
    ) {
        let count = shared.store.prefix_flushes();
        if count == 0 {
            return;
        }
        if self.0.len() > live_others.len() {
            self.0.retain(|node, _| live_others.contains(node));
        }
        for &node in live_others {
            let progress = self.0.entry(node).or_default();
            if let Some((sent, answers)) = progress.sent.take_if(|(_, it)| it.is_complete())
                && answers.is_accepted()
            {
                progress.acknowledged = sent;
            }
            let is_due = progress.sent.is_none() && now >= progress.next_call_at;
            if progress.acknowledged < count && is_due && shared.cluster.peers.is_linked(node) {
                progress.call(shared, node, out);
            }
        }
    }
}
