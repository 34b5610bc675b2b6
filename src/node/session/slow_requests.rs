//! The log of slow requests.

use super::state::Session;
use super::timing::LocalPart;
use crate::observe::latency::RequestCounts;
use crate::peers::batch::SentBatch;
use crate::router::timing::BatchStart;
use ringcached_protocol::item::{KEY_BYTES_MAX, Timestamp, UriEncoded};
use ringcached_protocol::memcache::binary::{Head, REQUEST_MAGIC};
use ringcached_protocol::memcache::text::{self, Command};
use ringcached_protocol::memcache::{ItemRequest, Protocol, Tokens, line_of};
use ringcached_report::SlowRequest;
use ringcached_ring::NodeId;
use std::time::Duration;

/// Maximum bytes of a command's name. All commands are shorter.
const COMMAND_BYTES_MAX: usize = 16;

impl Session {
    /// Logs a slow batch that this node answered alone. Without requests for keys it is none: the
    /// connection may watch the log, list all items, or have sent a part of a value.
    #[cold]
    pub(super) fn log_slow_batch(
        &self,
        start: BatchStart,
        elapsed: Duration,
        requests: RequestCounts,
        input: &[u8],
    ) {
        let local_part = LocalPart::new(start, elapsed, &[], input);
        let time_ms = self.router.wall_ms();
        let batch = requests.total();
        if batch > 0 && self.shared().slow_log.has_room(time_ms, local_part.took()) {
            self.log_slow(SlowRequest { time_ms, batch, ..local_part.times() }, input);
        }
    }

    /// Logs a slow batch that has waited for the calls of these `rounds`.
    #[cold]
    pub(super) fn log_slow_wait(
        &self,
        rounds: &[SentBatch],
        local_part: &LocalPart,
        batch: u64,
        waited: Duration,
    ) {
        let time_ms = self.router.wall_ms();
        let total = local_part.took() + waited;
        if !self.shared().slow_log.has_room(time_ms, total) {
            return;
        }
        let end = WaitEnd::of(rounds, self.now());
        let copies = end.copies.min(waited);
        let name = |node| self.shared().cluster.overview().members.name(node);
        let times = SlowRequest {
            time_ms,
            batch,
            total_s: total.as_secs_f64(),
            primary_s: waited.saturating_sub(copies).as_secs_f64(),
            copies_s: copies.as_secs_f64(),
            waited_for: end.node.map(name),
            ..local_part.times()
        };
        self.log_slow(times, end.request.unwrap_or(&local_part.request));
    }

    fn log_slow(&self, times: SlowRequest, request: &[u8]) {
        let protocol = match request.first() {
            // Deletes that this node forwards by itself are binary, whatever the client speaks.
            Some(&REQUEST_MAGIC) => Protocol::Binary,
            _ => self.protocol.unwrap_or(Protocol::Text),
        };
        let (command, key) = describe(protocol, request);
        let address = self.client_address();
        let client = address.map_or_else(|| "unix".to_owned(), |address| address.to_string());
        self.shared().slow_log.add(SlowRequest { client, command, key, ..times });
    }
}

/// The call that a batch waited for longest.
#[derive(Default)]
struct WaitEnd<'a> {
    /// The node that was called.
    node: Option<NodeId>,
    /// The first request that this node executed, if it did any.
    request: Option<&'a [u8]>,
    /// The time since the copies were sent, if one of them ended the wait.
    copies: Duration,
}

impl<'a> WaitEnd<'a> {
    fn of(rounds: &'a [SentBatch], now: Timestamp) -> Self {
        // Another owner has answered in place of a node that is late, and is not to blame.
        let late_read = |sent: &'a SentBatch| {
            let mut calls = (0..).zip(&sent.calls);
            calls.find(|(number, call)| {
                call.has_requests() && !call.is_hedge() && sent.completion.is_open(*number)
            })
        };
        if let Some((_, call)) = rounds.iter().find_map(late_read) {
            let (_, request) = call.request(0);
            return Self { node: Some(call.to), request: Some(request), copies: Duration::ZERO };
        }
        let last_ended = |sent: &'a SentBatch| Some((sent, sent.completion.last_ended()?));
        let ended = rounds.iter().filter_map(last_ended);
        // Rounds that ended earlier are gone, so a complete one has ended the wait.
        let Some((sent, call)) = ended.max_by_key(|(sent, _)| sent.completion.is_complete()) else {
            return Self::default();
        };
        let call = sent.calls.get(usize::from(call));
        let node = call.map(|call| call.to);
        if let Some(call) = call.filter(|call| call.has_requests()) {
            let (_, request) = call.request(0);
            return Self { node, request: Some(request), copies: Duration::ZERO };
        }
        let copies = Duration::from_millis(now.unix_ms().saturating_sub(sent.at.unix_ms()));
        Self { node, request: None, copies }
    }
}

/// The command and the first key of a request, as the slow log shows them.
fn describe(protocol: Protocol, request: &[u8]) -> (String, String) {
    // The hash is not needed, so any seed will do.
    let for_item = ItemRequest::parse(protocol, request, 0);
    let key = match (&for_item, text::parse(line_of(request))) {
        (Some(request), _) => request.key().bytes(),
        (None, Ok(Command::Read(mut read))) => {
            read.keys.find(|key| key.len() <= KEY_BYTES_MAX).unwrap_or_default()
        }
        (None, _) => b"",
    };
    let command = match protocol {
        Protocol::Text => Tokens::new(line_of(request)).next().unwrap_or_default(),
        Protocol::Binary => match Head::find(request) {
            Head::Complete(request) => request.name().as_bytes(),
            _ => b"",
        },
    };
    // A client may send anything.
    let command = &command[..command.len().min(COMMAND_BYTES_MAX)];
    (UriEncoded(command).to_string(), UriEncoded(key).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::accounting::CountedRequest;
    use crate::peers::batch::OutgoingBatch;
    use crate::peers::completion::{CallOutcome, Completion};
    use crate::router::{Route, Router};
    use crate::session::forwarded_request::{RequestKind, Retry};
    use crate::session::pending_reply::{PendingReply, ReplyState};
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_net::{ConnectionHandler, Next, Output, Progress};
    use ringcached_protocol::item::Key;
    use ringcached_wire::ExecuteAs;
    use std::rc::Rc;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    use std::thread;
    use std::time::Instant;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    /// The next batch of a session has waited for this long.
    fn answer_after(session: &mut Session, queued: Duration, input: &str) -> (Progress, String) {
        let mut out = Output::default();
        session.input_ready_since(Instant::now().checked_sub(queued));
        let progress = session.answer(input.as_bytes(), &mut out);
        (progress, String::from_utf8(out.take()).unwrap())
    }

    #[test]
    fn a_request_that_waits_for_its_own_node_is_not_counted_as_forwarded() {
        let clock_ms = Arc::new(AtomicU64::new(START_MS));
        let shared = node_of(&[ME], &clock_ms);
        let mut session = Session::new(&shared, 0);
        for request in ["set k 0 0 1\r\n1\r\n", "get k\r\n"].map(str::as_bytes) {
            let counted = CountedRequest::of_command(&text::parse(line_of(request)).unwrap());
            let kind = RequestKind { counted, ..RequestKind::WRITE };
            let retry = Retry::new(Protocol::Text, request.to_vec(), kind);
            let reply = PendingReply::new(0, 0, ReplyState::Retry(Box::new(retry)));
            session.pending().push(PendingReply { counted, ..reply });
        }
        session.end_batch(Next::Read, &mut Output::default());
        assert_eq!(finish(&mut session, &clock_ms), "STORED\r\nVALUE k 0 1\r\n1\r\nEND\r\n");
        let sums = shared.sums();
        assert_eq!((sums.requests(), sums.requests_forwarded), (2, 0));
        assert_eq!(shared.sums_for_peers().requests(), 0);
    }

    /// The delete after a refused value is a text request, whatever the protocol of the client.
    #[test]
    fn a_delete_that_had_to_wait_is_executed_for_a_binary_client() {
        let clock_ms = Arc::new(AtomicU64::new(START_MS));
        let shared = node_of(&[ME], &clock_ms);
        let mut reader = Session::new(&shared, 0);
        assert_eq!(answer_after(&mut reader, Duration::ZERO, "ms k 1\r\n1\r\n").1, "HD\r\n");
        let mut session = Session::new(&shared, 0);
        session.protocol = Some(Protocol::Binary);
        let retry = Retry::new(Protocol::Text, b"md k q\r\n".to_vec(), RequestKind::SILENT_WRITE);
        session.pending().push(PendingReply::new(0, 0, ReplyState::Retry(Box::new(retry))));
        session.end_batch(Next::Read, &mut Output::default());
        assert_eq!(finish(&mut session, &clock_ms), "");
        assert_eq!(answer_after(&mut reader, Duration::ZERO, "mg k\r\n").1, "EN\r\n");
    }

    /// Lets time pass until a waiting batch has its replies.
    fn finish(session: &mut Session, clock_ms: &AtomicU64) -> String {
        loop {
            assert!(clock_ms.fetch_add(50, Ordering::Relaxed) < START_MS + 60_000);
            session.shared().cluster.tick(session.shared().now());
            let (progress, reply) = answer_after(session, Duration::ZERO, "");
            if progress.next != Next::Wait {
                return reply;
            }
        }
    }

    #[test]
    fn slow_batches_are_logged_with_their_first_request() {
        let shared = node_of(&[ME], &Arc::new(AtomicU64::new(START_MS)));
        shared.cluster.tick(shared.now());
        let mut session = Session::new(&shared, 0);
        let queued = Duration::from_secs(3);
        answer_after(&mut session, Duration::ZERO, "get fast\r\n");
        for input in ["version\r\n", "set part 0 0 9\r\nhalf", "", "lru_crawler metadump all\r\n"] {
            answer_after(&mut Session::new(&shared, 0), queued, input);
        }
        assert_eq!(shared.slow_log.latest(9), [], "none is a slow request for a key");
        answer_after(&mut session, queued, "gets a:b c\r\nset d 0 0 1\r\n1\r\n");
        let [slow] = &shared.slow_log.latest(9)[..] else { panic!("one batch was slow") };
        assert_eq!((&slow.command[..], &slow.key[..], slow.batch), ("gets", "a%3Ab", 3));
        assert!(slow.queue_s >= 3.0, "{slow:?}");
        assert_eq!((slow.primary_s, slow.copies_s, &slow.waited_for), (0.0, 0.0, &None));
        // The rest of a refused value comes first.
        session.skip_bytes = 7;
        answer_after(&mut session, queued, "value\r\nget e\r\n");
        let slow = &shared.slow_log.latest(1)[0];
        assert_eq!((&slow.command[..], &slow.key[..]), ("get", "e"));
    }

    #[test]
    fn waits_for_locks_are_no_execution() {
        let shared = node_of(&[ME], &Arc::new(AtomicU64::new(START_MS)));
        shared.cluster.tick(shared.now());
        let session = Session::new(&shared, 0);
        session.counters().cmd_get.add(1);
        let requests = session.router.take_request_counts();
        let start = session.router.start_batch();
        let key = session.router.hashed(Key::new(b"k").unwrap());
        let lock_briefly = || shared.store.version(key, shared.now());
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    lock_briefly();
                }
            });
            let has_waited = || ringcached_store::lock_wait() > start.lock_wait;
            while !has_waited() && start.began.elapsed() < Duration::from_secs(20) {
                lock_briefly();
            }
            is_over.store(true, Ordering::Relaxed);
        });
        let elapsed = start.began.elapsed();
        session.log_slow_batch(start, elapsed, requests, b"get k\r\n");
        let slow = &shared.slow_log.latest(1)[0];
        assert!(slow.lock_s > 0.0 && slow.execute_s > 0.0, "{slow:?}");
        for sum_s in [slow.total_s, slow.lock_s + slow.execute_s] {
            assert!((sum_s - elapsed.as_secs_f64()).abs() < 1e-6, "{elapsed:?}: {slow:?}");
        }
    }

    #[test]
    fn requests_without_an_answer_are_logged_and_counted_once() {
        let clock_ms = Arc::new(AtomicU64::new(START_MS));
        let shared = node_of(&[ME, OTHER], &clock_ms);
        let mut session = Session::new(&shared, 0);
        let hash = |key: &String| session.router.hashed(Key::new(key.as_bytes()).unwrap()).hash;
        let is_foreign =
            |key: &String| session.router.route(hash(key), false) == Route::Primary(OTHER);
        let key = (0..1000).map(|number| format!("k{number}")).find(is_foreign).unwrap();
        let input = format!("get {key}\r\nset {key} 0 0 1\r\n1\r\n");
        let (progress, _) = answer_after(&mut session, Duration::from_secs(1), &input);
        assert_eq!(progress.next, Next::Wait);
        let reply = finish(&mut session, &clock_ms);
        assert_eq!(reply, "END\r\nSERVER_ERROR node does not answer\r\n");
        // This node has a copy of its own, and answered the read with that.
        let sums = shared.sums();
        assert_eq!((sums.requests_timed_out, sums.failures_as_misses, sums.errors()), (1, 0, 1));
        let [slow] = &shared.slow_log.latest(9)[..] else { panic!("one batch was slow") };
        assert_eq!((&slow.command[..], &slow.key, slow.batch), ("get", &key, 2));
        assert!(slow.queue_s >= 1.0 && slow.copies_s == 0.0, "{slow:?}");
    }

    #[test]
    fn the_end_of_a_wait_shows_what_a_batch_waited_for() {
        let now = Timestamp::from_unix_ms(START_MS);
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let router = Rc::new(Router::new(&shared, 0));
        let mut batch = OutgoingBatch::default();
        let request: &[&[u8]] = &[b"get a\r\n"];
        batch.add_request(OTHER, ExecuteAs::Primary, Protocol::Text, true, request);
        let sent = router.send(batch, now);
        let mut rounds = vec![router.send(OutgoingBatch::default(), now)];
        assert_eq!(WaitEnd::of(&rounds, now).node, None, "no node was asked");
        // A copy is acknowledged 40 ms after it was sent.
        let copies = SentBatch::waits_for(Arc::new(Completion::for_all(1)), now);
        copies.completion.answer(0, CallOutcome::Accepted);
        rounds.push(copies);
        let later = now.after_ms(40);
        assert_eq!(WaitEnd::of(&rounds, later).copies, Duration::from_millis(40));
        // The answer to a request arrives later still.
        let completion = Arc::new(Completion::for_all(1));
        completion.answer(0, CallOutcome::Lost);
        rounds.push(SentBatch { completion, ..sent });
        let last = WaitEnd::of(&rounds, later);
        assert_eq!(
            (last.node, last.request, last.copies),
            (Some(OTHER), Some(request[0]), Duration::ZERO)
        );
        // A later round that still waits for a node has not ended the wait.
        let unfinished = SentBatch::waits_for(Arc::new(Completion::for_all(2)), now);
        unfinished.completion.answer(0, CallOutcome::Accepted);
        rounds.push(unfinished);
        assert_eq!(WaitEnd::of(&rounds, later).node, Some(OTHER));
    }

    #[test]
    fn a_hedged_read_blames_the_late_node_and_not_the_one_that_answered() {
        let now = Timestamp::from_unix_ms(START_MS);
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let router = Router::new(&shared, 0);
        let call = |node, executor| {
            let mut batch = OutgoingBatch::default();
            batch.add_request(node, executor, Protocol::Text, true, &[b"get a\r\n"]);
            SentBatch { completion: Arc::new(Completion::for_all(1)), ..router.send(batch, now) }
        };
        for first_answer in 0..2 {
            let rounds = [call(OTHER, ExecuteAs::Primary), call(NodeId(3), ExecuteAs::HedgedRead)];
            rounds[first_answer].completion.answer(0, CallOutcome::Accepted);
            assert_eq!(WaitEnd::of(&rounds, now).node, Some(OTHER));
        }
    }

    #[test]
    fn requests_are_described_in_both_protocols() {
        let text = |request: &[u8]| describe(Protocol::Text, request);
        assert_eq!(text(b"ms a 1 T0\r\n"), ("ms".to_owned(), "a".to_owned()));
        assert_eq!(text(b"\x1b[2J junk\r\n"), ("%1B%5B2J".to_owned(), String::new()));
        let too_long = format!("get {}\r\n", "k".repeat(KEY_BYTES_MAX + 1));
        assert_eq!(text(too_long.as_bytes()), ("get".to_owned(), String::new()));
        let mut get = vec![0x80, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 3];
        get.resize(24, 0);
        get.extend(b"k 1");
        assert_eq!(describe(Protocol::Binary, &get), ("get".to_owned(), "k%201".to_owned()));
    }
}
