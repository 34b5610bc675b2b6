//! Executes the requests of the binary protocol.

use super::request_key::binary_key;
use super::state::{RequestStep, Session};
use super::value::StoredValue;
use super::watching::WrittenItem;
use crate::item::{
    Count, CountKind, Delete, Expiry, Get, HashedKey, Op, Outcome, StoreMode, StoreOp, Timestamp,
};
use crate::limits::WAITED_BODY_BYTES_MAX;
use crate::memcache::binary::reply::{self, Parts};
use crate::memcache::binary::{
    BinaryRequest, HEADER_BYTES, Head, Header, InvalidRequest, Status, Verb,
};
use crate::net::Output;
use crate::node::settings::VERSION;
use crate::store::{ReadMode, StoredItem};

/// The expiry with which a count asks for no new item.
const NO_AUTO_CREATE: u32 = u32::MAX;

impl Session {
    pub(super) fn binary(&mut self, input: &[u8], out: &mut Output) -> RequestStep {
        let request = match Head::find(input) {
            Head::Complete(request) => request,
            Head::Partial => return RequestStep::Partial,
            Head::Invalid(invalid) => return self.refuse_binary(invalid, out),
        };
        let is_checked = self.checks.is_some();
        if is_checked && let Some(step) = self.check_binary(&request, out) {
            return step;
        }
        let step = self.binary_request(&request, input, out);
        if is_checked {
            self.keep_count(step);
        }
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

    #[inline]
    fn binary_request(
        &mut self,
        request: &BinaryRequest<'_>,
        input: &[u8],
        out: &mut Output,
    ) -> RequestStep {
        let used = request.header.head_len();
        let Some(key) = binary_key(request) else {
            return match request.verb {
                Verb::SaslAuth => self.binary_sasl(request, input, out),
                _ => self.binary_admin(request, used, out),
            };
        };
        let request = (request, self.router.hashed(key));
        if self.is_clustered
            && let Some(step) = self.try_forward_binary(request, input, out)
        {
            return step;
        }
        match request.0.verb {
            Verb::Get { with_key, .. } => self.binary_get(request, with_key, out),
            Verb::Touch => self.binary_touch(request, out),
            Verb::Delete => self.binary_delete(request, out),
            Verb::Count(kind) => self.binary_count(request, kind, out),
            _ => return self.binary_store(request, input, out),
        }
        RequestStep::Done(used)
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
                if !request.quiet {
                    reply::status(out.bytes(), header, Status::Done);
                }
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
                answer(request, Status::Done, out);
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

    fn binary_get(
        &mut self,
        (request, key): (&BinaryRequest<'_>, HashedKey<'_>),
        with_key: bool,
        out: &mut Output,
    ) {
        let with_cas = self.shared().settings.cas_enabled;
        let show = |found: &StoredItem<'_>| {
            let meta = found.meta();
            let parts = Parts {
                cas: if with_cas { meta.cas } else { 0 },
                extras: &meta.flags.to_be_bytes(),
                key: if with_key { request.key } else { b"" },
            };
            let len = found.value_len();
            reply::start(out.bytes(), &request.header, Status::Done, &parts, len);
            out.value(found);
            len
        };
        let touch = match request.verb {
            Verb::Get { touch: true, .. } => Some(seconds(request, 0, self.now())),
            _ => None,
        };
        let len = match touch {
            None => self.router.read(key, ReadMode::Counted, show),
            Some(_) => {
                let op = Op::Get(Get { touch, ..Get::default() });
                self.router.apply(key, &op, |_, found| found.map(show))
            }
        };
        let found = len.is_some();
        self.count_reads(u64::from(found), u64::from(!found), touch.is_some());
        self.note_read(request.key, len);
        if !found {
            reply::miss(out.bytes(), request);
        }
    }

    fn binary_touch(
        &mut self,
        (request, key): (&BinaryRequest<'_>, HashedKey<'_>),
        out: &mut Output,
    ) {
        let op = Op::Touch(seconds(request, 0, self.now()));
        let found = self.router.apply(key, &op, |_, found| {
            let Some(found) = found else { return false };
            let flags = found.meta().flags.to_be_bytes();
            let parts = Parts { cas: found.meta().cas, extras: &flags, key: b"" };
            reply::start(out.bytes(), &request.header, Status::Done, &parts, 0);
            true
        });
        self.count_reads(u64::from(found), u64::from(!found), true);
        self.count_prefix_read(request.key, found);
        if !found {
            reply::status(out.bytes(), &request.header, Status::NotFound);
        }
    }

    fn binary_store(
        &mut self,
        (request, key): (&BinaryRequest<'_>, HashedKey<'_>),
        input: &[u8],
        out: &mut Output,
    ) -> RequestStep {
        let (used, len) = (request.header.head_len(), request.value_len);
        if self.is_too_large(key.key, len) {
            self.count_prefix_write(request.key);
            if request.verb == Verb::Store(StoreMode::Set) {
                self.delete_outdated(key, out);
            }
            reply::status(out.bytes(), &request.header, Status::TooLarge);
            self.skip_bytes = len;
            return RequestStep::Done(used);
        }
        match self.value(input, used, len) {
            Ok(value) => {
                self.binary_store_with((request, key), StoredValue::in_input(value), out);
                RequestStep::Done(used + len)
            }
            Err(step) => step,
        }
    }

    pub(super) fn binary_store_with(
        &mut self,
        (request, key): (&BinaryRequest<'_>, HashedKey<'_>),
        StoredValue { bytes: value, shared }: StoredValue<'_>,
        out: &mut Output,
    ) {
        let now = self.now();
        let (mode, flags, expiry) = match request.verb {
            // A CAS token names an existing item, so add and replace act like set.
            Verb::Store(_) if request.compare().is_some() => {
                (StoreMode::Set, request.extra_32(0), seconds(request, 4, now))
            }
            Verb::Store(mode) => (mode, request.extra_32(0), seconds(request, 4, now)),
            Verb::Extend(mode) => (mode, 0, Expiry::Never),
            _ => return,
        };
        let compare = request.compare();
        let store = StoreOp { flags, compare, ..StoreOp::new(mode, value, expiry) };
        let (outcome, item, cas) = self.router.store(key, store, shared, |outcome, found| {
            let item = WrittenItem::by(&store, outcome, found);
            (outcome, item, found.map_or(0, |found| found.meta().cas))
        });
        self.count_prefix_write(request.key);
        self.note_write(key, &store, outcome, item);
        let status = match outcome {
            Outcome::Stored if request.quiet => return,
            Outcome::Stored => return reply::value(out.bytes(), &request.header, cas, b""),
            Outcome::Exists => Status::Exists,
            Outcome::NotFound => Status::NotFound,
            Outcome::NoRoom => Status::NoRoom,
            _ => not_stored(mode),
        };
        reply::status(out.bytes(), &request.header, status);
    }

    fn binary_delete(
        &mut self,
        (request, key): (&BinaryRequest<'_>, HashedKey<'_>),
        out: &mut Output,
    ) {
        let delete = Delete { compare: request.compare(), ..Delete::default() };
        let outcome = self.router.apply(key, &Op::Delete(delete), |outcome, _| outcome);
        self.count_prefix_delete(request.key);
        self.note_delete(request.key, outcome);
        let status = match outcome {
            Outcome::Deleted => Status::Done,
            Outcome::Exists => Status::Exists,
            Outcome::NoRoom => Status::NoRoom,
            _ => Status::NotFound,
        };
        answer(request, status, out);
    }

    fn binary_count(
        &mut self,
        (request, key): (&BinaryRequest<'_>, HashedKey<'_>),
        kind: CountKind,
        out: &mut Output,
    ) {
        let creates_item = request.extra_32(16) != NO_AUTO_CREATE;
        let count = Count {
            kind,
            delta: request.extra_64(0),
            compare: request.compare(),
            cas: None,
            vivify: creates_item.then(|| (request.extra_64(8), seconds(request, 16, self.now()))),
            touch: None,
        };
        let (outcome, cas) = self.router.apply(key, &Op::Arithmetic(count), |outcome, found| {
            (outcome, found.map_or(0, |found| found.meta().cas))
        });
        self.note_count(kind, outcome);
        let status = match outcome {
            Outcome::Counted { .. } if request.quiet => return,
            Outcome::Counted { number, .. } => {
                let number = number.to_be_bytes();
                return reply::value(out.bytes(), &request.header, cas, &number);
            }
            Outcome::NotNumeric => Status::NotNumeric,
            Outcome::Exists => Status::Exists,
            Outcome::TooLarge | Outcome::NoRoom => Status::NoRoom,
            _ => Status::NotFound,
        };
        reply::status(out.bytes(), &request.header, status);
    }

    fn binary_sasl(
        &mut self,
        request: &BinaryRequest<'_>,
        input: &[u8],
        out: &mut Output,
    ) -> RequestStep {
        let header: &Header = &request.header;
        let (used, len) = (header.head_len(), request.value_len);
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

/// Writes a status, unless a quiet request succeeded.
fn answer(request: &BinaryRequest<'_>, status: Status, out: &mut Output) {
    if status != Status::Done || !request.quiet {
        reply::status(out.bytes(), &request.header, status);
    }
}

/// Reads the expiry from the extras. It is unsigned: the greatest numbers are times in the future.
/// On a text line they are negative, and thus in the past.
fn seconds(request: &BinaryRequest<'_>, at: usize, now: Timestamp) -> Expiry {
    Expiry::from_client(request.extra_32(at).into(), now)
}

/// The status if nothing was stored: for add and replace it names the reason.
fn not_stored(mode: StoreMode) -> Status {
    match mode {
        StoreMode::Add => Status::Exists,
        StoreMode::Replace => Status::NotFound,
        _ => Status::NotStored,
    }
}
