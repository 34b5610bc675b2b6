//! Knows which values are on which page of the file, and chooses the page that is reused next.
//!
//! Values are appended to one of several **streams**, depending on their remaining TTL. Each stream has its own range
//! of positions, which only grow, and is divided into pages. A page is placed wherever the file has a free one when the
//! stream reaches it. So a position is never used twice, and a value may span pages that are far apart in the file.
//!
//! A single circular log would be simpler, but it overwrites the oldest values however much of the file is dead.
//! Suppose that half of all bytes expire within seconds: the others then get half of the file. Here, the short-lived
//! values share pages, which empty by themselves. Where live and dead values are mixed, the live ones can be rewritten,
//! which costs wear and so has a budget.
//!
//! Nothing in here does I/O or reads a clock.

use crate::disk::BLOCK_BYTES;
use crate::{Extent, FlashStats};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;

/// The upper limits of the TTL classes, in seconds. A value belongs to the first class whose limit exceeds its
/// remaining TTL, and each class has its own streams.
const TTL_CLASS_LIMITS_S: [u64; 5] = [16, 256, 4096, 65_536, u64::MAX];

/// The number of streams per TTL class. One takes the values that are evicted from memory. The other two take
/// transferred and rewritten values, so that the values on a page are of similar age: one for values younger than the
/// median page, and one for older values. Two are needed because several nodes may each be sending their values from
/// the oldest to the youngest.
const AGE_CLASSES: usize = 3;

pub(crate) const STREAM_COUNT: usize = AGE_CLASSES * TTL_CLASS_LIMITS_S.len();

/// The bits of a position from this one upwards hold the stream number. No disk can write 2^58 bytes in its lifetime.
const STREAM_SHIFT: u32 = 58;

/// The page size is chosen to give a file at least this many pages, so that the partly filled page of each stream is a
/// small part of the file.
const PAGE_COUNT_TARGET: u64 = 256;
const PAGE_BYTES_MIN: u64 = 16 * BLOCK_BYTES as u64;
const PAGE_BYTES_PREFERRED: u64 = 16 << 20;

/// Choosing a page to reuse scans all pages, so a file of more than a terabyte gets larger pages instead of more.
const PAGES_MAX: u64 = 1 << 16;

/// 1/32 of the pages, but at most [`RESERVE_PAGES_MAX`], are kept free, so that there is time to rewrite values before
/// their page is reused.
const FREE_RESERVE_DIVISOR: usize = 32;
const RESERVE_PAGES_MAX: usize = 32;

/// One byte may be rewritten for this many new bytes, which limits write amplification to 1.5.
const NEW_BYTES_PER_REWRITTEN_BYTE: i64 = 2;

/// A page is compacted if at most this many eighths of it are live.
const COMPACTION_LIVE_EIGHTHS_MAX: u64 = 5;

/// The oldest pages (1 / 16) are not compacted. Their values would be evicted soon after they were rewritten.
const NEAR_EVICTION_DIVISOR: usize = 16;

/// The bit of [`PageEntry::offset`] that marks the value as released.
const DEAD_ENTRY_BIT: u32 = 1 << 31;

/// The metadata that decides to which stream a value is written, and when it is evicted. All times are in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct ValueLabel {
    /// An opaque number by which the caller finds its reference to the value.
    pub tag: u64,
    /// When a client last wrote or read the value.
    pub used_ms: u64,
    /// When the value expires.
    pub expires_ms: u64,
}

/// Why a value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueOrigin {
    /// The value is being moved out of memory.
    Memory,
    /// Another node sent the value, so it may be of any age.
    Transfer,
    /// The value is being moved off a page that is about to be reused.
    Rewrite,
}

/// A reference to a value that is stored, wholly or partly, on a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageValue {
    /// The tag from the value's [label](ValueLabel::tag).
    pub tag: u64,
    /// A position within the value's extent.
    pub position: u64,
}

/// A request to the owner of the extents to clean or check one page.
#[derive(Debug)]
pub struct PageJob {
    /// The first position of the page, which identifies it to [`Flash::end_job`](crate::Flash::end_job).
    pub page: u64,
    /// What to do with the page's values.
    pub task: PageTask,
    /// The page's live values, in file order.
    pub values: Vec<PageValue>,
}

/// What to do with the values of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageTask {
    /// Remove the expired values. That should be all of them, but if a `touch` has extended some, the page stays in
    /// use.
    Expire,
    /// Rewrite all live values, because most of the page is dead.
    Compact,
    /// Evict the values, except for those that were used recently.
    Evict {
        /// Values are kept if they were written or frequently read after this time, which is the median of the pages'
        /// last use.
        keep_after_ms: u64,
        /// Values that were only read once or twice are kept only if their last read was after this later time.
        /// Otherwise a single scan of old values would push out younger ones. An eighth of the pages were last used
        /// after this time.
        rarely_read_after_ms: u64,
    },
    /// Verify the values, because a nearby value was corrupt or the disk has failed. The page stays in use.
    Check,
}

/// A snapshot of the write position of every stream. It distinguishes the values appended before it from later ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct StreamHeads([u64; STREAM_COUNT]);

impl StreamHeads {
    /// Whether the value at `extent` was appended before this snapshot was taken.
    #[must_use]
    pub fn are_past_extent(&self, extent: Extent) -> bool {
        self.0.get(stream_of(extent.position)).is_some_and(|&head| extent.position < head)
    }
}

#[derive(Debug, Default)]
pub(crate) struct PageTable {
    page_bytes: u64,
    /// The pages in file order. A free page is `None`.
    pages: Vec<Option<Page>>,
    free_indexes: Vec<usize>,
    /// Maps the first log position of each page to its index in `pages`.
    index_by_start: BTreeMap<u64, usize>,
    heads: StreamHeads,
    /// The median last-use time of the pages. It is updated whenever a page is opened for transferred or rewritten
    /// values.
    median_used_ms: u64,
    /// The bytes that may still be rewritten. New values add to the budget, and rewrites use it up.
    rewrite_budget_bytes: i64,
    /// The number of pages with an unfinished job other than [`PageTask::Check`].
    pages_being_freed: usize,
    /// The first positions of the pages that are waiting for a [`PageTask::Check`].
    pending_checks: BTreeSet<u64>,
    /// The first positions of the pages that are being checked.
    running_checks: Vec<u64>,
    /// The values of pages that were reused before they could be cleaned.
    overwritten: Vec<PageValue>,
    pages_opened: u64,
    pages_evicted: u64,
    pages_reclaimed: u64,
}

#[derive(Debug, Default)]
struct Page {
    /// The log position of the page's first byte.
    start: u64,
    state: PageState,
    /// One entry per value. Dead entries are removed once they make up more than half.
    entries: Vec<PageEntry>,
    dead_entries: usize,
    /// Whether `entries` is sorted by offset. Only restoring values after a restart adds entries out of order.
    is_sorted: bool,
    live_bytes: u64,
    /// The last-use time of the page's values, averaged over all bytes written to it.
    used_ms: f64,
    written_bytes: u64,
    /// When the page's last value expires. A `touch` doesn't update this, so it is only an estimate.
    expires_ms: u64,
    /// The order in which the page was opened. It breaks ties in [`Self::eviction_key`].
    sequence_number: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PageState {
    /// Part of the page has not been written to the disk yet.
    #[default]
    Open,
    Full,
    /// Compaction left live values behind, so the page isn't compacted again, and stays until it is the oldest.
    CompactionFailed,
    BeingFreed,
}

/// The index entry of one value. It is packed, because there is one for every value in the file.
#[derive(Clone, Copy, Debug)]
#[repr(C, packed(4))]
struct PageEntry {
    offset: u32,
    tag: u64,
}

#[inline]
pub(crate) fn stream_of(position: u64) -> usize {
    (position >> STREAM_SHIFT) as usize
}

/// The first position of a stream.
pub(crate) const fn stream_start(stream: usize) -> u64 {
    (stream as u64) << STREAM_SHIFT
}

impl PageTable {
    pub(crate) fn new(file_bytes: u64) -> Self {
        let usual = (file_bytes / PAGE_COUNT_TARGET).clamp(PAGE_BYTES_MIN, PAGE_BYTES_PREFERRED);
        let page_bytes = (1 << usual.ilog2()).max((file_bytes / PAGES_MAX).next_power_of_two());
        Self::with_pages(page_bytes, (file_bytes / page_bytes) as usize)
    }

    fn with_pages(page_bytes: u64, count: usize) -> Self {
        Self {
            page_bytes,
            pages: (0..count).map(|_| None).collect(),
            free_indexes: (0..count).rev().collect(),
            heads: StreamHeads(std::array::from_fn(stream_start)),
            ..Self::default()
        }
    }

    pub(crate) fn page_bytes(&self) -> u64 {
        self.page_bytes
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.pages.len() as u64 * self.page_bytes
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.index_by_start.len() as u64 * self.page_bytes
    }

    pub(crate) fn heads(&self) -> StreamHeads {
        self.heads
    }

    /// The file offset of a log position, or `None` if its page has been reused.
    pub(crate) fn offset_of(&self, position: u64) -> Option<u64> {
        let within = position % self.page_bytes;
        Some(*self.index_by_start.get(&(position - within))? as u64 * self.page_bytes + within)
    }

    /// Finds room for a value. If no page is free, the oldest is overwritten.
    pub(crate) fn allocate(
        &mut self,
        len: usize,
        label: ValueLabel,
        origin: ValueOrigin,
        now_ms: u64,
    ) -> Option<Extent> {
        let left_s = label.expires_ms.saturating_sub(now_ms) / 1000;
        let lifetime = TTL_CLASS_LIMITS_S.iter().position(|&limit_s| left_s < limit_s)?;
        let is_old = label.used_ms <= self.median_used_ms;
        let age = if origin == ValueOrigin::Memory { 0 } else { 1 + usize::from(is_old) };
        let stream = AGE_CLASSES * lifetime + age;
        let extent = Extent { position: self.heads.0[stream], len };
        let is_new = |part: &Range<u64>| part.start.is_multiple_of(self.page_bytes);
        let new_pages: Vec<_> = self.split_by_page(extent).filter(is_new).collect();
        if age > 0 && !new_pages.is_empty() {
            let mut ages: Vec<_> = self.pages.iter().flatten().map(Page::eviction_key).collect();
            let middle = ages.len() / 2;
            self.median_used_ms =
                if middle == 0 { 0 } else { ages.select_nth_unstable(middle).1.0 };
        }
        while self.free_indexes.len() < new_pages.len() {
            self.overwrite_page()?;
        }
        for part in new_pages {
            let index = self.free_indexes.pop()?;
            self.open_page(index, part.start, PageState::Open);
        }
        self.heads.0[stream] = extent.end();
        self.add_entries(extent, label);
        let bytes = len as i64;
        let earned = if origin == ValueOrigin::Rewrite {
            -bytes
        } else {
            bytes / NEW_BYTES_PER_REWRITTEN_BYTE
        };
        self.rewrite_budget_bytes =
            (self.rewrite_budget_bytes + earned).min(self.capacity() as i64 / 8);
        Some(extent)
    }

    fn open_page(&mut self, index: usize, start: u64, state: PageState) {
        self.pages_opened += 1;
        self.index_by_start.insert(start, index);
        let page = Page {
            start,
            state,
            is_sorted: true,
            sequence_number: self.pages_opened,
            ..Page::default()
        };
        self.pages[index] = Some(page);
    }

    fn overwrite_page(&mut self) -> Option<()> {
        let page =
            self.closed_pages().min_by_key(|page| (page.live_bytes > 0, page.eviction_key()))?;
        let start = page.start;
        let values = self.values_on_page(start, 0, usize::MAX);
        *(if values.is_empty() { &mut self.pages_reclaimed } else { &mut self.pages_evicted }) += 1;
        self.overwritten.extend(values);
        self.free_page(start);
        Some(())
    }

    fn free_page(&mut self, start: u64) {
        if let Some(index) = self.index_by_start.remove(&start) {
            self.pages[index] = None;
            self.free_indexes.push(index);
        }
    }

    pub(crate) fn take_overwritten(&mut self) -> Vec<PageValue> {
        mem::take(&mut self.overwritten)
    }

    pub(crate) fn has_no_overwritten(&self) -> bool {
        self.overwritten.is_empty()
    }

    /// Splits an extent at the page boundaries.
    fn split_by_page(&self, extent: Extent) -> impl Iterator<Item = Range<u64>> + use<> {
        let page_bytes = self.page_bytes;
        let first = extent.position - extent.position % page_bytes;
        (first..extent.end())
            .step_by(page_bytes as usize)
            .map(move |start| start.max(extent.position)..extent.end().min(start + page_bytes))
    }

    fn page_at(&mut self, position: u64) -> Option<&mut Page> {
        let index = *self.index_by_start.get(&(position - position % self.page_bytes))?;
        self.pages[index].as_mut()
    }

    fn add_entries(&mut self, extent: Extent, label: ValueLabel) {
        for part in self.split_by_page(extent) {
            if let Some(page) = self.page_at(part.start) {
                page.add(part, label);
            }
        }
    }

    /// Whether every part of a value is still live on its page.
    pub(crate) fn contains(&mut self, extent: Extent) -> bool {
        self.split_by_page(extent)
            .all(|part| self.page_at(part.start).and_then(|page| page.find(part.start)).is_some())
    }

    /// Marks a value as dead. Returns its tag, unless it was gone already.
    pub(crate) fn release(&mut self, extent: Extent) -> Option<u64> {
        self.split_by_page(extent).filter_map(|part| self.page_at(part.start)?.remove(part)).last()
    }

    /// Records that `range` has been written to the disk. If the range completes a page, the page becomes full.
    pub(crate) fn mark_written(&mut self, range: Range<u64>) {
        if range.end.is_multiple_of(self.page_bytes)
            && let Some(page) = self.page_at(range.start)
        {
            page.state = PageState::Full;
            page.entries.shrink_to_fit();
        }
    }

    /// Schedules a check of the pages around a corrupt value, because damage is rarely limited to one value. A check
    /// that finds more corruption schedules further checks. This terminates, because each value is found corrupt only
    /// once.
    pub(crate) fn schedule_check_around(&mut self, position: u64) {
        let Some(offset) = self.offset_of(position) else { return };
        let index = (offset / self.page_bytes) as usize;
        let around = self.pages.iter().take(index + 2).skip(index.saturating_sub(1));
        self.pending_checks.extend(around.flatten().map(|page| page.start));
    }

    /// Schedules a check of the page with the most live bytes, unless a check is pending anyway. The newest page would
    /// prove less, because its values may all be read from the write queue.
    pub(crate) fn schedule_check_of_fullest(&mut self) {
        if !self.has_pending_checks() {
            let in_use = self.pages.iter().flatten().filter(|page| page.live_bytes > 0);
            let fullest = in_use.max_by_key(|page| page.live_bytes);
            self.pending_checks.extend(fullest.map(|page| page.start));
        }
    }

    fn closed_pages(&self) -> impl Iterator<Item = &Page> + Clone {
        let is_closed =
            |page: &&Page| matches!(page.state, PageState::Full | PageState::CompactionFailed);
        self.pages.iter().flatten().filter(is_closed)
    }

    /// Whether another value may be rewritten, which would otherwise be evicted.
    pub(crate) fn has_rewrite_budget(&self) -> bool {
        self.rewrite_budget_bytes > 0
    }

    /// The next job, if any is due. If `has_bandwidth` is false, only jobs that need no I/O are returned.
    pub(crate) fn next_job(&mut self, now_ms: u64, has_bandwidth: bool) -> Option<PageJob> {
        let reserve = (self.pages.len() / FREE_RESERVE_DIVISOR).clamp(1, RESERVE_PAGES_MAX);
        let (page, task) = if self.free_indexes.len() + self.pages_being_freed < reserve {
            let (start, task) = self.choose_victim(now_ms, has_bandwidth)?;
            self.page_at(start)?.state = PageState::BeingFreed;
            self.pages_being_freed += 1;
            (start, task)
        } else if has_bandwidth {
            let start = self.pending_checks.pop_first()?;
            self.running_checks.push(start);
            (start, PageTask::Check)
        } else {
            return None;
        };
        Some(PageJob { page, task, values: self.values_on_page(page, 0, usize::MAX) })
    }

    fn choose_victim(&self, now_ms: u64, has_bandwidth: bool) -> Option<(u64, PageTask)> {
        let pages = self.closed_pages();
        if let Some(dead) = pages.clone().find(|page| page.unexpired_bytes(now_ms) == 0) {
            return Some((dead.start, PageTask::Expire));
        }
        let oldest = pages.clone().min_by_key(|page| page.eviction_key())?;
        let mut ages: Vec<_> = pages.clone().map(Page::eviction_key).collect();
        let count = ages.len();
        let (keep_after_ms, _) = *ages.select_nth_unstable(count / 2).1;
        let (rarely_read_after_ms, _) = *ages.select_nth_unstable(count * 7 / 8).1;
        let near_eviction = *ages.select_nth_unstable(count / NEAR_EVICTION_DIVISOR).1;
        // Reserve half a page of the budget for rewriting recently read values, which yields more hits than compaction.
        let affordable = self.rewrite_budget_bytes - self.page_bytes as i64 / 2;
        let is_worth_it = |page: &&Page| {
            has_bandwidth
                && page.state == PageState::Full
                && page.eviction_key() > near_eviction
                && page.live_bytes <= self.page_bytes / 8 * COMPACTION_LIVE_EIGHTHS_MAX
                && page.live_bytes as i64 <= affordable
        };
        Some(match pages.filter(is_worth_it).min_by_key(|page| page.live_bytes) {
            Some(sparse) => (sparse.start, PageTask::Compact),
            None => (oldest.start, PageTask::Evict { keep_after_ms, rarely_read_after_ms }),
        })
    }

    /// Completes a job. See [`Flash::end_job`](crate::Flash::end_job) for when the page is freed.
    pub(crate) fn end_job(&mut self, start: u64, task: PageTask) {
        if task == PageTask::Check {
            return self.running_checks.retain(|&other| other != start);
        }
        let Some(page) = self.page_at(start) else { return };
        if page.live_bytes > 0 && task == PageTask::Compact {
            page.state = PageState::CompactionFailed;
        } else if page.live_bytes > 0 && task == PageTask::Expire {
            page.state = PageState::Full;
            page.expires_ms = u64::MAX;
        } else {
            let left = self.values_on_page(start, 0, usize::MAX);
            self.overwritten.extend(left);
            self.free_page(start);
            let is_evicted = matches!(task, PageTask::Evict { .. });
            *(if is_evicted { &mut self.pages_evicted } else { &mut self.pages_reclaimed }) += 1;
        }
        self.pages_being_freed -= 1;
    }

    /// The first position of each page, those with the oldest values first.
    pub(crate) fn pages_by_age(&self) -> Vec<u64> {
        let mut pages: Vec<_> = self.pages.iter().flatten().collect();
        pages.sort_unstable_by_key(|page| page.eviction_key());
        pages.iter().map(|page| page.start).collect()
    }

    /// Up to `count` values of the page that begins at `start`, from an offset on.
    pub(crate) fn values_on_page(
        &mut self,
        start: u64,
        offset: u32,
        count: usize,
    ) -> Vec<PageValue> {
        let Some(page) = self.page_at(start) else { return Vec::new() };
        let first = page.count_entries_before(offset);
        let live = page.entries[first..].iter().filter(|entry| entry.offset & DEAD_ENTRY_BIT == 0);
        let value =
            |&PageEntry { offset, tag }| PageValue { tag, position: start + u64::from(offset) };
        live.take(count).map(value).collect()
    }

    /// Whether any page has a pending or running check.
    pub(crate) fn has_pending_checks(&self) -> bool {
        !self.pending_checks.is_empty() || !self.running_checks.is_empty()
    }

    /// Serializes the table: the head of each stream, and then the first position of each page in file order. The
    /// lowest bit of a page's position is set if the page still has to be checked.
    pub(crate) fn save(&self) -> impl Iterator<Item = u64> {
        let word = |&Page { start, .. }: &Page| {
            start
                | u64::from(
                    self.pending_checks.contains(&start) || self.running_checks.contains(&start),
                )
        };
        let starts = self.pages.iter().map(move |page| page.as_ref().map_or(u64::MAX, word));
        self.heads.0.into_iter().chain(starts)
    }

    /// Rebuilds a [saved](Self::save) table, without any values. Each stream continues on a new page, so that no block
    /// is written twice. Returns `None` if `saved` is invalid, or comes from a file of another size.
    pub(crate) fn with_saved_state(&self, saved: &[u64]) -> Option<Self> {
        let mut table = Self::with_pages(self.page_bytes, self.pages.len());
        let (heads, starts) = saved.split_first_chunk::<STREAM_COUNT>()?;
        // Accept only heads in the first half of a stream's range, which leaves it ample space to grow.
        let is_valid = |(stream, head): (usize, &u64)| {
            (stream_start(stream)..stream_start(stream) + stream_start(1) / 2).contains(head)
        };
        if starts.len() != table.pages.len() || !heads.iter().enumerate().all(is_valid) {
            return None;
        }
        table.heads = StreamHeads(heads.map(|head| head.next_multiple_of(self.page_bytes)));
        for (index, &word) in starts.iter().enumerate().filter(|&(_, &word)| word != u64::MAX) {
            let start = word & !1;
            if !start.is_multiple_of(self.page_bytes)
                || !table.heads.are_past_extent(Extent { position: start, len: 0 })
                || table.index_by_start.contains_key(&start)
            {
                return None;
            }
            table.open_page(index, start, PageState::Full);
            table.pending_checks.extend((word != start).then_some(start));
        }
        table.free_indexes.retain(|&index| table.pages[index].is_none());
        Some(table)
    }

    /// Records a value of an earlier process. Returns false if its pages are gone.
    pub(crate) fn restore(&mut self, extent: Extent, label: ValueLabel) -> bool {
        let is_there = self
            .split_by_page(extent)
            .all(|part| self.page_at(part.start).is_some_and(|page| page.state == PageState::Full));
        if is_there {
            self.add_entries(extent, label);
        }
        is_there
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let entries: usize = self.pages.iter().flatten().map(|page| page.entries.capacity()).sum();
        entries * size_of::<PageEntry>() + self.pages.len() * size_of::<Page>()
    }

    pub(crate) fn fill_stats(&self, totals: &mut FlashStats) {
        totals.capacity = self.capacity();
        totals.used_bytes = self.used_bytes();
        totals.pages_used = self.index_by_start.len() as u64;
        totals.pages_free = self.free_indexes.len() as u64;
        totals.pages_opened = self.pages_opened;
        totals.pages_evicted = self.pages_evicted;
        totals.pages_reclaimed = self.pages_reclaimed;
    }
}

impl Page {
    /// The sort key for eviction. The page whose values have been unused for longest has the smallest key.
    fn eviction_key(&self) -> (u64, u64) {
        (self.used_ms as u64, self.sequence_number)
    }

    fn unexpired_bytes(&self, now_ms: u64) -> u64 {
        if now_ms < self.expires_ms { self.live_bytes } else { 0 }
    }

    fn add(&mut self, part: Range<u64>, label: ValueLabel) {
        let offset = (part.start - self.start) as u32;
        let bytes = part.end - part.start;
        self.is_sorted &=
            self.entries.last().is_none_or(|last| last.offset & !DEAD_ENTRY_BIT < offset);
        // Grow by an eighth, because doubling would waste too much memory after a restart, when all pages grow at once.
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(4 + self.entries.len() / 8);
        }
        self.entries.push(PageEntry { offset, tag: label.tag });
        self.live_bytes += bytes;
        self.written_bytes += bytes;
        self.used_ms +=
            (label.used_ms as f64 - self.used_ms) * (bytes as f64 / self.written_bytes as f64);
        self.expires_ms = self.expires_ms.max(label.expires_ms);
    }

    /// The number of entries before an offset.
    fn count_entries_before(&mut self, offset: u32) -> usize {
        if !mem::replace(&mut self.is_sorted, true) {
            self.entries.sort_by_key(|entry| entry.offset & !DEAD_ENTRY_BIT);
        }
        self.entries.partition_point(|entry| entry.offset & !DEAD_ENTRY_BIT < offset)
    }

    /// The entry of the value that starts at `position`, or continues there from the previous page.
    fn find(&mut self, position: u64) -> Option<&mut PageEntry> {
        let offset = (position - self.start) as u32;
        let at = self.count_entries_before(offset);
        self.entries.get_mut(at).filter(|entry| entry.offset == offset)
    }

    fn remove(&mut self, part: Range<u64>) -> Option<u64> {
        let entry = self.find(part.start)?;
        entry.offset |= DEAD_ENTRY_BIT;
        let tag = entry.tag;
        self.live_bytes = self.live_bytes.saturating_sub(part.end - part.start);
        self.dead_entries += 1;
        if 2 * self.dead_entries > self.entries.len() {
            self.entries.retain(|entry| entry.offset & DEAD_ENTRY_BIT == 0);
            self.entries.shrink_to_fit();
            self.dead_entries = 0;
        }
        Some(tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_whose_compaction_has_failed_is_not_compacted_again() {
        let mut table = PageTable::with_pages(PAGE_BYTES_MIN, 64);
        let half = PAGE_BYTES_MIN as usize / 2 - crate::CHECKSUM_BYTES;
        let mut append = |tag| {
            let label = ValueLabel { tag, used_ms: tag, expires_ms: u64::MAX };
            let extent = table.allocate(half, label, ValueOrigin::Memory, 0).unwrap();
            table.mark_written(extent.position..extent.end());
            extent
        };
        let extents: Vec<_> = (0..128).map(&mut append).collect();
        table.release(extents[100]);
        let job = table.next_job(0, true).unwrap();
        assert_eq!((job.page, job.task), (extents[100].position, PageTask::Compact));
        table.end_job(job.page, job.task);
        assert!(matches!(table.next_job(0, true).unwrap().task, PageTask::Evict { .. }));
        assert!(table.contains(extents[101]));
    }

    #[test]
    fn young_values_from_one_node_outlive_the_old_ones_that_another_sends_meanwhile() {
        const VALUES: u64 = 640;
        let mut table = PageTable::with_pages(PAGE_BYTES_MIN, 64);
        let mut write = |used_ms, origin| {
            let label = ValueLabel { tag: used_ms, used_ms, expires_ms: u64::MAX };
            let extent =
                table.allocate(PAGE_BYTES_MIN as usize / 10, label, origin, used_ms).unwrap();
            table
                .split_by_page(extent)
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|part| table.mark_written(part));
            extent
        };
        (0..VALUES).for_each(|ms| _ = write(1000 + ms, ValueOrigin::Memory));
        let mut young = Vec::new();
        for ms in 0..50 {
            write(ms, ValueOrigin::Transfer);
            young.push(write(1000 + VALUES - 50 + ms, ValueOrigin::Transfer));
        }
        (0..VALUES / 2).for_each(|ms| _ = write(2000 + ms, ValueOrigin::Memory));
        assert!(young.iter().all(|&extent| table.contains(extent)));
    }
}
