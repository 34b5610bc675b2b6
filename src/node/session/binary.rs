//! Requests of the binary protocol that concern no item, and invalid ones.

use super::state::{RequestStep, Session};
use crate::command::forwarded::WAITED_BODY_BYTES_MAX;
use crate::settings::VERSION;
use ringcached_net::Output;
use ringcached_protocol::memcache::binary::{
    BinaryRequest, HEADER_BYTES, Head, Header, InvalidRequest, Status, Verb, reply,
};

impl Session {
    pub(super) fn binary(&mut self, input: &[u8], out: &mut Output) -> RequestStep {
        let request = match Head::find(input) {
            Head::Complete(request) => request,
            Head::Partial => return RequestStep::Partial,
            Head::Invalid(invalid) => return self.refuse_binary(invalid, out),
        };
        let step = self.check_binary(&request, out).unwrap_or_else(|| match request.verb {
            Verb::SaslAuth => self.binary_sasl(&request, input, out),
            _ => self.binary_admin(&request, request.header.head_len(), out),
        });
        self.keep_count(step);
        step
    }

    fn refuse_binary(&mut self, invalid: InvalidRequest, out: &mut Output) -> RequestStep {
        self.counters().requests_invalid.add(1);
        match invalid {
            InvalidRequest::Magic => RequestStep::Close(0),
            InvalidRequest::Broken(header, status) => {
                reply::status(out.bytes(), &header, status);
                RequestStep::Close(0)
            }
            InvalidRequest::Unknown(header) => {
                reply::status(out.bytes(), &header, Status::Unknown);
                self.skip_bytes = header.body_len;
                RequestStep::Done(HEADER_BYTES)
            }
        }
    }

    fn binary_admin(
        &mut self,
        request: &BinaryRequest<'_>,
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        let header = &request.header;
        match request.verb {
            Verb::Quit => {
                reply::status_unless_quiet(out.bytes(), request, Status::Done);
                return RequestStep::Close(used);
            }
            Verb::Flush => {
                if self.has_pending_work() {
                    return RequestStep::FlushReplies(0);
                }
                if !self.shared().settings.flush_enabled {
                    reply::status(out.bytes(), header, Status::Unauthenticated);
                    return RequestStep::Done(used);
                }
                self.counters().cmd_flush.add(1);
                if self.router.refuses_writes() {
                    self.counters().writes_refused.add(1);
                    reply::status(out.bytes(), header, Status::Temporary);
                    return RequestStep::Done(used);
                }
                let from = out.bytes().len();
                let floor = self.flush(request.extra_32(0) as i32);
                reply::status_unless_quiet(out.bytes(), request, Status::Done);
                return self.announce_flush(floor, from, used, out);
            }
            Verb::Version => reply::value(out.bytes(), header, 0, VERSION.as_bytes()),
            Verb::Verbosity => {
                self.set_verbosity(request.extra_32(0).into());
                reply::status(out.bytes(), header, Status::Done);
            }
            Verb::Stat => {
                self.binary_stats(request, out);
                return RequestStep::FlushReplies(used);
            }
            Verb::SaslList if self.shared().settings.users.is_some() => {
                reply::value(out.bytes(), header, 0, b"PLAIN");
            }
            Verb::SaslList => reply::status(out.bytes(), header, Status::Unknown),
            _ => reply::status(out.bytes(), header, Status::Done),
        }
        RequestStep::Done(used)
    }

    fn binary_sasl(
        &mut self,
        request: &BinaryRequest<'_>,
        input: &[u8],
        out: &mut Output,
    ) -> RequestStep {
        let header: &Header = &request.header;
        let used = header.head_len();
        let len = request.value_len;
        if self.shared().settings.users.is_none() {
            reply::status(out.bytes(), header, Status::Unknown);
            self.skip_bytes = len;
            return RequestStep::Done(used);
        }
        if len > WAITED_BODY_BYTES_MAX {
            reply::status(out.bytes(), header, Status::Invalid);
            return RequestStep::Close(0);
        }
        let Some(value) = input.get(used..used + len) else { return RequestStep::Partial };
        self.sasl(request, value, used + len, out)
    }
}
