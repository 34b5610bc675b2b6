//! The slots in which this node has recently transferred items to others.
//!
//! A node that returns from a partition tells each owner of its writes separately. Until this node has heard,
//! it may send the overwritten values to one that has heard already, or that is too far behind to be told.
//! So it remembers where its items went, and syncs those slots again.

use super::slots::SlotSet;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

/// The slots of each receiver, in the present period and the one before.
#[derive(Debug, Default)]
pub(crate) struct SentSlots {
    present: BTreeMap<NodeId, SlotSet>,
    previous: BTreeMap<NodeId, SlotSet>,
    present_since: Timestamp,
}

impl SentSlots {
    /// Call this before reading the item, so that whoever replaces it sees the entry.
    pub(crate) fn add(&mut self, to: NodeId, slot: u32) {
        self.present.entry(to).or_default().insert(slot);
    }

    /// The nodes that were sent items of a slot. One may appear twice.
    pub(crate) fn receivers(&self, slot: u32) -> impl Iterator<Item = NodeId> {
        let all = self.previous.iter().chain(&self.present);
        all.filter(move |(_, slots)| slots.contains(slot)).map(|(&node, _)| node)
    }

    /// Drops entries that are more than `period` old. Do not call it while any node is catching up.
    pub(crate) fn expire(&mut self, period: Duration, now: Timestamp) {
        if now >= self.present_since + period {
            self.previous = mem::take(&mut self.present);
            self.present_since = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_lasts_for_at_least_one_period() {
        let mut sent = SentSlots::default();
        sent.add(NodeId(2), 7);
        assert_eq!(sent.receivers(8).count(), 0);
        let left = [5000, 5999, 6000].map(|ms| {
            sent.expire(Duration::from_secs(1), Timestamp::from_unix_ms(ms));
            sent.receivers(7).count()
        });
        assert_eq!(left, [1, 1, 0]);
    }
}
