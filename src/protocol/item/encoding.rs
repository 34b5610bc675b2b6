//! How requests and responses are encoded between nodes, and in [multiplexed](crate::mux) connections. It
//! is spelled out here, so that a change to their types cannot alter it by accident.

use super::{
    Count, CountKind, Delete, Expiry, Failure, Get, ItemFacts, Key, Op, Outcome, RecacheTerms,
    Response, StoreMode, StoreOp, Ttl, Wanted, WantedValue,
};
use bincode::de::BorrowDecoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Encode};
use std::num::NonZeroU32;

impl Encode for Key<'_> {
    #[inline]
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.bytes().encode(encoder)
    }
}

impl<'a, 'de: 'a, C> BorrowDecode<'de, C> for Key<'a> {
    #[inline]
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(d: &mut D) -> Result<Self, DecodeError> {
        Key::new(BorrowDecode::borrow_decode(d)?).map_err(|_| DecodeError::LimitExceeded)
    }
}

impl Encode for Op<'_> {
    #[inline]
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        WireOp::new(*self).encode(encoder)
    }
}

impl<'a, 'de: 'a, C> BorrowDecode<'de, C> for Op<'a> {
    #[inline]
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(d: &mut D) -> Result<Self, DecodeError> {
        WireOp::borrow_decode(d)?.into_op()
    }
}

impl Encode for Wanted {
    #[inline]
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { metadata, value, value_bytes_max, old_ttl, footprint } = *self;
        let value = match (value, value_bytes_max) {
            (WantedValue::No, _) => WireWantedValue::No,
            (WantedValue::Yes, None) => WireWantedValue::Yes,
            (WantedValue::Unless(cas), None) => WireWantedValue::Unless(cas),
            (WantedValue::Yes, Some(max)) => WireWantedValue::UpTo(max),
            (WantedValue::Unless(cas), Some(max)) => WireWantedValue::UpToUnless(max, cas),
        };
        (metadata, value, old_ttl, footprint).encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for Wanted {
    #[inline]
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(d: &mut D) -> Result<Self, DecodeError> {
        let (metadata, value, old_ttl, footprint) = BorrowDecode::borrow_decode(d)?;
        let (value, value_bytes_max) = match value {
            WireWantedValue::No => (WantedValue::No, None),
            WireWantedValue::Yes => (WantedValue::Yes, None),
            WireWantedValue::Unless(cas) => (WantedValue::Unless(cas), None),
            WireWantedValue::UpTo(max) => (WantedValue::Yes, Some(max)),
            WireWantedValue::UpToUnless(max, cas) => (WantedValue::Unless(cas), Some(max)),
        };
        Ok(Self { metadata, value, value_bytes_max, old_ttl, footprint })
    }
}

impl Encode for Response {
    #[inline]
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        WireOutcome::new(self.outcome).encode(encoder)?;
        self.item.map(WireItem::new).encode(encoder)?;
        self.old_ttl.map(WireTtl::new).encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for Response {
    #[inline]
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(d: &mut D) -> Result<Self, DecodeError> {
        Ok(Self {
            outcome: WireOutcome::borrow_decode(d)?.into_outcome(),
            item: Option::borrow_decode(d)?.map(WireItem::into_facts),
            old_ttl: Option::borrow_decode(d)?.map(WireTtl::into_ttl),
        })
    }
}

impl Encode for Failure {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        position(&FAILURES, *self).encode(encoder)
    }
}

impl<'de, C> BorrowDecode<'de, C> for Failure {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(d: &mut D) -> Result<Self, DecodeError> {
        variant(&FAILURES, u8::borrow_decode(d)?)
    }
}

/// Enums without fields are encoded as their position in these lists.
const STORE_MODES: [StoreMode; 6] = [
    StoreMode::Set,
    StoreMode::Add,
    StoreMode::Replace,
    StoreMode::Append,
    StoreMode::Prepend,
    StoreMode::Import,
];

const COUNT_KINDS: [CountKind; 2] = [CountKind::Increment, CountKind::Decrement];

const FAILURES: [Failure; 9] = [
    Failure::TooLarge,
    Failure::TooFewNodes,
    Failure::Stalled,
    Failure::OwnersDown,
    Failure::Unreachable,
    Failure::NoMemory,
    Failure::TimedOut,
    Failure::Unacknowledged,
    Failure::MaybeRetried,
];

const UNKNOWN: DecodeError = DecodeError::Other("unknown variant");

fn position<T: PartialEq + Copy>(all: &[T], variant: T) -> u8 {
    all.iter().position(|&other| other == variant).expect("the list has every variant") as u8
}

fn variant<T: Copy>(all: &[T], position: u8) -> Result<T, DecodeError> {
    all.get(usize::from(position)).copied().ok_or(UNKNOWN)
}

#[derive(Encode, BorrowDecode)]
enum WireWantedValue {
    No,
    Yes,
    Unless(u64),
    UpTo(NonZeroU32),
    UpToUnless(NonZeroU32, u64),
}

/// An [`Op`], with each expiry as a word.
#[derive(Encode, BorrowDecode)]
enum WireOp<'a> {
    Get {
        touch: Option<u32>,
        recache: Option<WireRecacheTerms>,
        unseen: bool,
    },
    Store {
        mode: u8,
        flags: u32,
        expiry: u32,
        compare: Option<u64>,
        cas: Option<u64>,
        invalidate: bool,
        vivify: Option<u32>,
        value: &'a [u8],
    },
    Delete {
        compare: Option<u64>,
        cas: Option<u64>,
        invalidate: bool,
        drop_value: bool,
        flags: u32,
        expiry: Option<u32>,
        is_from_remote: bool,
    },
    Count {
        kind: u8,
        delta: u64,
        compare: Option<u64>,
        cas: Option<u64>,
        vivify: Option<(u64, u32)>,
        touch: Option<u32>,
    },
    Touch(u32),
}

#[derive(Encode, BorrowDecode)]
struct WireRecacheTerms {
    vivify: Option<u32>,
    recache_s: Option<i64>,
    cas: Option<u64>,
}

impl<'a> WireOp<'a> {
    #[inline]
    fn new(op: Op<'a>) -> Self {
        let word = |expiry: Option<Expiry>| expiry.map(Expiry::to_word);
        match op {
            Op::Get(Get { touch, recache, unseen }) => {
                let recache = recache.map(|RecacheTerms { vivify, recache_s, cas }| {
                    WireRecacheTerms { vivify: word(vivify), recache_s, cas }
                });
                Self::Get { touch: word(touch), recache, unseen }
            }
            Op::Store(StoreOp { mode, flags, expiry, value, compare, cas, invalidate, vivify }) => {
                let mode = position(&STORE_MODES, mode);
                let expiry = expiry.to_word();
                let vivify = word(vivify);
                Self::Store { mode, flags, expiry, compare, cas, invalidate, vivify, value }
            }
            Op::Delete(delete) => Self::Delete {
                compare: delete.compare,
                cas: delete.cas,
                invalidate: delete.invalidate,
                drop_value: delete.drop_value,
                flags: delete.flags,
                expiry: word(delete.expiry),
                is_from_remote: delete.is_from_remote,
            },
            Op::Arithmetic(Count { kind, delta, compare, cas, vivify, touch }) => {
                let kind = position(&COUNT_KINDS, kind);
                let vivify = vivify.map(|(number, expiry)| (number, expiry.to_word()));
                Self::Count { kind, delta, compare, cas, vivify, touch: word(touch) }
            }
            Op::Touch(expiry) => Self::Touch(expiry.to_word()),
        }
    }

    #[inline]
    fn into_op(self) -> Result<Op<'a>, DecodeError> {
        let time = |word: Option<u32>| word.map(Expiry::from_word);
        Ok(match self {
            Self::Get { touch, recache, unseen } => {
                let recache = recache.map(|WireRecacheTerms { vivify, recache_s, cas }| {
                    RecacheTerms { vivify: time(vivify), recache_s, cas }
                });
                Op::Get(Get { touch: time(touch), recache, unseen })
            }
            Self::Store { mode, flags, expiry, compare, cas, invalidate, vivify, value } => {
                let mode = variant(&STORE_MODES, mode)?;
                let expiry = Expiry::from_word(expiry);
                let vivify = time(vivify);
                Op::Store(StoreOp { mode, flags, expiry, value, compare, cas, invalidate, vivify })
            }
            Self::Delete {
                compare,
                cas,
                invalidate,
                drop_value,
                flags,
                expiry,
                is_from_remote,
            } => {
                let expiry = time(expiry);
                Op::Delete(Delete {
                    compare,
                    cas,
                    invalidate,
                    drop_value,
                    flags,
                    expiry,
                    is_from_remote,
                })
            }
            Self::Count { kind, delta, compare, cas, vivify, touch } => {
                let kind = variant(&COUNT_KINDS, kind)?;
                let vivify = vivify.map(|(number, word)| (number, Expiry::from_word(word)));
                Op::Arithmetic(Count { kind, delta, compare, cas, vivify, touch: time(touch) })
            }
            Self::Touch(word) => Op::Touch(Expiry::from_word(word)),
        })
    }
}

#[derive(Encode, BorrowDecode)]
enum WireOutcome {
    Found { won: bool, lost: bool },
    NotFound,
    Stored,
    NotStored,
    Exists,
    Deleted,
    Counted { number: u64, created: bool },
    NotNumeric,
    TooLarge,
    NoRoom,
}

impl WireOutcome {
    #[inline]
    fn new(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Found { won, lost } => Self::Found { won, lost },
            Outcome::NotFound => Self::NotFound,
            Outcome::Stored => Self::Stored,
            Outcome::NotStored => Self::NotStored,
            Outcome::Exists => Self::Exists,
            Outcome::Deleted => Self::Deleted,
            Outcome::Counted { number, created } => Self::Counted { number, created },
            Outcome::NotNumeric => Self::NotNumeric,
            Outcome::TooLarge => Self::TooLarge,
            Outcome::NoRoom => Self::NoRoom,
        }
    }

    #[inline]
    fn into_outcome(self) -> Outcome {
        match self {
            Self::Found { won, lost } => Outcome::Found { won, lost },
            Self::NotFound => Outcome::NotFound,
            Self::Stored => Outcome::Stored,
            Self::NotStored => Outcome::NotStored,
            Self::Exists => Outcome::Exists,
            Self::Deleted => Outcome::Deleted,
            Self::Counted { number, created } => Outcome::Counted { number, created },
            Self::NotNumeric => Outcome::NotNumeric,
            Self::TooLarge => Outcome::TooLarge,
            Self::NoRoom => Outcome::NoRoom,
        }
    }
}

#[derive(Encode, BorrowDecode)]
struct WireItem {
    flags: u32,
    cas: u64,
    ttl: WireTtl,
    idle_s: u32,
    was_fetched: bool,
    is_stale: bool,
    value_len: u32,
    footprint: u32,
}

impl WireItem {
    #[inline]
    fn new(item: ItemFacts) -> Self {
        let ItemFacts { flags, cas, ttl, idle_s, was_fetched, is_stale, .. } = item;
        let ttl = WireTtl::new(ttl);
        let value_len = item.value_len as u32;
        let footprint = item.footprint as u32;
        Self { flags, cas, ttl, idle_s, was_fetched, is_stale, value_len, footprint }
    }

    #[inline]
    fn into_facts(self) -> ItemFacts {
        let Self { flags, cas, idle_s, was_fetched, is_stale, .. } = self;
        let ttl = self.ttl.into_ttl();
        let value_len = self.value_len as usize;
        let footprint = self.footprint as usize;
        ItemFacts { flags, cas, ttl, idle_s, was_fetched, is_stale, value_len, footprint }
    }
}

#[derive(Clone, Copy, Encode, BorrowDecode)]
enum WireTtl {
    Forever,
    Seconds(u32),
}

impl WireTtl {
    #[inline]
    fn new(ttl: Ttl) -> Self {
        match ttl {
            Ttl::Forever => Self::Forever,
            Ttl::Seconds(seconds) => Self::Seconds(seconds),
        }
    }

    #[inline]
    fn into_ttl(self) -> Ttl {
        match self {
            Self::Forever => Ttl::Forever,
            Self::Seconds(seconds) => Ttl::Seconds(seconds),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item::{Count, Delete, Get, Op, RecacheTerms, StoreOp};
    use std::fmt::Debug;

    #[track_caller]
    fn assert_bytes<'a, T>(value: &T, bytes: &'a [u8])
    where
        T: Encode + BorrowDecode<'a, ()> + Debug + PartialEq,
    {
        let config = bincode::config::standard();
        let mut encoded = [0; 32];
        let len = bincode::encode_into_slice(value, &mut encoded, config).unwrap();
        assert_eq!(&encoded[..len], bytes);
        let (decoded, _) = bincode::borrow_decode_from_slice::<T, _>(bytes, config).unwrap();
        assert_eq!(&decoded, value);
    }

    #[test]
    fn operations_have_fixed_bytes() {
        let at = |second| Some(Expiry::At(second));
        let recache = Some(RecacheTerms { vivify: at(11), recache_s: Some(6), cas: Some(13) });
        let get = Get { touch: at(10), recache, unseen: true };
        assert_bytes(&Op::Get(get), &[0, 1, 10, 1, 1, 11, 1, 12, 1, 13, 1]);

        let compare = Some(20);
        let cas = Some(21);
        let append = StoreOp::new(StoreMode::Append, b"v", Expiry::At(10));
        let store = StoreOp { flags: 9, compare, cas, invalidate: true, vivify: at(11), ..append };
        assert_bytes(&Op::Store(store), &[1, 3, 9, 10, 1, 20, 1, 21, 1, 1, 11, 1, b'v']);

        let delete = Delete { compare, cas, flags: 9, expiry: at(10), ..Delete::default() };
        let stale = Delete { invalidate: true, ..delete };
        assert_bytes(&Op::Delete(stale), &[2, 1, 20, 1, 21, 1, 0, 9, 1, 10, 0]);
        let emptied = Delete { drop_value: true, ..delete };
        assert_bytes(&Op::Delete(emptied), &[2, 1, 20, 1, 21, 0, 1, 9, 1, 10, 0]);

        let vivify = Some((8, Expiry::At(11)));
        let count =
            Count { kind: CountKind::Decrement, delta: 7, compare, cas, vivify, touch: at(10) };
        assert_bytes(&Op::Arithmetic(count), &[3, 1, 7, 1, 20, 1, 21, 1, 8, 11, 1, 10]);
        assert_bytes(&Op::Touch(Expiry::Never), &[4, 0]);
    }

    #[test]
    fn responses_have_fixed_bytes() {
        let response = |outcome| Response { outcome, ..Response::NOT_FOUND };
        assert_bytes(&response(Outcome::Found { won: true, lost: false }), &[0, 1, 0, 0, 0]);
        assert_bytes(&response(Outcome::Counted { number: 7, created: true }), &[6, 7, 1, 0, 0]);
        for (outcome, bytes) in [
            (Outcome::NotFound, [1, 0, 0]),
            (Outcome::Stored, [2, 0, 0]),
            (Outcome::NotStored, [3, 0, 0]),
            (Outcome::Exists, [4, 0, 0]),
            (Outcome::Deleted, [5, 0, 0]),
            (Outcome::NotNumeric, [7, 0, 0]),
            (Outcome::TooLarge, [8, 0, 0]),
            (Outcome::NoRoom, [9, 0, 0]),
        ] {
            assert_bytes(&response(outcome), &bytes);
        }
        let with_ttl = |ttl| Response { old_ttl: Some(ttl), ..Response::NOT_FOUND };
        assert_bytes(&with_ttl(Ttl::Forever), &[1, 0, 1, 0]);
        assert_bytes(&with_ttl(Ttl::Seconds(7)), &[1, 0, 1, 1, 7]);
    }
}
