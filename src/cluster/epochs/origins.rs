//! Where a bridge has its values from. A bridge hears both a writer and a node that the writer leaves out.

use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeMap;

/// When a node last took a value in each slot, by sender.
#[derive(Clone, Debug, Default)]
pub struct Origins(BTreeMap<(u32, NodeId), Timestamp>);

impl Origins {
    /// Call it before the value is stored.
    pub fn add(&mut self, sender: NodeId, slot: u32, now: Timestamp) {
        self.0.insert((slot, sender), now);
    }

    /// The slots with values that any node but this writer has sent since some time, in order.
    #[must_use]
    pub fn contested_slots(&self, writer: NodeId, since: Timestamp) -> Vec<u32> {
        let foreign = self.0.iter().filter(|&(&(_, sender), &at)| sender != writer && at >= since);
        let mut slots: Vec<u32> = foreign.map(|(&(slot, _), _)| slot).collect();
        slots.dedup();
        slots
    }

    /// Whether a slot is among the [contested](Self::contested_slots) ones.
    #[must_use]
    pub fn is_contested(&self, slot: u32, writer: NodeId, since: Timestamp) -> bool {
        let mut senders = self.0.range((slot, NodeId(0))..=(slot, NodeId(u64::MAX)));
        senders.any(|(&(_, sender), &at)| sender != writer && at >= since)
    }

    /// Forgets the values from before some time.
    pub fn forget_before(&mut self, time: Timestamp) {
        self.0.retain(|_, at| *at >= time);
    }
}
