//! The memory of segments, in whole pages that go back to the system when they are no longer needed.
//!
//! With many namespaces, most segments are too small to be mapped one by one, and in the allocator's heap
//! they left holes of up to 30 % of the memory limit. So address space is reserved in bulk and never
//! returned, and only the pages in it come and go.

use ringcached_sync::Locked;
use rustix::mm::{Advice, madvise};
use std::ops::Deref;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};

/// The unit of [`Pages`], 4 KiB. A system with larger pages gets back only those that are entirely unused.
pub(crate) const PAGE_WORDS: usize = 1 << 10;

/// The pages of the largest segment.
pub(crate) const PAGES_MAX: usize = 64;

/// The part of a store's memory (1 / 256) that stays resident for its next segments, because a page fault costs
/// about as much as a write.
const KEPT_PART: u64 = 256;

/// Address space is reserved 32 MiB at a time. The allocator always maps a block of that size, so it takes no
/// memory until it is written.
const RESERVED_WORDS: usize = 8 << 20;

/// A piece of address space. Its length is a power of two, and it is aligned to that.
type PageExtent = &'static [AtomicU32];
const EXTENT_SIZES: usize = PAGES_MAX.ilog2() as usize + 1;

/// The unused extents of all stores in the process. None of their pages is resident.
static ADDRESS_SPACE: Mutex<AddressSpace> =
    Mutex::new(AddressSpace([const { Vec::new() }; EXTENT_SIZES]));

/// Pages with arbitrary contents. They return to their pool when this is dropped.
#[derive(Debug)]
pub(crate) struct Pages {
    /// The part of the extent that may be written.
    words: &'static [AtomicU32],
    extent: PageExtent,
    pool: Arc<PagePool>,
}

/// Hands out the pages of one store, and keeps a few unused ones resident.
#[derive(Debug)]
pub(crate) struct PagePool(Mutex<KeptPages>);

#[derive(Debug)]
struct KeptPages {
    /// Indexed by the number of resident pages.
    extents: [Vec<PageExtent>; PAGES_MAX + 1],
    pages: usize,
    pages_max: usize,
}

/// Extents, indexed by the logarithm of their number of pages.
struct AddressSpace([Vec<PageExtent>; EXTENT_SIZES]);

impl Deref for Pages {
    type Target = [AtomicU32];

    #[inline]
    fn deref(&self) -> &[AtomicU32] {
        self.words
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        self.pool.0.locked().keep(self.extent, self.words.len() / PAGE_WORDS);
        self.pool.release_excess();
    }
}

impl PagePool {
    /// A pool that keeps nothing until it has a limit.
    pub(crate) fn new() -> Arc<Self> {
        let kept =
            KeptPages { extents: [const { Vec::new() }; PAGES_MAX + 1], pages: 0, pages_max: 0 };
        Arc::new(Self(Mutex::new(kept)))
    }

    /// Takes between one and [`PAGES_MAX`] pages.
    pub(crate) fn take(self: &Arc<Self>, pages: usize) -> Pages {
        let kept = self.0.locked().take(pages);
        let extent = kept.unwrap_or_else(|| ADDRESS_SPACE.locked().take(pages.next_power_of_two()));
        Pages { words: &extent[..pages * PAGE_WORDS], extent, pool: Arc::clone(self) }
    }

    /// Sets the pool's limit for a store with this many bytes of memory.
    pub(crate) fn limit(&self, store_bytes: u64) {
        self.0.locked().pages_max = (store_bytes / KEPT_PART) as usize / (4 * PAGE_WORDS);
        self.release_excess();
    }

    fn release_excess(&self) {
        // The system call happens outside both locks.
        for extent in std::iter::from_fn(|| self.0.locked().take_excess()) {
            advise(extent, PageAdvice::Discard);
            ADDRESS_SPACE.locked().of_size(extent.len() / PAGE_WORDS).push(extent);
        }
    }
}

impl Drop for PagePool {
    fn drop(&mut self) {
        self.limit(0);
    }
}

impl KeptPages {
    fn keep(&mut self, extent: PageExtent, pages: usize) {
        self.extents[pages].push(extent);
        self.pages += pages;
    }

    fn take(&mut self, pages: usize) -> Option<PageExtent> {
        self.extents[pages].pop().inspect(|_| self.pages -= pages)
    }

    /// If too many pages are kept, takes an extent of the size that has most of them.
    fn take_excess(&mut self) -> Option<PageExtent> {
        if self.pages <= self.pages_max {
            return None;
        }
        self.take((1..=PAGES_MAX).max_by_key(|&pages| pages * self.extents[pages].len())?)
    }
}

impl AddressSpace {
    fn of_size(&mut self, pages: usize) -> &mut Vec<PageExtent> {
        &mut self.0[pages.ilog2() as usize]
    }

    fn take(&mut self, pages: usize) -> PageExtent {
        self.of_size(pages).pop().unwrap_or_else(|| {
            let larger = if pages < PAGES_MAX { self.take(PAGES_MAX) } else { reserve() };
            let (first, rest) = larger.split_at(pages * PAGE_WORDS);
            self.of_size(pages).extend(rest.chunks_exact(first.len()).rev());
            first
        })
    }
}

fn reserve() -> &'static [AtomicU32] {
    let words = Box::leak(bytemuck::zeroed_slice_box(RESERVED_WORDS));
    advise(words, PageAdvice::NoHugePages);
    aligned(words, 4 * PAGE_WORDS * PAGES_MAX)
}

/// The longest part of `words` that begins and ends at a multiple of `bytes`.
fn aligned(words: &[AtomicU32], bytes: usize) -> &[AtomicU32] {
    let address = words.as_ptr().addr();
    let rest = words.get((address.next_multiple_of(bytes) - address) / 4..).unwrap_or_default();
    &rest[..rest.len() - rest.len() % (bytes / 4)]
}

#[derive(Clone, Copy)]
enum PageAdvice {
    Discard,
    /// A huge page would keep unused extents resident along with their neighbours.
    NoHugePages,
}

/// Advises the system on the pages that lie entirely within `words`. If it declines, they merely stay resident.
#[allow(unsafe_code, reason = "no safe call frees pages and keeps their addresses")]
fn advise(words: &[AtomicU32], advice: PageAdvice) {
    let pages = aligned(words, rustix::param::page_size());
    #[cfg(not(target_os = "linux"))]
    let advice = match advice {
        PageAdvice::Discard => Advice::DontNeed,
        PageAdvice::NoHugePages => Advice::Normal,
    };
    #[cfg(target_os = "linux")]
    let advice = match advice {
        PageAdvice::Discard => Advice::LinuxDontNeed,
        PageAdvice::NoHugePages => Advice::LinuxNoHugepage,
    };
    // SAFETY: The range consists of whole pages within `words`, so nothing else is affected, and it stays mapped.
    // At most its contents change. Atomics may change behind a shared reference, and any bits are valid for them.
    _ = unsafe { madvise(pages.as_ptr().cast_mut().cast(), size_of_val(pages), advice) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering;

    fn filled(pool: &Arc<PagePool>, pages: usize, value: u32) -> Pages {
        let taken = pool.take(pages);
        taken.iter().for_each(|word| word.store(value, Ordering::Relaxed));
        taken
    }

    fn is_all(words: &[AtomicU32], value: u32) -> bool {
        words.iter().all(|word| word.load(Ordering::Relaxed) == value)
    }

    #[test]
    fn releasing_pages_leaves_their_neighbours_alone() {
        let pool = PagePool::new();
        let sizes = (1..=PAGES_MAX).flat_map(|pages| [pages; 4]);
        let mut all: Vec<_> =
            (1..).zip(sizes).map(|(value, pages)| (value, filled(&pool, pages, value))).collect();
        all.retain(|(value, _)| value % 2 == 0);
        assert!(all.iter().all(|(value, pages)| is_all(pages, *value)));
    }

    #[test]
    fn pages_are_kept_up_to_the_limit_and_discarded_beyond_it() {
        let pool = PagePool::new();
        pool.limit(KEPT_PART * (2 * PAGES_MAX * PAGE_WORDS * 4) as u64);
        drop([7; 3].map(|value| filled(&pool, PAGES_MAX, value)));
        let [first, second, third] = [PAGES_MAX; 3].map(|pages| pool.take(pages));
        assert!(is_all(&first, 7) && is_all(&second, 7));
        assert!(is_all(&third, 0));
    }

    #[test]
    fn advice_never_reaches_beyond_its_words() {
        const LARGE_PAGE_BYTES: usize = 64 << 10;
        let pages = PagePool::new().take(PAGES_MAX);
        let inner = aligned(&pages[1..pages.len() - 1], LARGE_PAGE_BYTES);
        assert_eq!(inner.as_ptr_range(), pages[16 * PAGE_WORDS..48 * PAGE_WORDS].as_ptr_range());
        assert!(aligned(&pages[..PAGE_WORDS], LARGE_PAGE_BYTES).is_empty());
        assert!(aligned(&pages[1..PAGE_WORDS], LARGE_PAGE_BYTES).is_empty());
    }
}
