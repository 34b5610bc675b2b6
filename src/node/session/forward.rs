//! Forwards requests for keys whose primary is another node.
//!
//! A session does not stop at a forwarded request. It adds the request to a message for the
//! primary, and remembers the place of the reply. All messages go out at the end of the batch. Each
//! reply is put into its place when it has arrived. Requests and replies travel in the client's own
//! protocol, byte for byte.

use super::failure_replies::{FailureReason, unacknowledged_quiet};
use super::forwarded_request::{RequestKind, Retry};
use super::pending_reply::{AwaitedAcks, PendingReply, ReplyState};
use super::state::Session;
use crate::command::accounting::CountedRequest;
use crate::router::Route;
use ringcached_net::Output;
use ringcached_protocol::item::HashedKey;
use ringcached_protocol::memcache::text::{Command, Read, reply};
use ringcached_protocol::memcache::{ItemRequest, Protocol, binary};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::ExecuteAs;

impl Session {
    /// Routes a request. Returns false if this node is to execute it as the primary. Otherwise the
    /// request is forwarded, or answered from this node's copy.
    #[inline(never)]
    pub(super) fn try_forward(
        &mut self,
        request: &ItemRequest<'_>,
        body: &[u8],
        out: &mut Output,
    ) -> bool {
        let hash = request.hash;
        let never_writes = request.never_writes();
        let mut kind = self.kind(request.reads(), CountedRequest::of(&request.command));
        let mut route = self.route(hash, kind, never_writes);
        if route == Route::LocalReplica {
            if self.executor(ExecuteAs::ReplicaRead).execute(request, body, out).is_ok() {
                self.counters().reads_from_copies.add(1);
                return true;
            }
            // Only the primary grants the right to recache.
            kind.may_use_replica = false;
            route = self.route(hash, kind, never_writes);
        }
        if route != Route::Local {
            self.forward(route, hash, request.protocol(), kind, &[request.head(), body], out);
        }
        route != Route::Local
    }

    /// The route of a request. After a write in the same batch, reads go to the primary too, so
    /// that they cannot overtake the write.
    #[inline]
    fn route(&self, hash: KeyHash, kind: RequestKind, never_writes: bool) -> Route {
        if self.refuses(kind) {
            Route::WritesRefused
        } else if kind.may_use_replica && !self.has_pending_write() {
            self.router.route_read(hash, never_writes)
        } else {
            self.router.route(hash, never_writes)
        }
    }

    /// Forwards the read of one of many keys on a line. Returns false if it is to be read here.
    pub(super) fn try_forward_read(
        &mut self,
        key: HashedKey<'_>,
        read: &Read<'_>,
        out: &mut Output,
    ) -> bool {
        let reads = read.touch.is_none();
        let counted = CountedRequest::of_command(&Command::Read(*read));
        let kind = RequestKind { partial_reply: true, ..self.kind(reads, counted) };
        let route = self.route(key.hash, kind, reads);
        if matches!(route, Route::Local | Route::LocalReplica) {
            self.counters().reads_from_copies.add((route == Route::LocalReplica).into());
            return false;
        }
        let name: &[u8] = match (read.with_cas, read.touch) {
            (false, None) => b"get ",
            (true, None) => b"gets ",
            (false, Some(_)) => b"gat ",
            (true, Some(_)) => b"gats ",
        };
        let seconds = read.touch.map(|seconds| format!("{seconds} ")).unwrap_or_default();
        let line = [name, seconds.as_bytes(), key.bytes(), reply::CRLF];
        self.forward(route, key.hash, Protocol::Text, kind, &line, out);
        true
    }

    /// Deletes an item whose primary is another node. The client gets no reply to the delete.
    /// Returns false if the item is to be deleted here.
    pub(super) fn try_forward_delete(&mut self, key: HashedKey<'_>, out: &mut Output) -> bool {
        if self.router.refuses_writes() {
            return true;
        }
        let route = self.router.route(key.hash, false);
        let hash = key.hash;
        if route == Route::Local {
            return false;
        }
        // Only the binary protocol can name every key.
        let request = [&binary::quiet_delete(key.key), key.bytes()];
        self.forward(route, hash, Protocol::Binary, RequestKind::SILENT_WRITE, &request, out);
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
            // `me` shows what the primary knows of an item.
            may_use_replica: reads && counted != CountedRequest::Debug,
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

    /// Sends a request on its route, or answers that no node will execute it.
    fn forward(
        &mut self,
        route: Route,
        hash: KeyHash,
        protocol: Protocol,
        kind: RequestKind,
        bytes: &[&[u8]],
        out: &mut Output,
    ) {
        let counted = kind.counted;
        if let Some(failed) = self.immediate_error(route, hash, protocol, kind, bytes) {
            return self.answer_failure(failed, counted, out);
        }
        let info = self.request_info(counted, protocol, bytes);
        let from = out.bytes().len();
        let bypass = match route {
            Route::Primary(node) => self.bypass_primary(node, hash, protocol, kind, bytes),
            _ => None,
        };
        let retry = || Retry::new(protocol, bytes.concat(), kind);
        if bypass.is_some() || matches!(route, Route::RemoteReplica(_)) {
            self.pending().read_from_copies.insert(hash);
        }
        let state = match route {
            Route::Primary(node) => bypass.unwrap_or_else(|| {
                let at = self.router.ask_primary(node, hash, protocol, kind.reads, bytes);
                ReplyState::Forwarded(at, kind)
            }),
            Route::RemoteReplica(node) => {
                let mut batch = self.router.batch();
                let at = batch.add_request(node, ExecuteAs::ReplicaRead, protocol, true, bytes);
                ReplyState::Forwarded(at, kind)
            }
            // No node may execute for the key yet. The request is routed again after a pause.
            Route::Local
            | Route::LocalReplica
            | Route::AwaitingLease
            | Route::NoPrimaryYet
            | Route::WritesRefused
            | Route::OwnersDown => ReplyState::Retry(Box::new(retry())),
        };
        let reply = PendingReply::new(from, from, state);
        self.pending().push(PendingReply { key: Some(hash), counted, info, ..reply });
    }

    /// The end of a request for a key that no node will answer for.
    pub(super) fn immediate_error(
        &self,
        route: Route,
        hash: KeyHash,
        protocol: Protocol,
        kind: RequestKind,
        bytes: &[&[u8]],
    ) -> Option<ReplyState> {
        let reason = match route {
            _ if route == Route::WritesRefused || self.refuses(kind) => {
                if self.router.refuses_writes_after_stall() {
                    FailureReason::Stalled
                } else {
                    FailureReason::TooFewNodes
                }
            }
            Route::OwnersDown => FailureReason::OwnersDown,
            Route::Primary(primary)
                if self.router.is_key_unreachable(primary, hash, kind.reads) =>
            {
                FailureReason::Unreachable
            }
            _ => return None,
        };
        // A reply depends at most on the head, which is the first piece. A value may be large.
        Some(ReplyState::failed(reason, protocol, bytes[0], kind))
    }

    /// Sends a read to the other owners because the primary did not answer the last reads. Returns
    /// none if the read has to go to the primary anyway.
    fn bypass_primary(
        &self,
        primary: NodeId,
        hash: KeyHash,
        protocol: Protocol,
        kind: RequestKind,
        bytes: &[&[u8]],
    ) -> Option<ReplyState> {
        let router = &self.router;
        let breakers = &router.shared.cluster.breakers;
        if !kind.reads || !breakers.are_any() {
            return None;
        }
        // The read must not overtake an earlier write of the same batch.
        if self.has_pending_write() || breakers.may_ask(primary, router.shared.now()) {
            return None;
        }
        let request = Retry::new(protocol, bytes.concat(), kind);
        let retry = Retry { silent_primary: Some(primary), ..request };
        let state = self.ask_owners(hash, Some(primary), &retry)?;
        breakers.count_skipped_read();
        Some(state)
    }

    /// Makes the reply that starts at `from` wait until its copies are acknowledged. Without a
    /// `request`, it is the reply for one of many keys: if one is not, the key is a miss.
    pub(super) fn end_request(&mut self, request: Option<&[u8]>, from: usize, out: &mut Output) {
        let calls = self.router.end_request();
        if !calls.is_empty() {
            let to = out.bytes().len();
            let failed = match request.filter(|_| from == to) {
                Some(it) => unacknowledged_quiet(self.protocol.unwrap_or(Protocol::Text), it),
                None => Vec::new(),
            };
            let text = None;
            let partial_reply = request.is_none();
            let write = AwaitedAcks { text, failed, calls, partial_reply };
            let state = ReplyState::AwaitingAcks(write);
            self.pending().push(PendingReply::new(from, to, state));
        }
    }

    /// Whether the messages to other nodes are so large that they have to go out first.
    pub(super) fn is_outgoing_full(&self) -> bool {
        self.router.batch().is_full()
    }
}
