//! A store whose values go to flash.

use super::{NOW, Random, SEED, TestCache, config, delete, is_value_of, store, value_of};
use crate::{
    CopySource, FlashLoad, FlashPolicy, FlashTier, FullWalk, MergeOutcome, OnFlash, StoreConfig,
    StoreFlash, StoredItem,
};
use ringcached_flash::Flash;
use ringcached_flash::testing::MemoryDisk;
use ringcached_namespace::NamespaceList;
use ringcached_protocol::item::{
    Expiry, HashedKey, Key, Op, Outcome, RecacheState, ReplicatedBody, ReplicatedItem, StoreMode,
    Version,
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
        let flash = Some(FlashTier { log: Arc::new(Flash::new(flash_bytes, 4 << 20)), policy });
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

    fn is_on_flash(&self, key: &str) -> Option<bool> {
        self.cache.store.peek(hashed(key), NOW, |item: &StoredItem<'_>| item.is_on_flash())
    }

    fn load(&self, key: &str) -> Option<FlashLoad> {
        let key = hashed(key);
        let load = self.cache.store.peek(key, NOW, |item| self.flash().load(key, item, 0))??;
        self.disk.serve(self.flash().log());
        assert!(load.is_over(Waker::noop()));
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
        (0..replica.slots() as usize).map(|slot| replica.digest(slot)).collect()
    }

    fn assert_within_memory(&self) {
        let stats = self.cache.store.stats();
        assert!(stats.memory < MEMORY + MEMORY / 8, "{stats:?}");
    }
}

fn with_room() -> Rig {
    Rig::new(256 << 20, FlashPolicy::default())
}

/// Every crawl moves all values to flash.
fn eager() -> Rig {
    Rig::new(256 << 20, FlashPolicy { item_size: 1, item_age_s: Some(0), recache_rate: 0 })
}

#[test]
fn six_times_the_memory_is_kept_and_each_byte_is_written_once() {
    for len in [600, 4000, 100_000, 1_000_000] {
        let rig = with_room();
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
    let rig = with_room();
    rig.fill("", 0..40_000, 511);
    let stats = rig.cache.store.stats();
    assert!(stats.evicted > 0 && stats.flash.items == 0, "{stats:?}");
}

#[test]
fn items_are_evicted_when_the_log_comes_round() {
    let rig = Rig::new(16 << 20, FlashPolicy { recache_rate: 0, ..FlashPolicy::default() });
    rig.fill("", 0..10_000, 4000);
    rig.flash().tick();
    let stats = rig.cache.store.stats();
    let hits = (0..10_000).filter(|number| rig.get(&number.to_string()).is_some()).count() as u64;
    assert_eq!((stats.items, stats.flash.evicted), (hits, 10_000 - hits));
    assert!((15 << 20..=16 << 20).contains(&stats.flash.bytes), "{stats:?}");
    let replica = rig.cache.store.replica();
    assert!(replica.forgotten().highest(replica.slot(hashed("0").hash)) > Version::ZERO);
}

#[test]
#[ignore = "full suite"]
fn stubs_leave_a_quarter_of_the_memory_to_values() {
    let rig = Rig::new(256 << 20, FlashPolicy { item_size: 100, ..FlashPolicy::default() });
    rig.fill("", 0..300_000, 200);
    rig.assert_within_memory();
    let stats = rig.cache.store.stats();
    let in_memory = (stats.items - stats.flash.items) * 250;
    assert!(stats.flash.items > 60_000 && in_memory > MEMORY / 8, "{stats:?}");
}

#[test]
fn a_value_that_is_read_twice_comes_back_and_stays() {
    for len in [4000, 100_000] {
        let rig = with_room();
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
    let rig = with_room();
    rig.fill("", 0..5000, 4000);
    rig.disk.flip_bits(|| Some(800));
    let _pinned = rig.flash().pin(hashed("0"), NOW, rig.load("0").as_ref()).unwrap();
    assert_eq!(rig.cache.apply(b"0", &store(StoreMode::Append, b"x")), Outcome::NotStored);
}

#[test]
fn values_are_evicted_while_the_disk_hangs() {
    let rig = with_room();
    for number in 0..10_000 {
        assert_eq!(rig.cache.set(number.to_string().as_bytes(), &[0; 4000]), Outcome::Stored);
    }
    rig.assert_within_memory();
    let log = rig.flash().log().stats();
    assert!(log.queued_bytes < 5 << 20 && log.refused > 5000, "{log:?}");
    assert_eq!(rig.cache.store.stats().evicted, log.refused);
}

#[test]
fn replicas_go_first() {
    let rig = with_room();
    let replica = rig.cache.store.replica();
    replica.set_replica_slots((0..replica.slots()).map(|slot| slot % 2 == 1).collect());
    rig.fill("", 0..2600, 4000);
    let on_flash =
        (0..2600).map(|number| number.to_string()).filter(|key| rig.is_on_flash(key).unwrap());
    let slots: Vec<u32> = on_flash.map(|key| replica.slot(hashed(&key).hash)).collect();
    assert!(slots.len() > 500 && slots.iter().all(|slot| slot % 2 == 1), "{}", slots.len());
}

#[test]
fn a_transfer_pushes_nothing_out_of_memory() {
    let rig = with_room();
    rig.fill("hot-", 0..1500, 4000);
    let value = &[7; 4000];
    let body =
        ReplicatedBody { flags: 0, cas: 1, age_ms: 0, recache: RecacheState::default(), value };
    let item = ReplicatedItem { version: Version(1), expiry: Expiry::Never, body: Some(body) };
    let source = CopySource { is_transfer: true, ..CopySource::CURRENT };
    for number in 0..5000 {
        let outcome =
            rig.cache.store.replica().merge_from(hashed(&number.to_string()), NOW, &item, source);
        assert_eq!(outcome, MergeOutcome::Stored);
        rig.disk.serve(rig.flash().log());
    }
    assert!((0..1500).all(|number| rig.is_on_flash(&format!("hot-{number}")) == Some(false)));
    assert_eq!(rig.get("4000"), Some(value.into()));
}

#[test]
fn a_walk_has_the_items_in_memory_first_and_then_follows_the_file() {
    let rig = with_room();
    rig.fill("", 0..20_000, 2000);
    let mut positions = Vec::new();
    let mut walk = FullWalk::default();
    while rig.cache.store.replica().list(&mut walk, NOW, |_, _, item| {
        positions.push(item.extent().map(|extent| extent.position));
    }) {}
    assert_eq!(positions.len(), 20_000);
    assert!(positions.is_sorted_by_key(Option::is_some));
    let steps_back = positions.windows(2).filter(|pair| pair[1] < pair[0]).count();
    assert!(steps_back < 200, "{steps_back}");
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
    rig.flash().tick();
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
    rig.flash().tick();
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
            let load =
                rig.cache.store.peek(key, NOW, |item| rig.flash().load(key, item, 0)).flatten();
            // Only one thread may write to the disk.
            while seed == 0 && rig.disk.serve_some(rig.flash().log(), 100) {}
            while load.as_ref().is_some_and(|load| !load.is_over(Waker::noop())) {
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
                3 => {
                    // An earlier expiry rewrites the item, so it needs the value.
                    let Ok(_pinned) = rig.flash().pin(key, NOW, load.as_ref()) else { continue };
                    rig.cache.apply(key.bytes(), &Op::Touch(Expiry::after(1000, NOW)));
                }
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
