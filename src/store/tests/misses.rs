//! Why reads miss.

use crate::MissCounts;
use crate::tests::{NOW, SEED, TestCache, delete, expiring, store};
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

fn set_all(cache: &TestCache, op: &Op<'_>) {
    assert!((0..KEYS).all(|number| cache.apply(&key(number), op) == Outcome::Stored));
}

/// Reads every key, and returns the misses that this adds: absent, expired, evicted, flushed and
/// lost.
fn misses(cache: &TestCache, read: impl Fn(&[u8])) -> [u64; 5] {
    let counts = || {
        let MissCounts { absent, expired, evicted, flushed, lost } = cache.store.stats().misses;
        [absent, expired, evicted, flushed, lost]
    };
    let before = counts();
    (0..KEYS).for_each(|number| read(&key(number)));
    let after = counts();
    std::array::from_fn(|reason| after[reason] - before[reason])
}

fn misses_from_get(cache: &TestCache) -> [u64; 5] {
    misses(cache, |key| {
        cache.get(key);
    })
}

/// Checks that nearly all keys missed for one reason.
fn assert_miss_reason(misses: [u64; 5], reason: usize) {
    let total: u64 = misses.iter().sum();
    assert!(misses[reason].abs_diff(KEYS) < KEYS / 10, "{misses:?}");
    assert!(total - misses[reason] <= KEYS / 200, "{misses:?}");
}

#[test]
fn small_numbers_of_misses_are_counted_exactly() {
    let mut cache = TestCache::new(64 << 20);
    for number in 0..20 {
        let expires = expiring(b"v", Expiry::after(10, NOW));
        assert_eq!(cache.apply(&key(number), &expires), Outcome::Stored);
    }
    cache.now = later(11);
    cache.crawl_all();
    (0..50).for_each(|number| _ = cache.get(&key(number)));
    let expected = MissCounts { absent: 30, expired: 20, ..MissCounts::default() };
    assert_eq!(cache.store.stats().misses, expected);
}

#[test]
fn hits_and_writes_are_not_counted_as_misses() {
    let cache = TestCache::new(64 << 20);
    set_all(&cache, &store(StoreMode::Set, b"v"));
    assert_eq!(misses_from_get(&cache), [0; 5]);
    let add = store(StoreMode::Add, b"v");
    assert_eq!(
        misses(&cache, |key| assert_eq!(cache.apply(key, &add), Outcome::NotStored)),
        [0; 5]
    );
    assert_eq!(
        misses(&cache, |key| assert_eq!(cache.apply(key, &delete()), Outcome::Deleted)),
        [0; 5]
    );
    assert_eq!(
        misses(&cache, |key| assert_eq!(cache.apply(key, &delete()), Outcome::NotFound)),
        [0; 5]
    );
}

#[test]
fn misses_are_counted_by_both_get_and_apply() {
    let cache = TestCache::new(64 << 20);
    assert_miss_reason(misses_from_get(&cache), 0);
    let get = Op::Get(Get::default());
    assert_miss_reason(
        misses(&cache, |key| assert_eq!(cache.apply(key, &get), Outcome::NotFound)),
        0,
    );
}

#[test]
fn expired_items_count_as_expired_even_after_removal() {
    for crawls in [false, true] {
        let mut cache = TestCache::new(64 << 20);
        set_all(&cache, &expiring(b"v", Expiry::after(10, NOW)));
        cache.now = later(11);
        if crawls {
            cache.crawl_all();
            assert_eq!(cache.store.stats().items, 0);
        }
        assert_miss_reason(misses_from_get(&cache), 1);
        assert_miss_reason(misses_from_get(&cache), 1);
    }
}

#[test]
fn flushed_items_count_as_flushed_even_after_removal() {
    for crawls in [false, true] {
        let cache = TestCache::new(64 << 20);
        set_all(&cache, &store(StoreMode::Set, b"v"));
        cache.store.flushes().flush(NOW, NOW);
        if crawls {
            cache.crawl_all();
        }
        assert_miss_reason(misses_from_get(&cache), 3);
    }
}

#[test]
fn evicted_keys_are_distinguished_from_absent_keys() {
    let cache = TestCache::new(8 << 20);
    set_all(&cache, &store(StoreMode::Set, &[b'v'; 400]));
    let evicted = cache.store.stats().evicted;
    assert!(evicted > KEYS / 4, "{evicted}");
    let [absent, expired, counted, flushed, lost] = misses_from_get(&cache);
    assert!(counted.abs_diff(evicted) < evicted / 5, "{counted} of {evicted}");
    assert_eq!([expired, flushed, lost], [0; 3]);
    assert!(absent < evicted / 5, "only the oldest are forgotten: {absent} of {evicted}");
}

/// Misses after a delete are intended, whatever happened to the key before.
#[test]
fn deleted_keys_are_absent() {
    let mut cache = TestCache::new(64 << 20);
    set_all(&cache, &expiring(b"v", Expiry::after(10, NOW)));
    cache.now = later(11);
    assert_miss_reason(misses_from_get(&cache), 1);
    set_all(&cache, &store(StoreMode::Set, b"v"));
    (0..KEYS).for_each(|number| assert_eq!(cache.apply(&key(number), &delete()), Outcome::Deleted));
    assert_miss_reason(misses_from_get(&cache), 0);
}

#[test]
fn misses_in_lost_slots_count_as_lost_for_ten_minutes() {
    let mut cache = TestCache::new(64 << 20);
    let slot = |key: &[u8]| (KeyHash::new(SEED, key).0 >> 52) as u32;
    cache.store.replica().mark_slots_lost((0..2048).chain([u32::MAX]), NOW);
    cache.now = later(599);
    let read_half = |is_lost: bool| {
        misses(&cache, |key| {
            if (slot(key) < 2048) == is_lost {
                cache.get(key);
            }
        })
    };
    let [absent, .., lost] = read_half(true);
    assert!(absent == 0 && lost.abs_diff(KEYS / 2) < KEYS / 10, "{absent} {lost}");
    let [absent, .., lost] = read_half(false);
    assert!(lost == 0 && absent.abs_diff(KEYS / 2) < KEYS / 10, "{absent} {lost}");
    // A known reason takes precedence.
    set_all(&cache, &expiring(b"v", Expiry::after(0, cache.now)));
    assert_miss_reason(misses_from_get(&cache), 1);
    cache.now = later(600);
    let others = misses(&cache, |key| {
        cache.get(&[key, b"-other"].concat());
    });
    assert_miss_reason(others, 0);
}
