//! Records which items were read, so that the other owners do not evict their copies.

use ringcached_ring::KeyHash;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// Maximum reads that one message reports to another owner. It is sent every 5 milliseconds while
/// there are many, so up to 800,000 items a second are reported.
pub const RECENT_READS_MAX: usize = 4096;

/// The hashes of the last items read. The oldest ones are overwritten when nobody takes them in
/// time: they only influence eviction.
///
/// Every read looks at `is_wanted`, which is on another cache line than `next`.
#[derive(Debug, Default)]
pub(crate) struct ReadLog {
    is_wanted: AtomicBool,
    ring: OnceLock<Box<RingBuffer>>,
}

#[derive(Debug)]
struct RingBuffer {
    /// Number of hashes added so far.
    next: AtomicUsize,
    /// Number of hashes added before the last call of [`ReadLog::take`].
    taken: AtomicUsize,
    /// Zero marks an empty place.
    hashes: [AtomicU64; RECENT_READS_MAX],
}

impl ReadLog {
    #[inline]
    pub(crate) fn add(&self, hash: KeyHash) {
        if self.is_wanted.load(Ordering::Relaxed)
            && let Some(ring) = self.ring.get()
        {
            let at = ring.next.fetch_add(1, Ordering::Relaxed);
            ring.hashes[at % RECENT_READS_MAX].store(hash.0, Ordering::Relaxed);
        }
    }

    /// Takes all hashes added since the last call. Further ones are added only if `is_wanted`.
    pub(crate) fn take(&self, is_wanted: bool) -> Vec<KeyHash> {
        if self.is_wanted.load(Ordering::Relaxed) != is_wanted {
            self.is_wanted.store(is_wanted, Ordering::Relaxed);
        }
        if !is_wanted && self.ring.get().is_none() {
            return Vec::new();
        }
        let ring = self.ring.get_or_init(|| {
            let hashes = std::array::from_fn(|_| AtomicU64::new(0));
            Box::new(RingBuffer { next: AtomicUsize::new(0), taken: AtomicUsize::new(0), hashes })
        });
        let end = ring.next.load(Ordering::Relaxed);
        let count = (end - ring.taken.swap(end, Ordering::Relaxed)).min(RECENT_READS_MAX);
        let hashes = (end - count..end)
            .map(|at| ring.hashes[at % RECENT_READS_MAX].swap(0, Ordering::Relaxed));
        hashes.filter(|&hash| hash != 0).map(KeyHash).collect()
    }
}
