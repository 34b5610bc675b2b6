use super::*;
use crate::testing::{START_MS, parts_of};
use crate::wiring::ReplicationParts;
use bytes::Bytes;
use ringcached_calls::Value;
use ringcached_protocol::item::{ItemFacts, Key, Ttl, Version};
use ringcached_wire::MirrorTerms;
use std::sync::atomic::AtomicU64;

const PRIMARY: NodeId = NodeId(2);
const NOW: Timestamp = Timestamp::from_unix_ms(START_MS);
const ACCESS: CopyAccess = CopyAccess { primary: PRIMARY, has_read_lease: true, now: NOW };
const TERM_MS: u32 = 5000;

struct Scene(Arc<ReplicationParts>);

impl Scene {
    fn new() -> Self {
        Self(parts_of(&[NodeId(1), PRIMARY], &Arc::new(AtomicU64::new(START_MS))))
    }

    fn see(&self, key: HashedKey<'_>, cas: u64) {
        self.0.mirrors.record_forwarded(key.hash, cas, 1, &self.0.store);
    }

    fn look_up(&self, key: HashedKey<'_>, access: CopyAccess) -> MirrorLookup {
        self.0.mirrors.look_up(key, access, &self.0.store)
    }

    fn is_current(&self, key: HashedKey<'_>, access: CopyAccess) -> bool {
        matches!(self.look_up(key, access), MirrorLookup::Current(_))
    }

    fn begin_fetch(&self, key: HashedKey<'_>) -> MirrorFetch {
        self.see(key, 1);
        self.see(key, 1);
        let MirrorLookup::Fetch(fetch) = self.look_up(key, ACCESS) else { panic!("no fetch") };
        fetch
    }

    fn end_fetch(&self, key: HashedKey<'_>, fetch: &MirrorFetch, value: Value<'_>) {
        let facts = ItemFacts {
            flags: 0,
            cas: 1,
            ttl: Ttl::Forever,
            idle_s: 0,
            was_fetched: true,
            is_stale: false,
            value_len: value.len(),
            footprint: 0,
        };
        let terms = MirrorTerms { version: Version::start_of(NOW).0, term_ms: TERM_MS };
        let item = FetchedItem { source: PRIMARY, facts, terms, value };
        self.0.mirrors.keep(key, fetch, &item, &self.0.store);
    }

    fn mirror(&self, key: HashedKey<'_>, value: Value<'_>) {
        self.end_fetch(key, &self.begin_fetch(key), value);
    }
}

fn key(text: &str) -> HashedKey<'_> {
    HashedKey::new(0, Key::new(text.as_bytes()).unwrap())
}

#[test]
fn a_key_is_fetched_for_a_mirror_once_two_reads_have_found_the_same_value() {
    let scene = Scene::new();
    let is_fetched = [1, 2, 3, 3].map(|cas| {
        scene.see(key("k"), cas);
        matches!(scene.look_up(key("k"), ACCESS), MirrorLookup::Fetch(_))
    });
    assert_eq!(is_fetched, [false, false, false, true]);
}

#[test]
fn a_mirror_needs_its_lease_its_term_its_primary_and_its_key() {
    let scene = Scene::new();
    scene.mirror(key("k"), Value::Small(b"v"));
    assert!(scene.is_current(key("k"), ACCESS));
    for access in [
        CopyAccess { has_read_lease: false, ..ACCESS },
        CopyAccess { now: NOW.after_ms(TERM_MS.into()), ..ACCESS },
        CopyAccess { primary: NodeId(3), ..ACCESS },
    ] {
        assert!(!scene.is_current(key("k"), access), "{access:?}");
    }
    assert!(!scene.is_current(HashedKey { hash: key("k").hash, ..key("other") }, ACCESS));
}

#[test]
fn an_invalidation_that_overtakes_the_value_still_counts() {
    let invalidations: [fn(&Mirrors); 2] =
        [|mirrors| mirrors.invalidate(key("k").hash), Mirrors::invalidate_all];
    for invalidate in invalidations {
        let scene = Scene::new();
        let fetch = scene.begin_fetch(key("k"));
        invalidate(&scene.0.mirrors);
        scene.end_fetch(key("k"), &fetch, Value::Small(b"v"));
        assert!(!scene.is_current(key("k"), ACCESS));
    }
}

#[test]
fn mirrors_keep_to_their_share_of_the_memory_limit() {
    let scene = Scene::new();
    let value = Bytes::from(vec![7; 100_000]);
    for number in 0..100 {
        scene.mirror(key(&number.to_string()), Value::Large(&value));
    }
    let permille = || 1000 * scene.0.memory.mirror_bytes() / scene.0.store.memory_limit();
    assert!((35..=40).contains(&permille()), "{}", permille());
    scene.0.memory.limit(32 << 20);
    assert!((30..=40).contains(&permille()), "{}", permille());
}

#[test]
fn a_value_that_would_not_fit_is_never_fetched_for_a_mirror() {
    let scene = Scene::new();
    for _ in 0..3 {
        scene.0.mirrors.record_forwarded(key("k").hash, 1, 3 << 20, &scene.0.store);
    }
    assert!(matches!(scene.look_up(key("k"), ACCESS), MirrorLookup::NotMirrored));
}
