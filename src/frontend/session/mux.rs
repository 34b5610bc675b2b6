//! Serves a connection that speaks the [multiplexed protocol](ringcached_protocol::mux).
//!
//! Its requests become batches like those of any other client. But a batch that has to wait is set aside,
//! and the connection goes on reading.

use super::admin;
use super::batch::{OUTPUT_HIGH_WATER_BYTES, RequestBatch};
use super::client::ClientContext;
use super::timing::BatchTimer;
use super::waiting::WaitingBatch;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringcached_access::Gate;
use ringcached_cluster::{ClusterSide, ClusterView, MemberDetails, SideMember};
use ringcached_connections::{Next, Output, Pressure, Progress};
use ringcached_delivery::BatchPace;
use ringcached_protocol::item::{
    Delete, Failure, HashedKey, KEY_BYTES_MAX, Op, Request, Timestamp, Wanted,
};
use ringcached_protocol::memcache::{BUFFERED_BODY_BYTES_MAX, Protocol, ReplyFormat, Step};
use ringcached_protocol::mux::{
    MuxFlush, MuxFormat, MuxFrame, MuxItem, MuxMember, MuxMemberState, MuxReply, MuxRequest,
    MuxResult, NodeLimits,
};
use ringcached_replication::{Dialect, REMOVAL_MARGIN_MS};
use ringcached_store::{SharedValue, Store};
use ringcached_wire::{WriteAttempt, WriteTag};
use std::mem;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Under memory pressure, a connection stops reading once its waiting batches use this many bytes.
const HELD_BYTES_MAX_UNDER_PRESSURE: usize = 32 << 10;

/// The state of a multiplexed connection.
#[derive(Default)]
pub(super) struct MuxSession {
    waiting_batches: FuturesUnordered<ParkedBatch>,
    /// The batches that have replies to write, each with the bytes that it adds to `held_bytes`.
    ready_batches: Vec<(Box<WaitingBatch>, usize)>,
    /// The memory of `waiting_batches` and `ready_batches`, measured when each batch was set aside.
    held_bytes: usize,
    /// The output buffer for the requests that are being executed. If their batch has to wait, the replies written so
    /// far are set aside with it, in its [`WaitingBatch`].
    replies: Output,
    state: MuxConnectionState,
}

/// The state of a [`MuxSession`] without its pending replies. It can move to another worker.
#[derive(Debug, Default)]
pub(super) struct MuxConnectionState {
    sent_view: Option<SentView>,
    /// How many times the node had rejoined the cluster when the connection began.
    rejoins_at_connect: u64,
    /// The head of a frame whose large value is still to arrive.
    large_value_head: Vec<u8>,
    /// Bytes still to arrive of a value that was refused.
    skip_bytes: usize,
}

/// The cluster state that was last sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SentView {
    /// The fingerprints of the view, and of the side of a network partition that this node is on.
    fingerprints: [u64; 2],
    /// Whether the cluster runs with `--strict-quorum`.
    is_strict: bool,
    /// Whether this node is not up to date, so that it may have missed writes.
    is_outdated: bool,
    reads_replicas: bool,
}

/// A future that yields a waiting batch, with the bytes that it holds, once the batch has replies to write.
struct ParkedBatch(Option<(Box<WaitingBatch>, usize)>);

impl Future for ParkedBatch {
    type Output = (Box<WaitingBatch>, usize);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ready = self.0.take_if(|(batch, _)| batch.is_ready(context.waker()));
        ready.map_or(Poll::Pending, Poll::Ready)
    }
}

/// The client of a multiplexed connection, with its access checks and the current memory pressure.
pub(super) struct MuxClient<'a> {
    pub(super) context: ClientContext<'a>,
    pub(super) gate: Option<&'a mut Gate>,
    pub(super) pressure: Pressure,
}

impl MuxSession {
    /// Creates the session, and writes the node's hello to `out`.
    pub(super) fn new(client: ClientContext<'_>, out: &mut Output) -> Self {
        let store = client.worker().store();
        let limits = NodeLimits {
            payload_bytes_max: store.payload_bytes_max() as u32,
            cas_enabled: client.front().settings.cas_enabled,
        };
        MuxReply::Hello { node: client.worker().router().me().0, limits }
            .write_head(0, out.bytes());
        Self::from_state(MuxConnectionState {
            rejoins_at_connect: client.worker().router().rejoins(),
            ..MuxConnectionState::default()
        })
    }

    /// Resumes a session that has moved from another worker.
    pub(super) fn from_state(state: MuxConnectionState) -> Self {
        Self { state, ..Self::default() }
    }

    pub(super) fn into_connection_state(self) -> MuxConnectionState {
        debug_assert!(!self.has_pending_replies(), "its replies would be lost");
        self.state
    }

    /// Writes the replies that have become ready, and serves the frames in the input.
    pub(super) fn answer(
        &mut self,
        mut client: MuxClient<'_>,
        input: &[u8],
        out: &mut Output,
    ) -> Progress {
        if self.has_node_rejoined(client.context) {
            *self = Self::from_state(mem::take(&mut self.state));
            return Progress { used: input.len(), next: Next::Close };
        }
        self.send_view_if_changed(client.context, out);
        self.write_ready_batches(client.context, out);
        let held_bytes_max = if client.pressure == Pressure::None {
            self.held_bytes + OUTPUT_HIGH_WATER_BYTES
        } else {
            HELD_BYTES_MAX_UNDER_PRESSURE
        };
        let mut progress = Progress { used: 0, next: Next::Write };
        while progress.next == Next::Write && self.held_bytes < held_bytes_max {
            let Progress { used, next } = self.run_batch(&mut client, &input[progress.used..], out);
            progress = Progress { used: progress.used + used, next };
            if used == 0 {
                break;
            }
        }
        let is_backed_up = client.pressure != Pressure::None && self.held_bytes >= held_bytes_max;
        if is_backed_up && matches!(progress.next, Next::Read | Next::Write) {
            progress.next = Next::Wait;
        }
        progress
    }

    /// Serves the frame whose large value has now arrived in `body`.
    pub(super) fn serve_large_value(
        &mut self,
        client: &MuxClient<'_>,
        body: Vec<u8>,
        out: &mut Output,
    ) {
        let head = mem::take(&mut self.state.large_value_head);
        let Ok(Some(MuxFrame { head: MuxRequest::Item(item), .. })) = MuxFrame::parse(&head) else {
            return;
        };
        if self.has_node_rejoined(client.context) {
            return;
        }
        self.send_view_if_changed(client.context, out);
        let timer = BatchTimer::start(client.context);
        let mut batch = RequestBatch::new(client.context, client.pressure);
        let value = client.context.worker().store().share_value(body);
        serve(&mut batch, &item, value.as_ref(), Some(&value), &mut self.replies);
        self.end_batch(batch, timer, out);
    }

    /// Whether there are replies to write. If not, `waker` is woken when there may be.
    pub(super) fn has_replies(&mut self, client: ClientContext<'_>, waker: &Waker) -> bool {
        if self.has_node_rejoined(client) {
            return true;
        }
        let context = &mut Context::from_waker(waker);
        while let Poll::Ready(Some(ready)) = self.waiting_batches.poll_next_unpin(context) {
            self.ready_batches.push(ready);
        }
        !self.ready_batches.is_empty()
    }

    /// Whether the node has been declared down since the connection began. The client may then have completed its open
    /// requests on another node, so none of them may make further progress here.
    #[inline]
    fn has_node_rejoined(&self, client: ClientContext<'_>) -> bool {
        client.worker().router().rejoins() != self.state.rejoins_at_connect
    }

    /// Whether any request has yet to be answered.
    pub(super) fn has_pending_replies(&self) -> bool {
        !self.waiting_batches.is_empty() || !self.ready_batches.is_empty()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Sends the client the list of serving and missing nodes, if it has changed. The client can then tell from which
    /// side of a partition each reply comes.
    #[inline]
    fn send_view_if_changed(&mut self, client: ClientContext<'_>, out: &mut Output) {
        let router = client.worker().router();
        let is_outdated = !router.is_up_to_date(client.now());
        router.view(|view| {
            let sent = SentView {
                fingerprints: [view.fingerprint(), view.side().map_or(0, ClusterSide::fingerprint)],
                is_strict: view.settings().strict_quorum,
                is_outdated,
                reads_replicas: client.worker().reads_all_replicas(),
            };
            if self.state.sent_view.replace(sent) != Some(sent) {
                write_view(view, sent, cluster_now(client), out);
            }
        });
    }

    fn write_ready_batches(&mut self, client: ClientContext<'_>, out: &mut Output) {
        let mut ready = mem::take(&mut self.ready_batches);
        for (batch, bytes) in ready.drain(..) {
            self.held_bytes -= bytes;
            self.write_batch(batch, client, out);
        }
        self.ready_batches = ready;
    }

    /// Writes the replies that a batch has, and sets it aside if there are going to be more.
    fn write_batch(
        &mut self,
        mut batch: Box<WaitingBatch>,
        client: ClientContext<'_>,
        out: &mut Output,
    ) {
        if batch.write_replies(client, out).is_break() {
            return batch.recycle(client);
        }
        let bytes = size_of::<WaitingBatch>() + batch.held_bytes();
        self.held_bytes += bytes;
        self.waiting_batches.push(ParkedBatch(Some((batch, bytes))));
    }

    /// Serves frames until the input ends, the output is full, or the requests of one of the proxy's clients have to
    /// wait. The batch ends there, so that the proxy's other clients don't wait with them.
    fn run_batch(
        &mut self,
        client: &mut MuxClient<'_>,
        input: &[u8],
        out: &mut Output,
    ) -> Progress {
        let timer = BatchTimer::start(client.context);
        let mut batch = RequestBatch::new(client.context, client.pressure);
        let mut used = 0;
        let next = loop {
            if batch.is_full(out) || batch.is_full(&self.replies) {
                break Next::Write;
            }
            match self.serve_frame(&mut batch, client.gate.as_deref_mut(), &input[used..], out) {
                Step::Done(more) => used += more,
                Step::Skip { used: more, rest } => {
                    used += more;
                    self.state.skip_bytes = rest;
                }
                Step::ReadLargeValue { used: more, len } => {
                    self.state.large_value_head = input[used..][..more].to_vec();
                    used += more;
                    break Next::Body(len);
                }
                Step::Partial => break Next::Read,
                Step::FlushReplies(more) => {
                    used += more;
                    break Next::Write;
                }
                Step::Close(_) | Step::AwaitLogin(_) => break Next::Close,
            }
        };
        self.end_batch(batch, timer, out);
        Progress { used, next }
    }

    fn serve_frame(
        &mut self,
        batch: &mut RequestBatch<'_>,
        gate: Option<&mut Gate>,
        input: &[u8],
        out: &mut Output,
    ) -> Step {
        let client = batch.client();
        if self.state.skip_bytes > 0 && !input.is_empty() {
            let skipped = self.state.skip_bytes.min(input.len());
            self.state.skip_bytes -= skipped;
            return Step::Done(skipped);
        }
        let frame = match MuxFrame::<MuxRequest<'_>>::parse(input) {
            Ok(Some(frame)) => frame,
            Ok(None) => return Step::Partial,
            Err(_) => return refuse_frame(client),
        };
        let skip = Step::Skip { used: frame.head_len, rest: frame.body_len };
        let mut item = match frame.head {
            MuxRequest::Item(item) => item,
            MuxRequest::Ping => {
                MuxReply::Pong { clock_ms: cluster_now(client).unix_ms() }
                    .write_head(0, out.bytes());
                return skip;
            }
            MuxRequest::Proxy { .. } | MuxRequest::SlowRequest(_) => {
                record_proxy_report(client, gate.as_deref(), frame.head, out);
                return skip;
            }
            MuxRequest::Flush(flush)
                if frame.body_len == 0 && flush.prefix.len() <= KEY_BYTES_MAX =>
            {
                return self.serve_flush(batch, gate.as_deref(), flush, frame.head_len, out);
            }
            MuxRequest::Flush(_) => return refuse_frame(client),
        };
        if !item.is_batched_with_previous {
            if batch.has_deferred() {
                return Step::FlushReplies(0);
            }
            out.append(&mut self.replies);
        }
        let body = frame.body(input);
        let is_too_large =
            Store::item_bytes(item.key, frame.body_len) > client.worker().store().item_bytes_max();
        if body.is_none() && frame.body_len <= BUFFERED_BODY_BYTES_MAX && !is_too_large {
            return Step::Partial;
        }
        restrict_if_cleanup(&mut item);
        let request = request_of(client, &item, b"");
        if request.is_read_only() == item.write.is_some() || !item.op.value().is_empty() {
            return refuse_frame(client);
        }
        if batch.conflicts_with(&request) {
            return Step::FlushReplies(0);
        }
        if let Some(refusal) =
            gate.and_then(|gate| check_item(client, gate, &request, &mut item, skip, out))
        {
            return refusal;
        }
        if is_too_large {
            client.accounting().record_failure(&request, Dialect::Classic, Failure::TooLarge);
            reply_format_of(&item).write(MuxResult::Failed(Failure::TooLarge), out.bytes());
            return skip;
        }
        let Some(value) = body.filter(|value| value.len() <= BUFFERED_BODY_BYTES_MAX) else {
            return Step::ReadLargeValue { used: frame.head_len, len: frame.body_len };
        };
        serve(batch, &item, value, None, &mut self.replies);
        Step::Done(frame.head_len + frame.body_len)
    }

    /// Serves a flush whose frame is `used` bytes long. A flush gets its own batch, so that it delays no other request.
    #[cold]
    fn serve_flush(
        &mut self,
        batch: &mut RequestBatch<'_>,
        gate: Option<&Gate>,
        flush: MuxFlush<'_>,
        used: usize,
        out: &mut Output,
    ) -> Step {
        if batch.has_deferred() {
            return Step::FlushReplies(0);
        }
        out.append(&mut self.replies);
        let client = batch.client();
        let format = MuxFormat { number: flush.number, budget_bytes: 0 };
        if gate.is_some_and(|gate| !gate.is_logged_in()) {
            return Step::Close(0);
        }
        // The client may have completed the flush on another node, and repeating it would remove what was written
        // since.
        if client.worker().router().may_be_fenced(client.now()) {
            format.write(MuxResult::Late, out.bytes());
        } else if gate.is_none_or(|gate| gate.admit_mux_flush(client, flush.prefix, format, out)) {
            let serve = |batch: &mut RequestBatch<'_>, out: &mut Output| {
                admin::flush::handle_mux(batch, admin::accessible_keys(gate), flush, format, out);
            };
            serve_until_deadline(flush.deadline_ms, batch, format, &mut self.replies, serve);
        }
        Step::FlushReplies(used)
    }

    fn end_batch(&mut self, batch: RequestBatch<'_>, timer: BatchTimer<'_>, out: &mut Output) {
        let client = batch.client();
        let Some(mut waiting) = batch.end(BatchPace::Normal) else {
            timer.finish(Protocol::Text, SLOW_LOG_COMMAND);
            return out.append(&mut self.replies);
        };
        let timer = timer.begin_wait(Protocol::Text, SLOW_LOG_COMMAND, waiting.requests());
        waiting.hold_back_replies(&mut self.replies, timer, Next::Read);
        self.write_batch(waiting, client, out);
    }
}

/// Records the statistics or the slow request that a proxy reports about itself.
#[cold]
fn record_proxy_report(
    client: ClientContext<'_>,
    gate: Option<&Gate>,
    report: MuxRequest<'_>,
    out: &mut Output,
) {
    let tenant = tenant_of(client, gate);
    let proxies = &client.front().stats.proxies;
    if let MuxRequest::Proxy { name, version, stats, slow_node } = report {
        client.set_proxy_name(name);
        proxies.record([name, version, slow_node], tenant.as_deref(), stats, cluster_now(client));
        if gate.is_none_or(Gate::may_read_stats) {
            MuxReply::Usage(client.front().node_commands.usage(client.now()))
                .write_head(0, out.bytes());
        }
    } else if let MuxRequest::SlowRequest(slow) = report {
        proxies.record_slow_request(tenant.as_deref(), &slow, client.worker().clock().wall_ms());
    }
}

/// The command that the slow log shows for a multiplexed batch, if no single request caused the delay.
const SLOW_LOG_COMMAND: &[u8] = b"multiplex\r\n";

/// Executes a request, or defers it to the end of the batch.
fn serve(
    batch: &mut RequestBatch<'_>,
    item: &MuxItem<'_>,
    value: &[u8],
    shared: Option<&SharedValue>,
    out: &mut Output,
) {
    let client = batch.client();
    let format = reply_format_of(item);
    serve_until_deadline(item.deadline_ms, batch, format, out, |batch, out| {
        let request = &request_of(client, item, value);
        let format = &ReplyFormat::Mux(format);
        match item.write.map(|write| clamp_write_tag(write, cluster_now(client))) {
            None => _ = batch.serve(request, format, None, out),
            Some(tag) => batch.defer_proxy_write(request, tag, format, shared, out),
        }
    });
}

/// Serves a request under its deadline, or answers that it is late if the deadline has already passed.
#[inline]
fn serve_until_deadline(
    deadline_ms: u64,
    batch: &mut RequestBatch<'_>,
    format: MuxFormat,
    out: &mut Output,
    serve: impl FnOnce(&mut RequestBatch<'_>, &mut Output),
) {
    let client = batch.client();
    let left_ms = deadline_ms.saturating_sub(cluster_now(client).unix_ms());
    if left_ms == 0 {
        return format.write(MuxResult::Late, out.bytes());
    }
    client.worker().mark_requests_fresh();
    batch.apply_proxy_deadline(
        client.now().after_ms(left_ms.min(client.worker().rpc().deadline_ms())),
    );
    serve(batch, out);
}

#[cold]
fn write_view(view: &ClusterView, sent: SentView, now: Timestamp, out: &mut Output) {
    let no_facts = |_| MemberDetails::default();
    let alone =
        || ClusterSide::new(view, view.nodes(), std::iter::empty(), no_facts, Duration::ZERO);
    let side = view.side().cloned().unwrap_or_else(alone);
    let has_majority = side.has_majority();
    let mut body = Vec::new();
    for member in side.members() {
        let SideMember { node, state, serves_since, ref client } = *member;
        let address = if has_majority || state == MuxMemberState::Serving { "" } else { client };
        MuxMember { node: node.0, state, serves_since, address }.write(&mut body);
    }
    let head = MuxReply::View {
        fingerprint: view.fingerprint(),
        clock_ms: now.unix_ms(),
        is_strict: sent.is_strict,
        has_majority,
        is_outdated: sent.is_outdated,
        reads_replicas: sent.reads_replicas,
        detection_ms: side.detection_time().as_millis() as u32,
    };
    head.write_head(body.len(), out.bytes());
    out.bytes().append(&mut body);
}

/// Turns a cleanup, which follows a failed write, into a plain delete, whatever operation its frame specifies.
#[inline]
fn restrict_if_cleanup(item: &mut MuxItem<'_>) {
    if item.write.is_some_and(|write| write.attempt.is_cleanup()) {
        item.op = Op::Delete(Delete::default());
        item.wanted = Wanted::NOTHING;
    }
}

fn request_of<'a>(client: ClientContext<'_>, item: &MuxItem<'a>, value: &'a [u8]) -> Request<'a> {
    let senders_now = Timestamp::from_unix_ms(u64::from(item.clock_s) * 1000);
    let mut request = Request {
        key: HashedKey::new(client.worker().router().seed(), item.key),
        op: item.op.with_value(value).convert_clock(senders_now, client.now()),
        wanted: item.wanted,
    };
    // A write may be a retry, so it is executed whatever the length of its value.
    request.wanted.value_bytes_max =
        if item.write.is_none() { NonZeroU32::new(item.budget_bytes) } else { None };
    request
}

/// Checks a request against the gate. If it is refused, returns the next step, which is `skip` to discard its frame.
#[inline]
fn check_item(
    client: ClientContext<'_>,
    gate: &Gate,
    request: &Request<'_>,
    item: &mut MuxItem<'_>,
    skip: Step,
    out: &mut Output,
) -> Option<Step> {
    if !gate.is_logged_in() {
        return Some(Step::Close(0));
    }
    if !gate.admit_mux_request(client, request, reply_format_of(item), out) {
        return Some(skip);
    }
    // Downgrade the request to a plain read, which the user is allowed to send.
    if gate.must_not_win_recache()
        && let Op::Get(get) = &mut item.op
    {
        get.recache = None;
    }
    None
}

/// For a client that may not write every key, returns its user name or else the name of its listener.
fn tenant_of(client: ClientContext<'_>, gate: Option<&Gate>) -> Option<String> {
    let name = gate.filter(|gate| !gate.may_write_all_keys())?.user_name();
    Some(
        name.map_or_else(
            || client.listener().to_owned(),
            |name| String::from_utf8_lossy(name).into(),
        ),
    )
}

fn reply_format_of(item: &MuxItem<'_>) -> MuxFormat {
    MuxFormat { number: item.number, budget_bytes: item.budget_bytes }
}

/// Converts a proxy's write tag, and clamps its times to `now`. Primaries advance their clocks to the time at which a
/// write was sent, so clients must not claim a time in the future.
fn clamp_write_tag(WriteTag { id, attempt }: WriteTag, now: Timestamp) -> WriteTag {
    let now_ms = now.unix_ms();
    let attempt = match attempt {
        WriteAttempt::First { sent_ms } | WriteAttempt::Relayed { sent_ms } => {
            WriteAttempt::Relayed { sent_ms: sent_ms.min(now_ms) }
        }
        WriteAttempt::Retry { first_sent_ms } => {
            WriteAttempt::Retry { first_sent_ms: first_sent_ms.min(now_ms) }
        }
        WriteAttempt::Removal { created_before_ms: accepted_ms } => {
            WriteAttempt::Removal { created_before_ms: accepted_ms.min(now_ms) + REMOVAL_MARGIN_MS }
        }
        WriteAttempt::Undo { first_sent_ms } => {
            WriteAttempt::Undo { first_sent_ms: first_sent_ms.min(now_ms) }
        }
    };
    WriteTag { id, attempt }
}

/// The current time on the version clock, which all nodes keep in step.
fn cluster_now(client: ClientContext<'_>) -> Timestamp {
    client.worker().store().versions().version_time(client.now())
}

fn refuse_frame(client: ClientContext<'_>) -> Step {
    client.counters().requests_invalid.add(1);
    Step::Close(0)
}
