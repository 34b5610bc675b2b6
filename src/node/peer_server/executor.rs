//! Executes the requests of other nodes, and stores the copies that they send.

use super::namespaces;
use crate::command::accounting::{Accounting, Dialect};
use crate::command::execution::{CallExecutor, Execution};
use crate::flushes;
use crate::peers::completion::CallOutcome;
use crate::peers::copies::SentCopies;
use crate::peers::overview::InfoVersion;
use crate::peers::replies::Replies;
use crate::replication::refill::{Refills, note_reads};
use crate::replication::verdict::judge_list;
use crate::router::Router;
use crate::rpc;
use crate::rpc::reply_memory::room_on_link;
use crate::rpc::timers::Timer;
use crate::statistics::node_report;
use bytes::Bytes;
use ringcached_cluster::epochs::{EpochId, EpochReport, JOURNAL_KEYS_MAX, RunId};
use ringcached_cluster::{NodeInfo, RingState, RingVersion};
use ringcached_gossip::ClusterTime;
use ringcached_links::{CALL_MS, Link, PEER_IDLE_MS};
use ringcached_protocol::item::{
    Expiry, HashedKey, Key, RecacheState, ReplicatedBody, ReplicatedItem, Request, Timestamp,
    VERSION_UNIX_MS_MAX, Version,
};
use ringcached_ring::{KeyHash, NODES_MAX, NodeId};
use ringcached_store::{CopySource, MergeOutcome, PREFETCH_MAX, RECENT_READS_MAX};
use ringcached_sync::Locked;
use ringcached_wire::{
    Ack, Announce, ApplyPhase, CompareDigests, CompareItems, Execute, Flush, HandOverOutbox,
    Inspect, Inspected, Invalidate, KeepJournal, LeaseRequest, Message, PhaseApplied,
    REPLICATE_ITEMS_MAX, ReadLease, RecentReads, Replicate, Reply, SYNC_ENTRIES_MAX, SyncAnswer,
    SyncDone,
};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

/// Executes the requests of other nodes. Belongs to the thread that receives the frames of the
/// links.
pub(crate) struct PeerExecutor {
    router: Rc<Router>,
    jobs: BTreeMap<u64, Job>,
    /// The bytes of all replies that wait for acknowledgements.
    jobs_bytes: usize,
    next_job: u64,
    /// Jobs whose wait may have ended.
    ready: Arc<ReadyJobs>,
    refills: Refills,
}

/// A message from another node about the cluster, for the controller.
pub(crate) enum ControlMessage {
    /// A node info. The call is acknowledged when this node has applied it.
    Announce(u32, NodeInfo),
    /// The sender has synced this node, as of the node info that this node had announced.
    SyncDone(InfoVersion, SyncedBy),
    /// The sender has applied the ring change with this epoch, coordinator and number.
    PhaseApplied(RingVersion),
    /// A ring change to apply. With a call number, the coordinator waits for it.
    ApplyPhase(Option<u32>, RingState),
    /// The sender is live, and asks for a lease.
    LeaseRequest(LeaseRequest),
    /// The sender wants its read lease back, with this call.
    RevokeReadLease(u32),
    Epochs(Box<EpochReport>),
    /// Keys for the second copy of the sender's journal.
    KeepJournal {
        call: u32,
        epoch: EpochId,
        keeper: RunId,
        keys: Vec<KeyHash>,
    },
}

/// The state of a node that has synced another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SyncedBy {
    /// The ring by which the receiver owns its slots; zero if it knows of none.
    pub(crate) ring: u64,
    /// The sequence number of the sender's own node info.
    pub(crate) own_sequence: u64,
    /// The nodes that the sender considers alive.
    pub(crate) live: Vec<NodeId>,
}

/// The frame is not a valid message.
#[derive(Debug)]
pub(crate) struct InvalidMessage;

/// The executed requests of one call, whose replies wait until their copies are acknowledged.
struct Job {
    link: Arc<Link>,
    call: u32,
    execution: Execution,
    /// The time at which the wait ends in any case, and the timer for it.
    due: Timestamp,
    _timer: Timer,
}

struct ReadyJobs {
    jobs: Mutex<Vec<u64>>,
    /// Called for each job that becomes ready.
    notify: Box<dyn Fn() + Send + Sync>,
}

struct JobWaker {
    ready: Arc<ReadyJobs>,
    job: u64,
}

impl Wake for JobWaker {
    fn wake(self: Arc<Self>) {
        self.ready.jobs.locked().push(self.job);
        (self.ready.notify)();
    }
}

impl PeerExecutor {
    /// `notify` is called, from any thread, when [`PeerExecutor::finish_jobs`] has work to do.
    pub(crate) fn new(router: Rc<Router>, notify: impl Fn() + Send + Sync + 'static) -> Self {
        let ready = Arc::new(ReadyJobs { jobs: Mutex::default(), notify: Box::new(notify) });
        Self {
            router,
            jobs: BTreeMap::new(),
            jobs_bytes: 0,
            next_job: 0,
            ready,
            refills: Refills::default(),
        }
    }

    /// Handles a frame. The caller must close the link if the message is invalid.
    pub(crate) fn frame(
        &mut self,
        link: &Arc<Link>,
        frame: &[u8],
    ) -> Result<Option<ControlMessage>, InvalidMessage> {
        self.handle(link, frame, None)
    }

    /// Handles a frame whose large values can be kept without a copy.
    pub(crate) fn large_frame(
        &mut self,
        link: &Arc<Link>,
        frame: &Bytes,
    ) -> Result<Option<ControlMessage>, InvalidMessage> {
        self.handle(link, frame, Some(frame))
    }

    fn handle(
        &mut self,
        link: &Arc<Link>,
        frame: &[u8],
        shared_frame: Option<&Bytes>,
    ) -> Result<Option<ControlMessage>, InvalidMessage> {
        let _batch = Router::begin_batch(&self.router);
        let now = self.router.now();
        match Message::decode(frame).map_err(|_| InvalidMessage)? {
            Message::Executed(executed) => {
                let replies = Box::new(Replies::received(&executed, shared_frame));
                self.router.rpc().answered(link, executed.call, CallOutcome::Replied(replies), now);
            }
            Message::Ack(ack) => {
                let outcome =
                    if ack.accepted { CallOutcome::Accepted } else { CallOutcome::Refused };
                self.router.rpc().answered(link, ack.call, outcome, now);
            }
            message @ (Message::CompareDigests(_) | Message::CompareItems(_)) => {
                self.answer_sync(link, &message, now)?;
            }
            Message::SyncAnswer(SyncAnswer { call, bytes }) => {
                self.router.rpc().answered(link, call, CallOutcome::Answered(bytes.into()), now);
            }
            Message::NoRoom(call) => {
                self.router.rpc().answered(link, call, CallOutcome::NoRoom, now);
            }
            Message::Execute(message) => self.execute(link, &message, now),
            Message::Replicate(message) => self.store_copies(link, &message, now),
            Message::Invalidate(Invalidate { call, hashes }) => {
                for hash in words(hashes, REPLICATE_ITEMS_MAX)? {
                    self.router.shared().mirrors.invalidate(KeyHash(hash));
                }
                acknowledge(link, call, true);
            }
            Message::ReadLease(ReadLease { call }) => {
                self.router.rpc().answered(link, call, CallOutcome::ReadLeaseGranted, now);
            }
            Message::Flush(flush) => self.flush(link, flush),
            Message::Clocks(clocks) => {
                let wall_clocks = &self.router.cluster().wall_clocks;
                wall_clocks.record(link.node(), clocks.wall_ms, (self.router.shared().wall_ms)());
                self.router.shared().observe_time(clocks.version_ms.min(VERSION_UNIX_MS_MAX));
            }
            Message::RecentReads(reads) => {
                for (primary, hashes) in &note_reads(&self.router, &hashes_of(reads)?, now) {
                    self.router.cluster().tell(*primary, &Message::Refill(RecentReads { hashes }));
                }
            }
            Message::Refill(reads) => {
                self.refills.send(&self.router, link.node(), &hashes_of(reads)?);
            }
            Message::OutboxReport(report) => {
                let shared = self.router.shared();
                shared.remotes.note_report(link.node(), &report, shared.store.version_time(now));
                if let Some(call) = report.call {
                    acknowledge(link, call, true);
                }
            }
            Message::HandOverOutbox(HandOverOutbox { call, entries }) => {
                let shared = self.router.shared();
                acknowledge(link, call, shared.remotes.inherit(&entries, shared.cluster_time()));
            }
            Message::SampledAccesses(batch) => {
                self.router.shared().forecast.receive(link.node(), &batch);
            }
            Message::PathProbe(probe) => acknowledge(link, probe.call, true),
            Message::Inspect(inspect) => self.inspect(link, &inspect, now),
            Message::Inspected(Inspected { call, report }) => {
                self.router.rpc().answered(link, call, CallOutcome::Inspected(report.into()), now);
            }
            message => return self.control_message(link, &message),
        }
        Ok(None)
    }

    /// Decodes a message about the cluster. The controller handles the result.
    fn control_message(
        &self,
        link: &Arc<Link>,
        message: &Message<'_>,
    ) -> Result<Option<ControlMessage>, InvalidMessage> {
        Ok(match *message {
            Message::Announce(Announce { call, info }) => {
                let info = ringcached_wire::decode_info(info).map_err(|_| InvalidMessage)?;
                Some(ControlMessage::Announce(call, info))
            }
            Message::SyncDone(done) => {
                self.router.shared().apply_flush(Version(done.floor));
                flushes::apply(self.router.shared(), done.prefix_flushes);
                Some(decode_sync_done(&done)?)
            }
            Message::ApplyPhase(ApplyPhase { call, rings }) => {
                let rings = ringcached_wire::decode_rings(rings).map_err(|_| InvalidMessage)?;
                let is_live = self.router.replica().is_live(link.node());
                if let Some(call) = call.filter(|_| !is_live) {
                    acknowledge(link, call, false);
                }
                is_live.then_some(ControlMessage::ApplyPhase(call, rings))
            }
            Message::PhaseApplied(PhaseApplied { coordinator_epoch, coordinator, ring_epoch }) => {
                let coordinator = NodeId(coordinator);
                let version = RingVersion { coordinator_epoch, coordinator, ring_epoch };
                Some(ControlMessage::PhaseApplied(version))
            }
            Message::LeaseRequest(request) => {
                let is_live = self.router.replica().is_live(link.node());
                if !is_live {
                    acknowledge(link, request.call, false);
                }
                is_live.then_some(ControlMessage::LeaseRequest(request))
            }
            Message::RevokeReadLease(ReadLease { call }) => {
                Some(ControlMessage::RevokeReadLease(call))
            }
            Message::Namespaces(theirs) => {
                namespaces::exchange(self.router.shared(), theirs, |ours| {
                    respond(link, &Message::Namespaces(ours));
                })
                .map_err(|_| InvalidMessage)?;
                None
            }
            Message::Epochs(bytes) => {
                let is_own = |report: &EpochReport| {
                    report.runs.last().is_some_and(|run| run.node == link.node())
                };
                let report = ringcached_wire::decode_epochs(bytes).ok().filter(is_own);
                Some(ControlMessage::Epochs(report.ok_or(InvalidMessage)?.into()))
            }
            Message::KeepJournal(KeepJournal {
                call,
                writer_started,
                keeper_started,
                number,
                hashes,
            }) => Some(ControlMessage::KeepJournal {
                call,
                epoch: EpochId {
                    writer: RunId { node: link.node(), started: writer_started },
                    number,
                },
                keeper: RunId { node: self.router.cluster().me, started: keeper_started },
                keys: words(hashes, JOURNAL_KEYS_MAX)?.into_iter().map(KeyHash).collect(),
            }),
            _ => None,
        })
    }

    /// Sends the replies whose copies were acknowledged, or are overdue.
    pub(crate) fn finish_jobs(&mut self) {
        if self.jobs.is_empty() {
            return self.ready.jobs.locked().clear();
        }
        let now = self.router.shared().now();
        self.router.rpc().timers().fire_due(now);
        let ready = std::mem::take(&mut *self.ready.jobs.locked());
        for number in ready {
            let Some(job) = self.jobs.remove(&number) else { continue };
            let waker = self.waker(number);
            if now >= job.due || job.execution.is_over(&waker) {
                self.jobs_bytes -= job.execution.value_bytes();
                if let Some(copies) = job.execution.copies() {
                    self.note_wait(copies);
                }
                send_replies(&job.link, job.call, &job.execution.into_replies());
            } else {
                self.jobs.insert(number, job);
            }
        }
    }

    /// Remembers a long wait for a replica. The node that forwarded the request cannot see it, and
    /// its slow log would blame this one.
    fn note_wait(&self, sent: &SentCopies) {
        let shared = self.router.shared();
        let now = shared.now();
        let waited = now.since(sent.at);
        if shared.slow_log.is_slow(waited)
            && let Some(replica) = sent.slowest_receiver()
        {
            shared.delays.note_replica_wait(self.router.worker(), replica, waited, now);
        }
    }

    fn waker(&self, job: u64) -> Waker {
        Waker::from(Arc::new(JobWaker { ready: Arc::clone(&self.ready), job }))
    }

    /// Whether this node may execute the requests of a call at all.
    fn may_execute(&self, link: &Link, message: &Execute<'_>, now: Timestamp) -> bool {
        let shared = self.router.shared();
        if shared.store.version_time(now).unix_ms() > message.deadline_ms {
            // If the sender's clock is merely behind, its next attempt is in time.
            respond(link, &Message::Clocks(shared.clocks()));
            return false;
        }
        self.router.authority(|it| it.accepts_call(link.node(), message.role, now))
    }

    fn execute(&mut self, link: &Arc<Link>, message: &Execute<'_>, now: Timestamp) {
        if !self.may_execute(link, message, now) {
            let mut replies = Replies::default();
            message.requests.iter().for_each(|_| replies.push(Reply::Refused));
            return send_replies(link, message.call, &replies);
        }
        let execution = self.run(link, message, now);
        let number = self.next_job;
        let waker = execution.copies().map(|_| self.waker(number));
        let Some(waker) = waker.filter(|waker| !execution.is_over(waker)) else {
            return send_replies(link, message.call, &execution.into_replies());
        };
        self.next_job += 1;
        self.jobs_bytes += execution.value_bytes();
        let due = now.after_ms(replica_wait_ms(self.router.shared().settings.deadline_ms));
        let timer = Timer::new(self.router.rpc().timers());
        timer.set(due, &waker);
        let link = Arc::clone(link);
        self.jobs.insert(number, Job { link, call: message.call, execution, due, _timer: timer });
    }

    /// Executes and counts the requests of a call.
    fn run(&self, link: &Link, message: &Execute<'_>, now: Timestamp) -> Execution {
        let router = &*self.router;
        let room_bytes_max =
            room_on_link(link, self.jobs_bytes, router.shared().store.item_bytes_max());
        let room_bytes = room_bytes_max.min(message.room_bytes as usize);
        let mut executor = CallExecutor::new(router, message.role, room_bytes);
        let accounting = Accounting::of_peers(router);
        let their_now = Timestamp::from_unix_ms(u64::from(message.clock_s) * 1000);
        let seed = router.seed();
        let mut keys = SmallVec::<[_; PREFETCH_MAX]>::new();
        let mut after_first = Some(message.requests.len().saturating_sub(1)).filter(|&it| it > 0);
        for chunk in message.requests.chunks(PREFETCH_MAX) {
            keys.clear();
            keys.extend(chunk.iter().map(|request| HashedKey::new(seed, request.key)));
            router.prefetch(keys.iter().map(|key| key.hash));
            for (forwarded, &key) in chunk.iter().zip(&keys) {
                let op = forwarded.op.by_other_clock(their_now, now);
                let request = Request { key, op, wanted: forwarded.wanted };
                let reply = match forwarded.mirror {
                    Some(mirror) => executor.execute_for_mirror(&request, link.node(), mirror),
                    None => executor.execute(&request, None),
                };
                match reply {
                    Reply::Done(response, _) | Reply::ForMirror(response, ..) => {
                        accounting.record(&request, Dialect::Classic, &response);
                    }
                    Reply::Failed(failure) => {
                        accounting.record_failure(&request, Dialect::Classic, failure);
                    }
                    Reply::Refused | Reply::Postponed { .. } => {}
                }
                if let Some(requests) = after_first.take() {
                    executor.expect(requests);
                }
            }
        }
        executor.finish()
    }

    fn store_copies(&mut self, link: &Arc<Link>, message: &Replicate<'_>, now: Timestamp) {
        if !self.router.replica().accepts_copies_from(link.node()) {
            return acknowledge(link, message.call, false);
        }
        let is_trusted = self.router.cluster().trust.admits(link.node(), message.sequence);
        let mut worst = CopyOutcome::Accepted;
        let mut late = Vec::new();
        if Version(message.floor) > self.router.shared().store.flush_floor(now) {
            self.router.shared().apply_flush(Version(message.floor));
        }
        let source = CopySource {
            current_until: Version(message.current_until),
            has_current_expiry: !self.router.replica().is_syncing(link.node()),
        };
        let mut hashes = SmallVec::<[_; PREFETCH_MAX]>::new();
        let seed = self.router.seed();
        for items in message.items.chunks(PREFETCH_MAX) {
            hashes.clear();
            hashes.extend(items.iter().map(|item| KeyHash::new(seed, item.key)));
            self.router.shared().store.prefetch(&hashes);
            for (item, &hash) in items.iter().zip(&hashes) {
                let takes_value =
                    is_trusted && self.admits_value(link.node(), message.sequence, hash, item, now);
                let item = if takes_value { item } else { &without_value(item) };
                let outcome = self.store_copy(link.node(), hash, source, item, now);
                if outcome == CopyOutcome::Late {
                    late.extend(hash.0.to_le_bytes());
                }
                worst = worst.max(outcome);
            }
        }
        // No client waits for the invalidations that the copies may have caused.
        self.router.send_copies();
        let call = message.call;
        match worst {
            CopyOutcome::Accepted => acknowledge(link, call, true),
            CopyOutcome::Late => {
                respond(link, &Message::SyncAnswer(SyncAnswer { call, bytes: &late }));
            }
            CopyOutcome::NoRoom => respond(link, &Message::NoRoom(call)),
            CopyOutcome::Refused => acknowledge(link, call, false),
        }
    }

    fn flush(&self, link: &Link, Flush { call, floors, proposal }: Flush<'_>) {
        let shared = self.router.shared();
        let Some(proposal) = proposal else {
            let is_valid = flushes::apply(shared, floors);
            return acknowledge(link, call, is_valid && !self.router.has_absent_reader());
        };
        if let Some(floor) = flushes::answer_proposal(shared, link.node(), floors, proposal) {
            respond(link, &Message::SyncAnswer(SyncAnswer { call, bytes: &floor.0.to_le_bytes() }));
        } else {
            // If the sender's clock is merely behind, its next attempt is in time.
            respond(link, &Message::Clocks(shared.clocks()));
            acknowledge(link, call, false);
        }
    }

    /// Sends a report for operators.
    fn inspect(&self, link: &Link, Inspect { call, key }: &Inspect<'_>, now: Timestamp) {
        let report = match key {
            None => node_report::encode(&node_report::of_node(self.router.shared(), now)),
            Some(key) => node_report::encode(&node_report::of_item(self.router.shared(), key, now)),
        };
        respond(link, &Message::Inspected(Inspected { call: *call, report: &report }));
    }

    /// Answers a message of a slot sync.
    fn answer_sync(
        &self,
        link: &Link,
        message: &Message<'_>,
        now: Timestamp,
    ) -> Result<(), InvalidMessage> {
        let router = &*self.router;
        let from = link.node();
        let (call, bytes) = match message {
            &Message::CompareDigests(CompareDigests { call, slots }) => {
                let (slots, rest) = slots.as_chunks();
                if !rest.is_empty() || slots.len() > SYNC_ENTRIES_MAX {
                    return Err(InvalidMessage);
                }
                let slots = slots.iter().map(|slot| u32::from_le_bytes(*slot));
                // A retired slot takes no copies. The sender tries again, until the purge is over.
                if slots.clone().any(|slot| router.shared().store.is_retired(slot)) {
                    acknowledge(link, call, false);
                    return Ok(());
                }
                (
                    call,
                    router
                        .replica()
                        .digests(slots)
                        .into_iter()
                        .flat_map(u64::to_le_bytes)
                        .collect(),
                )
            }
            Message::CompareItems(list) if router.replica().accepts_copies_from(from) => {
                (list.call, judge_list(router, from, list, now).map_err(|_| InvalidMessage)?)
            }
            &Message::CompareItems(CompareItems { call, .. }) => {
                acknowledge(link, call, false);
                return Ok(());
            }
            _ => return Err(InvalidMessage),
        };
        respond(link, &Message::SyncAnswer(SyncAnswer { call, bytes: &bytes }));
        Ok(())
    }

    /// A trusted node's value needs a closer look if two nodes may be writing its key apart.
    fn admits_value(
        &self,
        from: NodeId,
        sequence: u64,
        hash: KeyHash,
        item: &ringcached_wire::ReplicaItem<'_>,
        now: Timestamp,
    ) -> bool {
        let trust = &self.router.cluster().trust;
        let store = &self.router.shared().store;
        let is_unexpected_write = || {
            self.router.view(|view| view.primary(hash)) != Some(from)
                && Version(item.version) > store.delivered_until(now)
        };
        let may_be_rival = item.body.is_some() && (trust.is_bridge() || is_unexpected_write());
        !may_be_rival || trust.admits_rival(from, sequence, store.slot(hash), now)
    }

    fn store_copy(
        &self,
        from: NodeId,
        hash: KeyHash,
        source: CopySource,
        item: &ringcached_wire::ReplicaItem<'_>,
        now: Timestamp,
    ) -> CopyOutcome {
        let Ok(key) = Key::new(item.key) else { return CopyOutcome::Refused };
        let key = HashedKey { key, hash };
        if let Some(queued) = item.queued {
            let shared = self.router.shared();
            shared.remotes.keep(from, key.bytes(), queued, shared.store.version_time(now));
        }

        let is_first = item.body.is_some_and(|body| body.is_first);
        let source =
            CopySource { has_current_expiry: source.has_current_expiry && !is_first, ..source };
        match self.router.replica().merge(key, &to_replicated_item(item, now), source, now) {
            Some(MergeOutcome::Stored | MergeOutcome::Outdated) => CopyOutcome::Accepted,
            Some(MergeOutcome::Late) => CopyOutcome::Late,
            Some(MergeOutcome::NoRoom) => CopyOutcome::NoRoom,
            // An owner sends needless copies at the end of a ring change. Any other sender stands in
            // for owners that this node still takes for live, and counts on this copy.
            None if self.router.replica().receives_writes(hash, from) => CopyOutcome::Accepted,
            None | Some(MergeOutcome::InvalidVersion) => CopyOutcome::Refused,
        }
    }
}

/// What has become of a copy, the best outcome first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CopyOutcome {
    Accepted,
    Late,
    NoRoom,
    Refused,
}

/// Turns a copy into a tombstone that removes older values, and loses to the item itself.
fn without_value<'a>(item: &ringcached_wire::ReplicaItem<'a>) -> ringcached_wire::ReplicaItem<'a> {
    let version = item.body.map_or(item.version, |_| Version(item.version).predecessor().0);
    ringcached_wire::ReplicaItem { version, body: None, ..*item }
}

/// How long replies wait for a replica. They go out before the caller gives up, so that only the
/// writes that need that replica fail, and not all writes of the call.
fn replica_wait_ms(deadline_ms: u64) -> u64 {
    let margin_ms = (deadline_ms / 5).min(CALL_MS - PEER_IDLE_MS);
    deadline_ms.min(CALL_MS) - margin_ms
}

/// Sends an answer. If there is no room for it, the deadline of the call ends it, and the other node
/// asks again.
pub(crate) fn respond(link: &Link, answer: &Message<'_>) {
    let _ = link.send(|frame| answer.encode(frame));
}

/// Accepts or refuses a call.
pub(crate) fn acknowledge(link: &Link, call: u32, accepted: bool) {
    respond(link, &Message::Ack(Ack { call, accepted }));
}

/// Converts an item of the wire format for the store.
fn to_replicated_item<'a>(
    item: &ringcached_wire::ReplicaItem<'a>,
    now: Timestamp,
) -> ReplicatedItem<'a> {
    let body = item.body.map(|body| ReplicatedBody {
        flags: body.flags,
        cas: body.cas,
        lease: RecacheState { stale: body.stale, won: body.won },
        value: body.value,
    });
    ReplicatedItem {
        version: Version(item.version),
        expiry: Expiry::from_left(item.left_s, now),
        body,
    }
}

/// Decodes the message of a node that has synced this one.
fn decode_sync_done(message: &SyncDone<'_>) -> Result<ControlMessage, InvalidMessage> {
    let &SyncDone { generation, sequence, ring, own_sequence, live, .. } = message;
    let live = words(live, NODES_MAX)?.into_iter().map(NodeId).collect();
    let synced_by = SyncedBy { ring, own_sequence, live };
    Ok(ControlMessage::SyncDone(InfoVersion { generation, sequence }, synced_by))
}

fn hashes_of(reads: RecentReads<'_>) -> Result<Vec<KeyHash>, InvalidMessage> {
    Ok(words(reads.hashes, RECENT_READS_MAX)?.into_iter().map(KeyHash).collect())
}

/// Decodes at most `max` words of eight bytes.
fn words(bytes: &[u8], max: usize) -> Result<Vec<u64>, InvalidMessage> {
    let (words, rest) = bytes.as_chunks();
    let is_valid = rest.is_empty() && words.len() <= max;
    is_valid
        .then(|| words.iter().map(|word| u64::from_le_bytes(*word)).collect())
        .ok_or(InvalidMessage)
}

/// Answers a call with requests. If there is no room for that, its deadline ends it.
fn send_replies(link: &Link, call: u32, replies: &Replies) {
    let (executed, large_values) = replies.to_message(call);
    let _ = rpc::send(link, &Message::Executed(executed), &large_values);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::Shared;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_protocol::item::{Failure, Outcome};
    use ringcached_protocol::memcache::{ItemRequest, Protocol};
    use ringcached_wire::{FRAME_PREFIX_BYTES, ForwardedRequest, Role};
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering;

    fn only_primary() -> Arc<Shared> {
        let shared = node_of(&[NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        shared.cluster.tick(shared.now());
        shared
    }

    /// Has a node execute text requests in one call. The replies hold the outcomes, and the lengths
    /// of the values.
    fn replies(shared: &Arc<Shared>, room_bytes: u32, requests: &[&str]) -> Vec<Summary> {
        let mut executor = PeerExecutor::new(Rc::new(Router::new(shared, 0)), || {});
        let link = Arc::new(Link::detached(NodeId(1), 1, 8 << 20, || {}));
        let commands =
            requests.iter().map(|it| ItemRequest::parse(Protocol::Text, it.as_bytes(), 0));
        let commands: Vec<_> = commands.map(Option::unwrap).collect();
        let requests = commands.iter().map(|command| {
            let value = command.value_in(command.body().unwrap()).unwrap();
            let (Request { key, op, wanted }, _) = command.translate(value, shared.now());
            ForwardedRequest { key: key.key, op, wanted, mirror: None }
        });
        let call = Execute {
            call: 1,
            deadline_ms: u64::MAX,
            role: Role::Primary,
            clock_s: shared.now().unix_s(),
            room_bytes,
            requests: requests.collect(),
        };
        let mut frame = Vec::new();
        Message::Execute(call).encode(&mut frame);
        assert!(executor.frame(&link, &frame[FRAME_PREFIX_BYTES..]).is_ok());
        let answer = link.take_outgoing();
        let Ok(Message::Executed(executed)) = Message::decode(&answer[FRAME_PREFIX_BYTES..]) else {
            panic!("the call is not answered");
        };
        let summarise = |reply: &Reply<&[u8]>| match *reply {
            Reply::Done(_, Some(value)) => Value(value.len()),
            Reply::Done(response, None) => Done(response.outcome),
            Reply::Failed(failure) => Failed(failure),
            Reply::Postponed { value_len } => Postponed(value_len),
            Reply::Refused => panic!("the only node is the primary"),
            Reply::ForMirror(..) => panic!("no mirror was asked for"),
        };
        executed.replies.iter().map(summarise).collect()
    }

    #[derive(Debug, PartialEq, Eq)]
    enum Summary {
        Value(usize),
        Done(Outcome),
        Failed(Failure),
        Postponed(usize),
    }
    use Summary::{Done, Failed, Postponed, Value};

    #[test]
    fn a_value_that_is_too_large_here_deletes_the_old_one() {
        let large = format!("set k 0 0 {}\r\n{}\r\n", 1 << 20, "x".repeat(1 << 20));
        assert_eq!(
            replies(&only_primary(), 9, &["set k 0 0 1\r\na\r\n", &large, "get k\r\n"]),
            [Done(Outcome::Stored), Failed(Failure::TooLarge), Done(Outcome::NotFound)]
        );
    }

    #[test]
    fn a_value_without_room_holds_back_its_key_and_no_other() {
        let shared = only_primary();
        replies(&shared, 0, &["set a 0 0 6\r\naaaaaa\r\n", "set b 0 0 2\r\nbb\r\n"]);
        let requests = ["get a\r\n", "gat 9 a\r\n", "delete a\r\n", "get b\r\n"];
        assert_eq!(
            replies(&shared, 9, &requests),
            [Value(6), Postponed(6), Postponed(0), Value(2)]
        );
        assert_eq!(replies(&shared, 9, &["get a\r\n"]), [Value(6)]);
        assert_eq!(shared.sums_for_peers().cmd_touch, 0);
    }

    #[test]
    fn replies_go_out_before_the_deadline_and_before_the_call_ends() {
        assert_eq!([100, 5000, 60_000].map(replica_wait_ms), [80, 4500, 4500]);
    }

    #[test]
    fn a_primary_among_too_few_nodes_only_reads() {
        let shared = only_primary();
        shared.cluster.lacks_write_quorum.store(true, Ordering::Relaxed);
        assert_eq!(
            replies(&shared, 9, &["set k 0 0 1\r\na\r\n", "delete k noreply\r\n", "get k\r\n"]),
            [Failed(Failure::TooFewNodes), Failed(Failure::TooFewNodes), Done(Outcome::NotFound)]
        );
        let sums = shared.sums_for_peers();
        assert_eq!((sums.writes_refused, sums.errors(), shared.sums().requests()), (2, 2, 0));
    }
}
