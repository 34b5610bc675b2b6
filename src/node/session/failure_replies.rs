//! Replies to requests that the nodes responsible for them did not answer.

use super::forwarded_request::RequestKind;
use ringcached_net::Output;
use ringcached_protocol::memcache::binary::{Head, Status, reply as binary};
use ringcached_protocol::memcache::text::{self, Command};
use ringcached_protocol::memcache::{Protocol, line_of, meta};

/// The reply to a write that too few copies acknowledged.
const UNACKNOWLEDGED: &[u8] = b"SERVER_ERROR write not acknowledged\r\n";

/// The reply to a request that no node answered.
const UNANSWERED: &[u8] = b"SERVER_ERROR node does not answer\r\n";

/// The reply to a write whose owners are all down.
const UNOWNED: &[u8] = b"SERVER_ERROR all nodes that keep this key are down\r\n";

/// The reply to a request whose owners this node cannot reach.
const UNREACHABLE: &[u8] = b"SERVER_ERROR no link to the node that keeps this key\r\n";

/// The reply to a request if memory is short for another node's answer.
const NO_MEMORY: &[u8] = b"SERVER_ERROR out of memory for the answer of another node\r\n";

/// Why a request failed that needs other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureReason {
    /// All owners of the key are down.
    OwnersDown,
    /// This node cannot reach the owners of the key.
    Unreachable,
    /// This node sees too few others, and refuses writes.
    TooFewNodes,
    /// This node has stalled, and refuses the writes that may have waited for it.
    Stalled,
    /// No node answered in time.
    TimedOut,
    /// Too few other nodes acknowledged a write or a flush.
    Unacknowledged,
    /// Memory for another node's answer was short.
    NoMemory,
}

/// The reply to a request that failed: an error, a miss or nothing.
pub(super) fn failure_reply(
    reason: FailureReason,
    protocol: Protocol,
    request: &[u8],
    kind: RequestKind,
) -> Vec<u8> {
    let reply = match protocol {
        _ if kind.partial_reply => Vec::new(),
        _ if kind.miss_on_failure => miss_reply(protocol, request),
        Protocol::Text if text::suppresses_reply(line_of(request)) => Vec::new(),
        Protocol::Text => UNANSWERED.to_vec(),
        Protocol::Binary => {
            let mut packet = Vec::new();
            if let Head::Complete(request) = Head::find(request) {
                binary::status(&mut packet, &request.header, Status::Temporary);
            }
            packet
        }
    };
    let error = match reason {
        FailureReason::NoMemory => NO_MEMORY,
        FailureReason::TooFewNodes => text::reply::TOO_FEW_NODES,
        FailureReason::Stalled => text::reply::STALLED,
        FailureReason::Unacknowledged => UNACKNOWLEDGED,
        FailureReason::Unreachable if !kind.miss_on_failure => UNREACHABLE,
        // Only the reply to a write gives this reason.
        FailureReason::OwnersDown if !kind.reads => UNOWNED,
        _ => return reply,
    };
    if protocol == Protocol::Text && !reply.is_empty() { error.to_vec() } else { reply }
}

/// The reply to a read that found nothing.
fn miss_reply(protocol: Protocol, request: &[u8]) -> Vec<u8> {
    let mut out = Output::default();
    match protocol {
        Protocol::Text => match text::parse(line_of(request)) {
            Ok(Command::Meta(meta::MetaCommand::Get(request))) => {
                meta::reply::miss(out.bytes(), &request);
            }
            Ok(Command::Meta(_)) => out.bytes().extend_from_slice(b"EN\r\n"),
            _ => out.bytes().extend_from_slice(text::reply::END),
        },
        Protocol::Binary => {
            if let Head::Complete(request) = Head::find(request) {
                binary::miss(out.bytes(), &request);
            }
        }
    }
    out.take()
}

/// The reply to a write that too few copies acknowledged, for requests without a reply on success.
pub(super) fn unacknowledged_quiet(protocol: Protocol, request: &[u8]) -> Vec<u8> {
    failure_reply(FailureReason::Unacknowledged, protocol, request, RequestKind::WRITE)
}

/// The error that replaces the reply to a write that too few copies acknowledged.
pub(super) fn unacknowledged_reply(protocol: Protocol, reply: &[u8]) -> Vec<u8> {
    match protocol {
        // The client wanted no reply.
        _ if reply.is_empty() => Vec::new(),
        Protocol::Text => UNACKNOWLEDGED.to_vec(),
        Protocol::Binary => binary::instead_of(reply, Status::Temporary),
    }
}
