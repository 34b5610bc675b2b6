//! Tells whether a copy of something may be out of date, without a list of the copies.

use crate::atomic::{AtomicU32, Ordering};

/// Counts the changes in each bucket of keys.
///
/// Take a [stamp](Self::stamp) before fetching a copy, and keep it with the copy. The copy is good
/// for as long as the stamp stays the same. So a change that is announced while the copy is still on
/// its way invalidates it too.
#[derive(Debug)]
pub struct ChangeCounts {
    buckets: Box<[AtomicU32]>,
    resets: AtomicU32,
}

/// The changes of one bucket that were known at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeStamp {
    of_bucket: u32,
    resets: u32,
}

impl ChangeCounts {
    /// Creates the counts for this many buckets.
    #[must_use]
    pub fn new(buckets: usize) -> Self {
        Self { buckets: (0..buckets).map(|_| AtomicU32::new(0)).collect(), resets: 0.into() }
    }

    /// The changes of a bucket so far.
    #[inline]
    #[must_use]
    pub fn stamp(&self, bucket: usize) -> ChangeStamp {
        ChangeStamp {
            of_bucket: self.buckets[bucket].load(Ordering::Acquire),
            resets: self.resets.load(Ordering::Acquire),
        }
    }

    /// Invalidates the copies in a bucket.
    pub fn invalidate(&self, bucket: usize) {
        self.buckets[bucket].fetch_add(1, Ordering::AcqRel);
    }

    /// Invalidates the copies in a bucket, for a change whose result the caller has. Returns the stamp
    /// for that result, which is good unless something else has changed since `before`.
    #[must_use]
    pub fn replace(&self, bucket: usize, before: ChangeStamp) -> ChangeStamp {
        self.invalidate(bucket);
        ChangeStamp { of_bucket: before.of_bucket.wrapping_add(1), ..before }
    }

    /// Invalidates all copies.
    pub fn invalidate_all(&self) {
        self.resets.fetch_add(1, Ordering::AcqRel);
    }
}
