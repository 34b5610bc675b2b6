//! Calls on a link without a socket, with an observer that records what it is told.

use crate::{Call, CallObserver, CallOutcome, Completion, FailedCall, Holding, Peers, Rpc};
use ringcached_connections::Budget;
use ringcached_links::{CALL_MS, Link};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_sync::Locked;
use ringcached_wire::{Ack, Message, PathProbe};
use std::mem;
use std::sync::{Arc, Mutex, OnceLock, Weak};

const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
const OTHER: NodeId = NodeId(2);
const KEY: KeyHash = KeyHash(7);

#[derive(Clone, Debug, Default)]
struct Recorder {
    failures: Arc<Mutex<Vec<(NodeId, FailedCall)>>>,
    holdings: Arc<Mutex<Vec<Holding>>>,
}

impl CallObserver for Recorder {
    fn failed(&self, node: NodeId, call: FailedCall) {
        self.failures.locked().push((node, call));
    }

    fn invalidated(&self, holdings: &[Holding]) {
        self.holdings.locked().extend_from_slice(holdings);
    }

    fn bulk_link_opened(&self) {}
}

/// A thread with a link to one other node, and the completion of its only call.
struct Scene {
    rpc: Rpc,
    link: Arc<Link>,
    recorder: Recorder,
    completion: Arc<Completion>,
}

impl Scene {
    fn new() -> Self {
        let recorder = Recorder::default();
        let peers = Arc::new(Peers::new(1, &Arc::default(), recorder.clone()));
        let link = Arc::new(Link::detached(OTHER, 1, 1 << 20, || {}));
        peers.linked(&link);
        let rpc = Rpc::new(&peers, 0, &Budget::new(64 << 20), CALL_MS);
        Self { rpc, link, recorder, completion: Arc::new(Completion::for_all(1)) }
    }

    /// Returns the number of the call, if it was sent.
    fn begin(&self, call: Call) -> Option<u32> {
        let mut sent = None;
        self.rpc.begin(OTHER, call, |number, _| {
            sent = Some(number);
            Ok(())
        });
        sent
    }

    fn send_copy(&self) -> Option<u32> {
        self.begin(Call { keys: vec![KEY], ..Call::awaited_by(&self.completion, 0, NOW) })
    }

    fn reply(&self, ack: Ack) {
        assert!(self.rpc.take_reply(&self.link, &Message::Ack(ack), None, || NOW));
    }

    /// The failure of the copy, of which the observer must have been told once.
    fn only_failure(&self) -> FailedCall {
        let mut failures = mem::take(&mut *self.recorder.failures.locked());
        assert_eq!(failures.len(), 1);
        let (node, call) = failures.remove(0);
        assert_eq!(node, OTHER);
        assert_eq!(call.keys, [KEY]);
        call
    }
}

#[test]
fn a_reply_ends_its_call() {
    let scene = Scene::new();
    let call = scene.send_copy().unwrap();
    let request = Message::PathProbe(PathProbe { call, padding: &[] });
    assert!(!scene.rpc.take_reply(&scene.link, &request, None, || NOW), "this is no reply");
    assert!(scene.completion.is_open(0));
    scene.reply(Ack { call, accepted: true });
    assert!(scene.completion.succeeded(0));
    scene.rpc.peers().tick(NOW.after_ms(CALL_MS));
    assert!(scene.recorder.failures.locked().is_empty());
}

#[test]
fn a_refusal_reaches_the_observer() {
    let scene = Scene::new();
    let call = scene.send_copy().unwrap();
    scene.reply(Ack { call, accepted: false });
    assert!(matches!(scene.completion.take(0), Some(CallOutcome::Refused)));
    assert!(scene.only_failure().held.is_none());
}

#[test]
fn a_call_is_lost_at_its_deadline_and_a_late_reply_changes_nothing() {
    let scene = Scene::new();
    let call = scene.send_copy().unwrap();
    scene.rpc.peers().tick(NOW.after_ms(CALL_MS - 1));
    assert!(scene.completion.is_open(0));
    scene.rpc.peers().tick(NOW.after_ms(CALL_MS));
    scene.reply(Ack { call, accepted: true });
    assert!(matches!(scene.completion.take(0), Some(CallOutcome::Lost)));
    assert!(scene.only_failure().held.is_none());
}

#[test]
fn a_call_without_a_link_fails_at_once() {
    let scene = Scene::new();
    scene.rpc.peers().unlinked(&scene.link);
    assert_eq!(scene.send_copy(), None);
    assert!(matches!(scene.completion.take(0), Some(CallOutcome::Unsent)));
    assert!(scene.only_failure().held.is_none());
}

#[test]
fn a_copy_for_a_node_that_goes_down_is_held_until_the_observer_ends_it() {
    let scene = Scene::new();
    scene.send_copy().unwrap();
    scene.rpc.peers().down(OTHER);
    let failed = scene.only_failure();
    assert!(failed.is_missed && scene.completion.is_open(0));
    failed.held.unwrap().end();
    assert!(scene.completion.found_peer_down(0));
}

#[test]
fn a_mirror_counts_as_invalidated_once_its_node_has_replied() {
    let scene = Scene::new();
    let holding = Holding { hash: KEY, serial: 1 };
    let call = Call { holdings: vec![holding], ..Call::awaited_by(&scene.completion, 0, NOW) };
    let call = scene.begin(call).unwrap();
    assert!(scene.recorder.holdings.locked().is_empty());
    scene.reply(Ack { call, accepted: true });
    assert_eq!(*scene.recorder.holdings.locked(), [holding]);
}

#[test]
fn a_failure_is_not_settled_until_the_observer_knows_of_it() {
    #[derive(Clone, Debug, Default)]
    struct Witness {
        peers: Arc<OnceLock<Weak<Peers>>>,
        was_settled: Arc<OnceLock<bool>>,
    }

    impl CallObserver for Witness {
        fn failed(&self, _: NodeId, _: FailedCall) {
            let peers = self.peers.get().and_then(Weak::upgrade).unwrap();
            self.was_settled.set(peers.are_failures_settled()).unwrap();
        }

        fn invalidated(&self, _: &[Holding]) {}

        fn bulk_link_opened(&self) {}
    }

    let refuse: fn(&Scene, u32) = |scene, call| scene.reply(Ack { call, accepted: false });
    for fail in [refuse, |scene, _| scene.rpc.peers().unlinked(&scene.link)] {
        let witness = Witness::default();
        let peers = Arc::new(Peers::new(1, &Arc::default(), witness.clone()));
        witness.peers.set(Arc::downgrade(&peers)).unwrap();
        let scene =
            Scene { rpc: Rpc::new(&peers, 0, &Budget::new(1 << 20), CALL_MS), ..Scene::new() };
        peers.linked(&scene.link);
        fail(&scene, scene.send_copy().unwrap());
        assert_eq!(witness.was_settled.get(), Some(&false));
        assert!(peers.are_failures_settled());
    }
}
