//! Reads that other owners answer in place of the primary. Each live owner has every acknowledged
//! write, or nothing for the key, so the first answer counts.

use super::failure_replies::FailureReason;
use super::forwarded_request::Retry;
use super::peer_reply::{PeerReply, trim_partial};
use super::pending::{CallProgress, RoundProgress};
use super::pending_reply::ReplyState;
use super::state::Session;
use crate::command::Executor;
use crate::command::accounting::Accounting;
use crate::peers::batch::RequestRef;
use crate::router::Router;
use ringcached_net::Output;
use ringcached_protocol::memcache::ItemRequest;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::{ExecuteAs, Reply};

/// A read that waits for the first answer of several owners.
#[derive(Debug)]
pub(super) struct HedgedRead {
    /// Calls that are not answered yet.
    pub(super) open_calls: Vec<RequestRef>,
    /// The request, in case it is sent again.
    pub(super) retry: Retry,
}

impl HedgedRead {
    /// Takes the first answer that has arrived. If no owner can answer, the read is retried until
    /// the timeout.
    pub(super) fn settle(
        mut self: Box<Self>,
        round: &RoundProgress<'_>,
        is_timed_out: bool,
        router: &Router,
    ) -> ReplyState {
        for at in std::mem::take(&mut self.open_calls) {
            let (_, CallProgress::Ended(outcome)) = round.call(at) else {
                self.open_calls.push(at);
                continue;
            };
            if let Some(replies) = outcome.replies()
                && let Some(Reply::Done(_)) = replies.get(at.request)
            {
                router.counters().reads_from_copies.add(1);
                return ReplyState::FinishedByPeer(PeerReply::new(replies, at, self.retry.kind));
            }
        }
        if !self.open_calls.is_empty() {
            return ReplyState::Hedged(self);
        }
        let retry = self.retry;
        if is_timed_out {
            ReplyState::failed(FailureReason::TimedOut, retry.protocol, &retry.bytes, retry.kind)
        } else {
            // The retry waits for the pause: the asked owners may have no link to this node yet.
            ReplyState::Retry(Box::new(Retry { at_once: false, not_primary: false, ..retry }))
        }
    }
}

impl Session {
    /// Asks the owners of a key other than the primary. If this node is one of them, it answers by
    /// itself. Returns none if there is no such owner.
    pub(super) fn ask_owners(
        &self,
        hash: KeyHash,
        primary: Option<NodeId>,
        retry: &Retry,
    ) -> Option<ReplyState> {
        let router = &self.router;
        let mut owners = router.readable_owners_except(hash, primary);
        let is_owner = owners.extract_if(.., |owner| router.is_me(*owner)).count() > 0;
        let answer = is_owner.then(|| self.read_own_copy(retry)).flatten();
        if answer.is_none() && owners.is_empty() {
            return None;
        }
        self.counters().reads_hedged.add(1);
        answer.or_else(|| {
            let Retry { protocol, ref bytes, .. } = *retry;
            let ask = |owner| {
                router.batch().add_request(owner, ExecuteAs::HedgedRead, protocol, true, &[bytes])
            };
            let open_calls = owners.into_iter().map(ask).collect();
            Some(ReplyState::Hedged(Box::new(HedgedRead { open_calls, retry: retry.clone() })))
        })
    }

    fn read_own_copy(&self, retry: &Retry) -> Option<ReplyState> {
        let request = ItemRequest::parse(retry.protocol, &retry.bytes, self.router.seed())?;
        let executor = Executor::new(Accounting::deferred(&self.router), ExecuteAs::HedgedRead);
        let mut reply = Output::default();
        executor.read_copy(&request, &mut reply).ok()?;
        let reply = trim_partial(reply.take(), retry.kind);
        self.router.batch().add_held_bytes(reply.len());
        self.counters().reads_from_copies.add(1);
        Some(ReplyState::Finished(reply))
    }
}
