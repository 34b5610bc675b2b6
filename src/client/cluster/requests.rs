//! The requests that one caller sends together, and their answers.

use bytes::Bytes;
use ringcached_protocol::item::{
    Failure, Get, HashedKey, Key, Op, Outcome, Request, Response, Timestamp, Wanted,
};
use ringcached_protocol::mux::BODY_BYTES_MAX;
use ringcached_ring::KeyHash;
use std::ops::Range;

/// Longer values have memory of their own, and are passed on without a copy.
pub(super) const COPIED_VALUE_BYTES_MAX: usize = 16 << 10;

/// Requests that are sent together, and may be executed in any order. So a key that one of them writes
/// must not occur in another.
#[derive(Debug, Default)]
pub struct RequestSet {
    requests: Vec<OwnedRequest>,
    /// The keys and the short values, both of requests and of answers.
    bytes: Vec<u8>,
    large_bytes: usize,
    /// The time from which the expiries count.
    parsed_at: Timestamp,
}

#[derive(Debug)]
struct OwnedRequest {
    key: Range<usize>,
    hash: KeyHash,
    value: BatchValue,
    op: Op<'static>,
    wanted: Wanted,
    room: ReplyRoom,
    answer: Option<KeptAnswer>,
}

/// The memory for a value whose length is not known yet. A longer one is [postponed](RequestAnswer::Postponed).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyRoom {
    /// A share of what the client keeps for all its requests.
    #[default]
    Shared,
    /// Next to none, because memory is short.
    Least,
    /// The caller has reserved so many bytes.
    Reserved(usize),
}

/// What has become of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestAnswer<'a> {
    /// It was executed. The value is there if it was wanted and found.
    Done(Response, Option<AnsweredValue<'a>>),
    /// Its value has this length, for which there was no room.
    Postponed(usize),
    /// A node has failed it.
    Failed(Failure),
    /// No node has answered in time. A write may have been executed if it was sent.
    Unanswered {
        /// Whether any node may have received it.
        was_sent: bool,
    },
    /// It exceeds a rate limit, and has changed nothing.
    RateLimited,
    /// The user lacks a right, as this line says. It has changed nothing.
    Denied(&'a str),
}

/// The value in an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredValue<'a> {
    /// It is short enough to be copied.
    Short(&'a [u8]),
    /// It can be shared.
    Long(&'a Bytes),
}

impl<'a> AnsweredValue<'a> {
    /// The value.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Self::Short(bytes) => bytes,
            Self::Long(bytes) => bytes,
        }
    }
}

#[derive(Debug)]
pub(super) enum BatchValue {
    Short(Range<usize>),
    Long(Bytes),
}

/// A [`RequestAnswer`] that borrows nothing.
#[derive(Debug)]
pub(super) enum KeptAnswer {
    Done { response: Response, value: BatchValue },
    Postponed(usize),
    Failed(Failure),
    Unanswered { was_sent: bool },
    RateLimited,
    Denied(Box<str>),
}

impl KeptAnswer {
    pub(super) const MISS: Self =
        Self::Done { response: Response::NOT_FOUND, value: BatchValue::Short(0..0) };
}

impl RequestSet {
    /// Empties the set for requests whose expiries count from this time. It keeps its memory.
    pub fn reset(&mut self, parsed_at: Timestamp) {
        self.requests.clear();
        self.bytes.clear();
        self.large_bytes = 0;
        self.parsed_at = parsed_at;
    }

    /// Adds a request. Its value is copied, unless it is `shared`.
    #[inline]
    pub fn push(&mut self, request: &Request<'_>, shared: Option<Bytes>, mut room: ReplyRoom) {
        // Once its item has expired, a postponed value could not be fetched any more.
        if matches!(request.op, Op::Get(Get { touch: Some(expiry), .. }) if expiry.has_passed(self.parsed_at))
        {
            room = ReplyRoom::Reserved(BODY_BYTES_MAX);
        }
        let key = self.copy(request.key.bytes());
        let value = match shared {
            Some(value) => self.share(value),
            None => self.keep(request.op.value()),
        };
        self.requests.push(OwnedRequest {
            key,
            hash: request.key.hash,
            value,
            op: request.op.with_value(b""),
            wanted: request.wanted,
            room,
            answer: None,
        });
    }

    /// The number of requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether there is no request.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// The memory that the requests and their answers take.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.requests.capacity() * size_of::<OwnedRequest>()
            + self.bytes.capacity()
            + self.large_bytes
    }

    /// The bytes of all keys and values.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.bytes.len() + self.large_bytes
    }

    /// The time from which the expiries count.
    #[must_use]
    pub fn parsed_at(&self) -> Timestamp {
        self.parsed_at
    }

    /// A request, by the order in which it was added.
    #[inline]
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "it was a key before")]
    pub fn request(&self, number: usize) -> Request<'_> {
        let request = &self.requests[number];
        let key = Key::new(&self.bytes[request.key.clone()]).expect("it was a key before");
        let value = match &request.value {
            BatchValue::Short(range) => &self.bytes[range.clone()],
            BatchValue::Long(value) => value,
        };
        Request {
            key: HashedKey { key, hash: request.hash },
            op: request.op.with_value(value),
            wanted: request.wanted,
        }
    }

    /// The answer to a request, once the set has come back.
    #[inline]
    #[must_use]
    pub fn answer(&self, number: usize) -> RequestAnswer<'_> {
        let request = &self.requests[number];
        match &request.answer {
            Some(KeptAnswer::Done { response, value }) => {
                let value = response.has_value(request.wanted).then(|| match value {
                    BatchValue::Short(range) => AnsweredValue::Short(&self.bytes[range.clone()]),
                    BatchValue::Long(value) => AnsweredValue::Long(value),
                });
                RequestAnswer::Done(*response, value)
            }
            &Some(KeptAnswer::Postponed(value_len)) => RequestAnswer::Postponed(value_len),
            &Some(KeptAnswer::Failed(failure)) => RequestAnswer::Failed(failure),
            &Some(KeptAnswer::Unanswered { was_sent }) => RequestAnswer::Unanswered { was_sent },
            Some(KeptAnswer::RateLimited) => RequestAnswer::RateLimited,
            Some(KeptAnswer::Denied(line)) => RequestAnswer::Denied(line),
            None => RequestAnswer::Unanswered { was_sent: false },
        }
    }

    pub(super) fn room(&self, number: usize) -> ReplyRoom {
        self.requests[number].room
    }

    /// The value of a request, if it is not to be copied.
    pub(super) fn long_value(&self, number: usize) -> Option<&Bytes> {
        match &self.requests[number].value {
            BatchValue::Long(value) => Some(value),
            BatchValue::Short(_) => None,
        }
    }

    pub(super) fn is_answered(&self, number: usize) -> bool {
        self.requests[number].answer.is_some()
    }

    pub(super) fn kept_answer(&self, number: usize) -> Option<&KeptAnswer> {
        self.requests[number].answer.as_ref()
    }

    /// The outcome of a request that was executed.
    pub(super) fn outcome(&self, number: usize) -> Option<Outcome> {
        match self.kept_answer(number)? {
            KeptAnswer::Done { response, .. } => Some(response.outcome),
            _ => None,
        }
    }

    pub(super) fn set_answer(&mut self, number: usize, answer: KeptAnswer) {
        self.requests[number].answer = Some(answer);
    }

    #[inline]
    pub(super) fn keep(&mut self, value: &[u8]) -> BatchValue {
        if value.len() > COPIED_VALUE_BYTES_MAX {
            self.share(Bytes::copy_from_slice(value))
        } else {
            BatchValue::Short(self.copy(value))
        }
    }

    pub(super) fn share(&mut self, value: Bytes) -> BatchValue {
        self.large_bytes += value.len();
        BatchValue::Long(value)
    }

    #[inline]
    fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() - bytes.len()..self.bytes.len()
    }
}
