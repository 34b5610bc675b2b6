//! The keys with the largest values.

use crate::tests::{Caller, NOW, Random, delete, expiring, value_of};
use ringcached_protocol::item::{Expiry, Outcome};
use std::collections::BTreeMap;

fn key(number: u64) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

/// The lengths that the store reports, after a comparison with those of all its items.
fn checked(caller: &Caller, count: usize) -> Vec<u64> {
    let items = caller.walk();
    let mut lengths: Vec<u64> = items.values().map(|value| value.len() as u64).collect();
    lengths.sort_unstable_by(|one, other| other.cmp(one));
    lengths.truncate(count);
    let largest = caller.store.largest(count, caller.now);
    assert!(largest.iter().all(|(key, len)| items[key].len() as u64 == *len), "{largest:?}");
    let keys: BTreeMap<_, _> = largest.iter().cloned().collect();
    assert_eq!(keys.len(), largest.len(), "no key comes twice");
    let reported: Vec<u64> = largest.into_iter().map(|(_, len)| len).collect();
    assert_eq!(reported, lengths);
    reported
}

/// Values of all sizes come and go, and segments are compacted, evicted and used again.
#[test]
fn the_largest_are_found_whatever_happened_before() {
    let caller = Caller::new(32 << 20);
    let mut random = Random::new(5);
    for round in 0..30_000 {
        let number = random.below(5000);
        match random.below(10) {
            0 => {
                caller.apply(&key(number), &delete());
            }
            1 => {
                caller.get(&key(number));
            }
            _ => {
                let bits = random.below(18);
                let len = random.below(1 << bits) as usize;
                caller.set(&key(number), &value_of(number, round, len));
            }
        }
        if round % 3000 == 0 {
            checked(&caller, 20);
        }
    }
    assert!(caller.store.stats().evicted > 0);
    assert!(checked(&caller, 10)[0] > 1 << 16, "large values count too");
}

#[test]
fn a_value_may_grow_in_its_place() {
    let caller = Caller::new(8 << 20);
    caller.set(b"one", b"12345");
    caller.set(b"other", b"123456");
    assert_eq!(checked(&caller, 1), [6]);
    // The padded record has the same length.
    caller.set(b"one", b"12345678");
    assert_eq!(caller.store.largest(1, caller.now), [(b"one".to_vec(), 8)]);
}

#[test]
fn what_is_not_there_is_not_reported() {
    let caller = Caller::new(8 << 20);
    assert!(caller.store.largest(10, caller.now).is_empty());
    assert!((0..100).all(|number| caller.set(&key(number), &[b'v'; 1000]) == Outcome::Stored));
    caller.set(b"largest", &vec![b'v'; 100_000]);
    assert!(caller.store.largest(0, caller.now).is_empty());
    assert_eq!(caller.store.largest(1, caller.now), [(b"largest".to_vec(), 100_000)]);
    caller.apply(b"largest", &delete());
    assert_eq!(checked(&caller, 200), [1000; 100]);
    caller.store.flush(caller.now, caller.now);
    assert!(caller.store.largest(10, caller.now).is_empty());
}

/// One call searches only part of these segments. The next calls have to search the others.
#[test]
fn expired_values_hide_no_others_for_long() {
    let mut caller = Caller::new(64 << 20);
    caller.set(b"other", b"v");
    let value = [b'v'; 1000];
    let op = expiring(&value, Expiry::after(10, NOW));
    assert!((0..40_000).all(|number| caller.apply(&key(number), &op) == Outcome::Stored));
    caller.now = NOW.after_ms(11_000);
    let found = (0..10).any(|_| caller.store.largest(1, caller.now) == [(b"other".to_vec(), 1)]);
    assert!(found);
}
