//! `mg`, `ms`, `md`, `ma`, `me`.

use super::accounting::WrittenItem;
use super::{Executor, NotPrimary, StoredValue, end_line};
use ringcached_net::Output;
use ringcached_protocol::item::{
    Count, Delete, Expiry, Get, HashedKey, Meta, Op, Outcome, RecacheTerms, StoreMode, StoreOp,
    Timestamp, reads_only,
};
use ringcached_protocol::memcache::meta::reply::{self, ItemView, ReaderNotes};
use ringcached_protocol::memcache::meta::{CountHead, Flags, MetaRequest, SetHead};
use ringcached_protocol::memcache::text::reply as classic;
use ringcached_store::{ReadMode, StoredItem};
use ringcached_wire::ExecuteAs;

/// The result of a first look at an item.
enum FirstLook {
    /// The read is answered, with a value of this many bytes.
    Answered(usize),
    /// The read has to change the item, which had this metadata before.
    Change(Meta),
}

/// The result of a read.
enum MetaReadResult {
    /// An item with a value of this many bytes.
    Found(usize),
    /// A new item, created by this read.
    Created,
    Missed,
}

impl Executor<'_> {
    #[inline]
    pub(super) fn meta_get(
        &self,
        request: &MetaRequest<'_>,
        key: HashedKey<'_>,
        out: &mut Output,
    ) -> Result<(), NotPrimary> {
        let now = self.router.now();
        let flags = &request.flags;
        let expiry = |seconds: i32| Expiry::from_client(seconds.into(), now);
        let touch = flags.ttl.map(expiry);
        let lease = RecacheTerms {
            vivify: flags.vivify.map(|_| flags.expiry_of_new_item(now)),
            recache_s: flags.recache.map(i64::from),
            cas: flags.cas,
        };
        let get =
            Get { touch, recache: (!flags.has(b'Y')).then_some(lease), unseen: flags.has(b'u') };
        let is_tracked = flags.has(b'A')
            && self.role == ExecuteAs::Primary
            && self.accounting.track_read(key.bytes());
        let result = match touch {
            None => self.look_first(key, &get, request, is_tracked, out)?,
            Some(_) => {
                let before = self.before_touch(key, flags);
                self.execute_get(key, &get, before.as_ref(), request, out)
            }
        };
        // As in memcached, a new item counts as a hit, and a miss never counts as a touch.
        match result {
            MetaReadResult::Found(_) | MetaReadResult::Created => {
                self.accounting.count_reads(1, 0, touch.is_some());
            }
            MetaReadResult::Missed => self.accounting.count_reads(0, 1, false),
        }
        let len = match result {
            MetaReadResult::Found(len) => Some(len),
            MetaReadResult::Created | MetaReadResult::Missed => None,
        };
        self.accounting.report_read_if_watched(key.bytes(), len);
        Ok(())
    }

    /// The item's metadata before its expiry changes, if flag `t` asks for the expiry.
    fn before_touch(&self, key: HashedKey<'_>, flags: &Flags<'_>) -> Option<Meta> {
        let meta = |found: &StoredItem<'_>| found.meta();
        if flags.has(b't') { self.router.read(key, ReadMode::Uncounted, meta) } else { None }
    }

    /// Answers a read directly if it changes nothing, as most reads do. Other reads are executed as
    /// operations.
    #[inline]
    fn look_first(
        &self,
        key: HashedKey<'_>,
        get: &Get,
        request: &MetaRequest<'_>,
        is_tracked: bool,
        out: &mut Output,
    ) -> Result<MetaReadResult, NotPrimary> {
        let now = self.router.now();
        let answer_or_change = |found: &StoredItem<'_>| {
            let meta = found.meta();
            // Only the primary grants the right to recache. An owner that answers in its place
            // grants none.
            if !reads_only(get, Some(&meta), now) && self.role != ExecuteAs::HedgedRead {
                return FirstLook::Change(meta);
            }
            let notes = ReaderNotes { is_tracked, ..lost(&meta) };
            show(found, &meta, request, notes, now, out);
            FirstLook::Answered(found.value_len())
        };
        let mode = if request.flags.has(b'u') { ReadMode::Uncounted } else { ReadMode::Counted };
        Ok(match self.router.read(key, mode, answer_or_change) {
            Some(FirstLook::Answered(len)) => MetaReadResult::Found(len),
            Some(FirstLook::Change(_)) if self.role != ExecuteAs::Primary => {
                return Err(NotPrimary);
            }
            Some(FirstLook::Change(before)) => {
                self.execute_get(key, get, Some(&before), request, out)
            }
            None if reads_only(get, None, now) => {
                reply::miss(out.bytes(), request);
                MetaReadResult::Missed
            }
            None => self.execute_get(key, get, None, request, out),
        })
    }

    /// Executes a read that may grant the right to recache, touch the item or make one.
    fn execute_get(
        &self,
        key: HashedKey<'_>,
        get: &Get,
        before: Option<&Meta>,
        request: &MetaRequest<'_>,
        out: &mut Output,
    ) -> MetaReadResult {
        let now = self.router.now();
        self.router.apply(key, &Op::Get(*get), |outcome, found| match (outcome, found) {
            (Outcome::Found { won, lost }, Some(found)) => {
                let mut meta = found.meta();
                // The first look recorded this same read as an access.
                if let Some(before) = before {
                    meta.fetched = before.fetched;
                    meta.accessed_s = before.accessed_s;
                }
                let old = before.map(|before| before.expiry);
                meta.expiry = request.flags.reported_expiry(old, now);
                let notes = ReaderNotes { won, lost, ..ReaderNotes::default() };
                show(found, &meta, request, notes, now, out);
                let len = found.value_len();
                let was_there = before.is_some() || !(won && len == 0 && !meta.recache.stale);
                if was_there { MetaReadResult::Found(len) } else { MetaReadResult::Created }
            }
            (Outcome::TooLarge | Outcome::NoRoom, _) => {
                out.bytes().extend_from_slice(classic::NO_ROOM);
                MetaReadResult::Missed
            }
            _ => {
                reply::miss(out.bytes(), request);
                MetaReadResult::Missed
            }
        })
    }

    pub(super) fn meta_set(
        &self,
        head: &SetHead<'_>,
        key: HashedKey<'_>,
        value: Option<StoredValue<'_>>,
        out: &mut Output,
    ) {
        let request = &head.request;
        let flags = &head.request.flags;
        let Some(StoredValue { bytes: value, shared }) = value else {
            self.accounting.count_bad_value();
            return out.bytes().extend_from_slice(classic::BAD_CHUNK);
        };
        let expiry = |seconds: i32| Expiry::from_client(seconds.into(), self.router.now());
        let extends = matches!(head.mode, StoreMode::Append | StoreMode::Prepend);
        let store = StoreOp {
            mode: head.mode,
            flags: flags.client_flags,
            expiry: flags.ttl.map_or(Expiry::Never, expiry),
            value,
            // An append or prepend with token zero fits any item.
            compare: flags.compare.filter(|&token| !extends || token != 0),
            cas: flags.cas,
            invalidate: flags.invalidate(),
            vivify: flags.vivify.filter(|_| extends).map(expiry),
        };
        let (outcome, item) = self.router.store(key, store, shared, |outcome, found| {
            answer_write(outcome, found, request, value.len(), out);
            (outcome, WrittenItem::by(&store, outcome, found))
        });
        self.note_write(key, &store, outcome, item);
    }

    pub(super) fn meta_delete(
        &self,
        request: &MetaRequest<'_>,
        key: HashedKey<'_>,
        out: &mut Output,
    ) {
        let flags = &request.flags;
        let delete = Delete {
            compare: flags.compare,
            cas: flags.cas,
            invalidate: flags.invalidate(),
            drop_value: flags.has(b'x'),
            flags: flags.client_flags,
            expiry: flags.ttl.map(|seconds| Expiry::from_client(seconds.into(), self.router.now())),
        };
        let outcome = self.router.apply(key, &Op::Delete(delete), |outcome, _| outcome);
        match outcome {
            // An item marked stale is not deleted.
            Outcome::Deleted if flags.invalidate() => {}
            Outcome::Exists => self.accounting.counters.delete_misses.add(1),
            _ => self.accounting.note_delete(key.bytes(), outcome),
        }
        let word = match outcome {
            Outcome::Deleted if flags.quiet() => return,
            Outcome::Deleted => reply::DONE,
            Outcome::Exists => reply::EXISTS,
            Outcome::NoRoom => return out.bytes().extend_from_slice(classic::NO_ROOM),
            _ => reply::NOT_FOUND,
        };
        reply::line(out.bytes(), word, request);
    }

    pub(super) fn meta_count(&self, head: &CountHead<'_>, key: HashedKey<'_>, out: &mut Output) {
        let now = self.router.now();
        let request = &head.request;
        let flags = &head.request.flags;
        let count = Count {
            kind: head.kind,
            delta: flags.delta.unwrap_or(1),
            // No item has token zero: as in memcached, it means no comparison.
            compare: flags.compare.filter(|&token| token != 0),
            cas: flags.cas,
            vivify: flags.vivify.map(|_| (flags.initial, flags.expiry_of_new_item(now))),
            touch: flags.ttl.map(|seconds| Expiry::from_client(seconds.into(), now)),
        };
        let before = self.before_touch(key, flags).map(|meta| meta.expiry);
        let outcome = self.router.apply(key, &Op::Arithmetic(count), |outcome, found| {
            match (outcome, found) {
                (Outcome::Counted { number, .. }, Some(found)) => {
                    let expiry = flags.reported_expiry(before, now);
                    let meta = Meta { expiry, ..found.meta() };
                    answer_count(number, &meta, request, now, out);
                }
                (Outcome::NotNumeric, _) => out.bytes().extend_from_slice(classic::NOT_NUMERIC),
                (Outcome::Exists, _) => reply::line(out.bytes(), reply::EXISTS, request),
                (Outcome::NotFound, _) => reply::line(out.bytes(), reply::NOT_FOUND, request),
                (Outcome::NoRoom | Outcome::TooLarge, _) => {
                    out.bytes().extend_from_slice(classic::NO_ROOM);
                }
                _ => reply::line(out.bytes(), reply::NOT_STORED, request),
            }
            outcome
        });
        self.accounting.note_count(head.kind, outcome);
    }

    pub(super) fn meta_debug(&self, raw_key: &[u8], key: HashedKey<'_>, out: &mut Output) {
        self.accounting.counters.cmd_meta.add(1);
        let view = self.router.read(key, ReadMode::Uncounted, |found| {
            let view =
                ItemView { meta: &found.meta(), len: found.value_len(), now: self.router.now() };
            reply::debug_line(out.bytes(), raw_key, &view, found.memory());
        });
        if view.is_none() {
            out.bytes().extend_from_slice(reply::MISS);
            end_line(out);
        }
    }
}

/// The winner flags of a read that changes nothing: another client may have won before.
#[inline]
fn lost(meta: &Meta) -> ReaderNotes {
    ReaderNotes { lost: meta.recache.won, ..ReaderNotes::default() }
}

#[inline]
fn show(
    found: &StoredItem<'_>,
    meta: &Meta,
    request: &MetaRequest<'_>,
    notes: ReaderNotes,
    now: Timestamp,
    out: &mut Output,
) {
    let with_value = wants_value(&request.flags, meta);
    let len = found.value_len();
    let bytes = out.bytes();
    if with_value {
        reply::value_start(bytes, len);
    } else {
        bytes.extend_from_slice(reply::DONE);
    }
    reply::item_flags(bytes, request, &ItemView { meta, len, now });
    reply::reader_flags(bytes, meta, notes);
    end_line(out);
    if with_value {
        out.value(found);
        end_line(out);
    }
}

/// Whether the reply holds the value. A client that sends the current CAS token has the value
/// already.
#[inline]
fn wants_value(flags: &Flags<'_>, meta: &Meta) -> bool {
    flags.has(b'v') && flags.compare != Some(meta.cas)
}

#[inline]
fn answer_write(
    outcome: Outcome,
    found: Option<&StoredItem<'_>>,
    request: &MetaRequest<'_>,
    len: usize,
    out: &mut Output,
) {
    let word = match outcome {
        Outcome::Stored if request.flags.quiet() => return,
        Outcome::Stored => reply::DONE,
        Outcome::Exists => reply::EXISTS,
        Outcome::NotFound => reply::NOT_FOUND,
        Outcome::NoRoom => return out.bytes().extend_from_slice(classic::NO_ROOM),
        _ => reply::NOT_STORED,
    };
    let bytes = out.bytes();
    bytes.extend_from_slice(word);
    // An append or prepend reports the whole item.
    let stored = found.filter(|_| outcome == Outcome::Stored);
    let (cas, len) = stored.map_or((0, len), |found| (found.meta().cas, found.value_len()));
    reply::write_flags(bytes, request, cas, len);
    end_line(out);
}

fn answer_count(
    number: u64,
    meta: &Meta,
    request: &MetaRequest<'_>,
    now: Timestamp,
    out: &mut Output,
) {
    let flags = &request.flags;
    if flags.quiet() {
        return;
    }
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(number).as_bytes();
    let with_value = flags.has(b'v');
    let bytes = out.bytes();
    if with_value {
        reply::value_start(bytes, digits.len());
    } else {
        bytes.extend_from_slice(reply::DONE);
    }
    reply::count_flags(bytes, request, &ItemView { meta, len: 0, now });
    end_line(out);
    if with_value {
        out.bytes().extend_from_slice(digits);
        end_line(out);
    }
}
