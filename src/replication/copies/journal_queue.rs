//! Takes the keys of writes that some node misses from the workers to the control thread, which has the
//! journal. Nothing enters it while all nodes are present.

use crate::repair::slots::SharedSlotSet;
use ringcached_calls::HeldCall;
use ringcached_protocol::item::KEY_BYTES_MAX;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_sync::Locked;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The writes that have yet to be journaled. It cannot grow for long, because workers stop executing
/// when the control thread stalls.
#[derive(Debug, Default)]
pub struct JournalQueue {
    slots: SharedSlotSet,
    writes: Mutex<MissedWrites>,
    /// Whether there is no control thread yet. It only changes under the lock.
    is_unattended: AtomicBool,
    added: Notify,
    is_awaited: AtomicBool,
}

/// A node that was started alone keeps this many bytes of changes for a cluster that may find it. That
/// is a quarter of a million writes, and a cluster finds a restarted node within a second.
const UNATTENDED_BYTES_MAX: usize = 2 << 20;

/// Writes that some nodes lack.
#[derive(Debug, Default)]
pub struct MissedWrites {
    pub keys: Vec<KeyHash>,
    pub flushed_prefixes: BTreeSet<Box<[u8]>>,
    /// Nodes that may still count as present, although a copy hasn't reached them.
    pub missed_by: Vec<NodeId>,
    /// The calls that keep the writes from being acknowledged, each with the node that it was for.
    pub calls: Vec<(NodeId, HeldCall)>,
}

impl JournalQueue {
    pub(crate) fn new(slots: u32) -> Self {
        Self { slots: SharedSlotSet::new(slots), ..Self::default() }
    }

    /// Journals the writes of a node that was started alone, for as long as there is room. If it has only
    /// restarted, the cluster that finds it has older values.
    pub fn begin_unattended(&self, slots: u32) {
        let _writes = self.writes.locked();
        self.is_unattended.store(true, Ordering::Relaxed);
        self.slots.add(0..slots);
    }

    /// Returns whether any writes were left out for lack of room.
    pub fn end_unattended(&self) -> bool {
        let _writes = self.writes.locked();
        self.is_unattended.swap(false, Ordering::Relaxed) && self.slots.is_empty()
    }

    fn give_up_if_full(&self, writes: &mut MissedWrites) {
        let bytes = size_of_val(&writes.keys[..]) + writes.flushed_prefixes.len() * KEY_BYTES_MAX;
        if bytes >= UNATTENDED_BYTES_MAX && self.is_unattended.load(Ordering::Relaxed) {
            self.slots.clear();
            *writes = MissedWrites::default();
        }
    }

    /// The slots in which absent nodes may have items. All writes to them have to be added.
    #[inline]
    pub fn slots(&self) -> &SharedSlotSet {
        &self.slots
    }

    #[cold]
    pub fn add(
        &self,
        keys: &[KeyHash],
        missed_by: Option<NodeId>,
        call: Option<(NodeId, HeldCall)>,
    ) {
        let is_awaited = call.is_some();
        let mut writes = self.writes.locked();
        writes.keys.extend(keys);
        writes.missed_by.extend(missed_by);
        writes.calls.extend(call);
        self.give_up_if_full(&mut writes);
        drop(writes);
        if is_awaited {
            self.is_awaited.store(true, Ordering::SeqCst);
            self.added.notify_one();
        }
    }

    /// Adds a flush in which this node takes part.
    pub(crate) fn add_flush(&self, prefixes: &[&[u8]]) {
        if !self.slots.is_empty() {
            let mut writes = self.writes.locked();
            writes.flushed_prefixes.extend(prefixes.iter().copied().map(Box::from));
            self.give_up_if_full(&mut writes);
        }
    }

    pub fn take(&self) -> MissedWrites {
        self.is_awaited.store(false, Ordering::SeqCst);
        std::mem::take(&mut self.writes.locked())
    }

    pub fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst)
    }

    /// Returns when a client may be waiting for the journal.
    pub async fn awaited(&self) {
        self.added.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unattended_queue_admits_that_it_has_run_out_of_room() {
        for (writes, has_gap, kept) in [(250_000, false, 250_000), (300_000, true, 0)] {
            let queue = JournalQueue::new(64);
            queue.begin_unattended(64);
            queue.add(&vec![KeyHash(1); writes], None, None);
            assert_eq!((queue.end_unattended(), queue.take().keys.len()), (has_gap, kept));
        }
    }
}
