//! `flush_all`, on this node and all others.
//!
//! Live nodes get the version up to which all items are flushed, and the reply waits until they
//! have applied it. Nodes that are down learn the version from the node infos when they return.

use super::pending_reply::{PendingFlush, PendingReply, ReplyState};
use super::state::{RequestStep, Session};
use crate::command::answer;
use crate::router::Router;
use ringcached_net::Output;
use ringcached_protocol::item::{Expiry, Timestamp, Version};
use ringcached_protocol::memcache::text::{Refusal, reply};
use ringcached_sync::Locked;
use tracing::warn;

impl Session {
    pub(super) fn flush_all(
        &mut self,
        delay: Option<i32>,
        noreply: bool,
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        // Earlier requests of the batch have to finish first.
        if self.has_pending_work() {
            return RequestStep::FlushReplies(0);
        }
        let from = out.bytes().len();
        self.counters().cmd_flush.add(1);
        if !self.shared().settings.flush_enabled {
            answer(noreply, b"CLIENT_ERROR flush_all not allowed\r\n", out);
            return RequestStep::Done(used);
        }
        if self.router.refuses_writes() {
            self.counters().writes_refused.add(1);
            answer(noreply, self.router.write_refusal(), out);
            return RequestStep::Done(used);
        }
        let Some(delay) = delay else {
            answer(noreply, Refusal::BadExptime.reply(), out);
            return RequestStep::Done(used);
        };
        let floor = self.flush(delay);
        answer(noreply, reply::OK, out);
        self.announce_flush(floor, from, used, out)
    }

    /// Ends a flush of either protocol. If the other nodes have to apply it too, its reply, which
    /// starts at `from`, waits for them.
    pub(super) fn announce_flush(
        &mut self,
        floor: Option<Version>,
        from: usize,
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        let Some(floor) = floor else { return RequestStep::Done(used) };
        let state = ReplyState::Flush(self.router.begin_flush(floor));
        self.pending().push(PendingReply::new(from, out.bytes().len(), state));
        RequestStep::FlushReplies(used)
    }

    /// Makes all items unreadable, now or after a delay. The delay ends at the start of its last
    /// second, so a delay of one second takes effect at once. Returns up to which version the other
    /// nodes have to flush their items, if any.
    pub(super) fn flush(&mut self, delay: i32) -> Option<Version> {
        let now = self.now();
        self.counters().flushes.add(1);
        let expiry = Expiry::from_client(delay.into(), now);
        let at = match expiry {
            Expiry::At(second) => {
                Timestamp::from_unix_ms(u64::from(second.saturating_sub(1)) * 1000)
            }
            Expiry::Never => now,
        };
        if let Some(client) = self.requester("flush_all") {
            match expiry.left_s(now).filter(|_| at > now) {
                Some(left_s) => warn!("flush_all by {client}: all items expire in {left_s} s"),
                None => warn!("flush_all by {client}: all items are gone"),
            }
        }
        *self.shared().last_flush.locked() = Some((at.max(now), self.client_address()));
        let floor = self.shared().store.flush(at.max(now), now);
        floor.filter(|_| self.is_clustered)
    }
}

impl Router {
    /// Announces a flush to all other live nodes.
    pub(super) fn begin_flush(&self, floor: Version) -> PendingFlush {
        let nodes = self.live_others();
        PendingFlush {
            floor,
            completion: self.shared.cluster.announce_flush(floor, &nodes, self.now()),
            nodes,
            needs_retry: false,
        }
    }

    /// Whether all live nodes have applied the flush; none while calls are open.
    pub(super) fn is_flushed(&self, flush: &mut PendingFlush) -> Option<bool> {
        if flush.needs_retry {
            // The calls also went to nodes that are down by now.
            flush.nodes.retain(|&node| self.is_live(node));
            flush.needs_retry = !flush.nodes.is_empty();
            return Some(!flush.needs_retry);
        }
        if !flush.completion.is_complete() {
            return None;
        }
        let calls = (0..).zip(&flush.nodes);
        let missed =
            calls.filter(|&(call, &node)| !flush.completion.succeeded(call) && self.is_live(node));
        flush.nodes = missed.map(|(_, &node)| node).collect();
        flush.needs_retry = !flush.nodes.is_empty();
        Some(!flush.needs_retry)
    }

    /// Announces the flush again to the nodes that missed it.
    pub(super) fn retry_flush(&self, flush: &mut PendingFlush) {
        flush.needs_retry = false;
        flush.completion =
            self.shared.cluster.announce_flush(flush.floor, &flush.nodes, self.now());
    }
}
