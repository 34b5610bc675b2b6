//! Sees each request through to its answer: chooses its node, sends it again when that node is lost or
//! silent, ends it at its deadline, and removes the key of a `set` or a `delete` that has failed.
//!
//! Nothing here does I/O or reads a clock. Requests, frames and ticks come in, and frames go out.

use super::peer::{
    LinkKind, NodeContact, NodePeer, NodeView, OpenContact, RequestRef, SentRequest,
};
use super::peers::{NodePeers, RouteKind};
use super::removals::{OwedRemoval, OwedRemovals};
use super::requests::{KeptAnswer, ReplyRoom, RequestSet};
use super::side::ClusterSide;
use bincode::{Decode, Encode};
use bytes::Bytes;
use ringcached_protocol::item::{
    Delete, Failure, HashedKey, Key, Op, Request, Timestamp, Wanted, WantedValue,
};
use ringcached_protocol::mux::{
    InvalidFrame, MuxAttempt, MuxItem, MuxReply, MuxRequest, MuxResult, MuxWrite, NodeLimits,
};
use ringcached_ring::{NodeId, ZoneId};
use slab::Slab;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::task::{Poll, Waker};
use tracing::warn;

/// How often waiting requests and silent nodes are looked at.
pub(super) const TICK_MS: u64 = 10;

/// The memory for the values of all reads that are under way. It also bounds how much may be queued ahead of
/// a small reply.
const ROOM_BYTES: usize = 8 << 20;

/// A read gets this part of what is left of it, within these bounds.
const ROOM_PARTS: usize = 32;
const ROOM_BYTES_MIN: usize = 1 << 10;
const ROOM_BYTES_MAX: usize = 128 << 10;

/// A node that is short of memory makes a connection wait if a request has 4 KiB, so those go on the bulk link.
const MAIN_LINK_VALUE_BYTES_MAX: usize = 3 << 10;

/// A link is given this many bytes at a time.
const OUTPUT_BYTES_HIGH: usize = 64 << 10;

/// The removals that are under way at a time.
const REMOVALS_PER_BATCH: usize = 512;

/// A read ends when so many nodes have failed it. Each has asked all owners.
const READ_FAILURES_MAX: u8 = 2;

/// A batch that is overdue gets this part of the usual time: enough for any request that can succeed.
const OVERDUE_PARTS: u64 = 8;

/// The requests of a client, and all that it knows of the cluster.
#[derive(Debug)]
pub(super) struct Dispatch {
    peers: NodePeers,
    batches: Slab<OpenBatch>,
    /// The serial of the last batch, and the ID of the last write.
    serial: u64,
    last_write: u64,
    policy: DispatchPolicy,
    room_bytes: usize,
    removals: OwedRemovals,
    /// The last key whose removal was tried, and whether that batch is under way.
    removed_until: Box<[u8]>,
    is_removing: bool,
    one_sided: OneSidedWrites,
    limits: Option<NodeLimits>,
    is_strict: bool,
    /// When the last tick was, and the serial of the last batch by then.
    ticked_at: Timestamp,
    ticked_serial: u64,
    counts: DispatchCounts,
    /// The lists of batches that are over.
    spare_progress: Vec<Vec<RequestProgress>>,
}

/// How a client treats its requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct DispatchPolicy {
    pub(super) deadline_ms: u64,
    /// Whether requests fail at once while no node can be reached, and don't wait for one to come back.
    pub(super) fails_fast: bool,
    pub(super) zone: Option<ZoneId>,
}

/// What has happened to the requests of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DispatchCounts {
    /// Reads that were sent to a further node.
    pub reads_hedged: u64,
    /// Writes that were sent again, because their outcome was unknown.
    pub writes_retried: u64,
    /// Reads that missed because their key was waiting to be removed.
    pub reads_hidden: u64,
    /// Keys that were removed after a write had failed.
    pub keys_removed: u64,
    /// Moves to another side of a partition.
    pub side_changes: u64,
}

/// The writes that were acknowledged while some node was not in use. If that node is on the other side of
/// a partition, and the client moves there, they become removals.
#[derive(Debug, Default)]
struct OneSidedWrites {
    keys: OwedRemovals,
    acknowledged_by: BTreeSet<NodeId>,
}

/// The writes that a client hands over to its successor.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(super) struct OwedWrites {
    removals: OwedRemovals,
    one_sided: OwedRemovals,
    acknowledged_by: Vec<u64>,
}

/// How long a batch may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchPace {
    /// Until the deadline.
    Usual,
    /// Its client has already waited for a batch before it that ran into the deadline.
    Overdue,
}

#[derive(Debug)]
struct OpenBatch {
    serial: u64,
    requests: RequestSet,
    progress: Vec<RequestProgress>,
    unanswered: usize,
    accepted: Timestamp,
    deadline: Timestamp,
    pace: BatchPace,
    caller: BatchCaller,
}

#[derive(Debug)]
enum BatchCaller {
    Waiting(Option<Waker>),
    /// It has given up. Its writes are finished all the same.
    Gone,
    /// The batch only carries out removals.
    Remover,
}

/// How far one request has got.
#[derive(Debug, Default)]
struct RequestProgress {
    write: u64,
    /// The peers that have it, or are about to be sent it.
    asked: SmallVec<[usize; 2]>,
    /// The peer that has last lost or failed it.
    avoided: Option<usize>,
    sends: u8,
    failures: u8,
    /// The time that the first attempt at a write has named.
    first_sent_ms: Option<u64>,
    /// The removal that has to succeed first, so that the write does not build on an outdated value.
    removal: Option<OwedRemoval>,
    /// An acknowledgement from a peer that disagrees with the side. It counts once they agree.
    held_back: Option<Box<(usize, KeptAnswer)>>,
}

/// The body of a frame.
#[derive(Debug)]
pub(super) enum FrameBody<'a> {
    Borrowed(&'a [u8]),
    Owned(Bytes),
}

impl FrameBody<'_> {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Owned(bytes) => bytes,
        }
    }
}

impl Dispatch {
    /// `first_write` has to be random, so that no two clients use the same IDs.
    pub(super) fn new(policy: DispatchPolicy, first_write: u64, now: Timestamp) -> Self {
        Self {
            peers: NodePeers::new(policy.zone),
            batches: Slab::new(),
            serial: 0,
            last_write: first_write,
            policy,
            room_bytes: ROOM_BYTES,
            removals: OwedRemovals::default(),
            removed_until: Box::default(),
            is_removing: false,
            one_sided: OneSidedWrites::default(),
            limits: None,
            is_strict: false,
            ticked_at: now,
            ticked_serial: 0,
            counts: DispatchCounts::default(),
            spare_progress: Vec::new(),
        }
    }

    pub(super) fn peers(&self) -> &NodePeers {
        &self.peers
    }

    /// Changes the peers, and chooses the side again.
    pub(super) fn change_peers(&mut self, change: impl FnOnce(&mut NodePeers), now: Timestamp) {
        change(&mut self.peers);
        self.choose_side(now);
    }

    pub(super) fn peer_mut(&mut self, peer: usize) -> &mut NodePeer {
        self.peers.get_mut(peer)
    }

    pub(super) fn removals(&self) -> &OwedRemovals {
        &self.removals
    }

    pub(super) fn removals_mut(&mut self) -> &mut OwedRemovals {
        &mut self.removals
    }

    pub(super) fn counts(&self) -> DispatchCounts {
        self.counts
    }

    pub(super) fn limits(&self) -> Option<NodeLimits> {
        self.limits
    }

    pub(super) fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Whether any request or removal is unfinished.
    pub(super) fn has_work(&self) -> bool {
        !self.batches.is_empty() || !self.removals.is_empty()
    }

    /// Begins a batch, and returns its slot.
    pub(super) fn submit(
        &mut self,
        requests: RequestSet,
        pace: BatchPace,
        now: Timestamp,
    ) -> usize {
        let len = requests.len();
        let slot = self.open(requests, pace, BatchCaller::Waiting(None), now);
        (0..len).for_each(|number| self.advance(slot, number, now));
        slot
    }

    fn open(
        &mut self,
        requests: RequestSet,
        pace: BatchPace,
        caller: BatchCaller,
        now: Timestamp,
    ) -> usize {
        let mut progress = self.spare_progress.pop().unwrap_or_default();
        progress.extend((0..requests.len()).map(|_| {
            self.last_write = self.last_write.wrapping_add(1);
            RequestProgress { write: self.last_write, ..RequestProgress::default() }
        }));
        self.serial += 1;
        let parts = if pace == BatchPace::Overdue { OVERDUE_PARTS } else { 1 };
        self.batches.insert(OpenBatch {
            serial: self.serial,
            unanswered: requests.len(),
            requests,
            progress,
            accepted: now,
            deadline: now.after_ms(self.policy.deadline_ms.div_ceil(parts)),
            pace,
            caller,
        })
    }

    /// Takes the requests of a batch back once all are answered.
    pub(super) fn poll_batch(&mut self, slot: usize, waker: &Waker) -> Poll<RequestSet> {
        let batch = &mut self.batches[slot];
        if batch.unanswered == 0 {
            return Poll::Ready(self.close(slot));
        }
        if !matches!(&batch.caller, BatchCaller::Waiting(Some(known)) if known.will_wake(waker)) {
            batch.caller = BatchCaller::Waiting(Some(waker.clone()));
        }
        Poll::Pending
    }

    /// Lets a batch go on without its caller.
    pub(super) fn abandon(&mut self, slot: usize) {
        self.batches[slot].caller = BatchCaller::Gone;
        if self.batches[slot].unanswered == 0 {
            self.close(slot);
        }
    }

    fn close(&mut self, slot: usize) -> RequestSet {
        let OpenBatch { requests, mut progress, .. } = self.batches.remove(slot);
        if progress.capacity() <= 16 && self.spare_progress.len() < 256 {
            progress.clear();
            self.spare_progress.push(progress);
        }
        requests
    }

    /// Has a key removed whose `set` or `delete` is never going to be sent.
    pub(super) fn remove_later(&mut self, key: &[u8], now: Timestamp) {
        self.last_write = self.last_write.wrapping_add(1);
        self.removals.add(key, OwedRemoval { write: self.last_write, accepted_ms: now.unix_ms() });
    }

    /// Records a flush that a node has acknowledged.
    pub(super) fn record_flush(&mut self, node: NodeId, prefix: &[u8], due: Timestamp) {
        if !self.peers.is_whole() {
            self.one_sided.keys.add_flush(prefix, due);
            self.one_sided.acknowledged_by.insert(node);
        }
    }

    /// Takes the next step for a request that has no answer, if there is one to take now.
    fn advance(&mut self, slot: usize, number: usize, now: Timestamp) {
        let Some(batch) = self.batches.get_mut(slot) else { return };
        if batch.requests.is_answered(number) {
            return;
        }
        let progress = &mut batch.progress[number];
        let request = batch.requests.request(number);
        let was_sent = progress.sends > 0;
        if let Some(held) = progress.held_back.take_if(|held| self.peers.get(held.0).is_accepted) {
            return self.acknowledge(slot, number, held.0, held.1, now);
        }
        if now >= batch.deadline {
            return self.finish(slot, number, KeptAnswer::Unanswered { was_sent }, now);
        }
        if progress.held_back.is_some() {
            return;
        }
        let key = request.key.bytes();
        let is_new = !was_sent && progress.asked.is_empty() && progress.removal.is_none();
        if is_new && !self.removals.is_empty() {
            let removal = self.removals.of_key(key);
            let owes_flush = self.removals.owes_flush_of(key, now);
            if removal.is_some() || owes_flush {
                if request.reads() {
                    self.counts.reads_hidden += 1;
                    return self.finish(slot, number, KeptAnswer::MISS, now);
                }
                let has_hope = batch.pace == BatchPace::Usual
                    && (!self.policy.fails_fast
                        || self.peers.may_answer_within(self.policy.deadline_ms));
                if !has_hope {
                    return self.finish(slot, number, KeptAnswer::Unanswered { was_sent }, now);
                }
                // Even a `set` waits for a flush, which would otherwise undo it.
                if owes_flush {
                    return;
                }
                progress.removal = if request.op.discards_value() { None } else { removal };
            }
        }
        // A write that may have no effect leaves no receipt then, so its second attempt could take effect later.
        let may_overlap = request.reads() || request.op.outdates_item();
        let is_in_good_hands = |&peer: &usize| !may_overlap || self.peers.get(peer).is_responsive();
        if progress.asked.iter().any(is_in_good_hands) {
            return;
        }
        let room = batch.requests.room(number);
        let kind = if !request.reads() {
            RouteKind::Write
        } else if request.wanted.footprint {
            RouteKind::PrimaryRead
        } else {
            RouteKind::Read
        };
        let mut peer = self.peers.route(key, kind, progress.avoided.as_slice());
        if peer.is_none() && progress.asked.is_empty() {
            if self.policy.fails_fast && !self.peers.may_answer_within(self.policy.deadline_ms) {
                return self.finish(slot, number, KeptAnswer::Unanswered { was_sent }, now);
            }
            // The peer that has just failed it gets another chance at the next tick.
            peer = if progress.avoided.take().is_some() { None } else { self.peers.least_silent() };
        }
        let Some(peer) = peer else { return };
        let is_bulky = request.op.value().len() > MAIN_LINK_VALUE_BYTES_MAX
            || matches!(room, ReplyRoom::Reserved(bytes) if bytes > MAIN_LINK_VALUE_BYTES_MAX);
        let kind =
            if is_bulky && progress.removal.is_none() { LinkKind::Bulk } else { LinkKind::Main };
        progress.asked.push(peer);
        self.peers.get_mut(peer).link(kind).enqueue(RequestRef {
            slot,
            serial: batch.serial,
            number,
        });
    }

    /// Encodes what a link has to send. Returns a long value that has to follow `out`, if there is one.
    pub(super) fn fill(
        &mut self,
        peer: usize,
        kind: LinkKind,
        now: Timestamp,
        out: &mut Vec<u8>,
    ) -> Option<Bytes> {
        let node = self.peers.get_mut(peer);
        let open = node.open_mut()?;
        if kind == LinkKind::Main && open.take_ping(now) {
            MuxRequest::Ping.write_head(0, out);
        }
        let clock = open.clock()?;
        let link = node.link(kind);
        let mut previous = None;
        while out.len() < OUTPUT_BYTES_HIGH {
            let at = link.next_unsent()?;
            let Some(batch) = batch_of(&mut self.batches, at) else { continue };
            let progress = &mut batch.progress[at.number];
            let mut request = batch.requests.request(at.number);
            let write = if let Some(OwedRemoval { write, accepted_ms }) = progress.removal {
                request = removal_of(request.key);
                let accepted_ms = clock.latest(Timestamp::from_unix_ms(accepted_ms));
                Some(MuxWrite { id: write, attempt: MuxAttempt::Removal { accepted_ms } })
            } else if request.reads() {
                self.counts.reads_hedged += u64::from(progress.sends > 0);
                None
            } else if let Some(first_sent_ms) = progress.first_sent_ms {
                self.counts.writes_retried += 1;
                Some(MuxWrite { id: progress.write, attempt: MuxAttempt::Retry { first_sent_ms } })
            } else {
                let sent_ms = *progress.first_sent_ms.insert(clock.earliest(now));
                Some(MuxWrite { id: progress.write, attempt: MuxAttempt::First { sent_ms } })
            };
            let is_removal = progress.removal.is_some();
            progress.sends = progress.sends.saturating_add((!is_removal).into());
            let room = batch.requests.room(at.number);
            let shared_bytes = match room {
                ReplyRoom::Shared if request.wanted.value != WantedValue::No => {
                    (self.room_bytes / ROOM_PARTS).min(ROOM_BYTES_MAX)
                }
                _ => 0,
            };
            self.room_bytes -= shared_bytes;
            let reserved_bytes = if let ReplyRoom::Reserved(bytes) = room { bytes } else { 0 };
            let item = MuxItem {
                number: link.record_sent(SentRequest {
                    request: at,
                    room_bytes: shared_bytes,
                    is_removal,
                }),
                joins_previous: previous.replace(at.serial) == Some(at.serial),
                deadline_ms: clock.earliest(batch.deadline),
                clock_s: batch.requests.parsed_at().unix_s(),
                room_bytes: (shared_bytes + reserved_bytes).clamp(ROOM_BYTES_MIN, u32::MAX as usize)
                    as u32,
                write,
                key: request.key.key,
                op: request.op.with_value(b""),
                wanted: request.wanted,
            };
            let value = request.op.value();
            MuxRequest::Item(item).write_head(value.len(), out);
            match batch.requests.long_value(at.number) {
                Some(long) if !is_removal => return Some(long.clone()),
                _ => out.extend_from_slice(value),
            }
        }
        None
    }

    /// Records that bytes have arrived from a peer.
    #[inline]
    pub(super) fn hear(&mut self, peer: usize, now: Timestamp) {
        if self.peers.get_mut(peer).open_mut().is_some_and(|open| open.hear(now)) {
            self.choose_side(now);
        }
    }

    /// Handles a frame from a peer.
    #[inline]
    pub(super) fn receive(
        &mut self,
        peer: usize,
        kind: LinkKind,
        reply: MuxReply<'_>,
        body: FrameBody<'_>,
        now: Timestamp,
    ) -> Result<(), InvalidFrame> {
        let node = self.peers.get_mut(peer);
        match (reply, node.open_mut()) {
            (MuxReply::Item { number, result }, Some(_)) => {
                let sent = node.link(kind).take_sent(number).ok_or(InvalidFrame)?;
                self.room_bytes += sent.room_bytes;
                return self.take_result(peer, sent, result, body, now);
            }
            (MuxReply::Hello { node: id, limits }, None) if kind == LinkKind::Main => {
                node.contact = NodeContact::Open(Box::new(OpenContact::new(NodeId(id), now)));
                node.link(kind).wake_writer();
                self.limits = Some(limits);
            }
            // Behind a load balancer, the bulk link may lead to another node. That forwards the requests, and
            // its clock is the same.
            (MuxReply::Hello { .. }, Some(_)) if kind == LinkKind::Bulk => {}
            (MuxReply::View { fingerprint, clock_ms, is_strict }, Some(_)) => {
                let (ids, []) = body.bytes().as_chunks() else { return Err(InvalidFrame) };
                let mut serving: Vec<_> =
                    ids.iter().map(|&id| NodeId(u64::from_le_bytes(id))).collect();
                serving.sort_unstable();
                serving.dedup();
                let is_news = serving != self.peers.side().nodes();
                if let Some(open) = self.peers.get_mut(peer).open_mut() {
                    open.set_view(NodeView { fingerprint, clock_ms, serving });
                }
                self.is_strict = is_strict;
                if is_news {
                    self.peers.iter_mut().for_each(NodePeer::ping);
                }
                self.choose_side(now);
            }
            (MuxReply::Pong { clock_ms }, Some(open)) => {
                let is_first = open.clock().is_none();
                open.hear_pong(clock_ms, now);
                if is_first {
                    self.choose_side(now);
                }
            }
            _ => return Err(InvalidFrame),
        }
        Ok(())
    }

    #[inline]
    fn take_result(
        &mut self,
        peer: usize,
        sent: SentRequest,
        result: MuxResult<'_>,
        body: FrameBody<'_>,
        now: Timestamp,
    ) -> Result<(), InvalidFrame> {
        let RequestRef { slot, number, .. } = sent.request;
        let Some(batch) = batch_of(&mut self.batches, sent.request) else { return Ok(()) };
        let progress = &mut batch.progress[number];
        if sent.is_removal != progress.removal.is_some() {
            return Ok(());
        }
        progress.asked.retain(|&mut asked| asked != peer);
        let request = batch.requests.request(number);
        let reads = request.reads();
        let answer = match result {
            MuxResult::Done(response) => {
                let has_value = !sent.is_removal && response.has_value(request.wanted);
                let value_len = response.item.map_or(0, |item| item.value_len);
                if body.bytes().len() != if has_value { value_len } else { 0 } {
                    self.lose(peer, sent.request, now);
                    return Err(InvalidFrame);
                }
                let value = match body {
                    FrameBody::Borrowed(value) => batch.requests.keep(value),
                    FrameBody::Owned(value) => batch.requests.share(value),
                };
                KeptAnswer::Done { response, value }
            }
            MuxResult::Postponed { value_len } => KeptAnswer::Postponed(value_len as usize),
            MuxResult::RateLimited => KeptAnswer::RateLimited,
            MuxResult::Denied(line) => KeptAnswer::Denied(line.into()),
            MuxResult::Late => {
                // The node's clock may have jumped. The next tick tries again, if there is time.
                if progress.sends == 1 && progress.asked.is_empty() {
                    progress.sends = 0;
                    progress.first_sent_ms = None;
                }
                self.peers.get_mut(peer).ping();
                return Ok(());
            }
            MuxResult::Failed(_) if !progress.asked.is_empty() => {
                progress.avoided = Some(peer);
                return Ok(());
            }
            MuxResult::Failed(_) if reads && progress.failures + 1 < READ_FAILURES_MAX => {
                progress.failures += 1;
                self.lose(peer, sent.request, now);
                return Ok(());
            }
            MuxResult::Failed(failure) => KeptAnswer::Failed(failure),
        };
        // An earlier attempt may have been executed, whatever has stopped this one.
        let answer = match answer {
            KeptAnswer::Failed(_) | KeptAnswer::RateLimited if !reads && progress.sends > 1 => {
                KeptAnswer::Failed(Failure::Unacknowledged)
            }
            answer => answer,
        };
        if reads && progress.removal.is_none() || !matches!(answer, KeptAnswer::Done { .. }) {
            self.finish(slot, number, answer, now);
        } else if self.peers.get(peer).is_accepted {
            self.acknowledge(slot, number, peer, answer, now);
        } else {
            progress.held_back = Some(Box::new((peer, answer)));
        }
        Ok(())
    }

    /// Takes the word of a peer that a write or its removal is done.
    fn acknowledge(
        &mut self,
        slot: usize,
        number: usize,
        peer: usize,
        answer: KeptAnswer,
        now: Timestamp,
    ) {
        let batch = &mut self.batches[slot];
        let progress = &mut batch.progress[number];
        let request = batch.requests.request(number);
        let key = request.key.bytes();
        let removal = progress.removal.take();
        if !self.peers.is_whole() {
            let own = OwedRemoval { write: progress.write, accepted_ms: batch.accepted.unix_ms() };
            self.one_sided.keys.add(key, removal.unwrap_or(own));
            self.one_sided
                .acknowledged_by
                .extend(self.peers.get(peer).open().map(OpenContact::node));
        }
        if let Some(removal) = removal {
            self.removals.finish(key, removal.write);
            self.counts.keys_removed += 1;
            if !matches!(batch.caller, BatchCaller::Remover) {
                progress.asked.clear();
                return self.advance(slot, number, now);
            }
        } else if request.op.discards_value() {
            self.removals.supersede(key, batch.accepted);
        }
        self.finish(slot, number, answer, now);
    }

    #[inline]
    fn finish(&mut self, slot: usize, number: usize, answer: KeptAnswer, now: Timestamp) {
        let batch = &mut self.batches[slot];
        match answer {
            KeptAnswer::Failed(_) | KeptAnswer::Unanswered { .. } => {
                let request = batch.requests.request(number);
                if request.op.outdates_item() && !matches!(batch.caller, BatchCaller::Remover) {
                    let write = batch.progress[number].write;
                    let removal = OwedRemoval { write, accepted_ms: batch.accepted.unix_ms() };
                    self.removals.add(request.key.bytes(), removal);
                }
            }
            // The write would have been denied too, and then changes nothing.
            KeptAnswer::Denied(_) => {
                if let Some(removal) = batch.progress[number].removal {
                    self.removals.finish(batch.requests.request(number).key.bytes(), removal.write);
                }
            }
            _ => {}
        }
        batch.requests.set_answer(number, answer);
        batch.unanswered -= 1;
        if batch.unanswered > 0 {
            return;
        }
        match &mut batch.caller {
            BatchCaller::Waiting(waker) => waker.take().into_iter().for_each(Waker::wake),
            BatchCaller::Gone => drop(self.close(slot)),
            BatchCaller::Remover => {
                let has_taken_time = now > batch.accepted;
                self.close(slot);
                self.is_removing = false;
                // A new round waits for the next tick, or removals that fail at once would spin.
                if has_taken_time && !self.removed_until.is_empty() {
                    self.remove_next(now);
                }
            }
        }
    }

    /// Takes the next step for a request that a peer is not going to answer.
    fn lose(&mut self, peer: usize, at: RequestRef, now: Timestamp) {
        let Some(batch) = batch_of(&mut self.batches, at) else { return };
        let progress = &mut batch.progress[at.number];
        progress.asked.retain(|&mut asked| asked != peer);
        progress.avoided = Some(peer);
        self.advance(at.slot, at.number, now);
    }

    /// Records that a link has ended, or could not be opened. The bulk link ends with the main one.
    pub(super) fn link_ended(&mut self, peer: usize, kind: LinkKind, now: Timestamp) {
        let node = self.peers.get_mut(peer);
        let mut lost = node.link(LinkKind::Bulk).take_all();
        if kind == LinkKind::Main {
            lost.extend(node.link(LinkKind::Main).take_all());
            let had_failed = matches!(node.contact, NodeContact::Failed);
            node.contact = NodeContact::Failed;
            // The peer's number may be given to another one.
            for progress in self.batches.iter_mut().flat_map(|(_, batch)| &mut batch.progress) {
                progress.held_back.take_if(|held_back| held_back.0 == peer);
            }
            if !had_failed {
                self.choose_side(now);
            }
        }
        for SentRequest { request, room_bytes, .. } in lost {
            self.room_bytes += room_bytes;
            self.lose(peer, request, now);
        }
    }

    /// Lets time pass. Returns whether the next tick is needed soon.
    pub(super) fn tick(&mut self, now: Timestamp) -> bool {
        let running_ms = (now.since(self.ticked_at).as_millis() as u64).min(2 * TICK_MS);
        self.ticked_at = now;
        let mut has_changed = false;
        let mut awaits_pong = false;
        for peer in self.peers.iter_mut() {
            let was_present = (peer.report().is_some(), peer.is_pending());
            peer.tick(now, running_ms);
            has_changed |= was_present != (peer.report().is_some(), peer.is_pending());
            awaits_pong |= peer.open().is_some_and(OpenContact::awaits_pong);
        }
        if has_changed {
            self.choose_side(now);
        }
        self.advance_all(now);
        self.remove_next(now);
        let has_had_batches =
            std::mem::replace(&mut self.ticked_serial, self.serial) != self.serial;
        awaits_pong || has_had_batches || self.has_work()
    }

    fn advance_all(&mut self, now: Timestamp) {
        let open = self.batches.iter().filter(|(_, batch)| batch.unanswered > 0);
        let open: Vec<_> =
            open.map(|(slot, batch)| (slot, batch.serial, batch.progress.len())).collect();
        for (slot, serial, len) in open {
            for number in 0..len {
                if self.batches.get(slot).is_some_and(|batch| batch.serial == serial) {
                    self.advance(slot, number, now);
                }
            }
        }
    }

    /// Begins the next batch of removals, unless one is under way.
    fn remove_next(&mut self, now: Timestamp) {
        if self.is_removing || self.removals.is_empty() || self.peers.usable().next().is_none() {
            return;
        }
        let mut requests = RequestSet::default();
        let mut owed = Vec::new();
        let replaced = keys_being_replaced(&self.batches);
        let keys = self.removals.keys_after(&self.removed_until);
        let page = keys.filter(|(key, _)| !replaced.contains(key)).take(REMOVALS_PER_BATCH);
        for (key, removal) in page {
            if let Ok(key) = Key::new(key) {
                requests.push(&removal_of(HashedKey::new(0, key)), None, ReplyRoom::Shared);
                owed.push(removal);
            }
        }
        let last = (owed.len() == REMOVALS_PER_BATCH).then(|| requests.request(owed.len() - 1));
        self.removed_until = last.map(|request| request.key.bytes().into()).unwrap_or_default();
        if owed.is_empty() {
            return;
        }
        self.is_removing = true;
        let slot = self.open(requests, BatchPace::Usual, BatchCaller::Remover, now);
        for (progress, &removal) in self.batches[slot].progress.iter_mut().zip(&owed) {
            progress.removal = Some(removal);
        }
        (0..owed.len()).for_each(|number| self.advance(slot, number, now));
    }

    fn choose_side(&mut self, now: Timestamp) {
        let before = self.peers.choose_side();
        self.follow_side(&before);
        self.advance_all(now);
    }

    /// Removes the one-sided writes or forgets them, if the side calls for that.
    fn follow_side(&mut self, before: &ClusterSide) {
        if self.has_changed_sides(before) {
            let writes = std::mem::take(&mut self.one_sided).keys;
            warn!(
                "moving to another side of the cluster, where the {} keys that were written on the \
                 old side will be removed",
                writes.len()
            );
            self.counts.side_changes += 1;
            self.removals.absorb(writes, 0);
        } else if self.peers.is_whole() {
            self.one_sided = OneSidedWrites::default();
        }
    }

    /// Whether nodes have come into use that may lack acknowledged writes. A node that returns to its
    /// cluster catches up, and those that have acknowledged the writes then let it serve.
    fn has_changed_sides(&self, before: &ClusterSide) -> bool {
        let side = self.peers.side();
        let writers = &self.one_sided.acknowledged_by;
        if writers.is_empty() || side.nodes().iter().all(|&node| before.contains(node)) {
            return false;
        }
        !writers.iter().any(|&writer| side.contains(writer))
            || self.peers.reports().into_iter().any(|report| {
                writers.contains(&report.node)
                    && report.serving.contains(&report.node)
                    && !side.contains(report.node)
                    && !side.accepts_writes_of(report)
            })
    }

    /// Ends all batches, and returns what another process needs to go on.
    pub(super) fn hand_over(&mut self, now: Timestamp) -> OwedWrites {
        self.batches.iter_mut().for_each(|(_, batch)| batch.deadline = now);
        self.removed_until = Box::default();
        self.advance_all(now);
        let OneSidedWrites { keys, acknowledged_by } = &self.one_sided;
        OwedWrites {
            removals: self.removals.clone(),
            one_sided: keys.clone(),
            acknowledged_by: acknowledged_by.iter().map(|node| node.0).collect(),
        }
    }

    /// Takes over from a process whose clock was behind this one by `shift_ms`.
    pub(super) fn inherit(&mut self, owed: OwedWrites, shift_ms: i64) {
        self.removals.absorb(owed.removals, shift_ms);
        self.one_sided.keys.absorb(owed.one_sided, shift_ms);
        self.one_sided.acknowledged_by.extend(owed.acknowledged_by.into_iter().map(NodeId));
        self.follow_side(&ClusterSide::default());
    }
}

/// The batch of a request that still has no answer.
#[inline]
fn batch_of(batches: &mut Slab<OpenBatch>, at: RequestRef) -> Option<&mut OpenBatch> {
    let batch = batches.get_mut(at.slot)?;
    (batch.serial == at.serial && !batch.requests.is_answered(at.number)).then_some(batch)
}

/// The keys with a write under way that makes their removal needless. A removal that followed it so closely
/// would take the new value too.
fn keys_being_replaced(batches: &Slab<OpenBatch>) -> BTreeSet<&[u8]> {
    let mut keys = BTreeSet::new();
    for (_, OpenBatch { requests, .. }) in batches {
        let open = (0..requests.len()).filter(|&number| !requests.is_answered(number));
        let open = open.map(|number| requests.request(number));
        keys.extend(open.filter(|one| one.op.discards_value()).map(|one| one.key.bytes()));
    }
    keys
}

fn removal_of(key: HashedKey<'_>) -> Request<'_> {
    Request { key, op: Op::Delete(Delete::default()), wanted: Wanted::NOTHING }
}

#[cfg(test)]
mod tests;
