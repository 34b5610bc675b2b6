//! The frames that a node sends.

use super::InvalidFrame;
use crate::item::{Failure, Outcome, Response};
use bincode::{BorrowDecode, Encode};

/// The head of a frame from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum MuxReply<'a> {
    /// The reply to a request for an item. The body is the value.
    Item {
        /// The number of the request.
        number: u32,
        /// The result of the request.
        result: MuxResult<'a>,
    },
    /// The first frame that a node sends on a connection.
    Hello {
        /// The ID of the node.
        node: u64,
        /// The node's limits for requests.
        limits: NodeLimits,
    },
    /// The node's view of the cluster, whose [members](MuxMember) are in the body. The node sends it before the first
    /// reply that is based on this view.
    View {
        /// The fingerprint of the view, as in `stats ring`.
        fingerprint: u64,
        /// When the node had this view, on its version clock.
        clock_ms: u64,
        /// Whether the cluster runs with `--strict-quorum`, so that an unanswered read is an error rather than a miss.
        is_strict: bool,
        /// Whether the serving members are a majority of the last ring that a majority agreed on.
        has_majority: bool,
        /// Whether the node has stalled or stepped down, so that it may have missed changes.
        is_outdated: bool,
        /// Whether the node can answer reads from its in-memory replica copies, and keeps a copy of every key that it
        /// owns.
        reads_replicas: bool,
        /// How long a node takes to notice that it is cut off.
        detection_ms: u32,
    },
    /// The reply to a ping.
    Pong {
        /// The time on the node's version clock.
        clock_ms: u64,
    },
    /// The reply to a proxy's [status report](super::MuxRequest::Proxy).
    Usage(NodeUsage),
}

/// A node's memory usage, so that a proxy can answer `stats` for the whole cluster without waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct NodeUsage {
    /// The number of items (`curr_items` in `stats`).
    pub items: u64,
    /// The memory that items use (`bytes` in `stats`).
    pub bytes: u64,
    /// The memory limit (`limit_maxbytes` in `stats`).
    pub bytes_max: u64,
    /// The number of evicted items (`evictions` in `stats`).
    pub evictions: u64,
}

impl MuxReply<'_> {
    /// Appends the frame, except for its body.
    #[inline]
    pub fn write_head(&self, body_len: usize, out: &mut Vec<u8>) {
        super::write_head(self, body_len, out);
    }
}

/// A member of a view: either a node that is serving, or a node that is not sent the writes made under this view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct MuxMember<'a> {
    /// The member's node ID.
    pub node: u64,
    /// Whether the member is serving requests, and if not, why.
    pub state: MuxMemberState,
    /// An upper bound on when the node last began to serve. A node catches up each time before it begins to serve.
    pub serves_since: u64,
    /// The member's address, if the member is not serving and the view has no majority. A client may be able to reach
    /// the majority side of a partition at this address.
    pub address: &'a str,
}

/// What a view says about one of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum MuxMemberState {
    /// The member is running, but has stepped down or is catching up. It still forwards the requests of its clients.
    NotServing,
    /// The member is an owner that executes requests.
    Serving,
    /// The member was declared down. Its calls are refused, and it drops its clients' requests before it rejoins.
    Down,
}

impl<'a> MuxMember<'a> {
    /// Appends the member to the body of a view.
    pub fn write(&self, body: &mut Vec<u8>) {
        super::write_value(self, body);
    }

    /// Reads the next member in the body of a view.
    ///
    /// # Errors
    /// If the bytes are not a valid member.
    pub fn read_next(body: &mut &'a [u8]) -> Result<Self, InvalidFrame> {
        let (member, len) =
            bincode::borrow_decode_from_slice(body, super::CODEC).map_err(|_| InvalidFrame)?;
        *body = &body[len..];
        Ok(member)
    }
}

/// The result of a multiplexed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum MuxResult<'a> {
    /// The request was executed.
    Done(Response),
    /// The value exceeds the client's reply budget, so the request has to be sent again. A read-only request has
    /// had no side effects.
    Postponed {
        /// The length of the value that did not fit, in bytes.
        value_len: u32,
    },
    /// The request failed.
    Failed(Failure),
    /// The request arrived after its deadline, or so late that a retry may have overtaken it. Nothing was changed.
    Late,
    /// The request exceeds a rate limit. Nothing was changed.
    RateLimited,
    /// The user lacks permission. Nothing was changed. The string is the error line that a text client would get.
    Denied(&'a str),
}

/// The node's settings that a client needs in order to validate requests and format replies as the node would.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct NodeLimits {
    /// The maximum size of a key and its value together.
    pub payload_bytes_max: u32,
    /// Whether replies to reads show CAS tokens.
    pub cas_enabled: bool,
}

/// How a node writes the reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MuxFormat {
    /// The number of the request.
    pub number: u32,
    /// The longest value that fits into the client's reply budget.
    pub budget_bytes: u32,
}

impl MuxFormat {
    /// Writes a reply that has no value.
    pub fn write(self, result: MuxResult<'_>, out: &mut Vec<u8>) {
        MuxReply::Item { number: self.number, result }.write_head(0, out);
    }

    /// Writes the head of a response, and returns whether the caller must append the value of `value_len` bytes. A
    /// value that exceeds the reply budget is postponed instead. The right to recache an item can only be won once, so
    /// the winner's value is never postponed.
    #[inline(never)]
    pub fn begin(self, response: &Response, value_len: usize, out: &mut Vec<u8>) -> bool {
        let has_won = matches!(response.outcome, Outcome::Found { won: true, .. });
        if value_len > self.budget_bytes as usize && !has_won {
            self.write(MuxResult::Postponed { value_len: value_len as u32 }, out);
            return false;
        }
        let result = MuxResult::Done(*response);
        MuxReply::Item { number: self.number, result }.write_head(value_len, out);
        true
    }
}
