//! Reads that several owners answer. The client gets the newest answer, and owners with an older
//! version are repaired.

use super::failure_replies::FailureReason;
use super::forwarded_request::Retry;
use super::peer_reply::trim_partial;
use super::pending::{CallProgress, RoundProgress};
use super::pending_reply::ReplyState;
use crate::command::OwnerAnswer;
use crate::peers::batch::RequestRef;
use crate::router::Router;
use crate::settings::write_ack::WriteAck;
use ringcached_protocol::item::Version;
use ringcached_ring::NodeId;
use ringcached_wire::Reply;

/// A read that several owners answer.
#[derive(Debug)]
pub(super) struct MultiOwnerRead {
    /// Calls that are not answered yet.
    pub(super) open_calls: Vec<RequestRef>,
    quorum: ReadQuorum,
    /// The newest answer so far, with its version.
    newest: Option<(u64, Vec<u8>)>,
    /// The owners that have answered, with the versions they have.
    versions: Vec<(NodeId, u64)>,
    slot: u32,
    /// Whether the owners were asked instead of the primary. If one of them does not answer, the
    /// request goes to the primary.
    pub(super) is_majority: bool,
    /// The request, in case it is sent again.
    pub(super) retry: Retry,
}

/// How many owners have to answer so that one of them has every acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadQuorum {
    /// The number of answers that are needed, as far as it is known. Each answer may raise it.
    answers: u8,
    write_ack: WriteAck,
    asked: u8,
    /// How many of the asked owners are unreachable. The read does not wait for them.
    unreachable: u8,
}

impl ReadQuorum {
    /// A quorum of `answers` among the `asked` owners, of which some may be `unreachable`.
    pub(super) fn new(write_ack: WriteAck, answers: u8, asked: u8, unreachable: u8) -> Self {
        Self { answers, write_ack, asked, unreachable }
    }

    /// Raises the number if the answering owner knows of more owners. One of them may have died,
    /// and this node may have noticed earlier, or before its last writes were recovered.
    fn raise(&mut self, answer: OwnerAnswer) {
        let others = usize::from(answer.owners.saturating_sub(1));
        self.answers = self.answers.max(self.write_ack.required_read_answers(others));
    }

    /// How many more answers are needed after this many.
    fn missing(self, answers: usize) -> usize {
        // An unreachable owner is excused only if no other one can answer in its place.
        let excused = self.unreachable.saturating_sub(self.asked.saturating_sub(self.answers));
        usize::from(self.answers.saturating_sub(excused)).max(1).saturating_sub(answers)
    }
}

impl MultiOwnerRead {
    /// Starts a read of a slot that `quorum` owners have to answer.
    pub(super) fn new(slot: u32, quorum: ReadQuorum, is_majority: bool, retry: Retry) -> Self {
        let open_calls = Vec::new();
        let newest = None;
        let versions = Vec::new();
        Self { open_calls, quorum, newest, versions, slot, is_majority, retry }
    }

    /// Bytes of memory that the read takes.
    pub(super) fn held(&self) -> usize {
        self.newest.as_ref().map_or(0, |(_, bytes)| bytes.len()) + self.retry.bytes.len()
    }

    /// Whether any owner has answered.
    pub(super) fn has_an_answer(&self) -> bool {
        self.newest.is_some()
    }

    /// Takes the answers that have arrived. Returns whether an owner is late.
    pub(super) fn take_answers(&mut self, round: &RoundProgress<'_>) -> bool {
        let mut is_late = false;
        for at in std::mem::take(&mut self.open_calls) {
            let (call, progress) = round.call(at);
            let CallProgress::Ended(outcome) = progress else {
                is_late |= matches!(progress, CallProgress::Late);
                self.open_calls.push(at);
                continue;
            };
            let reply = outcome.replies().and_then(|replies| replies.get(at.request));
            if let Some(Reply::Versioned { version, owners, bytes }) = reply {
                let answer = OwnerAnswer { version: Version(version), owners };
                self.add(call.to, answer, bytes.to_vec());
            }
        }
        is_late
    }

    /// Adds an owner's answer.
    pub(super) fn add(&mut self, from: NodeId, answer: OwnerAnswer, bytes: Vec<u8>) {
        self.quorum.raise(answer);
        let version = answer.version.0;
        self.versions.push((from, version));
        if self.newest.as_ref().is_none_or(|(newest, _)| version > *newest) {
            self.newest = Some((version, bytes));
        }
    }

    /// Decides what the client gets. Too few answers lead to a retry, for the missing owners may
    /// come back or be declared down. After the timeout (`is_timed_out`), the newest answer so far
    /// is used.
    ///
    /// `may_give_up` is false while the primary may still answer: then nothing is settled with too
    /// few answers.
    pub(super) fn settled(
        self,
        may_give_up: bool,
        is_timed_out: bool,
        router: &Router,
    ) -> ReplyState {
        let missing = self.quorum.missing(self.versions.len());
        let open = self.open_calls.len();
        let has_answer = self.has_an_answer();
        if self.is_majority && open < missing {
            return ReplyState::Retry(Box::new(self.retry));
        }
        if missing == 0 || open == 0 && may_give_up && is_timed_out && has_answer {
            return ReplyState::Finished(self.answered(router));
        }
        if open > 0 || !may_give_up && has_answer {
            return ReplyState::Quorum(Box::new(self));
        }
        let retry = self.retry;
        if is_timed_out {
            ReplyState::failed(FailureReason::TimedOut, retry.protocol, &retry.bytes, retry.kind)
        } else {
            // The retry waits for the pause: the asked owners may have no link to this node yet.
            ReplyState::Retry(Box::new(Retry {
                at_once: false,
                too_few_answers: has_answer,
                not_primary: false,
                ..retry
            }))
        }
    }

    /// Ends the read with the newest answer, for the client. Owners with an older version than
    /// another are repaired.
    fn answered(self, router: &Router) -> Vec<u8> {
        let counters = router.counters();
        if self.is_majority {
            counters.reads_by_quorum.add(1);
        } else {
            counters.reads_from_copies.add(1);
        }
        if let Some(&(newest_owner, newest)) =
            self.versions.iter().max_by_key(|(_, version)| version)
        {
            for &(stale_owner, stale) in
                self.versions.iter().filter(|(_, version)| *version < newest)
            {
                router.start_read_repair(self.slot, newest_owner, newest, stale_owner, stale);
            }
        }
        trim_partial(self.newest.map_or_else(Vec::new, |(_, bytes)| bytes), self.retry.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::batch::{OutgoingBatch, SentBatch};
    use crate::peers::completion::{CallOutcome, Completion};
    use crate::session::Session;
    use crate::session::forwarded_request::RequestKind;
    use crate::session::pending_reply::PendingReply;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_net::{ConnectionHandler, Next, Output};
    use ringcached_protocol::item::Timestamp;
    use ringcached_protocol::memcache::Protocol;
    use ringcached_wire::ExecuteAs;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::task::Waker;

    #[test]
    fn a_quorum_shrinks_only_if_too_few_owners_are_reachable() {
        let needed = |answers, asked, unreachable| {
            ReadQuorum::new(WriteAck::Quorum, answers, asked, unreachable).missing(0)
        };
        assert_eq!(needed(2, 3, 1), 2, "the two others can answer");
        assert_eq!(needed(2, 2, 1), 1);
        assert_eq!(needed(3, 4, 2), 2);
        assert_eq!(needed(2, 2, 2), 1, "no answer is no read");
        assert_eq!(needed(2, 1, 0), 2, "the last writes of a dead owner are still to come");
    }

    #[test]
    fn a_read_with_too_few_answers_sleeps_until_the_primary_answers() {
        let now = Timestamp::from_unix_ms(START_MS);
        let shared = node_of(&[NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        let mut session = Session::new(&shared, 0);
        let kind = RequestKind { reads: true, ..RequestKind::WRITE };
        let retry = Retry::new(Protocol::Text, b"get k\r\n".to_vec(), kind);
        let quorum = ReadQuorum::new(WriteAck::Quorum, 2, 2, 0);
        let mut read = MultiOwnerRead::new(0, quorum, false, retry);
        read.add(NodeId(2), OwnerAnswer { version: Version(1), owners: 3 }, b"END\r\n".to_vec());
        // The first round is over: its other call has failed. The second one asks the primary.
        let reply = PendingReply::new(0, 0, ReplyState::Quorum(Box::new(read)));
        let mut batch = OutgoingBatch::default();
        let get = b"get k\r\n";
        let at = batch.add_request(NodeId(3), ExecuteAs::Primary, Protocol::Text, true, &[get]);
        let primary_call = Some((1, at));
        session.pending().push(PendingReply { primary_call, ..reply });
        session.end_batch(Next::Read, &mut Output::default());
        let primary = Arc::new(Completion::for_all(1));
        let rounds = &mut session.pending_batch.as_mut().unwrap().rounds;
        let completion = Arc::clone(&primary);
        let calls = batch.into_parts().0;
        rounds.push(SentBatch { completion, at: now, calls });
        assert_eq!(session.answer(b"", &mut Output::default()).next, Next::Wait);
        assert!(!session.is_wait_over(Waker::noop()), "the session would be resumed all the time");
        primary.answer(0, CallOutcome::Lost);
        assert!(session.is_wait_over(Waker::noop()));
    }
}
