//! All operations at once, from several threads, in a store that is full.

use crate::tests::{Caller, NOW, Random, SEED, config, delete, expiring, increment, store};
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

/// Mostly short values, some as long as one that is stored inline can be, and large ones.
fn value(random: &mut Random) -> Vec<u8> {
    let len = match random.below(100) {
        0..3 => random.within(66_000..=900_000),
        3..10 => random.within(20_000..=65_535),
        _ => random.within(0..=1500),
    };
    vec![b'1'; len as usize]
}

/// Copies a value as if another node had written it.
fn merge(caller: &Caller, key: &[u8], now: Timestamp, random: &mut Random) {
    let version = Version::end_of(now.after_ms(random.below(100)));
    let value = value(random);
    let body =
        ReplicatedBody { flags: 0, cas: version.0, lease: RecacheState::default(), value: &value };
    let expiry = Expiry::after(random.below(60) as u32, now);
    let copied = ReplicatedItem { version, expiry, body: (random.below(4) > 0).then_some(body) };
    caller.store.merge(HashedKey::new(SEED, Key::new(key).unwrap()), now, &copied);
}

fn operate(caller: &Caller, random: &mut Random, now: Timestamp) {
    let key = key(random.below(KEYS));
    let hashed = HashedKey::new(SEED, Key::new(&key).unwrap());
    let apply = |op: &Op<'_>| caller.store.apply(hashed, now, op, |outcome, _| outcome);
    match random.below(1000) {
        0 if now < NOW.after_ms(OPERATIONS / 2 * MS_PER_OPERATION) => {
            caller.store.flush(now, now);
        }
        0..5 => drop(caller.store.crawl(now, 1000)),
        5..7 => {
            let mut walk = FullWalk::default();
            while caller.store.purge(&mut walk, |slot| slot % 8 > 0).more {}
        }
        7..10 => {
            let mut walk = FullWalk::default();
            while caller.store.list(&mut walk, now, |slot| slot % 8 == 1, |_, _| {}) {}
        }
        10 => caller.store.limit_memory(random.within(8..=16) << 20),
        11..100 => merge(caller, &key, now, random),
        100..200 => drop(apply(&delete())),
        200..250 => drop(apply(&increment(1))),
        250..300 => drop(apply(&store(StoreMode::Append, &value(random)))),
        300..400 => {
            let expiry = Expiry::after(random.below(60) as u32, now);
            apply(&expiring(&value(random), expiry));
        }
        400..600 => drop(apply(&store(StoreMode::Set, &value(random)))),
        _ => drop(caller.get(&key)),
    }
}

/// Counts and digests tell exactly what is there, and nothing is left once all of it is deleted.
#[test]
fn all_operations_at_once_leave_the_figures_right() {
    for round in 0..3 {
        let config = StoreConfig { item_bytes_max: 1 << 20, ..config(16 << 20) };
        let mut caller = Caller::with(&config);
        if round > 0 {
            caller.store.keep_tombstones();
        }
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                let caller = &caller;
                scope.spawn(move || {
                    let mut random = Random::new(round * THREADS + thread);
                    for operation in 0..OPERATIONS {
                        operate(caller, &mut random, NOW.after_ms(operation * MS_PER_OPERATION));
                    }
                });
            }
        });
        caller.now = NOW.after_ms(OPERATIONS * MS_PER_OPERATION);
        // From here on nothing is evicted.
        caller.store.limit_memory(64 << 20);
        // The first round may have begun in the middle.
        caller.crawl_all();
        caller.crawl_all();
        let items = caller.walk();
        assert!(items.len() > 100, "{} items", items.len());
        assert_eq!(caller.store.stats().items, items.len() as u64);
        for key in items.keys() {
            assert_eq!(caller.apply(key, &delete()), Outcome::Deleted);
        }
        let stats = caller.store.stats();
        assert_eq!((stats.items, caller.walk().len()), (0, 0));
        assert!((0..SLOTS).all(|slot| caller.store.digest(slot) == Some(0)));
    }
}
