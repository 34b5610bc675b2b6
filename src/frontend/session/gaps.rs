//! The gaps in the replies of a batch, and how each is filled once other nodes have answered.

use super::client::ClientContext;
use crate::forward::{Answer, Forwarding};
use ringcached_calls::Value;
use ringcached_connections::Output;
use ringcached_protocol::item::{Failure, Get, Op, Request, Response};
use ringcached_protocol::memcache::ReplyFormat;
use ringcached_replication::{Accounting, Dialect, Worker};
use smallvec::SmallVec;
use std::ops::Range;

/// The places in a batch's output whose replies depend on other nodes, in order.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    all: SmallVec<[Gap; 1]>,
    /// The number of those that have been filled.
    filled: usize,
    /// The bytes of the input that the replies repeat.
    echoes: Vec<u8>,
    /// The bytes of the batch's output that have been passed on.
    written: usize,
}

#[derive(Debug)]
struct Gap {
    /// The reply that is in the output already. It stands unless the wait fails.
    provisional: Range<usize>,
    format: ReplyFormat<'static>,
    /// Where the two pieces that the format borrows begin, and where the second ends.
    echo_bounds: [u32; 3],
    awaited: Awaited,
}

/// What a reply waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Awaited {
    /// The response to the batch's next deferred request.
    Response,
    /// The acknowledgements for the next of the writes that were executed here.
    Copies,
    /// The flush on all other nodes.
    Flush,
}

impl Gaps {
    pub(super) fn push(
        &mut self,
        provisional: Range<usize>,
        format: &ReplyFormat<'_>,
        awaited: Awaited,
    ) {
        let start = self.echoes.len() as u32;
        let [middle, end] = format.borrowed().map(|piece| {
            self.echoes.extend_from_slice(piece);
            self.echoes.len() as u32
        });
        let format = format.borrowing([b""; 2]);
        self.all.push(Gap { provisional, format, echo_bounds: [start, middle, end], awaited });
    }

    pub(super) fn reserve(&mut self, gaps: usize) {
        self.all.reserve(gaps);
    }

    pub(super) fn len(&self) -> usize {
        self.open().len()
    }

    fn open(&self) -> &[Gap] {
        &self.all[self.filled..]
    }

    /// Whether all gaps wait for responses.
    pub(super) fn await_only_responses(&self) -> bool {
        self.open().iter().all(|gap| matches!(gap.awaited, Awaited::Response))
    }

    /// The format for the reply to a deferred request, counted from the first that is still awaited.
    pub(super) fn format_of(&self, request: usize) -> Option<ReplyFormat<'_>> {
        let mut responses =
            self.open().iter().filter(|gap| matches!(gap.awaited, Awaited::Response));
        responses.nth(request).map(|gap| self.format(gap))
    }

    /// Writes the batch's `replies` with the gaps filled, up to the first postponed one. Returns
    /// whether that was all of them.
    #[inline]
    pub(super) fn fill(
        &mut self,
        replies: &mut Output,
        forwarding: &mut Forwarding,
        client: ClientContext<'_>,
        out: &mut Output,
    ) -> bool {
        let writer = AnswerWriter { worker: client.worker(), accounting: client.accounting() };
        while let Some(gap) = self.open().first() {
            let format = self.format(gap);
            out.append_part(replies, self.written..gap.provisional.start);
            let stands = match gap.awaited {
                Awaited::Response => {
                    let Some((number, answer)) = forwarding.take_next() else {
                        self.written = gap.provisional.start;
                        return false;
                    };
                    writer.write(&forwarding.requests().get(number), &format, &answer, out);
                    true
                }
                Awaited::Copies => forwarding.take_next_own(),
                Awaited::Flush => !forwarding.has_timed_out(),
            };
            if !stands {
                writer.write_unacknowledged(&format, out);
            }
            self.written = if stands { gap.provisional.start } else { gap.provisional.end };
            self.filled += 1;
        }
        let end = replies.bytes().len();
        out.append_part(replies, self.written..end);
        true
    }

    fn format(&self, gap: &Gap) -> ReplyFormat<'_> {
        let [start, middle, end] = gap.echo_bounds.map(|at| at as usize);
        gap.format.borrowing([&self.echoes[start..middle], &self.echoes[middle..end]])
    }
}

/// Writes a response whose value is not in the store.
pub(super) fn render(
    request: &Request<'_>,
    format: &ReplyFormat<'_>,
    response: &Response,
    value: Option<Value<'_>>,
    out: &mut Output,
) {
    match value {
        None => format.render(request, response, out.bytes()),
        Some(value) => format.render_with_value(request, response, out, |out| match value {
            Value::Small(bytes) => out.bytes().extend_from_slice(bytes),
            Value::Large(bytes) => out.large_value(bytes.clone()),
        }),
    }
}

/// Counts and renders the answers to deferred requests.
struct AnswerWriter<'a> {
    worker: &'a Worker,
    accounting: Accounting<'a>,
}

impl AnswerWriter<'_> {
    fn write(
        &self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        answer: &Answer,
        out: &mut Output,
    ) {
        if let Some(value_len) = answer.excess_len() {
            return format.render_postponed(value_len, out.bytes());
        }
        let dialect = Dialect::of(format);
        let result = answer.result().or_else(|failure| self.as_miss(request, format, failure));
        self.count_route(
            request,
            dialect,
            answer,
            result.as_ref().ok().map(|(response, _)| response),
        );
        let (response, value) = match result {
            Ok(answered) => answered,
            Err(failure) => {
                self.accounting.record_failure(request, dialect, failure);
                // A client that has only read need not wonder whether it has written.
                let is_silence = failure == Failure::TimedOut && request.reads();
                let shown = if is_silence { Failure::Unreachable } else { failure };
                return format.render_failure(shown, out.bytes());
            }
        };
        self.accounting.record(request, dialect, &response);
        render(request, format, &response, value, out);
    }

    /// Turns the failure of a read into a miss, which every client can handle. With
    /// `--strict-quorum` it stays an error, if the format allows for one.
    fn as_miss(
        &self,
        request: &Request<'_>,
        format: &ReplyFormat<'_>,
        failure: Failure,
    ) -> Result<(Response, Option<Value<'static>>), Failure> {
        // A proxy may get an answer from another node.
        let is_miss = request.reads()
            && !matches!(format, ReplyFormat::Mux(_))
            && !self.worker.router().view(|view| view.settings().strict_quorum)
            && failure != Failure::Unacknowledged;
        if !is_miss && !format.can_only_miss() {
            return Err(failure);
        }
        self.accounting.count_cause(failure);
        self.worker.counters().failures_as_misses.add(1);
        Ok((Response::NOT_FOUND, None))
    }

    /// Counts where a request went, so that this node can tell its own hit ratio from that of its
    /// clients.
    fn count_route(
        &self,
        request: &Request<'_>,
        dialect: Dialect,
        answer: &Answer,
        response: Option<&Response>,
    ) {
        let counters = self.worker.counters();
        counters.reads_past_primary.add(answer.is_from_copy().into());
        counters.reads_revalidated.add(answer.was_revalidated().into());
        if !answer.was_forwarded() || dialect == Dialect::Internal {
            return;
        }
        counters.requests_forwarded.add(1);
        if let Some(response) = response
            && matches!(request.op, Op::Get(_) | Op::Touch(_))
            && !request.wanted.footprint
        {
            let is_read = matches!(request.op, Op::Get(Get { touch: None, .. }));
            (if is_read { &counters.reads_forwarded } else { &counters.touches_forwarded }).add(1);
            counters.hits_forwarded.add(response.found().is_some().into());
        }
    }

    /// Fails a request that has been executed and counted here.
    fn write_unacknowledged(&self, format: &ReplyFormat<'_>, out: &mut Output) {
        self.accounting.count_cause(Failure::Unacknowledged);
        self.worker.counters().failures_as_misses.add(format.can_only_miss().into());
        format.render_failure(Failure::Unacknowledged, out.bytes());
    }
}
