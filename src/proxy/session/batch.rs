//! The requests that arrive together on one connection, from the first one until the last reply is written.

use crate::figures::{count_failure, count_response};
use crate::thread::ProxyThread;
use bytes::Bytes;
use ringcached_client::internal::{
    AnsweredValue, BatchPace, PendingBatch, ReplyRoom, RequestAnswer, RequestSet,
};
use ringcached_connections::{Output, Pressure, Reserved};
use ringcached_protocol::item::{Failure, Request, Response, Timestamp};
use ringcached_protocol::memcache::ReplyFormat;
use ringcached_ring::KeyHash;
use std::fmt;
use std::mem;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use tokio::time::timeout;

/// A batch ends once it has this many requests or bytes, or a few while memory is short.
const REQUESTS_HIGH: usize = 256;
const BYTES_HIGH: usize = 256 << 10;
const REQUESTS_UNDER_PRESSURE: usize = 16;
const BYTES_UNDER_PRESSURE: usize = 4 << 10;

/// Postponed values are fetched this many bytes at a time, once the client has taken the earlier ones.
const WINDOW_BYTES: usize = 1 << 20;

/// A batch that has taken more memory than this is not used again.
const REUSED_BYTES_MAX: usize = 8 << 10;

/// Requests for the nodes, and the replies between them that need none.
#[derive(Debug, Default)]
pub(crate) struct ProxyBatch {
    /// Empty while the nodes have them.
    requests: RequestSet,
    /// One for each request.
    places: Vec<ReplyPlace>,
    /// The bytes of the input that the replies repeat.
    echoes: Vec<u8>,
    local_replies: Output,
    /// How many of the places and of the local bytes have been passed on.
    written: (usize, usize),
    has_writes: bool,
    has_timed_out: bool,
    has_hung_up: bool,
    /// The memory that the requests take while the nodes have them.
    sent_bytes: usize,
    stage: BatchStage,
    window: Option<FetchedWindow>,
}

/// Where the reply to a request goes, and in what form.
#[derive(Debug)]
struct ReplyPlace {
    /// The local replies up to here come before it.
    at: usize,
    format: ReplyFormat<'static>,
    /// Where the two pieces that the format borrows begin, and where the second ends.
    echo_bounds: [u32; 3],
    key: KeyHash,
    writes: bool,
}

#[derive(Default)]
enum BatchStage {
    /// Requests are being added, or replies written.
    #[default]
    Here,
    Sent(PendingBatch),
    /// The client has to take the replies so far before postponed values are fetched.
    Delivering,
    Fetching(Pin<Box<dyn Future<Output = FetchedWindow>>>),
}

/// The second answers to some requests whose values were postponed.
#[derive(Debug, Default)]
struct FetchedWindow {
    numbers: Vec<usize>,
    /// Empty if there was no memory in time.
    answers: RequestSet,
    /// Reserved for as long as the answers are kept.
    memory: Option<Reserved>,
}

/// How far the replies of a batch have got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Waiting,
    /// Some are in the output, and have to be sent before there are more.
    Partial,
    Complete,
}

impl ProxyBatch {
    #[inline]
    pub(crate) fn begin(&mut self, now: Timestamp) {
        self.requests.reset(now);
    }

    /// Empties the batch for another use, unless it has grown too large to keep.
    #[inline]
    pub(crate) fn clear_if_small(&mut self) -> bool {
        self.requests.reset(Timestamp::default());
        let is_small = self.held() + self.echoes.capacity() <= REUSED_BYTES_MAX;
        self.places.clear();
        self.echoes.clear();
        self.local_replies.clear();
        self.written = (0, 0);
        self.has_writes = false;
        self.has_timed_out = false;
        self.has_hung_up = false;
        self.window = None;
        is_small
    }

    /// The time from which the expiries of its requests count.
    #[inline]
    pub(super) fn now(&self) -> Timestamp {
        self.requests.parsed_at()
    }

    /// The output for replies that need no node.
    #[inline]
    pub(super) fn local_replies(&mut self) -> &mut Output {
        &mut self.local_replies
    }

    #[inline]
    pub(super) fn has_requests(&self) -> bool {
        !self.places.is_empty()
    }

    #[inline]
    pub(super) fn is_full(&self, pressure: Pressure) -> bool {
        let bytes = self.requests.payload_bytes() + self.local_replies.len();
        if pressure == Pressure::None {
            self.places.len() >= REQUESTS_HIGH || bytes >= BYTES_HIGH
        } else {
            self.places.len() >= REQUESTS_UNDER_PRESSURE || bytes >= BYTES_UNDER_PRESSURE
        }
    }

    /// Whether a request has to wait for the next batch. The nodes execute those of one batch in any order,
    /// so a key that is written occurs only once.
    #[inline]
    pub(super) fn conflicts_with(&self, request: &Request<'_>) -> bool {
        let writes = !request.never_writes();
        (writes || self.has_writes)
            && self
                .places
                .iter()
                .any(|place| place.key == request.key.hash && (writes || place.writes))
    }

    /// Adds a request. A value that is `shared` is not copied.
    #[inline]
    pub(super) fn push(
        &mut self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        shared: Option<Bytes>,
        pressure: Pressure,
    ) {
        let start = self.echoes.len() as u32;
        let [middle, end] = format.borrowed().map(|piece| {
            self.echoes.extend_from_slice(piece);
            self.echoes.len() as u32
        });
        let writes = !request.never_writes();
        self.has_writes |= writes;
        self.places.push(ReplyPlace {
            at: self.local_replies.len(),
            format: format.borrowing([b""; 2]),
            echo_bounds: [start, middle, end],
            key: request.key.hash,
            writes,
        });
        let room = if pressure == Pressure::Replies { ReplyRoom::Least } else { ReplyRoom::Shared };
        self.requests.push(request, shared, room);
    }

    /// Sends the requests, if there are any.
    #[inline]
    pub(super) fn send(&mut self, thread: &ProxyThread, pace: BatchPace) {
        if self.has_requests() {
            let requests = mem::take(&mut self.requests);
            self.sent_bytes = requests.memory_bytes();
            self.stage = BatchStage::Sent(thread.client().submit(requests, pace));
        }
    }

    /// Whether the nodes have the requests.
    #[inline]
    pub(super) fn is_sent(&self) -> bool {
        matches!(self.stage, BatchStage::Sent(_))
    }

    /// Drops all requests and replies. The writes that the nodes have already are finished all the same.
    #[cold]
    pub(super) fn discard(&mut self) {
        *self = Self::default();
    }

    /// Whether the nodes have a write whose client is still thought to be waiting.
    #[inline]
    pub(super) fn has_awaited_write(&self) -> bool {
        self.has_writes && !self.has_hung_up && self.is_sent()
    }

    /// Tells that the client has closed its side of the connection.
    pub(super) fn hang_up(&mut self) {
        self.has_hung_up = true;
        if let BatchStage::Sent(pending) = &self.stage {
            pending.hang_up();
        }
    }

    /// Whether [`Self::deliver`] has anything to do. If not, `waker` is woken when it has.
    #[inline]
    pub(super) fn is_ready(&mut self, waker: &Waker) -> bool {
        let context = &mut Context::from_waker(waker);
        match &mut self.stage {
            BatchStage::Sent(pending) => {
                let Poll::Ready(answered) = Pin::new(pending).poll(context) else { return false };
                self.requests = answered;
                self.sent_bytes = 0;
            }
            BatchStage::Fetching(fetch) => {
                let Poll::Ready(window) = fetch.as_mut().poll(context) else { return false };
                self.window = Some(window);
            }
            BatchStage::Here | BatchStage::Delivering => return true,
        }
        self.stage = BatchStage::Here;
        true
    }

    /// Writes the replies that are there, in order.
    #[inline]
    pub(super) fn deliver(&mut self, thread: &Rc<ProxyThread>, out: &mut Output) -> Delivery {
        match self.stage {
            BatchStage::Sent(_) | BatchStage::Fetching(_) => return Delivery::Waiting,
            BatchStage::Delivering => {
                self.stage = BatchStage::Fetching(Box::pin(self.fetch_window(Rc::clone(thread))));
                return Delivery::Waiting;
            }
            BatchStage::Here => {}
        }
        let (mut number, mut from) = self.written;
        while let Some(place) = self.places.get(number) {
            out.bytes().extend_from_slice(&self.local_replies.bytes()[from..place.at]);
            from = place.at;
            let answer = self.window.as_ref().and_then(|window| window.answer(number));
            let answer = answer.unwrap_or_else(|| self.requests.answer(number));
            if matches!(answer, RequestAnswer::Postponed(_)) {
                self.written = (number, from);
                self.window = None;
                self.stage = BatchStage::Delivering;
                return Delivery::Partial;
            }
            self.has_timed_out |=
                matches!(answer, RequestAnswer::Unanswered { .. } | RequestAnswer::Failed(_));
            let [start, middle, end] = place.echo_bounds.map(|at| at as usize);
            let format =
                place.format.borrowing([&self.echoes[start..middle], &self.echoes[middle..end]]);
            write_answer(thread, &self.requests.request(number), &format, answer, out);
            number += 1;
        }
        out.bytes().extend_from_slice(&self.local_replies.bytes()[from..]);
        Delivery::Complete
    }

    /// Asks again for the first postponed values, once there is memory for them. No request of this batch
    /// writes their keys, so the order still holds.
    fn fetch_window(&self, thread: Rc<ProxyThread>) -> impl Future<Output = FetchedWindow> + use<> {
        let mut window = FetchedWindow::default();
        let mut requests = RequestSet::default();
        requests.reset(self.now());
        let mut bytes = 0;
        for number in self.written.0..self.places.len() {
            let RequestAnswer::Postponed(value_len) = self.requests.answer(number) else {
                continue;
            };
            if bytes > 0 && bytes + value_len > WINDOW_BYTES {
                break;
            }
            bytes += value_len;
            // The value may have grown since, and it would be postponed for as long as it does.
            let room = ReplyRoom::Reserved(2 * value_len);
            requests.push(&self.requests.request(number), None, room);
            window.numbers.push(number);
        }
        async move {
            if let Ok(memory) = timeout(thread.deadline(), thread.reserve(bytes)).await {
                window.memory = Some(memory);
                window.answers = thread.client().submit(requests, BatchPace::Usual).await;
            }
            window
        }
    }

    /// Whether a request has failed. It has probably taken all the time that it had.
    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    /// The memory that the batch takes, without that of a window, which has its own reservation.
    #[inline]
    pub(super) fn held(&self) -> usize {
        let places = self.places.capacity() * size_of::<ReplyPlace>();
        self.requests.memory_bytes() + self.sent_bytes + places + self.local_replies.own_bytes()
    }

    /// The part of that which keeps other large requests waiting.
    #[inline]
    pub(super) fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }
}

impl FetchedWindow {
    fn answer(&self, number: usize) -> Option<RequestAnswer<'_>> {
        let at = self.numbers.binary_search(&number).ok()?;
        Some(match (at < self.answers.len()).then(|| self.answers.answer(at)) {
            // It has been replaced by a much larger one meanwhile.
            None | Some(RequestAnswer::Postponed(_)) => RequestAnswer::Failed(Failure::NoMemory),
            Some(answer) => answer,
        })
    }
}

/// Counts an answer, and writes the reply that a node would give.
#[inline]
pub(super) fn write_answer(
    thread: &ProxyThread,
    request: &Request<'_>,
    format: &ReplyFormat<'_>,
    answer: RequestAnswer<'_>,
    out: &mut Output,
) {
    let counters = thread.counters();
    let failure = match answer {
        RequestAnswer::Done(response, value) => {
            if !matches!(format, ReplyFormat::Silent) {
                count_response(counters, request, &response);
            }
            let Some(value) = value else { return format.render(request, &response, out.bytes()) };
            return format.render_with_value(request, &response, out, |out| match value {
                AnsweredValue::Short(bytes) => out.bytes().extend_from_slice(bytes),
                AnsweredValue::Long(bytes) => out.large_value(bytes.clone()),
            });
        }
        RequestAnswer::RateLimited => {
            counters.rate_limited.add(1);
            return format.render_rate_limit(request, out.bytes());
        }
        RequestAnswer::Denied(line) => {
            counters.requests_denied.add(1);
            return format.render_denial(line.as_bytes(), out.bytes());
        }
        RequestAnswer::Failed(failure) => failure,
        RequestAnswer::Unanswered { was_sent: true } if !request.reads() => Failure::TimedOut,
        RequestAnswer::Unanswered { .. } | RequestAnswer::Postponed(_) => Failure::Unreachable,
    };
    count_failure(counters, request);
    if request.reads() && !thread.client().is_strict() {
        format.render(request, &Response::NOT_FOUND, out.bytes());
    } else {
        format.render_failure(failure, out.bytes());
    }
}

impl fmt::Debug for BatchStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Here => "Here",
            Self::Sent(_) => "Sent",
            Self::Delivering => "Delivering",
            Self::Fetching(_) => "Fetching",
        })
    }
}
