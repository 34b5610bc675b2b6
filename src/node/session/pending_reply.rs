//! Replies that wait for other nodes.

use super::failure_replies::{
    FailureReason, failure_reply, unacknowledged_quiet, unacknowledged_reply,
};
use super::forwarded_request::{RequestInfo, RequestKind, Retry};
use super::hedged_read::HedgedRead;
use super::peer_reply::PeerReply;
use super::pending::{CallProgress, RoundProgress};
use crate::command::accounting::CountedRequest;
use crate::peers::batch::{RequestRef, SentBatch};
use crate::peers::completion::{CallOutcome, CallSet, Completion};
use crate::router::Router;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_protocol::memcache::Protocol;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::Reply;
use smallvec::SmallVec;
use std::sync::Arc;

/// What a batch has sent to other nodes. Most batches send once.
pub(super) type Rounds = SmallVec<[SentBatch; 1]>;

/// A reply that is not there yet, or must not go out yet.
#[derive(Debug)]
pub(super) struct PendingReply {
    /// The bytes of the output that the reply replaces.
    pub(super) from: usize,
    pub(super) to: usize,
    /// The index of the round of its batch whose calls the reply waits for.
    pub(super) round: usize,
    pub(super) state: ReplyState,
    /// The key of a request that may have to be sent again.
    pub(super) key: Option<KeyHash>,
    /// The call to the primary, if other owners were asked since. The primary may only be slow, and
    /// its answer still counts.
    pub(super) primary_call: Option<(usize, RequestRef)>,
    /// How the statistics count the request, if it was forwarded and is not counted yet.
    pub(super) counted: CountedRequest,
    /// Whether other nodes were asked to execute the request.
    pub(super) is_forwarded: bool,
    /// What watchers and prefix counts need to know of the request.
    pub(super) info: Option<Box<RequestInfo>>,
}

#[derive(Debug)]
pub(super) enum ReplyState {
    /// Another node's answer to a forwarded request.
    Forwarded(RequestRef, RequestKind),
    /// The first answer of the owners that were asked in place of the primary.
    Hedged(Box<HedgedRead>),
    /// The result of a request executed here, once its copies are acknowledged.
    AwaitingAcks(AwaitedAcks),
    /// The bytes already in the output, once all nodes have applied a flush.
    Flush(PendingFlush),
    /// A finished reply.
    Finished(Vec<u8>),
    /// A finished reply in the bytes of another node's message.
    FinishedByPeer(PeerReply),
    /// An error that is not counted yet. With `as_miss`, the client gets a miss instead.
    Failed { reason: FailureReason, as_miss: bool, text: Vec<u8> },
    /// No answer yet: the request is to be sent again.
    Retry(Box<Retry>),
}

/// The result of a write that waits for other nodes. If one does not acknowledge its copy,
/// the client gets an error, or a miss for one of many keys.
#[derive(Debug)]
pub(super) struct AwaitedAcks {
    /// The reply; none if it is already in the output.
    pub(super) text: Option<Vec<u8>>,
    /// The error for requests without a reply on success.
    pub(super) failed: Vec<u8>,
    pub(super) calls: CallSet,
    pub(super) partial_reply: bool,
}

/// A flush that waits for other nodes.
#[derive(Debug)]
pub(super) struct PendingFlush {
    pub(super) floor: Version,
    pub(super) nodes: Vec<NodeId>,
    pub(super) completion: Arc<Completion>,
    /// Whether some nodes missed the flush, so that it has to be announced again.
    pub(super) needs_retry: bool,
}

impl ReplyState {
    /// The end of a request that failed for this reason.
    pub(super) fn failed(
        reason: FailureReason,
        protocol: Protocol,
        request: &[u8],
        kind: RequestKind,
    ) -> Self {
        let text = failure_reply(reason, protocol, request, kind);
        // Some reasons are reported even to a reader that would otherwise get a miss.
        let as_miss = kind.fails_as_miss() && !text.starts_with(b"SERVER_ERROR");
        Self::Failed { reason, as_miss, text }
    }

    /// The end of a write that too few other nodes acknowledged.
    pub(super) fn unacknowledged(text: Vec<u8>, as_miss: bool) -> Self {
        Self::Failed { reason: FailureReason::Unacknowledged, as_miss, text }
    }

    /// The number of requests in the call to the same node so far, this one included.
    pub(super) fn requests_of_call(&self) -> usize {
        let calls = match self {
            Self::Forwarded(at, _) => std::slice::from_ref(at),
            Self::Hedged(read) => &read.open_calls,
            _ => &[],
        };
        calls.iter().map(|at| usize::from(at.request) + 1).max().unwrap_or(0)
    }

    /// Whether other nodes are to execute the request.
    pub(super) fn asks_others(&self) -> bool {
        self.requests_of_call() > 0
    }
}

impl PendingReply {
    /// A pending reply of the first round that replaces these bytes of the output.
    pub(super) fn new(from: usize, to: usize, state: ReplyState) -> Self {
        let counted = CountedRequest::Nothing;
        let info = None;
        let is_forwarded = state.asks_others();
        Self {
            from,
            to,
            round: 0,
            state,
            key: None,
            primary_call: None,
            counted,
            is_forwarded,
            info,
        }
    }

    /// Whether the request is a write that has not finished.
    pub(super) fn writes(&self) -> bool {
        match &self.state {
            ReplyState::Forwarded(_, kind) => !kind.reads,
            ReplyState::Retry(retry) => !retry.kind.reads,
            ReplyState::AwaitingAcks(_) | ReplyState::Flush(_) => true,
            ReplyState::Hedged(_)
            | ReplyState::Failed { .. }
            | ReplyState::Finished(_)
            | ReplyState::FinishedByPeer(_) => false,
        }
    }

    /// Whether a request that is sent to the primary in this round could execute before this one.
    pub(super) fn can_be_overtaken_in(&self, round: usize) -> bool {
        match self.state {
            ReplyState::Retry(_) | ReplyState::Hedged(_) => true,
            ReplyState::Forwarded(..) => self.round != round,
            _ => false,
        }
    }

    /// Takes the late answer of a primary that was only slow.
    pub(super) fn take_late_answer(&mut self, answer: &CallOutcome) {
        let Some((_, at)) = self.primary_call.take() else { return };
        let kind = match &self.state {
            ReplyState::Hedged(read) => read.retry.kind,
            ReplyState::Retry(retry) => retry.kind,
            ReplyState::Forwarded(_, kind) => *kind,
            _ => return,
        };
        if let Some(replies) = answer.replies()
            && let Some(Reply::Done(_)) = replies.get(at.request)
        {
            self.state = ReplyState::FinishedByPeer(PeerReply::new(replies, at, kind));
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        let state = &self.state;
        matches!(
            state,
            ReplyState::Failed { .. } | ReplyState::Finished(_) | ReplyState::FinishedByPeer(_)
        )
    }

    /// Bytes of memory that the reply takes. Answers of other nodes are counted elsewhere, as soon
    /// as they arrive.
    pub(super) fn held(&self) -> usize {
        match &self.state {
            ReplyState::Finished(text) | ReplyState::Failed { text, .. } => text.len(),
            ReplyState::AwaitingAcks(write) => write.text.as_ref().map_or(0, Vec::len),
            ReplyState::Retry(retry) => retry.bytes.len(),
            ReplyState::Hedged(read) => read.retry.bytes.len(),
            ReplyState::Forwarded(..) | ReplyState::Flush(_) | ReplyState::FinishedByPeer(_) => 0,
        }
    }

    /// The reply's bytes; empty until it is finished.
    pub(super) fn text(&self) -> &[u8] {
        match &self.state {
            ReplyState::Finished(text) | ReplyState::Failed { text, .. } => text,
            ReplyState::FinishedByPeer(reply) => reply.text(),
            _ => b"",
        }
    }

    pub(super) fn must_be_retried(&self) -> bool {
        matches!(
            self.state,
            ReplyState::Retry(_) | ReplyState::Flush(PendingFlush { needs_retry: true, .. })
        )
    }

    /// Adds the round that a flush waits for. Its calls are not part of the batch's messages.
    pub(super) fn add_flush_round(&mut self, rounds: &mut Rounds, now: Timestamp) {
        if let ReplyState::Flush(flush) = &self.state {
            self.round = rounds.len();
            rounds.push(SentBatch::waits_for(Arc::clone(&flush.completion), now));
        }
    }

    /// Finishes the reply with the bytes already in the output.
    pub(super) fn keep_output(&mut self) {
        self.from = self.to;
        self.state = ReplyState::Finished(Vec::new());
    }

    pub(super) fn may_be_hedged(&self) -> bool {
        matches!(
            self.state,
            ReplyState::Forwarded(_, RequestKind { reads: true, .. }) | ReplyState::Hedged(_)
        )
    }

    /// The rounds whose calls the reply waits for.
    pub(super) fn awaited_rounds(&mut self) -> impl Iterator<Item = &mut usize> {
        let is_settled = self.is_settled();
        let is_awaited = match &self.state {
            ReplyState::Forwarded(..) | ReplyState::Hedged(_) | ReplyState::AwaitingAcks(_) => true,
            ReplyState::Flush(flush) => !flush.needs_retry,
            _ => false,
        };
        let round = Some(&mut self.round).filter(|_| is_awaited);
        let primary_call = self.primary_call.as_mut().filter(|_| !is_settled);
        round.into_iter().chain(primary_call.map(|(round, _)| round))
    }

    /// Goes on with what has become of the calls that the reply waits for. `out` are the replies of
    /// the batch so far.
    pub(super) fn settle(
        &mut self,
        rounds: &[RoundProgress<'_>],
        protocol: Protocol,
        out: &[u8],
        is_timed_out: bool,
        router: &Router,
    ) {
        if let Some((round, at)) = self.primary_call
            && let (_, CallProgress::Ended(outcome)) = rounds[round].call(at)
        {
            self.take_late_answer(outcome);
        }
        let in_output = &out[self.from..self.to];
        let state = std::mem::replace(&mut self.state, ReplyState::Finished(Vec::new()));
        self.state = match state {
            ReplyState::Forwarded(at, kind) => {
                self.settle_forwarded(&rounds[self.round], at, kind, is_timed_out, router)
            }
            ReplyState::Hedged(read) => read.settle(&rounds[self.round], is_timed_out, router),
            ReplyState::AwaitingAcks(write) => {
                let completion = &rounds[self.round].sent.completion;
                match (completion.is_met(write.calls), write.text) {
                    (None, text) => ReplyState::AwaitingAcks(AwaitedAcks { text, ..write }),
                    (Some(true), None) => return self.keep_output(),
                    (Some(true), Some(text)) => ReplyState::Finished(text),
                    (Some(false), _) if write.partial_reply => {
                        ReplyState::unacknowledged(Vec::new(), true)
                    }
                    (Some(false), text) => {
                        let text = match text.as_deref().unwrap_or(in_output) {
                            [] => write.failed,
                            text => unacknowledged_reply(protocol, text),
                        };
                        ReplyState::unacknowledged(text, false)
                    }
                }
            }
            ReplyState::Flush(mut flush) => match router.is_flushed(&mut flush) {
                Some(true) => return self.keep_output(),
                Some(false) if is_timed_out => {
                    ReplyState::unacknowledged(unacknowledged_reply(protocol, in_output), false)
                }
                Some(false) | None => ReplyState::Flush(flush),
            },
            other => other,
        };
    }

    /// Decides what follows for a forwarded request: an answer, an error, or a retry.
    fn settle_forwarded(
        &mut self,
        round: &RoundProgress<'_>,
        at: RequestRef,
        kind: RequestKind,
        is_timed_out: bool,
        router: &Router,
    ) -> ReplyState {
        let (call, progress) = round.call(at);
        let (protocol, bytes) = call.request(at.request);
        let primary = call.asks_primary().then_some(call.to);
        let replies = match progress {
            CallProgress::Open => return ReplyState::Forwarded(at, kind),
            CallProgress::Late => None,
            CallProgress::Ended(outcome) => outcome.replies(),
        };
        let retry = |silent_primary, at_once| {
            // A replica says so too, of a read that only the primary may answer.
            let reply = replies.and_then(|it| it.get(at.request));
            let not_primary = primary.is_some() && reply == Some(Reply::NotPrimary);
            let request = Retry::new(protocol, bytes.to_vec(), kind);
            ReplyState::Retry(Box::new(Retry { silent_primary, at_once, not_primary, ..request }))
        };
        let is_unsent = matches!(progress, CallProgress::Ended(CallOutcome::Unsent));
        match replies.map(|replies| (replies, replies.get(at.request))) {
            _ if matches!(progress, CallProgress::Late) => {
                // The primary may only be slow, and its answer still counts.
                self.primary_call = primary.map(|_| (self.round, at)).or(self.primary_call);
                retry(primary, true)
            }
            // The request, or a later one of the call, was executed already, so it must not be
            // repeated.
            Some((replies, _)) if !call.only_reads() && replies.is_dropped(at.request) => {
                ReplyState::failed(FailureReason::NoMemory, protocol, bytes, kind)
            }
            Some((replies, Some(Reply::Done(_)))) => {
                router.counters().reads_from_copies.add(primary.is_none().into());
                ReplyState::FinishedByPeer(PeerReply::new(replies, at, kind))
            }
            Some((replies, Some(Reply::NotPrimary | Reply::ReplyLimitReached)))
                if !is_timed_out =>
            {
                retry(None, primary.is_none() || replies.answered_before_limit > Some(0))
            }
            // Other nodes may have a link to the one that this node cannot reach, so any owner may
            // answer.
            None | Some((_, None)) if kind.reads && !is_timed_out => {
                retry(primary, primary.is_none() || !is_unsent)
            }
            None | Some((_, None)) if is_unsent && !is_timed_out => retry(None, false),
            Some((_, Some(Reply::Unacknowledged))) => {
                if kind.partial_reply {
                    ReplyState::unacknowledged(Vec::new(), true)
                } else {
                    ReplyState::unacknowledged(unacknowledged_quiet(protocol, bytes), false)
                }
            }
            _ => ReplyState::failed(FailureReason::TimedOut, protocol, bytes, kind),
        }
    }

    /// Whether the reply waits for this call of its round.
    pub(super) fn waits_for(&self, call: u16) -> bool {
        match &self.state {
            ReplyState::Forwarded(at, _) => at.call == call,
            ReplyState::Hedged(read) => read.open_calls.iter().any(|at| at.call == call),
            _ => false,
        }
    }
}
