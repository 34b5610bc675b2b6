//! Serves the requests for items that arrive together. Each is executed at once if this node may do
//! that, and is otherwise deferred to the end of the batch, leaving a gap for its reply.

use super::client::ClientContext;
use super::gaps::{Awaited, render};
use super::waiting::WaitingBatch;
use crate::forward::depends_on_old_item;
use bytes::Bytes;
use ringcached_cluster::PlacedKey;
use ringcached_connections::{BUDGET_STEP_BYTES, Output, Pressure};
use ringcached_protocol::item::{
    Get, HashedKey, Meta, Op, Outcome, Request, Response, Timestamp, Wanted, WantedValue,
};
use ringcached_protocol::memcache::{ReplyFormat, ValueFormat};
use ringcached_replication::{
    Accounting, BATCH_BYTES_HIGH, CopyAccess, Dialect, ExecutedRequest, Executor, FlushOrder,
    MirrorLookup, NotExecuted, Primary, Worker,
};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{PREFETCH_MAX, SharedValue, StoredItem};
use ringcached_telemetry::SampledOp;
use ringcached_wire::{Role, WriteTag};
use std::ops::Range;

/// Bytes of replies after which a connection must send before it executes more. One write carries a
/// whole batch, and a client that does not read its replies takes little memory.
pub const OUTPUT_BYTES_HIGH: usize = 256 << 10;

/// The requests of one connection within one batch of its worker.
pub(super) struct RequestBatch<'a> {
    worker: &'a Worker,
    client: ClientContext<'a>,
    executor: Executor<'a>,
    accounting: Accounting<'a>,
    /// Whether a request may have to wait: for other nodes, for memory or for the disk.
    is_clustered: bool,
    pressure: Pressure,
    output_bytes_high: usize,
    /// None as long as every reply is final.
    unfinished: Option<Box<WaitingBatch>>,
}

impl<'a> RequestBatch<'a> {
    #[expect(clippy::inline_always, reason = "every batch passes through it")]
    #[inline(always)]
    pub(super) fn new(client: ClientContext<'a>, pressure: Pressure) -> Self {
        let accounting = client.accounting();
        let worker = client.worker();
        Self {
            worker,
            client,
            executor: Executor::new(worker),
            accounting,
            is_clustered: worker.is_clustered() || pressure == Pressure::Replies,
            pressure,
            output_bytes_high: if pressure == Pressure::Replies {
                BUDGET_STEP_BYTES
            } else {
                OUTPUT_BYTES_HIGH
            },
            unfinished: None,
        }
    }

    #[inline]
    pub(super) fn client(&self) -> ClientContext<'a> {
        self.client
    }

    /// Serves a request. A value that is `shared` is not copied.
    #[expect(clippy::inline_always, reason = "every request passes through it")]
    #[inline(always)]
    pub(super) fn serve(
        &mut self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        if self.is_clustered
            || self.execute(Role::Primary, request, None, format, shared, out).is_err()
        {
            self.serve_in_cluster(request, format, shared, out);
        }
    }

    /// Serves one key of a `get` or `gets`. Most requests are of this kind, so if this node is the
    /// primary, the reply is written straight from the item, without a `Response`.
    pub(super) fn serve_get(&mut self, key: HashedKey<'_>, format: ValueFormat, out: &mut Output) {
        if self.is_clustered {
            let placed = &self.worker.router().place(key.hash);
            let primary = self.worker.router().primary_for_read(placed);
            if primary != Primary::Me
                || self.has_deferred(key.hash)
                || self.pressure == Pressure::Replies
                || self.client.front().remotes.reads_through()
                || !self.worker.removals().is_empty()
            {
                let request = Request { key, op: Op::Get(Get::default()), wanted: Wanted::VALUE };
                return self.route(
                    &request,
                    placed,
                    primary,
                    &ReplyFormat::Value(format),
                    None,
                    out,
                );
            }
        }
        let value_len = self.executor.get(key, |item| {
            let Meta { flags, cas, .. } = item.meta();
            format.begin_hit(key.bytes(), flags, cas, item.value_len(), out.bytes());
            write_value(item, out);
            item.value_len()
        });
        let Ok(value_len) = value_len else { return self.defer_get(key, format, out) };
        if value_len.is_some() {
            format.end_hit(out.bytes());
        } else {
            format.end(out.bytes());
        }
        self.accounting.record_get(key, value_len);
    }

    /// Leaves a read to the end of the batch, when its value is loaded from flash.
    #[cold]
    fn defer_get(&mut self, key: HashedKey<'_>, format: ValueFormat, out: &mut Output) {
        self.is_clustered = true;
        let request = Request { key, op: Op::Get(Get::default()), wanted: Wanted::VALUE };
        self.defer(
            &request,
            &self.worker.router().place(key.hash),
            &ReplyFormat::Value(format),
            None,
            out,
        );
    }

    #[inline(never)]
    fn serve_in_cluster(
        &mut self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        self.is_clustered = true;
        let placed = &self.worker.router().place(request.key.hash);
        let primary = if request.never_writes() {
            self.worker.router().primary_for_read(placed)
        } else {
            self.worker.router().primary(placed)
        };
        self.route(request, placed, primary, format, shared, out);
    }

    /// Executes a request, answers it from a copy, or defers it.
    #[inline(never)]
    fn route(
        &mut self,
        request: &Request<'_>,
        placed: &PlacedKey,
        primary: Primary,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        if self.has_deferred(request.key.hash) {
            return self.defer(request, placed, format, shared, out);
        }
        if let Some(removal) = self.worker.removals().tag_of(request.key.hash) {
            return self.serve_after_removal(removal, request, placed, format, shared, out);
        }
        match primary {
            _ if self.may_lack_memory(request) => self.defer(request, placed, format, shared, out),
            Primary::Me
                if self.client.front().remotes.reads_through() && self.lacks_item(request) =>
            {
                self.defer(request, placed, format, shared, out);
            }
            Primary::Me if request.reads() || self.worker.write_refusal().is_none() => {
                match self.execute(Role::Primary, request, Some(placed), format, shared, out) {
                    Ok(()) => {}
                    Err(NotExecuted::TooLong(len)) => format.render_postponed(len, out.bytes()),
                    // It has to wait for the disk.
                    Err(_) => self.defer(request, placed, format, shared, out),
                }
            }
            // `me` shows what the primary knows of an item.
            Primary::Other(primary) if request.reads() && !request.wanted.footprint => {
                self.read_from_copy(request, placed, format, primary, out);
            }
            Primary::Other(primary) if is_plain_set(&request.op) => {
                self.defer(request, placed, format, shared, out);
                self.keep_mirror(request.key, placed, primary);
            }
            _ => self.defer(request, placed, format, shared, out),
        }
    }

    /// Serves a request for a key whose older value has yet to be removed. A read misses, and a write
    /// takes the removal along, so that it neither builds on that value nor is removed itself.
    #[cold]
    fn serve_after_removal(
        &mut self,
        removal: WriteTag,
        request: &Request<'_>,
        placed: &PlacedKey,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        if request.reads() {
            render(request, format, &Response::NOT_FOUND, None, out);
            return self.accounting.record(request, Dialect::of(format), &Response::NOT_FOUND);
        }
        self.defer_removal(request.key, removal, out);
        self.defer(request, placed, format, shared, out);
    }

    fn defer_removal(&mut self, key: HashedKey<'_>, removal: WriteTag, out: &mut Output) {
        let at = out.bytes().len();
        let unfinished = self.unfinished();
        unfinished.forwarding().requests_mut().push_follow_up(key, removal);
        unfinished.gaps().push(at..at, &ReplyFormat::Silent, Awaited::Response);
    }

    /// Serves a write that its client may also send through other nodes, and has therefore tagged.
    pub(super) fn serve_tagged(
        &mut self,
        request: &Request<'_>,
        tag: WriteTag,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        let key = request.key;
        // A removal of the same write would take the place of its retry.
        if let Some(removal) = self.worker.removals().tag_of(key.hash)
            && removal.id != tag.id
            && !self.has_deferred(key.hash)
        {
            self.defer_removal(key, removal, out);
        }
        self.is_clustered = true;
        self.defer(request, &self.worker.router().place(key.hash), format, shared, out);
        self.unfinished().forwarding().requests_mut().tag_last(tag);
    }

    /// Has none of the requests so far executed after this time.
    pub(super) fn end_by(&mut self, end: Timestamp) {
        if let Some(unfinished) = &mut self.unfinished {
            unfinished.forwarding().end_by(end);
        }
    }

    /// Whether there may be no memory for the reply to a request, or for its copies. A deferred
    /// request waits for that if need be, even if this node executes it.
    #[inline]
    fn may_lack_memory(&self, request: &Request<'_>) -> bool {
        self.pressure == Pressure::Replies && request.wanted.value != WantedValue::No
            || self.worker.copy_memory().is_backed_up() && !request.reads()
    }

    /// Whether a request finds nothing here, and might find something in the old fleet.
    #[inline(never)]
    fn lacks_item(&self, request: &Request<'_>) -> bool {
        let store = self.worker.store();
        depends_on_old_item(request) && store.peek(request.key, self.worker.now(), |_| ()).is_none()
    }

    /// Answers a read from this node's replica or mirror, if that is known to be current.
    fn read_from_copy(
        &mut self,
        request: &Request<'_>,
        placed: &PlacedKey,
        format: &ReplyFormat<'_>,
        primary: NodeId,
        out: &mut Output,
    ) {
        let worker = self.worker;
        let key = request.key;
        let has_read_lease = worker.router().has_read_lease(placed);
        if has_read_lease && worker.router().owns(placed) {
            match self.execute(Role::ReplicaRead, request, Some(placed), format, None, out) {
                Ok(()) => return worker.counters().reads_from_replica.add(1),
                Err(NotExecuted::TooLong(len)) => return format.render_postponed(len, out.bytes()),
                Err(_) => {}
            }
        }

        let now = worker.now();
        match worker.hot_mirrors().look_up(
            key,
            CopyAccess { primary, has_read_lease, now },
            worker.store(),
        ) {
            MirrorLookup::Current(mirror) => {
                let response = mirror.response(now);
                let value = response.has_value(request.wanted).then(|| mirror.value());
                if value.is_some() && request.wanted.is_exceeded_by(mirror.value().len()) {
                    return format.render_postponed(mirror.value().len(), out.bytes());
                }
                render(request, format, &response, value, out);
                self.accounting.record(request, Dialect::of(format), &response);
                worker.sample(key, || SampledOp::MirrorRead(mirror.value().len()));
                worker.counters().reads_from_mirror.add(1);
            }
            MirrorLookup::Fetch(fetch) if request.wanted.value == WantedValue::Yes => {
                self.defer(request, placed, format, None, out);
                self.unfinished().forwarding().requests_mut().mirror_last(fetch);
            }
            MirrorLookup::Fetch(_) | MirrorLookup::NotMirrored => {
                self.defer(request, placed, format, None, out);
            }
        }
    }

    /// Has the write that was deferred last replace this node's mirror of its key, if there is one.
    fn keep_mirror(&mut self, key: HashedKey<'_>, placed: &PlacedKey, primary: NodeId) {
        let worker = self.worker;
        let access = || CopyAccess {
            primary,
            has_read_lease: worker.router().has_read_lease(placed),
            now: worker.now(),
        };
        if let Some(fetch) = worker.mirrors().begin_write(key, access) {
            self.unfinished().forwarding().requests_mut().mirror_last(fetch);
        }
    }

    /// Leaves a request to the end of the batch, and a gap for its reply.
    fn defer(
        &mut self,
        request: &Request<'_>,
        placed: &PlacedKey,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        let at = out.bytes().len();
        let unfinished = self.unfinished();
        // A batch has either a single request, or many. Growing step by step would be slow.
        if unfinished.requests().len() == 1 {
            unfinished.forwarding().requests_mut().reserve(PREFETCH_MAX, request.key.bytes().len());
            unfinished.gaps().reserve(PREFETCH_MAX);
        }
        let requests = unfinished.forwarding().requests_mut();
        requests.push(request, shared);
        requests.place_last(*placed);
        unfinished.gaps().push(at..at, format, Awaited::Response);
    }

    /// Whether a request for this key has been deferred, so that later ones have to follow it.
    fn has_deferred(&self, hash: KeyHash) -> bool {
        self.unfinished.as_ref().is_some_and(|unfinished| unfinished.requests().has_key(hash))
    }

    /// Executes a request here, counts it and writes its reply, which then waits for any copies.
    fn execute(
        &mut self,
        role: Role,
        request: &Request<'_>,
        placed: Option<&PlacedKey>,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) -> Result<(), NotExecuted> {
        let from = out.bytes().len();
        let executed = self.executor.execute(role, request, placed, shared, |response, item| {
            format.render_with_value(request, response, out, |out| write_value(item, out));
        });
        let ExecutedRequest { response, waits } = executed.as_ref().map_err(|&reason| reason)?;
        if !response.has_value(request.wanted) {
            format.render(request, response, out.bytes());
        }
        self.accounting.record(request, Dialect::of(format), response);
        if !waits.is_empty() {
            let reply = from..out.bytes().len();
            let write = self.executor.last_write();
            let unfinished = self.unfinished();
            unfinished.forwarding().own_writes_mut().push(request, write, *waits);
            unfinished.gaps().push(reply, format, Awaited::Copies);
        } else if response.outcome == Outcome::NoRoom && self.executor.has_left_old_item() {
            self.worker.remove_later(request.key, self.worker.now());
        }
        Ok(())
    }

    /// Holds back the `reply` to a flush until the other nodes have flushed too. The batch must have
    /// nothing else to wait for, and has to end here.
    pub(super) fn await_flush(
        &mut self,
        order: FlushOrder,
        format: &ReplyFormat<'_>,
        reply: Range<usize>,
    ) {
        let flushes = &self.client.front().flushes;
        let unfinished = self.unfinished();
        unfinished.forwarding().flush(flushes, order);
        unfinished.gaps().push(reply, format, Awaited::Flush);
    }

    /// Refuses all writes, even on a node that is alone.
    #[cold]
    pub(super) fn refuse_writes(&mut self) {
        self.worker.mark_requests_old();
        self.is_clustered = true;
    }

    /// Records that the batch has waited behind one that ran into its deadline.
    pub(super) fn mark_overdue(&mut self) {
        if let Some(unfinished) = &mut self.unfinished {
            unfinished.forwarding().requests_mut().mark_overdue();
        }
    }

    /// Whether the batch has requests or copies to send.
    pub(super) fn has_work_for_others(&self) -> bool {
        self.unfinished.is_some() || self.executor.has_copies()
    }

    /// Whether the batch has to end, because it holds enough replies or messages.
    #[inline]
    pub(super) fn is_full(&self, out: &Output) -> bool {
        out.len() >= self.output_bytes_high || self.is_clustered && self.has_enough_to_send()
    }

    fn has_enough_to_send(&self) -> bool {
        self.executor.is_full()
            || self.unfinished.as_ref().is_some_and(|unfinished| {
                let requests = unfinished.requests();
                let bytes = requests.bytes() + self.executor.copied_bytes();
                if self.pressure == Pressure::None {
                    requests.is_full() || bytes >= BATCH_BYTES_HIGH
                } else {
                    requests.len() >= PREFETCH_MAX || bytes >= BUDGET_STEP_BYTES
                }
            })
    }

    /// Sends what the batch has for other nodes, and returns the batch if any of its replies has to wait.
    #[inline]
    pub(super) fn end(self) -> Option<Box<WaitingBatch>> {
        if !self.is_clustered {
            return None;
        }
        let copies = self.executor.finish();
        let mut waiting = self.unfinished?;
        waiting.forwarding().start(&self.client.front().remotes, copies);
        Some(waiting)
    }

    #[inline]
    fn unfinished(&mut self) -> &mut WaitingBatch {
        self.unfinished.get_or_insert_with(|| WaitingBatch::new(self.client.worker()))
    }
}

fn is_plain_set(op: &Op<'_>) -> bool {
    matches!(op, Op::Store(write) if write.is_unconditional())
}

/// Adds the value of an item to the replies. A large one is not copied.
#[expect(clippy::inline_always, reason = "every hit passes through it")]
#[inline(always)]
fn write_value(item: &StoredItem<'_>, out: &mut Output) {
    match item.large_value() {
        Some(value) => out.large_value(Bytes::from_owner(value)),
        None => item.append_value(out.bytes()),
    }
}
