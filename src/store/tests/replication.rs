//! Merging items that other nodes replicated.

use super::{NOW, SEED, TestCache, delete, expiring};
use crate::{FullWalk, MergeOutcome};
use ringcached_protocol::item::{
    Expiry, HashedKey, Key, Op, Outcome, RecacheState, ReplicatedBody, ReplicatedItem, Timestamp,
    VERSION_AHEAD_MS, VERSION_UNIX_MS_MAX, Version,
};
use ringcached_ring::KeyHash;
use std::collections::BTreeSet;

/// Merges a copy that was written this many milliseconds in the future.
fn merge(cache: &TestCache, key: &[u8], ahead_ms: u64) -> MergeOutcome {
    merge_with_lease(cache, key, ahead_ms, RecacheState::default())
}

fn merge_with_lease(
    cache: &TestCache,
    key: &[u8],
    ahead_ms: u64,
    lease: RecacheState,
) -> MergeOutcome {
    let at = Timestamp::from_unix_ms(NOW.unix_ms() + ahead_ms);
    let version = Version::end_of(at);
    let body = ReplicatedBody { flags: 0, cas: version.0, lease, value: b"value" };
    let copied = ReplicatedItem { version, expiry: Expiry::from_word(0), body: Some(body) };
    let key = HashedKey::new(SEED, Key::new(key).unwrap());
    cache.store.merge(key, NOW, &copied)
}

#[test]
fn replicated_writes_are_accepted_despite_clock_skew() {
    const HOUR_MS: u64 = 3_600_000;
    let cache = TestCache::new(64 << 20);
    assert_eq!(merge(&cache, b"key", HOUR_MS), MergeOutcome::Stored);
    assert_eq!(merge(&cache, b"key", 0), MergeOutcome::Outdated);
    // From now on, other keys get versions by that clock too.
    for number in 0..100 {
        let key = format!("key-{number}");
        cache.set(key.as_bytes(), b"v");
        let stamped_ms = Version(cache.version(key.as_bytes()).unwrap()).unix_ms();
        // The slack covers a part of a millisecond, which clocks do not show.
        assert!(stamped_ms + VERSION_AHEAD_MS + 1 >= NOW.unix_ms() + HOUR_MS);
    }
    let last_ms = VERSION_UNIX_MS_MAX - NOW.unix_ms();
    assert_eq!(merge(&cache, b"key", last_ms + 1), MergeOutcome::InvalidVersion);
    assert_eq!(merge(&cache, b"key", last_ms), MergeOutcome::Stored);
    cache.set(b"key", b"v");
    assert!(cache.version(b"key").unwrap() < 1 << 63);
}

/// The copy that names a lease winner may overtake an earlier copy.
#[test]
fn lease_winner_is_remembered_until_the_next_write() {
    let cache = TestCache::new(64 << 20);
    let won = RecacheState { stale: true, won: true };
    let before = RecacheState { stale: true, won: false };
    let has_won = || {
        let hash = KeyHash::new(SEED, b"key");
        let key = Key::new(b"key").unwrap();
        cache.store.peek(HashedKey { key, hash }, NOW, |found| found.meta().recache.won)
    };
    merge_with_lease(&cache, b"key", 0, won);
    assert_eq!(merge_with_lease(&cache, b"key", 0, before), MergeOutcome::Stored);
    assert_eq!(has_won(), Some(true));
    assert_eq!(merge_with_lease(&cache, b"key", 1, before), MergeOutcome::Stored);
    assert_eq!(has_won(), Some(false));
}

/// Whatever the order of arrival, every node keeps the same write.
#[test]
fn writes_with_equal_versions_converge() {
    let values: [&[u8]; 3] = [b"aa", b"b", b"ba"];
    for first in values {
        for second in values {
            let cache = TestCache::new(64 << 20);
            for (value, expiry) in [(first, 0), (second, 0)] {
                let version = Version::end_of(NOW);
                let lease = RecacheState::default();
                let body = ReplicatedBody { flags: 0, cas: version.0, lease, value };
                let copied =
                    ReplicatedItem { version, expiry: Expiry::from_word(expiry), body: Some(body) };
                let hash = KeyHash::new(SEED, b"key");
                cache.store.merge(HashedKey { hash, key: Key::new(b"key").unwrap() }, NOW, &copied);
            }
            assert_eq!(cache.get(b"key").unwrap(), first.max(second));
            assert_eq!(cache.store.stats().items, 1);
        }
    }
}

/// Another node extended the expiry, while the item expired here unnoticed.
#[test]
fn a_later_expiry_revives_a_locally_expired_item() {
    let cache = TestCache::new(64 << 20);
    let hash = KeyHash::new(SEED, b"key");
    let key = Key::new(b"key").unwrap();
    let merge = |seconds, at| {
        let version = Version::end_of(NOW);
        let lease = RecacheState::default();
        let body = ReplicatedBody { flags: 0, cas: version.0, lease, value: b"value" };
        let copied =
            ReplicatedItem { version, expiry: Expiry::after(seconds, NOW), body: Some(body) };
        cache.store.merge(HashedKey { key, hash }, at, &copied)
    };
    assert_eq!(merge(10, NOW), MergeOutcome::Stored);
    let later = Timestamp::from_unix_ms(NOW.unix_ms() + 20_000);
    assert_eq!(merge(3600, later), MergeOutcome::Stored);
    let left = cache.store.peek(HashedKey { key, hash }, later, |found| found.meta().expiry);
    assert_eq!(left, Some(Expiry::after(3600, NOW)));
}

/// An expiry changes without a new version, so two copies may differ in it for ever. If digests
/// covered it, such copies would be compared and listed in vain.
#[test]
fn digests_ignore_expiry() {
    let hash = KeyHash::new(SEED, b"key");
    let key = Key::new(b"key").unwrap();
    let digest = |cache: &TestCache| cache.store.digest((hash.0 >> 52) as usize).unwrap();
    let copies = [Expiry::Never, Expiry::after(10, NOW), Expiry::after(3600, NOW)].map(|expiry| {
        let cache = TestCache::new(64 << 20);
        let version = Version::end_of(NOW);
        let lease = RecacheState::default();
        let body = ReplicatedBody { flags: 0, cas: version.0, lease, value: b"value" };
        let copied = ReplicatedItem { version, expiry, body: Some(body) };
        assert_eq!(cache.store.merge(HashedKey { key, hash }, NOW, &copied), MergeOutcome::Stored);
        cache
    });
    let first = digest(&copies[0]);
    assert_ne!(first, 0);
    assert!(copies.iter().all(|copy| digest(copy) == first));
    for copy in &copies {
        // Some changes fit in place, others need more room.
        for expiry in [Expiry::after(20, NOW), Expiry::after(30, NOW), Expiry::Never] {
            copy.apply(b"key", &Op::Touch(expiry));
            assert_eq!(digest(copy), first, "{expiry:?}");
        }
    }
}

/// Whatever the order of arrival, every node keeps the delete.
#[test]
fn delete_wins_over_a_write_with_the_same_version() {
    for delete_first in [false, true] {
        let cache = TestCache::new(64 << 20);
        let hash = KeyHash::new(SEED, b"key");
        let key = Key::new(b"key").unwrap();
        let version = Version::end_of(NOW);
        let expiry = Expiry::from_word(0);
        let lease = RecacheState::default();
        let body = ReplicatedBody { flags: 0, cas: version.0, lease, value: b"value" };
        let mut copies = [
            ReplicatedItem { version, expiry, body: Some(body) },
            ReplicatedItem { version, expiry, body: None },
        ];
        if delete_first {
            copies.reverse();
        }
        for copied in &copies {
            cache.store.merge(HashedKey { key, hash }, NOW, copied);
        }
        assert_eq!(cache.get(b"key"), None, "{delete_first}");
    }
}

fn tombstones(cache: &TestCache) -> Vec<Vec<u8>> {
    let mut walk = FullWalk::default();
    let mut keys = Vec::new();
    while cache.store.walk_all(&mut walk, NOW, |key, found| {
        if found.is_tombstone() {
            keys.push(key.bytes().to_vec());
        }
        true
    }) {}
    keys
}

/// Another node may still have an item that was evicted here: it has to learn of the delete.
#[test]
fn deleting_an_evicted_key_leaves_a_tombstone() {
    let cache = TestCache::new(8 << 20);
    cache.store.keep_tombstones();
    assert_eq!(cache.apply(b"never", &delete()), Outcome::NotFound);
    assert_eq!(tombstones(&cache), Vec::<Vec<u8>>::new(), "no node can have this key");
    for number in 0..40_000 {
        cache.set(format!("key-{number}").as_bytes(), &[b'x'; 400]);
    }
    assert!(cache.store.stats().evicted > 10_000);
    let is_gone = |key: &String| cache.get(key.as_bytes()).is_none();
    let gone: Vec<String> =
        (0..40_000).map(|number| format!("key-{number}")).filter(is_gone).take(3).collect();
    for key in &gone {
        let hash = KeyHash::new(SEED, key.as_bytes());
        let key = Key::new(key.as_bytes()).unwrap();
        let has_tombstone =
            cache.store.apply(HashedKey { key, hash }, NOW, &delete(), |outcome, found| {
                assert_eq!(outcome, Outcome::NotFound);
                found.is_some_and(crate::StoredItem::is_tombstone)
            });
        assert!(has_tombstone);
        // One tombstone is enough.
        let again =
            cache.store.apply(HashedKey { key, hash }, NOW, &delete(), |_, found| found.is_some());
        assert!(!again);
    }
    let deleted = tombstones(&cache);
    assert!(gone.iter().all(|key| deleted.contains(&key.as_bytes().to_vec())), "{deleted:?}");
}

fn list(cache: &TestCache, now: Timestamp, is_wanted: impl Fn(u32) -> bool) -> BTreeSet<KeyHash> {
    let mut walk = FullWalk::default();
    let mut hashes = BTreeSet::new();
    while cache.store.list(&mut walk, now, &is_wanted, |hash, _| {
        hashes.insert(hash);
    }) {}
    hashes
}

/// Otherwise the item would count in the digests of some copies, and not of others, until it is
/// read.
#[test]
fn listing_a_slot_removes_its_expired_and_flushed_items() {
    let mut cache = TestCache::new(64 << 20);
    let now = NOW;
    let slot = |hash: KeyHash| (hash.0 >> 52) as u32;
    let hashes = |name: &str| -> Vec<KeyHash> {
        let keys = (0..100).map(|number| format!("{name}-{number}"));
        keys.map(|key| KeyHash::new(SEED, key.as_bytes())).collect()
    };
    for number in 0..100 {
        cache.set(format!("flushed-{number}").as_bytes(), b"value");
    }
    cache.store.flush(now, now);
    cache.now = Timestamp::from_unix_ms(now.unix_ms() + 3000);
    for number in 0..100 {
        let expires_soon = expiring(b"value", Expiry::after(10, cache.now));
        cache.apply(format!("over-{number}").as_bytes(), &expires_soon);
        cache.set(format!("stays-{number}").as_bytes(), b"value");
    }
    let later = Timestamp::from_unix_ms(cache.now.unix_ms() + 20_000);
    let is_wanted = |slot: u32| slot.is_multiple_of(2);
    let wanted = |name: &str| -> BTreeSet<KeyHash> {
        hashes(name).into_iter().filter(|&hash| is_wanted(slot(hash))).collect()
    };
    let all = cache.store.stats().items;
    assert_eq!(list(&cache, later, is_wanted), wanted("stays"));
    let gone = wanted("over").len() + wanted("flushed").len();
    assert_eq!(cache.store.stats().items, all - gone as u64);
    let live_slots: BTreeSet<u32> = hashes("stays").into_iter().map(slot).collect();
    let digest = |&slot: &u32| cache.store.digest(slot as usize).unwrap();
    let emptied = (0..1 << 12).filter(|slot| is_wanted(*slot) && !live_slots.contains(slot));
    assert!(emptied.collect::<Vec<_>>().iter().all(|slot| digest(slot) == 0));
}
