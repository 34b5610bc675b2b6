//! Merging items that other nodes replicated.

use super::{NOW, SEED, TestCache, config, delete, expiring, increment, store};
use crate::{CopySource, FullWalk, IN_FLIGHT_MS, MergeOutcome, StoreConfig};
use ringcached_protocol::item::{
    Expiry, Get, HashedKey, Key, Op, Outcome, RecacheState, ReplicatedBody, ReplicatedItem,
    StoreMode, StoreOp, Timestamp, VERSION_AHEAD_MS_MAX, VERSION_UNIX_MS_MAX, Version,
};
use ringcached_ring::KeyHash;
use std::collections::BTreeSet;

/// Merges a copy that was written this many milliseconds in the future.
fn merge(cache: &TestCache, key: &[u8], ahead_ms: u64) -> MergeOutcome {
    merge_with_recache(cache, key, ahead_ms, RecacheState::default())
}

fn merge_with_recache(
    cache: &TestCache,
    key: &[u8],
    ahead_ms: u64,
    recache: RecacheState,
) -> MergeOutcome {
    let at = Timestamp::from_unix_ms(NOW.unix_ms() + ahead_ms);
    let version = Version::end_of(at);
    let body = ReplicatedBody { flags: 0, cas: version.0, age_ms: 0, recache, value: b"value" };
    let copied = ReplicatedItem { version, expiry: Expiry::from_u32(0), body: Some(body) };
    let key = HashedKey::new(SEED, Key::new(key).unwrap());
    cache.store.replica().merge(key, NOW, &copied)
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
        assert!(stamped_ms + VERSION_AHEAD_MS_MAX + 1 >= NOW.unix_ms() + HOUR_MS);
    }
    let last_ms = VERSION_UNIX_MS_MAX - NOW.unix_ms();
    assert_eq!(merge(&cache, b"key", last_ms + 1), MergeOutcome::InvalidVersion);
    assert_eq!(merge(&cache, b"key", last_ms), MergeOutcome::Stored);
    cache.set(b"key", b"v");
    assert!(cache.version(b"key").unwrap() < 1 << 63);
}

/// The copy that names a recache winner may overtake an earlier copy.
#[test]
fn recache_winner_is_remembered_until_the_next_write() {
    let cache = TestCache::new(64 << 20);
    let won = RecacheState { stale: true, won: true };
    let before = RecacheState { stale: true, won: false };
    let has_won = || {
        let hash = KeyHash::new(SEED, b"key");
        let key = Key::new(b"key").unwrap();
        cache.store.peek(HashedKey { key, hash }, NOW, |found| found.meta().recache.won)
    };
    merge_with_recache(&cache, b"key", 0, won);
    assert_eq!(merge_with_recache(&cache, b"key", 0, before), MergeOutcome::Stored);
    assert_eq!(has_won(), Some(true));
    assert_eq!(merge_with_recache(&cache, b"key", 1, before), MergeOutcome::Stored);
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
                let recache = RecacheState::default();
                let body = ReplicatedBody { flags: 0, cas: version.0, age_ms: 0, recache, value };
                let copied =
                    ReplicatedItem { version, expiry: Expiry::from_u32(expiry), body: Some(body) };
                let hash = KeyHash::new(SEED, b"key");
                cache.store.replica().merge(
                    HashedKey { hash, key: Key::new(b"key").unwrap() },
                    NOW,
                    &copied,
                );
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
        let recache = RecacheState::default();
        let body = ReplicatedBody { flags: 0, cas: version.0, age_ms: 0, recache, value: b"value" };
        let copied =
            ReplicatedItem { version, expiry: Expiry::after(seconds, NOW), body: Some(body) };
        cache.store.replica().merge(HashedKey { key, hash }, at, &copied)
    };
    assert_eq!(merge(10, NOW), MergeOutcome::Stored);
    let later = Timestamp::from_unix_ms(NOW.unix_ms() + 20_000);
    assert_eq!(merge(3600, later), MergeOutcome::Stored);
    let left = cache.store.peek(HashedKey { key, hash }, later, |found| found.meta().expiry);
    assert_eq!(left, Some(Expiry::after(3600, NOW)));
}

#[test]
fn a_late_transfer_does_not_undo_a_touch() {
    let cache = TestCache::new(64 << 20);
    let key = HashedKey::new(SEED, Key::new(b"key").unwrap());
    let transfer = CopySource { is_transfer: true, ..CopySource::CURRENT };
    let merge = |seconds, source| {
        let version = Version::end_of(NOW);
        let recache = RecacheState::default();
        let body = ReplicatedBody { flags: 0, cas: version.0, age_ms: 0, recache, value: b"value" };
        let copied =
            ReplicatedItem { version, expiry: Expiry::after(seconds, NOW), body: Some(body) };
        cache.store.replica().merge_from(key, NOW, &copied, source);
        cache.store.peek(key, NOW, |found| found.meta().expiry.left_s(NOW)).flatten()
    };
    assert_eq!(merge(3600, CopySource::CURRENT), Some(3600));
    assert_eq!(merge(10, transfer), Some(3600));
    assert_eq!(merge(7200, transfer), Some(7200));
}

/// An expiry changes without a new version, so two copies may differ in it for ever. If digests
/// covered it, such copies would be compared and listed in vain.
#[test]
fn digests_ignore_expiry() {
    let hash = KeyHash::new(SEED, b"key");
    let key = Key::new(b"key").unwrap();
    let digest = |cache: &TestCache| cache.store.replica().digest((hash.0 >> 52) as usize).unwrap();
    let expiries = [Expiry::Never, Expiry::after(10, NOW), Expiry::after(3600, NOW)];
    let copies = expiries.map(|expiry| {
        let cache = TestCache::new(64 << 20);
        let version = Version::end_of(NOW);
        let recache = RecacheState::default();
        let body = ReplicatedBody { flags: 0, cas: version.0, age_ms: 0, recache, value: b"value" };
        let copied = ReplicatedItem { version, expiry, body: Some(body) };
        assert_eq!(
            cache.store.replica().merge(HashedKey { key, hash }, NOW, &copied),
            MergeOutcome::Stored
        );
        cache
    });
    let first = digest(&copies[0]);
    assert_ne!(first, 0);
    assert!(copies.iter().all(|copy| digest(copy) == first));
    for (copy, own) in copies.iter().zip(expiries) {
        // An earlier expiry would take a new version.
        let all = [Expiry::after(20, NOW), Expiry::after(30, NOW), Expiry::Never];
        for expiry in all.into_iter().filter(|expiry| !expiry.is_before(own)) {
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
        let expiry = Expiry::from_u32(0);
        let recache = RecacheState::default();
        let body = ReplicatedBody { flags: 0, cas: version.0, age_ms: 0, recache, value: b"value" };
        let mut copies = [
            ReplicatedItem { version, expiry, body: Some(body) },
            ReplicatedItem { version, expiry, body: None },
        ];
        if delete_first {
            copies.reverse();
        }
        for copied in &copies {
            cache.store.replica().merge(HashedKey { key, hash }, NOW, copied);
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

/// Another node may still have an item that was evicted here, and the client believes that nothing is
/// cached.
#[test]
fn every_change_that_finds_nothing_leaves_a_tombstone() {
    let cache = TestCache::new(8 << 20);
    let set = StoreOp::new(StoreMode::Set, b"v", Expiry::Never);
    let changes = [
        delete(),
        increment(1),
        store(StoreMode::Replace, b"v"),
        store(StoreMode::Append, b"v"),
        Op::Store(StoreOp { compare: Some(7), ..set }),
        Op::Touch(Expiry::Never),
        Op::Get(Get { touch: Some(Expiry::Never), ..Get::default() }),
    ];
    let key = HashedKey::new(SEED, Key::new(b"key").unwrap());
    // Each is a new one, because the one before may not have reached the other owners.
    let mut last = Version::ZERO;
    for op in changes {
        let tombstone = cache.store.apply(key, NOW, &op, |outcome, found| {
            assert!(matches!(outcome, Outcome::NotFound | Outcome::NotStored), "{op:?}");
            found.filter(|found| found.is_tombstone()).map(|found| found.meta().version)
        });
        assert!(tombstone > Some(last), "{op:?}");
        last = tombstone.unwrap();
    }
    cache.apply(b"read", &Op::Get(Get::default()));
    assert_eq!(tombstones(&cache), [b"key"]);
}

fn list(cache: &TestCache) -> BTreeSet<KeyHash> {
    let mut walk = FullWalk::default();
    let mut hashes = BTreeSet::new();
    while cache.store.replica().list(&mut walk, cache.now, |hash, _, _| {
        hashes.insert(hash);
    }) {}
    hashes
}

fn forgotten(cache: &TestCache, key: &[u8]) -> u64 {
    cache.store.replica().forgotten().highest(cache.store.replica().slot(KeyHash::new(SEED, key))).0
}

#[test]
fn each_write_is_either_listed_or_forgotten() {
    let mut cache = TestCache::new(8 << 20);
    let mut versions = Vec::new();
    for number in 0..40_000 {
        let key = format!("key-{number}").into_bytes();
        let op = match number % 4 {
            0 => delete(),
            1 => expiring(b"value", Expiry::after(1, NOW)),
            _ => store(StoreMode::Set, &[b'x'; 800]),
        };
        let hashed = HashedKey::new(SEED, Key::new(&key).unwrap());
        let version = cache.store.apply(hashed, NOW, &op, |_, found| found.unwrap().meta().version);
        versions.push((key, version.0));
    }
    cache.now = NOW.after_ms(100_000);
    let listed = list(&cache);
    assert!(cache.store.stats().evicted > 1000 && listed.len() > 1000);
    assert_eq!(cache.store.stats().items, listed.len() as u64, "the expired items are removed");
    for (key, version) in versions {
        assert!(listed.contains(&KeyHash::new(SEED, &key)) || forgotten(&cache, &key) >= version);
    }
}

/// Merges a copy with this version, whose sender knew all writes below `current_until`.
fn merge_late(cache: &TestCache, version: u64, current_until: u64) -> MergeOutcome {
    let body = ReplicatedBody {
        flags: 0,
        cas: 1,
        age_ms: 0,
        recache: RecacheState::default(),
        value: b"old",
    };
    let copied =
        ReplicatedItem { version: Version(version), expiry: Expiry::Never, body: Some(body) };
    let source = CopySource { current_until: Version(current_until), ..CopySource::CURRENT };
    cache.store.replica().merge_from(
        HashedKey::new(SEED, Key::new(b"key").unwrap()),
        cache.now,
        &copied,
        source,
    )
}

#[test]
fn a_late_copy_does_not_replace_a_write_that_has_expired() {
    let mut cache = TestCache::new(8 << 20);
    cache.apply(b"key", &expiring(b"new", Expiry::after(1, NOW)));
    let version = cache.version(b"key").unwrap();
    cache.now = NOW.after_ms(2000);
    cache.crawl_all();
    assert_eq!(cache.get(b"key"), None);
    assert_eq!(
        (forgotten(&cache, b"key"), cache.store.stats().reads_expired),
        (0, 1),
        "it is young"
    );
    assert_eq!(merge_late(&cache, version - 1, 0), MergeOutcome::Outdated);
    cache.now = NOW.after_ms(2 * IN_FLIGHT_MS + 1000);
    cache.crawl_all();
    assert_eq!((forgotten(&cache, b"key"), cache.store.stats().items), (version, 0));
    assert_eq!(merge_late(&cache, version - 1, version), MergeOutcome::Late);
    assert_eq!(merge_late(&cache, version - 1, version + 1), MergeOutcome::Stored);
}

#[test]
fn a_copy_that_finds_no_room_removes_the_older_one() {
    let cache = TestCache::with(&StoreConfig { item_bytes_max: 1024, ..config(8 << 20) });
    cache.set(b"key", b"old");
    let version = Version(cache.version(b"key").unwrap() + 1);
    let body = ReplicatedBody {
        flags: 0,
        cas: 1,
        age_ms: 0,
        recache: RecacheState::default(),
        value: &[0; 2000],
    };
    let copied = ReplicatedItem { version, expiry: Expiry::Never, body: Some(body) };
    let key = HashedKey::new(SEED, Key::new(b"key").unwrap());
    assert_eq!(cache.store.replica().merge(key, NOW, &copied), MergeOutcome::NoSpace);
    assert_eq!((cache.get(b"key"), forgotten(&cache, b"key")), (None, version.0));
}
