//! Answers the requests of one connection: bytes in, bytes out, no I/O. Nothing in this module ever
//! blocks.
//!
//! A request for an item is parsed once and routed once, by the [`Router`]. It is then either
//! executed by [`command`](super::command), or forwarded to the primary of its key. Commands that
//! concern no item have their files here.

mod admin;
pub(crate) mod auth;
mod backlog;
mod binary;
mod checks;
mod cluster;
mod event_log;
mod failure_replies;
mod flush;
mod forward;
mod forward_counts;
mod forwarded_request;
mod hedged_read;
pub(crate) mod item_dump;
mod login;
mod lru_crawler;
mod multiget;
mod peer_reply;
mod pending;
mod pending_reply;
mod permissions;
mod requests;
mod retry;
mod slow_requests;
mod state;
mod stats;
mod timing;
mod tuning;
mod watching;

pub use state::Session;

use crate::observe::latency::RequestPath;
use crate::router::Router;
use crate::router::timing::BatchStart;
use login::Login;
use requests::ParsedRequests;
use ringcached_net::{ConnectionHandler, Next, Output, Progress};
use state::{RequestStep, UnfinishedRequest};
use std::task::Waker;
use std::time::Instant;
use timing::LocalPart;

/// Bytes of replies after which a connection must send before it executes more. One write carries a
/// whole batch, and a client that does not read its replies takes little memory.
pub(crate) const OUTPUT_BYTES_HIGH: usize = 256 << 10;

impl Session {
    /// Records the latency of a batch with this input, or leaves that to its end if it waits for
    /// other nodes.
    #[inline]
    fn record_latency(&mut self, start: BatchStart, input: &[u8]) {
        let requests = self.router.take_request_counts();
        let executed = start.began.elapsed();
        if let Some(pending) = &mut self.pending_batch {
            pending.requests = requests;
            pending.local_part = LocalPart::new(start, executed, &pending.rounds, input);
            return;
        }
        self.router.latencies().record(RequestPath::Local, requests, executed);
        if self.shared().slow_log.is_slow(start.queued + executed) {
            self.log_slow_batch(start, executed, requests, input);
        }
    }

    fn account(&self, used: usize, written: usize) {
        self.counters().bytes_read.add(used as u64);
        self.counters().bytes_written.add(written as u64);
    }
}

impl ConnectionHandler for Session {
    fn identify(&mut self, names: Vec<String>) {
        if let (Some(checks), Some(users)) = (&mut self.checks, &self.router.shared.settings.users)
        {
            checks.login = Some(Login::new(users, names));
            checks.apply_user();
        }
    }

    fn input_ready_since(&mut self, since: Option<Instant>) {
        self.router.ready_since.set(since);
    }

    fn answer(&mut self, input: &[u8], out: &mut Output) -> Progress {
        let _guard = Router::begin_batch(&self.router);
        self.router.check_age();
        let start = self.router.start_batch();
        let before = out.len();
        if self.pending_batch.is_some()
            && let Some(progress) = self.resume_batch(input, out)
        {
            self.account(0, out.len());
            return progress;
        }
        if !self.renew_checks() {
            return Progress { used: input.len(), next: Next::Close };
        }
        // The input may begin with the rest of a refused value, which is no request.
        let refused = self.skip_bytes.min(input.len());
        let is_clustered = self.router.is_clustered();
        self.is_clustered = is_clustered;
        let mut used = 0;
        let mut parsed = ParsedRequests::default();
        let next = loop {
            if out.len() >= OUTPUT_BYTES_HIGH || is_clustered && self.is_outgoing_full() {
                break Next::Write;
            }
            let from = if is_clustered { out.bytes().len() } else { 0 };
            let step = self.step(&input[used..], &mut parsed, out);
            if is_clustered {
                self.end_request(Some(&input[used..]), from, out);
            }
            match step {
                RequestStep::Done(more) => used += more,
                RequestStep::Partial => break Next::Read,
                RequestStep::FlushReplies(more) => {
                    used += more;
                    break Next::Write;
                }
                RequestStep::Value { used: more, len } => {
                    used += more;
                    break Next::Body(len);
                }
                RequestStep::AwaitLogin(more) => {
                    used += more;
                    break Next::Wait;
                }
                RequestStep::Close(more) => {
                    used += more;
                    break Next::Close;
                }
            }
        };
        let next = if is_clustered { self.end_batch(next, out) } else { next };
        self.record_latency(start, &input[refused..]);
        self.account(used, out.len().saturating_sub(before));
        Progress { used, next }
    }

    fn body_buffer(&mut self, bytes: usize) -> Vec<u8> {
        self.shared().store.value_buffer(bytes)
    }

    fn recycle_buffer(&mut self, buffer: Vec<u8>) {
        self.shared().store.recycle_buffer(buffer);
    }

    fn body(&mut self, body: Vec<u8>, out: &mut Output) -> Progress {
        let _guard = Router::begin_batch(&self.router);
        self.router.check_age();
        let start = self.router.start_batch();
        self.is_clustered = self.router.is_clustered();
        let from = out.bytes().len();
        let before = out.len();
        let body_len = body.len();
        let head = self.take_large_value(body, out);
        let mut next = Next::Read;
        if self.is_clustered {
            self.end_request(Some(&head), from, out);
            next = self.end_batch(next, out);
        }
        self.record_latency(start, &head);
        self.account(body_len, out.len().saturating_sub(before));
        Progress { used: 0, next }
    }

    fn held(&self) -> usize {
        self.pending_batch.as_ref().map_or(0, |pending| pending.held())
    }

    fn abandon(&mut self) {
        self.pending_batch = None;
    }

    fn has_pending_output(&mut self, waker: &Waker) -> bool {
        if self.pending_batch.is_some() {
            return self.is_wait_over(waker);
        }
        if let Some(UnfinishedRequest::Login(login)) = self.unfinished.as_deref_mut() {
            return login.result.is_over(waker);
        }
        self.watcher().is_some_and(|watcher| watcher.has_lines(waker))
    }
}
