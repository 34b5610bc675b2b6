//! A log of values on a disk. It knows nothing of keys: whoever appends a value gives it a tag, keeps its [`Extent`],
//! and releases that when the value is no longer needed.
//!
//! The file is reused page by page, in an order that `pages.rs` decides. The log can't move or evict a value by itself,
//! so it hands out cleaning [jobs](Flash::next_job), and [reports](Flash::take_dropped) the values that it has
//! overwritten or lost.
//!
//! No method of [`Flash`] waits for the disk, except for the two that perform a read or a write.
//! [`FlashThreads`] calls those for a real file, and a simulation calls them itself. Time passes only by
//! [`Flash::tick`].

mod disk;
mod file;
mod health;
mod pages;
mod reads;
pub mod testing;
#[cfg(test)]
mod tests;
mod threads;
mod writes;

pub use disk::{BlockBuffer, Disk};
pub use file::{FLASH_BYTES_MIN, FlashFile, FlashFileError};
pub use health::{DiskFault, DiskFaultReport};
pub use pages::{PageJob, PageTask, PageValue, StreamHeads, ValueLabel, ValueOrigin};
pub use reads::{FlashReadError, PendingRead};
pub use threads::FlashThreads;
pub use writes::DiskBacklog;

use bytes::Bytes;
use disk::{BLOCK_BYTES, IO_BYTES_MAX};
use health::DiskHealth;
use pages::{PageTable, STREAM_COUNT, stream_start};
use reads::{QueuedRead, ReadQueue};
use ringcached_sync::Locked;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::{io, mem};
use writes::WriteQueue;

/// How many times per second [`Flash::tick`] must be called.
pub const TICKS_PER_S: u64 = 10;

/// How often a page is read back while a recent fault of the disk is being reported.
const RECHECK_PERIOD_TICKS: u64 = 10 * TICKS_PER_S;

/// The length of the checksum that precedes each value in the log.
const CHECKSUM_BYTES: usize = 8;

/// The on-disk log of values, with its write queue and its read queue.
#[derive(Debug)]
pub struct Flash {
    capacity: u64,
    page_bytes: u64,
    /// Mixed into every checksum, so that data that another log left in the file fails verification.
    salt: AtomicU64,
    /// Lock order: this may be locked while holding the write queue's lock, but not the other way round.
    pages: Mutex<PageTable>,
    writes: WriteQueue,
    reads: ReadQueue,
    /// The values that the disk has lost, until [`Self::take_dropped`] collects them.
    lost_values: Mutex<Vec<PageValue>>,
    lost_count: AtomicU64,
    /// How many of the lost values have been fetched again from other nodes, or given up on.
    refilled_count: AtomicU64,
    health: Mutex<DiskHealth>,
    ticks: AtomicU64,
}

/// The priority of a read, or of work that is about to cause writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPriority {
    /// Client requests. Their reads go first. Their writes are only throttled when the write queue is nearly full, and
    /// for one tick at most.
    Client,
    /// Background work. Reads of neighbouring values are merged. Writes are throttled much earlier than those of
    /// clients, and for up to two seconds.
    Background,
}

/// The values that the log has dropped without their being released.
#[derive(Debug)]
pub struct DroppedValues {
    /// Values whose pages were reused because the file was full.
    pub overwritten: Vec<PageValue>,
    /// Values that the disk failed to write, or returned corrupted.
    pub lost: Vec<PageValue>,
}

/// The location of a value in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// No two values ever have the same position.
    pub position: u64,
    /// The length of the value in bytes.
    pub len: usize,
}

impl Extent {
    /// The first position beyond all streams. Extents at or above it stand for lost values.
    pub const LOST_POSITION: u64 = stream_start(STREAM_COUNT);

    /// Whether this is the extent of `value`, an entry from a page's list of values.
    #[must_use]
    pub fn contains_value(self, value: PageValue) -> bool {
        (self.position..self.end()).contains(&value.position)
    }

    fn end(self) -> u64 {
        self.position + (CHECKSUM_BYTES + self.len) as u64
    }
}

/// The state of a log, and its counters since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlashStats {
    /// The capacity of the log in bytes.
    pub capacity: u64,
    /// Bytes of the pages that are in use.
    pub used_bytes: u64,
    /// Pages that are in use.
    pub pages_used: u64,
    /// Pages that are free.
    pub pages_free: u64,
    /// The number of times that a page was opened for writing.
    pub pages_opened: u64,
    /// Pages that were reused because they were the oldest.
    pub pages_evicted: u64,
    /// Pages that were reused because all or most of their values were dead.
    pub pages_reclaimed: u64,
    /// Values that were corrupted, or could not be written to the disk.
    pub lost: u64,
    /// See [`Flash::awaits_refill`].
    pub awaits_refill: bool,
    /// Values that were appended.
    pub appended: u64,
    /// Values that were rejected because the write queue was full.
    pub refused: u64,
    /// Bytes that were written to the disk.
    pub written_bytes: u64,
    /// The memory of the values in the write queue.
    pub queued_bytes: u64,
    /// Values that were read.
    pub reads: u64,
    /// The total size of the values that were read.
    pub read_bytes: u64,
    /// Reads that wait for the disk.
    pub pending_reads: u64,
    /// Reads that ended in a disk error or a timeout.
    pub failed_reads: u64,
    /// Reads that failed checksum verification.
    pub corrupt_reads: u64,
    /// Writes that ended in a disk error.
    pub failed_writes: u64,
    /// The most severe disk fault of the last minute.
    pub worst_fault: Option<DiskFaultReport>,
}

impl Flash {
    /// Creates an empty log of about `capacity` bytes. The write queue may take `queue_bytes` of memory, and exceed
    /// that by one value. The `salt` must be random.
    #[must_use]
    pub fn new(capacity: u64, queue_bytes: usize, salt: u64) -> Self {
        let pages = PageTable::new(capacity);
        Self {
            capacity: pages.capacity(),
            page_bytes: pages.page_bytes(),
            salt: AtomicU64::new(salt),
            writes: WriteQueue::new(pages.capacity(), pages.page_bytes(), queue_bytes),
            pages: Mutex::new(pages),
            reads: ReadQueue::default(),
            lost_values: Mutex::default(),
            lost_count: AtomicU64::new(0),
            refilled_count: AtomicU64::new(0),
            health: Mutex::default(),
            ticks: AtomicU64::new(0),
        }
    }

    /// Serializes the state that another process needs to [resume](Self::resume) this log. Call it after closing the
    /// log. The result is smaller than a megabyte.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        let pages = self.pages.locked();
        let words = [self.salt.load(Ordering::Relaxed)].into_iter().chain(pages.save());
        words.flat_map(u64::to_le_bytes).collect()
    }

    /// Continues the log of an earlier process, whose values have to be [restored](Self::restore) one by one. Returns
    /// false, and changes nothing, if the bytes are invalid or this log has been used.
    #[must_use]
    pub fn resume(&self, saved: &[u8]) -> bool {
        let (words, rest) = saved.as_chunks();
        let words: Vec<u64> = words.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let mut pages = self.pages.locked();
        let (Some((&salt, words)), [], 0) = (words.split_first(), rest, pages.used_bytes()) else {
            return false;
        };
        let Some(resumed) = pages.with_saved_state(words) else { return false };
        *pages = resumed;
        self.salt.store(salt, Ordering::Relaxed);
        true
    }

    /// Re-registers a value that the previous process wrote. Returns its extent, or a [lost](Self::record_lost_value) extent if its
    /// page is gone.
    #[must_use]
    pub fn restore(&self, extent: Extent, label: ValueLabel) -> Extent {
        if self.pages.locked().restore(extent, label) {
            extent
        } else {
            self.record_lost_value(extent.len)
        }
    }

    /// The capacity of the log in bytes.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Whether at least three quarters of the pages are in use.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.pages.locked().used_bytes() >= self.capacity / 4 * 3
    }

    /// The memory used by the pages' indexes of values.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.pages.locked().memory_bytes()
    }

    /// Whether a value was appended here, and has been neither released, overwritten nor found to be lost.
    #[must_use]
    pub fn contains(&self, extent: Extent) -> bool {
        self.pages.locked().contains(extent)
    }

    /// Whether a value would survive a restart: the log contains it, and it has left the write queue.
    #[must_use]
    pub fn is_on_disk(&self, extent: Extent) -> bool {
        self.writes.queued_value(extent).is_none() && self.contains(extent)
    }

    /// Whether every value that is still referenced is [on the disk](Self::is_on_disk).
    #[must_use]
    pub fn is_all_on_disk(&self) -> bool {
        self.writes.is_empty() && self.lost_count() == 0 && self.pages.locked().has_no_overwritten()
    }

    /// Whether a value of this length is short enough for the log.
    #[must_use]
    pub fn fits(&self, len: usize) -> bool {
        self.writes.fits(len)
    }

    /// Appends a value, which is readable immediately. Returns `None` if the value is too large for the log, or if the
    /// write queue is full.
    #[must_use]
    pub fn append(
        &self,
        value: Bytes,
        label: ValueLabel,
        origin: ValueOrigin,
        now_ms: u64,
    ) -> Option<Extent> {
        self.writes.push(value, |len| self.pages.locked().allocate(len, label, origin, now_ms))
    }

    /// Counts a value that could not be written as lost, and returns a placeholder extent. Every read of that extent
    /// fails.
    #[must_use]
    pub fn record_lost_value(&self, len: usize) -> Extent {
        Extent {
            position: Extent::LOST_POSITION + self.lost_count.fetch_add(1, Ordering::Relaxed),
            len,
        }
    }

    /// The number of values that have been lost so far.
    #[must_use]
    pub fn lost_count(&self) -> u64 {
        self.lost_count.load(Ordering::Relaxed)
    }

    /// Records that the first `losses` [lost values](Self::lost_count) have been refilled or abandoned.
    pub fn mark_refilled(&self, losses: u64) {
        self.refilled_count.store(losses, Ordering::Relaxed);
    }

    /// Whether some lost values have not been [refilled](Self::mark_refilled) yet, or some pages still have to be
    /// checked for corruption.
    #[must_use]
    pub fn awaits_refill(&self) -> bool {
        self.lost_count() != self.refilled_count.load(Ordering::Relaxed)
            || self.pages.locked().has_pending_checks()
    }

    /// Lets the log reuse the space of a value.
    pub fn release(&self, extent: Extent) {
        self.pages.locked().release(extent);
    }

    /// Takes the values that were overwritten or lost since the last call.
    #[must_use]
    pub fn take_dropped(&self) -> DroppedValues {
        let overwritten = self.pages.locked().take_overwritten();
        DroppedValues { overwritten, lost: mem::take(&mut self.lost_values.locked()) }
    }

    /// The next page to clean or check, if there is one. If `has_bandwidth` is false, the disk is busy, and only jobs
    /// that need no I/O are returned.
    #[must_use]
    pub fn next_job(&self, now_ms: u64, has_bandwidth: bool) -> Option<PageJob> {
        self.pages.locked().next_job(now_ms, has_bandwidth)
    }

    /// Completes a [`PageJob`]. After an eviction, the page is freed and its remaining values are dropped. After any
    /// other task, a page that still has live values stays in use.
    pub fn end_job(&self, page: u64, task: PageTask) {
        self.pages.locked().end_job(page, task);
    }

    /// Whether the write amplification budget allows rewriting a value that would otherwise be evicted.
    #[must_use]
    pub fn has_rewrite_budget(&self) -> bool {
        self.pages.locked().has_rewrite_budget()
    }

    /// The bytes that background work may append at once without slowing down clients.
    #[must_use]
    pub fn burst_bytes(&self) -> usize {
        self.writes.bytes_max() / 2
    }

    /// The pages in use, ordered from the oldest values to the newest, and the current head of each stream.
    #[must_use]
    pub fn pages_by_age(&self) -> (Vec<u64>, StreamHeads) {
        let pages = self.pages.locked();
        (pages.pages_by_age(), pages.heads())
    }

    /// Up to `count` live values of a page, starting at the position `from`, in file order.
    #[must_use]
    pub fn values_on_page(&self, page: u64, from: u64, count: usize) -> Vec<PageValue> {
        self.pages.locked().values_on_page(page, from.saturating_sub(page) as u32, count)
    }

    /// Starts reading a value into the buffer that `allocate` returns, which must be `extent.len` bytes long. Returns
    /// `None` if too many reads are in progress.
    pub fn read(
        &self,
        extent: Extent,
        priority: DiskPriority,
        allocate: impl FnOnce() -> Vec<u8>,
    ) -> Option<PendingRead> {
        let read = self.reads.admit(extent, priority, self.ticks())?;
        // Check the queue first, because a value whose write has failed is marked as lost before it leaves the queue.
        if let Some(value) = self.writes.queued_value(extent) {
            let mut buffer = allocate();
            buffer.copy_from_slice(&value);
            self.reads.end(&read, Ok(buffer));
        } else if self.contains(extent) {
            self.reads.push(&read, priority, allocate());
        } else {
            read.end(Err(FlashReadError::Gone));
        }
        Some(read)
    }

    /// Applies backpressure: returns the backlog to wait for if writers of this priority should be throttled.
    #[inline]
    #[must_use]
    pub fn backlog(&self, priority: DiskPriority) -> Option<DiskBacklog> {
        self.writes.is_backed_up(priority).then(|| DiskBacklog::new(priority, self.ticks()))
    }

    /// Whether the write queue is nearly empty, so that optional writes won't delay necessary ones.
    #[must_use]
    pub fn has_spare_bandwidth(&self) -> bool {
        self.writes.is_nearly_empty()
    }

    /// Whether the disk has stopped taking writes.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.writes.is_stuck()
    }

    /// Whether a throttled writer may continue, because the write queue has drained, the disk is stuck or the wait has
    /// timed out. If not, `waker` is woken when that may have changed.
    #[must_use]
    pub fn is_backlog_wait_over(&self, backlog: DiskBacklog, waker: &Waker) -> bool {
        self.writes.is_backlog_wait_over(backlog, waker, || self.ticks())
    }

    /// Advances time by a tenth of a second: times out overdue reads and waits, and schedules small pending batches for
    /// writing, and the checks of a disk that has failed.
    pub fn tick(&self) {
        let tick = self.ticks.fetch_add(1, Ordering::Relaxed) + 1;
        for fault in [self.reads.tick(tick), self.writes.tick()].into_iter().flatten() {
            self.report_fault(fault, None);
        }
        // A fault expires after a minute, which must mean that the disk works, not that nobody has read from it. A
        // refill doesn't show that either, because a disk may accept writes and yet fail to return them.
        if tick.is_multiple_of(RECHECK_PERIOD_TICKS) && self.has_failed_recently() {
            self.pages.locked().schedule_check_of_fullest();
        }
    }

    /// Performs the next read, along with those that can be merged with it. Returns whether there was one.
    pub fn perform_read(&self, disk: &dyn Disk, blocks: &mut BlockBuffer) -> bool {
        let Some(mut reads) = self.reads.take() else { return false };
        let outcome = self.read_merged(&mut reads, disk, blocks);
        let is_failure = |error: &&io::Error| error.kind() != io::ErrorKind::UnexpectedEof;
        let failure = outcome.as_ref().err().filter(is_failure);
        for QueuedRead { read, checksum: found, value } in reads {
            let extent = read.extent();
            let result = if outcome.is_ok()
                && u64::from_le_bytes(found) == self.checksum(&value, extent.position)
            {
                Ok(value)
            } else if !self.contains(extent) {
                Err(FlashReadError::Gone)
            } else if failure.is_some() {
                self.report_fault(DiskFault::Failing, failure);
                Err(FlashReadError::Failed)
            } else {
                self.report_fault(DiskFault::Corrupt, None);
                self.pages.locked().schedule_check_around(extent.position);
                self.mark_lost(extent);
                Err(FlashReadError::Corrupt)
            };
            if read.is_slow_at(self.ticks()) {
                self.report_fault(DiskFault::Slow, None);
            }
            self.reads.finish(&read, result);
        }
        true
    }

    /// Reads all blocks that the `reads` span, and copies each value into its buffer. `reads` must be sorted by
    /// position.
    fn read_merged(
        &self,
        reads: &mut [QueuedRead],
        disk: &dyn Disk,
        buffer: &mut BlockBuffer,
    ) -> io::Result<()> {
        let block_bytes = BLOCK_BYTES as u64;
        let first = reads[0].read.extent().position;
        let end = reads[reads.len() - 1].read.extent().end().next_multiple_of(block_bytes);
        let mut at = first - first % block_bytes;
        while at < end {
            let page_end = (at + 1).next_multiple_of(self.page_bytes);
            let until = end.min(page_end).min(at + IO_BYTES_MAX as u64);
            // If the page has been reused, checksum verification fails later.
            let offset = self.pages.locked().offset_of(at);
            if let Some(offset) = offset {
                let blocks = buffer.blocks((until - at) as usize);
                disk.read_at(blocks, offset)?;
                for read in &mut *reads {
                    read.copy_from_blocks(blocks, at);
                }
            }
            at = until;
        }
        Ok(())
    }

    fn mark_lost(&self, extent: Extent) {
        let tag = self.pages.locked().release(extent);
        if let Some(tag) = tag {
            self.lost_values.locked().push(PageValue { tag, position: extent.position });
            self.lost_count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Performs the next write, if one is due. Returns whether there was one. Only one thread may call this.
    ///
    /// # Panics
    /// If a second thread calls this concurrently and completes the same write.
    pub fn perform_write(&self, disk: &dyn Disk, blocks: &mut BlockBuffer) -> bool {
        let Some(batch) = self.writes.take_batch() else { return false };
        let offset = self.pages.locked().offset_of(batch.range.start);
        let offset = offset.expect("a page is not reused before it is written");
        let blocks = batch.copy_into(blocks, |value, position| self.checksum(value, position));
        let result = disk.write_at(blocks, offset);
        if let Err(error) = &result {
            let is_full =
                matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
            self.report_fault(
                if is_full { DiskFault::Full } else { DiskFault::Failing },
                Some(error),
            );
        }
        let is_finished = result.is_ok() || batch.is_last_attempt;
        if is_finished && result.is_err() {
            batch.extents().for_each(|extent| self.mark_lost(extent));
        }
        self.writes.finish(&batch, result.is_ok());
        if is_finished {
            self.pages.locked().mark_written(batch.range);
        }
        true
    }

    /// Schedules all queued values for writing, including partial blocks, and rejects further appends.
    pub fn close(&self) {
        self.writes.close();
    }

    /// The most severe disk fault of the last minute.
    #[must_use]
    pub fn worst_fault(&self) -> Option<DiskFaultReport> {
        let is_hung = self.is_hung();
        self.health.locked().worst_fault(self.ticks(), is_hung)
    }

    /// Whether the disk has had no fault for a few seconds, so that a failed read is worth retrying.
    #[must_use]
    pub fn has_recovered(&self) -> bool {
        self.health.locked().has_recovered(self.ticks())
    }

    /// Whether other nodes must not rely on the values in this log, because some are lost, or the disk hangs or has
    /// recently failed.
    #[must_use]
    pub fn is_unreliable(&self) -> bool {
        self.is_hung() || self.has_failed_recently() || self.awaits_refill()
    }

    /// Statistics of the log.
    #[must_use]
    pub fn stats(&self) -> FlashStats {
        let mut stats = FlashStats {
            lost: self.lost_count(),
            awaits_refill: self.awaits_refill(),
            worst_fault: self.worst_fault(),
            ..FlashStats::default()
        };
        self.pages.locked().fill_stats(&mut stats);
        self.writes.fill_stats(&mut stats);
        self.reads.fill_stats(&mut stats);
        stats
    }

    fn is_hung(&self) -> bool {
        self.reads.is_hung() || self.writes.is_hung()
    }

    fn has_failed_recently(&self) -> bool {
        self.health.locked().has_failed_recently(self.ticks())
    }

    fn ticks(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }

    fn report_fault(&self, fault: DiskFault, error: Option<&io::Error>) {
        self.health.locked().record(fault, error, self.ticks());
    }

    /// The checksum includes the position, so that stale data from an earlier use of the page, or misdirected data,
    /// fails verification.
    fn checksum(&self, value: &[u8], position: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64(value) ^ self.salt.load(Ordering::Relaxed) ^ position
    }
}
