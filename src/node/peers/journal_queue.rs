//! Takes the keys of writes that some node misses from the workers to the control thread, which has the
//! journal. Nothing enters it while all nodes are present.

use super::readers::HeldCall;
use super::slots::SharedSlotSet;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_sync::Locked;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The writes that have yet to be journaled. It cannot grow for long, because workers stop executing
/// when the control thread stalls.
#[derive(Debug, Default)]
pub(crate) struct JournalQueue {
    slots: SharedSlotSet,
    writes: Mutex<MissedWrites>,
    added: Notify,
    is_awaited: AtomicBool,
}

/// Writes that some nodes lack.
#[derive(Debug, Default)]
pub(crate) struct MissedWrites {
    pub(crate) keys: Vec<KeyHash>,
    pub(crate) flushed_prefixes: BTreeSet<Box<[u8]>>,
    /// Nodes that may still count as present, although a copy hasn't reached them.
    pub(crate) missed_by: Vec<NodeId>,
    /// The calls that keep the writes from being acknowledged, each with the node that it was for.
    pub(crate) calls: Vec<(NodeId, HeldCall)>,
}

impl JournalQueue {
    pub(crate) fn new(slots: u32) -> Self {
        Self { slots: SharedSlotSet::new(slots), ..Self::default() }
    }

    /// The slots in which absent nodes may have items. All writes to them have to be added.
    #[inline]
    pub(crate) fn slots(&self) -> &SharedSlotSet {
        &self.slots
    }

    #[cold]
    pub(crate) fn add(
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
        drop(writes);
        if is_awaited {
            self.is_awaited.store(true, Ordering::SeqCst);
            self.added.notify_one();
        }
    }

    /// Adds a flush in which this node takes part.
    pub(crate) fn add_flush(&self, prefixes: &[&[u8]]) {
        if !self.slots.is_empty() {
            self.writes.locked().flushed_prefixes.extend(prefixes.iter().copied().map(Box::from));
        }
    }

    pub(crate) fn take(&self) -> MissedWrites {
        self.is_awaited.store(false, Ordering::SeqCst);
        std::mem::take(&mut self.writes.locked())
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst)
    }

    /// Returns when a client may be waiting for the journal.
    pub(crate) async fn awaited(&self) {
        self.added.notified().await;
    }
}
