//! The walk that frees the memory of slots which this node has given up. The controller starts it,
//! and the transfer thread carries it out.

use super::slots::SlotSet;
use ringcached_store::{FullWalk, Store};
use ringcached_sync::Locked;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Maximum store regions that one step scans: about a millisecond.
const SCANS_MAX: usize = 4;

/// The purge of this node.
#[derive(Debug, Default)]
pub(crate) struct Purge {
    /// The slots that are kept, and how far the walk has come.
    work: Mutex<(SlotSet, FullWalk)>,
    is_running: AtomicBool,
    steps: AtomicU64,
}

impl Purge {
    /// Starts to remove retired items, and all that are outside these slots.
    pub(crate) fn start(&self, kept: SlotSet) {
        let mut work = self.work.locked();
        *work = (kept, FullWalk::default());
        self.is_running.store(true, Ordering::Release);
    }

    /// Stops the walk. It removes nothing once this call has returned.
    pub(crate) fn cancel(&self) {
        self.is_running.store(false, Ordering::Release);
        drop(self.work.locked());
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Acquire)
    }

    /// Continues the walk. Returns whether there is more to do.
    pub(crate) fn step(&self, store: &Store) -> bool {
        for _ in 0..SCANS_MAX {
            let (kept, walk) = &mut *self.work.locked();
            if !self.is_running() {
                return false;
            }
            self.steps.fetch_add(1, Ordering::Relaxed);
            if !store.purge(walk, |slot, _| kept.contains(slot)).more {
                self.is_running.store(false, Ordering::Release);
            }
        }
        self.is_running()
    }

    /// The steps of all purges so far.
    pub(crate) fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }
}
