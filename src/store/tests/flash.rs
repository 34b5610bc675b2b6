//! A store whose values go to flash.

use super::{NOW, Random, SEED, TestCache, config, delete, is_value_of, store, value_of};
use crate::{
    CopySource, DiskPriority, FlashLoad, FlashPolicy, FlashTier, FullWalk, MergeOutcome, OnFlash,
    StoreConfig, StoreFlash, StoredItem,
};
use ringcached_flash::Flash;
use ringcached_flash::testing::MemoryDisk;
use ringcached_namespace::NamespaceList;
use ringcached_protocol::item::{
    Expiry, HashedKey, Key, Op, Outcome, RecacheState, ReplicatedBody, ReplicatedItem, StoreMode,
    StoreOp, Timestamp, Version,
};
use std::sync::Arc;
use std::task::Waker;

const MEMORY: u64 = 8 << 20;

struct Rig {
    cache: TestCache,
    disk: MemoryDisk,
}

fn hashed(key: &str) -> HashedKey<'_> {
    HashedKey::new(SEED, Key::new(key.as_bytes()).unwrap())
}

impl Rig {
    fn new(flash_bytes: u64, policy: FlashPolicy) -> Self {
        let flash = Some(FlashTier { log: Arc::new(Flash::new(flash_bytes, 4 << 20, 0)), policy });
        Self {
            cache: TestCache::with(&StoreConfig { flash, ..config(MEMORY) }),
            disk: MemoryDisk::default(),
        }
    }

    fn flash(&self) -> StoreFlash<'_> {
        self.cache.store.flash().unwrap()
    }

    fn fill(&self, prefix: &str, numbers: impl Iterator<Item = u64>, len: usize) {
        for number in numbers {
            let outcome =
                self.cache.set(format!("{prefix}{number}").as_bytes(), &value_of(number, 1, len));
            assert_eq!(outcome, Outcome::Stored);
            self.disk.serve(self.flash().log());
        }
    }

    /// Lets the disk and the cleaner work for a tick.
    fn tick(&self, now: Timestamp) {
        self.flash().tick(now);
        self.disk.serve(self.flash().log());
    }

    /// Writes a value of 4,000 bytes, and lets a tick pass after every fifty.
    fn write(&self, prefix: &str, number: u64, expiry: Expiry, now: Timestamp) {
        let value = value_of(number, 1, 4000);
        let set = Op::Store(StoreOp::new(StoreMode::Set, &value, expiry));
        self.cache.store.apply(hashed(&format!("{prefix}{number}")), now, &set, |_, _| ());
        if number.is_multiple_of(50) {
            self.tick(now);
        }
    }

    fn count(&self, prefix: &str, numbers: impl Iterator<Item = u64>) -> usize {
        numbers.filter(|number| self.is_on_flash(&format!("{prefix}{number}")).is_some()).count()
    }

    fn with_replicas(self) -> Self {
        let replica = self.cache.store.replica();
        replica.set_replica_slots((0..replica.slot_count()).map(|slot| slot % 2 == 1).collect());
        replica.set_has_other_owners(true);
        self
    }

    fn is_on_flash(&self, key: &str) -> Option<bool> {
        self.cache.store.peek(hashed(key), NOW, |item: &StoredItem<'_>| item.is_on_flash())
    }

    fn load(&self, key: &str) -> Option<FlashLoad> {
        let key = hashed(key);
        let load = self
            .cache
            .store
            .peek(key, NOW, |item| self.flash().load(key.hash, item, DiskPriority::Client, 0))??;
        self.disk.serve(self.flash().log());
        assert!(load.is_finished(Waker::noop()));
        Some(load)
    }

    /// Reads as a client's request does.
    fn get(&self, key: &str) -> Option<Vec<u8>> {
        let Some(load) = self.load(key) else { return self.cache.get(key.as_bytes()) };
        let mut value = Vec::new();
        let read = |item: &StoredItem<'_>| {
            let mut item = item.clone();
            load.fill(&mut item).unwrap().map(|()| item.append_value(&mut value))
        };
        self.cache.store.get(hashed(key), NOW, read)?.ok()?;
        self.flash().count_read(&load, NOW);
        Some(value)
    }

    fn digests(&self) -> Vec<Option<u64>> {
        let replica = self.cache.store.replica();
        (0..replica.slot_count() as usize).map(|slot| replica.digest(slot)).collect()
    }

    fn assert_within_memory(&self) {
        let stats = self.cache.store.stats();
        assert!(stats.memory < MEMORY + MEMORY / 8, "{stats:?}");
    }
}

fn with_free_space() -> Rig {
    Rig::new(256 << 20, FlashPolicy::default())
}

/// Every crawl moves all values to flash.
fn eager() -> Rig {
    Rig::new(256 << 20, FlashPolicy { item_size: 1, item_age_s: Some(0), recache_rate: 0 })
}

#[test]
fn six_times_the_memory_is_kept_and_each_byte_is_written_once() {
    for len in [600, 4000, 100_000, 1_000_000] {
        let rig = with_free_space();
        let count = 6 * MEMORY / len.max(1200) as u64;
        rig.fill("", 0..count, len);
        rig.assert_within_memory();
        let stats = rig.cache.store.stats();
        assert_eq!((stats.items, stats.evicted), (count, 0), "{len}");
        assert!(rig.flash().log().stats().written_bytes < stats.flash.bytes / 50 * 51);
        assert!(
            (0..count).all(|number| rig.get(&number.to_string()) == Some(value_of(number, 1, len)))
        );
    }
}

#[test]
fn small_values_are_evicted_from_memory() {
    let rig = with_free_space();
    rig.fill("", 0..40_000, 511);
    let stats = rig.cache.store.stats();
    assert!(stats.evicted > 0 && stats.flash.items == 0, "{stats:?}");
}

#[test]
fn the_oldest_items_are_evicted_when_the_file_is_full() {
    let rig = Rig::new(16 << 20, FlashPolicy { recache_rate: 0, ..FlashPolicy::default() });
    rig.fill("", 0..10_000, 4000);
    rig.flash().tick(NOW);
    let stats = rig.cache.store.stats();
    let hits = (0..10_000).filter(|number| rig.get(&number.to_string()).is_some()).count() as u64;
    assert_eq!((stats.items, stats.flash.evicted), (hits, 10_000 - hits));
    assert!((15 << 20..=16 << 20).contains(&stats.flash.bytes), "{stats:?}");
    let replica = rig.cache.store.replica();
    assert!(replica.forgotten().highest(replica.slot(hashed("0").hash)) > Version::ZERO);
}

#[test]
#[ignore = "full suite"]
fn keys_that_nobody_reads_do_not_push_out_hot_items() {
    const HOT: u64 = 15_000;
    let rig = with_free_space();
    rig.fill("hot-", 0..HOT, 200);
    for round in 0..30 {
        let misses: Vec<u64> =
            (0..HOT).filter(|number| rig.get(&format!("hot-{number}")).is_none()).collect();
        // As without flash, a write evicts a hot item rather than pass thousands. That only happens until they
        // have all reached the main queue.
        assert!(misses.len() as u64 <= if round < 16 { HOT / 10 } else { 0 }, "{round}");
        for number in misses {
            rig.cache.set(format!("hot-{number}").as_bytes(), &value_of(number, 1, 200));
        }
        rig.fill("", round * 5000..(round + 1) * 5000, 600);
    }
    rig.assert_within_memory();
    assert!(rig.cache.store.stats().flash.evicted > 50_000);
}

#[test]
fn no_small_value_is_evicted_while_a_large_one_can_move() {
    let rig = with_free_space();
    rig.fill("small-", 0..15_000, 200);
    rig.fill("", 0..5000, 4000);
    (0..5000).chain(0..5000).for_each(|number| _ = rig.get(&number.to_string()));
    assert_eq!(rig.cache.store.stats().evicted, 0);
}

/// A file for about 8,000 of the values that [`Rig::write`] makes. The memory holds 1,800 more.
fn tight() -> Rig {
    Rig::new(32 << 20, FlashPolicy { recache_rate: 0, ..FlashPolicy::default() })
}

#[test]
fn expired_values_do_not_push_out_live_ones() {
    let rig = tight();
    for number in 0..7000 {
        let now = NOW.after_ms(5 * number);
        rig.write("", number, Expiry::Never, now);
        rig.write("brief-", number, Expiry::after(6, now), now);
    }
    assert_eq!(rig.count("", 0..7000), 7000);
    assert_eq!(rig.cache.store.stats().flash.rewritten, 0);
}

#[test]
fn deleted_values_do_not_push_out_live_ones_and_cost_limited_wear() {
    let rig = tight();
    for number in 0..16_000 {
        rig.write("", number, Expiry::Never, NOW.after_ms(number));
        if number >= 3000 && number % 4 != 0 {
            rig.cache.apply((number - 3000).to_string().as_bytes(), &delete());
        }
    }
    let kept = (0..16_000)
        .step_by(4)
        .filter(|number| rig.get(&number.to_string()) == Some(value_of(*number, 1, 4000)));
    assert_eq!(kept.count(), 4000);
    assert!(rig.flash().log().stats().written_bytes < 16_000 * 4000 / 2 * 3);
}

#[test]
fn a_value_that_is_still_read_gets_another_round() {
    let rig = tight();
    for number in 0..20_000 {
        let now = NOW.after_ms(2 * number);
        rig.write("", number, Expiry::Never, now);
        if number % 2000 == 1999 {
            (0..100)
                .for_each(|read| _ = rig.cache.store.get(hashed(&read.to_string()), now, |_| ()));
            // Otherwise they would stay in memory.
            rig.flash().set_policy(FlashPolicy { item_age_s: Some(0), ..rig.flash().policy() });
            while !rig.cache.store.crawl(now, 10).finished {
                rig.tick(now);
            }
        }
    }
    assert_eq!([rig.count("", 0..100), rig.count("", 100..5000)], [100, 0]);
}

#[test]
fn values_that_a_touch_has_prolonged_are_not_rewritten() {
    let rig = tight();
    (0..5000).for_each(|number| rig.write("", number, Expiry::after(5, NOW), NOW));
    for number in 0..5000 {
        rig.cache.apply(number.to_string().as_bytes(), &Op::Touch(Expiry::Never));
    }
    (5000..12_000).for_each(|number| rig.write("", number, Expiry::Never, NOW.after_ms(9000)));
    let rewritten = rig.cache.store.stats().flash.rewritten;
    assert!(rewritten < 100, "{rewritten}");
}

#[test]
fn a_transfer_does_not_make_old_values_look_young() {
    let rig = tight();
    (0..6000).for_each(|number| rig.write("", number, Expiry::Never, NOW.after_ms(number)));
    for number in 0..8000 {
        transfer(&rig, &format!("old-{number}"));
        if number % 50 == 0 {
            rig.tick(NOW.after_ms(6000));
        }
    }
    assert_eq!(rig.count("", 0..6000), 6000);
}

#[test]
fn a_touch_leaves_the_value_where_it_is() {
    let rig = eager();
    rig.fill("", 0..1, 5000);
    rig.cache.crawl_all();
    let place = || {
        rig.cache
            .store
            .peek(hashed("0"), NOW, |item: &StoredItem<'_>| (item.extent(), item.meta().cas))
    };
    let before = place();
    for ttl_s in [100, 50, 200] {
        let expiry = Expiry::after(ttl_s, NOW);
        rig.cache.apply(b"0", &Op::Touch(expiry));
        assert_eq!(rig.cache.store.peek(hashed("0"), NOW, |item| item.meta().expiry), Some(expiry));
    }
    assert_eq!((place(), rig.get("0")), (before, Some(value_of(0, 1, 5000))));
}

#[test]
fn a_value_that_is_too_long_for_the_file_stays_in_memory() {
    let rig = Rig::new(1 << 20, FlashPolicy { item_age_s: Some(0), ..FlashPolicy::default() })
        .with_replicas();
    assert!(!rig.flash().log().fits(900_000));
    rig.fill("", 0..1, 900_000);
    rig.cache.crawl_all();
    assert_eq!((rig.is_on_flash("0"), rig.get("0")), (Some(false), Some(value_of(0, 1, 900_000))));
}

#[test]
fn a_touch_that_expires_an_item_on_flash_still_shows_it() {
    let rig = eager();
    rig.fill("", 0..1, 5000);
    rig.cache.crawl_all();
    let touch = Op::Touch(Expiry::after(1, Timestamp::from_unix_ms(NOW.unix_ms() - 5000)));
    let len =
        rig.cache.store.apply(hashed("0"), NOW, &touch, |_, item| item.map(StoredItem::value_len));
    assert_eq!((len, rig.is_on_flash("0")), (Some(5000), None));
}

#[test]
fn a_touch_without_its_value_only_applies_to_the_same_write() {
    let rig = eager();
    for (key, other_cas, is_kept) in [("same", 0, true), ("other", 1, false)] {
        rig.cache.set(key.as_bytes(), b"value");
        rig.cache.crawl_all();
        let meta = || rig.cache.store.peek(hashed(key), NOW, |item: &StoredItem<'_>| item.meta());
        let old = meta().unwrap();
        let body = ReplicatedBody {
            flags: 0,
            cas: old.cas + other_cas,
            age_ms: 0,
            recache: old.recache,
            value: b"",
        };
        let expiry = Expiry::after(9, NOW);
        let touched = ReplicatedItem { version: old.version.successor(), expiry, body: Some(body) };
        let source = CopySource { lacks_value: true, ..CopySource::CURRENT };
        rig.cache.store.replica().merge_from(hashed(key), NOW, &touched, source);
        assert_eq!(
            meta().map(|new| (new.version, new.expiry)),
            is_kept.then_some((touched.version, expiry))
        );
        assert_eq!(rig.get(key), is_kept.then(|| b"value".into()));
    }
}

#[test]
fn one_corrupt_read_uncovers_all_and_their_items_stay_if_another_node_has_them() {
    for (rig, stays) in [(with_free_space(), false), (with_free_space().with_replicas(), true)] {
        rig.fill("", 0..5000, 4000);
        let on_flash = rig.cache.store.stats().flash.items;
        rig.disk.flip_bits(|| Some(800));
        let key = (0..5000)
            .map(|number| number.to_string())
            .find(|key| rig.is_on_flash(key) == Some(true));
        assert_eq!(rig.get(&key.unwrap()), None);
        (0..100).for_each(|_| rig.tick(NOW));
        let lost = rig.flash().log().lost_count();
        assert!(lost > on_flash / 10 * 9, "{lost} of {on_flash}");
        assert_eq!(rig.cache.store.stats().items, if stays { 5000 } else { 5000 - lost });
    }
}

#[test]
fn a_value_that_is_read_twice_comes_back_and_stays() {
    for len in [4000, 100_000] {
        let rig = with_free_space();
        let count = 3 * MEMORY / len as u64;
        rig.fill("", 0..count, len);
        let places = [(); 2].map(|()| rig.get("0").and_then(|_| rig.is_on_flash("0")));
        assert_eq!(places, [Some(true), Some(false)]);
        rig.fill("", count..2 * count, len);
        assert_eq!(rig.is_on_flash("0"), Some(false));
        assert_eq!(rig.get("0"), Some(value_of(0, 1, len)));
    }
}

#[test]
fn an_item_is_the_same_wherever_its_value_is() {
    let rig = eager();
    rig.fill("", 0..1, 700);
    rig.fill("", 1..2, 70_000);
    let state = || {
        (
            ["0", "1"].map(|key| {
                rig.cache.store.peek(hashed(key), NOW, |item: &StoredItem<'_>| item.meta())
            }),
            rig.digests(),
        )
    };
    let before = state();
    rig.cache.crawl_all();
    assert_eq!(rig.cache.store.stats().flash.items, 2);
    assert!(state() == before);
    for key in ["0", "1"] {
        rig.flash().pin(hashed(key), NOW, rig.load(key).as_ref()).unwrap();
    }
    assert_eq!(rig.cache.store.stats().flash.bytes, 0);
    assert!(state() == before);
}

#[test]
fn a_load_is_of_no_use_once_its_item_was_written_again() {
    let rig = eager();
    rig.cache.set(b"key", b"old");
    rig.cache.crawl_all();
    let load = rig.load("key").unwrap();
    rig.cache.set(b"key", b"new");
    rig.cache.crawl_all();
    assert_eq!(
        rig.cache.store.peek(hashed("key"), NOW, |item| load.fill(&mut item.clone()).is_none()),
        Some(true)
    );
    assert_eq!(rig.flash().pin(hashed("key"), NOW, Some(&load)).err(), Some(OnFlash));
    rig.flash().evict(&load);
    assert_eq!(rig.get("key"), Some(b"new".into()));
}

#[test]
fn a_pinned_value_stays_in_memory() {
    let rig = eager();
    rig.fill("", 0..1, 4000);
    let pinned = rig.flash().pin(hashed("0"), NOW, None).unwrap();
    rig.cache.crawl_all();
    rig.fill("", 1..5000, 4000);
    assert_eq!(rig.is_on_flash("0"), Some(false));
    drop(pinned);
    rig.fill("", 5000..10_000, 4000);
    while !rig.cache.store.crawl(NOW, 10).finished {
        rig.disk.serve(rig.flash().log());
    }
    assert_eq!(rig.is_on_flash("0"), Some(true));
}

#[test]
fn a_write_that_needs_a_corrupt_value_finds_no_item() {
    let rig = with_free_space();
    rig.fill("", 0..5000, 4000);
    rig.disk.flip_bits(|| Some(800));
    let _pinned = rig.flash().pin(hashed("0"), NOW, rig.load("0").as_ref()).unwrap();
    assert_eq!(rig.cache.apply(b"0", &store(StoreMode::Append, b"x")), Outcome::NotStored);
}

#[test]
fn values_are_evicted_while_the_disk_hangs() {
    let rig = with_free_space();
    for number in 0..10_000 {
        assert_eq!(rig.cache.set(number.to_string().as_bytes(), &[0; 4000]), Outcome::Stored);
    }
    rig.assert_within_memory();
    let log = rig.flash().log().stats();
    assert!(log.queued_bytes < 5 << 20 && log.refused > 5000, "{log:?}");
    assert_eq!(rig.cache.store.stats().evicted, log.refused);
}

#[test]
fn items_that_another_node_has_stay_while_the_disk_fails() {
    let rig = with_free_space().with_replicas();
    (0..3000).for_each(|number| rig.write("", number, Expiry::Never, NOW));
    rig.disk.fail(Some(std::io::ErrorKind::Other));
    (3000..9000).for_each(|number| rig.write("", number, Expiry::Never, NOW));
    assert_eq!(rig.count("", 0..9000), 9000);
}

#[test]
fn replicas_go_first() {
    let rig = with_free_space().with_replicas();
    let replica = rig.cache.store.replica();
    rig.fill("", 0..2600, 4000);
    let on_flash =
        (0..2600).map(|number| number.to_string()).filter(|key| rig.is_on_flash(key).unwrap());
    let slots: Vec<u32> = on_flash.map(|key| replica.slot(hashed(&key).hash)).collect();
    assert!(slots.len() > 500 && slots.iter().all(|slot| slot % 2 == 1), "{}", slots.len());
}

/// Stores a very old item of 4,000 bytes, as a slot sync does.
fn transfer(rig: &Rig, key: &str) {
    let value = &[7; 4000];
    let body =
        ReplicatedBody { flags: 0, cas: 1, age_ms: 0, recache: RecacheState::default(), value };
    let item = ReplicatedItem { version: Version(1), expiry: Expiry::Never, body: Some(body) };
    let source = CopySource { is_transfer: true, ..CopySource::CURRENT };
    let outcome = rig.cache.store.replica().merge_from(hashed(key), NOW, &item, source);
    assert_eq!(outcome, MergeOutcome::Stored);
    rig.disk.serve(rig.flash().log());
}

#[test]
fn a_transfer_pushes_nothing_out_of_memory() {
    let rig = with_free_space();
    rig.fill("hot-", 0..1500, 4000);
    (0..5000).for_each(|number| transfer(&rig, &number.to_string()));
    assert!((0..1500).all(|number| rig.is_on_flash(&format!("hot-{number}")) == Some(false)));
    assert_eq!(rig.get("4000"), Some([7; 4000].into()));
}

#[test]
fn a_walk_has_the_items_in_memory_first_and_then_follows_the_file() {
    let flash = FlashTier {
        log: Arc::new(Flash::new(256 << 20, 4 << 20, 0)),
        policy: FlashPolicy::default(),
    };
    let with_stripes = StoreConfig { flash: Some(flash), threads: 2, ..config(MEMORY) };
    let rig = Rig { cache: TestCache::with(&with_stripes), disk: MemoryDisk::default() };
    rig.fill("", 0..20_000, 2000);
    let mut positions = Vec::new();
    let mut walk = FullWalk::in_file_order();
    while rig.cache.store.replica().list(&mut walk, NOW, |_, _, item| {
        positions.push(item.extent().map(|extent| extent.position));
    }) {}
    assert_eq!(positions.len(), 20_000);
    assert!(positions.is_sorted_by_key(Option::is_some));
    let steps_back = positions.windows(2).filter(|pair| pair[1] < pair[0]).count();
    assert_eq!(steps_back, 0);
}

#[test]
fn a_namespace_gets_the_share_of_flash_that_it_has_of_memory() {
    let rig = Rig::new(64 << 20, FlashPolicy::default());
    let namespaces: NamespaceList =
        "scan,prefix=scan:,max=25% kept,prefix=kept:,min=25%".parse().unwrap();
    rig.cache.store.set_namespaces(&namespaces.into());
    rig.fill("kept:", 0..300, 4000);
    rig.fill("", 0..8000, 4000);
    rig.fill("scan:", 0..30_000, 4000);
    rig.flash().tick(NOW);
    let scan = rig.cache.store.namespaces().of_key(b"scan:");
    let bytes = rig.cache.store.namespace_stats()[scan.index()].flash_bytes;
    assert!((15 << 20..17 << 20).contains(&bytes), "{bytes}");
    assert!((0..8000).all(|number| rig.is_on_flash(&number.to_string()).is_some()));
    assert!((0..300).all(|number| rig.is_on_flash(&format!("kept:{number}")) == Some(false)));
}

#[test]
fn a_namespace_that_rewrites_its_keys_does_not_overwrite_the_others() {
    let rig = Rig::new(64 << 20, FlashPolicy::default());
    let namespaces: NamespaceList = "churn,prefix=churn:,max=25%".parse().unwrap();
    rig.cache.store.set_namespaces(&namespaces.into());
    rig.fill("", 0..8000, 4000);
    for _ in 0..15 {
        rig.fill("churn:", 0..2000, 4000);
    }
    rig.flash().tick(NOW);
    assert!((0..8000).all(|number| rig.is_on_flash(&number.to_string()).is_some()));
}

#[test]
fn threads_that_race_with_the_disk_never_see_a_wrong_byte() {
    const KEYS: u64 = 1500;
    let rig = Rig::new(24 << 20, FlashPolicy::default());
    let work = |seed| {
        let mut random = Random::new(seed);
        for _ in 0..6000 {
            let number = random.below(KEYS);
            let name = number.to_string();
            let key = hashed(&name);
            let load = rig
                .cache
                .store
                .peek(key, NOW, |item| rig.flash().load(key.hash, item, DiskPriority::Client, 0))
                .flatten();
            // Only one thread may write to the disk.
            while seed == 0 && rig.disk.serve_some(rig.flash().log(), 100) {}
            while load.as_ref().is_some_and(|load| !load.is_finished(Waker::noop())) {
                rig.flash()
                    .log()
                    .perform_read(&rig.disk, &mut ringcached_flash::BlockBuffer::default());
            }
            match random.below(8) {
                0..=2 => {
                    let len = [600, 4000, 20_000, 80_000][random.below(4) as usize];
                    rig.cache.set(key.bytes(), &value_of(number, random.next(), len));
                }
                3 if seed == 0 => _ = rig.cache.apply(key.bytes(), &delete()),
                3 if seed == 1 => _ = rig.cache.apply(key.bytes(), &Op::Touch(Expiry::Never)),
                3 => _ = rig.cache.apply(key.bytes(), &Op::Touch(Expiry::after(1000, NOW))),
                4 if seed == 0 => rig.flash().tick(NOW),
                4 => load.iter().for_each(|load| rig.flash().count_read(load, NOW)),
                _ => {
                    let Ok(_pinned) = rig.flash().pin(key, NOW, load.as_ref()) else { continue };
                    rig.cache.apply(key.bytes(), &store(StoreMode::Append, b""));
                    assert!(
                        rig.cache.get(key.bytes()).is_none_or(|value| is_value_of(number, &value))
                    );
                }
            }
        }
    };
    std::thread::scope(|scope| (0..3).for_each(|seed| _ = scope.spawn(move || work(seed))));
    let stats = rig.cache.store.stats();
    assert!(stats.flash.promoted > 100, "{stats:?}");
    let on_flash = (0..KEYS).filter(|number| rig.is_on_flash(&number.to_string()) == Some(true));
    assert_eq!(on_flash.count() as u64, stats.flash.items);
}
