//! Counts forwarded requests in the statistics of the node that received them.
//!
//! A monitor looks at one node and expects the requests of that node's clients, whichever node
//! executed them. A forwarded request is therefore counted here, by its reply. The node that
//! executes it counts it separately.

use super::failure_replies::FailureReason;
use super::forwarded_request::RequestInfo;
use super::pending_reply::{PendingReply, ReplyState};
use super::state::Session;
use crate::command::accounting::{CountedRequest, WrittenItem};
use crate::observe::watch::Topic;
use ringcached_net::Output;
use ringcached_protocol::item::{Expiry, Outcome};
use ringcached_protocol::memcache::binary::{HEADER_BYTES, Status};
use ringcached_protocol::memcache::text::reply;
use ringcached_protocol::memcache::{Protocol, Tokens, line_of};

/// The outcome of a reply, as far as it is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyOutcome {
    /// An empty reply: the client wanted none on success.
    Nothing,
    /// Success, or an item.
    Done,
    NotFound,
    Exists,
    NoRoom,
    NotStored,
    /// Any other error.
    Failed,
}

impl ReplyOutcome {
    fn of(protocol: Protocol, reply: &[u8]) -> Self {
        if reply.is_empty() {
            return Self::Nothing;
        }
        if protocol == Protocol::Binary {
            let code = reply.get(6..8).map_or(0, |code| u16::from_be_bytes([code[0], code[1]]));
            let all = [
                (Status::Done, Self::Done),
                (Status::NotFound, Self::NotFound),
                (Status::Exists, Self::Exists),
                (Status::NoRoom, Self::NoRoom),
                (Status::NotStored, Self::NotStored),
            ];
            let found = all.into_iter().find(|(status, _)| status.code() == code);
            return found.map_or(Self::Failed, |(_, result)| result);
        }
        match reply.split(u8::is_ascii_whitespace).next().unwrap_or_default() {
            b"VALUE"
            | b"VA"
            | b"HD"
            | b"ME"
            | b"STORED"
            | b"DELETED"
            | b"TOUCHED"
            | [b'0'..=b'9', ..] => Self::Done,
            b"END" | b"EN" | b"NOT_FOUND" | b"NF" => Self::NotFound,
            b"EXISTS" | b"EX" => Self::Exists,
            b"NOT_STORED" | b"NS" => Self::NotStored,
            _ if reply == reply::NO_ROOM => Self::NoRoom,
            _ => Self::Failed,
        }
    }

    /// The outcome of a write with this reply.
    fn of_write(self) -> Outcome {
        match self {
            Self::Done | Self::Nothing => Outcome::Stored,
            Self::NotFound => Outcome::NotFound,
            Self::Exists => Outcome::Exists,
            Self::NoRoom => Outcome::NoRoom,
            Self::NotStored | Self::Failed => Outcome::NotStored,
        }
    }

    /// Whether a write, delete, touch or count succeeded. Quiet requests get no reply on success.
    fn is_done(self) -> bool {
        matches!(self, Self::Done | Self::Nothing)
    }
}

impl Session {
    /// Counts each finished request, once.
    pub(super) fn count_settled(&self, replies: &mut [PendingReply]) {
        let protocol = self.protocol.unwrap_or(Protocol::Text);
        for reply in replies.iter_mut().filter(|reply| reply.is_settled()) {
            let failure = self.count_failure(&mut reply.state);
            let counted = std::mem::replace(&mut reply.counted, CountedRequest::Nothing);
            let info = reply.info.take();
            let is_forwarded = reply.is_forwarded && counted != CountedRequest::Nothing;
            self.counters().requests_forwarded.add(u64::from(is_forwarded));
            let outcome = failure.unwrap_or_else(|| {
                let outcome = ReplyOutcome::of(protocol, reply.text());
                if is_forwarded && outcome == ReplyOutcome::Failed {
                    // The primary may see fewer nodes than this one.
                    if matches!(reply.text(), reply::TOO_FEW_NODES | reply::STALLED) {
                        self.counters().writes_refused.add(1);
                    } else {
                        self.counters().requests_invalid.add(1);
                    }
                }
                outcome
            });
            self.count_forwarded(counted, outcome);
            if is_forwarded
                && matches!(counted, CountedRequest::Read { .. } | CountedRequest::Touch)
            {
                self.count_forwarded_read(counted, outcome);
            }
            if let Some(info) = info {
                self.report_forwarded(&info, protocol, reply.text());
            }
        }
    }

    /// Counts a read or a touch that another node executed, so that this node can tell its own hit
    /// ratio from that of its clients.
    fn count_forwarded_read(&self, counted: CountedRequest, outcome: ReplyOutcome) {
        let is_answered = !matches!(outcome, ReplyOutcome::NoRoom | ReplyOutcome::Failed);
        let is_hit = if counted == CountedRequest::Touch {
            outcome.is_done()
        } else {
            outcome == ReplyOutcome::Done
        };
        self.counters().reads_forwarded.add(is_answered.into());
        self.counters().hits_forwarded.add(is_hit.into());
    }

    /// Counts a request that fails at once, and answers it.
    pub(super) fn answer_failure(
        &self,
        mut failed: ReplyState,
        counted: CountedRequest,
        out: &mut Output,
    ) {
        if let Some(outcome) = self.count_failure(&mut failed) {
            self.count_forwarded(counted, outcome);
        }
        if let ReplyState::Finished(text) = failed {
            out.bytes().extend(text);
        }
    }

    /// Counts the reason if a request has failed, and finishes its reply. Returns the outcome for
    /// the client, which an empty reply does not show.
    fn count_failure(&self, state: &mut ReplyState) -> Option<ReplyOutcome> {
        let ReplyState::Failed { reason, as_miss, text } = state else { return None };
        let counters = self.counters();
        let counter = match reason {
            FailureReason::OwnersDown => &counters.requests_without_owner,
            FailureReason::Unreachable => &counters.requests_unreachable,
            FailureReason::TooFewNodes | FailureReason::Stalled => &counters.writes_refused,
            FailureReason::TimedOut => &counters.requests_timed_out,
            FailureReason::Unacknowledged => &counters.writes_unacknowledged,
            FailureReason::NoMemory => &counters.requests_without_memory,
        };
        counter.add(1);
        counters.failures_as_misses.add(u64::from(*as_miss));
        let outcome = if *as_miss { ReplyOutcome::NotFound } else { ReplyOutcome::Failed };
        *state = ReplyState::Finished(std::mem::take(text));
        Some(outcome)
    }

    /// Counts a request that was not executed here at once, by the outcome that its reply shows.
    fn count_forwarded(&self, counted: CountedRequest, result: ReplyOutcome) {
        let counters = self.counters();
        let accounting = self.accounting();
        match counted {
            CountedRequest::Nothing => {}
            CountedRequest::Write { compares } => match result {
                ReplyOutcome::Failed => accounting.count_errors(counted, 1),
                _ => accounting.count_write(compares, result.of_write()),
            },
            _ if matches!(result, ReplyOutcome::NoRoom | ReplyOutcome::Failed) => {
                accounting.count_errors(counted, 1);
            }
            CountedRequest::Read { hit_touches, .. } if result == ReplyOutcome::Done => {
                accounting.count_reads(1, 0, hit_touches);
            }
            CountedRequest::Read { miss_touches, .. } => accounting.count_reads(0, 1, miss_touches),
            CountedRequest::Touch => {
                accounting.count_reads(result.is_done().into(), (!result.is_done()).into(), true);
            }
            CountedRequest::Delete if result.is_done() => counters.delete_hits.add(1),
            CountedRequest::Delete | CountedRequest::Invalidate => {
                let missed = matches!(result, ReplyOutcome::NotFound | ReplyOutcome::Exists);
                counters.delete_misses.add(missed.into());
            }
            CountedRequest::Count(kind) => match result {
                ReplyOutcome::Done | ReplyOutcome::Nothing => {
                    accounting.note_count(kind, Outcome::Counted { number: 0, created: false });
                }
                ReplyOutcome::NotFound => accounting.note_count(kind, Outcome::NotFound),
                _ => {}
            },
            CountedRequest::Debug => counters.cmd_meta.add(1),
        }
    }

    /// Collects what watchers and prefix counts need to know of a forwarded request. They get it
    /// once the reply has arrived.
    pub(super) fn request_info(
        &self,
        counted: CountedRequest,
        protocol: Protocol,
        pieces: &[&[u8]],
    ) -> Option<Box<RequestInfo>> {
        let is_wanted = self.shared().prefixes.are_counted() || self.shared().watch.is_watched();
        let info = is_wanted.then(|| RequestInfo::of(counted, protocol, pieces));
        info.flatten().map(Box::new)
    }

    /// Reports a forwarded request to watchers and prefix counts.
    #[cold]
    fn report_forwarded(&self, info: &RequestInfo, protocol: Protocol, reply: &[u8]) {
        let result = ReplyOutcome::of(protocol, reply);
        let key = info.key();
        let accounting = self.accounting();
        let len = (result == ReplyOutcome::Done).then(|| value_len(protocol, reply));
        match info.counted {
            CountedRequest::Read { .. } if info.is_meta => {
                accounting.report_read_if_watched(key, len);
            }
            CountedRequest::Read { .. } => accounting.note_read(key, len),
            CountedRequest::Touch if protocol == Protocol::Binary => {
                accounting.count_prefix_read(key, result.is_done());
            }
            CountedRequest::Write { .. } => {
                if !info.is_meta {
                    accounting.count_prefix_write(key);
                }
                if let Some((command, seconds, value_len)) = info.write
                    && accounting.is_watched(Topic::Mutations)
                {
                    let item =
                        WrittenItem { expiry: Expiry::from_client(seconds, self.now()), value_len };
                    accounting.report_write(key, command, result.of_write(), item);
                }
            }
            CountedRequest::Delete => {
                if !info.is_meta {
                    accounting.count_prefix_delete(key);
                }
                if result.is_done() && accounting.is_watched(Topic::Deletions) {
                    accounting.report_delete(key);
                }
            }
            _ => {}
        }
    }
}

/// The length of the value in a reply; zero if the reply has only flags.
fn value_len(protocol: Protocol, reply: &[u8]) -> usize {
    if protocol == Protocol::Binary {
        // The client's flags lie between the header and the value.
        return reply.len().saturating_sub(HEADER_BYTES + size_of::<u32>());
    }
    let mut words = Tokens::new(line_of(reply));
    let len = match words.next() {
        Some(b"VALUE") => words.nth(2),
        Some(b"VA") => words.next(),
        _ => None,
    };
    len.and_then(|len| std::str::from_utf8(len).ok()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::counters::Sums;
    use crate::session::forwarded_request::RequestKind;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_net::ConnectionHandler;
    use ringcached_protocol::memcache::text;
    use ringcached_ring::NodeId;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn failed_requests_count_as_requests_and_errors() {
        let shared = node_of(&[NodeId(1), NodeId(2)], &Arc::new(AtomicU64::new(START_MS)));
        let mut session = Session::new(&shared, 0);
        let requests =
            ["get k", "touch k 0", "set k 0 0 1", "delete k noreply", "incr k 1", "decr k 1"];
        for request in requests {
            let counted = CountedRequest::of_command(&text::parse(request.as_bytes()).unwrap());
            let kind = RequestKind { counted, ..RequestKind::WRITE };
            // The reply is empty if the client wanted none.
            let reason = FailureReason::TimedOut;
            let text = Vec::new();
            let state = ReplyState::Failed { reason, as_miss: kind.fails_as_miss(), text };
            let reply = PendingReply { counted, ..PendingReply::new(0, 0, state) };
            session.count_settled(&mut [reply]);
        }
        let errors = |sums: &Sums| {
            let Sums { get_errors, touch_errors, set_errors, delete_errors, .. } = *sums;
            [
                get_errors,
                touch_errors,
                set_errors,
                delete_errors,
                sums.incr_errors,
                sums.decr_errors,
            ]
        };
        let sums = shared.sums();
        assert_eq!((errors(&sums), sums.requests(), sums.errors()), ([1; 6], 6, 6));
        let in_memcached = sums.as_in_memcached();
        assert_eq!(
            (in_memcached.cmd_get, in_memcached.get_misses, in_memcached.cmd_set),
            (1, 1, 1)
        );
        // A node that refuses writes answers at once.
        shared.cluster.lacks_write_quorum.store(true, Ordering::Relaxed);
        let input = b"gat 0 k\r\ntouch k 0\r\nset k 0 0 1\r\n1\r\ndelete k noreply\r\nincr k 1\r\n";
        session.answer(input, &mut Output::default());
        let sums = shared.sums();
        assert_eq!((errors(&sums), sums.requests(), sums.errors()), ([1, 3, 2, 2, 2, 1], 11, 11));
    }

    #[test]
    fn a_failed_read_counts_as_what_its_client_gets() {
        let shared = node_of(&[NodeId(1), NodeId(2)], &Arc::new(AtomicU64::new(START_MS)));
        let session = Session::new(&shared, 0);
        let counted = CountedRequest::of_command(&text::parse(b"get k").unwrap());
        let kind =
            RequestKind { reads: true, miss_on_failure: true, counted, ..RequestKind::WRITE };
        let fail = |reason| {
            let mut out = Output::default();
            let failed = ReplyState::failed(reason, Protocol::Text, b"get k\r\n", kind);
            session.answer_failure(failed, counted, &mut out);
            let sums = shared.sums();
            (out.take() == reply::END, sums.failures_as_misses, sums.get_errors)
        };
        assert_eq!(fail(FailureReason::NoMemory), (false, 0, 1));
        assert_eq!(fail(FailureReason::TimedOut), (true, 1, 1));
    }

    #[test]
    fn replies_are_classified() {
        let result = |text: &str| ReplyOutcome::of(Protocol::Text, text.as_bytes());
        for text in ["VALUE k 0 1\r\n1\r\nEND\r\n", "VA 1 s1\r\n1\r\n", "HD\r\n", "12\r\n"] {
            assert_eq!(result(text), ReplyOutcome::Done, "{text}");
        }
        assert_eq!([result("END\r\n"), result("NF kk\r\n")], [ReplyOutcome::NotFound; 2]);
        assert_eq!(result("SERVER_ERROR x\r\n"), ReplyOutcome::Failed);
        assert_eq!(result("NS\r\n"), ReplyOutcome::NotStored);
        assert_eq!(result("SERVER_ERROR out of memory storing object\r\n"), ReplyOutcome::NoRoom);
        assert_eq!(value_len(Protocol::Text, b"VALUE k 0 17 5\r\n"), 17);
        assert_eq!(value_len(Protocol::Text, b"VA 17 s17\r\n"), 17);
    }
}
