//! Walks over all items while other threads write.

use crate::FullWalk;
use crate::tests::{Random, SEED, TestCache};
use ringcached_ring::KeyHash;
use std::collections::BTreeSet;

const ITEMS: u32 = 30_000;

fn stable_key(number: u32) -> Vec<u8> {
    format!("stays-{number}").into_bytes()
}

/// Overwrites some items with changing sizes, so that their neighbours are moved.
fn churn(cache: &TestCache, random: &mut Random) {
    for _ in 0..50 {
        let number = random.below(ITEMS.into());
        let value = vec![b'c'; 200 + random.below(400) as usize];
        cache.set(format!("changes-{number}").as_bytes(), &value);
    }
}

/// Walks over a changing store. Returns how many unchanged items were missed, and how often one of
/// them appeared again.
fn walk_during_churn(number: u64, items_per_step: usize) -> (usize, usize) {
    let cache = TestCache::new(64 << 20);
    let mut random = Random::new(number);
    for number in 0..ITEMS {
        cache.set(&stable_key(number), &[b's'; 80]);
        cache.set(format!("changes-{number}").as_bytes(), &[b'c'; 300]);
    }
    let mut seen = BTreeSet::new();
    let mut twice = 0;
    let mut walk = FullWalk::default();
    let mut visited = 0;
    while cache.store.walk_all(&mut walk, cache.now, |key, _| {
        if key.bytes().starts_with(b"stays") {
            twice += usize::from(!seen.insert(key.bytes().to_vec()));
        }
        visited += 1;
        visited % items_per_step > 0
    }) {
        churn(&cache, &mut random);
    }
    assert_eq!(cache.store.stats().evicted, 0);
    let missed = (0..ITEMS).filter(|&number| !seen.contains(&stable_key(number)));
    (missed.count(), twice)
}

#[test]
#[ignore = "full suite"]
fn a_full_walk_finds_items_moved_by_compaction() {
    for seed in 0..4 {
        let (missed, twice) = walk_during_churn(seed, 40);
        assert_eq!(missed, 0, "of {ITEMS}");
        assert!(twice > 100, "only {twice} items moved, too few to prove anything");
    }
}

#[test]
fn a_full_walk_of_an_idle_store_visits_each_item_and_tombstone_once() {
    let cache = TestCache::new(64 << 20);
    for number in 0..ITEMS {
        cache.set(&stable_key(number), &[b's'; 80]);
    }
    cache.apply(&stable_key(7), &crate::tests::delete());
    let mut shown = Vec::new();
    let mut walk = FullWalk::default();
    let mut calls = 0;
    while cache.store.walk_all(&mut walk, cache.now, |key, found| {
        assert_eq!(found.is_tombstone(), key.bytes() == stable_key(7));
        shown.push(KeyHash::new(SEED, key.bytes()));
        shown.len() % 100 > 0
    }) {
        calls += 1;
    }
    assert!(calls >= ITEMS as usize / 100);
    let all = shown.len();
    shown.sort_unstable_by_key(|hash| hash.0);
    shown.dedup();
    assert_eq!((all, shown.len()), (ITEMS as usize, ITEMS as usize));
}
