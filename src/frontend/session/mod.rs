//! Answers the requests of one connection: bytes in, bytes out, no I/O. Nothing in this module ever
//! blocks.
//!
//! A command for an item is parsed once, passes the [`Gate`], and becomes a request in a [`RequestBatch`].
//! If the batch needs other nodes, the session keeps it as a [`WaitingBatch`], and reads nothing
//! more until its replies are out. Commands that concern no item are in [`admin`].

pub(crate) mod admin;
pub(crate) mod batch;
mod client;
mod detached;
mod gaps;
mod items;
mod mux;
mod parsed;
mod timing;
mod waiting;

use crate::front_end::ThreadFrontEnd;
use crate::settings::Binding;
use admin::Sequel;
use admin::item_dump::ItemDump;
use batch::RequestBatch;
use client::ClientContext;
use detached::DetachedSession;
use mux::{MuxClient, MuxSession};
use parsed::ParsedRequests;
use ringcached_access::{Gate, InputLine};
use ringcached_connections::{
    BUDGET_STEP_BYTES, ConnectionHandler, ConnectionRecord, DetachedHandler, Next, Output, Pause,
    Pressure, Progress,
};
use ringcached_protocol::item::Timestamp;
use ringcached_protocol::memcache::binary::{self, Head, Status, Verb};
use ringcached_protocol::memcache::{
    ItemRequest, Line, LineRequest, OtherLine, Protocol, Step, meta,
};
use ringcached_protocol::mux::{MuxFrame, MuxRequest};
use ringcached_replication::Worker;
use ringcached_telemetry::Watcher;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};
use timing::BatchTimer;
use waiting::WaitingBatch;

/// Handles the requests of one connection. An idle session takes at most 64 bytes, because there may
/// be ten thousand of them.
#[derive(Debug)]
pub struct Session {
    thread: Rc<ThreadFrontEnd>,
    /// None without a socket.
    connection: Option<Arc<ConnectionRecord>>,
    input: InputState,
}

/// Where a session stands in its input.
#[derive(Debug, Default)]
struct InputState {
    protocol: Option<Protocol>,
    /// Bytes of the first input line already searched for the line's end.
    searched: u32,
    /// Bytes of the first input line whose keys are already answered.
    answered: u32,
    /// Bytes still to arrive that are skipped, such as a refused value.
    skip_bytes: usize,
    /// The version of the rate limits that the gate knows.
    limits_version: u16,
    /// The input that is left arrived with a batch that has run into its deadline.
    is_overdue: bool,
    /// The input waits, because this node may have been cut off.
    is_held: bool,
    pressure: Pressure,
    lateness: Lateness,
    gate: Option<Box<Gate>>,
    unfinished: Option<Box<Unfinished>>,
    waiting: Option<Box<WaitingBatch>>,
}

/// Whether a wait for memory has made writes unsafe. Their client may have given up, and written newer
/// values since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lateness {
    #[default]
    InTime,
    /// Those of the next batch have waited beyond the deadline.
    PastDeadline,
    /// The client has hung up while it waited, so that goes for all that are left.
    Abandoned,
}

/// A client that hangs up sooner than this has not timed out, but wants no reply.
const CLIENT_TIMEOUT_MIN: Duration = Duration::from_millis(50);

/// How the connections of a proxy begin: with a login if it has one, and then with one of the other two.
const PROXY_GREETINGS: [&[u8]; 3] = [b"set auth 0 -1 ", b"stats ring seed\r\n", b"multiplex "];

/// A request that takes more than one step.
#[derive(Debug)]
enum Unfinished<M = Box<MuxSession>> {
    /// The head of a write whose large value is still to arrive, and when it was read.
    Value(Vec<u8>, Timestamp),
    Dump(ItemDump),
    /// The connection only watches from now on.
    Watch(Arc<Watcher>),
    /// The connection is multiplexed from now on.
    Mux(M),
}

impl Session {
    /// Creates a session on the calling thread. Tests and the simulation have no `connection`.
    pub fn new(thread: &Rc<ThreadFrontEnd>, connection: Option<&Arc<ConnectionRecord>>) -> Self {
        let protocol = match thread.front.settings.binding {
            Binding::Auto => None,
            Binding::Text => Some(Protocol::Text),
            Binding::Binary => Some(Protocol::Binary),
        };
        let input = InputState { protocol, ..InputState::default() };
        let mut session =
            Self { thread: Rc::clone(thread), connection: connection.cloned(), input };
        session.identify(Vec::new());
        session
    }

    #[inline]
    fn mux(&self) -> Option<&MuxSession> {
        match self.input.unfinished.as_deref() {
            Some(Unfinished::Mux(mux)) => Some(mux),
            _ => None,
        }
    }

    fn watcher(&self) -> Option<&Arc<Watcher>> {
        match self.input.unfinished.as_deref() {
            Some(Unfinished::Watch(watcher)) => Some(watcher),
            _ => None,
        }
    }
}

impl ConnectionHandler for Session {
    fn identify(&mut self, names: Vec<String>) {
        let client = ClientContext::new(&self.thread, self.connection.as_deref());
        if let Some(rights) = client.listener_rights() {
            self.input.gate.get_or_insert_default().limit_to(rights);
        } else if let Some(users) = &self.thread.front.settings.users {
            self.input.gate.get_or_insert_default().identify(users, names);
        }
    }

    fn input_ready_since(&mut self, since: Option<Instant>) {
        self.thread.marks.set_ready_since(since);
    }

    fn set_pressure(&mut self, pressure: Pressure) {
        self.input.pressure = pressure;
    }

    fn input_was_paused(&mut self, pause: Pause) {
        let deadline = Duration::from_millis(self.thread.worker.rpc().deadline_ms());
        if pause.has_hung_up && pause.length >= CLIENT_TIMEOUT_MIN {
            self.input.lateness = Lateness::Abandoned;
        } else if pause.length >= deadline && self.input.lateness == Lateness::InTime {
            self.input.lateness = Lateness::PastDeadline;
        }
    }

    fn request_bytes(&self, input: &[u8]) -> Option<usize> {
        if self.mux().is_some() {
            let frame = MuxFrame::<MuxRequest<'_>>::parse(input).ok()??;
            return Some(frame.head_len + frame.body_len);
        }
        let seed = self.thread.worker.router().seed();
        let request = ItemRequest::parse(self.input.protocol(), input, seed)?;
        Some(request.head_len + request.body_len())
    }

    fn may_be_proxy(&self, input: &[u8]) -> bool {
        PROXY_GREETINGS.iter().any(|greeting| input.iter().zip(*greeting).all(|(a, b)| a == b))
    }

    fn answer(&mut self, input: &[u8], out: &mut Output) -> Progress {
        let _batch = self.thread.worker.begin_client_batch();
        let client = ClientContext::new(&self.thread, self.connection.as_deref());
        let state = &mut self.input;
        let before = out.len();
        let Progress { used, mut next } = if state.waiting.is_some() {
            Progress { used: 0, next: Next::Wait }
        } else if client.worker().hold().is_on() && !input.is_empty() && client.is_held() {
            state.is_held = true;
            Progress { used: 0, next: Next::Wait }
        } else if !state.renew_gate(client) {
            return Progress { used: input.len(), next: Next::Close };
        } else if let Some((mux, client)) = state.mux(client) {
            mux.answer(client, input, out)
        } else {
            let timer = BatchTimer::start(client);
            let mut batch = RequestBatch::new(client, state.pressure);
            state.refuse_late_writes(&mut batch);
            // The input may begin with the rest of a refused value, which is no request.
            let requests = &input[state.skip_bytes.min(input.len())..];
            let Progress { used, next } = state.run(&mut batch, input, out);
            if state.is_overdue {
                batch.mark_overdue();
                state.is_overdue = next == Next::Write && used < input.len();
            }
            Progress { used, next: state.end_batch(batch, timer, requests, next, out) }
        };
        if state.waiting.is_some() {
            next = state.write_waiting(client, &input[used..], out);
        }
        client.counters().bytes_read.add(used as u64);
        client.counters().bytes_written.add(out.len().saturating_sub(before) as u64);
        Progress { used, next }
    }

    fn body_buffer(&mut self, bytes: usize) -> Vec<u8> {
        self.thread.worker.store().value_buffer(bytes)
    }

    fn recycle_buffer(&mut self, buffer: Vec<u8>) {
        self.thread.worker.store().recycle_buffer(buffer);
    }

    fn body(&mut self, body: Vec<u8>, out: &mut Output) -> Progress {
        let _batch = self.thread.worker.begin_client_batch();
        let client = ClientContext::new(&self.thread, self.connection.as_deref());
        let state = &mut self.input;
        client.counters().bytes_read.add(body.len() as u64);
        if let Some((mux, client)) = state.mux(client) {
            mux.body(&client, body, out);
            // The next call decides whether there is room for more.
            return Progress { used: 0, next: Next::Write };
        }
        let Some(Unfinished::Value(head, _)) = state.unfinished.take().map(|request| *request)
        else {
            return Progress { used: 0, next: Next::Read };
        };
        let timer = BatchTimer::start(client);
        let mut batch = RequestBatch::new(client, state.pressure);
        state.refuse_late_writes(&mut batch);
        let before = out.len();
        if let Some(command) =
            ItemRequest::parse(state.protocol(), &head, client.worker().router().seed())
        {
            items::serve_large(&mut batch, &command, body, out);
        }
        let next = state.end_batch(batch, timer, &head, Next::Read, out);
        client.counters().bytes_written.add(out.len().saturating_sub(before) as u64);
        Progress { used: 0, next }
    }

    fn held(&self) -> usize {
        let waiting = self.input.waiting.as_deref();
        waiting.map_or_else(|| self.mux().map_or(0, MuxSession::held), WaitingBatch::held)
    }

    fn forwarded(&self) -> usize {
        let waiting = self.input.waiting.as_deref();
        waiting.map_or_else(|| self.mux().map_or(0, MuxSession::held), WaitingBatch::forwarded)
    }

    fn owes_replies(&self) -> bool {
        self.mux().is_some_and(MuxSession::owes_replies)
    }

    /// Removes the keys of the sets and deletes in it. A value that is incomplete only counts if it is large
    /// enough to have been kept waiting. Otherwise the request is malformed, as it is for memcached.
    fn drop_input(&mut self, input: &[u8]) {
        let worker = &self.thread.worker;
        let _batch = worker.begin_client_batch();
        let client = ClientContext::new(&self.thread, self.connection.as_deref());
        let state = &mut self.input;
        // Otherwise it is part of a value, or follows a request that ends the connection.
        let has_requests = state.unfinished.is_none()
            && !state.waiting.as_ref().is_some_and(|waiting| waiting.closes_connection());
        if input.is_empty() || !has_requests || !state.renew_gate(client) {
            return;
        }
        let requests = input.get(state.skip_bytes..).unwrap_or_default();
        for command in ItemRequest::all_in(state.protocol(), requests, worker.router().seed()) {
            let gate = state.gate.as_mut();
            if (command.body().is_some() || command.body_len() >= BUDGET_STEP_BYTES)
                && gate
                    .and_then(|gate| gate.check_item(client, &command, &mut Output::default()))
                    .is_none()
            {
                remove_outdated(worker, &command, client.now());
            }
        }
    }

    fn abandon(&mut self) {
        self.input.waiting = None;
    }

    fn has_pending_output(&mut self, waker: &Waker) -> bool {
        if let Some(waiting) = &mut self.input.waiting {
            return waiting.is_ready(waker);
        }
        if self.input.is_held {
            self.thread.worker.hold().wake_soon(waker);
            self.input.is_held =
                ClientContext::new(&self.thread, self.connection.as_deref()).is_held();
            return !self.input.is_held;
        }
        match self.input.unfinished.as_deref_mut() {
            Some(Unfinished::Watch(watcher)) => watcher.has_lines(waker),
            Some(Unfinished::Mux(mux)) => {
                mux.has_replies(ClientContext::new(&self.thread, self.connection.as_deref()), waker)
            }
            _ => self.input.gate.as_mut().is_some_and(|gate| gate.is_login_checked(waker)),
        }
    }

    fn detach(&mut self) -> Option<DetachedHandler> {
        let _batch = self.thread.worker.begin_client_batch();
        // Another worker would not know that the unread writes have waited through a stall of this one.
        if self.thread.worker.may_have_old_requests() {
            return None;
        }
        Some(Box::new(DetachedSession::take(&mut self.input)))
    }

    fn attach(&mut self, state: DetachedHandler) {
        let session =
            state.downcast::<DetachedSession>().expect("all workers of a node run sessions");
        self.input = session.into_state();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(watcher) = self.watcher() {
            self.thread.front.watch.leave(watcher);
        }
        // A client that has to wait for memory may give up in the middle of a `set`.
        let worker = &self.thread.worker;
        if let Some(Unfinished::Value(head, began)) = self.input.unfinished.as_deref()
            && let Some(command) =
                ItemRequest::parse(self.input.protocol(), head, worker.router().seed())
        {
            remove_outdated(worker, &command, *began);
        }
    }
}

/// Has the key of a command removed that is never going to be executed, if it is a `set` or a `delete`.
fn remove_outdated(worker: &Worker, command: &ItemRequest<'_>, accepted: Timestamp) {
    let (request, _) = command.translate(b"", accepted);
    if request.op.outdates_item() {
        worker.remove_later(request.key, accepted);
    }
}

impl InputState {
    fn protocol(&self) -> Protocol {
        self.protocol.unwrap_or(Protocol::Text)
    }

    #[inline]
    fn mux<'a>(
        &'a mut self,
        context: ClientContext<'a>,
    ) -> Option<(&'a mut MuxSession, MuxClient<'a>)> {
        let Some(Unfinished::Mux(mux)) = self.unfinished.as_deref_mut() else { return None };
        Some((mux, MuxClient { context, gate: self.gate.as_deref_mut(), pressure: self.pressure }))
    }

    #[inline]
    fn refuse_late_writes(&mut self, batch: &mut RequestBatch<'_>) {
        if self.lateness != Lateness::InTime {
            batch.refuse_writes();
            if self.lateness == Lateness::PastDeadline {
                self.lateness = Lateness::InTime;
            }
        }
    }

    /// Takes over changes of the users and rate limits since the last batch. Returns false if the
    /// connection has to end, because its user may not have the rest of a long reply any more.
    #[inline]
    fn renew_gate(&mut self, client: ClientContext<'_>) -> bool {
        if self.limits_version != client.front().rates.version() {
            self.renew_allowance(client);
        }
        let (Some(gate), Some(users)) = (&mut self.gate, &client.front().settings.users) else {
            return true;
        };
        let is_for_admins =
            matches!(self.unfinished.as_deref(), Some(Unfinished::Dump(_) | Unfinished::Watch(_)));
        !gate.renew(users) || !is_for_admins || gate.is_admin()
    }

    #[cold]
    fn renew_allowance(&mut self, client: ClientContext<'_>) {
        self.limits_version = client.front().rates.version();
        let allowance =
            client.front().rates.allowance(client.peer(), client.worker().clock().elapsed());
        if self.gate.is_some() || !allowance.is_unlimited() {
            self.gate.get_or_insert_default().set_allowance(allowance);
        }
    }

    /// Handles requests until the input ends or the batch is full.
    #[inline]
    fn run(&mut self, batch: &mut RequestBatch<'_>, input: &[u8], out: &mut Output) -> Progress {
        let mut used = 0;
        let mut parsed = ParsedRequests::default();
        while !batch.is_full(out) {
            let (more, next) = match self.step(batch, &input[used..], &mut parsed, out) {
                Step::Done(more) => (more, None),
                Step::Skip { used, rest } => {
                    self.skip_bytes = rest;
                    (used, None)
                }
                Step::Partial => (0, Some(Next::Read)),
                Step::FlushReplies(more) => (more, Some(Next::Write)),
                Step::Value { used: head_len, len } => {
                    let head = input[used..][..head_len].to_vec();
                    self.unfinished = Some(Box::new(Unfinished::Value(head, batch.client().now())));
                    (head_len, Some(Next::Body(len)))
                }
                Step::AwaitLogin(more) => (more, Some(Next::Wait)),
                Step::Close(more) => (more, Some(Next::Close)),
            };
            used += more;
            if let Some(next) = next {
                return Progress { used, next };
            }
        }
        Progress { used, next: Next::Write }
    }

    /// Ends a batch with these requests. If it has to wait, its replies are held back, and so is
    /// what the connection was to do `next`.
    #[expect(clippy::inline_always, reason = "every batch passes through it")]
    #[inline(always)]
    fn end_batch(
        &mut self,
        batch: RequestBatch<'_>,
        timer: BatchTimer<'_>,
        requests: &[u8],
        next: Next,
        out: &mut Output,
    ) -> Next {
        let Some(mut waiting) = batch.end() else {
            timer.finish(self.protocol(), requests);
            return next;
        };
        let timer = timer.begin_wait(self.protocol(), requests, waiting.gaps());
        waiting.hold_back(out.take_rest(), timer, next);
        self.waiting = Some(waiting);
        Next::Wait
    }

    /// Writes those replies of the waiting batch that are there. `rest` is the input after it.
    fn write_waiting(&mut self, client: ClientContext<'_>, rest: &[u8], out: &mut Output) -> Next {
        let Some(waiting) = &mut self.waiting else { return Next::Read };
        let next = match waiting.write(client, out) {
            ControlFlow::Continue(next) => return next,
            ControlFlow::Break(next) => next,
        };
        self.is_overdue |= waiting.has_timed_out() && !rest.is_empty();
        self.waiting = None;
        // Requests that have already arrived are handled once these replies are out.
        if next == Next::Read && !rest.is_empty() { Next::Write } else { next }
    }

    /// Handles one request, or part of one, at the start of the input.
    #[inline]
    fn step<'a>(
        &mut self,
        batch: &mut RequestBatch<'_>,
        input: &'a [u8],
        parsed: &mut ParsedRequests<'a>,
        out: &mut Output,
    ) -> Step {
        let client = batch.client();
        if self.skip_bytes > 0 && !input.is_empty() {
            let skipped = self.skip_bytes.min(input.len());
            self.skip_bytes -= skipped;
            return Step::Done(skipped);
        }
        if self.unfinished.is_some() {
            return self.continue_unfinished(client, input, out);
        }
        if let Some(step) = self.gate.as_mut().and_then(|gate| gate.continue_login(client, out)) {
            return step;
        }
        let Some(&first) = input.first() else { return Step::Partial };
        let protocol = *self.protocol.get_or_insert_with(|| Protocol::sniff(first));
        let searched = std::mem::take(&mut self.searched) as usize;
        match (parsed.take(protocol, input, client.worker()), protocol) {
            (Some(command), _) => {
                let refused =
                    self.gate.as_mut().and_then(|gate| gate.check_item(client, command, out));
                let gate = self.gate.as_deref();
                let step = refused.unwrap_or_else(|| items::serve(batch, gate, command, out));
                self.end_step(step)
            }
            (None, Protocol::Text) => self.other_line(batch, input, searched, out),
            (None, Protocol::Binary) => self.other_packet(batch, input, out),
        }
    }

    #[inline]
    fn end_step(&mut self, step: Step) -> Step {
        if let Some(gate) = &mut self.gate {
            gate.end_step(step);
        }
        step
    }

    /// Handles a line that is no valid request for exactly one item. Its first `searched` bytes
    /// have no line end.
    fn other_line(
        &mut self,
        batch: &mut RequestBatch<'_>,
        input: &[u8],
        searched: usize,
        out: &mut Output,
    ) -> Step {
        let client = batch.client();
        let (line, used) = match Line::find(input, searched) {
            Line::Complete { text, used } => (text, used),
            Line::Partial => {
                self.searched = input.len() as u32;
                return Step::Partial;
            }
            Line::TooLong => {
                client.counters().requests_invalid.add(1);
                return Step::Close(0);
            }
        };
        let parsed = OtherLine::parse(line, used);
        if let Some(step) = parsed.refuse_if_fatal(out.bytes()) {
            client.counters().requests_invalid.add(1);
            return step;
        }
        let answered = std::mem::take(&mut self.answered) as usize;
        let checked =
            InputLine { input, used, command: parsed.command(), is_resumed: answered > 0 };
        let refused = self.gate.as_mut().and_then(|gate| gate.check_line(client, checked, out));
        let step = refused.unwrap_or_else(|| match parsed.request(answered) {
            Ok(LineRequest::Read(read, keys)) => {
                let Some(left) = items::serve_many(batch, &read, keys, out) else {
                    return Step::Done(used);
                };
                // The line stays in the input, and is continued once the replies are out.
                self.answered = (line.len() - left) as u32;
                Step::FlushReplies(0)
            }
            Ok(LineRequest::Admin(command)) => {
                let sequel = admin::text(batch, self.gate.as_deref(), &command, out);
                self.follow(client, sequel, used, out)
            }
            Ok(LineRequest::Noop) => {
                out.bytes().extend_from_slice(meta::reply::NOOP);
                Step::Done(used)
            }
            Err(refusal) => {
                let step = parsed.refuse(refusal, out.bytes());
                client.counters().requests_invalid.add(matches!(step, Step::Skip { .. }).into());
                step
            }
        });
        self.end_step(step)
    }

    /// Handles a binary request that concerns no item, or is invalid.
    fn other_packet(
        &mut self,
        batch: &mut RequestBatch<'_>,
        input: &[u8],
        out: &mut Output,
    ) -> Step {
        let client = batch.client();
        let request = match Head::find(input) {
            Head::Complete(request) => request,
            Head::Partial => return Step::Partial,
            Head::Invalid(invalid) => {
                client.counters().requests_invalid.add(1);
                return invalid.refuse(out.bytes());
            }
        };
        let used = request.header.head_len();
        let is_login = request.verb == Verb::SaslAuth;
        let handled = self.gate.as_mut().and_then(|gate| {
            let refused = gate.check_binary(client, &request, out);
            refused
                .or_else(|| is_login.then(|| gate.log_in_by_sasl(client, &request, input, out))?)
        });
        let step = handled.unwrap_or_else(|| {
            if is_login {
                binary::reply::status(out.bytes(), &request.header, Status::Unknown);
                return Step::Skip { used, rest: request.value_len };
            }
            let sequel = admin::binary(batch, self.gate.as_deref(), &request, out);
            self.follow(client, sequel, used, out)
        });
        self.end_step(step)
    }

    /// Goes on after an admin command that takes `used` bytes of the input.
    fn follow(
        &mut self,
        client: ClientContext<'_>,
        sequel: Sequel,
        used: usize,
        out: &mut Output,
    ) -> Step {
        match sequel {
            Sequel::Continue => Step::Done(used),
            Sequel::EndBatch => Step::FlushReplies(used),
            Sequel::RepeatInNextBatch => Step::FlushReplies(0),
            Sequel::Close => Step::Close(used),
            Sequel::Watch(watcher) => {
                self.unfinished = Some(Box::new(Unfinished::Watch(watcher)));
                Step::Done(used)
            }
            Sequel::Multiplex => {
                client.count_as_proxy();
                let mux = Box::new(MuxSession::new(client, out));
                self.unfinished = Some(Box::new(Unfinished::Mux(mux)));
                Step::FlushReplies(used)
            }
            Sequel::Dump(dump) => {
                self.unfinished = Some(Box::new(Unfinished::Dump(dump)));
                self.continue_unfinished(client, b"", out);
                Step::FlushReplies(used)
            }
        }
    }

    fn continue_unfinished(
        &mut self,
        client: ClientContext<'_>,
        input: &[u8],
        out: &mut Output,
    ) -> Step {
        match self.unfinished.as_deref_mut() {
            Some(Unfinished::Dump(dump)) => {
                if dump.proceed(client.worker().store(), client.now(), out) {
                    self.unfinished = None;
                }
                // Each list walks through all of the memory, so other connections go on in between.
                Step::FlushReplies(0)
            }
            Some(Unfinished::Watch(watcher)) => {
                watcher.take(out.bytes());
                // memcached ignores the input of watchers too.
                if input.is_empty() { Step::Partial } else { Step::Done(input.len()) }
            }
            Some(Unfinished::Value(..) | Unfinished::Mux(_)) | None => Step::Partial,
        }
    }
}

#[cfg(test)]
mod tests;
