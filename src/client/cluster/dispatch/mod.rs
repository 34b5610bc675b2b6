//! Sees each request through to its answer: chooses its node, sends it again when that node is lost or silent,
//! and ends it at its deadline. If a write fails, it cleans up: it removes the old value after a `set` or a
//! `delete`, and the lock after an `add`.
//!
//! Nothing here does I/O or reads a clock, so the simulation runs the very same code. Its methods are of four kinds:
//!
//! 1. A caller's requests: [`submit`](Dispatch::submit), then [`poll_batch`](Dispatch::poll_batch) until they
//!    come back, and the same for a flush.
//! 2. What has happened: [`handle_input`](Dispatch::handle_input), [`link_ended`](Dispatch::link_ended), and a
//!    [`tick`](Dispatch::tick) every [`TICK_MS`].
//! 3. What to do with the links: open those of [`addresses`](Dispatch::addresses), send what
//!    [`fill`](Dispatch::fill) encodes, and close one that [`is_over`](Dispatch::is_over).
//! 4. What has to outlive the process: [`take_update`](Dispatch::take_update), before any answer is passed on.

mod flushes;
mod frames;
mod orphans;

pub use flushes::FlushOutcome;
pub use frames::LinkInput;

use super::ledger::{JournalUpdate, Ledger, List};
use super::peer::{LinkJob, LinkKind, NodeContact, NodePeer, RequestRef, SentRequest};
use super::peers::{NodePeers, RouteKind};
use super::pending::{CleanupKind, KeyCleanup, PendingList};
use super::requests::{KeptAnswer, ReplyRoom, RequestSet};
use crate::ring::ClusterRing;
use flushes::OpenFlush;
use frames::FrameBody;
use orphans::Orphans;
use ringcached_protocol::item::{
    CLIENT_TIMEOUT_MIN, Delete, Failure, HashedKey, Key, Op, Outcome, Request, StoreMode,
    Timestamp, Wanted,
};
use ringcached_protocol::mux::{InvalidFrame, MuxResult, NodeLimits};
use ringcached_ring::ZoneId;
use slab::Slab;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Poll, Waker};
use tracing::warn;

/// How often waiting requests and silent nodes are looked at.
pub const TICK_MS: u64 = 10;

/// The memory for the values of all reads that are under way. It also bounds how much may be queued ahead of
/// a small reply.
const ROOM_BYTES: usize = 8 << 20;

/// A node that is short of memory makes a connection wait if a request has 4 KiB, so those go on the bulk link.
const MAIN_LINK_VALUE_BYTES_MAX: usize = 3 << 10;

/// The cleanups that are under way at a time.
const CLEANUPS_PER_BATCH: usize = 512;

/// A read ends when so many nodes have failed it. Each has asked all owners.
const READ_FAILURES_MAX: u8 = 2;

/// A batch that is overdue gets this part of the usual time: enough for any request that can succeed.
const OVERDUE_PARTS: u64 = 8;

/// How often the side is chosen again although nothing has arrived, because some of its conditions expire.
const SIDE_REVIEW_MS: u64 = 50;

/// The requests of a client, and all that it knows of the cluster.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct Dispatch {
    peers: NodePeers,
    batches: Slab<OpenBatch>,
    flushes: BTreeMap<u64, OpenFlush>,
    flush_turn: usize,
    /// The serial of the last batch or flush, and the ID of the last write.
    serial: u64,
    last_write: u64,
    policy: DispatchPolicy,
    room_bytes: usize,
    ledger: Ledger,
    orphans: Orphans,
    /// The last key whose cleanup was tried, and whether that batch is under way.
    cleaned_until: Box<[u8]>,
    is_cleaning: bool,
    /// Whether a write has changed which nodes may be used, and when that was last worked out.
    has_side_news: bool,
    side_chosen_at: Timestamp,
    /// Whether it has been logged that no node has the majority's writes.
    is_stranded: bool,
    limits: Option<NodeLimits>,
    is_strict: bool,
    /// When the last tick was, whether it was late, and the serial of the last batch by then.
    ticked_at: Timestamp,
    was_tick_late: bool,
    ticked_serial: u64,
    counts: DispatchCounts,
    /// The lists of batches that are over.
    spare_progress: Vec<Vec<RequestProgress>>,
}

/// How a client treats its requests.
#[derive(Clone, Copy, Debug)]
pub struct DispatchPolicy {
    /// The longest time for a request.
    pub deadline_ms: u64,
    /// Whether requests fail at once while no node can be reached, and don't wait for one to come back.
    pub fails_fast: bool,
    /// The zone whose copies reads prefer.
    pub zone: Option<ZoneId>,
}

/// What has happened to the requests of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DispatchCounts {
    /// Reads that were sent to a further node.
    pub reads_hedged: u64,
    /// Writes that were sent again, because their outcome was unknown.
    pub writes_retried: u64,
    /// Reads that missed because a write of their key had yet to be cleaned up.
    pub reads_hidden: u64,
    /// Keys that were cleaned up after a write had failed.
    pub keys_removed: u64,
    /// Moves to another side of a partition that lacks some writes.
    pub side_changes: u64,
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
    /// Whether the caller has timed out, so that it won't release a lock that it gets.
    has_given_up: bool,
}

#[derive(Debug)]
enum BatchCaller {
    Waiting(KeptWaker),
    /// It is not going to take the answers. Its writes are finished all the same.
    Gone,
    /// The batch only carries out cleanups.
    Cleaner,
}

#[derive(Debug, Default)]
struct KeptWaker(Option<Waker>);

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
    /// The cleanup that has to succeed first, so that the write neither builds on an outdated value nor is undone.
    cleanup: Option<KeyCleanup>,
    /// The last pending flush for which the key has been removed.
    flushed_for: Option<u64>,
    /// Until when it has had to wait for an earlier write of its key.
    waited_until: Option<Timestamp>,
}

/// What stands between a request and its node.
enum Obstacle {
    /// The key's value may be outdated.
    Hidden,
    /// Another write of the key has to end.
    Wait,
    Cleanup(KeyCleanup),
}

impl Dispatch {
    /// `first_write` has to be random, so that no two clients use the same IDs.
    #[must_use]
    pub fn new(policy: DispatchPolicy, first_write: u64, now: Timestamp) -> Self {
        Self {
            peers: NodePeers::new(policy.zone),
            batches: Slab::new(),
            flushes: BTreeMap::new(),
            flush_turn: 0,
            serial: 0,
            last_write: first_write,
            policy,
            room_bytes: ROOM_BYTES,
            ledger: Ledger::default(),
            orphans: Orphans::default(),
            cleaned_until: Box::default(),
            is_cleaning: false,
            has_side_news: false,
            side_chosen_at: now,
            is_stranded: false,
            limits: None,
            is_strict: false,
            ticked_at: now,
            was_tick_late: false,
            ticked_serial: 0,
            counts: DispatchCounts::default(),
            spare_progress: Vec::new(),
        }
    }

    pub(super) fn peers(&self) -> &NodePeers {
        &self.peers
    }

    pub(super) fn peer_mut(&mut self, peer: usize) -> &mut NodePeer {
        self.peers.get_mut(peer)
    }

    pub(super) fn pending(&self) -> &PendingList {
        self.ledger.pending()
    }

    /// What has happened to the requests so far.
    #[must_use]
    pub fn counts(&self) -> DispatchCounts {
        self.counts
    }

    pub(super) fn limits(&self) -> Option<NodeLimits> {
        self.limits
    }

    pub(super) fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Whether any request or cleanup is unfinished.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.batches.is_empty() || !self.flushes.is_empty() || !self.ledger.pending().is_empty()
    }

    /// Sets the addresses that the user has given, and those that their names lead to.
    pub fn set_seeds(&mut self, seeds: Vec<String>, now: Timestamp) {
        self.peers.set_seeds(seeds);
        self.peers.want_addresses(now);
        self.choose_side(now);
    }

    /// Routes by this ring from now on.
    pub fn set_ring(&mut self, ring: ClusterRing, now: Timestamp) {
        self.peers.set_ring(ring);
        self.peers.want_addresses(now);
        self.choose_side(now);
    }

    /// Names the cluster by the seed of its ring, before the first link to it is used.
    pub fn set_cluster(&mut self, seed: u64, now: Timestamp) {
        self.ledger.set_cluster(seed, now);
    }

    /// The number and the address of each peer, whose main link has to be kept open.
    pub fn addresses(&self) -> impl Iterator<Item = (usize, &Arc<str>)> {
        self.peers.iter().map(|(number, peer)| (number, &peer.address))
    }

    /// Forgets a peer whose links are closed, unless it is still wanted. Returns whether it has.
    pub fn forget_unless_wanted(&mut self, peer: usize) -> bool {
        self.peers.forget_unless_wanted(peer)
    }

    /// The address to read the ring from, if it has changed.
    #[must_use]
    pub fn ring_source(&self) -> Option<&Arc<str>> {
        let informant = self.peers.informant()?;
        let known = self.peers.ring().map(|ring| ring.fingerprint);
        (known != Some(informant.view()?.fingerprint)).then_some(&informant.address)
    }

    /// Whether a link has a request to send. The bulk link is only opened then.
    pub fn has_unsent(&mut self, peer: usize, kind: LinkKind) -> bool {
        self.peers.get_mut(peer).link(kind).has_unsent()
    }

    /// Whether a link has to be closed. Ask about once a second.
    pub fn is_over(&mut self, peer: usize, kind: LinkKind, now: Timestamp) -> bool {
        self.peers.get_mut(peer).is_over(kind, self.policy.deadline_ms, now)
    }

    /// Begins a batch, and returns its slot.
    pub fn submit(&mut self, requests: RequestSet, pace: BatchPace, now: Timestamp) -> usize {
        let len = requests.len();
        let slot = self.open(requests, pace, BatchCaller::Waiting(KeptWaker::default()), now);
        (0..len).for_each(|number| self.advance(slot, number, now));
        slot
    }

    fn next_write(&mut self) -> u64 {
        self.last_write = self.last_write.wrapping_add(1);
        self.last_write
    }

    fn open(
        &mut self,
        requests: RequestSet,
        pace: BatchPace,
        caller: BatchCaller,
        now: Timestamp,
    ) -> usize {
        let mut progress = self.spare_progress.pop().unwrap_or_default();
        progress.extend(
            (0..requests.len()).map(|_| RequestProgress {
                write: self.next_write(),
                ..RequestProgress::default()
            }),
        );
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
            has_given_up: false,
        })
    }

    /// Takes the requests of a batch back once all are answered.
    pub fn poll_batch(&mut self, slot: usize, waker: &Waker) -> Poll<RequestSet> {
        let batch = &mut self.batches[slot];
        if batch.unanswered == 0 {
            return Poll::Ready(self.close(slot));
        }
        if let BatchCaller::Waiting(kept) = &mut batch.caller {
            kept.set(waker);
        }
        Poll::Pending
    }

    /// Records that the caller of a batch has closed its connection. It may go on through another as if its
    /// writes were done, so their keys miss until they are, and later writes wait. If it has timed out, it won't
    /// release a lock that it gets, so that is undone, and the answer becomes a failure.
    pub fn hang_up(&mut self, slot: usize, now: Timestamp) {
        let has_timed_out = now >= self.batches[slot].accepted + CLIENT_TIMEOUT_MIN;
        self.orphan(slot, has_timed_out, now);
    }

    /// Lets a batch go on without its caller.
    pub fn abandon(&mut self, slot: usize, now: Timestamp) {
        self.orphan(slot, true, now);
        self.batches[slot].caller = BatchCaller::Gone;
        if self.batches[slot].unanswered == 0 {
            self.close(slot);
        }
    }

    fn orphan(&mut self, slot: usize, has_given_up: bool, now: Timestamp) {
        let batch = &mut self.batches[slot];
        batch.has_given_up |= has_given_up;
        for number in 0..batch.requests.len() {
            let request = batch.requests.request(number);
            if batch.requests.is_answered(number) {
                if has_given_up && batch.has_taken_lock(number) {
                    batch.undo(number, now, &mut self.ledger);
                    batch.requests.set_answer(number, KeptAnswer::Failed(Failure::Unacknowledged));
                }
            } else if request.op.outdates_item() || may_take_lock(&request) {
                let write = batch.progress[number].write;
                self.orphans.add(request.key.bytes(), write, batch.accepted);
                // Its caller has seen it fail, so the old value must go even if this process dies.
                if has_given_up && request.op.discards_value() {
                    let removal = KeyCleanup::removal(write, batch.accepted);
                    self.ledger.add(List::Pending, request.key.bytes(), removal);
                }
            }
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
    pub fn remove_later(&mut self, key: &[u8], now: Timestamp) {
        let removal = KeyCleanup::removal(self.next_write(), now);
        self.orphans.overtake(key, removal.write, now);
        self.ledger.add(List::Pending, key, removal);
    }

    /// Whether a request had better fail than wait for a node.
    fn is_hopeless(&self) -> bool {
        self.policy.fails_fast && !self.peers.may_answer_within(self.policy.deadline_ms)
    }

    /// Takes the next step for a request that has no answer, if there is one to take now.
    fn advance(&mut self, slot: usize, number: usize, now: Timestamp) {
        let Some(batch) = self.batches.get(slot) else { return };
        if batch.requests.is_answered(number) || now >= batch.deadline {
            return;
        }
        let progress = &batch.progress[number];
        let request = batch.requests.request(number);
        // A write that may have no effect leaves no receipt then, so its second attempt could take effect later.
        let may_overlap = request.reads() || request.op.outdates_item();
        let is_in_flight = |&peer: &usize| !may_overlap || self.peers.get(peer).is_responsive();
        if progress.asked.iter().any(is_in_flight) {
            return;
        }
        // This is checked before every attempt, because the client may have changed sides since the last one.
        let may_be_blocked = !self.ledger.pending().is_empty() || !self.orphans.is_empty();
        if may_be_blocked && !self.clear_obstacle(slot, number, now) {
            return;
        }
        self.send(slot, number, now);
    }

    /// Returns whether a request can be sent, perhaps with a cleanup in its place.
    #[cold]
    fn clear_obstacle(&mut self, slot: usize, number: usize, now: Timestamp) -> bool {
        let batch = &self.batches[slot];
        let Some(obstacle) = self.obstacle(batch, number, now) else { return true };
        let was_sent = batch.progress[number].sends > 0;
        match obstacle {
            Obstacle::Hidden => {
                self.counts.reads_hidden += 1;
                self.finish(slot, number, KeptAnswer::MISS, now);
            }
            _ if batch.pace == BatchPace::Overdue || self.is_hopeless() => {
                self.finish(slot, number, KeptAnswer::Unanswered { was_sent }, now);
            }
            Obstacle::Wait => self.batches[slot].progress[number].waited_until = Some(now),
            Obstacle::Cleanup(cleanup) => {
                self.batches[slot].progress[number].cleanup = Some(cleanup);
                return true;
            }
        }
        false
    }

    fn obstacle(&self, batch: &OpenBatch, number: usize, now: Timestamp) -> Option<Obstacle> {
        let progress = &batch.progress[number];
        let request = batch.requests.request(number);
        let key = request.key.bytes();
        let cleanups = self.ledger.pending().of_key(key);
        let flush = self.ledger.pending().flush_of(key, now);
        let orphaned_at = self.orphans.last_before(key, progress.write, batch.accepted);
        if request.reads() {
            // A caller that has hung up at once has a right to its write, which is about to be done.
            let is_slow = |at: Timestamp| now >= at + CLIENT_TIMEOUT_MIN;
            let is_hidden =
                !cleanups.is_empty() || flush.is_some() || orphaned_at.is_some_and(is_slow);
            return if is_hidden {
                Some(Obstacle::Hidden)
            } else {
                orphaned_at.map(|_| Obstacle::Wait)
            };
        }
        if progress.cleanup.is_some() || !progress.asked.is_empty() {
            return None;
        }
        if orphaned_at.is_some() {
            return Some(Obstacle::Wait);
        }
        // The flush itself may not finish for as long as some fault lasts, so only this key is removed.
        let flush = flush.filter(|flush| progress.flushed_for != Some(flush.write));
        let is_needed =
            |cleanup: &KeyCleanup| !cleanup.is_removal() || !request.op.discards_value();
        let first = cleanups.iter().copied().chain(flush).find(is_needed)?;
        Some(if first.is_due(now) { Obstacle::Cleanup(first) } else { Obstacle::Wait })
    }

    /// Queues the next attempt at a request on a link, if any is fit for it.
    #[inline]
    fn send(&mut self, slot: usize, number: usize, now: Timestamp) {
        let batch = &mut self.batches[slot];
        let progress = &mut batch.progress[number];
        let request = batch.requests.request(number);
        let kind = if !request.reads() {
            RouteKind::Write
        } else if request.wanted.footprint {
            RouteKind::PrimaryRead
        } else {
            RouteKind::Read
        };
        let mut peer = self.peers.route(request.key.bytes(), kind, progress.avoided.as_slice());
        if peer.is_none() && progress.asked.is_empty() {
            if self.policy.fails_fast && !self.peers.may_answer_within(self.policy.deadline_ms) {
                let was_sent = progress.sends > 0;
                return self.finish(slot, number, KeptAnswer::Unanswered { was_sent }, now);
            }
            // The peer that has just failed it gets another chance at the next tick.
            peer = if progress.avoided.take().is_some() { None } else { self.peers.least_silent() };
        }
        let Some(peer) = peer else { return };
        let is_bulky = request.op.value().len() > MAIN_LINK_VALUE_BYTES_MAX
            || matches!(batch.requests.room(number), ReplyRoom::Reserved(bytes) if bytes > MAIN_LINK_VALUE_BYTES_MAX);
        let kind =
            if is_bulky && progress.cleanup.is_none() { LinkKind::Bulk } else { LinkKind::Main };
        if progress.sends == 0 && progress.waited_until.is_some() {
            progress.waited_until = Some(now);
        }
        progress.asked.push(peer);
        let job = LinkJob::Item(RequestRef { slot, serial: batch.serial, number });
        self.peers.get_mut(peer).link(kind).enqueue(job);
    }

    /// Handles the reply to an attempt at a request, or at the `cleanup` of this write in its place.
    #[inline]
    fn take_result(
        &mut self,
        (peer, kind): (usize, LinkKind),
        at: RequestRef,
        cleanup: Option<u64>,
        result: MuxResult<'_>,
        body: FrameBody<'_>,
        now: Timestamp,
    ) -> Result<(), InvalidFrame> {
        let RequestRef { slot, number, serial } = at;
        let Some(batch) = batch_of(&mut self.batches, at) else { return Ok(()) };
        let progress = &mut batch.progress[number];
        if cleanup != progress.cleanup.map(|cleanup| cleanup.write) {
            return Ok(());
        }
        progress.asked.retain(|&mut asked| asked != peer);
        let request = batch.requests.request(number);
        let reads = request.reads();
        let answer = match result {
            // The node's view has changed since it was chosen, and may lack the client's earlier writes.
            MuxResult::Done(_) if serial > self.peers.get_mut(peer).link(kind).last_batch => {
                if reads || request.op.outdates_item() || cleanup.is_some() {
                    self.lose(peer, at, now);
                    return Ok(());
                }
                KeptAnswer::Failed(Failure::Unacknowledged)
            }
            MuxResult::Done(response) => {
                let has_value = cleanup.is_none() && response.has_value(request.wanted);
                let value_len = response.item.map_or(0, |item| item.value_len);
                if body.bytes().len() != if has_value { value_len } else { 0 } {
                    self.lose(peer, at, now);
                    return Err(InvalidFrame);
                }
                let value = match body {
                    FrameBody::Borrowed(value) => batch.requests.keep(value),
                    FrameBody::Owned(value) => batch.requests.share(value),
                };
                let answer = KeptAnswer::Done { response, value };
                if !reads {
                    self.acknowledge((peer, kind), at, response.outcome, answer, now);
                    return Ok(());
                }
                answer
            }
            MuxResult::Postponed { value_len } => KeptAnswer::Postponed(value_len as usize),
            MuxResult::RateLimited => KeptAnswer::RateLimited,
            MuxResult::Denied(line) => KeptAnswer::Denied(line.into()),
            MuxResult::Late => {
                // The node's clock may have jumped, or the key has a new primary. The next tick tries again, if there is time.
                if progress.sends == 1 && progress.asked.is_empty() && cleanup.is_none() {
                    progress.sends = 0;
                    progress.first_sent_ms = None;
                }
                self.peers.get_mut(peer).link(LinkKind::Main).ping();
                return Ok(());
            }
            MuxResult::Failed(_) if !progress.asked.is_empty() => {
                progress.avoided = Some(peer);
                return Ok(());
            }
            MuxResult::Failed(_) if reads && progress.failures + 1 < READ_FAILURES_MAX => {
                progress.failures += 1;
                self.lose(peer, at, now);
                return Ok(());
            }
            MuxResult::Failed(failure) => KeptAnswer::Failed(failure),
        };
        // An earlier attempt may have been executed, whatever has stopped this one.
        let earlier_sends = batch.progress[number].sends.saturating_sub(cleanup.is_none().into());
        let answer = match answer {
            KeptAnswer::Failed(_) | KeptAnswer::RateLimited if !reads && earlier_sends > 0 => {
                KeptAnswer::Failed(Failure::Unacknowledged)
            }
            answer => answer,
        };
        self.finish(slot, number, answer, now);
        Ok(())
    }

    /// Records that a write or its cleanup is done.
    #[inline]
    fn acknowledge(
        &mut self,
        (peer, kind): (usize, LinkKind),
        RequestRef { slot, number, .. }: RequestRef,
        outcome: Outcome,
        answer: KeptAnswer,
        now: Timestamp,
    ) {
        let has_majority = self.record_write(peer, kind, now);
        let batch = &mut self.batches[slot];
        let progress = &mut batch.progress[number];
        let request = batch.requests.request(number);
        let key = request.key.bytes();
        let cleanup = progress.cleanup.take();
        let has_found_item =
            outcome == Outcome::Exists || outcome == Outcome::NotStored && may_take_lock(&request);
        if !has_majority && (cleanup.is_some() || !has_found_item) {
            // A removal spares what its own write has left. That must not be something made from the old value.
            let write = if request.op.discards_value() { progress.write } else { !progress.write };
            let own = KeyCleanup::removal(write, progress.waited_until.unwrap_or(batch.accepted));
            self.ledger.add(List::OneSided, key, cleanup.unwrap_or(own));
        }
        if let Some(cleanup) = cleanup {
            if self.ledger.pending().flush_of(key, now) == Some(cleanup) {
                progress.flushed_for = Some(cleanup.write);
            }
            self.ledger.finish(key, cleanup.write);
            self.counts.keys_removed += 1;
            progress.asked.clear();
        } else if request.op.discards_value() {
            self.ledger.supersede(key, progress.write, batch.accepted);
        }
        if cleanup.is_none() || matches!(batch.caller, BatchCaller::Cleaner) {
            self.finish(slot, number, answer, now);
            self.apply_side_news(now);
        } else {
            self.apply_side_news(now);
            self.advance(slot, number, now);
        }
    }

    /// Notes which nodes a write went without. Returns whether it had a majority. Nothing may be sent until
    /// [`Self::apply_side_news`] has been called.
    #[inline]
    fn record_write(&mut self, peer: usize, kind: LinkKind, now: Timestamp) -> bool {
        let link = self.peers.get_mut(peer).link(kind);
        if !std::mem::replace(&mut link.is_view_recorded, true) {
            self.has_side_news |= self.ledger.record_write(&link.view, self.serial, now);
        }
        link.view.has_majority
    }

    #[inline]
    fn apply_side_news(&mut self, now: Timestamp) {
        if self.has_side_news {
            self.choose_side(now);
        }
    }

    #[inline]
    fn finish(&mut self, slot: usize, number: usize, answer: KeptAnswer, now: Timestamp) {
        let batch = &mut self.batches[slot];
        let is_done = matches!(answer, KeptAnswer::Done { .. });
        batch.requests.set_answer(number, answer);
        if !is_done || batch.has_given_up {
            batch.clean_up_after(number, now, &mut self.ledger);
        }
        if !self.orphans.is_empty() {
            batch.update_orphans(number, now, &mut self.orphans, &mut self.ledger);
        }
        batch.unanswered -= 1;
        if batch.unanswered > 0 {
            return;
        }
        match &mut batch.caller {
            BatchCaller::Waiting(waker) => waker.wake(),
            BatchCaller::Gone => drop(self.close(slot)),
            BatchCaller::Cleaner => {
                let has_taken_time = now > batch.accepted;
                self.close(slot);
                self.is_cleaning = false;
                // A new round waits for the next tick, or cleanups that fail at once would spin.
                if has_taken_time && !self.cleaned_until.is_empty() && !self.has_side_news {
                    self.clean_next(now);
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
    pub fn link_ended(&mut self, peer: usize, kind: LinkKind, now: Timestamp) {
        let node = self.peers.get_mut(peer);
        let mut lost = node.link(LinkKind::Bulk).take_all();
        if kind == LinkKind::Main {
            lost.extend(node.link(LinkKind::Main).take_all());
            if !matches!(
                std::mem::replace(&mut node.contact, NodeContact::Failed),
                NodeContact::Failed
            ) {
                self.choose_side(now);
            }
        }
        for SentRequest { job, room_bytes, .. } in lost {
            self.room_bytes += room_bytes;
            self.lose_job(peer, job, now);
        }
    }

    fn lose_job(&mut self, peer: usize, job: LinkJob, now: Timestamp) {
        match job {
            LinkJob::Item(at) => self.lose(peer, at, now),
            LinkJob::Flush(serial) => self.lose_flush(serial, now),
            LinkJob::Recalled => {}
        }
    }

    /// Sends elsewhere what waits for a node that the cluster has gone on without.
    ///
    /// Silence alone is not enough for an `add`, a `cas` or an `incr`. If its second attempt had no effect, the
    /// first could still have one after the caller has been answered. But the others refuse the calls of a node
    /// that they take for down, and that drops its proxies' requests before it rejoins.
    fn recall_from_left_behind(&mut self, now: Timestamp) {
        for peer in self.peers.left_behind() {
            for kind in [LinkKind::Main, LinkKind::Bulk] {
                for job in self.peers.get_mut(peer).link(kind).recall_all() {
                    self.lose_job(peer, job, now);
                }
            }
        }
    }

    /// Forgets all links, because they are about to be opened again. Requests wait for that.
    pub(super) fn reset_links(&mut self, now: Timestamp) {
        for peer in self.addresses().map(|(peer, _)| peer).collect::<Vec<_>>() {
            self.link_ended(peer, LinkKind::Main, now);
            self.peers.get_mut(peer).contact = NodeContact::Untried;
            self.peers.get_mut(peer).tried_since = now;
        }
    }

    /// Lets time pass. Returns whether the next tick is needed soon.
    pub fn tick(&mut self, now: Timestamp) -> bool {
        let elapsed_ms = now.since(std::mem::replace(&mut self.ticked_at, now)).as_millis() as u64;
        let mut has_changed = false;
        let mut has_unusable = false;
        let mut awaits_pong = false;
        let mut has_stalling = false;
        for peer in self.peers.iter_mut() {
            let was_present = (peer.view().is_some(), peer.is_pending());
            peer.tick(now, elapsed_ms.min(2 * TICK_MS));
            has_changed |= was_present != (peer.view().is_some(), peer.is_pending());
            has_unusable |= peer.view().is_some() && !peer.is_usable;
            awaits_pong |= peer.link(LinkKind::Main).awaits_pong();
            has_stalling |= peer.is_stalling();
        }
        if has_stalling {
            self.recall_from_left_behind(now);
            // A node only tells its view along with a reply, and no other request may be under way.
            if let Some(other) = self.peers.any_responsive((now.unix_ms() / TICK_MS) as usize) {
                self.peers.get_mut(other).link(LinkKind::Main).ping();
            }
        }
        if has_changed || has_unusable && now >= self.side_chosen_at.after_ms(SIDE_REVIEW_MS) {
            self.choose_side(now);
        }
        self.follow_clock(now);
        // After a stall of this process, the answers that have arrived in time are still to be read.
        self.was_tick_late = elapsed_ms > 3 * TICK_MS && !self.was_tick_late;
        if !self.was_tick_late {
            self.expire(now);
            self.advance_flushes(now);
        }
        self.advance_all(now);
        self.clean_next(now);
        self.repeat_flushes(now);
        let has_had_batches =
            std::mem::replace(&mut self.ticked_serial, self.serial) != self.serial;
        awaits_pong || has_had_batches || self.has_work()
    }

    /// The slot, the serial and the number of each request that has no answer.
    fn unanswered(&self) -> Vec<RequestRef> {
        let mut all = Vec::new();
        for (slot, batch) in self.batches.iter().filter(|(_, batch)| batch.unanswered > 0) {
            let open =
                (0..batch.progress.len()).filter(|&number| !batch.requests.is_answered(number));
            all.extend(open.map(|number| RequestRef { slot, serial: batch.serial, number }));
        }
        all
    }

    fn advance_all(&mut self, now: Timestamp) {
        for at in self.unanswered() {
            if batch_of(&mut self.batches, at).is_some() {
                self.advance(at.slot, at.number, now);
            }
        }
    }

    /// Ends the requests that are past their deadline.
    fn expire(&mut self, now: Timestamp) {
        for at in self.unanswered() {
            let Some(batch) = batch_of(&mut self.batches, at) else { continue };
            if now >= batch.deadline {
                let was_sent = batch.progress[at.number].sends > 0;
                self.finish(at.slot, at.number, KeptAnswer::Unanswered { was_sent }, now);
            } else if let BatchCaller::Waiting(waker) = &mut batch.caller
                && now >= batch.accepted + CLIENT_TIMEOUT_MIN
            {
                // Behind pipelined input, a connection only notices a hang-up when it is woken.
                waker.wake();
            }
        }
    }

    /// Begins the next batch of cleanups, unless one is under way.
    fn clean_next(&mut self, now: Timestamp) {
        let pending = self.ledger.pending();
        if self.is_cleaning || pending.is_empty() || self.peers.usable().next().is_none() {
            return;
        }
        let mut requests = RequestSet::default();
        let mut cleanups = Vec::new();
        let replaced = keys_being_replaced(&self.batches);
        let due = pending.keys_after(&self.cleaned_until).filter_map(|(key, all)| {
            let is_next = |one: &&KeyCleanup| {
                one.is_due(now) && !(one.is_removal() && replaced.contains(key))
            };
            Some((Key::new(key).ok()?, *all.iter().find(is_next)?))
        });
        for (key, cleanup) in due.take(CLEANUPS_PER_BATCH) {
            requests.push(&removal_of(HashedKey::new(0, key)), None, ReplyRoom::Shared);
            cleanups.push(cleanup);
        }
        let last =
            (cleanups.len() == CLEANUPS_PER_BATCH).then(|| requests.request(cleanups.len() - 1));
        self.cleaned_until = last.map(|request| request.key.bytes().into()).unwrap_or_default();
        if cleanups.is_empty() {
            return;
        }
        self.is_cleaning = true;
        let slot = self.open(requests, BatchPace::Usual, BatchCaller::Cleaner, now);
        for (progress, &cleanup) in self.batches[slot].progress.iter_mut().zip(&cleanups) {
            progress.cleanup = Some(cleanup);
        }
        (0..cleanups.len()).for_each(|number| self.advance(slot, number, now));
    }

    fn choose_side(&mut self, now: Timestamp) {
        self.has_side_news = false;
        self.side_chosen_at = now;
        let side = self.peers.best_side(self.ledger.sides(), self.policy.deadline_ms, now);
        if let Some(side) = &side
            && let Some(keys) = self.ledger.use_side(side, self.serial, now)
        {
            warn!(
                "moving to another side of the cluster, where the {keys} keys that were written on the old \
                 side will be removed"
            );
            self.counts.side_changes += 1;
        }
        let is_stranded = side.is_none() && self.peers.are_all_behind(self.ledger.sides(), now);
        if is_stranded && !self.is_stranded {
            warn!(
                "the only nodes that answer lack writes of this client, so reads miss and writes fail until it \
                 reaches the others. If those are gone for good, dismiss them"
            );
        }
        self.is_stranded = is_stranded;
        self.peers.use_side(side, self.ledger.sides(), now);
        self.follow_clock(now);
        self.recall_from_left_behind(now);
        self.advance_all(now);
    }

    fn follow_clock(&mut self, now: Timestamp) {
        let clocks = self.peers.usable().filter_map(|peer| peer.open()?.clock());
        let bounds = clocks.map(|clock| (clock.earliest(now), clock.latest(now)));
        if let Some((earliest_ms, latest_ms)) =
            bounds.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
        {
            self.ledger.clock_mut().observe(earliest_ms..=latest_ms, now);
        }
    }

    /// Ends all requests, and returns a batch of records with which another process can go on.
    pub fn hand_over(&mut self, now: Timestamp) -> Vec<u8> {
        self.cleaned_until = Box::default();
        for at in self.unanswered() {
            let Some(batch) = batch_of(&mut self.batches, at) else { continue };
            let was_sent = batch.progress[at.number].sends > 0;
            self.finish(at.slot, at.number, KeptAnswer::Unanswered { was_sent }, now);
        }
        self.fail_flushes(now);
        self.ledger.snapshot(now, 0)
    }

    /// Applies a predecessor's batch of records. `shared_ms` is the time of the clock that both have, if there
    /// is one. Right after a [hand-over](Self::hand_over), it is zero.
    pub fn restore(&mut self, batch: &[u8], now: Timestamp, shared_ms: Option<u64>) {
        self.ledger.restore(batch, now, shared_ms);
    }

    /// Call it after the last [`Self::restore`].
    pub fn end_restore(&mut self, now: Timestamp) {
        self.choose_side(now);
    }

    /// Sets whether [`Self::take_update`] returns the changes from now on, beginning with a snapshot.
    pub fn set_journaling(&mut self, is_on: bool) {
        self.ledger.set_journaling(is_on);
    }

    /// What has changed since the last call, if anything. `clocks` reads the client's clock, and one that a
    /// successor has too.
    #[inline]
    pub fn take_update(
        &mut self,
        clocks: impl FnOnce() -> (Timestamp, u64),
    ) -> Option<JournalUpdate> {
        if !self.ledger.has_update() {
            return None;
        }
        let (now, shared_ms) = clocks();
        self.ledger.take_update(now, shared_ms)
    }
}

impl OpenBatch {
    /// Whether the answer to a request has made its caller the holder of a lock, or of the right to recache.
    fn has_taken_lock(&self, number: usize) -> bool {
        may_take_lock(&self.requests.request(number))
            && matches!(
                self.requests.outcome(number),
                Some(Outcome::Stored | Outcome::Found { won: true, .. })
            )
    }

    /// Has the lock removed that a request may have taken, once no attempt can be executed any more.
    fn undo(&self, number: usize, now: Timestamp, ledger: &mut Ledger) {
        let RequestProgress { write, first_sent_ms, sends, .. } = self.progress[number];
        let Some(first_sent_ms) = first_sent_ms else { return };
        let is_over = sends == 1 && self.requests.outcome(number).is_some();
        let at_ms = if is_over { now } else { self.deadline }.unix_ms();
        let undo = KeyCleanup { write, at_ms, kind: CleanupKind::Undo { first_sent_ms } };
        ledger.add(List::Pending, self.requests.request(number).key.bytes(), undo);
    }

    /// Records the end of a request, which may be an orphan, or may have failed while it waited for one.
    #[cold]
    fn update_orphans(
        &self,
        number: usize,
        now: Timestamp,
        orphans: &mut Orphans,
        ledger: &mut Ledger,
    ) {
        let request = self.requests.request(number);
        let key = request.key.bytes();
        let write = self.progress[number].write;
        let orphan = orphans.end(key, write);
        if !request.op.outdates_item() || matches!(self.caller, BatchCaller::Cleaner) {
            return;
        }
        let has_failed = self.requests.outcome(number).is_none();
        if let (Some(orphan), Op::Store(_)) = (orphan, request.op) {
            // If it has been given up early, as in an upgrade, a node may execute it until its deadline, on top
            // of later writes. With the ID of the write, the removal would spare its value.
            if has_failed && self.progress[number].sends > 0 && now < self.deadline {
                ledger.add(List::Pending, key, KeyCleanup::removal(!write, self.deadline));
            } else if orphan.is_overtaken {
                ledger.add(List::Pending, key, KeyCleanup::removal(!write, now));
            }
        }
        if has_failed {
            orphans.overtake(key, write, self.accepted);
        }
    }

    /// Records what is left to do after a request that has failed, or whose caller has given up.
    #[cold]
    fn clean_up_after(&mut self, number: usize, now: Timestamp, ledger: &mut Ledger) {
        let request = self.requests.request(number);
        let progress = &self.progress[number];
        let may_have_run = match self.requests.kept_answer(number) {
            // The write would have been denied too, and then changes nothing.
            Some(KeptAnswer::Denied(_)) => {
                return progress
                    .cleanup
                    .into_iter()
                    .for_each(|denied| ledger.finish(request.key.bytes(), denied.write));
            }
            _ if matches!(self.caller, BatchCaller::Cleaner) => return,
            Some(KeptAnswer::Failed(failure)) => !failure.has_changed_nothing(),
            Some(&KeptAnswer::Unanswered { was_sent }) => was_sent,
            _ if self.has_taken_lock(number) => {
                self.undo(number, now, ledger);
                return self
                    .requests
                    .set_answer(number, KeptAnswer::Failed(Failure::Unacknowledged));
            }
            _ => return,
        };
        if request.op.outdates_item() {
            // What an earlier write has stored in the meantime is an old value too.
            let removal =
                KeyCleanup::removal(progress.write, progress.waited_until.unwrap_or(self.accepted));
            ledger.add(List::Pending, request.key.bytes(), removal);
        } else if may_have_run && may_take_lock(&request) {
            self.undo(number, now, ledger);
        }
    }
}

impl KeptWaker {
    #[inline]
    fn set(&mut self, waker: &Waker) {
        if !self.0.as_ref().is_some_and(|known| known.will_wake(waker)) {
            self.0 = Some(waker.clone());
        }
    }

    #[inline]
    fn wake(&mut self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }
}

/// Whether a request may leave something behind that keeps others waiting until its caller acts.
fn may_take_lock(request: &Request<'_>) -> bool {
    match request.op {
        Op::Store(write) => write.mode == StoreMode::Add,
        Op::Get(get) => get.recache.is_some() && !request.reads(),
        _ => false,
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
