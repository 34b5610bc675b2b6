//! Finds the requests in a connection's input, and sends each on its way.

use super::state::{RequestStep, Session, UnfinishedRequest};
use crate::command::forwarded::WAITED_BODY_BYTES_MAX;
use ringcached_net::Output;
use ringcached_protocol::memcache::text::{self, Command, Refusal};
use ringcached_protocol::memcache::{ItemRequest, Line, Protocol, meta};
use ringcached_store::PREFETCH_MAX;
use ringcached_wire::ExecuteAs;
use smallvec::SmallVec;
use tracing::warn;

/// The shortest line that memcached accepts as a command, its end included.
const LINE_BYTES_MIN: usize = 4;

/// The next requests for items. They are parsed before the first of them is executed, so that their
/// items are fetched from memory together.
#[derive(Default)]
pub(super) struct ParsedRequests<'a> {
    /// Room for all of them would take 6 KiB, which the compiler copies for each batch.
    requests: SmallVec<[ItemRequest<'a>; 1]>,
    taken: usize,
    /// The bytes of input that were left where something else stood.
    other_at: Option<usize>,
}

impl<'a> ParsedRequests<'a> {
    /// The request at the start of the input, if it is one for an item.
    #[inline]
    fn take(
        &mut self,
        protocol: Protocol,
        input: &'a [u8],
        session: &Session,
    ) -> Option<&ItemRequest<'a>> {
        if self.other_at == Some(input.len()) {
            return None;
        }
        if self.requests.get(self.taken).is_none_or(|next| next.input().len() != input.len()) {
            self.parse(protocol, input, session.router.seed());
            session.router.prefetch(self.requests.iter().map(|request| request.hash));
        }
        self.taken += 1;
        self.requests.get(self.taken - 1)
    }

    #[inline(never)]
    fn parse(&mut self, protocol: Protocol, mut input: &'a [u8], seed: u64) {
        self.requests.clear();
        self.taken = 0;
        while !input.is_empty() && self.requests.len() < PREFETCH_MAX {
            let Some(request) = ItemRequest::parse(protocol, input, seed) else {
                self.other_at = Some(input.len());
                break;
            };
            input = input.get(request.head_len + request.body_len()..).unwrap_or_default();
            if self.requests.len() == 1 {
                self.requests.reserve(PREFETCH_MAX - 1);
            }
            self.requests.push(request);
        }
    }
}

impl Session {
    /// Handles one request, or part of one, at the start of the input.
    #[inline]
    pub(super) fn step<'a>(
        &mut self,
        input: &'a [u8],
        parsed: &mut ParsedRequests<'a>,
        out: &mut Output,
    ) -> RequestStep {
        if self.skip_bytes > 0 && !input.is_empty() {
            let skipped = self.skip_bytes.min(input.len());
            self.skip_bytes -= skipped;
            return RequestStep::Done(skipped);
        }
        if self.unfinished.is_some() {
            return self.continue_unfinished(input, out);
        }
        let Some(&first) = input.first() else { return RequestStep::Partial };
        let protocol = *self.protocol.get_or_insert_with(|| Protocol::sniff(first));
        let searched = std::mem::take(&mut self.searched) as usize;
        match (parsed.take(protocol, input, self), protocol) {
            (Some(request), _) => {
                let step = self.check(request, out).unwrap_or_else(|| self.serve(request, out));
                self.keep_count(step);
                step
            }
            (None, Protocol::Text) => self.text(input, searched, out),
            (None, Protocol::Binary) => self.binary(input, out),
        }
    }

    /// Executes a request for an item, or forwards it.
    #[inline]
    fn serve(&mut self, request: &ItemRequest<'_>, out: &mut Output) -> RequestStep {
        let used = request.head_len;
        let len = request.body_len();
        // A read that may win a recache is a write too, once it goes straight to the primary.
        let writes = || !request.reads() || !request.never_writes() && self.has_pending_write();
        if self.must_wait_for_reads(request.hash) && writes() {
            return RequestStep::FlushReplies(0);
        }
        // Each node refuses values that are too large without asking the primary.
        if self.executor(ExecuteAs::Primary).is_too_large(request) {
            return self.refuse_too_large(request, out);
        }
        if len > WAITED_BODY_BYTES_MAX {
            self.unfinished = Some(Box::new(UnfinishedRequest::Value(request.head().to_vec())));
            return RequestStep::Value { used, len };
        }
        let Some(body) = request.body() else { return RequestStep::Partial };
        if !(self.is_clustered && self.try_forward(request, body, out)) {
            let executed = self.executor(ExecuteAs::Primary).execute(request, body, out);
            debug_assert!(executed.is_ok(), "the primary executes every request");
        }
        RequestStep::Done(used + len)
    }

    /// Executes or forwards a write whose large value has arrived. Returns the request's head.
    pub(super) fn take_large_value(&mut self, body: Vec<u8>, out: &mut Output) -> Vec<u8> {
        let Some(UnfinishedRequest::Value(head)) = self.unfinished.take().map(|request| *request)
        else {
            return Vec::new();
        };
        let protocol = self.protocol.unwrap_or(Protocol::Text);
        if let Some(request) = ItemRequest::parse(protocol, &head, self.router.seed()) {
            if self.is_clustered && self.try_forward(&request, &body, out) {
                self.shared().store.recycle_buffer(body);
            } else {
                self.executor(ExecuteAs::Primary).store_large_value(&request, body, out);
            }
        }
        head
    }

    #[cold]
    fn refuse_too_large(&mut self, request: &ItemRequest<'_>, out: &mut Output) -> RequestStep {
        let key = request.key();
        if request.outdates_item() && !(self.is_clustered && self.try_forward_delete(key, out)) {
            self.executor(ExecuteAs::Primary).delete_outdated(key);
        }
        self.executor(ExecuteAs::Primary).refuse_too_large(request, out);
        self.log_too_large(request);
        self.skip_bytes = request.body_len();
        RequestStep::Done(request.head_len)
    }

    /// Clients match on the exact text of memcached's reply, so the advice goes to the log. Some
    /// applications hit the limit all day, so the lines get rarer over time.
    fn log_too_large(&self, request: &ItemRequest<'_>) {
        if self.counters().store_too_large.count().is_power_of_two()
            && let Some(client) = self.requester("too large")
        {
            let bytes = request.value_len.unwrap_or_default();
            let limit = self.shared().settings.item_bytes_max;
            warn!(
                "refused a value of {bytes} bytes from {client}, because items are limited to \
                 {limit} bytes. To allow it, restart all nodes with a higher -I"
            );
        }
    }

    /// Handles a line that is no valid request for exactly one item. Its first `searched` bytes
    /// have no line end.
    fn text(&mut self, input: &[u8], searched: usize, out: &mut Output) -> RequestStep {
        let (line, used) = match Line::find(input, searched) {
            Line::Complete { text, used } => (text, used),
            Line::Partial => {
                self.searched = input.len() as u32;
                return RequestStep::Partial;
            }
            Line::TooLong => {
                self.counters().requests_invalid.add(1);
                return RequestStep::Close(0);
            }
        };
        let parsed = text::parse(line);
        let checked = self.check_line(parsed.as_ref().ok(), None, input, used, out);
        if checked.is_some() {
            // A multiget may be refused between two of its parts.
            self.answered = 0;
        }
        let step = checked.unwrap_or_else(|| match &parsed {
            _ if used < LINE_BYTES_MIN => self.reply_error(Refusal::BadLine, line, used, out),
            Ok(Command::Read(read)) => self.multiget(read, line, used, out),
            Ok(Command::Admin(admin)) => self.admin(admin, used, out),
            Ok(Command::MetaNoop) => {
                out.bytes().extend_from_slice(meta::reply::NOOP);
                RequestStep::Done(used)
            }
            // Any other command would be a request for an item, if its key were valid.
            Ok(_) => self.reply_error(Refusal::KeyNotBase64, line, used, out),
            Err(refusal) => self.reply_error(*refusal, line, used, out),
        });
        self.keep_count(step);
        step
    }

    fn continue_unfinished(&mut self, input: &[u8], out: &mut Output) -> RequestStep {
        match self.unfinished.as_deref_mut() {
            Some(UnfinishedRequest::Dump(_)) => self.dump(out),
            Some(UnfinishedRequest::Watch(watcher)) => {
                watcher.take(out.bytes());
                // memcached ignores the input of watchers too.
                if input.is_empty() { RequestStep::Partial } else { RequestStep::Done(input.len()) }
            }
            Some(UnfinishedRequest::Login(_)) => self.continue_login(0, out),
            Some(UnfinishedRequest::Value(_)) | None => RequestStep::Partial,
        }
    }
}
