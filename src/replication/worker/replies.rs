//! Executes the requests of one call. They were routed earlier, by another node or before their
//! batch had to wait, so this node's right to execute them is checked again.

use crate::authority::Primary;
use crate::copies::wait::{SentCopies, WaitSet, WriteConfirmation};
use crate::receipts::ReceiptDecision;
use crate::worker::Worker;
use crate::worker::executor::{ExecutedRequest, Executor, NotExecuted};
use crate::worker::flash_wait::FlashWait;
use ringcached_calls::{Peers, Replies};
use ringcached_cluster::PlacedKey;
use ringcached_namespace::Copies;
use ringcached_protocol::item::{
    Failure, ItemInfo, Op, Outcome, Request, Response, Ttl, Version, Wanted, WantedValue,
};
use ringcached_ring::NodeId;
use ringcached_store::{
    FlashLoad, FlashReadError, INLINE_VALUE_BYTES_MAX, SharedValue, Store, StoredItem,
};
use ringcached_wire::{MirrorGrant, MirrorRequest, Reply, Role, WriteAttempt, WriteTag};
use smallvec::SmallVec;
use std::task::Waker;

/// Executes requests one after the other, and collects their replies. Every write of a cluster passes through it,
/// whether a client, a proxy or another node has sent it.
pub struct ReplyBuilder<'a> {
    worker: &'a Worker,
    executor: Executor<'a>,
    role: Role,
    /// The bytes that the caller has reserved for the values in the replies.
    budget_bytes: usize,
    /// This node's own limit on the bytes of the values in the replies. It is at most `budget_bytes`.
    value_bytes_max: usize,
    replies: Replies,
    awaited: SmallVec<AwaitedCopies, 1>,
}

/// A reply that is held until the copies of its write are acknowledged. `position` is its index in the replies.
#[derive(Clone, Copy, Debug)]
struct AwaitedCopies {
    position: usize,
    waits: WaitSet,
    /// Whether the request has a tag, and so can be sent again.
    may_retry: bool,
    /// Whether it is enough for an owner to drop the older value.
    only_deletes: bool,
}

impl<'a> ReplyBuilder<'a> {
    /// Begins a call in the worker's current batch. Requests are postponed if their values would
    /// take the replies beyond `budget_bytes`.
    ///
    /// Requests whose values are on flash are postponed too, unless the values have been `loaded`.
    pub fn new(
        worker: &'a Worker,
        role: Role,
        budget_bytes: usize,
        loaded: Option<&'a FlashWait>,
    ) -> Self {
        let replies = Replies::default();
        let mut executor = Executor::new(worker);
        executor.set_loaded(loaded);
        Self {
            worker,
            executor,
            role,
            budget_bytes,
            value_bytes_max: budget_bytes,
            replies,
            awaited: SmallVec::new(),
        }
    }

    /// Builds the replies that refuse a whole call. `requests` is the number of requests in the call.
    #[must_use]
    pub fn refuse(requests: usize) -> PendingReplies {
        let mut replies = Replies::default();
        (0..requests).for_each(|_| replies.push(Reply::Refused));
        PendingReplies { replies, awaited: SmallVec::new(), copies: None }
    }

    /// Postpones values beyond this many bytes, even if the caller's budget is larger.
    pub(crate) fn limit_values(&mut self, bytes_max: usize) {
        self.value_bytes_max = self.budget_bytes.min(bytes_max);
    }

    /// Executes the next request, and returns its reply without the value.
    pub fn execute(
        &mut self,
        request: &Request<'_>,
        tag: Option<WriteTag>,
        shared: Option<&SharedValue>,
    ) -> Reply<()> {
        let placed = &self.worker.router.place(request.key.hash);
        let reply = self
            .try_fast_read(request, placed)
            .or_else(|| self.reply_if_blocked(request, placed, Version::ZERO))
            .unwrap_or_else(|| self.run(request, tag, placed, shared));
        self.push_reply(request, reply)
    }

    /// Executes the next request, whose item the caller is going to mirror.
    pub(crate) fn execute_for_mirror(
        &mut self,
        request: &Request<'_>,
        tag: Option<WriteTag>,
        caller: NodeId,
        mirror: MirrorRequest,
    ) -> Reply<()> {
        let placed = &self.worker.router.place(request.key.hash);
        let blocked = self.reply_if_blocked(request, placed, Version(mirror.version));
        let reply = blocked.unwrap_or_else(|| {
            if request.is_read_only() {
                self.read_for_mirror(request, placed, caller, mirror)
            } else {
                self.write_for_mirror(request, tag, placed, caller)
            }
        });
        self.push_reply(request, reply)
    }

    /// Appends `reply` to the replies, unless it has a value, in which case it was appended while the item was
    /// locked.
    fn push_reply(&mut self, request: &Request<'_>, reply: Reply<()>) -> Reply<()> {
        if !matches!(reply, Reply::Done(_, Some(())) | Reply::ForMirror(_, Some(()), _)) {
            self.replies.push(reply);
        }
        if let Some(load) = self.executor.load_of(request.key) {
            self.record_load_use(request, reply, load);
        }
        reply
    }

    /// Tells the store that a value loaded from flash has been used, so that it can move the item back into memory.
    #[inline(never)]
    fn record_load_use(&self, request: &Request<'_>, reply: Reply<()>, load: &FlashLoad) {
        let Some(flash) = self.worker.store().flash() else { return };
        let has_value = matches!(reply, Reply::Done(_, Some(())) | Reply::ForMirror(..));
        if load.was_supplied_after_disk_error() {
            flash.promote(load, self.worker.now());
        } else if has_value
            && request.is_read_only()
            && request.op.is_read()
            && self.role != Role::ValueSource
        {
            flash.count_read(load, self.worker.now());
        }
    }

    /// The reply to a request that the executor has declined.
    #[cold]
    fn not_executed_reply(&self, request: &Request<'_>, reason: NotExecuted) -> Reply<()> {
        match reason {
            NotExecuted::NotPrimary => Reply::Refused,
            NotExecuted::NeedsFlashWait => {
                Reply::Postponed { value_len: self.value_len(request, Version::ZERO) }
            }
            NotExecuted::TooLong(value_len) => Reply::Postponed { value_len },
            NotExecuted::AwaitsOwner => Reply::Failed(Failure::Unreachable),
            NotExecuted::Unreadable(error) => match self.role {
                Role::ValueSource if error == FlashReadError::Failed => Reply::Unreadable,
                Role::ReplicaRead => Reply::Refused,
                // The other owners couldn't supply the value either, so the read is a miss.
                _ => Reply::Done(Response::NOT_FOUND, None),
            },
        }
    }

    /// Reserves memory for this many more replies, assuming that they resemble those so far.
    pub fn reserve(&mut self, requests: usize) {
        self.replies.reserve(requests);
    }

    /// Sends the copies of the executed writes, and returns the replies that wait for their acknowledgements.
    pub fn finish(self) -> PendingReplies {
        PendingReplies {
            replies: self.replies,
            awaited: self.awaited,
            copies: self.executor.finish(),
        }
    }

    /// The fast path for a plain read on the primary: one lookup both checks that the value fits and returns it.
    #[inline]
    fn try_fast_read(&mut self, request: &Request<'_>, placed: &PlacedKey) -> Option<Reply<()>> {
        let is_usual = request.is_read_only() && self.role == Role::Primary;
        if !is_usual || !self.may_execute(request, placed) {
            return None;
        }
        let budget_bytes = self.value_bytes_max.saturating_sub(self.replies.value_bytes());
        let response =
            self.executor.try_read_within_budget(request, budget_bytes, |&response, item| {
                self.replies.push_with_value(Reply::Done(response, Some(())), item);
            })?;
        Some(Reply::Done(response, response.has_value(request.wanted).then_some(())))
    }

    /// Returns a reply if the request cannot be executed now. `known_version` is the version whose value the caller
    /// already has.
    fn reply_if_blocked(
        &self,
        request: &Request<'_>,
        placed: &PlacedKey,
        known_version: Version,
    ) -> Option<Reply<()>> {
        if !request.is_read_only()
            && let Some(failure) = self.worker.write_refusal()
        {
            return Some(Reply::Failed(failure));
        }
        if !self.may_execute(request, placed) {
            return Some(Reply::Refused);
        }
        let value_len = self.value_len(request, known_version);
        if let Some(copy_len) = self.excess_copy_len(request) {
            return Some(Reply::Postponed { value_len: value_len.max(copy_len) });
        }
        let has_capacity =
            self.replies.value_bytes() + value_len <= self.value_bytes_max || value_len == 0;
        let may_copy = request.never_writes() || !self.executor.is_full();
        (!has_capacity || !may_copy).then_some(Reply::Postponed { value_len })
    }

    /// The length of the value that a write would send to the replicas, if the backlog of copies doesn't admit it.
    #[inline]
    fn excess_copy_len(&self, request: &Request<'_>) -> Option<usize> {
        let memory = self.worker.copy_memory();
        if !memory.is_backed_up() || request.is_read_only() {
            return None;
        }
        let old = request.op.builds_on_old_value().then(|| self.executor.peek(request.key));
        let copy_len = request.op.value().len() + old.flatten().map_or(0, |(_, len)| len);
        (!memory.admits(copy_len, self.budget_bytes)).then_some(copy_len)
    }

    fn may_execute(&self, request: &Request<'_>, placed: &PlacedKey) -> bool {
        let router = &self.worker.router;
        match self.role {
            Role::Primary if request.never_writes() => {
                router.primary_for_read(placed) == Primary::Me
            }
            Role::Primary => router.primary(placed) == Primary::Me,
            Role::ReplicaRead => {
                request.is_read_only() && router.owns(placed) && router.has_read_lease(placed)
            }
            Role::HedgedRead => {
                request.is_read_only()
                    && router.may_read_copy(placed)
                    && !self.is_unreliable_miss(request)
            }
            Role::ValueSource => request.is_read_only(),
        }
    }

    /// Whether a miss here proves nothing, because this owner isn't meant to have a copy, or may just have dropped it.
    fn is_unreliable_miss(&self, request: &Request<'_>) -> bool {
        (self.copies_of_key(request) == Copies::One
            || self.worker.trust.withholds_misses(self.worker.now()))
            && self.executor.peek(request.key).is_none()
    }

    fn copies_of_key(&self, request: &Request<'_>) -> Copies {
        self.worker.namespaces.table(|table| table.policy(table.of_key(request.key.bytes())).copies)
    }

    /// The length of the value that the reply would have at the moment.
    fn value_len(&self, request: &Request<'_>, known_version: Version) -> usize {
        let wanted = request.wanted.value;
        if wanted == WantedValue::No {
            return 0;
        }
        let item = self.executor.peek(request.key);
        item.filter(|(meta, _)| wanted.applies_to_cas(meta.cas) && meta.version != known_version)
            .map_or(0, |(_, len)| len)
    }

    fn run(
        &mut self,
        request: &Request<'_>,
        tag: Option<WriteTag>,
        placed: &PlacedKey,
        shared: Option<&SharedValue>,
    ) -> Reply<()> {
        let store = self.worker.store();
        let position = self.replies.len();
        let value = request.op.value();
        // Check the size again, because the forwarding node may allow larger items than this node.
        if Store::item_bytes(request.key.key, value.len()) > store.item_bytes_max() {
            self.executor.begin_tagged(tag);
            let waits = self.executor.delete_if_outdated(request, Some(placed));
            self.executor.end_tagged();
            self.await_copies(position, request, None, waits);
            return Reply::Failed(Failure::TooLarge);
        }
        if tag.is_some_and(|tag| self.may_concern_hidden_item(request, tag.attempt)) {
            return Reply::Refused;
        }
        // Copy a large value into a shared buffer first, because the store would otherwise copy it while holding a
        // lock.
        if value.len() > INLINE_VALUE_BYTES_MAX && shared.is_none() {
            let mut buffer = store.value_buffer(value.len());
            buffer.copy_from_slice(value);
            let shared = store.share_value(buffer);
            let op = request.op.with_value(shared.as_ref());
            return self.run(&Request { op, ..*request }, tag, placed, Some(&shared));
        }
        let replies = &mut self.replies;
        let take_value = |&response: &Response, item: &StoredItem<'_>| {
            replies.push_with_value(Reply::Done(response, Some(())), item);
        };
        self.executor.begin_tagged(tag);
        let executed = self.executor.execute(self.role, request, Some(placed), shared, take_value);
        let decision = self.executor.end_tagged();
        let ExecutedRequest { mut response, waits } = match executed {
            Ok(executed) => executed,
            Err(reason) => return self.not_executed_reply(request, reason),
        };
        match decision {
            ReceiptDecision::Execute | ReceiptDecision::KeepItem => {}
            ReceiptDecision::Replay(_, version) => {
                restore_written_cas(&mut response, request, version);
            }
            ReceiptDecision::FailAsUnknown => return Reply::Failed(Failure::Unacknowledged),
            // Only the proxy can resend the write with a new send time, so the refusal goes back to it.
            ReceiptDecision::Refuse
                if matches!(tag, Some(WriteTag { attempt: WriteAttempt::Relayed { .. }, .. })) =>
            {
                return Reply::Failed(Failure::MaybeRetried);
            }
            ReceiptDecision::Refuse => return Reply::Refused,
        }
        if response.outcome == Outcome::NoSpace && self.executor.has_left_old_item() {
            return Reply::Failed(Failure::NoMemory);
        }
        self.await_copies(position, request, tag, waits);
        Reply::Done(response, response.has_value(request.wanted).then_some(()))
    }

    /// Whether a cleanup has to wait until a quarantined item is restored or dropped. Otherwise it would treat the key
    /// as missing, and its tombstone would replace an item that it must keep.
    #[inline]
    fn may_concern_hidden_item(&self, request: &Request<'_>, attempt: WriteAttempt) -> bool {
        let created = || self.worker.store().replica().hidden_item_created_at(request.key.hash);
        match attempt {
            WriteAttempt::Removal { created_before_ms } => {
                created().is_some_and(|created| created.unix_ms() >= created_before_ms)
            }
            WriteAttempt::Undo { .. } => created().is_some(),
            _ => false,
        }
    }

    fn await_copies(
        &mut self,
        position: usize,
        request: &Request<'_>,
        tag: Option<WriteTag>,
        waits: WaitSet,
    ) {
        if !waits.is_empty() {
            let only_deletes = matches!(request.op, Op::Delete(_));
            let may_retry = tag.is_some();
            self.awaited.push(AwaitedCopies { position, waits, may_retry, only_deletes });
        }
    }

    fn write_for_mirror(
        &mut self,
        request: &Request<'_>,
        tag: Option<WriteTag>,
        placed: &PlacedKey,
        caller: NodeId,
    ) -> Reply<()> {
        // The caller must be registered as a mirror holder before the next write of the key can begin.
        let grant = self.worker.replicator.add_holder(request.key.hash, caller, self.worker.now());
        let wanted = Wanted { metadata: true, ..request.wanted };
        self.executor.begin_mirrored_write(caller);
        let reply = self.run(&Request { wanted, ..*request }, tag, placed, None);
        let version = self.executor.end_mirrored_write().0;
        match reply {
            Reply::Done(response, None) if response.outcome == Outcome::Stored => {
                Reply::ForMirror(response, None, MirrorGrant { version, ..grant })
            }
            reply => reply,
        }
    }

    fn read_for_mirror(
        &mut self,
        request: &Request<'_>,
        placed: &PlacedKey,
        caller: NodeId,
        mirror: MirrorRequest,
    ) -> Reply<()> {
        let replicator = &self.worker.replicator;
        // Register the caller as a mirror holder before the item is read, so that it misses no invalidation.
        let grant = if mirror.wants_invalidations && self.role == Role::Primary {
            replicator.add_holder(request.key.hash, caller, self.worker.now())
        } else {
            MirrorGrant::default()
        };
        let exporter = self.worker.exporter();
        let slot = self.worker.store().replica().slot(request.key.hash);
        let mut hit = None;
        let position = self.replies.len();
        let executed =
            self.executor.execute(self.role, request, Some(placed), None, |&response, item| {
                // If this node is a bridge and the slot is contested, it may later drop the item without sending
                // invalidations. So the caller is promised none, and has to revalidate its mirror on every read.
                let may_keep = exporter.export(slot, item).unless_withheld().is_some();
                let grant = if may_keep { grant } else { MirrorGrant::default() };
                let grant = MirrorGrant { version: item.meta().version.0, ..grant };
                let has_changed = grant.version != mirror.version;
                let reply = Reply::ForMirror(response, has_changed.then_some(()), grant);
                if has_changed {
                    self.replies.push_with_value(reply, item);
                }
                hit = Some(reply);
            });
        let ExecutedRequest { response, waits } = match executed {
            Ok(executed) => executed,
            Err(reason) => return self.not_executed_reply(request, reason),
        };
        self.await_copies(position, request, None, waits);
        hit.unwrap_or(Reply::Done(response, None))
    }
}

/// Sets the CAS token in the response to a retry to that of the item which the original write stored as `version`.
/// The item may have changed since, or be gone.
#[cold]
fn restore_written_cas(response: &mut Response, request: &Request<'_>, version: Version) {
    let chosen_cas = match (&request.op, response.outcome) {
        _ if !request.wanted.metadata => return,
        (Op::Store(write), Outcome::Stored) => write.cas,
        (Op::Arithmetic(count), Outcome::Counted { .. }) => count.cas,
        _ => return,
    };
    let gone = ItemInfo {
        flags: 0,
        cas: 0,
        ttl: Ttl::Seconds(0),
        idle_s: 0,
        was_fetched: false,
        is_stale: false,
        value_len: request.op.value().len(),
        footprint: 0,
    };
    response.item.get_or_insert(gone).cas = chosen_cas.unwrap_or(version.0);
}

/// The replies to a call, which must not go out until the other owners have its writes.
#[derive(Debug)]
pub struct PendingReplies {
    replies: Replies,
    awaited: SmallVec<AwaitedCopies, 1>,
    copies: Option<SentCopies>,
}

impl PendingReplies {
    /// The copies in flight, if the call has written anything.
    pub(crate) fn copies(&self) -> Option<&SentCopies> {
        self.copies.as_ref()
    }

    /// A node that has yet to acknowledge its copies, or else the one that was awaited longest.
    #[inline]
    pub fn slowest_replica(&self) -> Option<NodeId> {
        self.copies.as_ref()?.slowest_receiver()
    }

    /// The bytes of the values in the replies.
    pub fn value_bytes(&self) -> usize {
        self.replies.value_bytes()
    }

    /// Whether all copies have been acknowledged or have failed. If not, `waker` is woken when they have.
    pub fn is_finished(&self, waker: &Waker) -> bool {
        self.copies.as_ref().is_none_or(|copies| copies.is_finished(waker))
    }

    /// The final replies. A write is only done once all live owners have acknowledged it.
    pub fn into_replies(mut self, peers: &Peers) -> Replies {
        let Some(copies) = &self.copies else { return self.replies };
        for AwaitedCopies { position, waits, may_retry, only_deletes } in self.awaited {
            let reply = match copies.confirmation(waits, peers) {
                confirmation if confirmation.allows_ack(only_deletes) => continue,
                WriteConfirmation::Missing if may_retry => Reply::Unconfirmed,
                _ => Reply::Failed(Failure::Unacknowledged),
            };
            self.replies.replace(position, reply);
        }
        self.replies.set_left_out(copies.skipped_owners());
        self.replies
    }
}
