//! Continues batches that wait for other nodes, and sends again what no node has answered yet.

use super::failure_replies::{FailureReason, unacknowledged_quiet};
use super::forwarded_request::Retry;
use super::peer_reply::trim_partial;
use super::pending::PendingBatch;
use super::pending_reply::{AwaitedAcks, PendingReply, ReplyState};
use super::state::Session;
use crate::command::Executor;
use crate::command::accounting::Accounting;
use crate::observe::latency::RequestPath;
use crate::peers::reply_memory::{REPLIES_AT_ONCE, ReplyShare};
use crate::router::Route;
use ringcached_net::{Next, Output, Progress};
use ringcached_protocol::memcache::{ItemRequest, Protocol};
use ringcached_ring::KeyHash;
use ringcached_wire::ExecuteAs;
use std::collections::BTreeSet;
use std::task::Waker;

/// Maximum milliseconds that a request queues for permission to fetch more replies than fit in one
/// message.
const REPLY_QUEUE_MS: u64 = 30_000;

/// Milliseconds between two attempts while the nodes do not agree on the primary.
const RETRY_PAUSE_MS: u64 = 5;

/// Milliseconds between two attempts right after a ring change: the other nodes learn of it within
/// a few milliseconds.
const RING_CHANGE_PAUSE_MS: u64 = 1;

/// The keys of a batch's earlier requests that have not executed yet, and are not in the messages
/// that go out now.
#[derive(Default)]
struct EarlierRequests {
    all: BTreeSet<KeyHash>,
    writes: BTreeSet<KeyHash>,
}

impl EarlierRequests {
    fn add(&mut self, reply: &PendingReply) {
        self.all.extend(reply.key);
        self.writes.extend(reply.key.filter(|_| reply.writes()));
    }

    /// Whether a request has to wait for one of them: they have one key, and either writes.
    fn hold_back(&self, reply: &PendingReply) -> bool {
        let conflicts = if reply.writes() { &self.all } else { &self.writes };
        reply.key.is_some_and(|key| conflicts.contains(&key))
    }
}

impl Session {
    /// Ends the batch: sends its messages to other nodes, and waits if any reply depends on them.
    pub(super) fn end_batch(&mut self, then: Next, out: &mut Output) -> Next {
        if !self.has_pending_work() {
            return then;
        }
        let router = &self.router;
        let now = self.now();
        let sent = router.send(std::mem::take(&mut *router.batch()), now);
        let Some(pending) = &mut self.pending_batch else { return then };
        if pending.replies.iter().any(PendingReply::may_be_hedged) {
            router.wake_for_hedge(&sent);
        }
        pending.rounds.push(sent);
        for reply in &mut pending.replies {
            reply.add_flush_round(&mut pending.rounds, now);
        }
        pending.out = out.take_rest();
        pending.then = then;
        pending.began = Some(router.shared().elapsed());
        Next::Wait
    }

    /// Whether a waiting batch has something to do.
    pub(super) fn is_wait_over(&mut self, waker: &Waker) -> bool {
        let Some(pending) = &mut self.pending_batch else { return false };
        if pending.backlog.permit.as_mut().is_some_and(|permit| permit.poll(waker)) {
            pending.retry_timer = None;
            pending.was_resumed = false;
            return true;
        }
        // Every completion has to store the waker, so this counts instead of stopping at the first.
        // Completions that ended earlier were handled and dropped.
        let ended = pending.rounds.iter().filter(|sent| sent.completion.is_over(waker)).count();
        ended > 0
            || pending.rounds.is_empty() && pending.retry_timer.is_none()
            || pending.rounds.iter().any(|sent| sent.completion.is_alarmed())
            || pending.retry_timer.as_ref().is_some_and(|timer| timer.is_over(waker))
    }

    /// Continues a waiting batch: takes the answers, and sends again what failed.
    pub(super) fn resume_batch(&mut self, input: &[u8], out: &mut Output) -> Option<Progress> {
        let now = self.now();
        let mut pending = self.pending_batch.take()?;
        pending.began.get_or_insert_with(|| self.shared().elapsed());
        if !pending.was_resumed && pending.is_timed_out(now) {
            // The batch was not resumed in all that time, so this node may have stalled. The
            // timeout starts again.
            pending.since = now;
        }
        // Time in which this node was stalled does not count.
        pending.since = pending.since.max(self.router.cluster().resumed_at(now));
        pending.was_resumed = true;
        let protocol = self.protocol.unwrap_or(Protocol::Text);
        pending.settle(protocol, &self.router);
        self.count_settled(&mut pending.replies);
        pending.requests = pending.requests.and(self.router.take_request_counts());
        if pending.replies.iter().all(PendingReply::is_settled) {
            self.record_remote_latency(&mut pending);
            pending.finish(out);
            let next = match pending.then {
                // Requests that have already arrived are handled once these replies are out.
                Next::Read if !input.is_empty() => Next::Write,
                then => then,
            };
            return Some(Progress { used: 0, next });
        }
        pending.drop_finished_rounds();
        if pending.write_ready(out) {
            // The time that the client takes to read these replies does not count.
            self.record_remote_latency(&mut pending);
            // The time that the client takes to read these replies must not count towards the
            // timeout of the next ones.
            pending.was_resumed = false;
            // Other batches get a turn meanwhile: the client may never take them.
            pending.backlog.permit = None;
            self.pending_batch = Some(pending);
            return Some(Progress { used: 0, next: Next::Write });
        }
        pending.open_backlog();
        if !self.may_retry(&mut pending) {
            self.pending_batch = Some(pending);
            return Some(Progress { used: 0, next: Next::Wait });
        }
        let skips_pause = |reply: &PendingReply| match &reply.state {
            ReplyState::Retry(retry) => retry.at_once,
            _ => false,
        };
        let is_pause_over = pending.retry_timer.take_if(|timer| timer.is_complete()).is_some();
        if is_pause_over || pending.retryable_replies().iter().any(skips_pause) {
            self.retry_pending(&mut pending, is_pause_over);
        }
        if pending.retry_timer.is_none()
            && pending.retryable_replies().iter().any(PendingReply::must_be_retried)
        {
            // The nodes do not agree on the primary yet, or none may execute.
            let ms =
                if self.router.has_just_changed() { RING_CHANGE_PAUSE_MS } else { RETRY_PAUSE_MS };
            pending.retry_timer = Some(self.router.pause(ms));
        }
        if pending.replies.iter().any(PendingReply::may_be_hedged) {
            for sent in &pending.rounds {
                self.router.wake_for_hedge(sent);
            }
        }
        self.pending_batch = Some(pending);
        Some(Progress { used: 0, next: Next::Wait })
    }

    /// Records how long the requests have taken whose replies are about to go out.
    fn record_remote_latency(&self, pending: &mut PendingBatch) {
        let Some(began) = pending.began.take() else { return };
        let at = self.shared().elapsed();
        let took = at.saturating_sub(began);
        self.router.cluster().wait_times.note(took, at);
        let requests = std::mem::take(&mut pending.requests);
        self.router.latencies().record(RequestPath::Remote, requests, took);
        let local_part = std::mem::take(&mut pending.local_part);
        if self.shared().slow_log.is_slow(local_part.took() + took) {
            let batch = requests.total().max(pending.replies.len() as u64);
            self.log_slow_wait(&pending.rounds, &local_part, batch, took);
        }
    }

    /// Whether the batch may send retries now. If its answers do not fit into memory at once, it
    /// first needs a permit, so that batches with large answers take turns.
    pub(super) fn may_retry(&self, pending: &mut PendingBatch) -> bool {
        let now = self.now();
        if !pending.backlog.is_limited()
            || !pending.replies.iter().any(PendingReply::must_be_retried)
        {
            return true;
        }
        match &pending.backlog.permit {
            Some(permit) if permit.is_granted() => return true,
            Some(_) => {}
            None => {
                pending.backlog.permit = Some(self.router.cluster().reply_memory().queue());
                pending.since = now;
            }
        }
        if now.unix_ms() >= pending.since.unix_ms() + REPLY_QUEUE_MS {
            pending.fail_backlog();
            return true;
        }
        if pending.retry_timer.as_ref().is_none_or(|timer| timer.is_complete()) {
            pending.retry_timer = Some(self.router.pause(REPLY_QUEUE_MS));
        }
        false
    }

    /// Sends unexecuted requests to the current primaries of their keys, and unanswered reads to
    /// other owners. Before the pause is over (`is_pause_over`), only retries `at_once` are sent.
    pub(super) fn retry_pending(&self, pending: &mut PendingBatch, is_pause_over: bool) {
        let now = self.now();
        let is_timed_out = pending.is_timed_out(now);
        for reply in &mut pending.replies {
            if let ReplyState::Flush(flush) = &mut reply.state
                && flush.needs_retry
                && is_pause_over
            {
                self.router.retry_flush(flush);
                reply.add_flush_round(&mut pending.rounds, now);
            }
        }
        let round = pending.rounds.len();
        let is_limited = pending.backlog.is_limited();
        let share = if is_limited {
            self.router.cluster().reply_memory().next_share()
        } else {
            ReplyShare::First
        };
        let limit = if share == ReplyShare::Single { 1 } else { pending.backlog.max_retries };
        let mut wrote = false;
        let mut sent = 0;
        let mut is_full = false;
        let blocked_from = pending.backlog.blocked_from;
        let mut earlier = EarlierRequests::default();
        for (index, reply) in pending.replies.iter_mut().enumerate().take(blocked_from) {
            wrote |= reply.writes();
            if let ReplyState::Retry(retry) = &reply.state {
                pending.local_part.keep_request(&retry.bytes);
                let is_due = is_pause_over || retry.at_once;
                if is_due && is_timed_out {
                    reply.state = ReplyState::failed(
                        FailureReason::TimedOut,
                        retry.protocol,
                        &retry.bytes,
                        retry.kind,
                    );
                } else if is_due && is_full {
                    pending.backlog.blocked_from = index;
                    break;
                } else if is_due
                    && !earlier.hold_back(reply)
                    && let Some(state) = self.retry_request(retry, !wrote)
                {
                    sent += 1;
                    is_full = state.requests_of_call() >= limit
                        || sent >= limit.saturating_mul(REPLIES_AT_ONCE)
                        || self.is_outgoing_full();
                    reply.is_forwarded |= state.asks_others();
                    reply.state = state;
                    reply.round = round;
                }
            }
            // Reads alone may execute in any order.
            if pending.wrote && reply.can_be_overtaken_in(round) {
                earlier.add(reply);
            }
        }
        let mut batch = std::mem::take(&mut *self.router.batch());
        batch.share = share;
        pending.rounds.push(self.router.send(batch, now));
        pending.drop_finished_rounds();
    }

    /// Sends one request again; returns none if no node can take it now. A read that
    /// `may_overtake` has no earlier write in its batch. Any other read must go to the primary,
    /// since a copy may not have that write yet.
    fn retry_request(&self, retry: &Retry, may_overtake: bool) -> Option<ReplyState> {
        let Retry { protocol, ref bytes, kind, silent_primary, .. } = *retry;
        let request = ItemRequest::parse(protocol, bytes, self.router.seed())?;
        let hash = request.hash;
        let route = self.router.route(hash, false);
        let failed = self.immediate_error(route, hash, protocol, kind, &[bytes]);
        if failed.is_some() {
            return failed;
        }
        let primary = match route {
            Route::Local => {
                let mut reply = Output::default();
                let executor =
                    Executor::new(Accounting::deferred(&self.router), ExecuteAs::Primary);
                // The lease may have ended since the request was routed.
                let calls = executor.execute_as_primary(&request, &mut reply).ok()?;
                let text = Some(trim_partial(reply.take(), kind));
                self.router.batch().add_held_bytes(text.as_ref().map_or(0, Vec::len));
                let failed = unacknowledged_quiet(protocol, bytes);
                let partial_reply = kind.partial_reply;
                let write = AwaitedAcks { text, failed, calls, partial_reply };
                return Some(ReplyState::AwaitingAcks(write));
            }
            // A new primary waits until the lease of the previous one has ended. Other owners have
            // the acknowledged writes, so they can be read meanwhile.
            Route::Primary(_) if retry.not_primary && kind.reads && may_overtake => {
                return self.ask_owners(hash, None, retry);
            }
            Route::Primary(primary) => primary,
            // The primary may not execute yet. Its copy has every acknowledged write, unless another
            // owner has taken over unnoticed in a network partition.
            Route::AwaitingLease | Route::NoPrimaryYet if kind.reads && may_overtake => {
                return self.ask_owners(hash, None, retry);
            }
            _ => return None,
        };
        // If no other node has a copy, the primary is asked once more. A node that became primary
        // after the first attempt is an owner like the others.
        let silent_primary = silent_primary.filter(|_| may_overtake);
        let owners = silent_primary.and_then(|silent| {
            let excluded = Some(primary).filter(|&primary| primary == silent);
            self.ask_owners(hash, excluded, retry)
        });
        owners.or_else(|| {
            let at = self.router.ask_primary(primary, hash, protocol, kind.reads, &[bytes]);
            Some(ReplyState::Forwarded(at, kind))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::forwarded_request::RequestKind;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_ring::NodeId;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    #[test]
    fn a_retry_without_a_pause_overtakes_no_write_of_its_key() {
        let shared = node_of(&[NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        let session = Session::new(&shared, 0);
        let mut pending = PendingBatch::new(shared.now());
        for (key, at_once) in [("k", false), ("k", true), ("other", true)] {
            let request = format!("delete {key}\r\n").into_bytes();
            let retry =
                Retry { at_once, ..Retry::new(Protocol::Text, request, RequestKind::WRITE) };
            let reply = PendingReply::new(0, 0, ReplyState::Retry(Box::new(retry)));
            let key = Some(KeyHash::new(session.router.seed(), key.as_bytes()));
            pending.push(PendingReply { key, ..reply });
        }
        let mut waiting_after = |is_pause_over| {
            session.retry_pending(&mut pending, is_pause_over);
            pending.replies.iter().map(PendingReply::must_be_retried).collect::<Vec<_>>()
        };
        assert_eq!(waiting_after(false), [true, true, false]);
        assert_eq!(waiting_after(true), [false; 3]);
    }
}
