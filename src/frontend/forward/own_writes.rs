//! The writes that a batch has executed on this node, and whose replies wait for their copies.
//!
//! If a copy is lost, the write is not sent again, because its value has not been kept. An inquiry asks
//! the key's primary, which is usually still this node, to copy whatever has become of it.

use super::Forwarding;
use super::dispatcher::Dispatcher;
use super::requests::DeferredRequests;
use ringcached_protocol::item::{HashedKey, Key, Op, Request};
use ringcached_replication::{Confirmation, WaitSet};
use ringcached_ring::KeyHash;
use ringcached_wire::{WriteAttempt, WriteId, WriteTag};
use smallvec::SmallVec;
use std::task::Waker;

/// The writes of one batch, in order.
#[derive(Debug, Default)]
pub(crate) struct OwnWrites {
    writes: SmallVec<[OwnWrite; 1]>,
    keys: SmallVec<[u8; 64]>,
    /// The number of those whose results have been taken.
    taken: usize,
    stage: OwnWritesStage,
}

#[derive(Debug)]
struct OwnWrite {
    hash: KeyHash,
    /// Its key ends here, and begins where the previous one ends.
    key_end: u32,
    id: WriteId,
    waits: WaitSet,
    outdates_item: bool,
    discards_value: bool,
    only_deletes: bool,
    confirmation: Confirmation,
}

#[derive(Debug, Default)]
enum OwnWritesStage {
    #[default]
    Copying,
    /// With one request for each write whose confirmation is missing.
    Inquiring(Box<Forwarding>),
    Over,
}

impl OwnWrites {
    #[inline]
    pub(crate) fn push(&mut self, request: &Request<'_>, id: WriteId, waits: WaitSet) {
        self.keys.extend_from_slice(request.key.bytes());
        self.writes.push(OwnWrite {
            hash: request.key.hash,
            key_end: self.keys.len() as u32,
            id,
            waits,
            outdates_item: request.op.outdates_item(),
            discards_value: request.op.discards_value(),
            only_deletes: matches!(request.op, Op::Delete(_)),
            confirmation: Confirmation::Missing,
        });
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Goes on, and returns whether every write is confirmed or has failed. It must not be called during
    /// a batch of the worker.
    #[inline]
    pub(super) fn poll(&mut self, dispatcher: &Dispatcher, waker: &Waker) -> bool {
        if self.is_empty() {
            return true;
        }
        if matches!(self.stage, OwnWritesStage::Copying) {
            if !dispatcher.are_own_copies_answered(waker) {
                return false;
            }
            let is_any_missing = self.check_copies(dispatcher);
            self.stage =
                if is_any_missing { self.inquire(dispatcher) } else { OwnWritesStage::Over };
        }
        if let OwnWritesStage::Inquiring(inquiries) = &mut self.stage {
            if inquiries.poll_to_the_end(waker).is_pending() {
                return false;
            }
            self.stop(dispatcher);
        }
        true
    }

    /// Returns whether any confirmation is missing.
    #[inline]
    fn check_copies(&mut self, dispatcher: &Dispatcher) -> bool {
        let Some(copies) = dispatcher.own_copies() else { return false };
        let mut is_any_missing = false;
        for write in &mut self.writes {
            write.confirmation =
                copies.confirmation(write.waits, dispatcher.worker().rpc().peers());
            is_any_missing |= write.confirmation == Confirmation::Missing;
        }
        is_any_missing
    }

    #[cold]
    fn inquire(&self, dispatcher: &Dispatcher) -> OwnWritesStage {
        let worker = dispatcher.worker();
        let mut requests = DeferredRequests::new(worker.now(), WriteId::default());
        let missing = (0..).zip(&self.writes).filter(|(_, write)| write.is_missing());
        for (number, write) in missing.take(WriteId::POSITIONS) {
            requests.push_follow_up(
                self.key(number),
                WriteTag { id: write.id, attempt: WriteAttempt::Inquiry },
            );
        }
        worker.counters().writes_retried.add(requests.len() as u64);
        OwnWritesStage::Inquiring(Box::new(Forwarding::on_its_own(worker, requests)))
    }

    /// Stops waiting. The writes that are not confirmed by now have failed.
    #[cold]
    pub(super) fn stop(&mut self, dispatcher: &Dispatcher) {
        match std::mem::replace(&mut self.stage, OwnWritesStage::Over) {
            OwnWritesStage::Copying => _ = self.check_copies(dispatcher),
            OwnWritesStage::Inquiring(inquiries) => {
                let requests = inquiries.requests();
                let missing = self.writes.iter_mut().filter(|write| write.is_missing());
                for (number, write) in (0..requests.len()).zip(missing) {
                    if requests.is_answered(number) {
                        write.confirmation = Confirmation::Complete;
                    }
                }
            }
            OwnWritesStage::Over => {}
        }
    }

    /// Whether all live owners have the next write. If not, its key may have to be removed.
    #[inline]
    pub(super) fn take_next(&mut self, dispatcher: &Dispatcher) -> bool {
        let number = self.taken;
        self.taken += 1;
        let write = &self.writes[number];
        let is_done = write.confirmation.suffices(write.only_deletes);
        let accepted = dispatcher.requests().parsed_at();
        if is_done {
            if write.discards_value {
                dispatcher.worker().removals().supersede(write.hash, accepted);
            }
        } else if write.outdates_item && write.confirmation != Confirmation::NoRoom {
            dispatcher.worker().removals().add(self.key(number), write.id, accepted);
        }
        is_done
    }

    /// Settles the writes whose client has gone.
    #[inline]
    pub(super) fn abandon(&mut self, dispatcher: &Dispatcher) {
        if self.taken < self.writes.len() {
            self.stop(dispatcher);
            for _ in self.taken..self.writes.len() {
                self.take_next(dispatcher);
            }
        }
    }

    fn key(&self, number: usize) -> HashedKey<'_> {
        let start = number.checked_sub(1).map_or(0, |previous| self.writes[previous].key_end);
        let OwnWrite { hash, key_end, .. } = self.writes[number];
        let key =
            Key::new(&self.keys[start as usize..key_end as usize]).expect("it was a key before");
        HashedKey { key, hash }
    }
}

impl OwnWrite {
    fn is_missing(&self) -> bool {
        self.confirmation == Confirmation::Missing
    }
}
