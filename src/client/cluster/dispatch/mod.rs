//! Holds the batches and flushes of a client, and connects the [`Delivery`] of each to the links. It adds what only a
//! client needs, which is to stay on one side of a partition.
//!
//! Nothing here does I/O or reads a clock, so the simulation runs the very same code. Its methods are of four kinds:
//!
//! 1. A caller's requests: [`submit`](Dispatch::submit), then [`poll_batch`](Dispatch::poll_batch) until they
//!    come back, and the same for a flush.
//! 2. Events: [`handle_input`](Dispatch::handle_input), [`link_ended`](Dispatch::link_ended), and a
//!    [`tick`](Dispatch::tick) every [`TICK_MS`].
//! 3. What to do with the links: open those of [`addresses`](Dispatch::addresses), send what
//!    [`encode_output`](Dispatch::encode_output) encodes, and close one when
//!    [`should_close`](Dispatch::should_close) says so.
//! 4. What has to outlive the process: [`take_journal_update`](Dispatch::take_journal_update), before any
//!    answer is passed on.

mod flushes;
mod frames;
mod router;

pub use flushes::FlushOutcome;
pub use frames::LinkInput;

use super::ledger::{JournalUpdate, Ledger, LedgerList};
use super::peer::{
    LinkJob, LinkKind, MainLinkState, NodeCluster, NodePeer, RequestRef, SentRequest,
};
use super::peers::NodePeers;
use super::side::NodeView;
use crate::ring::ClusterRing;
use flushes::OpenFlush;
use ringcached_delivery::{
    AttemptOutcome, BatchPace, BatchPurpose, Cleaner, CleanupList, Delivery, PeerId, PendingList,
    RequestAnswer, RequestSet, Value,
};
use ringcached_protocol::item::{CLIENT_TIMEOUT_MIN, Failure, Outcome, Timestamp};
use ringcached_protocol::mux::{InvalidFrame, MuxResult, NodeLimits};
use ringcached_ring::ZoneId;
use router::{LinkRouter, MAIN_LINK_VALUE_BYTES_MAX};
use slab::Slab;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Poll, Waker};
use tracing::warn;

/// How often waiting requests and silent nodes are checked.
pub const TICK_MS: u64 = 10;

/// The memory budget for the values of all reads in flight. It also bounds how much may be queued ahead of a small
/// reply.
const REPLY_BUDGET_BYTES: usize = 8 << 20;

/// While a reachable node is unusable, the choice of partition side is repeated this often, because some of its
/// conditions expire with time.
const SIDE_RECHECK_INTERVAL_MS: u64 = 50;

/// The I/O-free core of the cluster client: its requests in flight, and what it knows about the nodes.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct Dispatch {
    peers: NodePeers,
    batches: Slab<OpenBatch>,
    flushes: BTreeMap<u64, OpenFlush>,
    flush_round_robin_index: usize,
    /// The sequence number of the most recent batch or flush.
    last_serial: u64,
    last_write_id: u64,
    policy: DispatchPolicy,
    /// The part of `REPLY_BUDGET_BYTES` that is not reserved for reads in flight.
    free_budget_bytes: usize,
    ledger: Ledger,
    cleaner: Cleaner,
    /// Whether a batch of cleanups is in flight.
    is_cleaning: bool,
    /// Whether an acknowledged write has changed which nodes may be used, so that the side has to be chosen again.
    must_rechoose_side: bool,
    side_chosen_at: Timestamp,
    /// Whether all reachable nodes lack writes that a majority has acknowledged. Stored so that it is logged only once.
    are_all_nodes_stale: bool,
    limits: Option<NodeLimits>,
    /// Whether the cluster uses a strict quorum, so that a failed read is an error instead of a miss.
    is_strict: bool,
    /// When the last tick ran.
    ticked_at: Timestamp,
    /// The value of `last_serial` at the last tick, which shows whether any batch has begun since.
    serial_at_last_tick: u64,
    counts: DispatchCounts,
}

/// How a client treats its requests.
#[derive(Clone, Copy, Debug)]
pub struct DispatchPolicy {
    /// The timeout of a request, including all retries.
    pub deadline_ms: u64,
    /// Whether requests fail at once while no node can be reached, instead of waiting for one to come back.
    pub fails_fast: bool,
    /// The zone whose nodes are preferred for reads.
    pub zone: Option<ZoneId>,
}

impl DispatchPolicy {
    /// Whether requests should fail at once, because no node is likely to answer within the deadline.
    fn should_fail_fast(self, peers: &NodePeers) -> bool {
        self.fails_fast && !peers.may_answer_within(self.deadline_ms)
    }
}

/// A client's request counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DispatchCounts {
    /// Reads that were sent again, because the first attempt was slow or lost.
    pub reads_hedged: u64,
    /// Writes that were sent again, because their outcome was unknown.
    pub writes_retried: u64,
    /// Reads that missed because a write of their key had yet to be cleaned up.
    pub reads_hidden: u64,
    /// Keys that were cleaned up after a write had failed.
    pub keys_removed: u64,
    /// How many times the client has moved to a side of a partition that lacks some of its writes.
    pub side_changes: u64,
}

#[derive(Debug)]
struct OpenBatch {
    serial: u64,
    delivery: Delivery,
    caller: BatchCaller,
}

#[derive(Debug)]
enum BatchCaller {
    Waiting(StoredWaker),
    /// The caller has stopped waiting. The batch's writes are still completed.
    Gone,
    /// The batch only carries out cleanups.
    Cleaner,
}

#[derive(Debug, Default)]
struct StoredWaker(Option<Waker>);

impl Dispatch {
    /// `first_write_id` has to be random, so that no two clients use the same IDs.
    #[must_use]
    pub fn new(policy: DispatchPolicy, first_write_id: u64, now: Timestamp) -> Self {
        Self {
            peers: NodePeers::new(policy.zone),
            batches: Slab::new(),
            flushes: BTreeMap::new(),
            flush_round_robin_index: 0,
            last_serial: 0,
            last_write_id: first_write_id,
            policy,
            free_budget_bytes: REPLY_BUDGET_BYTES,
            ledger: Ledger::default(),
            cleaner: Cleaner::default(),
            is_cleaning: false,
            must_rechoose_side: false,
            side_chosen_at: now,
            are_all_nodes_stale: false,
            limits: None,
            is_strict: false,
            ticked_at: now,
            serial_at_last_tick: 0,
            counts: DispatchCounts::default(),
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

    /// The request counters so far.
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

    /// Sets the seed addresses: those that the user has given, and those that their host names resolve to.
    pub fn set_seeds(&mut self, seeds: Vec<String>, now: Timestamp) {
        self.peers.set_seeds(seeds);
        self.peers.update_wanted_peers(now);
        self.choose_side(now);
    }

    /// Sets whether a seed is a host name whose addresses have not been [added](Self::set_seeds) yet.
    pub(super) fn set_has_unresolved_name(&mut self, has_unresolved_name: bool, now: Timestamp) {
        self.peers.set_has_unresolved_name(has_unresolved_name);
        self.choose_side(now);
    }

    /// Routes by this ring from now on, unless it belongs to another cluster. Returns whether it is used.
    pub fn set_ring(&mut self, ring: ClusterRing, now: Timestamp) -> bool {
        let seed = ring.ring().layout().seed;
        match self.peers.ring_seed() {
            None => self.adopt_cluster(Some(seed), now),
            Some(own) if own != seed => return false,
            Some(_) => {}
        }
        self.peers.set_ring(ring);
        self.peers.update_wanted_peers(now);
        self.choose_side(now);
        true
    }

    /// Adopts the cluster of a side that is about to be used, if the client has none yet.
    fn adopt_cluster_of(&mut self, side: &NodeView, now: Timestamp) {
        if self.peers.ring_seed().is_some() {
            return;
        }
        let reporter = self.peers.reporter_of(side);
        let Some(&NodePeer { cluster: Some(cluster), limits, .. }) = reporter else { return };
        // A node of another cluster may have been the last to report these.
        self.limits = limits;
        self.is_strict = side.is_strict;
        self.adopt_cluster(cluster.seed(), now);
    }

    /// A standalone node has no seed, so the client can still adopt a cluster after using one.
    fn adopt_cluster(&mut self, seed: Option<u64>, now: Timestamp) {
        self.ledger.set_cluster(seed, now);
        if let Some(seed) = seed {
            self.peers.set_ring_seed(seed);
        }
    }

    /// Records which cluster a new link leads to, before any of its input. Returns false if that isn't the client's, so
    /// that the link has to be closed.
    pub(super) fn admit_link(&mut self, peer: usize, kind: LinkKind, cluster: NodeCluster) -> bool {
        self.peers.admit_link(peer, kind, cluster)
    }

    /// The number and the address of each peer, whose main link has to be kept open.
    pub fn addresses(&self) -> impl Iterator<Item = (usize, &Arc<str>)> {
        self.peers.iter().map(|(number, peer)| (number, &peer.address))
    }

    /// Removes a peer whose links are closed, unless it is still wanted. Returns whether it was removed.
    pub fn forget_unless_wanted(&mut self, peer: usize) -> bool {
        self.peers.forget_unless_wanted(peer)
    }

    /// The address to read the ring from, if the client's copy is missing or outdated.
    #[must_use]
    pub fn ring_source(&self) -> Option<&Arc<str>> {
        let metadata_peer = self.peers.metadata_peer()?;
        let known = self.peers.ring().map(|ring| ring.fingerprint);
        (known != Some(metadata_peer.view()?.fingerprint)).then_some(&metadata_peer.address)
    }

    /// Whether a link has a request to send. The bulk link is only opened once this is true.
    pub fn has_unsent(&mut self, peer: usize, kind: LinkKind) -> bool {
        self.peers.get_mut(peer).link(kind).has_unsent()
    }

    /// Whether a link has to be closed. Call this about once a second.
    pub fn should_close(&mut self, peer: usize, kind: LinkKind, now: Timestamp) -> bool {
        self.peers.get_mut(peer).should_close(kind, self.policy.deadline_ms, now)
    }

    /// Begins a batch, and returns the slot index that identifies it in [`Self::poll_batch`].
    pub fn submit(&mut self, requests: RequestSet, pace: BatchPace, now: Timestamp) -> usize {
        let caller = BatchCaller::Waiting(StoredWaker::default());
        self.start_batch(requests, (BatchPurpose::Client, pace), caller, now)
    }

    fn next_write_id(&mut self) -> u64 {
        self.last_write_id = self.last_write_id.wrapping_add(1);
        self.last_write_id
    }

    #[inline]
    fn start_batch(
        &mut self,
        requests: RequestSet,
        purpose_and_pace: (BatchPurpose, BatchPace),
        caller: BatchCaller,
        now: Timestamp,
    ) -> usize {
        let deadline_ms = self.policy.deadline_ms;
        let delivery =
            Delivery::new(requests, purpose_and_pace, deadline_ms, now, || self.next_write_id());
        self.last_serial += 1;
        let slot = self.batches.insert(OpenBatch { serial: self.last_serial, delivery, caller });
        self.drive(slot, now, |batch, router, ledger| batch.advance_all(now, router, ledger));
        slot
    }

    /// Routes the reads that have [waited](NodePeers::defer_read) for the next packet.
    fn route_deferred(&mut self, now: Timestamp) {
        while let Some(slot) = self.peers.pop_deferred_batch(self.last_serial) {
            self.drive(slot, now, |batch, router, ledger| batch.advance_all(now, router, ledger));
        }
    }

    /// Returns the batch's requests with their answers once all are answered, and frees its slot.
    pub fn poll_batch(&mut self, slot: usize, waker: &Waker) -> Poll<RequestSet> {
        let batch = &mut self.batches[slot];
        if batch.delivery.is_finished() {
            return Poll::Ready(self.batches.remove(slot).delivery.into_requests());
        }
        if let BatchCaller::Waiting(kept) = &mut batch.caller {
            kept.set(waker);
        }
        Poll::Pending
    }

    /// Records that the caller of a batch has [hung up](Delivery::hang_up).
    pub fn hang_up(&mut self, slot: usize, now: Timestamp) {
        self.batches[slot].delivery.hang_up(now, &mut self.ledger);
    }

    /// Records that the caller no longer waits for a batch. Its writes are still completed.
    pub fn abandon(&mut self, slot: usize, now: Timestamp) {
        self.batches[slot].caller = BatchCaller::Gone;
        self.drive(slot, now, |batch, _, ledger| batch.abandon(now, ledger));
    }

    /// Schedules the removal of a key whose `set` or `delete` is never going to be sent.
    pub fn remove_later(&mut self, key: &[u8], now: Timestamp) {
        let write = self.next_write_id();
        self.ledger.remove_later(key, write, now);
    }

    /// Runs `step` on the batch in a slot, if there is one. If that finishes the batch, it wakes the caller or frees
    /// the slot.
    #[inline]
    fn drive(
        &mut self,
        slot: usize,
        now: Timestamp,
        step: impl FnOnce(&mut Delivery, &mut LinkRouter<'_>, &mut Ledger),
    ) {
        let Self { batches, peers, counts, ledger, policy, .. } = self;
        let Some(OpenBatch { serial, delivery, caller }) = batches.get_mut(slot) else { return };
        let router = &mut LinkRouter { peers, counts, policy: *policy, slot, serial: *serial, now };
        step(delivery, router, ledger);
        match caller {
            _ if !delivery.is_finished() => {}
            BatchCaller::Waiting(waker) => waker.wake(),
            BatchCaller::Gone => drop(batches.remove(slot)),
            BatchCaller::Cleaner => self.end_cleanup_batch(slot, now),
        }
    }

    fn drive_all(
        &mut self,
        now: Timestamp,
        step: impl Fn(&mut Delivery, &mut LinkRouter<'_>, &mut Ledger),
    ) {
        (0..self.batches.capacity()).for_each(|slot| self.drive(slot, now, &step));
    }

    /// Handles the reply to an attempt. If a cleanup was sent in place of the request, `cleanup` is that cleanup's
    /// write ID.
    #[inline]
    fn handle_result(
        &mut self,
        (peer, kind): (usize, LinkKind),
        at: RequestRef,
        cleanup: Option<u64>,
        result: MuxResult<'_>,
        body: Value<'_>,
        now: Timestamp,
    ) -> Result<(), InvalidFrame> {
        let Some(batch) = find_open_batch(&mut self.batches, at) else { return Ok(()) };
        // A late reply to a cleanup must not be mistaken for the reply to the request that has followed it, or vice
        // versa.
        if cleanup != batch.preceding_cleanup(at.number).map(|cleanup| cleanup.write_id) {
            return Ok(());
        }
        let request = batch.request_to_send(at.number);
        let answer = match result {
            // The node's view has changed since it was chosen, and may lack the client's earlier writes. A read or an
            // unconditional write can be repeated on the right side. Any other write has been executed against a
            // value that may be stale, so it fails.
            MuxResult::Done(_)
                if at.serial > self.peers.get_mut(peer).link(kind).last_answerable_batch =>
            {
                if request.is_read_only() || request.op.supersedes_item() {
                    self.end_attempt(peer, at, AttemptOutcome::Lost, now);
                    return Ok(());
                }
                RequestAnswer::Failed(Failure::Unacknowledged)
            }
            MuxResult::Done(response) => {
                let value = response.has_value(request.wanted).then_some(body);
                let value_len = value.and(response.item).map_or(0, |item| item.value_len);
                if body.bytes().len() != value_len {
                    self.end_attempt(peer, at, AttemptOutcome::Lost, now);
                    return Err(InvalidFrame);
                }
                let len = value_len.max(request.op.value().len());
                let is_small_hit = (value.is_some() || len > 0) && len <= MAIN_LINK_VALUE_BYTES_MAX;
                self.peers.set_hit_expected(request.key, is_small_hit);
                if !request.is_read_only() {
                    self.record_acknowledged((peer, kind), at, response.outcome, now);
                }
                RequestAnswer::Done(response, value)
            }
            MuxResult::Postponed { value_len } => RequestAnswer::Postponed(value_len as usize),
            MuxResult::Failed(failure) => RequestAnswer::Failed(failure),
            MuxResult::RateLimited => RequestAnswer::RateLimited,
            MuxResult::Denied(line) => RequestAnswer::Denied(line),
            // The node has rejected the attempt as too late. Its clock may have jumped, or the key has a new primary,
            // so ping it and retry.
            MuxResult::Late => {
                self.peers.get_mut(peer).link(LinkKind::Main).ping();
                self.end_attempt(peer, at, AttemptOutcome::Deferred, now);
                return Ok(());
            }
        };
        self.end_attempt(peer, at, AttemptOutcome::Answer(answer), now);
        Ok(())
    }

    #[inline]
    fn end_attempt(
        &mut self,
        peer: usize,
        at: RequestRef,
        outcome: AttemptOutcome<'_>,
        now: Timestamp,
    ) {
        let RequestRef { slot, number, .. } = at;
        self.drive(slot, now, |batch, _, ledger| {
            batch.end_attempt(number, peer as PeerId, outcome, now, ledger);
        });
        self.rechoose_side_if_needed(now);
        // Advance the request only after the side has been chosen again, so that its next attempt goes to the right
        // side.
        let is_open =
            |batch: &OpenBatch| batch.serial == at.serial && !batch.delivery.is_finished();
        if self.batches.get(slot).is_some_and(is_open) {
            self.drive(slot, now, |batch, router, ledger| {
                batch.advance(number, now, router, ledger);
            });
        }
    }

    /// Records an acknowledged write or cleanup. If the node has no majority, the key is remembered, so that it can be
    /// removed if the client moves to another side.
    #[inline]
    fn record_acknowledged(
        &mut self,
        (peer, kind): (usize, LinkKind),
        RequestRef { slot, number, .. }: RequestRef,
        outcome: Outcome,
        now: Timestamp,
    ) {
        let has_majority = self.record_write(peer, kind, now);
        let batch = &self.batches[slot].delivery;
        self.counts.keys_removed += u64::from(batch.preceding_cleanup(number).is_some());
        if !has_majority && let Some(cleanup) = batch.cleanup_for_other_side(number, outcome) {
            let key = batch.requests().request(number).key;
            self.ledger.add_to(LedgerList::OneSided, key.bytes(), cleanup);
        }
    }

    /// Records which nodes lack a write, and returns whether a majority has acknowledged it. Nothing may be sent until
    /// [`Self::rechoose_side_if_needed`] has been called.
    #[inline]
    fn record_write(&mut self, peer: usize, kind: LinkKind, now: Timestamp) -> bool {
        let link = self.peers.get_mut(peer).link(kind);
        if !std::mem::replace(&mut link.is_view_recorded, true) {
            self.must_rechoose_side |= self.ledger.record_write(&link.view, self.last_serial, now);
        }
        link.view.has_majority
    }

    #[inline]
    fn rechoose_side_if_needed(&mut self, now: Timestamp) {
        if self.must_rechoose_side {
            self.choose_side(now);
        }
    }

    /// Records that a link has ended, or could not be opened. The bulk link ends with the main one.
    pub fn link_ended(&mut self, peer: usize, kind: LinkKind, now: Timestamp) {
        let node = self.peers.get_mut(peer);
        let mut lost = node.link(LinkKind::Bulk).take_all();
        if kind == LinkKind::Main {
            lost.extend(node.link(LinkKind::Main).take_all());
            node.cluster = None;
            node.is_foreign = false;
            if !matches!(node.main_link_state, MainLinkState::Failed) {
                node.main_link_state = MainLinkState::Failed;
                self.choose_side(now);
            }
        }
        for SentRequest { job, budget_bytes, .. } in lost {
            self.free_budget_bytes += budget_bytes;
            self.retry_job(peer, job, now);
        }
    }

    fn retry_job(&mut self, peer: usize, job: LinkJob, now: Timestamp) {
        match job {
            LinkJob::Item(at) if find_open_batch(&mut self.batches, at).is_some() => {
                self.end_attempt(peer, at, AttemptOutcome::Lost, now);
            }
            LinkJob::Flush(serial) => self.retry_flush_later(serial, now),
            LinkJob::Item(_) | LinkJob::Recalled => {}
        }
    }

    /// Takes back the requests that are waiting for a node which the majority has excluded, and retries them on other
    /// nodes.
    ///
    /// A node's silence alone doesn't make it safe to retry an `add`, a `cas` or an `incr`: if the retry had no effect,
    /// the first attempt could still take effect after the caller has been answered. Exclusion does, because the other
    /// nodes refuse the calls of a node that they consider down, and that node drops its proxies' requests before it
    /// rejoins.
    fn recall_from_excluded_peers(&mut self, now: Timestamp) {
        for peer in self.peers.excluded_peers() {
            for kind in [LinkKind::Main, LinkKind::Bulk] {
                for job in self.peers.get_mut(peer).link(kind).recall_all() {
                    self.retry_job(peer, job, now);
                }
            }
        }
    }

    /// Resets all links, because they are about to be reopened. Requests wait for the new links instead of failing
    /// fast.
    pub(super) fn reset_links(&mut self, now: Timestamp) {
        // Forget all views first. Otherwise the end of one link could make the client settle for a node at another.
        self.peers.iter_mut().for_each(|peer| peer.main_link_state = MainLinkState::Connecting);
        for peer in self.addresses().map(|(peer, _)| peer).collect::<Vec<_>>() {
            self.link_ended(peer, LinkKind::Main, now);
            self.peers.get_mut(peer).main_link_state = MainLinkState::Connecting;
            self.peers.get_mut(peer).connecting_since = now;
        }
    }

    /// Handles timeouts, pings and pending cleanups. Returns whether the next tick is needed soon.
    pub fn tick(&mut self, now: Timestamp) -> bool {
        let elapsed_ms = now.since(std::mem::replace(&mut self.ticked_at, now)).as_millis() as u64;
        self.peers.adapt_to_pauses(self.policy.deadline_ms / 2, now);
        let mut has_changed = false;
        let mut has_unusable = false;
        let mut awaits_pong = false;
        let mut has_stalling = false;
        for peer in self.peers.iter_mut() {
            let was_present = (peer.view().is_some(), peer.is_connecting());
            peer.tick(now, elapsed_ms.min(2 * TICK_MS));
            has_changed |= was_present != (peer.view().is_some(), peer.is_connecting());
            has_unusable |= peer.view().is_some() && !peer.is_usable;
            awaits_pong |= peer.link(LinkKind::Main).awaits_pong();
            has_stalling |= peer.is_stalling();
        }
        if has_stalling {
            self.recall_from_excluded_peers(now);
            // Ping another node to learn whether the stalled one has been excluded. Nodes only send their view along
            // with a reply.
            if let Some(other) = self.peers.any_responsive((now.unix_ms() / TICK_MS) as usize) {
                self.peers.get_mut(other).link(LinkKind::Main).ping();
            }
        }
        if has_changed
            || has_unusable && now >= self.side_chosen_at.after_ms(SIDE_RECHECK_INTERVAL_MS)
        {
            self.choose_side(now);
        }
        self.update_clock_history(now);
        // The packet that deferred reads are waiting for may be stuck behind a full socket.
        self.route_deferred(now);
        self.drive_all(now, |batch, router, ledger| _ = batch.tick(now, router, ledger));
        self.wake_slow_callers(now);
        self.advance_flushes(now);
        self.start_cleanup_batch(now);
        self.retry_pending_flushes(now);
        let has_had_batches =
            std::mem::replace(&mut self.serial_at_last_tick, self.last_serial) != self.last_serial;
        awaits_pong || has_had_batches || self.has_work()
    }

    /// Wakes the callers of slow batches. A connection with pipelined input only notices a hang-up when it is woken.
    fn wake_slow_callers(&mut self, now: Timestamp) {
        for (_, OpenBatch { delivery, caller, .. }) in &mut self.batches {
            if let BatchCaller::Waiting(waker) = caller
                && now >= delivery.accepted_at() + CLIENT_TIMEOUT_MIN
            {
                waker.wake();
            }
        }
    }

    /// Begins the next batch of cleanups, unless one is under way.
    fn start_cleanup_batch(&mut self, now: Timestamp) {
        let pending = self.ledger.pending();
        if self.is_cleaning || pending.is_empty() || self.peers.usable().next().is_none() {
            return;
        }
        let replaced = keys_being_replaced(&self.batches);
        if let Some(requests) =
            self.cleaner.next_batch(pending, 0, now, |key| replaced.contains(key))
        {
            self.is_cleaning = true;
            let purpose_and_pace = (BatchPurpose::Cleanup, BatchPace::Normal);
            self.start_batch(requests, purpose_and_pace, BatchCaller::Cleaner, now);
        }
    }

    #[cold]
    fn end_cleanup_batch(&mut self, slot: usize, now: Timestamp) {
        let has_taken_time = now > self.batches.remove(slot).delivery.accepted_at();
        self.is_cleaning = false;
        // Only continue within the current round, and only if time has passed. Otherwise cleanups that fail at once
        // would cause a busy loop.
        if has_taken_time && self.cleaner.has_more_in_round() && !self.must_rechoose_side {
            self.start_cleanup_batch(now);
        }
    }

    /// Chooses the side to use, and advances all requests accordingly.
    ///
    /// The ledger is updated before any request is routed. So after a move, the keys that were written without a
    /// majority are already pending removals, and their reads miss instead of fetching the new side's old values.
    fn choose_side(&mut self, now: Timestamp) {
        self.must_rechoose_side = false;
        self.side_chosen_at = now;
        let side = self.peers.best_side(self.ledger.sides(), self.policy.deadline_ms, now);
        // This comes first, because it drops what the ledger has restored for another cluster.
        if let Some(side) = &side {
            self.adopt_cluster_of(side, now);
        }
        if let Some(side) = &side
            && let Some(keys) = self.ledger.use_side(side, self.last_serial, now)
        {
            warn!(
                "moving to another side of the cluster, where the {keys} keys that were written on the old \
                 side will be removed"
            );
            self.counts.side_changes += 1;
        }
        let are_all_nodes_stale =
            side.is_none() && self.peers.are_all_stale(self.ledger.sides(), now);
        if are_all_nodes_stale && !self.are_all_nodes_stale {
            warn!(
                "the only nodes that answer lack writes of this client, so reads miss and writes fail until it \
                 reaches the others. If those are gone for good, dismiss them"
            );
        }
        self.are_all_nodes_stale = are_all_nodes_stale;
        self.peers.use_side(side, self.ledger.sides(), now);
        self.update_clock_history(now);
        self.recall_from_excluded_peers(now);
        self.drive_all(now, |batch, router, ledger| batch.advance_all(now, router, ledger));
    }

    fn update_clock_history(&mut self, now: Timestamp) {
        let clocks = self.peers.usable().filter_map(|peer| peer.connected()?.clock());
        let bounds = clocks.map(|clock| (clock.earliest(now), clock.latest(now)));
        if let Some((earliest_ms, latest_ms)) =
            bounds.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
        {
            self.ledger.clock_mut().observe(earliest_ms..=latest_ms, now);
        }
    }

    /// Fails all requests in flight, and returns a snapshot from which another process can continue.
    pub fn save_for_successor(&mut self, now: Timestamp) -> Vec<u8> {
        self.cleaner = Cleaner::default();
        self.drive_all(now, |batch, _, ledger| batch.fail_unanswered(now, ledger));
        self.fail_flushes(now);
        self.ledger.snapshot(now, 0)
    }

    /// Applies a batch of records from a previous process. `shared_clock_ms` is the time by a clock that both processes
    /// share, if there is one. Pass zero for records that [`Self::save_for_successor`] has just returned.
    ///
    /// Returns false if the batch was ignored. The later ones then have the same format and cluster, and can be skipped.
    pub fn restore(&mut self, batch: &[u8], now: Timestamp, shared_clock_ms: Option<u64>) -> bool {
        self.ledger.restore(batch, now, shared_clock_ms)
    }

    /// Chooses a side based on the restored state. Call this after the last [`Self::restore`].
    pub fn end_restore(&mut self, now: Timestamp) {
        self.choose_side(now);
    }

    /// Sets whether [`Self::take_journal_update`] returns the changes from now on, beginning with a snapshot.
    pub fn set_journaling(&mut self, is_on: bool) {
        self.ledger.set_journaling(is_on);
    }

    /// Takes the journal update since the last call, if there is one. `clocks` returns the time by the client's clock,
    /// and by a clock that a successor process shares.
    #[inline]
    pub fn take_journal_update(
        &mut self,
        clocks: impl FnOnce() -> (Timestamp, u64),
    ) -> Option<JournalUpdate> {
        if !self.ledger.has_journal_update() {
            return None;
        }
        let (now, shared_clock_ms) = clocks();
        self.ledger.take_journal_update(now, shared_clock_ms)
    }
}

impl StoredWaker {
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

/// Looks up the batch of a request. `None` if the batch has finished, or the request is already answered.
#[inline]
fn find_open_batch(batches: &mut Slab<OpenBatch>, at: RequestRef) -> Option<&mut Delivery> {
    let OpenBatch { serial, delivery, .. } = batches.get_mut(at.slot)?;
    (*serial == at.serial && !delivery.requests().is_answered(at.number)).then_some(delivery)
}

/// The keys with a write in flight that makes their removal unnecessary if it succeeds.
fn keys_being_replaced(batches: &Slab<OpenBatch>) -> BTreeSet<&[u8]> {
    let mut keys = BTreeSet::new();
    for requests in batches.iter().map(|(_, batch)| batch.delivery.requests()) {
        let open = (0..requests.len()).filter(|&number| !requests.is_answered(number));
        let open = open.map(|number| requests.request(number));
        keys.extend(open.filter(|one| one.op.discards_value()).map(|one| one.key.bytes()));
    }
    keys
}

#[cfg(test)]
mod tests;
