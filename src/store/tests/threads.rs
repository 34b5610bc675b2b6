//! The store under many threads.

use crate::tests::{Random, TestCache, increment, is_value_of, value_of};
use ringcached_protocol::item::Outcome;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;

fn key(number: u64) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

/// Readers never see half a value or another key's value, while writers overwrite, evict and copy
/// items.
#[test]
#[ignore = "full suite"]
fn readers_never_see_torn_values() {
    let cache = TestCache::new(12 << 20);
    let stop = AtomicBool::new(false);
    let hits = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for seed in 0..2 {
            let cache = &cache;
            let stop = &stop;
            let hits = &hits;
            scope.spawn(move || {
                let mut random = Random::new(seed);
                while !stop.load(Ordering::Relaxed) {
                    let number = random.below(20_000);
                    if let Some(value) = cache.get(&key(number)) {
                        assert!(is_value_of(number, &value), "{number}");
                        hits.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        let writers: Vec<_> = (10..12)
            .map(|seed| {
                let cache = &cache;
                scope.spawn(move || {
                    let mut random = Random::new(seed);
                    for round in 0..50_000 {
                        let number = random.below(20_000);
                        let len = match random.below(100) {
                            0 => 80_000,
                            1..10 => random.within(2000..=20_000),
                            _ => random.within(8..=600),
                        };
                        cache.set(&key(number), &value_of(number, round, len as usize));
                    }
                })
            })
            .collect();
        let written: Vec<_> = writers.into_iter().map(ScopedJoinHandle::join).collect();
        // The readers must end even if a writer has failed.
        stop.store(true, Ordering::Relaxed);
        for result in written {
            result.unwrap();
        }
    });
    assert!(hits.into_inner() > 1000, "the readers read something");
    assert_eq!(cache.walk().len() as u64, cache.store.stats().items);
}

#[test]
fn every_increment_counts_once() {
    let cache = TestCache::new(8 << 20);
    (0..10).for_each(|number| assert_eq!(cache.set(&key(number), b"0"), Outcome::Stored));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for n in 0..10_000 {
                    let outcome = cache.apply(&key(n % 10), &increment(1));
                    assert!(matches!(outcome, Outcome::Counted { .. }));
                }
            });
        }
    });
    for number in 0..10 {
        assert_eq!(cache.get(&key(number)).unwrap(), b"4000");
    }
}

/// Readers never see half a value while each write overwrites the previous value in place.
#[test]
fn in_place_overwrites_never_tear_values() {
    let cache = TestCache::new(8 << 20);
    // Records grow by a word once versions run ahead of the test's clock. After a flush they do so from
    // the start.
    cache.store.flushes().flush(cache.now, cache.now).unwrap();
    std::thread::scope(|scope| {
        let writers = [0, 1].map(|seed| {
            let cache = &cache;
            scope.spawn(move || {
                let mut random = Random::new(seed);
                for round in 0..100_000 {
                    let number = random.below(4);
                    cache.set(&key(number), &value_of(number, round, 2000));
                }
            })
        });
        let mut random = Random::new(2);
        while !writers.iter().all(ScopedJoinHandle::is_finished) {
            let number = random.below(4);
            if let Some(value) = cache.get(&key(number)) {
                assert!(is_value_of(number, &value), "{number}");
            }
        }
    });
    assert_eq!(cache.walk().len(), 4);
    assert!(cache.store.stats().segments <= 1, "all overwrites were in place");
}
