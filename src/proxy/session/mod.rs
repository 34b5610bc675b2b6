//! Answers the requests of one application's connection: bytes in, bytes out, no I/O.
//!
//! The [`RequestReader`] turns the input into requests, which a [`ProxySink`] collects in a [`HeldBatch`]. No more
//! input is read until the batch's replies are written, so replies stay in order whatever order the nodes answer in.

mod commands;
mod sender;
mod sink;
mod timing;
mod watch;

use crate::thread::{ClockReading, ProxyThread, WRITE_WAIT_MAX};
use bincode::config::standard;
use commands::{RelayedReply, ReplyPiece};
use ringcached_access::{GateClient, Users};
use ringcached_connections::{
    ClientAddress, ConnectionHandler, ConnectionRecord, DetachedHandler, InputPause, Next, Output,
    Pressure, Progress, SocketState,
};
use ringcached_delivery::{BatchPace, RequestAnswer};
use ringcached_pipeline::{
    BatchReport, HeldBatch, InputPosition, LateWrites, OverdueInput, RepliesWritten, RequestReader,
};
use ringcached_protocol::item::{CLIENT_TIMEOUT_MIN, Op, Timestamp, Wanted};
use ringcached_telemetry::{Clock, Counters, LatencySample, RecentRequesters};
use sender::{ProxySender, write_answer};
use sink::ProxySink;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;
use timing::ApplicationTimer;

/// Any seed will do, because the session only uses hashes to tell the keys of a batch apart. The cluster client routes
/// keys with the ring's own seed.
const KEY_HASH_SEED: u64 = 0;

/// Handles the requests of one connection.
pub struct ProxySession {
    thread: Rc<ProxyThread>,
    /// `None` in tests, which have no socket.
    connection: Option<Arc<ConnectionRecord>>,
    input: ProxyInput,
    pressure: Pressure,
    /// When the last batch or command began.
    batch_started_at: Timestamp,
    timer: ApplicationTimer,
    /// When the socket was last inspected. The step that directly follows reuses this instead of reading the clock.
    inspected_at: Option<ClockReading>,
    awaited_reply: AwaitedReply,
}

/// A session's input state. It is the only part that moves to another thread with the connection.
#[derive(Default)]
struct ProxyInput {
    reader: RequestReader,
    late_writes: LateWrites,
    client_presence: ClientPresence,
    overdue_input: OverdueInput,
    /// Whether the socket has input that may have waited for a long time.
    has_backlog: bool,
    /// The head of a write whose large value is still to arrive.
    large_value_head: Option<Vec<u8>>,
}

/// Whether the client is still waiting for replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ClientPresence {
    #[default]
    Connected,
    /// The client is still connected, but has waited for so long that it may time out.
    MayTimeOut,
    /// The client has closed its side of the connection, but may still read.
    HungUp,
    /// The client has timed out with requests that had not started yet, and may have continued on another connection.
    /// The rest of its input is only parsed to remove the keys that its writes make stale, and gets no replies.
    TimedOut,
}

/// The state that another process needs to continue a session: the input position, and the user's name and password.
type SavedSession = (InputPosition, Option<[Vec<u8>; 2]>);

#[derive(Default)]
enum AwaitedReply {
    #[default]
    None,
    /// A batch in flight, and what the connection does after writing its replies.
    Batch(Box<HeldBatch>, ProxySender, Next),
    Command(RelayedReply),
}

/// An application's connection and the thread that serves it, which is the context for access checks.
#[derive(Clone, Copy)]
struct ApplicationConnection<'a> {
    thread: &'a ProxyThread,
    connection: Option<&'a ConnectionRecord>,
}

impl ProxySession {
    /// Creates a session on the calling thread. Tests have no `connection`.
    #[must_use]
    pub fn new(thread: &Rc<ProxyThread>, connection: Option<&Arc<ConnectionRecord>>) -> Self {
        let mut input = ProxyInput::default();
        if let Some(users) = &thread.proxy().0.config.users {
            input.reader.ensure_gate().reset_login(users, Vec::new());
        }
        Self {
            thread: Rc::clone(thread),
            connection: connection.cloned(),
            input,
            pressure: Pressure::None,
            batch_started_at: Timestamp::default(),
            timer: ApplicationTimer::default(),
            inspected_at: None,
            awaited_reply: AwaitedReply::None,
        }
    }

    /// Lets `read` add requests to a new batch, and sends the batch to the nodes. Returns the input bytes consumed.
    #[inline]
    fn read_batch(
        &mut self,
        read: impl FnOnce(&mut RequestReader, &mut ProxySink<'_>) -> Progress,
    ) -> usize {
        let ClockReading { time: now, ns } =
            self.inspected_at.take().unwrap_or_else(|| self.thread.read_clock());
        self.timer.begin(&self.thread, ns);
        if self.thread.has_expired_input(now) {
            self.input.late_writes.record_expired_input();
        }
        self.batch_started_at = now;
        if self.input.client_presence == ClientPresence::MayTimeOut {
            self.input.client_presence = ClientPresence::Connected;
        }
        let mut batch = self.thread.new_batch(now);
        let mut sink = ProxySink {
            application: ApplicationConnection::new(&self.thread, self.connection.as_deref()),
            batch: &mut batch,
            pressure: self.pressure,
            refuses_writes: self.input.late_writes.are_refused(),
            has_client_timed_out: self.input.client_presence == ClientPresence::TimedOut,
            large_value_head: &mut self.input.large_value_head,
            relayed_reply: None,
        };
        let Progress { used, next } = read(&mut self.input.reader, &mut sink);
        // A relayed command only starts while the batch is empty, so the batch can be recycled.
        if let Some(reply) = sink.relayed_reply {
            self.thread.recycle(batch);
            self.timer.clear_arrival_time();
            self.awaited_reply = AwaitedReply::Command(reply);
            return used;
        }
        if self.input.client_presence == ClientPresence::TimedOut {
            *batch = HeldBatch::default();
        }
        let mut sender = ProxySender::new(&self.thread, self.input.overdue_input.pace());
        batch.send(&mut sender);
        self.input.late_writes.end_batch(next == Next::Write);
        self.awaited_reply = AwaitedReply::Batch(batch, sender, next);
        used
    }

    /// Writes the replies that are ready, and returns what the connection does next.
    #[inline]
    fn write_ready_replies(&mut self, has_more_input: bool, out: &mut Output) -> Next {
        let next = match &mut self.awaited_reply {
            AwaitedReply::None => Next::Read,
            AwaitedReply::Batch(batch, sender, then) => {
                if !batch.prepare_answers(sender) {
                    return Next::Wait;
                }
                // A batch without requests hasn't waited, so no input can have arrived since the input was found
                // incomplete.
                let has_waited = batch.pending_reply_count() > 0;
                // A request that has failed has probably taken all the time that it had.
                let mut has_failed = false;
                let now = self.inspected_at.take().unwrap_or_else(|| self.thread.read_clock());
                let latency = LatencySample::from_ns(self.timer.elapsed_ns(now.ns));
                let latencies = self.thread.latencies();
                let written = batch.write_replies(out, |one, out| {
                    latencies.record_request(&one.request.op, latency);
                    has_failed |= matches!(
                        one.answer,
                        RequestAnswer::Unanswered { .. } | RequestAnswer::Failed(_)
                    );
                    write_answer(&self.thread, &one.request, &one.format, one.answer, out);
                });
                let has_more =
                    has_more_input || self.input.has_backlog || matches!(then, Next::Body(_));
                let report =
                    BatchReport { elapsed: now.time.since(self.batch_started_at), has_failed };
                self.input.overdue_input.record(report, self.thread.deadline());
                // A client that sends continuously has caught up once all the input of one socket read has been
                // answered without a failure.
                if !has_more || has_waited && !has_failed && !has_more_input {
                    self.input.overdue_input.mark_caught_up();
                }
                if written == RepliesWritten::Partial {
                    return Next::Write;
                }
                let application =
                    ApplicationConnection::new(&self.thread, self.connection.as_deref());
                self.timer.end(application, batch, now.ns);
                // Keep the arrival time if the batch was full, because the rest of the input has waited just as long.
                if *then != Next::Write || !has_more_input {
                    self.timer.clear_arrival_time();
                }
                if *then == Next::Read && has_more_input && has_waited {
                    Next::Write
                } else {
                    *then
                }
            }
            AwaitedReply::Command(reply) => match reply.take_piece() {
                None => return reply.next_while_waiting(),
                Some(ReplyPiece::Bytes(piece)) => {
                    out.bytes().extend_from_slice(&piece);
                    return reply.next_while_waiting();
                }
                Some(ReplyPiece::End) => Next::Write,
                Some(ReplyPiece::Abort) => Next::Close,
            },
        };
        if let AwaitedReply::Batch(batch, ..) = std::mem::take(&mut self.awaited_reply) {
            self.thread.recycle(batch);
        }
        next
    }
}

impl ConnectionHandler for ProxySession {
    #[inline]
    fn input_ready_since(&mut self, since: Option<Instant>) {
        if let (Some(since), AwaitedReply::None) = (since, &self.awaited_reply) {
            self.timer.record_input_since(self.thread.ns_at(since));
        }
    }

    fn set_pressure(&mut self, pressure: Pressure) {
        self.pressure = pressure;
    }

    fn input_was_paused(&mut self, pause: InputPause) {
        self.input.late_writes.record_pause(pause, WRITE_WAIT_MAX);
        let now_ns = self.thread.read_clock().ns;
        self.timer.record_input_since(now_ns.saturating_sub(pause.length.as_nanos() as u64));
    }

    /// A client gives up by closing its connection, and may then write newer values on another connection. So input
    /// that has waited for a long time is only executed while its client is still connected.
    #[inline]
    fn inspect_socket(&mut self, look: impl FnOnce() -> SocketState) {
        let now = self.inspected_at.insert(self.thread.read_clock()).time;
        let is_slow = matches!(self.awaited_reply, AwaitedReply::Batch(..))
            && self.thread.is_near_timeout(now.since(self.batch_started_at));
        let has_waited = self.input.overdue_input.is_overdue() || self.input.has_backlog;
        if self.thread.has_stall_backlog(now) || is_slow || has_waited {
            let SocketState { has_input, has_hung_up } = look();
            self.input.has_backlog = has_input;
            if has_hung_up {
                self.input.late_writes.record_hang_up();
            }
        }
    }

    #[inline]
    fn watches_for_hang_up(&self) -> bool {
        let is_connected = matches!(
            self.input.client_presence,
            ClientPresence::Connected | ClientPresence::MayTimeOut
        );
        match &self.awaited_reply {
            AwaitedReply::None => false,
            AwaitedReply::Batch(batch, sender, _) => {
                batch.is_in_flight()
                    && (is_connected || batch.has_writes() && !sender.has_hung_up())
            }
            AwaitedReply::Command(reply) => {
                is_connected && reply.next_while_waiting() == Next::Wait
            }
        }
    }

    fn client_hung_up(&mut self, has_more_input: bool) {
        if let AwaitedReply::Batch(_, sender, _) = &mut self.awaited_reply {
            sender.hang_up();
        }
        let has_timed_out = self.input.client_presence == ClientPresence::MayTimeOut;
        self.input.client_presence = ClientPresence::HungUp;
        if has_timed_out && (has_more_input || self.input.large_value_head.is_some()) {
            self.input.client_presence = ClientPresence::TimedOut;
            self.input.late_writes.record_hang_up();
            match &mut self.awaited_reply {
                AwaitedReply::Batch(batch, sender, _) => {
                    **batch = HeldBatch::default();
                    *sender = ProxySender::new(&self.thread, BatchPace::Normal);
                }
                AwaitedReply::Command(reply) => reply.discard(),
                AwaitedReply::None => {}
            }
        }
    }

    fn request_bytes(&self, input: &[u8]) -> Option<usize> {
        self.input.reader.request_bytes(input)
    }

    fn answer(&mut self, input: &[u8], out: &mut Output) -> Progress {
        let used = match self.awaited_reply {
            AwaitedReply::None => self.read_batch(|reader, sink| reader.read_batch(input, sink)),
            AwaitedReply::Batch(..) | AwaitedReply::Command(_) => 0,
        };
        Progress { used, next: self.write_ready_replies(used < input.len(), out) }
    }

    fn handle_body(&mut self, body: Vec<u8>, out: &mut Output) -> Progress {
        let head = self.input.large_value_head.take().unwrap_or_default();
        let used = self.read_batch(|reader, sink| {
            reader.read_large_value(&head, body, sink);
            Progress { used: 0, next: Next::Read }
        });
        Progress { used, next: self.write_ready_replies(false, out) }
    }

    fn held_bytes(&self) -> usize {
        if let AwaitedReply::Batch(batch, ..) = &self.awaited_reply {
            batch.held_bytes()
        } else {
            0
        }
    }

    fn forwarded_bytes(&self) -> usize {
        if let AwaitedReply::Batch(batch, ..) = &self.awaited_reply {
            batch.in_flight_bytes()
        } else {
            0
        }
    }

    fn drop_input(&mut self, input: &[u8]) {
        let is_closing = matches!(self.awaited_reply, AwaitedReply::Batch(.., Next::Close));
        if self.input.large_value_head.is_some() || is_closing {
            return;
        }
        let client = self.thread.client();
        let application = ApplicationConnection::new(&self.thread, self.connection.as_deref());
        let reader = &mut self.input.reader;
        reader
            .drop_input(input, application, KEY_HASH_SEED, |key| client.remove_later(key.bytes()));
    }

    fn abandon(&mut self) {
        self.awaited_reply = AwaitedReply::None;
    }

    fn has_pending_output(&mut self, waker: &Waker) -> bool {
        let is_ready = match &mut self.awaited_reply {
            AwaitedReply::Batch(batch, sender, _) => batch.is_ready(sender, waker),
            AwaitedReply::Command(reply) => reply.is_ready(waker),
            AwaitedReply::None => {
                return self.input.reader.gate().is_some_and(|gate| gate.is_login_checked(waker));
            }
        };
        // Record that the client was seen waiting. On a busy machine, the time at which a hang-up is noticed says
        // nothing about how long the client waited. The cluster client can rely on that time, because a lock that it
        // undoes needlessly is reported as not taken. Here, a mistake would drop the replies of a client that is still
        // reading them.
        if !is_ready
            && self.input.client_presence == ClientPresence::Connected
            && self.thread.client().now().since(self.batch_started_at) >= CLIENT_TIMEOUT_MIN
        {
            self.input.client_presence = ClientPresence::MayTimeOut;
        }
        is_ready
    }

    fn suspend(&mut self, input: &mut Vec<u8>) -> Option<Vec<u8>> {
        if !matches!(self.awaited_reply, AwaitedReply::None) {
            return None;
        }
        input.extend(self.input.large_value_head.take().unwrap_or_default());
        let position = self.input.reader.position();
        let login = self.input.reader.gate().and_then(|gate| gate.credentials());
        let saved: SavedSession = (position, login.map(|pair| pair.map(<[u8]>::to_vec)));
        bincode::encode_to_vec(saved, standard()).ok()
    }

    fn resume(&mut self, saved: &[u8]) {
        // A connection without a saved session has waited for this process to start, for an unknown time.
        self.input.has_backlog = saved.is_empty();
        let Ok(((position, login), _)) =
            bincode::decode_from_slice::<SavedSession, _>(saved, standard())
        else {
            return;
        };
        self.input.reader.resume_at(position);
        if let (Some([name, password]), Some(gate)) = (login, self.input.reader.gate()) {
            let application = ApplicationConnection::new(&self.thread, self.connection.as_deref());
            gate.restore_login(application, &name, &password);
        }
    }

    fn detach(&mut self) -> Option<DetachedHandler> {
        // Another thread would not know that the unread writes have waited through a stall of this one.
        let has_old_input = self.thread.has_stall_backlog(self.thread.client().now());
        if has_old_input || !matches!(self.awaited_reply, AwaitedReply::None) {
            return None;
        }
        Some(Box::new(std::mem::take(&mut self.input)))
    }

    fn attach(&mut self, state: DetachedHandler) {
        self.input = *state.downcast().expect("all threads of a proxy run sessions");
    }
}

impl Drop for ProxySession {
    /// Removes the key of a partly received `set`, because a client that has to wait for memory may give up halfway.
    fn drop(&mut self) {
        if let Some(head) = &self.input.large_value_head {
            let client = self.thread.client();
            self.input
                .reader
                .drop_large_value(head, KEY_HASH_SEED, |key| client.remove_later(key.bytes()));
        }
    }
}

impl<'a> ApplicationConnection<'a> {
    #[inline]
    fn new(thread: &'a ProxyThread, connection: Option<&'a ConnectionRecord>) -> Self {
        Self { thread, connection }
    }
}

impl GateClient for ApplicationConnection<'_> {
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

    fn denial_log_limiter(&self) -> &RecentRequesters {
        &self.thread.proxy().0.denials
    }

    /// A proxy has no rate limits of its own, so its gate refuses no request that would count.
    fn count_errors(&self, _: &Op<'_>, _: Wanted, _: u32) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are part of a handover, so a change needs a new version of that exchange.
    #[test]
    fn the_bytes_of_a_saved_session_never_change() {
        let golden = b"\x01\x01\x02\x03\x04\x01\x01n\x01p";
        let ((position, login), len): (SavedSession, _) =
            bincode::decode_from_slice(golden, standard()).unwrap();
        assert_eq!(
            format!("{position:?}"),
            "InputPosition { is_binary: Some(true), searched_bytes: 2, answered_bytes: 3, skip_bytes: 4 }"
        );
        assert_eq!((login, len), (Some([b"n", b"p"].map(Vec::from)), golden.len()));
    }
}
