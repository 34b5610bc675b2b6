//! Batches whose replies wait for other nodes.
//!
//! A batch keeps what it could answer at once, and a [`PendingReply`] for each gap. When all gaps
//! are filled, the replies go out in the order of the requests.

use super::backlog::Backlog;
use super::failure_replies::FailureReason;
use super::pending_reply::{PendingReply, ReplyState, Rounds};
use super::timing::LocalPart;
use crate::observe::latency::RequestCounts;
use crate::peers::batch::{OutgoingCall, RequestRef, SentBatch};
use crate::peers::completion::{CallOutcome, Completion};
use crate::peers::reply_memory::Permit;
use crate::router::Router;
use crate::session::OUTPUT_BYTES_HIGH;
use ringcached_net::{Next, Output};
use ringcached_protocol::item::Timestamp;
use ringcached_protocol::memcache::Protocol;
use ringcached_ring::KeyHash;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Milliseconds after which a batch is no longer retried.
const RETRY_TIMEOUT_MS: u64 = 5000;

/// A batch that waits for other nodes.
#[derive(Debug)]
pub(super) struct PendingBatch {
    /// The replies so far, with gaps for the pending ones.
    pub(super) out: Output,
    /// What the connection does after the replies.
    pub(super) then: Next,
    pub(super) replies: Vec<PendingReply>,
    /// What was sent to other nodes: one entry for the batch, and one for each retry.
    pub(super) rounds: Rounds,
    /// The start of the retry timeout.
    pub(super) since: Timestamp,
    /// When the batch began, or went on after its client had taken some replies. None until then.
    pub(super) began: Option<Duration>,
    /// The requests of the batch that are counted already.
    pub(super) requests: RequestCounts,
    pub(super) local_part: LocalPart,
    /// Ends when the next retry is due.
    pub(super) retry_timer: Option<Arc<Completion>>,
    /// Whether the batch was resumed since `since`. If not, this node may have stalled.
    pub(super) was_resumed: bool,
    pub(super) backlog: Backlog,
    /// Whether the batch has an unfinished write.
    pub(super) wrote: bool,
    /// Keys that are read from owners other than the primary. A write sent to the primary could
    /// overtake such a read, which would then see it.
    pub(super) read_from_copies: BTreeSet<KeyHash>,
}

impl PendingBatch {
    /// Creates a batch that has no pending reply yet.
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            out: Output::default(),
            then: Next::Read,
            replies: Vec::new(),
            rounds: Rounds::new(),
            since: now,
            began: None,
            requests: RequestCounts::default(),
            local_part: LocalPart::default(),
            retry_timer: None,
            was_resumed: false,
            backlog: Backlog::default(),
            wrote: false,
            read_from_copies: BTreeSet::new(),
        }
    }

    pub(super) fn push(&mut self, reply: PendingReply) {
        self.wrote |= reply.writes();
        self.replies.push(reply);
    }

    /// Bytes of memory that the batch takes, as [`PendingReply::held`] counts them. Large values of
    /// this node count only when they are sent: the store shares their memory.
    pub(super) fn held(&self) -> usize {
        let replies = self.replies.iter().map(PendingReply::held);
        let calls = self.rounds.iter().flat_map(|sent| &sent.calls);
        self.out.own_bytes() + replies.chain(calls.map(OutgoingCall::held)).sum::<usize>()
    }

    /// The pending replies that may be retried now.
    pub(super) fn retryable_replies(&self) -> &[PendingReply] {
        &self.replies[..self.backlog.blocked_from.min(self.replies.len())]
    }

    /// Lifts the bound on retries once all replies before it are finished.
    pub(super) fn open_backlog(&mut self) {
        if self.retryable_replies().iter().all(PendingReply::is_settled) {
            self.backlog.blocked_from = usize::MAX;
        }
    }

    /// Answers all retries with an error, after the wait for memory took too long.
    pub(super) fn fail_backlog(&mut self) {
        for reply in &mut self.replies {
            if let ReplyState::Retry(retry) = &reply.state {
                reply.state = ReplyState::failed(
                    FailureReason::NoMemory,
                    retry.protocol,
                    &retry.bytes,
                    retry.kind,
                );
            }
        }
    }

    /// Whether the time for retries is over. Time in the queue for memory does not count.
    pub(super) fn is_timed_out(&self, now: Timestamp) -> bool {
        !self.backlog.is_queued() && now.unix_ms() >= self.since.unix_ms() + RETRY_TIMEOUT_MS
    }

    /// Takes the answers that have arrived, and lets the replies that waited for them go on.
    pub(super) fn settle(&mut self, protocol: Protocol, router: &Router) {
        let is_timed_out = self.is_timed_out(router.now());
        let rounds = self.rounds.iter().enumerate();
        let rounds: SmallVec<[RoundProgress<'_>; 1]> = rounds
            .map(|(round, sent)| RoundProgress::of(round, sent, &self.replies, router))
            .collect();
        if let Some(answered) = rounds.iter().filter_map(RoundProgress::answered_before_limit).max()
        {
            self.backlog.max_retries = answered.max(1);
        }
        let answered = &self.out.bytes()[..];
        for reply in self.replies.iter_mut().filter(|reply| !reply.is_settled()) {
            reply.settle(&rounds, protocol, answered, is_timed_out, router);
        }
    }

    /// Drops rounds without a pending reply. Retries may add one every few milliseconds, and a
    /// complete round would resume the batch all the time.
    pub(super) fn drop_finished_rounds(&mut self) {
        let awaited = self.replies.iter_mut().flat_map(PendingReply::awaited_rounds);
        let awaited: BTreeSet<usize> = awaited.map(|round| *round).collect();
        let mut round = 0..;
        self.rounds.retain(|_| round.next().is_some_and(|round| awaited.contains(&round)));
        for round in self.replies.iter_mut().flat_map(PendingReply::awaited_rounds) {
            *round = awaited.range(..*round).count();
        }
    }

    /// Writes all replies, in the order of the requests.
    pub(super) fn finish(&mut self, out: &mut Output) {
        put_in(std::mem::take(&mut self.out), &self.replies, out);
    }

    /// Writes the replies before the first gap, if they are long enough to be worth sending now. They
    /// need not be held in memory until the gap is filled. Returns whether they were.
    pub(super) fn write_ready(&mut self, out: &mut Output) -> bool {
        let Some(first) = self.replies.iter().position(|reply| !reply.is_settled()) else {
            return false;
        };
        let has_permit = self.backlog.permit.as_ref().is_some_and(Permit::is_granted);
        // All answers fetched under a permit go out before the next batch gets it. A batch that
        // waits for the permit must not hold memory that others need.
        if has_permit && !self.retryable_replies().iter().all(PendingReply::is_settled) {
            return false;
        }
        let from = self.replies[first].from;
        let texts = self.replies[..first].iter().map(|reply| reply.text().len());
        if from + texts.sum::<usize>() < OUTPUT_BYTES_HIGH {
            return false;
        }
        if has_permit {
            self.backlog.permit = None;
        }
        if self.backlog.blocked_from != usize::MAX {
            self.backlog.blocked_from = self.backlog.blocked_from.saturating_sub(first);
        }
        let rest = self.out.split_off(from);
        let ready: Vec<_> = self.replies.drain(..first).collect();
        for reply in &mut self.replies {
            reply.from -= from;
            reply.to -= from;
        }
        put_in(std::mem::replace(&mut self.out, rest), &ready, out);
        true
    }
}

/// Writes the replies that were there at once, with the finished pending ones in their places.
fn put_in(immediate: Output, replies: &[PendingReply], out: &mut Output) {
    out.append_replacing(
        immediate,
        replies.iter().map(|reply| (reply.from..reply.to, reply.text())),
    );
}

/// The calls of a round, and what has become of them since the batch was last resumed.
pub(super) struct RoundProgress<'a> {
    pub(super) sent: &'a SentBatch,
    calls: SmallVec<[CallProgress; 2]>,
}

/// What has become of a call.
pub(super) enum CallProgress {
    Open,
    /// The other node is late with a read, so other owners are to be asked.
    Late,
    Ended(CallOutcome),
}

impl<'a> RoundProgress<'a> {
    /// Takes the answers to the requests of a round. `replies` are those of the whole batch.
    fn of(round: usize, sent: &'a SentBatch, replies: &[PendingReply], router: &Router) -> Self {
        let due = sent.completion.take_alarm();
        let is_awaited =
            |number| replies.iter().any(|reply| reply.round == round && reply.waits_for(number));
        let is_late = |number, call: &OutgoingCall| {
            call.only_reads()
                && due.is_some_and(|due| {
                    is_awaited(number) && router.check_read_timeout(call.to, sent.at, due)
                })
        };
        let progress = |(number, call): (u16, &OutgoingCall)| {
            if call.has_requests() {
                match sent.completion.take(number) {
                    Some(outcome) => CallProgress::Ended(outcome),
                    None if is_late(number, call) => CallProgress::Late,
                    None => CallProgress::Open,
                }
            } else {
                // The outcomes of copies are counted by `Completion::is_met`.
                CallProgress::Open
            }
        };
        Self { sent, calls: (0..).zip(&sent.calls).map(progress).collect() }
    }

    /// The call with this request, and what has become of it.
    pub(super) fn call(&self, at: RequestRef) -> (&OutgoingCall, &CallProgress) {
        let number = usize::from(at.call);
        (&self.sent.calls[number], &self.calls[number])
    }

    /// The number of answered requests, if others were left because the replies were too large.
    fn answered_before_limit(&self) -> Option<usize> {
        let replies = self.calls.iter().filter_map(|progress| match progress {
            CallProgress::Ended(outcome) => outcome.replies()?.answered_before_limit,
            CallProgress::Open | CallProgress::Late => None,
        });
        replies.max()
    }
}
