//! The reads that wait for the disk. Their number, their bytes and their time are all limited.

use crate::health::DiskFault;
use crate::{Extent, FlashStats, TICKS_PER_S, checksum};
use ringcached_sync::Locked;
use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};

/// Memory of the values that are being read, or that their readers still hold. A slow SSD reads that much
/// in a tenth of a second.
const READ_BYTES_MAX: usize = 32 << 20;

/// What a read counts at least, which limits their number to 4,096.
const READ_BYTES_MIN: usize = 8 << 10;

/// A read fails after this time, so that another owner can be asked before the request's deadline.
const TIMEOUT_TICKS: u64 = TICKS_PER_S;

/// A read that takes this long is reported.
const SLOW_TICKS: u64 = TIMEOUT_TICKS / 2;

/// Why a value could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlashReadError {
    /// Later values have taken its place.
    #[error("the value was overwritten")]
    Overwritten,
    /// The disk has other bytes.
    #[error("the value is corrupt")]
    Corrupt,
    /// The disk has returned an error, or nothing in time. The value may still be there.
    #[error("the disk has failed to read the value")]
    Failed,
}

/// A read that has begun. Its memory counts towards the limit until this is dropped.
#[derive(Clone, Debug)]
pub struct PendingRead(Arc<ReadJob>);

#[derive(Debug)]
struct ReadJob {
    extent: Extent,
    seed: u64,
    began: u64,
    stage: Mutex<ReadStage>,
    held_bytes: Arc<AtomicUsize>,
}

#[derive(Debug)]
enum ReadStage {
    Waiting(Option<Waker>),
    Ended(Result<Vec<u8>, FlashReadError>),
}

impl PendingRead {
    /// Takes the value once the read has ended. Until then, `waker` is woken when it does.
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

    /// The place of the value.
    #[must_use]
    pub fn extent(&self) -> Extent {
        self.0.extent
    }

    pub(crate) fn checksum_of(&self, value: &[u8]) -> u64 {
        checksum(value, self.0.seed, self.0.extent.position)
    }

    pub(crate) fn is_slow_at(&self, tick: u64) -> bool {
        tick > self.0.began + SLOW_TICKS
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
        self.held_bytes.fetch_sub(self.extent.len.max(READ_BYTES_MIN), Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    state: Mutex<ReadQueueState>,
    has_work: Condvar,
    held_bytes: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct ReadQueueState {
    /// Each with the buffer for its value, the oldest first.
    waiting: VecDeque<(PendingRead, Vec<u8>)>,
    /// Those that the disk is working on, until they time out.
    running: Vec<PendingRead>,
    last_answer_tick: u64,
    tick: u64,
    is_hung: bool,
    idle_threads: usize,
    is_stopped: bool,
    values: u64,
    bytes: u64,
    failed: u64,
    corrupt: u64,
}

impl ReadQueue {
    pub(crate) fn admit(&self, extent: Extent, seed: u64, tick: u64) -> Option<PendingRead> {
        let add =
            |held: usize| (held < READ_BYTES_MAX).then(|| held + extent.len.max(READ_BYTES_MIN));
        self.held_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(PendingRead(Arc::new(ReadJob {
            extent,
            seed,
            began: tick,
            stage: Mutex::new(ReadStage::Waiting(None)),
            held_bytes: Arc::clone(&self.held_bytes),
        })))
    }

    /// Nobody waits for a disk that hangs. One read at a time still goes to it, to find out when it is back.
    pub(crate) fn push(&self, read: &PendingRead, buffer: Vec<u8>) {
        let mut state = self.state.locked();
        if state.is_hung {
            state.failed += 1;
            read.end(Err(FlashReadError::Failed));
            if !state.waiting.is_empty() || !state.running.is_empty() {
                return;
            }
        }
        state.waiting.push_back((read.clone(), buffer));
        let has_idle_thread = state.idle_threads > 0;
        drop(state);
        if has_idle_thread {
            self.has_work.notify_one();
        }
    }

    pub(crate) fn take(&self) -> Option<(PendingRead, Vec<u8>)> {
        let mut state = self.state.locked();
        let (read, buffer) = state.waiting.pop_front()?;
        state.running.push(read.clone());
        Some((read, buffer))
    }

    /// Ends a read that the disk has answered.
    pub(crate) fn finish(&self, read: &PendingRead, result: Result<Vec<u8>, FlashReadError>) {
        let mut state = self.state.locked();
        state.running.retain(|running| !Arc::ptr_eq(&running.0, &read.0));
        state.last_answer_tick = state.tick;
        state.is_hung = false;
        drop(state);
        self.end(read, result);
    }

    /// Ends a read, and counts it.
    pub(crate) fn end(&self, read: &PendingRead, result: Result<Vec<u8>, FlashReadError>) {
        let mut state = self.state.locked();
        match &result {
            Ok(value) => {
                state.values += 1;
                state.bytes += value.len() as u64;
            }
            Err(FlashReadError::Overwritten) => {}
            Err(FlashReadError::Corrupt) => state.corrupt += 1,
            Err(FlashReadError::Failed) => state.failed += 1,
        }
        drop(state);
        read.end(result);
    }

    /// Fails the reads that have taken too long, or all of them if the disk has answered none meanwhile.
    pub(crate) fn tick(&self, tick: u64) -> Option<DiskFault> {
        let mut state = self.state.locked();
        state.tick = tick;
        let is_late = |read: &PendingRead| tick > read.0.began + TIMEOUT_TICKS;
        let first_waiting = state.waiting.front().map(|(read, _)| read);
        if !state.running.iter().chain(first_waiting).any(is_late) {
            return None;
        }
        let is_hung = tick > state.last_answer_tick + TIMEOUT_TICKS;
        let mut failed: Vec<_> =
            state.running.extract_if(.., |read| is_hung || is_late(read)).collect();
        let late = state.waiting.partition_point(|(read, _)| is_hung || is_late(read));
        failed.extend(state.waiting.drain(..late).map(|(read, _)| read));
        state.failed += failed.len() as u64;
        state.is_hung = is_hung;
        drop(state);
        for read in failed {
            read.end(Err(FlashReadError::Failed));
        }
        Some(if is_hung { DiskFault::Hung } else { DiskFault::Slow })
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.state.locked().is_hung
    }

    /// Blocks until there is a read to perform. Returns false once the queue is stopped.
    pub(crate) fn wait_for_work(&self) -> bool {
        let mut state = self.state.locked();
        state.idle_threads += 1;
        let is_idle = |state: &mut ReadQueueState| state.waiting.is_empty() && !state.is_stopped;
        let mut state =
            self.has_work.wait_while(state, is_idle).unwrap_or_else(PoisonError::into_inner);
        state.idle_threads -= 1;
        !state.is_stopped
    }

    pub(crate) fn stop(&self) {
        self.state.locked().is_stopped = true;
        self.has_work.notify_all();
    }

    pub(crate) fn add_to(&self, totals: &mut FlashStats) {
        let state = self.state.locked();
        totals.reads = state.values;
        totals.read_bytes = state.bytes;
        totals.pending_reads = (state.waiting.len() + state.running.len()) as u64;
        totals.failed_reads = state.failed;
        totals.corrupt_reads = state.corrupt;
    }
}
