//! Records evicted items while a client watches them.

use ringcached_protocol::item::{Expiry, Meta};
use ringcached_sync::Locked;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum evicted items that are kept for watchers. Watchers get them ten times a second, and
/// cannot follow more than ten thousand evictions per second anyway.
const EVICTIONS_KEPT_MAX: usize = 1024;

/// An item that was evicted to make room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evicted {
    /// The key of the item.
    pub key: Box<[u8]>,
    /// The item's metadata when it was evicted.
    pub meta: Meta,
    /// Bytes of memory that the item took.
    pub memory: usize,
}

impl Evicted {
    /// The expiry in seconds since 1970, or -1 if the item never expires.
    #[must_use]
    pub fn expiry_s(&self) -> i64 {
        match self.meta.expiry {
            Expiry::Never => -1,
            Expiry::At(second) => i64::from(second),
        }
    }
}

/// The last evicted items. They are recorded only while a client watches evictions.
#[derive(Debug, Default)]
pub(crate) struct Evictions {
    recording: AtomicBool,
    last: Mutex<VecDeque<Evicted>>,
}

impl Evictions {
    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.recording.load(Ordering::Relaxed)
    }

    /// Records an evicted item. When the buffer is full, the oldest entry is dropped.
    pub(crate) fn keep(&self, evicted: Evicted) {
        let mut last = self.last.locked();
        if last.len() == EVICTIONS_KEPT_MAX {
            last.pop_front();
        }
        last.push_back(evicted);
    }

    pub(crate) fn set_recording(&self, wanted: bool) {
        self.recording.store(wanted, Ordering::Relaxed);
    }

    pub(crate) fn take(&self) -> VecDeque<Evicted> {
        std::mem::take(&mut *self.last.locked())
    }
}
