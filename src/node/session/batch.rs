//! Serves the requests for items that arrive together. Each is executed at once if this node may do
//! that, and is otherwise deferred to the end of the batch, leaving a gap for its reply.

use super::client::ClientContext;
use super::gaps::{Awaited, Gaps, render};
use crate::authority::Primary;
use crate::command::accounting::{Accounting, Dialect};
use crate::command::{Executor, NotPrimary};
use crate::flushes::FlushOrder;
use crate::forward::{DeferredRequests, Forwarding, depends_on_old_item};
use crate::mirrors::{CopyAccess, MirrorLookup};
use crate::observe::hot_keys::SampledOp;
use crate::peers::copies::BATCH_BYTES_HIGH;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_connections::Output;
use ringcached_protocol::item::{Get, HashedKey, Meta, Op, Request, Wanted, WantedValue};
use ringcached_protocol::memcache::{ReplyFormat, ValueFormat};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{PREFETCH_MAX, SharedValue};
use ringcached_wire::Role;
use std::ops::Range;
use std::rc::Rc;

/// Bytes of replies after which a connection must send before it executes more. One write carries a
/// whole batch, and a client that does not read its replies takes little memory.
pub(crate) const OUTPUT_BYTES_HIGH: usize = 256 << 10;

/// The requests of one connection within one batch of its router.
pub(super) struct RequestBatch<'a> {
    router: &'a Rc<Router>,
    client: ClientContext<'a>,
    accounting: Accounting<'a>,
    is_clustered: bool,
    /// None as long as every reply is final.
    unfinished: Option<Box<PendingWork>>,
}

struct PendingWork {
    requests: DeferredRequests,
    gaps: Gaps,
    flush: Option<FlushOrder>,
}

impl<'a> RequestBatch<'a> {
    #[inline]
    pub(super) fn new(router: &'a Rc<Router>, client: ClientContext<'a>) -> Self {
        let accounting = client.accounting();
        Self { router, client, accounting, is_clustered: router.is_clustered(), unfinished: None }
    }

    #[inline]
    pub(super) fn client(&self) -> ClientContext<'a> {
        self.client
    }

    /// Serves a request. A value that is `shared` is not copied.
    #[inline]
    pub(super) fn serve(
        &mut self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        if self.is_clustered {
            return self.serve_in_cluster(request, format, shared, out);
        }
        let executed = self.execute(Role::Primary, request, format, shared, out);
        debug_assert!(executed.is_ok(), "the primary executes every request");
    }

    /// Serves one key of a `get` or `gets`. Most requests are of this kind, so if this node is the
    /// primary, the reply is written straight from the item, without a `Response`.
    pub(super) fn serve_get(&mut self, key: HashedKey<'_>, format: ValueFormat, out: &mut Output) {
        if self.is_clustered
            && (self.has_deferred(key.hash)
                || self.router.shared().remotes.reads_through()
                || self.router.primary_for_read(key.hash) != Primary::Me)
        {
            let request = Request { key, op: Op::Get(Get::default()), wanted: Wanted::VALUE };
            return self.serve_in_cluster(&request, &ReplyFormat::Value(format), None, out);
        }
        let value_len = Executor::new(self.router, Role::Primary).get(key, |item| {
            let Meta { flags, cas, .. } = item.meta();
            format.begin_hit(key.bytes(), flags, cas, item.value_len(), out.bytes());
            out.value(item);
            item.value_len()
        });
        if value_len.is_some() {
            format.end_hit(out.bytes());
        } else {
            format.end(out.bytes());
        }
        self.accounting.record_get(key, value_len);
    }

    #[inline(never)]
    fn serve_in_cluster(
        &mut self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        let router = self.router;
        let hash = request.key.hash;
        if self.has_deferred(hash) {
            return self.defer(request, format, shared, out);
        }
        let primary = if request.never_writes() {
            router.primary_for_read(hash)
        } else {
            router.primary(hash)
        };
        match primary {
            Primary::Me if router.shared().remotes.reads_through() && self.lacks_item(request) => {
                self.defer(request, format, shared, out);
            }
            Primary::Me if request.reads() || router.write_refusal().is_none() => {
                let from = out.bytes().len();
                let executed = self.execute(Role::Primary, request, format, shared, out);
                debug_assert!(executed.is_ok(), "the primary executes every request");
                let copies = router.copies().end_request();
                if !copies.is_empty() {
                    let reply = from..out.bytes().len();
                    self.unfinished().gaps.push(reply, format, Awaited::Copies(copies));
                }
            }
            // `me` shows what the primary knows of an item.
            Primary::Other(primary) if request.reads() && !request.wanted.footprint => {
                self.read_from_copy(request, format, primary, out);
            }
            _ => self.defer(request, format, shared, out),
        }
    }

    /// Whether a request finds nothing here, and might find something in the old fleet.
    #[inline(never)]
    fn lacks_item(&self, request: &Request<'_>) -> bool {
        let store = &self.router.shared().store;
        depends_on_old_item(request) && store.peek(request.key, self.router.now(), |_| ()).is_none()
    }

    /// Answers a read from this node's replica or mirror, if that is known to be current.
    fn read_from_copy(
        &mut self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        primary: NodeId,
        out: &mut Output,
    ) {
        let router = self.router;
        let key = request.key;
        let has_read_lease = router.has_read_lease(key.hash);
        if has_read_lease
            && router.authority(|it| it.owns(key.hash))
            && self.execute(Role::ReplicaRead, request, format, None, out).is_ok()
        {
            return router.counters().reads_from_replica.add(1);
        }
        let Shared { mirrors, store, .. } = router.shared();
        let now = router.now();
        match mirrors.look_up(key, CopyAccess { primary, has_read_lease, now }, store) {
            MirrorLookup::Current(mirror) => {
                let response = mirror.response(now);
                let value = response.has_value(request.wanted).then(|| mirror.value());
                render(request, format, &response, value, out);
                self.accounting.record(request, Dialect::of(format), &response);
                router.sample(key, || SampledOp::MirrorRead(mirror.value().len()));
                router.counters().reads_from_mirror.add(1);
            }
            MirrorLookup::Fetch(fetch) if request.wanted.value == WantedValue::Yes => {
                self.defer(request, format, None, out);
                self.unfinished().requests.mirror_last(fetch);
            }
            MirrorLookup::Fetch(_) | MirrorLookup::NotMirrored => {
                self.defer(request, format, None, out);
            }
        }
    }

    /// Leaves a request to the end of the batch, and a gap for its reply.
    fn defer(
        &mut self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) {
        let at = out.bytes().len();
        let unfinished = self.unfinished();
        // A batch has either a single request, or many. Growing step by step would be slow.
        if unfinished.requests.len() == 2 {
            unfinished.requests.reserve(PREFETCH_MAX, request.key.bytes().len());
            unfinished.gaps.reserve(PREFETCH_MAX);
        }
        unfinished.requests.push(request, shared);
        unfinished.gaps.push(at..at, format, Awaited::Response);
    }

    /// Whether a request for this key has been deferred, so that later ones have to follow it.
    fn has_deferred(&self, hash: KeyHash) -> bool {
        self.unfinished.as_ref().is_some_and(|unfinished| unfinished.requests.has_key(hash))
    }

    /// Executes a request here, counts it and writes its reply.
    fn execute(
        &self,
        role: Role,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<&SharedValue>,
        out: &mut Output,
    ) -> Result<(), NotPrimary> {
        let mut tracked;
        let format = match format {
            ReplyFormat::Meta(meta)
                if meta.asks_for_tracking()
                    && role == Role::Primary
                    && matches!(request.op, Op::Get(Get { touch: None, .. }))
                    && self.accounting.track_read(request.key.bytes()) =>
            {
                tracked = *meta;
                tracked.confirm_tracking();
                &ReplyFormat::Meta(tracked)
            }
            _ => format,
        };
        let executed =
            Executor::new(self.router, role).execute(request, shared, |response, item| {
                format.render_with_value(request, response, out, |out| out.value(item));
            });
        let Ok(response) = &executed else { return Err(NotPrimary) };
        if !response.has_value(request.wanted) {
            format.render(request, response, out.bytes());
        }
        self.accounting.record(request, Dialect::of(format), response);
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
        let unfinished = self.unfinished();
        unfinished.flush = Some(order);
        unfinished.gaps.push(reply, format, Awaited::Flush);
    }

    /// Notes that the batch has waited behind one that ran into its deadline.
    pub(super) fn mark_overdue(&mut self) {
        if let Some(unfinished) = &mut self.unfinished {
            unfinished.requests.mark_overdue();
        }
    }

    /// Whether the batch has requests or copies to send.
    pub(super) fn has_work_for_others(&self) -> bool {
        self.unfinished.is_some() || !self.router.copies().is_empty()
    }

    /// Whether the batch has to end, because it holds enough replies or messages.
    #[inline]
    pub(super) fn is_full(&self, out: &Output) -> bool {
        out.len() >= OUTPUT_BYTES_HIGH || self.is_clustered && self.has_enough_to_send()
    }

    fn has_enough_to_send(&self) -> bool {
        let copies = self.router.copies();
        copies.is_full()
            || self.unfinished.as_ref().is_some_and(|unfinished| {
                let requests = &unfinished.requests;
                requests.is_full() || requests.bytes() + copies.bytes() >= BATCH_BYTES_HIGH
            })
    }

    /// Sends what the batch has for other nodes. Returns the gaps in its replies, if it has any, and
    /// what is going to fill them.
    #[inline]
    pub(super) fn end(self) -> Option<(Gaps, Forwarding)> {
        if !self.is_clustered {
            return None;
        }
        let Some(unfinished) = self.unfinished else {
            self.router.send_copies();
            return None;
        };
        let PendingWork { requests, gaps, flush } = *unfinished;
        let forwarding = match flush {
            Some(order) => Forwarding::flush(self.router, order),
            None => Forwarding::start(self.router, requests),
        };
        Some((gaps, forwarding))
    }

    fn unfinished(&mut self) -> &mut PendingWork {
        self.unfinished.get_or_insert_with(|| {
            let requests = DeferredRequests::new(self.router.now());
            Box::new(PendingWork { requests, gaps: Gaps::default(), flush: None })
        })
    }
}
