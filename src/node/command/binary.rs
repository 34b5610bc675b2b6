//! The commands of the binary protocol for one item.

use super::accounting::WrittenItem;
use super::{Executor, StoredValue};
use ringcached_net::Output;
use ringcached_protocol::item::{
    Count, CountKind, Delete, Expiry, Get, HashedKey, Op, Outcome, StoreMode, StoreOp, Timestamp,
};
use ringcached_protocol::memcache::binary::reply::{self, Parts};
use ringcached_protocol::memcache::binary::{BinaryRequest, Status, Verb};
use ringcached_store::{ReadMode, StoredItem};

/// The expiry with which a count asks for no new item.
const NO_AUTO_CREATE: u32 = u32::MAX;

impl Executor<'_> {
    pub(super) fn binary_get(
        &self,
        request: &BinaryRequest<'_>,
        key: HashedKey<'_>,
        with_key: bool,
        out: &mut Output,
    ) {
        let with_cas = self.router.shared.settings.cas_enabled;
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
            Verb::Get { touch: true, .. } => Some(seconds(request, 0, self.router.now())),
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
        self.accounting.count_reads(u64::from(found), u64::from(!found), touch.is_some());
        self.accounting.note_read(request.key, len);
        if !found {
            reply::miss(out.bytes(), request);
        }
    }

    pub(super) fn binary_touch(
        &self,
        request: &BinaryRequest<'_>,
        key: HashedKey<'_>,
        out: &mut Output,
    ) {
        let op = Op::Touch(seconds(request, 0, self.router.now()));
        let found = self.router.apply(key, &op, |_, found| {
            let Some(found) = found else { return false };
            let flags = found.meta().flags.to_be_bytes();
            let parts = Parts { cas: found.meta().cas, extras: &flags, key: b"" };
            reply::start(out.bytes(), &request.header, Status::Done, &parts, 0);
            true
        });
        self.accounting.count_reads(u64::from(found), u64::from(!found), true);
        self.accounting.count_prefix_read(request.key, found);
        if !found {
            reply::status(out.bytes(), &request.header, Status::NotFound);
        }
    }

    pub(super) fn binary_store(
        &self,
        request: &BinaryRequest<'_>,
        key: HashedKey<'_>,
        StoredValue { bytes: value, shared }: StoredValue<'_>,
        out: &mut Output,
    ) {
        let now = self.router.now();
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
        self.accounting.count_prefix_write(request.key);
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

    pub(super) fn binary_delete(
        &self,
        request: &BinaryRequest<'_>,
        key: HashedKey<'_>,
        out: &mut Output,
    ) {
        let delete = Delete { compare: request.compare(), ..Delete::default() };
        let outcome = self.router.apply(key, &Op::Delete(delete), |outcome, _| outcome);
        self.accounting.count_prefix_delete(request.key);
        self.accounting.note_delete(request.key, outcome);
        let status = match outcome {
            Outcome::Deleted => Status::Done,
            Outcome::Exists => Status::Exists,
            Outcome::NoRoom => Status::NoRoom,
            _ => Status::NotFound,
        };
        reply::status_unless_quiet(out.bytes(), request, status);
    }

    pub(super) fn binary_count(
        &self,
        request: &BinaryRequest<'_>,
        key: HashedKey<'_>,
        kind: CountKind,
        out: &mut Output,
    ) {
        let creates_item = request.extra_32(16) != NO_AUTO_CREATE;
        let count = Count {
            kind,
            delta: request.extra_64(0),
            compare: request.compare(),
            cas: None,
            vivify: creates_item
                .then(|| (request.extra_64(8), seconds(request, 16, self.router.now()))),
            touch: None,
        };
        let (outcome, cas) = self.router.apply(key, &Op::Arithmetic(count), |outcome, found| {
            (outcome, found.map_or(0, |found| found.meta().cas))
        });
        self.accounting.note_count(kind, outcome);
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
