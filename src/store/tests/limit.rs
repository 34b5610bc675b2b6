//! The store at its memory limit.

use crate::StoreConfig;
use crate::tests::{Caller, Random, belongs, config, store, value_of};
use ringcached_protocol::item::{HashedKey, Key, Outcome, StoreMode};

const MEMORY: u64 = 16 << 20;

/// Value sizes of successive phases: each phase has to reuse the memory of the one before.
const PHASES: [std::ops::RangeInclusive<u64>; 8] = [
    50..=150,
    800..=1200,
    100..=4000,
    10_000..=60_000,
    20..=60,
    60_000..=400_000,
    20..=60,
    50..=150,
];

fn key(number: u64) -> [u8; 16] {
    let mut key = *b"key-000000000000";
    key[4..].copy_from_slice(format!("{number:012}").as_bytes());
    key
}

#[test]
fn changing_sizes_stay_within_the_limit() {
    let caller = Caller::new(MEMORY);
    let mut random = Random::new(3);
    let mut next = 0;
    for sizes in PHASES {
        let mut written = 0;
        while written < 2 * MEMORY {
            let len = random.within(sizes.clone());
            let outcome = caller.set(&key(next), &value_of(next, 0, len as usize));
            assert_eq!(outcome, Outcome::Stored, "{sizes:?}");
            // The newest item is never evicted.
            assert!(caller.get(&key(next)).is_some());
            written += len + 16;
            next += 1;
            if next % 128 == 0 {
                // A node does this ten times a second.
                caller.store.crawl(caller.now, 100);
            }
            if next % 1024 == 0 {
                let memory = caller.store.stats().memory;
                assert!(memory <= MEMORY * 102 / 100, "{memory} in {sizes:?}");
            }
        }
        let items = caller.walk();
        assert_eq!(items.len() as u64, caller.store.stats().items);
        let mut bytes = 0;
        for (key, value) in &items {
            let number = std::str::from_utf8(&key[4..]).unwrap().parse().unwrap();
            assert!(belongs(number, value), "{number}");
            bytes += key.len() + value.len();
        }
        let part = bytes as f64 / MEMORY as f64;
        let least = if *sizes.start() <= 50 { 0.4 } else { 0.6 };
        assert!(part > least, "{part:.2} of the memory is items of {sizes:?}");
    }
}

/// Value lengths, and the percentage of memory that memcached 1.6.18 fills with such values before
/// it evicts.
const FILLED: [(usize, u64); 7] = [
    (1000, 84),
    (10_000, 89),
    (33_000, 94),
    (66_000, 94),
    (262_144, 75),
    (524_288, 99),
    (1_048_266, 99),
];

#[test]
fn memory_fills_before_anything_goes() {
    const FILLED_MEMORY: u64 = 64 << 20;
    for (len, least) in FILLED {
        let caller = Caller::new(FILLED_MEMORY);
        let value = vec![7; len];
        let mut values = 0;
        while caller.store.stats().evicted == 0 {
            assert_eq!(caller.set(&key(values), &value), Outcome::Stored);
            values += 1;
        }
        let percent = (values - 1) * len as u64 * 100 / FILLED_MEMORY;
        assert!(percent >= least, "values of {len} bytes fill {percent} %, not {least}");
    }
}

/// An item may be larger than its stripe's share of the memory.
#[test]
fn the_largest_items_fit_into_the_least_memory() {
    let caller = Caller::new(64 << 20);
    caller.store.limit_memory(caller.store.memory_min());
    let value = vec![7; 1_048_000];
    for number in 0..50 {
        assert_eq!(caller.set(&key(number), &value), Outcome::Stored);
        assert!(caller.get(&key(number)).is_some(), "the newest stays");
    }
    let memory = caller.store.stats().memory;
    assert!(memory <= caller.store.memory_min() * 102 / 100, "{memory}");
}

#[test]
fn what_is_overwritten_costs_nothing() {
    let caller = Caller::new(MEMORY);
    let mut random = Random::new(5);
    // The items take two thirds of the memory and are written ten times over.
    let keys = MEMORY * 2 / 3 / 150;
    for _ in 0..10 * keys {
        let number = random.below(keys);
        caller.set(&key(number), &value_of(number, 1, 100));
    }
    let figures = caller.store.stats();
    assert_eq!(figures.evicted, 0);
    assert!(figures.memory <= MEMORY);
    assert_eq!(figures.items as usize, caller.walk().len());
}

#[test]
fn a_small_set_stays_small() {
    let caller = Caller::new(64 << 20);
    for round in 0..2000 {
        for number in 0..1000 {
            caller.set(&key(number), &value_of(number, round, 100));
        }
    }
    let figures = caller.store.stats();
    assert_eq!(figures.items, 1000);
    assert!(figures.memory < 2 << 20, "{} bytes for 1000 small items", figures.memory);
}

#[test]
fn without_eviction_it_refuses() {
    refuses_until_items_go(&Caller::with(&StoreConfig { evicts: false, ..config(8 << 20) }));
    let of_a_cluster = Caller::with(&StoreConfig { evicts: false, ..config(8 << 20) });
    of_a_cluster.store.keep_tombstones();
    refuses_until_items_go(&of_a_cluster);
}

fn refuses_until_items_go(caller: &Caller) {
    let mut number = 0;
    while caller.set(&key(number), &value_of(number, 0, 500)) == Outcome::Stored {
        number += 1;
        assert!(number < 20_000, "it never refuses");
    }
    assert!(number > 8_000, "it refuses after {number}");
    assert_eq!(caller.set(&key(number), &value_of(number, 0, 500)), Outcome::NoRoom);
    assert!((0..number).all(|number| caller.get(&key(number)).is_some()), "nothing was lost");
    for number in 0..number {
        assert_eq!(caller.apply(&key(number), &crate::tests::delete()), Outcome::Deleted);
    }
    assert_eq!(caller.set(&key(0), &value_of(0, 0, 500)), Outcome::Stored);
}

#[test]
fn too_large_is_refused_and_the_old_stays() {
    let caller = Caller::new(MEMORY);
    caller.set(b"k", &vec![b'x'; 1_000_000]);
    assert_eq!(caller.set(b"k", &vec![b'x'; 1 << 20]), Outcome::TooLarge);
    let part = vec![b'y'; 60_000];
    let append = store(StoreMode::Append, &part);
    assert_eq!(caller.apply(b"k", &append), Outcome::TooLarge);
    assert_eq!(caller.get(b"k").unwrap().len(), 1_000_000);
}

#[test]
fn a_lower_limit_is_kept_to() {
    let caller = Caller::new(MEMORY);
    for number in 0..200_000 {
        caller.set(&key(number), &value_of(number, 0, 200));
    }
    caller.store.limit_memory(MEMORY / 2);
    for number in 200_000..400_000 {
        caller.set(&key(number), &value_of(number, 0, 200));
    }
    caller.crawl_all();
    let memory = caller.store.stats().memory;
    assert!(memory <= MEMORY / 2, "{memory}");
}

#[test]
fn what_is_read_survives_a_scan() {
    let caller = Caller::new(16 << 20);
    let hot = 10_000;
    let warm = |caller: &Caller| {
        for number in 0..hot {
            if caller.get(&key(number)).is_none() {
                caller.set(&key(number), &value_of(number, 0, 200));
            }
        }
    };
    (0..4).for_each(|_| warm(&caller));
    // Four times the memory, in keys that are not read again.
    for number in 1_000_000..1_320_000 {
        caller.set(&key(number), &value_of(number, 0, 200));
        if number % 8 == 0 {
            caller.get(&key(number % hot));
        }
    }
    let kept = (0..hot).filter(|&number| caller.get(&key(number)).is_some()).count();
    assert!(kept as u64 > hot * 9 / 10, "{kept} of {hot} survived");
}

#[test]
fn the_evicted_are_told_to_who_asks() {
    let caller = Caller::new(8 << 20);
    assert_eq!(caller.store.take_evicted(true).count(), 0);
    let mut number = 0;
    while caller.store.stats().evicted == 0 {
        caller.set(&key(number), &value_of(number, 0, 500));
        number += 1;
    }
    let evicted: Vec<_> = caller.store.take_evicted(false).collect();
    assert_eq!(evicted.len() as u64, caller.store.stats().evicted);
    assert!(evicted.iter().all(|one| caller.get(&one.key).is_none() && !one.meta.fetched));
    assert_eq!(evicted[0].expiry_s(), -1);
    (0..10_000).for_each(|other| {
        assert_eq!(caller.set(&key(number + other), &[b'x'; 500]), Outcome::Stored);
    });
    assert_eq!(caller.store.take_evicted(false).count(), 0, "nobody asked any more");
}

#[test]
fn a_peek_leaves_no_trace() {
    let caller = Caller::new(8 << 20);
    caller.set(b"k", b"v");
    let hash = ringcached_ring::KeyHash::new(crate::tests::SEED, b"k");
    let key = Key::new(b"k").unwrap();
    let fetched = |found: &crate::StoredItem<'_>| found.meta().fetched;
    let peek = || caller.store.peek(HashedKey { key, hash }, caller.now, fetched);
    assert_eq!((peek(), peek()), (Some(false), Some(false)));
    caller.get(b"k");
    assert_eq!(peek(), Some(true));
}

/// The store keeps answering while its limit is lowered: no write evicts more than four segments.
#[test]
fn a_lower_limit_stalls_no_write() {
    let caller = Caller::new(64 << 20);
    for number in 0..300_000 {
        caller.set(&key(number), &value_of(number, 0, 200));
    }
    let full = caller.store.stats();
    assert!(full.evicted > 0, "it is full");
    caller.store.limit_memory(16 << 20);
    let mut evicted = full.evicted;
    let mut most = 0;
    for number in 300_000..316_000 {
        caller.set(&key(number), &value_of(number, 0, 200));
        let now = caller.store.stats().evicted;
        most = most.max(now - evicted);
        evicted = now;
    }
    let in_a_segment = (256 << 10) / 230;
    assert!(most <= 4 * in_a_segment, "{most} items went with one write");
    assert!(evicted - full.evicted > 150_000, "{} went with all", evicted - full.evicted);
}

/// Without writes the crawler evicts, in steps as short as its caller asks for.
#[test]
fn a_lower_limit_is_kept_to_without_writes() {
    let caller = Caller::new(64 << 20);
    for number in 0..250_000 {
        caller.set(&key(number), &value_of(number, 0, 200));
    }
    (0..250_000).for_each(|number| drop(caller.get(&key(number))));
    caller.store.limit_memory(16 << 20);
    let mut evicted = caller.store.stats().evicted;
    for step in 0.. {
        assert!(step < 1000, "it never ends");
        let done = caller.store.crawl(caller.now, 2000);
        let now = caller.store.stats().evicted;
        assert!(now - evicted <= 2000 && done.looked_at <= 2000, "{} at once", now - evicted);
        evicted = now;
        if done.finished && caller.store.stats().memory <= 16 << 20 {
            break;
        }
    }
    let figures = caller.store.stats();
    assert!(figures.items > 40_000, "{} items are left", figures.items);
}

#[test]
fn a_lower_limit_lets_large_values_go() {
    let caller = Caller::new(64 << 20);
    for number in 0..100 {
        caller.set(&key(number), &value_of(number, 0, 500_000));
    }
    let full = caller.store.stats();
    caller.store.limit_memory(32 << 20);
    caller.set(&key(100), &value_of(100, 0, 500_000));
    let now = caller.store.stats();
    assert!(now.evicted - full.evicted <= 3, "{} with one", now.evicted - full.evicted);
    while !caller.store.crawl(caller.now, 2000).finished {}
    let figures = caller.store.stats();
    // A large value takes a little more than its bytes; the limit leaves room for that.
    assert!(figures.memory <= (32 << 20) * 129 / 128, "{}", figures.memory);
    assert!(figures.items > 30, "{} items are left", figures.items);
}

/// Changing sizes prevent overwriting in place. Dead items are removed before they take many times
/// the memory of live ones.
#[test]
fn a_small_set_of_changing_sizes_stays_small() {
    let caller = Caller::new(256 << 20);
    let empty = caller.store.stats();
    let mut random = Random::new(9);
    for _ in 0..300_000 {
        let number = random.below(10_000);
        let len = random.within(50..=150);
        caller.set(&key(number), &value_of(number, 0, len as usize));
    }
    let figures = caller.store.stats();
    assert_eq!(figures.items, 10_000);
    let memory = figures.memory - figures.index_bytes - (empty.memory - empty.index_bytes);
    assert!(memory < 4 << 20, "{memory} bytes for {} bytes of items", figures.bytes);
}

/// Locks are taken by `add` and given up by `delete`, a million times an hour.
#[test]
fn tombstones_evict_no_items() {
    for evicts in [true, false] {
        let caller = Caller::with(&StoreConfig { evicts, ..config(MEMORY) });
        caller.store.keep_tombstones();
        let items = 30_000;
        for number in 0..items {
            caller.set(&key(number), &value_of(number, 0, 200));
        }
        // Their tombstones would take three times the memory.
        for number in items..items + 1_000_000 {
            let outcome = caller.apply(&key(number), &store(StoreMode::Add, b"mine"));
            assert_eq!(outcome, Outcome::Stored, "{evicts}: {number}");
            caller.apply(&key(number), &crate::tests::delete());
        }
        let kept = (0..items).filter(|&number| caller.get(&key(number)).is_some()).count();
        assert_eq!(kept as u64, items, "{evicts}");
        let figures = caller.store.stats();
        assert_eq!(figures.evicted, 0);
        assert!(figures.memory <= MEMORY * 102 / 100, "{} bytes", figures.memory);
    }
}

/// Clients read at the primary, while the other owner gets nothing but writes.
#[test]
fn copies_of_items_that_are_read_elsewhere_are_kept() {
    let mut primary = Caller::new(MEMORY);
    let mut copy = Caller::new(MEMORY);
    let hot = 10_000;
    let set = |owners: [&Caller; 2], number: u64| {
        for owner in owners {
            owner.set(&key(number), &value_of(number, 0, 200));
        }
    };
    (0..hot).for_each(|number| set([&primary, &copy], number));
    for number in 1_000_000..1_320_000 {
        set([&primary, &copy], number);
        primary.get(&key(number % hot));
        if number % 1000 == 0 {
            copy.store.mark_recently_read(&primary.store.take_recent_reads(), copy.now);
            for owner in [&mut primary, &mut copy] {
                owner.now = owner.now.after_ms(100);
            }
        }
    }
    let kept = (0..hot).filter(|&number| copy.get(&key(number)).is_some()).count();
    assert!(kept as u64 > hot * 9 / 10, "{kept} of {hot} survived");
}

#[test]
fn reads_are_recorded_once_a_second_and_only_when_memory_fills() {
    let mut caller = Caller::new(MEMORY);
    caller.set(b"key", b"value");
    let reads = |caller: &Caller| {
        caller.get(b"key");
        caller.get(b"key");
        caller.store.take_recent_reads().len()
    };
    assert_eq!((reads(&caller), reads(&caller)), (0, 0), "there is room for all");
    for number in 0..40_000 {
        caller.set(&key(number), &value_of(number, 0, 200));
    }
    let _ = caller.store.take_recent_reads();
    caller.set(b"key", b"value");
    assert_eq!((reads(&caller), reads(&caller)), (1, 0));
    caller.now = caller.now.after_ms(1000);
    assert_eq!((reads(&caller), reads(&caller)), (1, 0));
}

/// A large value may need so much room that the segment with the old item is freed, and its number
/// goes to a shorter segment.
#[test]
fn a_large_value_replaces_an_item_that_is_evicted_for_it() {
    let caller = Caller::new(8 << 20);
    let mut random = Random::new(1);
    let values = vec![1; 900_000];
    let mut written = Vec::new();
    for number in 0..100_000_u64 {
        let key = number.to_le_bytes();
        let len = if random.below(20) == 0 { 52_600 } else { 1000 };
        assert_eq!(caller.set(&key, &values[..len]), Outcome::Stored);
        written.push(key);
        if len > 1000 {
            caller.get(&key);
        }
        if random.below(100) == 0 {
            written.retain(|key| caller.version(key).is_some());
            let old = written[random.below(written.len() as u64 / 4) as usize];
            assert_eq!(caller.set(&old, &values), Outcome::Stored);
        }
    }
}
