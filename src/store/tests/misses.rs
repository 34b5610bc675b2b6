//! Why reads miss.

use crate::MissCounts;
use crate::tests::{Caller, NOW, SEED, delete, expiring, store};
use ringcached_protocol::item::{Expiry, Get, Op, Outcome, StoreMode, Timestamp};
use ringcached_ring::KeyHash;

/// So many keys that the store forgets why some of them are gone.
const KEYS: u64 = 32_000;

fn key(number: u64) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

fn later(seconds: u64) -> Timestamp {
    NOW.after_ms(seconds * 1000)
}

fn set_all(caller: &Caller, op: &Op<'_>) {
    assert!((0..KEYS).all(|number| caller.apply(&key(number), op) == Outcome::Stored));
}

/// Reads every key, and returns the misses that this adds: absent, expired, evicted, flushed and
/// lost.
fn misses(caller: &Caller, read: impl Fn(&[u8])) -> [u64; 5] {
    let counts = || {
        let MissCounts { absent, expired, evicted, flushed, lost } = caller.store.stats().misses;
        [absent, expired, evicted, flushed, lost]
    };
    let before = counts();
    (0..KEYS).for_each(|number| read(&key(number)));
    let after = counts();
    std::array::from_fn(|reason| after[reason] - before[reason])
}

fn misses_of_get(caller: &Caller) -> [u64; 5] {
    misses(caller, |key| {
        caller.get(key);
    })
}

/// Checks that nearly all keys missed for one reason.
fn assert_all(misses: [u64; 5], reason: usize) {
    let total: u64 = misses.iter().sum();
    assert!(misses[reason].abs_diff(KEYS) < KEYS / 10, "{misses:?}");
    assert!(total - misses[reason] <= KEYS / 200, "{misses:?}");
}

#[test]
fn few_misses_are_counted_exactly() {
    let mut caller = Caller::new(64 << 20);
    for number in 0..20 {
        let expires = expiring(b"v", Expiry::after(10, NOW));
        assert_eq!(caller.apply(&key(number), &expires), Outcome::Stored);
    }
    caller.now = later(11);
    caller.crawl_all();
    (0..50).for_each(|number| _ = caller.get(&key(number)));
    let expected = MissCounts { absent: 30, expired: 20, ..MissCounts::default() };
    assert_eq!(caller.store.stats().misses, expected);
}

#[test]
fn a_hit_and_a_write_count_nothing() {
    let caller = Caller::new(64 << 20);
    set_all(&caller, &store(StoreMode::Set, b"v"));
    assert_eq!(misses_of_get(&caller), [0; 5]);
    let add = store(StoreMode::Add, b"v");
    assert_eq!(
        misses(&caller, |key| assert_eq!(caller.apply(key, &add), Outcome::NotStored)),
        [0; 5]
    );
    assert_eq!(
        misses(&caller, |key| assert_eq!(caller.apply(key, &delete()), Outcome::Deleted)),
        [0; 5]
    );
    assert_eq!(
        misses(&caller, |key| assert_eq!(caller.apply(key, &delete()), Outcome::NotFound)),
        [0; 5]
    );
}

#[test]
fn reads_of_both_kinds_count() {
    let caller = Caller::new(64 << 20);
    assert_all(misses_of_get(&caller), 0);
    let get = Op::Get(Get::default());
    assert_all(misses(&caller, |key| assert_eq!(caller.apply(key, &get), Outcome::NotFound)), 0);
}

#[test]
fn an_expired_item_is_one_before_and_after_its_removal() {
    for crawls in [false, true] {
        let mut caller = Caller::new(64 << 20);
        set_all(&caller, &expiring(b"v", Expiry::after(10, NOW)));
        caller.now = later(11);
        if crawls {
            caller.crawl_all();
            assert_eq!(caller.store.stats().items, 0);
        }
        assert_all(misses_of_get(&caller), 1);
        assert_all(misses_of_get(&caller), 1);
    }
}

#[test]
fn a_flushed_item_is_one_before_and_after_its_removal() {
    for crawls in [false, true] {
        let caller = Caller::new(64 << 20);
        set_all(&caller, &store(StoreMode::Set, b"v"));
        caller.store.flush(NOW, NOW);
        if crawls {
            caller.crawl_all();
        }
        assert_all(misses_of_get(&caller), 3);
    }
}

#[test]
fn evicted_items_are_told_from_keys_that_never_were() {
    let caller = Caller::new(8 << 20);
    set_all(&caller, &store(StoreMode::Set, &[b'v'; 400]));
    let evicted = caller.store.stats().evicted;
    assert!(evicted > KEYS / 4, "{evicted}");
    let [absent, expired, counted, flushed, lost] = misses_of_get(&caller);
    assert!(counted.abs_diff(evicted) < evicted / 5, "{counted} of {evicted}");
    assert_eq!([expired, flushed, lost], [0; 3]);
    assert!(absent < evicted / 5, "only the oldest are forgotten: {absent} of {evicted}");
}

/// A client that deletes a key wants the misses after it, whatever happened to the key before.
#[test]
fn deleted_keys_are_absent() {
    for tombstones in [false, true] {
        let mut caller = Caller::new(64 << 20);
        if tombstones {
            caller.store.keep_tombstones();
        }
        set_all(&caller, &expiring(b"v", Expiry::after(10, NOW)));
        caller.now = later(11);
        assert_all(misses_of_get(&caller), 1);
        set_all(&caller, &store(StoreMode::Set, b"v"));
        (0..KEYS)
            .for_each(|number| assert_eq!(caller.apply(&key(number), &delete()), Outcome::Deleted));
        assert_all(misses_of_get(&caller), 0);
    }
}

#[test]
fn misses_of_lost_slots_are_lost_for_ten_minutes() {
    let mut caller = Caller::new(64 << 20);
    let slot = |key: &[u8]| (KeyHash::new(SEED, key).0 >> 52) as u32;
    caller.store.note_lost_slots((0..2048).chain([u32::MAX]), NOW);
    caller.now = later(599);
    let get_of_half = |is_lost: bool| {
        misses(&caller, |key| {
            if (slot(key) < 2048) == is_lost {
                caller.get(key);
            }
        })
    };
    let [absent, .., lost] = get_of_half(true);
    assert!(absent == 0 && lost.abs_diff(KEYS / 2) < KEYS / 10, "{absent} {lost}");
    let [absent, .., lost] = get_of_half(false);
    assert!(lost == 0 && absent.abs_diff(KEYS / 2) < KEYS / 10, "{absent} {lost}");
    // A reason that is known counts first.
    set_all(&caller, &expiring(b"v", Expiry::after(0, caller.now)));
    assert_all(misses_of_get(&caller), 1);
    caller.now = later(600);
    let others = misses(&caller, |key| {
        caller.get(&[key, b"-other"].concat());
    });
    assert_all(others, 0);
}
