//! The state of a session, and what all its commands share.

use super::item_dump::ItemDump;
use super::login::{Login, PendingLogin, RequestChecks};
use super::pending::PendingBatch;
use crate::command::accounting::Accounting;
use crate::command::{Executor, answer};
use crate::observe::counters::Counters;
use crate::observe::watch::Watcher;
use crate::router::Router;
use crate::settings::Binding;
use crate::shared::Shared;
use ringcached_net::{ConnectionRecord, Output};
use ringcached_protocol::item::Timestamp;
use ringcached_protocol::memcache::text::{self, Refusal};
use ringcached_protocol::memcache::{Protocol, Tokens};
use ringcached_wire::ExecuteAs;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

/// Handles the requests of one connection. An idle session takes at most 64 bytes, for there may be
/// ten thousand of them.
#[derive(Debug)]
pub struct Session {
    pub(super) router: Rc<Router>,
    /// The client's connection; none without a socket.
    pub(super) connection: Option<Arc<ConnectionRecord>>,
    pub(super) protocol: Option<Protocol>,
    /// Bytes of the first input line already searched for the line's end.
    pub(super) searched: u32,
    /// Bytes of the first input line whose keys are already answered.
    pub(super) answered: u32,
    /// Bytes still to arrive that are skipped, such as a refused value.
    pub(super) skip_bytes: usize,
    /// Whether the cluster had other nodes when the current batch began.
    pub(super) is_clustered: bool,
    /// The version of the rate limits that the session knows.
    pub(super) limits_version: u16,
    pub(super) unfinished: Option<Box<UnfinishedRequest>>,
    /// The current batch, if some of its replies wait for other nodes.
    pub(super) pending_batch: Option<Box<PendingBatch>>,
    /// What requests are checked for before they are executed; none without limits and users.
    pub(super) checks: Option<Box<RequestChecks>>,
}

/// A request that takes more than one step.
#[derive(Debug)]
pub(super) enum UnfinishedRequest {
    /// A write whose large value is still to arrive; holds the request's head.
    Value(Vec<u8>),
    /// A list of all items.
    Dump(ItemDump),
    /// A connection that only watches from now on.
    Watch(Arc<Watcher>),
    /// A login whose password is being checked.
    Login(PendingLogin),
}

/// The result of one step through the input. Each number is the bytes of input consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestStep {
    /// The request is answered.
    Done(usize),
    /// The request is incomplete: more input is needed.
    Partial,
    /// The replies so far must go out before the session can continue.
    FlushReplies(usize),
    /// A value of `len` bytes follows, and is read into a buffer of its own.
    Value { used: usize, len: usize },
    /// The session can only continue once the password of a login has been checked.
    AwaitLogin(usize),
    /// The connection ends. After a client's error, the faulty bytes do not count as consumed.
    Close(usize),
}

impl Session {
    /// Creates a session without a socket for one worker, with a router of its own.
    #[must_use]
    pub fn new(shared: &Arc<Shared>, worker: usize) -> Self {
        Self::of_client(&Rc::new(Router::new(shared, worker)), None)
    }

    /// Creates a session for a client connection of the router's worker.
    pub(crate) fn of_client(
        router: &Rc<Router>,
        connection: Option<&Arc<ConnectionRecord>>,
    ) -> Self {
        let shared = router.shared();
        let login = shared.settings.users.as_ref().map(|users| Login::new(users, Vec::new()));
        let protocol = match shared.settings.binding {
            Binding::Auto => None,
            Binding::Text => Some(Protocol::Text),
            Binding::Binary => Some(Protocol::Binary),
        };
        Self {
            router: Rc::clone(router),
            connection: connection.cloned(),
            protocol,
            searched: 0,
            answered: 0,
            skip_bytes: 0,
            is_clustered: false,
            limits_version: 0,
            unfinished: None,
            pending_batch: None,
            checks: login.map(|login| Box::new(RequestChecks::new(Some(login)))),
        }
    }

    /// The watcher, if this connection only watches.
    pub(super) fn watcher(&self) -> Option<&Arc<Watcher>> {
        match self.unfinished.as_deref() {
            Some(UnfinishedRequest::Watch(watcher)) => Some(watcher),
            _ => None,
        }
    }

    /// The replies of the current batch that wait for other nodes. The caller adds one.
    pub(super) fn pending(&mut self) -> &mut PendingBatch {
        self.pending_batch.get_or_insert_with(|| Box::new(PendingBatch::new(self.router.now())))
    }

    /// Whether the current batch has requests, copies or pending replies.
    pub(super) fn has_pending_work(&self) -> bool {
        self.pending_batch.is_some() || !self.router.batch().is_empty()
    }

    /// Whether the current batch has an unfinished write.
    pub(super) fn has_pending_write(&self) -> bool {
        self.pending_batch.as_ref().is_some_and(|pending| pending.wrote)
    }

    pub(super) fn shared(&self) -> &Shared {
        self.router.shared()
    }

    /// When the current batch began.
    #[inline]
    pub(super) fn now(&self) -> Timestamp {
        self.router.now()
    }

    /// The number of the client's connection; zero without a socket.
    pub(super) fn connection_id(&self) -> u64 {
        self.connection.as_ref().map_or(0, |connection| connection.id)
    }

    /// The client's address; none if it does not use TCP.
    pub(super) fn client_address(&self) -> Option<SocketAddr> {
        self.connection.as_ref()?.peer.socket_address()
    }

    pub(super) fn counters(&self) -> &Counters {
        self.router.counters()
    }

    #[inline]
    pub(super) fn accounting(&self) -> Accounting<'_> {
        Accounting::of_client(&self.router, self.connection_id())
    }

    /// Executes this client's requests on this node.
    #[inline]
    pub(super) fn executor(&self, role: ExecuteAs) -> Executor<'_> {
        Executor::new(self.accounting(), role)
    }

    /// Refuses a line, and skips the value that it announces.
    pub(super) fn reply_error(
        &mut self,
        refusal: Refusal,
        line: &[u8],
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        if refusal == Refusal::Unknown && is_http(line) {
            return RequestStep::Close(used);
        }
        self.counters().requests_invalid.add(1);
        answer(text::suppresses_reply(line), refusal.reply(), out);
        self.skip_bytes = text::claimed_body(line).unwrap_or(0);
        RequestStep::Done(used)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(watcher) = self.watcher() {
            self.shared().watch.leave(watcher);
        }
    }
}

/// Whether a line is HTTP. Such connections are closed, for a web page may make a browser send
/// forged requests.
fn is_http(line: &[u8]) -> bool {
    Tokens::new(line).last().is_some_and(|token| token.starts_with(b"HTTP/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_session_is_small() {
        assert!(size_of::<Session>() <= 64);
    }
}
