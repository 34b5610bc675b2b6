//! Executes the requests of other nodes, and stores the copies that they send.

use crate::command::accounting::Accounting;
use crate::command::{Executor, NotPrimary};
use crate::peers::batch::SentBatch;
use crate::peers::completion::{CallOutcome, CallSet};
use crate::peers::overview::InfoVersion;
use crate::peers::replies::Replies;
use crate::peers::reply_memory::REPLY_BYTES_HIGH;
use crate::replication::verdict::{judge_list, note_forgotten};
use crate::router::Router;
use crate::statistics::node_report;
use ringcached_cluster::{NodeInfo, RingState, RingVersion};
use ringcached_net::{OUTPUT_KEPT_BYTES_MAX, Output};
use ringcached_protocol::item::{
    Expiry, HashedKey, Key, RecacheState, ReplicatedBody, ReplicatedItem, Timestamp,
    VERSION_UNIX_MS_MAX, Version,
};
use ringcached_protocol::memcache::binary::{self, Head, InvalidRequest, Status};
use ringcached_protocol::memcache::text::Refusal;
use ringcached_protocol::memcache::{ItemRequest, Protocol};
use ringcached_ring::{KeyHash, NODES_MAX, NodeId};
use ringcached_store::{CopySource, MergeOutcome, PREFETCH_MAX, RECENT_READS_MAX};
use ringcached_sync::Locked;
use ringcached_transport::gossip::ClusterTime;
use ringcached_transport::peers::Link;
use ringcached_wire::{
    Ack, Announce, ApplyPhase, CompareDigests, CompareItems, Confirm, Execute, Executed, Inspect,
    Inspected, LeaseRequest, Message, NeverServed, PhaseApplied, RecentReads, Replicate, Reply,
    SYNC_ENTRIES_MAX, SyncAnswer, SyncDone,
};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use std::time::Duration;

/// Bytes of replies queued on a link above which replies longer than [`PEER_REPLY_BYTES_FREE`] are
/// postponed, and the other node requests them again. A link of ten gigabits sends this much in a
/// millisecond, and small replies wait behind it.
const PEER_REPLY_BYTES_HIGH: usize = 1 << 20;

/// Maximum bytes of a reply that is sent even if the link has [`PEER_REPLY_BYTES_HIGH`] queued.
const PEER_REPLY_BYTES_FREE: usize = 4 << 10;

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
    /// A spare buffer for the replies to the next call.
    spare_buffer: Vec<u8>,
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
    /// The sender was granted a primary lease of this length.
    LeaseRequest(Duration),
    /// The sender has not served since its process started.
    NeverServed(NeverServed),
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
    executed: Vec<ExecutedRequest>,
    /// The replies to all requests, one after the other.
    replies: Vec<u8>,
    sent: SentBatch,
}

/// The result of one request.
#[derive(Default)]
struct ExecutedRequest {
    /// The request was not executed, because the replies before it already fill the message.
    is_skipped: bool,
    /// The place of the reply in `Job::replies`.
    reply: Option<Range<usize>>,
    calls: CallSet,
}

impl Job {
    fn send_replies(&self) {
        // Most requests are reads, which have no copies to check.
        let is_refused = |request: &ExecutedRequest| {
            !request.calls.is_empty() && self.sent.completion.is_met(request.calls) == Some(false)
        };
        send_replies(&self.link, self.call, &self.executed, &self.replies, is_refused);
    }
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
            spare_buffer: Vec::new(),
        }
    }

    /// Handles a frame. The caller must close the link if the message is invalid.
    pub(crate) fn frame(
        &mut self,
        link: &Arc<Link>,
        frame: &[u8],
    ) -> Result<Option<ControlMessage>, InvalidMessage> {
        let _batch = Router::begin_batch(&self.router);
        let now = self.router.now();
        match Message::decode(frame).map_err(|_| InvalidMessage)? {
            Message::Executed(executed) => {
                let reserved = self.router.cluster().reserve(link, executed.call, frame.len());
                let replies = Arc::new(Replies::of(&executed, frame.len(), reserved));
                self.router.cluster().answered(
                    link,
                    executed.call,
                    CallOutcome::Replied(replies),
                    now,
                );
            }
            Message::Ack(ack) => {
                let outcome =
                    if ack.accepted { CallOutcome::Accepted } else { CallOutcome::Refused };
                self.router.cluster().answered(link, ack.call, outcome, now);
            }
            message @ (Message::CompareDigests(_)
            | Message::CompareItems(_)
            | Message::Confirm(_)) => {
                self.answer_sync(link, &message, now)?;
            }
            Message::SyncAnswer(SyncAnswer { call, bytes }) => {
                self.router.cluster().answered(
                    link,
                    call,
                    CallOutcome::Answered(bytes.into()),
                    now,
                );
            }
            Message::Execute(message) => self.execute(link, &message, now),
            Message::Replicate(message) => self.store_copies(link, &message, now),
            Message::Flush(flush) => {
                let is_valid = self.router.shared().apply_flush(Version(flush.floor));
                acknowledge(link, flush.call, is_valid);
            }
            Message::Clocks(clocks) => {
                let wall_clocks = &self.router.cluster().wall_clocks;
                wall_clocks.record(link.node(), clocks.wall_ms, self.router.wall_ms());
                self.router.shared().observe_time(clocks.version_ms.min(VERSION_UNIX_MS_MAX));
            }
            Message::RecentReads(RecentReads { hashes }) => {
                let hashes = words(hashes, RECENT_READS_MAX)?.into_iter().map(KeyHash);
                self.router.shared().store.mark_recently_read(&hashes.collect::<Vec<_>>(), now);
            }
            Message::PathProbe(probe) => acknowledge(link, probe.call, true),
            Message::Inspect(inspect) => self.inspect(link, &inspect, now),
            Message::Inspected(Inspected { call, report }) => {
                self.router.cluster().answered(
                    link,
                    call,
                    CallOutcome::Inspected(report.into()),
                    now,
                );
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
                Some(decode_sync_done(&done)?)
            }
            Message::ApplyPhase(ApplyPhase { call, rings }) => {
                let rings = ringcached_wire::decode_rings(rings).map_err(|_| InvalidMessage)?;
                let is_live = self.router.is_live(link.node());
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
            Message::LeaseRequest(LeaseRequest { call, term_ms }) => {
                let accepted = self.router.is_live(link.node());
                acknowledge(link, call, accepted);
                let term = Duration::from_millis(term_ms.into());
                accepted.then_some(ControlMessage::LeaseRequest(term))
            }
            Message::NeverServed(message) => Some(ControlMessage::NeverServed(message)),
            _ => None,
        })
    }

    /// Sends the replies whose copies were acknowledged.
    pub(crate) fn finish_jobs(&mut self) {
        let ready = std::mem::take(&mut *self.ready.jobs.locked());
        for number in ready {
            let Some(job) = self.jobs.remove(&number) else { continue };
            let waker = self.waker(number);
            if job.sent.completion.is_over(&waker) {
                self.jobs_bytes -= job.replies.len();
                self.note_wait(&job.sent);
                job.send_replies();
            } else {
                self.jobs.insert(number, job);
            }
        }
    }

    /// Remembers a long wait for a replica. The node that forwarded the request cannot see it, and
    /// its slow log would blame this one.
    fn note_wait(&self, sent: &SentBatch) {
        let shared = self.router.shared();
        let now = shared.now();
        let waited = now.since(sent.at);
        if shared.slow_log.is_slow(waited)
            && let Some(last) = sent.completion.last_ended()
            && let Some(call) = sent.calls.get(usize::from(last))
        {
            shared.delays.note_replica_wait(call.to, waited, now);
        }
    }

    fn recycle_buffer(&mut self, mut bytes: Vec<u8>) {
        bytes.clear();
        bytes.shrink_to(OUTPUT_KEPT_BYTES_MAX);
        self.spare_buffer = bytes;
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
        // The sender may not know yet that this node has restarted. After a network partition, old
        // requests may arrive that the other side has executed already. A node that returns from a
        // partition also sends copies, which are refused while this node considers it down.
        let in_minority = shared.cluster.leases.in_minority.load(Ordering::Relaxed);
        match message.executor {
            ringcached_wire::ExecuteAs::Primary if in_minority => self.router.is_live(link.node()),
            ringcached_wire::ExecuteAs::Primary => !self.router.is_unavailable(link.node()),
            _ => self.router.is_up_to_date(now),
        }
    }

    fn execute(&mut self, link: &Arc<Link>, message: &Execute<'_>, now: Timestamp) {
        let executor = Executor::new(Accounting::of_peers(&self.router), message.executor);
        let is_allowed = self.may_execute(link, message, now);
        let mut out = Output::default();
        *out.bytes() = std::mem::take(&mut self.spare_buffer);
        // The other node reads replies more slowly than it sends requests. Executing more would
        // only hold their replies in memory here.
        let waiting = link.bytes_waiting() + self.jobs_bytes;
        let is_behind = waiting >= PEER_REPLY_BYTES_HIGH;
        let mut is_full = false;
        let mut execute_one = |sent: &ringcached_wire::Request<'_>,
                               request: Option<&ItemRequest<'_>>| {
            let mut executed = ExecutedRequest::default();
            let from = out.bytes().len();
            if !is_allowed {
                return executed;
            }
            let value_bytes = || request.map_or(0, |request| executor.value_bytes(request));
            // All later requests are skipped as well, so that none overtakes another.
            is_full |= from > REPLY_BYTES_HIGH
                || is_behind && from + value_bytes() > PEER_REPLY_BYTES_FREE;
            executed.is_skipped = is_full;
            let result = match (request, message.executor) {
                _ if is_full => return executed,
                (Some(request), ringcached_wire::ExecuteAs::Primary) => executor
                    .execute_as_primary(request, &mut out)
                    .map(|calls| executed.calls = calls),
                (Some(request), _) => executor.read_copy(request, &mut out),
                (None, ringcached_wire::ExecuteAs::Primary) => {
                    refuse_unknown(sent, &mut out);
                    Ok(())
                }
                (None, _) => Err(NotPrimary),
            };
            out.flatten(from);
            executed.reply = result.ok().map(|()| from..out.bytes().len());
            executed
        };
        let mut executed = Vec::with_capacity(message.requests.len());
        let seed = self.router.seed();
        for sent in message.requests.chunks(PREFETCH_MAX) {
            let parsed: Vec<_> = sent.iter().map(|request| parse(request, seed)).collect();
            self.router.prefetch(parsed.iter().flatten().map(|request| request.hash));
            executed
                .extend(sent.iter().zip(&parsed).map(|(sent, it)| execute_one(sent, it.as_ref())));
        }
        let batch = std::mem::take(&mut *self.router.batch());
        let replies = out.take();
        if batch.is_empty() {
            send_replies(link, message.call, &executed, &replies, |_| false);
            return self.recycle_buffer(replies);
        }
        let link = Arc::clone(link);
        let sent = self.router.send(batch, now);
        let job = Job { link, call: message.call, executed, replies, sent };
        let number = self.next_job;
        if job.sent.completion.is_complete() || job.sent.completion.is_over(&self.waker(number)) {
            job.send_replies();
            return self.recycle_buffer(job.replies);
        }
        self.next_job += 1;
        self.jobs_bytes += job.replies.len();
        self.jobs.insert(number, job);
    }

    fn store_copies(&mut self, link: &Arc<Link>, message: &Replicate<'_>, now: Timestamp) {
        let mut accepted = self.router.accepts_copies_from(link.node());
        if accepted {
            if Version(message.floor) > self.router.shared().store.flush_floor(now) {
                self.router.shared().apply_flush(Version(message.floor));
            }
            let source = CopySource {
                current_until: Version(message.current_until),
                has_current_expiry: !self.router.is_syncing(link.node()),
            };
            let mut hashes = SmallVec::<[_; PREFETCH_MAX]>::new();
            let seed = self.router.seed();
            for items in message.items.chunks(PREFETCH_MAX) {
                hashes.clear();
                hashes.extend(items.iter().map(|item| KeyHash::new(seed, item.key)));
                self.router.shared().store.prefetch(&hashes);
                for (item, &hash) in items.iter().zip(&hashes) {
                    accepted &= self.store_copy(link.node(), hash, source, item, now);
                }
            }
        }
        acknowledge(link, message.call, accepted);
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
                (call, router.digests(slots).into_iter().flat_map(u64::to_le_bytes).collect())
            }
            Message::CompareItems(list) if router.accepts_copies_from(from) => {
                (list.call, judge_list(router, from, list, now).map_err(|_| InvalidMessage)?)
            }
            Message::Confirm(list) if router.accepts_copies_from(from) => {
                let is_settled =
                    note_forgotten(router, from, list, now).map_err(|_| InvalidMessage)?;
                (list.call, vec![is_settled.into()])
            }
            &(Message::CompareItems(CompareItems { call, .. })
            | Message::Confirm(Confirm { call, .. })) => {
                acknowledge(link, call, false);
                return Ok(());
            }
            _ => return Err(InvalidMessage),
        };
        respond(link, &Message::SyncAnswer(SyncAnswer { call, bytes: &bytes }));
        Ok(())
    }

    fn store_copy(
        &self,
        from: NodeId,
        hash: KeyHash,
        source: CopySource,
        item: &ringcached_wire::ReplicaItem<'_>,
        now: Timestamp,
    ) -> bool {
        let Ok(key) = Key::new(item.key) else { return false };
        let key = HashedKey { key, hash };
        match self.router.merge(key, &to_replicated_item(item, now), source, now) {
            Some(outcome) => matches!(outcome, MergeOutcome::Stored | MergeOutcome::Outdated),
            // An owner sends needless copies at the end of a ring change. Any other sender stands in
            // for owners that this node still takes for live, and counts on this copy.
            None => self.router.receives_writes(hash, from),
        }
    }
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

/// Decodes at most `max` words of eight bytes.
fn words(bytes: &[u8], max: usize) -> Result<Vec<u64>, InvalidMessage> {
    let (words, rest) = bytes.as_chunks();
    let is_valid = rest.is_empty() && words.len() <= max;
    is_valid
        .then(|| words.iter().map(|word| u64::from_le_bytes(*word)).collect())
        .ok_or(InvalidMessage)
}

/// Parses a forwarded request. Returns none unless it is complete, and for exactly one item.
#[inline]
fn parse<'a>(request: &ringcached_wire::Request<'a>, seed: u64) -> Option<ItemRequest<'a>> {
    let protocol = match request.protocol {
        ringcached_wire::ClientProtocol::Text => Protocol::Text,
        ringcached_wire::ClientProtocol::Binary => Protocol::Binary,
    };
    ItemRequest::parse(protocol, request.bytes, seed).filter(|request| request.body().is_some())
}

/// Answers a request that this node does not understand. A node of a later version may send one.
#[cold]
fn refuse_unknown(request: &ringcached_wire::Request<'_>, out: &mut Output) {
    let header = match (request.protocol, Head::find(request.bytes)) {
        (ringcached_wire::ClientProtocol::Text, _) => {
            return out.bytes().extend_from_slice(Refusal::Unknown.reply());
        }
        (_, Head::Complete(request)) => request.header,
        (_, Head::Invalid(InvalidRequest::Unknown(header) | InvalidRequest::Broken(header, _))) => {
            header
        }
        _ => return,
    };
    binary::reply::status(out.bytes(), &header, Status::Unknown);
}

/// Answers a call. A request `is_refused` if a live owner did not accept its write.
fn send_replies(
    link: &Link,
    call: u32,
    executed: &[ExecutedRequest],
    bytes: &[u8],
    is_refused: impl Fn(&ExecutedRequest) -> bool,
) {
    let replies = executed.iter().map(|executed| match executed.reply.clone() {
        None if executed.is_skipped => Reply::ReplyLimitReached,
        None => Reply::NotPrimary,
        Some(_) if is_refused(executed) => Reply::Unacknowledged,
        Some(reply) => Reply::Done(&bytes[reply]),
    });
    respond(link, &Message::Executed(Executed { call, replies: replies.collect() }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::Shared;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_wire::{ClientProtocol, ExecuteAs, FRAME_PREFIX_BYTES, Request};
    use std::sync::atomic::AtomicU64;

    fn only_primary() -> Arc<Shared> {
        let shared = node_of(&[NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        shared.cluster.tick(shared.now());
        shared
    }

    /// The replies to text requests that another node forwards in one call.
    fn replies(shared: &Arc<Shared>, requests: &[&str]) -> Vec<String> {
        let mut executor = PeerExecutor::new(Rc::new(Router::new(shared, 0)), || {});
        let link = Arc::new(Link::detached(NodeId(1), 1, 1 << 20, || {}));
        let requests = requests.iter().map(|request| request.as_bytes());
        let requests = requests.map(|bytes| Request { protocol: ClientProtocol::Text, bytes });
        let call = Execute {
            call: 1,
            deadline_ms: u64::MAX,
            executor: ExecuteAs::Primary,
            requests: requests.collect(),
        };
        let mut frame = Vec::new();
        Message::Execute(call).encode(&mut frame);
        assert!(executor.frame(&link, &frame[FRAME_PREFIX_BYTES..]).is_ok());
        let answer = link.take_outgoing();
        let Ok(Message::Executed(executed)) = Message::decode(&answer[FRAME_PREFIX_BYTES..]) else {
            panic!("the call is not answered");
        };
        let text = |reply: &Reply<'_>| match reply {
            Reply::Done(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("{other:?}"),
        };
        executed.replies.iter().map(text).collect()
    }

    #[test]
    fn only_complete_requests_for_one_item_are_executed() {
        let others = ["flush_all\r\n", "get k l\r\n", "set k 0 0 2\r\nb", "later k\r\n", ""];
        let requests = [&["set k 0 0 1\r\na\r\n"][..], &others, &["get k\r\n"]].concat();
        let expected = [&["STORED\r\n"][..], &["ERROR\r\n"; 5], &["VALUE k 0 1\r\na\r\nEND\r\n"]];
        assert_eq!(replies(&only_primary(), &requests), expected.concat());
    }

    #[test]
    fn a_value_that_is_too_large_here_deletes_the_old_one() {
        let large = format!("set k 0 0 {}\r\n{}\r\n", 1 << 20, "x".repeat(1 << 20));
        assert_eq!(
            replies(&only_primary(), &["set k 0 0 1\r\na\r\n", &large, "get k\r\n"]),
            ["STORED\r\n", "SERVER_ERROR object too large for cache\r\n", "END\r\n"]
        );
    }

    #[test]
    fn a_primary_among_too_few_nodes_only_reads() {
        let shared = only_primary();
        shared.cluster.lacks_write_quorum.store(true, Ordering::Relaxed);
        assert_eq!(
            replies(&shared, &["set k 0 0 1\r\na\r\n", "delete k noreply\r\n", "get k\r\n"]),
            ["SERVER_ERROR not enough live nodes for writes\r\n", "", "END\r\n"]
        );
        let sums = shared.sums_for_peers();
        assert_eq!((sums.writes_refused, sums.errors(), shared.sums().requests()), (2, 2, 0));
    }
}
