//! Answers the requests of one application's connection: bytes in, bytes out, no I/O.
//!
//! The requests that have arrived become a [`ProxyBatch`]. Nothing more is read until its replies are out, so
//! the connection keeps its order however the nodes answer.

mod batch;
mod commands;

pub(crate) use batch::ProxyBatch;

use crate::thread::{PAUSE_MAX, ProxyThread};
use batch::{Delivery, write_answer};
use bincode::config::standard;
use bincode::{Decode, Encode};
use bytes::Bytes;
use commands::{CommandPlan, RemoteReply, ReplyPiece};
use ringcached_access::{Gate, GateClient, InputLine, Users};
use ringcached_client::internal::{BatchPace, CALLER_TIMEOUT_MS_MIN, RequestAnswer};
use ringcached_connections::{
    BUDGET_STEP_BYTES, ClientAddress, ConnectionHandler, ConnectionRecord, DetachedHandler, Next,
    Output, Pause, Pressure, Progress, SocketState,
};
use ringcached_protocol::item::{
    Delete, Failure, Get, HashedKey, Key, Op, Request, Timestamp, Wanted,
};
use ringcached_protocol::memcache::binary::{self, Head, Status, Verb};
use ringcached_protocol::memcache::text::{Read, reply};
use ringcached_protocol::memcache::{
    BUFFERED_BODY_BYTES_MAX, ItemRequest, Line, LineRequest, OtherLine, Protocol, ReplyFormat,
    Step, Tokens, ValueFormat, meta,
};
use ringcached_telemetry::{Clock, Counters, RecentRequesters};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tracing::warn;

/// The hashes of keys only tell them apart within a batch. The client places keys by the ring's own seed.
const SEED: u64 = 0;

/// A client that hangs up sooner than this has not timed out, but wants no reply. The engine wakes a session
/// whose batch has taken so long.
const CLIENT_TIMEOUT_MIN: Duration = Duration::from_millis(CALLER_TIMEOUT_MS_MIN);

/// Handles the requests of one connection.
#[derive(Debug)]
pub struct ProxySession {
    thread: Rc<ProxyThread>,
    /// None without a socket.
    connection: Option<Arc<ConnectionRecord>>,
    place: InputPlace,
    gate: Option<Box<Gate>>,
    pressure: Pressure,
    late: LateWrites,
    presence: ClientPresence,
    /// When the last batch or command began.
    began: Timestamp,
    /// Whether the input that is left has waited for a batch that failed.
    is_overdue: bool,
    /// Whether the socket has input that may have waited for long.
    has_backlog: bool,
    /// The head of a write whose large value is still to arrive.
    large_head: Option<Vec<u8>>,
    awaited: AwaitedReply,
}

/// The writes that the client may have given up on, and that are therefore refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LateWrites {
    None,
    NextBatch,
    /// It has hung up.
    All,
}

/// Whether the client still listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientPresence {
    Connected,
    /// It was still connected after waiting for so long that it may time out.
    Waiting,
    /// It has closed its side of the connection, but may still read.
    HungUp,
    /// It has timed out with requests that had yet to begin, and may have gone on through another connection. So
    /// the rest of its input is only read for what it outdates, at once and without any reply.
    Gone,
}

/// Where a session stands in its input.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct InputPlace {
    /// None until the first byte has told.
    is_binary: Option<bool>,
    /// Bytes of the first line already searched for its end.
    searched: usize,
    /// Bytes of the first line whose keys are already answered.
    answered: usize,
    /// Bytes still to arrive that are skipped, such as a refused value.
    skip_bytes: usize,
}

/// What another process needs to go on with a session: its place, and its user's name and password.
type SavedSession = (InputPlace, Option<[Vec<u8>; 2]>);

/// A session that awaits no reply, on its way to another thread.
struct DetachedProxySession {
    place: InputPlace,
    gate: Option<Box<Gate>>,
    late: LateWrites,
    presence: ClientPresence,
    is_overdue: bool,
    has_backlog: bool,
    large_head: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
enum AwaitedReply {
    #[default]
    None,
    /// With what the connection does after its replies.
    Batch(Box<ProxyBatch>, Next),
    Command(RemoteReply),
}

/// An application's connection, as its gate sees it.
#[derive(Clone, Copy)]
struct Application<'a> {
    thread: &'a ProxyThread,
    connection: Option<&'a ConnectionRecord>,
}

impl ProxySession {
    /// Creates a session on the calling thread. Tests have no `connection`.
    #[must_use]
    pub fn new(thread: &Rc<ProxyThread>, connection: Option<&Arc<ConnectionRecord>>) -> Self {
        let gate = thread.proxy().0.config.users.as_ref().map(|users| {
            let mut gate = Box::<Gate>::default();
            gate.identify(users, Vec::new());
            gate
        });
        Self {
            thread: Rc::clone(thread),
            connection: connection.cloned(),
            place: InputPlace::default(),
            gate,
            pressure: Pressure::None,
            late: LateWrites::None,
            presence: ClientPresence::Connected,
            began: Timestamp::default(),
            is_overdue: false,
            has_backlog: false,
            large_head: None,
            awaited: AwaitedReply::None,
        }
    }

    fn protocol(&self) -> Protocol {
        if self.place.is_binary == Some(true) { Protocol::Binary } else { Protocol::Text }
    }

    /// Asks the gate, if there is one. It returns the step if it has dealt with the request.
    #[inline]
    fn ask_gate(
        &mut self,
        ask: impl FnOnce(&mut Gate, Application<'_>) -> Option<Step>,
    ) -> Option<Step> {
        let application =
            Application { thread: &self.thread, connection: self.connection.as_deref() };
        ask(self.gate.as_mut()?, application)
    }

    #[inline]
    fn begin_batch(&mut self) -> Box<ProxyBatch> {
        let now = self.thread.client().now();
        if self.thread.has_expired_input(now) {
            self.late = self.late.max(LateWrites::NextBatch);
        }
        self.began = now;
        if self.presence == ClientPresence::Waiting {
            self.presence = ClientPresence::Connected;
        }
        self.thread.new_batch(now)
    }

    #[inline]
    fn end_batch(&mut self, mut batch: Box<ProxyBatch>, next: Next) {
        if self.presence == ClientPresence::Gone {
            batch.discard();
        }
        batch.send(
            &self.thread,
            if self.is_overdue { BatchPace::Overdue } else { BatchPace::Usual },
        );
        if self.late == LateWrites::NextBatch {
            self.late = LateWrites::None;
        }
        self.awaited = AwaitedReply::Batch(batch, next);
    }

    /// Adds requests to a batch until the input ends or the batch is full.
    #[inline]
    fn read_batch(&mut self, input: &[u8]) -> usize {
        let mut batch = self.begin_batch();
        let mut used = 0;
        let next = loop {
            if batch.is_full(self.pressure) {
                break Next::Write;
            }
            let (more, next) = match self.step(&mut batch, &input[used..]) {
                Step::Done(more) => (more, None),
                Step::Skip { used, rest } => {
                    self.place.skip_bytes = rest;
                    (used, None)
                }
                Step::Partial => (0, Some(Next::Read)),
                Step::FlushReplies(more) => (more, Some(Next::Write)),
                Step::Value { used: head_len, len } => {
                    self.large_head = Some(input[used..][..head_len].to_vec());
                    (head_len, Some(Next::Body(len)))
                }
                Step::AwaitLogin(more) => (more, Some(Next::Wait)),
                Step::Close(more) => (more, Some(Next::Close)),
            };
            used += more;
            if let Some(next) = next {
                break next;
            }
        };
        // A remote command only begins in a batch that has nothing else.
        if matches!(self.awaited, AwaitedReply::Command(_)) {
            self.thread.recycle(batch);
        } else {
            self.end_batch(batch, next);
        }
        used
    }

    /// Writes the replies that are there, and returns what the connection does next.
    #[inline]
    fn deliver(&mut self, has_more_input: bool, out: &mut Output) -> Next {
        let next = match &mut self.awaited {
            AwaitedReply::None => Next::Read,
            AwaitedReply::Batch(batch, then) => match batch.deliver(&self.thread, out) {
                Delivery::Waiting => return Next::Wait,
                Delivery::Partial => return Next::Write,
                Delivery::Complete => {
                    // Without requests, nothing can have arrived since the input was found incomplete.
                    let has_waited = batch.has_requests();
                    let has_more =
                        has_more_input || self.has_backlog || matches!(then, Next::Body(_));
                    // A client that never pauses gets the usual time again once a whole read has succeeded.
                    let stays_overdue = self.is_overdue && (has_more_input || !has_waited);
                    self.is_overdue = has_more && (stays_overdue || batch.has_timed_out());
                    if *then == Next::Read && has_more_input && has_waited {
                        Next::Write
                    } else {
                        *then
                    }
                }
            },
            AwaitedReply::Command(reply) => match reply.take_piece() {
                None => return reply.meanwhile(),
                Some(ReplyPiece::Bytes(piece)) => {
                    out.bytes().extend_from_slice(&piece);
                    return reply.meanwhile();
                }
                Some(ReplyPiece::End) => Next::Write,
                Some(ReplyPiece::Abort) => Next::Close,
            },
        };
        if let AwaitedReply::Batch(batch, _) = std::mem::take(&mut self.awaited) {
            self.thread.recycle(batch);
        }
        next
    }

    /// Handles one request, or part of one, at the start of the input.
    #[inline]
    fn step(&mut self, batch: &mut ProxyBatch, input: &[u8]) -> Step {
        if self.place.skip_bytes > 0 && !input.is_empty() {
            let skipped = self.place.skip_bytes.min(input.len());
            self.place.skip_bytes -= skipped;
            return Step::Done(skipped);
        }
        if let Some(step) =
            self.ask_gate(|gate, client| gate.continue_login(client, batch.local_replies()))
        {
            return step;
        }
        let Some(&first) = input.first() else { return Step::Partial };
        self.place.is_binary.get_or_insert_with(|| Protocol::sniff(first) == Protocol::Binary);
        let searched = std::mem::take(&mut self.place.searched);
        match (ItemRequest::parse(self.protocol(), input, SEED), self.protocol()) {
            (Some(command), _) => self
                .ask_gate(|gate, client| gate.check_item(client, &command, batch.local_replies()))
                .unwrap_or_else(|| self.item(batch, &command)),
            (None, Protocol::Text) => self.other_line(batch, input, searched),
            (None, Protocol::Binary) => self.other_packet(batch, input),
        }
    }

    /// Adds a command for one item, if enough of it has arrived.
    #[inline]
    fn item(&self, batch: &mut ProxyBatch, command: &ItemRequest<'_>) -> Step {
        let used = command.head_len;
        let len = command.body_len();
        if let Some(value_len) = command.value_len
            && command.key().bytes().len() + value_len
                > self.thread.limits().payload_bytes_max as usize
        {
            return self.refuse_too_large(batch, command);
        }
        if len > BUFFERED_BODY_BYTES_MAX {
            return Step::Value { used, len };
        }
        let Some(body) = command.body() else { return Step::Partial };
        if self.add_complete(batch, command, body, None) {
            Step::Done(used + len)
        } else {
            Step::FlushReplies(0)
        }
    }

    /// Returns false if the command has to wait for the next batch. `shared` has the same bytes as `body`.
    #[inline]
    fn add_complete(
        &self,
        batch: &mut ProxyBatch,
        command: &ItemRequest<'_>,
        body: &[u8],
        shared: Option<&Bytes>,
    ) -> bool {
        let Some(value) = command.value_in(body) else {
            if command.translate(b"", batch.now()).1 != (ReplyFormat::Line { noreply: true }) {
                batch.local_replies().bytes().extend_from_slice(reply::BAD_CHUNK);
            }
            return true;
        };
        command.translate_into(value, batch.now(), |request, format| {
            if !self.thread.limits().cas_enabled {
                format.hide_cas();
            }
            self.add(batch, request, format, shared.map(|body| body.slice(..value.len())))
        })
    }

    #[inline]
    fn add(
        &self,
        batch: &mut ProxyBatch,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<Bytes>,
    ) -> bool {
        if batch.conflicts_with(request) {
            return false;
        }
        if self.late != LateWrites::None && !request.reads() {
            if request.op.outdates_item() {
                self.thread.client().remove_later(request.key.bytes());
            }
            let refusal = RequestAnswer::Failed(Failure::Stalled);
            write_answer(&self.thread, request, format, refusal, batch.local_replies());
        } else {
            batch.push(request, format, shared, self.pressure);
        }
        true
    }

    #[cold]
    fn refuse_too_large(&self, batch: &mut ProxyBatch, command: &ItemRequest<'_>) -> Step {
        let (request, format) = command.translate(b"", batch.now());
        let delete = Request { op: Op::Delete(Delete::default()), ..request };
        if command.outdates_item() && !self.add(batch, &delete, &ReplyFormat::Silent, None) {
            return Step::FlushReplies(0);
        }
        format.render_failure(Failure::TooLarge, batch.local_replies().bytes());
        let refused = &self.thread.counters().store_too_large;
        refused.add(1);
        // Some applications hit the limit all day, so the lines get rarer over time.
        if refused.count().is_power_of_two() {
            let bytes = command.value_len.unwrap_or_default();
            warn!(
                "refused a value of {bytes} bytes. To allow it, restart all nodes with a higher -I"
            );
        }
        Step::Skip { used: command.head_len, rest: command.body_len() }
    }

    /// Adds the `keys` of a line that reads several. If the batch cannot take them all, this returns how
    /// many bytes of the line are left.
    fn add_many(
        &self,
        batch: &mut ProxyBatch,
        read: &Read<'_>,
        mut keys: Tokens<'_>,
    ) -> Option<usize> {
        let with_cas = read.with_cas && self.thread.limits().cas_enabled;
        let format = ReplyFormat::Value(ValueFormat { with_cas, is_one_of_many: true });
        let op = Op::Get(Get { touch: read.touch_at(batch.now()), ..Get::default() });
        loop {
            let left = keys.rest().len();
            let Some(Ok(key)) = keys.next().map(Key::new) else { break };
            let request = Request { key: HashedKey::new(SEED, key), op, wanted: Wanted::VALUE };
            if batch.is_full(self.pressure) || !self.add(batch, &request, &format, None) {
                return Some(left);
            }
        }
        batch.local_replies().bytes().extend_from_slice(reply::END);
        None
    }

    /// Handles a line that is no valid request for exactly one item.
    fn other_line(&mut self, batch: &mut ProxyBatch, input: &[u8], searched: usize) -> Step {
        let (line, used) = match Line::find(input, searched) {
            Line::Complete { text, used } => (text, used),
            Line::Partial => {
                self.place.searched = input.len();
                return Step::Partial;
            }
            Line::TooLong => return Step::Close(0),
        };
        let parsed = OtherLine::parse(line, used);
        let answered = std::mem::take(&mut self.place.answered).min(line.len());
        let checked =
            InputLine { input, used, command: parsed.command(), is_resumed: answered > 0 };
        let refused = parsed.refuse_if_fatal(batch.local_replies().bytes());
        let refused = refused.or_else(|| {
            self.ask_gate(|gate, client| gate.check_line(client, checked, batch.local_replies()))
        });
        refused.unwrap_or_else(|| match parsed.request(answered) {
            Ok(LineRequest::Read(read, keys)) => {
                let Some(left) = self.add_many(batch, &read, keys) else { return Step::Done(used) };
                // The line stays in the input, and is continued once the replies are out.
                self.place.answered = line.len() - left;
                Step::FlushReplies(0)
            }
            Ok(LineRequest::Admin(command)) => {
                let now = batch.now();
                let plan = commands::text(
                    &self.thread,
                    &command,
                    &input[..used],
                    now,
                    batch.local_replies(),
                );
                self.follow(plan, batch, used)
            }
            Ok(LineRequest::Noop) => {
                batch.local_replies().bytes().extend_from_slice(meta::reply::NOOP);
                Step::Done(used)
            }
            Err(refusal) => parsed.refuse(refusal, batch.local_replies().bytes()),
        })
    }

    /// Handles a binary request that concerns no item, or is invalid.
    fn other_packet(&mut self, batch: &mut ProxyBatch, input: &[u8]) -> Step {
        let now = batch.now();
        let out = batch.local_replies();
        let request = match Head::find(input) {
            Head::Complete(request) => request,
            Head::Partial => return Step::Partial,
            Head::Invalid(invalid) => return invalid.refuse(out.bytes()),
        };
        let used = request.header.head_len();
        let is_login = request.verb == Verb::SaslAuth;
        let handled = self.ask_gate(|gate, client| {
            let refused = gate.check_binary(client, &request, out);
            refused
                .or_else(|| is_login.then(|| gate.log_in_by_sasl(client, &request, input, out))?)
        });
        if let Some(step) = handled {
            return step;
        }
        if is_login {
            binary::reply::status(out.bytes(), &request.header, Status::Unknown);
            return Step::Skip { used, rest: request.value_len };
        }
        let plan = commands::binary(&self.thread, &request, &input[..used], now, out);
        self.follow(plan, batch, used)
    }

    /// Goes on after a command that takes `used` bytes of the input.
    fn follow(&mut self, plan: CommandPlan, batch: &mut ProxyBatch, used: usize) -> Step {
        match plan {
            CommandPlan::Done => Step::Done(used),
            CommandPlan::Close => Step::Close(used),
            CommandPlan::Remote(command) if self.presence == ClientPresence::Gone => {
                command.start_unawaited(&self.thread);
                Step::Done(used)
            }
            CommandPlan::Remote(_) if batch.has_requests() || !batch.local_replies().is_empty() => {
                Step::FlushReplies(0)
            }
            CommandPlan::Remote(command) => {
                self.awaited = AwaitedReply::Command(command.start(&self.thread));
                Step::FlushReplies(used)
            }
        }
    }

    /// Has the key of a command removed that is never going to be executed, if it is a `set` or a `delete`.
    fn remove_outdated(&self, command: &ItemRequest<'_>) {
        let (request, _) = command.translate(b"", self.thread.client().now());
        if request.op.outdates_item() && self.gate.as_deref().is_none_or(Gate::is_logged_in) {
            self.thread.client().remove_later(request.key.bytes());
        }
    }
}

impl ConnectionHandler for ProxySession {
    fn set_pressure(&mut self, pressure: Pressure) {
        self.pressure = pressure;
    }

    fn input_was_paused(&mut self, pause: Pause) {
        if pause.has_hung_up && pause.length >= CLIENT_TIMEOUT_MIN {
            self.late = LateWrites::All;
        } else if pause.length >= PAUSE_MAX {
            self.late = self.late.max(LateWrites::NextBatch);
        }
    }

    /// A client gives up by closing its connection, and may then write newer values on another. So input that
    /// has waited for long is only executed while its client is still there.
    #[inline]
    fn inspect_socket(&mut self, look: impl FnOnce() -> SocketState) {
        let now = self.thread.client().now();
        let is_slow = matches!(self.awaited, AwaitedReply::Batch(..))
            && self.thread.is_long(now.since(self.began));
        if self.thread.is_behind(now) || is_slow || self.is_overdue || self.has_backlog {
            let SocketState { has_input, has_hung_up } = look();
            self.has_backlog = has_input;
            if has_hung_up {
                self.late = LateWrites::All;
            }
        }
    }

    #[inline]
    fn watches_for_hang_up(&self) -> bool {
        let is_connected =
            matches!(self.presence, ClientPresence::Connected | ClientPresence::Waiting);
        match &self.awaited {
            AwaitedReply::None => false,
            AwaitedReply::Batch(batch, _) => {
                batch.has_awaited_write() || is_connected && batch.is_sent()
            }
            AwaitedReply::Command(reply) => is_connected && reply.meanwhile() == Next::Wait,
        }
    }

    fn client_hung_up(&mut self, has_more_input: bool) {
        if let AwaitedReply::Batch(batch, _) = &mut self.awaited {
            batch.hang_up();
        }
        let has_timed_out = self.presence == ClientPresence::Waiting;
        self.presence = ClientPresence::HungUp;
        if has_timed_out && (has_more_input || self.large_head.is_some()) {
            self.presence = ClientPresence::Gone;
            self.late = LateWrites::All;
            match &mut self.awaited {
                AwaitedReply::Batch(batch, _) => batch.discard(),
                AwaitedReply::Command(reply) => reply.discard(),
                AwaitedReply::None => {}
            }
        }
    }

    fn request_bytes(&self, input: &[u8]) -> Option<usize> {
        let request = ItemRequest::parse(self.protocol(), input, SEED)?;
        Some(request.head_len + request.body_len())
    }

    fn answer(&mut self, input: &[u8], out: &mut Output) -> Progress {
        let used =
            if matches!(self.awaited, AwaitedReply::None) { self.read_batch(input) } else { 0 };
        Progress { used, next: self.deliver(used < input.len(), out) }
    }

    fn body(&mut self, body: Vec<u8>, out: &mut Output) -> Progress {
        let head = self.large_head.take().unwrap_or_default();
        let mut batch = self.begin_batch();
        if let Some(command) = ItemRequest::parse(self.protocol(), &head, SEED) {
            let body = Bytes::from(body);
            self.add_complete(&mut batch, &command, &body, Some(&body));
        }
        self.end_batch(batch, Next::Read);
        Progress { used: 0, next: self.deliver(false, out) }
    }

    fn held(&self) -> usize {
        if let AwaitedReply::Batch(batch, _) = &self.awaited { batch.held() } else { 0 }
    }

    fn forwarded(&self) -> usize {
        if let AwaitedReply::Batch(batch, _) = &self.awaited { batch.sent_bytes() } else { 0 }
    }

    /// Removes the keys of the sets and deletes in it, by the rules of a node.
    fn drop_input(&mut self, input: &[u8]) {
        let is_closing = matches!(self.awaited, AwaitedReply::Batch(_, Next::Close));
        if self.large_head.is_some() || is_closing {
            return;
        }
        let protocol = self.protocol();
        let requests = input.get(self.place.skip_bytes..).unwrap_or_default();
        for command in ItemRequest::all_in(protocol, requests, SEED) {
            if command.body().is_some() || command.body_len() >= BUDGET_STEP_BYTES {
                self.remove_outdated(&command);
            }
        }
    }

    fn abandon(&mut self) {
        self.awaited = AwaitedReply::None;
    }

    fn has_pending_output(&mut self, waker: &Waker) -> bool {
        let is_ready = match &mut self.awaited {
            AwaitedReply::Batch(batch, _) => batch.is_ready(waker),
            AwaitedReply::Command(reply) => reply.is_ready(waker),
            AwaitedReply::None => {
                return self.gate.as_mut().is_some_and(|gate| gate.is_login_checked(waker));
            }
        };
        // On a busy machine, the time at which a hang-up is noticed says nothing about how long the client waited.
        // The engine can go by that time, because a lock that it undoes needlessly is reported as not taken. Here,
        // a mistake would drop the replies of a client that still reads them.
        if !is_ready
            && self.presence == ClientPresence::Connected
            && self.thread.client().now().since(self.began) >= CLIENT_TIMEOUT_MIN
        {
            self.presence = ClientPresence::Waiting;
        }
        is_ready
    }

    fn suspend(&mut self, input: &mut Vec<u8>) -> Option<Vec<u8>> {
        if !matches!(self.awaited, AwaitedReply::None) {
            return None;
        }
        input.extend(self.large_head.take().unwrap_or_default());
        let login = self.gate.as_ref().and_then(|gate| gate.credentials());
        let saved: SavedSession = (self.place, login.map(|pair| pair.map(<[u8]>::to_vec)));
        bincode::encode_to_vec(saved, standard()).ok()
    }

    fn resume(&mut self, saved: &[u8]) {
        // Without a session, the connection has waited for this process to start, and nobody knows how long.
        self.has_backlog = saved.is_empty();
        let Ok(((place, login), _)) =
            bincode::decode_from_slice::<SavedSession, _>(saved, standard())
        else {
            return;
        };
        self.place = place;
        if let Some([name, password]) = login {
            self.ask_gate(|gate, client| {
                gate.log_in_again(client, &name, &password);
                None
            });
        }
    }

    fn detach(&mut self) -> Option<DetachedHandler> {
        // Another thread would not know that the unread writes have waited through a stall of this one.
        let has_old_input = self.thread.is_behind(self.thread.client().now());
        if has_old_input || !matches!(self.awaited, AwaitedReply::None) {
            return None;
        }
        Some(Box::new(DetachedProxySession {
            place: self.place,
            gate: self.gate.take(),
            late: self.late,
            presence: self.presence,
            is_overdue: self.is_overdue,
            has_backlog: self.has_backlog,
            large_head: self.large_head.take(),
        }))
    }

    fn attach(&mut self, state: DetachedHandler) {
        let session =
            state.downcast::<DetachedProxySession>().expect("all threads of a proxy run sessions");
        self.place = session.place;
        self.gate = session.gate;
        self.late = session.late;
        self.presence = session.presence;
        self.is_overdue = session.is_overdue;
        self.has_backlog = session.has_backlog;
        self.large_head = session.large_head;
    }
}

impl Drop for ProxySession {
    /// A client that has to wait for memory may give up in the middle of a `set`.
    fn drop(&mut self) {
        if let Some(head) = &self.large_head
            && let Some(command) = ItemRequest::parse(self.protocol(), head, SEED)
        {
            self.remove_outdated(&command);
        }
    }
}

impl GateClient for Application<'_> {
    fn peer(&self) -> &ClientAddress {
        self.connection.map_or(&ClientAddress::Unix, |connection| &connection.peer)
    }

    fn users(&self) -> Option<&Users> {
        self.thread.proxy().0.config.users.as_ref()
    }

    fn clock(&self) -> &Clock {
        &self.thread.proxy().0.clock
    }

    fn counters(&self) -> &Counters {
        self.thread.counters()
    }

    fn denials(&self) -> &RecentRequesters {
        &self.thread.proxy().0.denials
    }

    /// A proxy has no rate limits of its own, so its gate refuses no request that would count.
    fn count_errors(&self, _: &Op<'_>, _: Wanted, _: u32) {}
}
