//! Tests of anti-entropy on one node. The test itself plays the other owner.

use super::*;
use crate::peers::batch::BATCH_BYTES_HIGH;
use crate::replication::key_lists::LISTINGS_MAX;
use crate::test_nodes::{START_MS, node_of};
use ringcached_protocol::item::{
    Expiry, Key, RecacheState, ReplicatedBody, ReplicatedItem, Version,
};
use ringcached_store::TOMBSTONE_S;
use ringcached_transport::peers::Link;
use ringcached_wire::Frames;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

fn at(ms: u64) -> Timestamp {
    Timestamp::from_unix_ms(START_MS + ms)
}

struct Scene {
    anti_entropy: AntiEntropy,
    link: Arc<Link>,
}

/// A message to the other node: a request for a list, by its number of slots, or the state of a
/// list.
#[derive(Debug, PartialEq, Eq)]
enum Sent {
    List(usize),
    Listed(KeyListState),
}

impl Scene {
    fn new() -> Self {
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let cluster = Arc::clone(&shared.cluster);
        let link = Arc::new(Link::detached(OTHER, 1, 1 << 20, || {}));
        cluster.linked(&link);
        let mut anti_entropy = AntiEntropy::new(Rc::new(Router::new(&shared, 0)), at(0));
        anti_entropy.next_at = at(u64::from(u32::MAX));
        Self { anti_entropy, link }
    }

    /// All slots differ of which this node is the primary, and are being listed.
    fn exchanging() -> Self {
        let mut scene = Self::new();
        scene.differ();
        scene.anti_entropy.step(true, at(0));
        assert_eq!(scene.sent(), [Sent::List(LIST_SLOTS_MAX)]);
        scene
    }

    fn differ(&mut self) {
        let router = &self.anti_entropy.router;
        let slots = (0..router.shared().store.slots())
            .filter(|slot| router.anti_entropy_peers(*slot).is_some());
        let slots = slots.take(LIST_SLOTS_MAX).collect();
        self.differ_in(slots);
    }

    fn differ_in(&mut self, slots: Vec<u32>) {
        let before = slots.iter().map(|&slot| (slot, Some(1))).collect();
        let differ = slots.into_iter().map(|slot| (slot, 1));
        self.anti_entropy.differing.record(OTHER, differ, Some(&before), at(0));
    }

    /// Stores an item here that is old enough to be compared.
    fn put(&self, key: &str, value: &[u8]) -> KeyHash {
        let body = ReplicatedBody { flags: 0, cas: 9, lease: RecacheState::default(), value };
        let version = Version((at(0).unix_ms() - 30_000) << 21);
        let copied = ReplicatedItem { version, expiry: Expiry::Never, body: Some(body) };
        self.anti_entropy.router.merge(
            self.anti_entropy.router.hashed(Key::new(key.as_bytes()).unwrap()),
            &copied,
            false,
            at(0),
        );
        KeyHash::new(ringcached_ring::Layout::default().seed, key.as_bytes())
    }

    /// A slot in which this node, its primary, has an item that the other node lacks. Both are
    /// making their lists.
    fn with_missing_item() -> (Self, u32) {
        let mut scene = Self::new();
        let keys = (0..100).map(|number| format!("key-{number}"));
        let mut slots = keys.map(|key| scene.anti_entropy.router.slot(scene.put(&key, b"value")));
        let is_mine = |slot: &u32| scene.anti_entropy.router.anti_entropy_peers(*slot).is_some();
        let slot = slots.find(is_mine).unwrap();
        scene.differ_in(vec![slot]);
        scene.anti_entropy.step(true, at(0));
        assert_eq!(scene.sent(), [Sent::List(1)]);
        (scene, slot)
    }

    fn steps(&mut self, ms: u64) {
        for _ in 0..1000 {
            self.anti_entropy.step(true, at(ms));
        }
    }

    fn answer(&mut self, state: KeyListState, ms: u64) {
        let message = AntiEntropyMessage::Listed(self.anti_entropy.number, state, KeyList::new());
        self.anti_entropy.handle_message(OTHER, message, at(ms));
        self.anti_entropy.step(true, at(ms));
    }

    fn sent(&self) -> Vec<Sent> {
        let mut frames = Frames::new(1 << 20);
        let mut messages = Vec::new();
        frames.push(&self.link.take_outgoing());
        while let Some(frame) = frames.next_frame().unwrap() {
            messages.push(match Message::decode(frame).unwrap() {
                Message::ListKeys(list) => Sent::List(list.slots.len() / 4),
                Message::ListedKeys(listed) => Sent::Listed(listed.state),
                message => panic!("{message:?}"),
            });
        }
        messages
    }
}

#[test]
fn too_large_lists_are_retried_with_fewer_slots_and_evicting_nodes_are_skipped() {
    let mut scene = Scene::exchanging();
    scene.answer(KeyListState::TooLarge, 1);
    scene.anti_entropy.step(true, at(1 + ANTI_ENTROPY_PAUSE_MS.start()));
    assert_eq!(scene.sent(), [Sent::List(LIST_SLOTS_MAX / 2)]);
    let mut scene = Scene::exchanging();
    scene.answer(KeyListState::HasEvictedLately, 1);
    scene.anti_entropy.step(true, at(1 + ANTI_ENTROPY_PAUSE_MS.end()));
    assert_eq!((scene.sent(), scene.anti_entropy.slots_at_once), (vec![], LIST_SLOTS_MAX));
    assert!(scene.anti_entropy.exchange.is_none() && scene.anti_entropy.differing.is_empty());
}

#[test]
fn a_busy_node_is_asked_again() {
    let mut scene = Scene::exchanging();
    scene.answer(KeyListState::Busy, 1);
    assert_eq!(scene.sent(), []);
    scene.anti_entropy.step(true, at(1 + LIST_BUSY_MS));
    assert_eq!(scene.sent(), [Sent::List(LIST_SLOTS_MAX)]);
    let pause_ms = scene.anti_entropy.pause_ms;
    scene.answer(KeyListState::Busy, LIST_MS - 1);
    scene.anti_entropy.step(true, at(2 * LIST_MS));
    assert!(scene.anti_entropy.exchange.is_none() && !scene.anti_entropy.differing.is_empty());
    assert_eq!(scene.anti_entropy.pause_ms, pause_ms, "the exchange was not completed");
}

#[test]
fn a_list_may_take_long_if_progress_is_reported() {
    let mut scene = Scene::exchanging();
    for number in 1..10 {
        scene.answer(KeyListState::InProgress, number * (LIST_MS - 1));
        assert!(scene.anti_entropy.exchange.is_some());
    }
    scene.anti_entropy.step(true, at(10 * LIST_MS));
    assert!(scene.anti_entropy.exchange.is_none() && scene.anti_entropy.differing.is_empty());
}

#[test]
fn too_many_list_requests_are_answered_with_busy() {
    let mut scene = Scene::new();
    assert!(scene.anti_entropy.is_idle());
    for node in 0..LISTINGS_MAX as u64 {
        scene.anti_entropy.handle_message(
            NodeId(10 + node),
            AntiEntropyMessage::List(1, vec![7]),
            at(0),
        );
        assert!(!scene.anti_entropy.is_idle());
    }
    assert_eq!(scene.sent(), []);
    scene.anti_entropy.handle_message(OTHER, AntiEntropyMessage::List(1, vec![7]), at(0));
    assert_eq!(scene.sent(), [Sent::Listed(KeyListState::Busy)]);
    scene.steps(1);
    assert!(scene.anti_entropy.is_idle());
    scene.anti_entropy.handle_message(OTHER, AntiEntropyMessage::List(2, vec![7]), at(1));
    scene.steps(1);
    assert_eq!(scene.sent(), [Sent::Listed(KeyListState::Complete)]);
}

#[test]
fn only_sent_items_count_as_repaired() {
    let scene = Scene::new();
    let value = vec![b'x'; BATCH_BYTES_HIGH / 4];
    let keys = (0..100).map(|number| format!("key-{number}"));
    let hashes: Vec<KeyHash> = keys.map(|key| scene.put(&key, &value)).collect();
    scene.anti_entropy.send_items(OTHER, &hashes, at(0));
    assert_eq!(scene.anti_entropy.router.cluster().digest_counters.repaired.count(), 4);
}

#[test]
fn repaired_slots_are_compared_again() {
    let (mut scene, slot) = Scene::with_missing_item();
    scene.answer(KeyListState::Complete, 1);
    scene.steps(1);
    let anti_entropy = &mut scene.anti_entropy;
    assert!(anti_entropy.exchange.is_none() && anti_entropy.differing.is_empty());
    assert_eq!(anti_entropy.router.cluster().digest_counters.repaired.count(), 1);
    assert_eq!(anti_entropy.pause_ms, *ANTI_ENTROPY_PAUSE_MS.start());
    let due = anti_entropy.differing.take_due(at(1 + ANTI_ENTROPY_SETTLE_MS));
    assert_eq!(due, Some((OTHER, [(slot, None)].into())));
    scene.differ_in(vec![slot]);
    assert!(!scene.anti_entropy.differing.is_empty());
}

#[test]
fn lists_without_a_repair_delay_the_next_exchange() {
    let mut scene = Scene::exchanging();
    scene.answer(KeyListState::Complete, 1);
    assert!(scene.anti_entropy.exchange.is_none());
    assert_eq!(scene.anti_entropy.pause_ms, 2 * ANTI_ENTROPY_PAUSE_MS.start());
    scene.differ();
    assert!(scene.anti_entropy.differing.is_empty());
}

#[test]
fn an_exchange_continues_while_this_node_makes_its_own_list() {
    let mut scene = Scene::new();
    for number in 0..50_000 {
        scene.put(&format!("key-{number}"), b"");
    }
    // Several lists share each step, so each advances more slowly.
    for node in 1..LISTINGS_MAX as u64 {
        scene.anti_entropy.handle_message(
            NodeId(10 + node),
            AntiEntropyMessage::List(1, vec![7]),
            at(0),
        );
    }
    scene.differ();
    scene.anti_entropy.step(true, at(0));
    for ms in [1, LIST_MS, 2 * LIST_MS - 1] {
        scene.anti_entropy.step(true, at(ms));
        let exchange = scene.anti_entropy.exchange.as_ref();
        assert!(exchange.is_some_and(|it| !it.lists.contains_key(&ME)), "{ms}");
    }
}

#[test]
fn nodes_short_of_memory_are_neither_compared_nor_listed() {
    let mut scene = Scene::new();
    let anti_entropy = &mut scene.anti_entropy;
    let differing = vec![(7, Some(3))];
    let differences = DigestDifferences { evicts: true, differing, compared: 1 };
    anti_entropy.record_comparison(OTHER, differences, None, at(0));
    assert_eq!(anti_entropy.differing.take_due(at(ANTI_ENTROPY_SETTLE_MS)), None);
    anti_entropy.handle_message(OTHER, AntiEntropyMessage::List(1, vec![7]), at(0));
    anti_entropy.begin_comparison(OTHER, vec![7], None, at(0));
    assert!(anti_entropy.running.take().is_some());
    anti_entropy.router.cluster().was_short_of_memory(true, at(0));
    anti_entropy.begin_comparison(OTHER, vec![7], None, at(0));
    assert!(anti_entropy.running.is_none());
    scene.steps(1);
    assert_eq!(
        scene.sent(),
        [Sent::Listed(KeyListState::HasEvictedLately)],
        "the list was requested before"
    );
    scene.anti_entropy.handle_message(OTHER, AntiEntropyMessage::List(2, vec![7]), at(1));
    assert_eq!(scene.sent(), [Sent::Listed(KeyListState::HasEvictedLately)]);
}

#[test]
fn a_node_short_of_memory_during_the_exchange_repairs_nothing() {
    let (mut scene, _) = Scene::with_missing_item();
    scene.anti_entropy.router.cluster().was_short_of_memory(true, at(0));
    scene.answer(KeyListState::Complete, 1);
    scene.steps(1);
    assert!(scene.anti_entropy.exchange.is_none() && scene.anti_entropy.differing.is_empty());
    assert_eq!(scene.anti_entropy.router.cluster().digest_counters.repaired.count(), 0);
}

#[test]
fn nodes_with_stale_slots_are_not_compared() {
    let mut scene = Scene::new();
    scene.anti_entropy.router.cluster().stale.mark_missed(OTHER, [7]);
    scene.anti_entropy.begin_comparison(OTHER, vec![8], None, at(0));
    assert!(scene.anti_entropy.running.is_none());
}

#[test]
fn a_round_collects_all_slots_in_small_steps() {
    let mut scene = Scene::new();
    let anti_entropy = &mut scene.anti_entropy;
    let all = anti_entropy.router.shared().store.slots();
    let mut slots = BTreeSet::new();
    for _ in 0..all / ANTI_ENTROPY_GATHER_SLOTS {
        anti_entropy.gather_slots();
        slots.extend(anti_entropy.remaining.iter().flat_map(|(_, slots)| slots.iter().copied()));
    }
    assert_eq!(anti_entropy.next_slot, 0, "the next round begins");
    let router = &anti_entropy.router;
    let own_slots = (0..all).filter(|slot| router.anti_entropy_peers(*slot).is_some());
    assert_eq!(slots, own_slots.collect());
}

/// An item is only sent to a copy without the key while it is younger than the tombstones live.
#[test]
fn missing_items_are_found_before_they_are_too_old_to_send() {
    let most_ms =
        ANTI_ENTROPY_ROUND_MS + ANTI_ENTROPY_SETTLE_MS + ANTI_ENTROPY_PAUSE_MS.end() + LIST_MS;
    assert_eq!(most_ms, 425_000);
    assert!(most_ms + 100_000 < u64::from(TOMBSTONE_S) * 1000 - 60_000);
}

#[test]
fn the_pause_grows_without_repairs_and_shrinks_with_each_round() {
    let mut scene = Scene::new();
    let anti_entropy = &mut scene.anti_entropy;
    for _ in 0..20 {
        anti_entropy.pause(false, at(0));
    }
    assert_eq!(anti_entropy.pause_ms, *ANTI_ENTROPY_PAUSE_MS.end());
    for _ in 0..anti_entropy.router.shared().store.slots() / ANTI_ENTROPY_GATHER_SLOTS {
        anti_entropy.gather_slots();
    }
    assert_eq!(anti_entropy.pause_ms, ANTI_ENTROPY_PAUSE_MS.end() / 2);
    anti_entropy.pause(true, at(0));
    assert_eq!(anti_entropy.pause_ms, *ANTI_ENTROPY_PAUSE_MS.start());
}

/// `cargo test --release -p ringcached-node how_long -- --ignored --nocapture`
#[test]
#[ignore = "a measurement"]
fn how_long_it_takes_to_gather_the_slots_of_a_round() {
    let mut scene = Scene::new();
    for _ in 0..5 {
        let begin = std::time::Instant::now();
        scene.anti_entropy.gather_slots();
        println!("{ANTI_ENTROPY_GATHER_SLOTS} slots: {:?}", begin.elapsed());
    }
}
