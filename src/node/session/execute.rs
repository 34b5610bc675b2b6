//! Executes requests on this node, for its clients, for other nodes and for batches that wait.

use super::quorum_read::OwnerAnswer;
use super::request_key::{binary_key, first_key, line_of, returns_value};
use super::state::{ExecutionRole, RequestStep, Session, UnfinishedRequest};
use super::value::{StoredValue, without_line_end};
use crate::item::{HashedKey, Key};
use crate::memcache::Protocol;
use crate::memcache::binary::Head;
use crate::memcache::meta::MetaCommand;
use crate::memcache::text::{self, Command, PipelinedKeys};
use crate::net::Output;
use crate::node::peers::completion::CallSet;
use crate::node::router::Router;
use crate::store::ReadMode;
use crate::wire::ExecuteAs;
use std::rc::Rc;

impl Session {
    /// Creates a session that executes complete requests of a batch that waits. They are counted
    /// when their replies go out.
    pub(super) fn of_batch(router: &Rc<Router>, executor: ExecuteAs) -> Self {
        let mut session = Self::with_router(router);
        session.role = ExecutionRole::Peer(executor);
        session.is_clustered = true;
        session
    }

    /// Creates a session that executes complete requests of another node.
    #[must_use]
    pub(in crate::node) fn of_peer(router: &Rc<Router>, executor: ExecuteAs) -> Self {
        let mut session = Self::of_batch(router, executor);
        session.serves_peer = true;
        session
    }

    /// Executes a read here although another node may be the primary. Returns none if this node may
    /// not answer the read.
    pub(in crate::node) fn read_copy(
        &mut self,
        protocol: Protocol,
        bytes: &[u8],
        out: &mut Output,
    ) -> Option<OwnerAnswer> {
        let owner_answer = |router: &Router, key: HashedKey<'_>, reads: bool| {
            let may_answer = reads && router.answers(key.hash);
            may_answer.then(|| OwnerAnswer {
                version: router.shared.store.version(key, router.now()),
                owners: router.possible_owners(key.hash),
            })
        };
        let answer = self.with_key(protocol, bytes, owner_answer).flatten()?;
        self.execute(protocol, bytes, out)?;
        Some(answer)
    }

    /// The length of the value that the reply to a request would hold now.
    pub(in crate::node) fn value_bytes(&self, protocol: Protocol, request: &[u8]) -> usize {
        #[allow(clippy::redundant_closure_for_method_calls, reason = "the method has one lifetime")]
        let len = |router: &Router, key: HashedKey<'_>, _| {
            router.read(key, ReadMode::Uncounted, |found| found.value_len())
        };
        match returns_value(protocol, request) {
            true => self.with_key(protocol, request, len).flatten().unwrap_or(0),
            false => 0,
        }
    }

    /// Prefetches the items of complete requests, up to a limit.
    pub(in crate::node) fn prefetch_all<'a>(
        &self,
        requests: impl ExactSizeIterator<Item = (Protocol, &'a [u8])>,
    ) {
        if requests.len() > 1 {
            self.router.prefetch(requests.filter_map(|(protocol, bytes)| match protocol {
                Protocol::Text => PipelinedKeys::new(bytes).next(),
                Protocol::Binary => match Head::find(bytes) {
                    Head::Complete(request) => binary_key(&request),
                    _ => None,
                },
            }));
        }
    }

    /// Executes one complete request on this node. Returns the calls that copy its writes to other
    /// nodes, and how many of them must be acknowledged. Returns none if only the primary of the key
    /// may execute the request.
    pub(in crate::node) fn execute(
        &mut self,
        protocol: Protocol,
        bytes: &[u8],
        out: &mut Output,
    ) -> Option<(CallSet, u8)> {
        self.protocol = Some(protocol);
        (self.searched, self.answered, self.skip_bytes) = (0, 0, 0);
        let mut used = 0;
        while used < bytes.len() {
            let answered = self.answered;
            match self.step(&bytes[used..], out) {
                // A request from another node never has to wait for earlier replies.
                RequestStep::FlushReplies(0) if self.answered == answered => break,
                // One reply goes out in one piece, however long it is.
                RequestStep::Done(more) | RequestStep::FlushReplies(more) => used += more,
                RequestStep::Value { used: more, len } => {
                    used += more;
                    let body = bytes[used..].iter().take(len).copied().collect();
                    self.take_large_value(body, out);
                    break;
                }
                _ => break,
            }
        }
        self.unfinished = None;
        let copies = self.router.end_request();
        (!std::mem::take(&mut self.not_primary)).then_some(copies)
    }

    /// Handles one request, or part of one, at the start of the input.
    pub(super) fn step(&mut self, input: &[u8], out: &mut Output) -> RequestStep {
        if self.skip_bytes > 0 {
            if input.is_empty() {
                return RequestStep::Partial;
            }
            let skipped = self.skip_bytes.min(input.len());
            self.skip_bytes -= skipped;
            return RequestStep::Done(skipped);
        }
        if self.unfinished.is_some() {
            return self.continue_unfinished(input, out);
        }
        let Some(&first) = input.first() else { return RequestStep::Partial };
        match self.protocol.get_or_insert_with(|| Protocol::sniff(first)) {
            Protocol::Text => self.text(input, out),
            Protocol::Binary => self.binary(input, out),
        }
    }

    fn continue_unfinished(&mut self, input: &[u8], out: &mut Output) -> RequestStep {
        match self.unfinished.as_deref_mut() {
            Some(UnfinishedRequest::Dump(_)) => self.dump(out),
            Some(UnfinishedRequest::Watch(watcher)) => {
                watcher.take(out.bytes());
                // memcached ignores the input of watchers too.
                if input.is_empty() { RequestStep::Partial } else { RequestStep::Done(input.len()) }
            }
            Some(UnfinishedRequest::Login(_)) => self.continue_login(0, out),
            Some(UnfinishedRequest::Value(_)) | None => RequestStep::Partial,
        }
    }

    /// Executes a write whose large value has arrived. Returns the request's head.
    pub(in crate::node) fn take_large_value(
        &mut self,
        mut body: Vec<u8>,
        out: &mut Output,
    ) -> Vec<u8> {
        let Some(UnfinishedRequest::Value(head)) = self.unfinished.take().map(|request| *request)
        else {
            return Vec::new();
        };
        if self.is_clustered && self.try_forward_large_value(&head, &body, out) {
            self.shared().store.recycle_buffer(body);
            return head;
        }
        match self.protocol {
            Some(Protocol::Binary) => {
                if let Head::Complete(request) = Head::find(&head)
                    && let Ok(key) = Key::new(request.key)
                {
                    let (key, value) = (self.router.hashed(key), self.shared().store.share(body));
                    let value = StoredValue::in_own_buffer(&value);
                    self.binary_store_with((&request, key), value, out);
                }
            }
            _ => {
                let len = without_line_end(&body).map(<[u8]>::len);
                body.truncate(len.unwrap_or(0));
                let value = self.shared().store.share(body);
                let value = len.map(|_| StoredValue::in_own_buffer(&value));
                let Ok(command) = text::parse(line_of(&head)) else { return head };
                let mut decoded = None;
                let Some((key, _)) = first_key(&command, &mut decoded) else { return head };
                let key = self.router.hashed(key);
                match command {
                    Command::Store(head) => self.store_with((&head, key), value, out),
                    Command::Meta(MetaCommand::Set(head)) => {
                        self.meta_set_with((&head, key), value, out);
                    }
                    _ => {}
                }
            }
        }
        head
    }
}
