//! All operations run concurrently on a full store.

use crate::tests::{NOW, Random, SEED, TestCache, config, delete, expiring, increment, store};
use crate::{FullWalk, StoreConfig};
use ringcached_protocol::item::{
    Expiry, HashedKey, Key, Op, Outcome, RecacheState, ReplicatedBody, ReplicatedItem, StoreMode,
    Timestamp, Version,
};

const KEYS: u64 = 6000;
const SLOTS: usize = 1 << 12;
const THREADS: u64 = 4;
const OPERATIONS: u64 = 20_000;
const MS_PER_OPERATION: u64 = 5;

fn key(number: u64) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

/// Mostly short values, some up to the inline limit, and a few large ones.
fn value(random: &mut Random) -> Vec<u8> {
    let len = match random.below(100) {
        0..3 => random.within(66_000..=900_000),
        3..10 => random.within(20_000..=65_535),
        _ => random.within(0..=1500),
    };
    vec![b'1'; len as usize]
}

/// Copies a value as if another node had written it.
fn merge(cache: &TestCache, key: &[u8], now: Timestamp, random: &mut Random) {
    let version = Version::end_of(now.after_ms(random.below(100)));
    let value = value(random);
    let body = ReplicatedBody {
        flags: 0,
        cas: version.0,
        age_ms: 0,
        recache: RecacheState::default(),
        value: &value,
    };
    let expiry = Expiry::after(random.below(60) as u32, now);
    let copied = ReplicatedItem { version, expiry, body: (random.below(4) > 0).then_some(body) };
    cache.store.replica().merge(HashedKey::new(SEED, Key::new(key).unwrap()), now, &copied);
}

fn random_operation(cache: &TestCache, random: &mut Random, now: Timestamp) {
    let key = key(random.below(KEYS));
    let hashed = HashedKey::new(SEED, Key::new(&key).unwrap());
    let apply = |op: &Op<'_>| cache.store.apply(hashed, now, op, |outcome, _| outcome);
    match random.below(1000) {
        0 if now < NOW.after_ms(OPERATIONS / 2 * MS_PER_OPERATION) => {
            cache.store.flushes().flush(now, now);
        }
        0..5 => drop(cache.store.crawl(now, 1000)),
        5..7 => {
            let mut walk = FullWalk::default();
            super::retire_all_but(&cache.store, |slot| slot % 8 > 0);
            while cache.store.retirement().purge(&mut walk).more {}
        }
        7..10 => {
            let mut walk = FullWalk::default();
            while cache.store.replica().list(&mut walk, now, |_, _, _| {}) {}
        }
        10 => cache.store.limit_memory(random.within(8..=16) << 20),
        11..100 => merge(cache, &key, now, random),
        100..200 => drop(apply(&delete())),
        200..250 => drop(apply(&increment(1))),
        250..300 => drop(apply(&store(StoreMode::Append, &value(random)))),
        300..400 => {
            let expiry = Expiry::after(random.below(60) as u32, now);
            apply(&expiring(&value(random), expiry));
        }
        400..600 => drop(apply(&store(StoreMode::Set, &value(random)))),
        _ => drop(cache.get(&key)),
    }
}

/// Counts and digests match the contents exactly, and are zero once all items are deleted.
#[test]
fn concurrent_operations_keep_stats_and_digests_correct() {
    for round in 0..3 {
        let config = StoreConfig { item_bytes_max: 1 << 20, ..config(16 << 20) };
        let mut cache = TestCache::with(&config);
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                let cache = &cache;
                scope.spawn(move || {
                    let mut random = Random::new(round * THREADS + thread);
                    for operation in 0..OPERATIONS {
                        random_operation(
                            cache,
                            &mut random,
                            NOW.after_ms(operation * MS_PER_OPERATION),
                        );
                    }
                });
            }
        });
        // By now no expired item is too young to be removed.
        cache.now = NOW.after_ms(OPERATIONS * MS_PER_OPERATION + 3 * crate::IN_FLIGHT_MS);
        // From here on nothing is evicted.
        cache.store.limit_memory(64 << 20);
        // The first crawl may start partway through the store.
        cache.crawl_all();
        cache.crawl_all();
        let items = cache.walk();
        assert!(items.len() > 100, "{} items", items.len());
        assert_eq!(cache.store.stats().items, items.len() as u64);
        for key in items.keys() {
            assert_eq!(cache.apply(key, &delete()), Outcome::Deleted);
        }
        let stats = cache.store.stats();
        assert_eq!((stats.items, cache.walk().len()), (0, 0));
        assert!((0..SLOTS).all(|slot| cache.store.replica().digest(slot) == Some(0)));
    }
}
