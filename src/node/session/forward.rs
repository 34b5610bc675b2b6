//! Forwards requests for keys whose primary is another node.
//!
//! A session does not stop at a forwarded request. It adds the request to a message for the
//! primary, and remembers the place of the reply. All messages go out at the end of the batch. Each
//! reply is put into its place when it has arrived. Requests and replies travel in the client's own
//! protocol, byte for byte.

use super::failure_replies::{FailureReason, unacknowledged_quiet};
use super::forwarded_request::{CountedRequest, RequestKind, Retry};
use super::pending_reply::{AwaitedAcks, PendingReply, ReplyState};
use super::request_key::{first_key, line_of, reads};
use super::state::{ExecutionRole, RequestStep, Session};
use crate::cluster::ReadFrom;
use crate::item::{HashedKey, Key};
use crate::memcache::binary::{BinaryRequest, Head, Verb};
use crate::memcache::text::{self, Command, Read, reply};
use crate::memcache::{Protocol, meta};
use crate::net::Output;
use crate::node::router::{Route, Router};
use crate::ring::{KeyHash, NodeId};
use crate::store::Store;
use crate::wire::ExecuteAs;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::rc::Rc;

impl Session {
    /// Forwards the request at the start of the input if the primary of its key is another node.
    /// Returns none if the request is to be executed here.
    #[inline(never)]
    pub(super) fn try_forward(
        &mut self,
        command: &Command<'_>,
        (key, len): (HashedKey<'_>, Option<usize>),
        input: &[u8],
        used: usize,
        out: &mut Output,
    ) -> Option<RequestStep> {
        let reads = reads(command);
        let mut kind = RequestKind {
            may_use_replica: false,
            ..self.kind(reads, CountedRequest::of_command(command))
        };
        if let Command::Meta(meta::MetaCommand::Get(request)) = command {
            kind.may_use_replica = reads;
            let reads_nearest = self.shared().settings.read_from == ReadFrom::Nearest;
            if reads_nearest && self.route(key.hash, kind, false) == Route::LocalReplica {
                if self.meta_get_copy((request, key), out) {
                    self.counters().reads_from_copies.add(1);
                    return Some(RequestStep::Done(used));
                }
                kind.may_use_replica = false;
            }
        }
        let body_len = len.map_or(0, |len| len + reply::CRLF.len());
        let kind = (Protocol::Text, kind);
        self.try_forward_one(key, len, kind, (input, used, body_len), out)
    }

    /// Forwards a request for one key, of either protocol. Its head takes `used` bytes of the
    /// input, and `body_len` bytes of body follow.
    fn try_forward_one(
        &mut self,
        HashedKey { key, hash }: HashedKey<'_>,
        value_len: Option<usize>,
        (protocol, kind): (Protocol, RequestKind),
        (input, used, body_len): (&[u8], usize, usize),
        out: &mut Output,
    ) -> Option<RequestStep> {
        if !kind.reads && self.must_wait_for_reads(hash) {
            return Some(RequestStep::FlushReplies(0));
        }
        let is_too_large = |len| Store::item_bytes(key, len) > self.shared().store.item_bytes_max();
        // Each node refuses values that are too large without asking the primary.
        if value_len.is_some_and(is_too_large) {
            return None;
        }
        let request_len = used + body_len;
        let route = self.route_away(hash, kind, false)?;
        if let Err(step) = self.value(input, used, body_len) {
            return Some(step);
        }
        self.forward((route, hash), (protocol, kind), &[&input[..request_len]], out);
        Some(RequestStep::Done(request_len))
    }

    /// Forwards a write whose large value was read into a buffer of its own. Returns false if it is
    /// to be executed here.
    pub(in crate::node) fn try_forward_large_value(
        &mut self,
        head: &[u8],
        value: &[u8],
        out: &mut Output,
    ) -> bool {
        let protocol = self.protocol.unwrap_or(Protocol::Text);
        let Some(hash) = self.hash_of_request(protocol, head) else { return false };
        let Some(route) = self.route_away(hash, RequestKind::WRITE, false) else { return false };
        let kind =
            RequestKind { counted: CountedRequest::of(protocol, head), ..RequestKind::WRITE };
        self.forward((route, hash), (protocol, kind), &[head, value], out);
        true
    }

    /// The hash of a request's first key.
    pub(in crate::node) fn hash_of_request(
        &self,
        protocol: Protocol,
        request: &[u8],
    ) -> Option<KeyHash> {
        self.with_key(protocol, request, |_, key, _| key.hash)
    }

    /// Calls `visit` with a request's first key and whether the request only reads.
    pub(super) fn with_key<R>(
        &self,
        protocol: Protocol,
        request: &[u8],
        visit: impl FnOnce(&Router, HashedKey<'_>, bool) -> R,
    ) -> Option<R> {
        let visit = |key, reads| visit(&self.router, self.router.hashed(key), reads);
        if protocol == Protocol::Binary {
            let Head::Complete(request) = Head::find(request) else { return None };
            return Some(visit(Key::new(request.key).ok()?, only_reads(&request)));
        }
        let command = text::parse(line_of(request)).ok()?;
        let mut decoded = None;
        let (key, _) = first_key(&command, &mut decoded)?;
        Some(visit(key, reads(&command)))
    }

    /// Forwards the read of one key, perhaps one of many on a line. Returns false if the key is to
    /// be read here.
    pub(super) fn try_forward_read(
        &mut self,
        key: HashedKey<'_>,
        read: &Read<'_>,
        partial_reply: bool,
        out: &mut Output,
    ) -> bool {
        let reads = read.touch.is_none();
        let counted = CountedRequest::of_command(&Command::Read(*read));
        let kind = RequestKind { partial_reply, ..self.kind(reads, counted) };
        // `get` and `gets` never change an item, so the route may reuse an earlier moment of the
        // batch.
        let Some(route) = self.route_away(key.hash, kind, reads) else { return false };
        let name: &[u8] = match (read.with_cas, read.touch) {
            (false, None) => b"get ",
            (true, None) => b"gets ",
            (false, Some(_)) => b"gat ",
            (true, Some(_)) => b"gats ",
        };
        let seconds = read.touch.map(|seconds| format!("{seconds} ")).unwrap_or_default();
        let line = [name, seconds.as_bytes(), key.bytes(), reply::CRLF];
        self.forward((route, key.hash), (Protocol::Text, kind), &line, out);
        true
    }

    /// Forwards a request of the binary protocol if the primary of its key is another node.
    pub(super) fn try_forward_binary(
        &mut self,
        (request, key): (&BinaryRequest<'_>, HashedKey<'_>),
        input: &[u8],
        out: &mut Output,
    ) -> Option<RequestStep> {
        let kind = self.kind(only_reads(request), CountedRequest::of_request(request));
        let (head_len, len) = (request.header.head_len(), request.value_len);
        let kind = (Protocol::Binary, kind);
        self.try_forward_one(key, Some(len), kind, (input, head_len, len), out)
    }

    /// Deletes an item whose primary is another node. The client gets no reply to the delete.
    /// Returns false if the item is to be deleted here.
    pub(in crate::node) fn try_forward_delete(
        &mut self,
        key: HashedKey<'_>,
        out: &mut Output,
    ) -> bool {
        if self.router.refuses_writes() {
            return true;
        }
        let (route, hash) = (self.router.route(key.hash, false), key.hash);
        if route == Route::Local || self.role != ExecutionRole::Client {
            return false;
        }
        // A binary key may hold bytes that a text line cannot.
        let key = STANDARD.encode(key.bytes());
        let line = [b"md ", key.as_bytes(), b" b q", reply::CRLF];
        self.forward((route, hash), (Protocol::Text, RequestKind::SILENT_WRITE), &line, out);
        true
    }

    /// Whether a write of this key has to wait for earlier reads of it in the same batch.
    #[inline]
    pub(super) fn must_wait_for_reads(&self, hash: KeyHash) -> bool {
        self.pending_batch.as_ref().is_some_and(|pending| pending.read_from_copies.contains(&hash))
    }

    /// How to handle a request for one key.
    fn kind(&self, reads: bool, counted: CountedRequest) -> RequestKind {
        let misses = reads && !self.shared().settings.strict_quorum;
        RequestKind {
            reads,
            may_use_replica: reads,
            partial_reply: false,
            miss_on_failure: misses,
            counted,
        }
    }

    /// Whether this is a write and the node currently refuses writes.
    #[inline]
    fn refuses(&self, kind: RequestKind) -> bool {
        !kind.reads && self.router.refuses_writes()
    }

    /// The route of a request of any protocol; none if this node executes it now.
    #[inline]
    fn route_away(&self, hash: KeyHash, kind: RequestKind, only_reads: bool) -> Option<Route> {
        if self.reads_replicas() {
            return None;
        }
        if self.refuses(kind) {
            return Some(Route::WritesRefused);
        }
        match self.route(hash, kind, only_reads) {
            Route::Local => None,
            Route::LocalReplica => {
                self.counters().reads_from_copies.add(1);
                None
            }
            route => Some(route),
        }
    }

    /// Sends a request on its route, or answers that no node will execute it.
    fn forward(
        &mut self,
        (route, hash): (Route, KeyHash),
        (protocol, kind): (Protocol, RequestKind),
        bytes: &[&[u8]],
        out: &mut Output,
    ) {
        // A node never forwards what another node forwarded to it.
        if self.role != ExecutionRole::Client && route != Route::WritesRefused {
            self.not_primary = true;
            return;
        }
        let counted = kind.counted;
        if let Some(failed) = self.immediate_error((route, hash), (protocol, kind), bytes) {
            return self.answer_failure(failed, counted, out);
        }
        let info = self.request_info(counted, protocol, bytes);
        let from = out.bytes().len();
        let bypass = match route {
            Route::Primary(node) => self.bypass_primary((node, hash), (protocol, kind), bytes),
            _ => None,
        };
        let retry = || Retry::new(protocol, bytes.concat(), kind);
        if bypass.is_some() || matches!(route, Route::RemoteReplica(_) | Route::Quorum) {
            self.pending().read_from_copies.insert(hash);
        }
        let state = match route {
            Route::Primary(node) => bypass.unwrap_or_else(|| {
                let node = (node, hash);
                let at = self.router.ask_primary(node, protocol, kind.reads, bytes);
                ReplyState::Forwarded(at, kind)
            }),
            Route::RemoteReplica(node) => {
                let mut batch = self.router.batch();
                let at = batch.add_request(node, ExecuteAs::ReplicaRead, protocol, true, bytes);
                ReplyState::Forwarded(at, kind)
            }
            Route::Quorum => self.ask_majority(hash, Retry { at_once: true, ..retry() }),
            // No node may execute for the key yet. The request is routed again after a pause.
            Route::Local
            | Route::LocalReplica
            | Route::AwaitingLease
            | Route::NoPrimaryYet
            | Route::WritesRefused
            | Route::OwnersDown => ReplyState::Retry(Box::new(retry())),
        };
        self.pending().push(PendingReply { counted, info, ..PendingReply::new(from, from, state) });
    }

    /// The end of a request for a key that no node will answer for.
    pub(super) fn immediate_error(
        &self,
        (route, hash): (Route, KeyHash),
        (protocol, kind): (Protocol, RequestKind),
        bytes: &[&[u8]],
    ) -> Option<ReplyState> {
        let reason = match route {
            _ if route == Route::WritesRefused || self.refuses(kind) => FailureReason::TooFewNodes,
            Route::OwnersDown => FailureReason::OwnersDown,
            Route::Primary(primary)
                if self.router.is_key_unreachable(primary, hash, kind.reads) =>
            {
                FailureReason::Unreachable
            }
            _ => return None,
        };
        Some(ReplyState::failed(reason, (protocol, &bytes.concat()), kind))
    }

    /// Sends a read to the other owners because the primary did not answer the last reads. Returns
    /// none if the read has to go to the primary anyway.
    fn bypass_primary(
        &mut self,
        (primary, hash): (NodeId, KeyHash),
        (protocol, kind): (Protocol, RequestKind),
        bytes: &[&[u8]],
    ) -> Option<ReplyState> {
        let router = Rc::clone(&self.router);
        let breakers = &router.shared.cluster.breakers;
        if !kind.reads || !breakers.are_any() {
            return None;
        }
        // The read must not overtake an earlier write of the same batch.
        if self.has_pending_write() || breakers.may_ask(primary, router.shared.now()) {
            return None;
        }
        let others = self.router.readable_owners_except(hash, Some(primary));
        if others.owners.len() < usize::from(others.required) {
            // The remaining owners may lack an acknowledged write.
            return None;
        }
        let request = Retry::new(protocol, bytes.concat(), kind);
        let retry = Retry { silent_primary: Some(primary), ..request };
        let state = self.ask_owners(hash, Some(primary), &retry)?;
        breakers.count_skipped_read();
        Some(state)
    }

    /// Makes the reply that starts at `from` wait until enough copies are acknowledged. Without a
    /// `request`, it is the reply for one of many keys: if too few are, the key is a miss.
    pub(super) fn end_request(&mut self, request: Option<&[u8]>, from: usize, out: &mut Output) {
        let (calls, required_acks) = self.router.end_request();
        if required_acks > 0 && !calls.is_empty() {
            let to = out.bytes().len();
            let failed = match request.filter(|_| from == to) {
                Some(it) => unacknowledged_quiet(self.protocol.unwrap_or(Protocol::Text), it),
                None => Vec::new(),
            };
            let (text, partial_reply) = (None, request.is_none());
            let write = AwaitedAcks { text, failed, calls, required_acks, partial_reply };
            let state = ReplyState::AwaitingAcks(write);
            self.pending().push(PendingReply::new(from, to, state));
        }
    }

    /// Whether the messages to other nodes are so large that they have to go out first.
    pub(super) fn is_outgoing_full(&self) -> bool {
        self.router.batch().is_full()
    }
}

/// Whether a binary request changes nothing.
fn only_reads(request: &BinaryRequest<'_>) -> bool {
    matches!(request.verb, Verb::Get { touch: false, .. })
}
