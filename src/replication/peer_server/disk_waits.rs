//! The calls of other nodes that wait for this node's disk, so that the calls after them need not.

use super::jobs::{Jobs, NotifyLane};
use crate::worker::Worker;
use crate::worker::flash_wait::FlashWait;
use ringcached_links::Link;
use ringcached_wire::{FRAME_PREFIX_BYTES, Message};
use std::sync::Arc;

/// The most bytes of messages that wait on one lane. Beyond that, calls go on without waiting.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// What a message counts beside its bytes.
const BESIDE_FRAME_BYTES: usize = 512;

/// A message that is to be executed or sent when its wait is over.
pub(super) struct DiskWait {
    pub(super) link: Arc<Link>,
    pub(super) wait: Box<FlashWait>,
    frame: Vec<u8>,
}

impl DiskWait {
    pub(super) fn message(&self) -> Message<'_> {
        Message::decode(&self.frame[FRAME_PREFIX_BYTES..]).expect("this node has encoded it")
    }
}

/// What has become of a message that may have to wait for the disk.
pub(super) enum DiskTurn {
    /// There is no need or no room to wait. It has what was loaded by now.
    Now(Option<Box<FlashWait>>),
    /// It is kept until the wait is over.
    Later,
}

/// The waiting messages of one lane. Each wait ends within seconds.
pub(super) struct DiskWaits {
    jobs: Jobs<DiskWait>,
    bytes: usize,
}

impl DiskWaits {
    pub(super) fn new(notify: &NotifyLane) -> Self {
        Self { jobs: Jobs::new(notify), bytes: 0 }
    }

    /// Keeps a message for later, if it has anything to wait for.
    #[inline]
    pub(super) fn admit(
        &mut self,
        worker: &Worker,
        link: &Arc<Link>,
        message: &Message<'_>,
        wait: Option<Box<FlashWait>>,
    ) -> DiskTurn {
        wait.map_or(DiskTurn::Now(None), |wait| self.add(worker, link, message, wait))
    }

    #[inline(never)]
    fn add(
        &mut self,
        worker: &Worker,
        link: &Arc<Link>,
        message: &Message<'_>,
        wait: Box<FlashWait>,
    ) -> DiskTurn {
        if self.jobs.is_empty() {
            self.jobs.clear_woken();
        }
        if self.bytes >= WAITING_BYTES_MAX || wait.is_over(worker, &self.jobs.next_waker()) {
            return DiskTurn::Now(Some(wait));
        }
        let mut frame = Vec::new();
        message.encode(&mut frame);
        self.bytes += frame.len() + BESIDE_FRAME_BYTES;
        self.jobs.add(DiskWait { link: Arc::clone(link), wait, frame });
        DiskTurn::Later
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Takes the messages whose waits are over.
    pub(super) fn take_ended(&mut self, worker: &Worker) -> Vec<DiskWait> {
        let mut ended = Vec::new();
        for number in self.jobs.take_woken() {
            let Some(job) = self.jobs.remove(number) else { continue };
            if job.wait.is_over(worker, &self.jobs.next_waker()) {
                self.bytes -= job.frame.len() + BESIDE_FRAME_BYTES;
                ended.push(job);
            } else {
                self.jobs.add(job);
            }
        }
        ended
    }
}
