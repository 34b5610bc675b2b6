//! The queue of disk reads. It limits the number of reads, their memory and their duration.
//!
//! A busy disk must not be mistaken for a broken one. So a read only fails if it times out after being submitted to the
//! disk, or if the disk completes no read at all. A read that times out in the queue ends as [`FlashReadError::Busy`].

use crate::disk::{IO_BYTES_MAX, copy_overlap};
use crate::health::DiskFault;
use crate::{CHECKSUM_BYTES, DiskPriority, Extent, FlashStats, TICKS_PER_S};
use ringcached_sync::Locked;
use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};

/// The memory limit for values that are being read, or that their readers still hold. A slow SSD reads this much in a
/// tenth of a second.
const READ_MEMORY_BYTES_MAX: usize = 32 << 20;

/// The minimum that a read is charged against the memory limit, which caps the number of reads at 16,384.
const READ_CHARGE_BYTES_MIN: usize = 2 << 10;

/// A read fails this long after it was submitted to the disk. All reads fail if the disk completes none for this long.
const READ_TIMEOUT_TICKS: u64 = TICKS_PER_S;

/// If the disk completes no read for a whole tick, pending reads are marked as stalled, so that their callers can try
/// another source meanwhile.
const STALL_THRESHOLD_TICKS: u64 = 1;

/// A read that is still queued after this long ends as [`FlashReadError::Busy`]. The client's request may still have
/// time for another attempt.
const QUEUED_TICKS_MAX: u64 = 3 * TICKS_PER_S;

/// Two background reads are merged if the gap between them is at most this large. Reading the gap takes a disk about as
/// long as one more request would.
const MERGE_GAP_BYTES_MAX: u64 = 64 << 10;

/// A client's read that takes longer than this is reported as [`DiskFault::Slow`].
const SLOW_READ_TICKS: u64 = READ_TIMEOUT_TICKS / 2;

/// Why a value could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlashReadError {
    /// The value has been overwritten, or is known to be lost.
    #[error("the value is gone")]
    Gone,
    /// The data on the disk doesn't match its checksum.
    #[error("the value is corrupt")]
    Corrupt,
    /// The disk returned an error, or didn't answer in time. The value may still be intact.
    #[error("the value could not be read from the disk")]
    Failed,
    /// The read timed out in the queue, because the disk was busy with other reads.
    #[error("the disk is busy")]
    Busy,
}

/// A handle to a read in progress. Its memory counts towards the limit for reads until the handle is dropped.
#[derive(Clone, Debug)]
pub struct PendingRead(Arc<ReadJob>);

#[derive(Debug)]
struct ReadJob {
    extent: Extent,
    priority: DiskPriority,
    start_tick: u64,
    is_stalled: AtomicBool,
    stage: Mutex<ReadStage>,
    /// The total memory of all unreleased reads, which is limited to [`READ_MEMORY_BYTES_MAX`].
    charged_bytes: Arc<AtomicUsize>,
}

#[derive(Debug)]
enum ReadStage {
    Waiting(Option<Waker>),
    Ended(Result<Vec<u8>, FlashReadError>),
}

impl PendingRead {
    /// Returns the value if the read has finished. Otherwise, registers `waker` to be woken when the read finishes.
    pub fn poll(&self, waker: &Waker) -> Poll<Result<Vec<u8>, FlashReadError>> {
        match &mut *self.0.stage.locked() {
            ReadStage::Waiting(waiter) => {
                *waiter = Some(waker.clone());
                Poll::Pending
            }
            ReadStage::Ended(result) => {
                Poll::Ready(mem::replace(result, Err(FlashReadError::Failed)))
            }
        }
    }

    /// The location of the value in the log.
    #[must_use]
    pub fn extent(&self) -> Extent {
        self.0.extent
    }

    /// Whether the disk has stopped answering while this read was pending. The waker is woken when that happens.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.0.is_stalled.load(Ordering::Relaxed)
    }

    fn mark_stalled(&self) {
        if !self.0.is_stalled.swap(true, Ordering::Relaxed)
            && let ReadStage::Waiting(Some(waiter)) = &*self.0.stage.locked()
        {
            waiter.wake_by_ref();
        }
    }

    pub(crate) fn is_slow_at(&self, tick: u64) -> bool {
        self.0.priority == DiskPriority::Client && tick > self.0.start_tick + SLOW_READ_TICKS
    }

    /// Ends the read, unless it has ended already.
    pub(crate) fn end(&self, result: Result<Vec<u8>, FlashReadError>) {
        let mut stage = self.0.stage.locked();
        let ReadStage::Waiting(waiter) = &mut *stage else { return };
        let waiter = waiter.take();
        *stage = ReadStage::Ended(result);
        drop(stage);
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }
}

impl Drop for ReadJob {
    fn drop(&mut self) {
        self.charged_bytes.fetch_sub(self.extent.len.max(READ_CHARGE_BYTES_MIN), Ordering::Relaxed);
    }
}

/// A read, with the buffers for what the disk returns.
#[derive(Debug)]
pub(crate) struct QueuedRead {
    pub(crate) read: PendingRead,
    pub(crate) checksum: [u8; CHECKSUM_BYTES],
    pub(crate) value: Vec<u8>,
}

impl QueuedRead {
    /// Copies this read's checksum and value out of `blocks`, which start at the log position `at`.
    pub(crate) fn copy_from_blocks(&mut self, blocks: &[u8], at: u64) {
        let position = self.read.extent().position;
        copy_overlap(blocks, at, &mut self.checksum, position);
        copy_overlap(blocks, at, &mut self.value, position + CHECKSUM_BYTES as u64);
    }

    fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.read.0) == 1
    }
}

#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    state: Mutex<ReadQueueState>,
    has_work: Condvar,
    charged_bytes: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct ReadQueueState {
    /// The reads that have not been submitted yet: one FIFO queue for each [`DiskPriority`].
    waiting: [VecDeque<QueuedRead>; 2],
    /// The reads that were submitted to the disk and have not timed out, each with the tick of its submission.
    submitted: VecDeque<(PendingRead, u64)>,
    /// The tick since which reads have been pending without any completing.
    last_progress_tick: u64,
    tick: u64,
    is_hung: bool,
    idle_threads: usize,
    is_stopped: bool,
    values_read: u64,
    bytes_read: u64,
    failed_reads: u64,
    corrupt_reads: u64,
}

impl ReadQueueState {
    fn pending_count(&self) -> usize {
        self.waiting.iter().map(VecDeque::len).sum::<usize>() + self.submitted.len()
    }

    fn is_stalled(&self) -> bool {
        self.tick > self.last_progress_tick + STALL_THRESHOLD_TICKS
    }
}

impl ReadQueue {
    pub(crate) fn admit(
        &self,
        extent: Extent,
        priority: DiskPriority,
        tick: u64,
    ) -> Option<PendingRead> {
        // Background reads leave half of the memory to clients.
        let bytes_max =
            READ_MEMORY_BYTES_MAX / if priority == DiskPriority::Client { 1 } else { 2 };
        let add =
            |held: usize| (held < bytes_max).then(|| held + extent.len.max(READ_CHARGE_BYTES_MIN));
        self.charged_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(PendingRead(Arc::new(ReadJob {
            extent,
            priority,
            start_tick: tick,
            is_stalled: AtomicBool::new(false),
            stage: Mutex::new(ReadStage::Waiting(None)),
            charged_bytes: Arc::clone(&self.charged_bytes),
        })))
    }

    /// Queues a read. If the disk is hung, the read fails at once, but one read at a time is still submitted as a
    /// probe, to detect recovery.
    pub(crate) fn push(&self, read: &PendingRead, priority: DiskPriority, value: Vec<u8>) {
        let mut state = self.state.locked();
        if state.is_hung {
            state.failed_reads += 1;
            read.end(Err(FlashReadError::Failed));
            if state.pending_count() > 0 {
                return;
            }
        }
        if state.pending_count() == 0 {
            state.last_progress_tick = state.tick;
        } else if state.is_stalled() {
            read.mark_stalled();
        }
        let queued = QueuedRead { read: read.clone(), checksum: [0; _], value };
        state.waiting[priority as usize].push_back(queued);
        let has_idle_thread = state.idle_threads > 0;
        drop(state);
        if has_idle_thread {
            self.has_work.notify_one();
        }
    }

    /// Takes the next reads to submit as one merged request. Reads that nobody waits for any more are dropped.
    pub(crate) fn take(&self) -> Option<Vec<QueuedRead>> {
        let mut state = self.state.locked();
        let ReadQueueState { waiting: [clients, background], submitted, tick, is_hung, .. } =
            &mut *state;
        for queue in [&mut *clients, &mut *background] {
            while queue.pop_front_if(|first| !*is_hung && first.is_abandoned()).is_some() {}
        }
        let is_background = clients.is_empty();
        let mut reads = vec![clients.pop_front().or_else(|| background.pop_front())?];
        let first = reads[0].read.extent();
        let mut end = first.end();
        while is_background
            && let Some(next) = background.pop_front_if(|next| {
                let next = next.read.extent();
                (end..=end + MERGE_GAP_BYTES_MAX).contains(&next.position)
                    && next.end() <= first.position + IO_BYTES_MAX as u64
            })
        {
            end = next.read.extent().end();
            reads.push(next);
        }
        submitted.extend(reads.iter().map(|queued| (queued.read.clone(), *tick)));
        Some(reads)
    }

    /// Ends a read that the disk has answered.
    pub(crate) fn finish(&self, read: &PendingRead, result: Result<Vec<u8>, FlashReadError>) {
        let mut state = self.state.locked();
        let at =
            state.submitted.iter().position(|(submitted, _)| Arc::ptr_eq(&submitted.0, &read.0));
        at.and_then(|at| state.submitted.remove(at));
        state.last_progress_tick = state.tick;
        state.is_hung = false;
        drop(state);
        self.end(read, result);
    }

    /// Delivers the result of a read, and updates the statistics.
    pub(crate) fn end(&self, read: &PendingRead, result: Result<Vec<u8>, FlashReadError>) {
        let mut state = self.state.locked();
        match &result {
            Ok(value) => {
                state.values_read += 1;
                state.bytes_read += value.len() as u64;
            }
            Err(FlashReadError::Gone | FlashReadError::Busy) => {}
            Err(FlashReadError::Corrupt) => state.corrupt_reads += 1,
            Err(FlashReadError::Failed) => state.failed_reads += 1,
        }
        drop(state);
        read.end(result);
    }

    /// Ends the reads that have timed out, or all pending reads if the disk is hung. Returns the fault to report, if
    /// any.
    pub(crate) fn tick(&self, tick: u64) -> Option<DiskFault> {
        let mut state = self.state.locked();
        state.tick = tick;
        if state.pending_count() == 0 {
            return None;
        }
        let is_hung = tick > state.last_progress_tick + READ_TIMEOUT_TICKS;
        let is_stalled = state.is_stalled();
        let ReadQueueState { waiting, submitted, .. } = &mut *state;
        let late = submitted
            .partition_point(|&(_, start_tick)| is_hung || tick > start_tick + READ_TIMEOUT_TICKS);
        let mut ended: Vec<_> =
            submitted.drain(..late).map(|(read, _)| (read, FlashReadError::Failed)).collect();
        let error = if is_hung { FlashReadError::Failed } else { FlashReadError::Busy };
        let mut last_ended = None;
        for queue in &mut *waiting {
            let late = queue.partition_point(|queued| {
                is_hung || tick > queued.read.0.start_tick + QUEUED_TICKS_MAX
            });
            for queued in queue.drain(..late) {
                ended.push((queued.read.clone(), error));
                last_ended = Some(queued);
            }
        }
        // Only a completed read ends a hang. None may have reached the disk, for example if the readers were starved of
        // CPU time, so one stays queued as a probe. Otherwise the next burst of reads would fail on a sound disk.
        if is_hung {
            waiting[DiskPriority::Client as usize].extend(last_ended);
        }
        let pending = waiting.iter().flatten().map(|queued| &queued.read);
        let pending = pending.chain(submitted.iter().map(|(read, _)| read));
        let stalled: Vec<_> = if is_stalled { pending.cloned().collect() } else { Vec::new() };
        let failed = ended.iter().filter(|&&(_, error)| error == FlashReadError::Failed).count();
        // Once the disk is known to hang, only probes are pending, and their failures have been counted.
        if !state.is_hung {
            state.failed_reads += failed as u64;
        }
        state.is_hung |= is_hung;
        drop(state);
        stalled.iter().for_each(PendingRead::mark_stalled);
        for (read, error) in ended {
            read.end(Err(error));
        }
        if is_hung { Some(DiskFault::Hung) } else { (failed > 0).then_some(DiskFault::Slow) }
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.state.locked().is_hung
    }

    /// Blocks until there is a read to perform. Returns false once the queue is stopped.
    pub(crate) fn wait_for_work(&self) -> bool {
        let mut state = self.state.locked();
        state.idle_threads += 1;
        let is_idle = |state: &mut ReadQueueState| {
            state.waiting.iter().all(VecDeque::is_empty) && !state.is_stopped
        };
        let mut state =
            self.has_work.wait_while(state, is_idle).unwrap_or_else(PoisonError::into_inner);
        state.idle_threads -= 1;
        !state.is_stopped
    }

    pub(crate) fn stop(&self) {
        self.state.locked().is_stopped = true;
        self.has_work.notify_all();
    }

    pub(crate) fn fill_stats(&self, totals: &mut FlashStats) {
        let state = self.state.locked();
        totals.reads = state.values_read;
        totals.read_bytes = state.bytes_read;
        totals.pending_reads = state.pending_count() as u64;
        totals.failed_reads = state.failed_reads;
        totals.corrupt_reads = state.corrupt_reads;
    }
}
