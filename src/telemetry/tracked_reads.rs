//! Remembers what clients with copies have read, so that they hear of changes.

use ringcached_protocol::memcache::KeyBucket;
use std::sync::atomic::{AtomicU64, Ordering, fence};

/// One bit for each bucket of keys. It is set while some client may have copies of its items.
#[derive(Debug)]
pub(crate) struct TrackedReads(Box<[AtomicU64]>);

impl Default for TrackedReads {
    fn default() -> Self {
        Self((0..KeyBucket::COUNT.div_ceil(64)).map(|_| AtomicU64::new(0)).collect())
    }
}

impl TrackedReads {
    /// Records that an item of this bucket is about to be read.
    ///
    /// Either the read finds a value that is being written, or the writer finds the bit: of the two
    /// fences, one comes first.
    pub(crate) fn track(&self, bucket: KeyBucket) {
        let (word, bit) = self.place(bucket);
        if word.load(Ordering::Relaxed) & bit == 0 {
            word.fetch_or(bit, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
    }

    /// Whether clients have to hear of a change in this bucket. They are told once: after that, they
    /// have no copies.
    pub(crate) fn take(&self, bucket: KeyBucket) -> bool {
        fence(Ordering::SeqCst);
        let (word, bit) = self.place(bucket);
        word.load(Ordering::Relaxed) & bit != 0
            && word.fetch_and(!bit, Ordering::Relaxed) & bit != 0
    }

    fn place(&self, bucket: KeyBucket) -> (&AtomicU64, u64) {
        (&self.0[bucket.index() / 64], 1 << (bucket.index() % 64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_told_once_after_a_read() {
        let tracked = TrackedReads::default();
        let keys = [b"a", b"b"].map(|key| KeyBucket::of(key));
        assert!(!tracked.take(keys[0]));
        tracked.track(keys[0]);
        tracked.track(keys[0]);
        assert!(!tracked.take(keys[1]));
        assert!(tracked.take(keys[0]));
        assert!(!tracked.take(keys[0]));
    }
}
