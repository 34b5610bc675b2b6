//! Requests that other nodes may answer: how to handle them, count them and send them again.

use crate::command::accounting::CountedRequest;
use ringcached_protocol::memcache::binary::Verb;
use ringcached_protocol::memcache::text::{Command, store_name};
use ringcached_protocol::memcache::{ItemCommand, ItemRequest, LINE_BYTES_MAX, Protocol, meta};
use ringcached_ring::NodeId;

/// How to handle a request that other nodes may answer.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is looked up by itself")]
pub(super) struct RequestKind {
    /// Whether the request changes nothing, so that any owner may answer it.
    pub(super) reads: bool,
    /// Whether the request may go to another owner even while the primary answers.
    pub(super) may_use_replica: bool,
    /// Whether the reply is only a part of what the client gets, as for one of many keys on a line.
    /// It then has no end marker, and is empty for a miss or a failure.
    pub(super) partial_reply: bool,
    /// How the statistics count the request.
    pub(super) counted: CountedRequest,
    /// Whether the client gets a miss instead of an error if no node answers.
    pub(super) miss_on_failure: bool,
}

impl RequestKind {
    pub(super) const WRITE: Self = Self {
        reads: false,
        may_use_replica: false,
        partial_reply: false,
        miss_on_failure: false,
        counted: CountedRequest::Nothing,
    };

    /// A write whose reply the client never sees.
    pub(super) const SILENT_WRITE: Self = Self { partial_reply: true, ..Self::WRITE };

    /// Whether the client gets no error if the request fails.
    pub(super) fn fails_as_miss(self) -> bool {
        self.partial_reply || self.miss_on_failure
    }
}

/// A request to be sent again.
#[derive(Clone, Debug)]
pub(super) struct Retry {
    pub(super) protocol: Protocol,
    pub(super) bytes: Vec<u8>,
    pub(super) kind: RequestKind,
    /// The node that was asked as the primary and did not answer.
    pub(super) silent_primary: Option<NodeId>,
    /// Whether the retry skips the pause between two attempts, because a node may answer it now.
    pub(super) at_once: bool,
    /// Whether the node that was asked is not the primary of the key, or not yet. Another owner may
    /// answer a read at once.
    pub(super) not_primary: bool,
}

impl Retry {
    /// Creates a retry of a request, with all flags off.
    pub(super) fn new(protocol: Protocol, bytes: Vec<u8>, kind: RequestKind) -> Self {
        Self { protocol, bytes, kind, silent_primary: None, at_once: false, not_primary: false }
    }
}

/// What watchers and prefix counts need to know of a forwarded request.
#[derive(Debug)]
pub(super) struct RequestInfo {
    pub(super) counted: CountedRequest,
    key: Box<[u8]>,
    /// Whether the request is a meta command, which is not counted by prefix.
    pub(super) is_meta: bool,
    /// Of a write: the command, the client's expiry in seconds, and the value's length.
    pub(super) write: Option<(&'static str, i64, usize)>,
}

impl RequestInfo {
    /// The key, without any encoding.
    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Parses the first bytes of a request.
    pub(super) fn of(
        counted: CountedRequest,
        protocol: Protocol,
        pieces: &[&[u8]],
    ) -> Option<Self> {
        // The head of a binary request is shorter than the longest line.
        let head = pieces.iter().copied().flatten().copied().take(LINE_BYTES_MAX);
        let head: Vec<u8> = head.collect();
        // The hash is not needed, so any seed will do.
        let request = ItemRequest::parse(protocol, &head, 0)?;
        let (name, seconds) = match &request.command {
            ItemCommand::Text(Command::Store(head)) => {
                (store_name(head.mode, head.compare), head.exptime.into())
            }
            ItemCommand::Text(Command::Meta(meta::MetaCommand::Set(head))) => {
                let flags = &head.request.flags;
                (store_name(head.mode, flags.compare), flags.ttl.unwrap_or(0).into())
            }
            ItemCommand::Binary(request) if matches!(request.verb, Verb::Store(_)) => {
                (request.name(), request.extra_32(4).into())
            }
            ItemCommand::Binary(request) => (request.name(), 0),
            ItemCommand::Text(_) => ("", 0),
        };
        let write = request.value_len.map(|len| (name, seconds, len));
        let is_meta = matches!(request.command, ItemCommand::Text(Command::Meta(_)));
        Some(Self { counted, key: request.key().bytes().into(), is_meta, write })
    }
}
