//! The values that are on their way to the disk. They are written in whole blocks, and each stays here,
//! where it can be read, until its last block is on the disk.

use crate::disk::{BLOCK_BYTES, BlockBuffer, IO_BYTES_MAX, copy_overlap};
use crate::health::DiskFault;
use crate::{CHECKSUM_BYTES, Extent, FlashStats, TICKS_PER_S, checksum};
use bytes::Bytes;
use ringcached_sync::Locked;
use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

/// Fewer bytes than this wait for the next tick, because each write has a fixed cost.
const BATCH_BYTES_MIN: usize = IO_BYTES_MAX / 2;

/// What a queued value takes beside its bytes, with the allocator's share.
const BESIDE_VALUE_BYTES: usize = 96;

/// A write that fails is repeated with each tick. After this many attempts its values are given up, so that
/// a bad block doesn't stop the log.
const ATTEMPTS_MAX: u64 = TICKS_PER_S;

/// A disk that has completed no write for this long hangs.
const HUNG_TICKS: u64 = TICKS_PER_S;

/// In place of a backlog, this says that the disk is getting nowhere, so it is no use to wait for it.
const STUCK: usize = usize::MAX;

/// The kind of work that is about to cause writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritePace {
    /// A client. It is only slowed down shortly before values would be lost, and for a tick at most.
    Client,
    /// Work that nobody waits for. It gives way long before clients have to, and for up to two seconds.
    Background,
}

/// A wait for the disk to catch up.
#[derive(Clone, Copy, Debug)]
pub struct DiskBacklog {
    pace: WritePace,
    until_tick: u64,
}

impl DiskBacklog {
    pub(crate) fn new(pace: WritePace, tick: u64) -> Self {
        let ticks = match pace {
            WritePace::Client => 1,
            WritePace::Background => 2 * TICKS_PER_S,
        };
        Self { pace, until_tick: tick + ticks }
    }
}

#[derive(Debug)]
pub(crate) struct WriteQueue {
    capacity: u64,
    bytes_max: usize,
    state: Mutex<WriteQueueState>,
    has_work: Condvar,
    /// It changes only under the lock, and so does the next one.
    head: AtomicU64,
    /// The unwritten bytes, or [`STUCK`].
    backlog_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct WriteQueueState {
    values: VecDeque<QueuedValue>,
    bytes: usize,
    /// Everything before this position has been written or given up.
    written: u64,
    /// A tick has made the whole blocks before this position due.
    due: u64,
    failed_attempts: u64,
    last_write: LastWrite,
    /// Ticks for which a write has been due without an answer from the disk.
    silent_ticks: u64,
    has_refused_lately: bool,
    is_closed: bool,
    waiters: Vec<Waker>,
    appended: u64,
    refused: u64,
    written_bytes: u64,
    failed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastWrite {
    #[default]
    Succeeded,
    /// The next attempt waits for a tick.
    JustFailed,
    Failed,
}

impl LastWrite {
    fn end_pause(&mut self) {
        if *self == Self::JustFailed {
            *self = Self::Failed;
        }
    }
}

impl WriteQueueState {
    /// A long value must not fill the queue while it only waits for the next one to complete its last block.
    fn unwritten_bytes(&self) -> usize {
        let written =
            self.values.front().map_or(0, |first| self.written.saturating_sub(first.position));
        self.bytes - written as usize
    }
}

#[derive(Clone, Debug)]
struct QueuedValue {
    position: u64,
    seed: u64,
    bytes: Bytes,
}

impl QueuedValue {
    fn extent(&self) -> Extent {
        Extent { position: self.position, len: self.bytes.len() }
    }
}

/// Some blocks of the log, and the values that have bytes in them.
pub(crate) struct WriteBatch {
    range: Range<u64>,
    values: Vec<QueuedValue>,
}

impl WriteBatch {
    pub(crate) fn position(&self) -> u64 {
        self.range.start
    }

    pub(crate) fn fill<'a>(&self, buffer: &'a mut BlockBuffer) -> &'a [u8] {
        let start = self.range.start;
        let blocks = buffer.blocks((self.range.end - start) as usize);
        for &QueuedValue { position, seed, ref bytes } in &self.values {
            let value_position = position + CHECKSUM_BYTES as u64;
            if value_position > start {
                copy_overlap(
                    &checksum(bytes, seed, position).to_le_bytes(),
                    position,
                    blocks,
                    start,
                );
            }
            copy_overlap(bytes, value_position, blocks, start);
        }
        blocks
    }
}

impl WriteQueue {
    pub(crate) fn new(capacity: u64, bytes_max: usize) -> Self {
        Self {
            capacity,
            // So the log never catches up with a value that is still queued.
            bytes_max: bytes_max.min((capacity / 4) as usize),
            state: Mutex::default(),
            has_work: Condvar::new(),
            head: AtomicU64::new(0),
            backlog_bytes: AtomicUsize::new(0),
        }
    }

    pub(crate) fn resume(&self, head: u64) {
        let mut state = self.state.locked();
        state.written = head.next_multiple_of(BLOCK_BYTES as u64);
        self.head.store(state.written, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn head(&self) -> u64 {
        self.head.load(Ordering::Relaxed)
    }

    pub(crate) fn push(&self, bytes: Bytes, seed: u64) -> Option<Extent> {
        let len = (CHECKSUM_BYTES + bytes.len()) as u64;
        let mut state = self.state.locked();
        if len > self.capacity / 4 || state.is_closed {
            return None;
        }
        if state.unwritten_bytes() >= self.bytes_max {
            state.refused += 1;
            state.has_refused_lately = true;
            return None;
        }
        let was_idle = self.next_range(&state).is_none();
        // A value never wraps around, so that one read finds it.
        let head = self.head();
        let fits = head % self.capacity + len <= self.capacity;
        let position = if fits { head } else { head.next_multiple_of(self.capacity) };
        let value = QueuedValue { position, seed, bytes };
        let extent = value.extent();
        self.head.store(extent.end(), Ordering::Relaxed);
        state.bytes += extent.len + BESIDE_VALUE_BYTES;
        state.values.push_back(value);
        state.appended += 1;
        self.publish_backlog(&state);
        let has_become_due = was_idle && self.next_range(&state).is_some();
        drop(state);
        if has_become_due {
            self.has_work.notify_all();
        }
        Some(extent)
    }

    pub(crate) fn queued_value(&self, extent: Extent) -> Option<Bytes> {
        let state = self.state.locked();
        let at =
            state.values.binary_search_by_key(&extent.position, |value| value.position).ok()?;
        Some(&state.values[at])
            .filter(|value| value.extent() == extent)
            .map(|value| value.bytes.clone())
    }

    #[inline]
    pub(crate) fn is_backed_up(&self, pace: WritePace) -> bool {
        (self.backlog_bytes_max(pace)..STUCK).contains(&self.backlog_bytes.load(Ordering::Relaxed))
    }

    pub(crate) fn is_nearly_empty(&self) -> bool {
        self.backlog_bytes.load(Ordering::Relaxed) < self.backlog_bytes_max(WritePace::Background)
    }

    #[inline]
    fn backlog_bytes_max(&self, pace: WritePace) -> usize {
        match pace {
            WritePace::Client => self.bytes_max / 4 * 3,
            WritePace::Background => self.bytes_max / 8,
        }
    }

    /// The tick is read under the lock, so that a waiter is either told of it or sees it.
    pub(crate) fn is_over(
        &self,
        backlog: DiskBacklog,
        waker: &Waker,
        tick: impl Fn() -> u64,
    ) -> bool {
        let mut state = self.state.locked();
        let is_over = !self.is_backed_up(backlog.pace) || tick() >= backlog.until_tick;
        if !is_over && !state.waiters.last().is_some_and(|last| last.will_wake(waker)) {
            state.waiters.push(waker.clone());
        }
        is_over
    }

    /// The blocks that are due to be written next.
    fn next_range(&self, state: &WriteQueueState) -> Option<Range<u64>> {
        let block_start = |position| position - position % BLOCK_BYTES as u64;
        // The end of the file may have stayed empty.
        let start = state.written.max(block_start(state.values.front()?.position));
        let head = block_start(self.head());
        let batch_bytes_min = BATCH_BYTES_MIN.min(self.bytes_max / 16).max(BLOCK_BYTES) as u64;
        let is_due = start < block_start(state.due) || head >= start + batch_bytes_min;
        let file_end = (start + 1).next_multiple_of(self.capacity);
        (is_due && state.last_write != LastWrite::JustFailed)
            .then(|| start..head.min(file_end).min(start + IO_BYTES_MAX as u64))
    }

    pub(crate) fn take_batch(&self) -> Option<WriteBatch> {
        let state = self.state.locked();
        let range = self.next_range(&state)?;
        let values = state.values.iter().take_while(|value| value.position < range.end);
        Some(WriteBatch { values: values.cloned().collect(), range })
    }

    /// Takes the disk's answer to a batch.
    pub(crate) fn finish(&self, WriteBatch { range, .. }: &WriteBatch, is_written: bool) {
        let mut state = self.state.locked();
        state.silent_ticks = 0;
        state.last_write = if is_written { LastWrite::Succeeded } else { LastWrite::JustFailed };
        if is_written {
            state.written_bytes += range.end - range.start;
        } else {
            state.failed += 1;
            state.failed_attempts += 1;
        }
        if is_written || state.failed_attempts >= ATTEMPTS_MAX {
            state.failed_attempts = 0;
            state.written = range.end;
            // The batch has clones of the values, so their memory is freed outside the lock.
            let done = state.values.partition_point(|value| value.extent().end() <= range.end);
            let sizes =
                state.values.drain(..done).map(|value| value.bytes.len() + BESIDE_VALUE_BYTES);
            state.bytes -= sizes.sum::<usize>();
        }
        self.wake_waiters(state);
    }

    pub(crate) fn tick(&self) -> Option<DiskFault> {
        let mut state = self.state.locked();
        state.silent_ticks += u64::from(self.next_range(&state).is_some());
        state.due = self.head();
        state.last_write.end_pause();
        let has_refused = mem::take(&mut state.has_refused_lately);
        let is_hung = state.silent_ticks >= HUNG_TICKS;
        self.wake_waiters(state);
        self.has_work.notify_all();
        if is_hung { Some(DiskFault::Hung) } else { has_refused.then_some(DiskFault::Slow) }
    }

    fn wake_waiters(&self, mut state: MutexGuard<'_, WriteQueueState>) {
        self.publish_backlog(&state);
        let waiters = mem::take(&mut state.waiters);
        drop(state);
        waiters.into_iter().for_each(Waker::wake);
    }

    fn publish_backlog(&self, state: &WriteQueueState) {
        let is_stuck = state.last_write != LastWrite::Succeeded || state.silent_ticks >= HUNG_TICKS;
        self.backlog_bytes
            .store(if is_stuck { STUCK } else { state.unwritten_bytes() }, Ordering::Relaxed);
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.state.locked().silent_ticks >= HUNG_TICKS
    }

    pub(crate) fn close(&self) {
        let mut state = self.state.locked();
        state.is_closed = true;
        state.last_write.end_pause();
        state.due = self.head().next_multiple_of(BLOCK_BYTES as u64);
        self.head.store(state.due, Ordering::Relaxed);
        self.has_work.notify_all();
    }

    /// Blocks until a write is due, or for about a tick. Returns false once the queue is closed and nothing
    /// is due.
    pub(crate) fn wait_for_work(&self) -> bool {
        let mut state = self.state.locked();
        if self.next_range(&state).is_none() && !state.is_closed {
            state = self.has_work.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        !state.is_closed || self.next_range(&state).is_some()
    }

    pub(crate) fn written(&self) -> u64 {
        self.state.locked().written
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.locked().values.is_empty()
    }

    pub(crate) fn add_to(&self, totals: &mut FlashStats) {
        let state = self.state.locked();
        totals.appended = state.appended;
        totals.refused = state.refused;
        totals.written_bytes = state.written_bytes;
        totals.queued_bytes = state.bytes as u64;
        totals.failed_writes = state.failed;
    }
}
