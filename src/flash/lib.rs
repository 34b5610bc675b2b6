//! A circular log of values on a disk. It knows nothing of keys: whoever appends a value keeps its
//! [`Extent`], and a seed for its checksum.
//!
//! Positions only grow, and new values overwrite the oldest ones. So there is no index and no compaction,
//! each byte is written once, and one comparison tells whether a value is still there.
//!
//! No method of [`Flash`] waits for the disk, except for the two that perform a read or a write.
//! [`FlashThreads`] calls those for a real file, and a simulation calls them itself. Time passes only by
//! [`Flash::tick`].

mod disk;
mod file;
mod health;
mod reads;
pub mod testing;
#[cfg(test)]
mod tests;
mod threads;
mod writes;

pub use disk::{BlockBuffer, Disk};
pub use file::{FLASH_BYTES_MIN, FlashFile, FlashFileError};
pub use health::{DiskFault, DiskTrouble};
pub use reads::{FlashReadError, PendingRead};
pub use threads::FlashThreads;
pub use writes::{DiskBacklog, WritePace};

use bytes::Bytes;
use disk::BLOCK_BYTES;
use health::DiskHealth;
use reads::ReadQueue;
use ringcached_sync::Locked;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use writes::WriteQueue;

/// How often [`Flash::tick`] has to be called in a second.
pub const TICKS_PER_S: u64 = 10;

/// Each value follows its checksum.
const CHECKSUM_BYTES: usize = 8;

/// The log, with the values that are on their way to the disk and the reads that wait for it.
#[derive(Debug)]
pub struct Flash {
    capacity: u64,
    writes: WriteQueue,
    reads: ReadQueue,
    health: Mutex<DiskHealth>,
    ticks: AtomicU64,
}

/// The place of a value in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The bytes that the log has taken before the value, in all its rounds.
    pub position: u64,
    /// The length of the value in bytes.
    pub len: usize,
}

impl Extent {
    fn end(self) -> u64 {
        self.position + (CHECKSUM_BYTES + self.len) as u64
    }
}

/// The state of a log, and its counters since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlashStats {
    /// Bytes of the log.
    pub capacity: u64,
    /// Bytes of it that have been used at least once.
    pub used_bytes: u64,
    /// Values that were appended.
    pub appended: u64,
    /// Values that were turned away, because too many were waiting for the disk.
    pub refused: u64,
    /// Bytes that were written to the disk.
    pub written_bytes: u64,
    /// Bytes of memory that wait to be written.
    pub queued_bytes: u64,
    /// Values that were read.
    pub reads: u64,
    /// Bytes of those values.
    pub read_bytes: u64,
    /// Reads that wait for the disk.
    pub pending_reads: u64,
    /// Reads that the disk has failed, or has not answered in time.
    pub failed_reads: u64,
    /// Reads that have found a wrong checksum.
    pub corrupt_reads: u64,
    /// Writes that the disk has failed.
    pub failed_writes: u64,
    /// The worst that the disk has done in the last minute.
    pub trouble: Option<DiskTrouble>,
}

impl Flash {
    /// Creates an empty log of about `capacity` bytes. Values that wait for the disk may take
    /// `queue_bytes` of memory, and one value more.
    #[must_use]
    pub fn new(capacity: u64, queue_bytes: usize) -> Self {
        let capacity = capacity - capacity % BLOCK_BYTES as u64;
        Self {
            capacity,
            writes: WriteQueue::new(capacity, queue_bytes),
            reads: ReadQueue::default(),
            health: Mutex::default(),
            ticks: AtomicU64::new(0),
        }
    }

    /// Continues the log of an earlier process, which has ended at this [head](Self::head). Call it before
    /// anything is appended.
    pub fn resume(&self, head: u64) {
        self.writes.resume(head);
    }

    /// The bytes that the log holds.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// The position after the last value.
    #[inline]
    #[must_use]
    pub fn head(&self) -> u64 {
        self.writes.head()
    }

    /// Whether a value was appended here, and no later one has taken its place.
    #[inline]
    #[must_use]
    pub fn has(&self, extent: Extent) -> bool {
        let head = self.head();
        (head.saturating_sub(self.capacity)..head).contains(&extent.position)
            && extent.end() <= head
    }

    /// Whether a value still waits for the disk, so that the next process would not find it.
    #[must_use]
    pub fn is_queued(&self, extent: Extent) -> bool {
        extent.end() > self.writes.written()
    }

    /// Adds a value, which can be read at once. Returns none if it is too long for the log, or too many
    /// values wait for the disk.
    #[must_use]
    pub fn append(&self, value: Bytes, seed: u64) -> Option<Extent> {
        self.writes.push(value, seed)
    }

    /// Begins to read a value into the buffer that `allocate` returns, which must have its length. Returns
    /// none if too many reads are under way.
    pub fn read(
        &self,
        extent: Extent,
        seed: u64,
        allocate: impl FnOnce() -> Vec<u8>,
    ) -> Option<PendingRead> {
        let read = self.reads.admit(extent, seed, self.ticks())?;
        if !self.has(extent) {
            read.end(Err(FlashReadError::Overwritten));
        } else if let Some(value) = self.writes.queued_value(extent) {
            let mut buffer = allocate();
            buffer.copy_from_slice(&value);
            self.reads.end(&read, Ok(buffer));
        } else {
            self.reads.push(&read, allocate());
        }
        Some(read)
    }

    /// If those who write at this pace should give the disk a moment, returns what to wait for.
    #[inline]
    #[must_use]
    pub fn backlog(&self, pace: WritePace) -> Option<DiskBacklog> {
        self.writes.is_backed_up(pace).then(|| DiskBacklog::new(pace, self.ticks()))
    }

    /// Whether the disk keeps up so well that it may be given values that could also stay in memory.
    #[must_use]
    pub fn has_time_to_spare(&self) -> bool {
        self.writes.is_nearly_empty()
    }

    /// Whether the disk has caught up, or it is no use to wait any longer. If not, `waker` is woken when
    /// that may have changed.
    #[must_use]
    pub fn is_over(&self, backlog: DiskBacklog, waker: &Waker) -> bool {
        self.writes.is_over(backlog, waker, || self.ticks())
    }

    /// Lets a tenth of a second pass: ends the waits that have lasted too long, and has the last values
    /// written.
    pub fn tick(&self) {
        let tick = self.ticks.fetch_add(1, Ordering::Relaxed) + 1;
        for fault in [self.reads.tick(tick), self.writes.tick()].into_iter().flatten() {
            self.report(fault, None);
        }
    }

    /// Performs the read that has waited longest. Returns whether there was one.
    pub fn perform_read(&self, disk: &dyn Disk, blocks: &mut BlockBuffer) -> bool {
        let Some((read, mut value)) = self.reads.take() else { return false };
        let extent = read.extent();
        let checksum = blocks.read_entry(disk, extent.position % self.capacity, &mut value);
        let result = match checksum {
            Ok(checksum) if checksum == read.checksum_of(&value) => Ok(value),
            _ if !self.has(extent) => Err(FlashReadError::Overwritten),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                self.report(DiskFault::Failing, Some(&error));
                Err(FlashReadError::Failed)
            }
            _ => {
                self.report(DiskFault::Corrupt, None);
                Err(FlashReadError::Corrupt)
            }
        };
        if read.is_slow_at(self.ticks()) {
            self.report(DiskFault::Slow, None);
        }
        self.reads.finish(&read, result);
        true
    }

    /// Performs the next write, if one is due. Returns whether there was one. Only one thread may call this.
    pub fn perform_write(&self, disk: &dyn Disk, blocks: &mut BlockBuffer) -> bool {
        let Some(batch) = self.writes.take_batch() else { return false };
        let result = disk.write_at(batch.fill(blocks), batch.position() % self.capacity);
        if let Err(error) = &result {
            let is_full =
                matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
            self.report(if is_full { DiskFault::Full } else { DiskFault::Failing }, Some(error));
        }
        self.writes.finish(&batch, result.is_ok());
        true
    }

    /// Makes every value so far due to be written, even the last few bytes. Nothing more is appended.
    pub fn close(&self) {
        self.writes.close();
    }

    /// The worst that the disk has done in the last minute.
    #[must_use]
    pub fn trouble(&self) -> Option<DiskTrouble> {
        let is_hung = self.reads.is_hung() || self.writes.is_hung();
        self.health.locked().trouble(self.ticks(), is_hung)
    }

    /// Statistics of the log.
    #[must_use]
    pub fn stats(&self) -> FlashStats {
        let mut stats = FlashStats {
            capacity: self.capacity,
            used_bytes: self.head().min(self.capacity),
            trouble: self.trouble(),
            ..FlashStats::default()
        };
        self.writes.add_to(&mut stats);
        self.reads.add_to(&mut stats);
        stats
    }

    fn ticks(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }

    fn report(&self, fault: DiskFault, error: Option<&io::Error>) {
        self.health.locked().record(fault, error, self.ticks());
    }
}

/// With the position in it, a value from another round or another place doesn't pass.
fn checksum(value: &[u8], seed: u64, position: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(value) ^ seed ^ position
}
