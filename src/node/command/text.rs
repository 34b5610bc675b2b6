//! The classic commands: `get`, `set`, `delete`, `incr`, `touch` and their kin.

use super::accounting::WrittenItem;
use super::{Executor, StoredValue, answer, end_line};
use ringcached_net::Output;
use ringcached_protocol::item::{
    Count, CountKind, Delete, Expiry, Get, HashedKey, Op, Outcome, StoreOp,
};
use ringcached_protocol::memcache::text::{Read, StoreHead, reply};
use ringcached_store::{ReadMode, StoredItem};

impl Executor<'_> {
    /// Writes the item of one key of a read. Returns whether there is one.
    #[inline]
    pub(crate) fn read_one(&self, key: HashedKey<'_>, read: &Read<'_>, out: &mut Output) -> bool {
        let touch =
            read.touch.map(|seconds| Expiry::from_client(seconds.into(), self.router.now()));
        let cas = read.with_cas && self.router.shared.settings.cas_enabled;
        let len = match touch {
            None => {
                self.router.read(key, ReadMode::Counted, |found| write_item(key, found, cas, out))
            }
            Some(_) => {
                let op = Op::Get(Get { touch, ..Get::default() });
                self.router
                    .apply(key, &op, |_, found| found.map(|found| write_item(key, found, cas, out)))
            }
        };
        self.accounting.note_read(key.bytes(), len);
        len.is_some()
    }

    /// Stores a value; `value` is none if its line end is missing.
    pub(super) fn text_store(
        &self,
        head: &StoreHead<'_>,
        key: HashedKey<'_>,
        value: Option<StoredValue<'_>>,
        out: &mut Output,
    ) {
        self.accounting.count_prefix_write(key.bytes());
        let Some(StoredValue { bytes: value, shared }) = value else {
            self.accounting.count_bad_value();
            return answer(head.noreply, reply::BAD_CHUNK, out);
        };
        let expiry = Expiry::from_client(head.exptime.into(), self.router.now());
        let store = StoreOp {
            flags: head.flags,
            compare: head.compare,
            ..StoreOp::new(head.mode, value, expiry)
        };
        let (outcome, item) = self.router.store(key, store, shared, |outcome, found| {
            (outcome, WrittenItem::by(&store, outcome, found))
        });
        self.note_write(key, &store, outcome, item);
        let text = match outcome {
            Outcome::Stored => reply::STORED,
            Outcome::Exists => reply::EXISTS,
            Outcome::NotFound => reply::NOT_FOUND,
            Outcome::NoRoom => reply::NO_ROOM,
            // An append may make an item too large: memcached reports no more than this.
            _ => reply::NOT_STORED,
        };
        answer(head.noreply, text, out);
    }

    pub(super) fn delete(&self, key: HashedKey<'_>, noreply: bool, out: &mut Output) {
        let op = Op::Delete(Delete::default());
        let outcome = self.router.apply(key, &op, |outcome, _| outcome);
        self.accounting.count_prefix_delete(key.bytes());
        self.accounting.note_delete(key.bytes(), outcome);
        let text = match outcome {
            Outcome::Deleted => reply::DELETED,
            Outcome::NoRoom => reply::NO_ROOM,
            _ => reply::NOT_FOUND,
        };
        answer(noreply, text, out);
    }

    pub(super) fn count(
        &self,
        kind: CountKind,
        key: HashedKey<'_>,
        delta: u64,
        noreply: bool,
        out: &mut Output,
    ) {
        let count = Count { kind, delta, compare: None, cas: None, vivify: None, touch: None };
        let outcome = self.router.apply(key, &Op::Arithmetic(count), |outcome, _| outcome);
        self.accounting.note_count(kind, outcome);
        match outcome {
            Outcome::Counted { .. } if noreply => {}
            Outcome::Counted { number, .. } => reply::number_line(out.bytes(), number),
            Outcome::NotNumeric => answer(noreply, reply::NOT_NUMERIC, out),
            Outcome::TooLarge | Outcome::NoRoom => answer(noreply, reply::NO_ROOM, out),
            _ => answer(noreply, reply::NOT_FOUND, out),
        }
    }

    pub(super) fn touch(&self, key: HashedKey<'_>, exptime: i32, noreply: bool, out: &mut Output) {
        let op = Op::Touch(Expiry::from_client(exptime.into(), self.router.now()));
        let outcome = self.router.apply(key, &op, |outcome, _| outcome);
        let found = matches!(outcome, Outcome::Found { .. });
        self.accounting.count_reads(u64::from(found), u64::from(!found), true);
        answer(noreply, if found { reply::TOUCHED } else { reply::NOT_FOUND }, out);
    }
}

/// Writes one item of a read, and returns the length of its value.
#[expect(clippy::inline_always, reason = "a call costs 3 % of a multiget's instructions")]
#[inline(always)]
fn write_item(
    key: HashedKey<'_>,
    item: &StoredItem<'_>,
    with_cas: bool,
    out: &mut Output,
) -> usize {
    let meta = item.meta();
    let cas = with_cas.then_some(meta.cas);
    reply::value_line(out.bytes(), key.bytes(), meta.flags, item.value_len(), cas);
    out.value(item);
    end_line(out);
    item.value_len()
}
