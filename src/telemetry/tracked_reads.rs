//! Remembers what clients with copies have read, so that they hear of changes.

use ringcached_protocol::memcache::KeyBucket;
use ringcached_sync::InterestFlags;

/// One bit for each bucket of keys. It is set while some client may have copies of its items.
#[derive(Debug)]
pub(crate) struct TrackedReads(Box<[InterestFlags]>);

impl Default for TrackedReads {
    fn default() -> Self {
        let words = KeyBucket::COUNT.div_ceil(InterestFlags::COUNT);
        Self((0..words).map(|_| InterestFlags::default()).collect())
    }
}

impl TrackedReads {
    /// Records that an item of this bucket is about to be read.
    pub(crate) fn track(&self, bucket: KeyBucket) {
        let (flags, flag) = self.place(bucket);
        flags.register(flag);
    }

    /// Whether clients have to hear of a change in this bucket. They are told once: after that, they
    /// have no copies.
    pub(crate) fn take(&self, bucket: KeyBucket) -> bool {
        let (flags, flag) = self.place(bucket);
        flags.take(flag)
    }

    fn place(&self, bucket: KeyBucket) -> (&InterestFlags, usize) {
        (&self.0[bucket.index() / InterestFlags::COUNT], bucket.index() % InterestFlags::COUNT)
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
