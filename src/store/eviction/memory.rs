//! Accounts for the memory that the stripes of a store share.
//!
//! While memory is free, each stripe takes what it needs. When memory is full, a stripe that has
//! reached its share evicts its own items. A stripe below its share still takes what it needs, and
//! the largest stripe evicts as much afterwards.

use crate::values::pool::Pool;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Memory may exceed its limit by this part (1 / 128). A large value takes up to a page more than
/// its bytes: with the margin, 256 values of 512 KiB still fit into 128 MiB.
const OVER_PART: usize = 128;

/// Stripes that have nothing to evict stop borrowing at this part over the limit (1 / 32), or at two of
/// the usual largest items in a small store.
const FAR_OVER_PART: usize = 32;
const FAR_OVER_BYTES_MIN: usize = 2 << 20;

/// The memory account of a store. Every write reads it and few change it, so it has its own cache lines.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Memory {
    limit: AtomicUsize,
    /// Bytes that all stripes claim.
    taken: AtomicUsize,
    /// Bytes of the index beyond what the stripes claim for their entries.
    index_surplus: AtomicUsize,
    /// Bytes that are used outside the store.
    lent: AtomicUsize,
    /// Bytes of tables whose size never changes.
    fixed: usize,
    pool: Pool,
    /// Bytes that each stripe claims.
    stripes: Box<[AtomicUsize]>,
    /// Bytes that each stripe has beyond its share and cannot evict, and their sum.
    overhangs: Box<[AtomicUsize]>,
    overhang: AtomicUsize,
}

impl Memory {
    /// An account for this many stripes and `fixed` bytes beside them, without a limit yet.
    pub(crate) fn new(stripes: u32, fixed: usize, pool: Pool) -> Self {
        Self {
            limit: AtomicUsize::new(0),
            taken: AtomicUsize::new(0),
            index_surplus: AtomicUsize::new(0),
            lent: AtomicUsize::new(0),
            fixed,
            pool,
            overhangs: (0..stripes).map(|_| AtomicUsize::new(0)).collect(),
            overhang: AtomicUsize::new(0),
            stripes: (0..stripes).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes as usize, Ordering::Relaxed);
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    pub(crate) fn set_lent(&self, bytes: usize) {
        // Every write reads this cache line.
        if self.lent() != bytes {
            self.lent.store(bytes, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn lent(&self) -> usize {
        self.lent.load(Ordering::Relaxed)
    }

    /// Bytes in use, with all overhead.
    #[inline]
    pub(crate) fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed) + self.outside_stripes()
    }

    /// Bytes in use that belong to no stripe.
    #[inline]
    fn outside_stripes(&self) -> usize {
        self.index_surplus.load(Ordering::Relaxed) + self.lent() + self.fixed + self.pool.bytes()
    }

    /// Bytes that may be used, including the margin.
    #[inline]
    fn limit_with_margin(&self) -> usize {
        let limit = self.limit();
        limit + limit / OVER_PART
    }

    /// Whether `more_bytes` more would exceed the limit.
    #[inline]
    pub(crate) fn is_over(&self, more_bytes: usize) -> bool {
        self.taken() + more_bytes > self.limit_with_margin()
    }

    /// Whether less than a quarter is free.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_over(self.limit() / 4)
    }

    /// Sets the bytes that a stripe claims. The caller holds the stripe's lock, so no other thread
    /// changes the number.
    pub(crate) fn set_claimed(&self, stripe: u32, bytes: usize) {
        let previous = self.stripes[stripe as usize].swap(bytes, Ordering::Relaxed);
        self.taken.fetch_add(bytes.wrapping_sub(previous), Ordering::Relaxed);
        let overhang = self.overhangs[stripe as usize].load(Ordering::Relaxed);
        if overhang > 0 {
            self.set_overhang(stripe, overhang.min(bytes.saturating_sub(self.share())));
        }
    }

    /// Marks a stripe that has nothing left that it may evict. The shares shrink by what it has too much.
    pub(crate) fn mark_protected(&self, stripe: u32) {
        let claimed = self.stripes[stripe as usize].load(Ordering::Relaxed);
        self.set_overhang(stripe, claimed.saturating_sub(self.share()));
    }

    fn set_overhang(&self, stripe: u32, bytes: usize) {
        let previous = self.overhangs[stripe as usize].swap(bytes, Ordering::Relaxed);
        self.overhang.fetch_add(bytes.wrapping_sub(previous), Ordering::Relaxed);
    }

    pub(crate) fn set_index_surplus(&self, bytes: usize) {
        self.index_surplus.store(bytes, Ordering::Relaxed);
    }

    /// Bytes that each stripe may keep when memory is full. The number of stripes is a power of
    /// two.
    pub(crate) fn share(&self) -> usize {
        let unavailable = self.outside_stripes() + self.overhang.load(Ordering::Relaxed);
        self.per_stripe(self.limit_with_margin().saturating_sub(unavailable))
    }

    /// One stripe's even part of these bytes.
    pub(crate) fn per_stripe(&self, bytes: usize) -> usize {
        bytes >> self.stripes.len().ilog2()
    }

    /// Whether the limit is exceeded by more than stripes borrow from each other for a moment.
    pub(crate) fn is_far_over(&self) -> bool {
        self.taken() > self.limit() + (self.limit() / FAR_OVER_PART).max(FAR_OVER_BYTES_MIN)
    }

    /// The stripe that claims the most memory, except for those whose bit is set in `skipped`.
    pub(crate) fn largest_except(&self, skipped: u128) -> Option<usize> {
        let bytes = |&other: &usize| self.stripes[other].load(Ordering::Relaxed);
        (0..self.stripes.len()).filter(|&other| skipped >> other & 1 == 0).max_by_key(bytes)
    }
}
