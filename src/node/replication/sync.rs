//! Brings stale copies up to date: transfers the items of all stale slots to the node, which keeps
//! anything newer. If a slot is only suspected because the node was down, the digests are compared
//! first.

use crate::peers::digests::{ComparisonState, DigestComparison};
use crate::peers::overview::InfoVersion;
use crate::peers::transfers::{TransferOutcome, TransferScope};
use crate::router::Router;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

/// Keeps the copies on other nodes up to date. Belongs to the control thread.
pub(crate) struct SlotSync {
    router: Rc<Router>,
    /// Nodes whose digests are being compared, with the scope of the transfer that follows.
    comparisons: BTreeMap<NodeId, (TransferScope, DigestComparison)>,
    /// Nodes that wait for the message that they are synced, with the version of their announced
    /// info and the ring by which they own their slots.
    to_notify: BTreeMap<NodeId, (InfoVersion, u64)>,
}

impl fmt::Debug for SlotSync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlotSync").field("to_notify", &self.to_notify).finish_non_exhaustive()
    }
}

impl SlotSync {
    pub(crate) fn new(router: Rc<Router>) -> Self {
        Self { router, comparisons: BTreeMap::new(), to_notify: BTreeMap::new() }
    }

    /// Syncs a node that has joined or returned: it may lack anything that it owns by `ring`.
    pub(crate) fn sync_node(&mut self, node: NodeId, announced: InfoVersion, ring: u64) {
        // Slots that the node is only about to own are transferred by the plan of the ring change,
        // each from one owner.
        self.schedule_sync(node, self.router.slots_of(node));
        self.to_notify.insert(node, (announced, ring));
    }

    /// Syncs these slots of a node, as far as they differ.
    pub(crate) fn schedule_sync(&mut self, node: NodeId, slots: Vec<u32>) {
        // The digests so far may come from an earlier generation.
        self.stop_comparison(node);
        self.router.cluster().stale.mark_maybe_stale(node, slots);
    }

    fn stop_comparison(&mut self, node: NodeId) {
        if self.comparisons.remove(&node).is_some() {
            let now = self.router.shared().now();
            self.router.cluster().stale.end_transfer(node, TransferOutcome::Lost, now);
        }
    }

    /// Handles a repeated join of a node. If a sync for this generation is already in progress,
    /// only the announced node info is updated, because the node has lost nothing since. Returns
    /// whether that is the case.
    pub(crate) fn update_repeated_join(&mut self, node: NodeId, announced: InfoVersion) -> bool {
        let known = self.to_notify.get_mut(&node).map(|(known, _)| known);
        let known = known.filter(|known| known.generation == announced.generation);
        known.map(|known| *known = announced.max(*known)).is_some()
    }

    /// Forgets a node that is no longer a member.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.to_notify.remove(&node);
        self.stop_comparison(node);
    }

    /// Whether there is nothing to sync.
    pub(crate) fn is_idle(&self) -> bool {
        self.to_notify.is_empty() && self.router.cluster().stale.are_all_synced()
    }

    /// Continues all syncs, and starts those that are due.
    pub(crate) fn step(&mut self, now: Timestamp) {
        for to in self.router.cluster().stale.due(now) {
            if !self.router.cluster().is_linked(to) || !self.router.is_live(to) {
                continue;
            }
            let Some(mut scope) = self.router.cluster().stale.begin_transfer(to) else { continue };
            // An empty node has nothing to compare.
            if !scope.maybe_stale.is_empty() && self.router.has_items() {
                let suspected = scope.maybe_stale.iter().collect();
                self.comparisons.insert(to, (scope, DigestComparison::begin(to, suspected, now)));
            } else {
                scope.stale.extend(scope.maybe_stale.iter());
                self.router.cluster().transfers.request(to, scope);
            }
        }
        self.compare(now);
    }

    /// Continues the comparisons, and requests transfers of the slots that differ.
    fn compare(&mut self, now: Timestamp) {
        for (to, (mut scope, mut comparison)) in std::mem::take(&mut self.comparisons) {
            match comparison.step(self.router.cluster(), now, |slot| self.router.digest(slot)) {
                ComparisonState::UnderWay => drop(self.comparisons.insert(to, (scope, comparison))),
                ComparisonState::Over(differences) => {
                    scope.stale.extend(differences.differing.into_iter().map(|(slot, _)| slot));
                    self.router.cluster().transfers.request(to, scope);
                }
                ComparisonState::Lost => {
                    self.router.cluster().stale.end_transfer(to, TransferOutcome::Lost, now);
                }
            }
        }
    }

    /// Tells nodes that they are synced. Do not call it while this node may lack data itself.
    pub(crate) fn notify_synced(&mut self, now: Timestamp) {
        let router = &self.router;
        let cluster = self.router.cluster();
        let floor = router.shared().store.flush_floor(now);
        self.to_notify.retain(|&node, &mut (announced, ring)| {
            let is_reachable = cluster.is_linked(node) && router.is_live(node);
            let is_due = is_reachable && cluster.stale.is_synced(node);
            !is_due || !cluster.send_sync_done(node, announced, ring, floor)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::completion::CallOutcome;
    use crate::peers::replies::PeerDigests;
    use crate::peers::stale_slots::{REPAIR_PAUSE_MS, REPAIR_TRIES};
    use crate::peers::transfers::RecordKind;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_protocol::item::{
        Expiry, Key, RecacheState, ReplicatedBody, ReplicatedItem, Version,
    };
    use ringcached_transport::peers::Link;
    use ringcached_wire::{CompareDigests, Frames, Message};
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(START_MS + ms)
    }

    /// This node has failed to send the other one a write.
    fn sync_with_missed_write() -> SlotSync {
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let cluster = Arc::clone(&shared.cluster);
        cluster.linked(&Arc::new(Link::detached(OTHER, 1, 1 << 20, || {})));
        cluster.stale.mark_missed(OTHER, [7]);
        SlotSync::new(Rc::new(Router::new(&shared, 0)))
    }

    /// Whether a transfer begins now. During the transfer another write is missed, or its slot is
    /// marked again.
    fn sync_once(sync: &mut SlotSync, ms: u64, outcome: TransferOutcome) -> bool {
        sync.step(at(ms));
        let begins = sync.router.cluster().transfers.take_requested().contains_key(&OTHER);
        if begins {
            match outcome {
                TransferOutcome::Done => sync.router.cluster().stale.mark_missed(OTHER, [8]),
                TransferOutcome::Refused | TransferOutcome::Lost => {
                    sync.router.cluster().stale.mark(OTHER, [7]);
                }
            }
            sync.router.cluster().stale.end_transfer(OTHER, outcome, at(ms));
        }
        begins
    }

    /// Another node returns, while this node has items in some of its slots. Returns the scope of
    /// the transfer when the other node answers with these digests.
    fn transfer_scope(digests: impl Fn(u32, u64) -> u64, marked: u32) -> TransferScope {
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let cluster = Arc::clone(&shared.cluster);
        let link = Arc::new(Link::detached(OTHER, 1, 1 << 20, || {}));
        cluster.linked(&link);
        let router = Rc::new(Router::new(&shared, 0));
        let body = ReplicatedBody { flags: 0, cas: 9, lease: RecacheState::default(), value: b"v" };
        let version = Version(START_MS << 21);
        let expiry = Expiry::Never;
        let copied = ReplicatedItem { version, expiry, body: Some(body) };
        for number in 0..100 {
            let key = format!("key-{number}");
            router.merge(router.hashed(Key::new(key.as_bytes()).unwrap()), &copied, false, at(0));
        }
        let mut sync = SlotSync::new(Rc::clone(&router));
        cluster.stale.mark_missed(OTHER, [marked]);
        sync.sync_node(OTHER, InfoVersion::default(), 0);
        sync.step(at(1));
        assert!(
            !sync.router.cluster().stale.is_synced(OTHER)
                && cluster.transfers.take_requested().is_empty()
        );
        let mut frames = Frames::new(1 << 20);
        frames.push(&link.take_outgoing());
        for _ in 0..1 << 16 {
            let Some(frame) = frames.next_frame().unwrap() else { break };
            let Ok(Message::CompareDigests(CompareDigests { call, slots })) =
                Message::decode(frame)
            else {
                panic!("nothing else is sent");
            };
            let slots = slots.as_chunks().0.iter().map(|slot| u32::from_le_bytes(*slot));
            let mine = slots.map(|slot| digests(slot, router.digest(slot).unwrap()));
            let bytes = mine.flat_map(u64::to_le_bytes).collect::<Vec<u8>>().into();
            let answer = CallOutcome::Compared(PeerDigests { evicts: false, bytes });
            cluster.answered(&link, call, answer, at(2));
        }
        sync.step(at(2));
        let scope = cluster.transfers.take_requested().remove(&OTHER).unwrap();
        assert!(!sync.router.cluster().stale.is_synced(OTHER), "the transfer has not ended");
        cluster.stale.end_transfer(OTHER, TransferOutcome::Done, at(3));
        sync.step(at(3));
        assert!(!sync.is_idle(), "the node is not notified yet");
        sync.notify_synced(at(3));
        assert!(sync.router.cluster().stale.is_synced(OTHER) && sync.is_idle());
        scope
    }

    #[test]
    fn with_equal_digests_only_stale_slots_and_tombstones_are_sent() {
        let scope = transfer_scope(|_, mine| mine, 7);
        assert_eq!(scope.stale.iter().collect::<Vec<_>>(), [7]);
        assert!(scope.has(7, RecordKind::Items) && scope.has(8, RecordKind::Tombstones));
        assert!(!scope.has(8, RecordKind::Items));
    }

    #[test]
    fn slots_with_different_digests_are_sent() {
        let scope = transfer_scope(|slot, mine| mine ^ u64::from(slot == 300), 7);
        assert_eq!(scope.stale.iter().collect::<Vec<_>>(), [7, 300]);
    }

    #[test]
    fn writes_missed_during_a_transfer_start_another_one() {
        let mut sync = sync_with_missed_write();
        for round in 0..3 * u64::from(REPAIR_TRIES) {
            assert!(sync_once(&mut sync, round, TransferOutcome::Done), "{round}");
            assert!(
                !sync.router.cluster().stale.is_synced(OTHER)
                    && sync.router.cluster().stale.has_missed(OTHER)
            );
        }
    }

    #[test]
    fn refused_items_are_retried_a_few_times_with_pauses() {
        let mut sync = sync_with_missed_write();
        for tries in 0..u64::from(REPAIR_TRIES) {
            assert!(!sync.router.cluster().stale.is_synced(OTHER), "{tries}");
            let begins = sync_once(&mut sync, tries * REPAIR_PAUSE_MS, TransferOutcome::Refused);
            assert!(begins, "{tries}");
            for ms in [tries * REPAIR_PAUSE_MS, (tries + 1) * REPAIR_PAUSE_MS - 1] {
                assert!(!sync_once(&mut sync, ms, TransferOutcome::Refused), "{ms}");
            }
        }
        assert!(
            sync.router.cluster().stale.is_synced(OTHER)
                && !sync.router.cluster().stale.has_missed(OTHER)
        );
    }

    #[test]
    fn later_writes_are_sent_to_a_node_that_refused_items() {
        let mut sync = sync_with_missed_write();
        let mut ms = 0;
        for _ in 0..=REPAIR_TRIES {
            assert!(sync_once(&mut sync, ms, TransferOutcome::Refused));
            sync.step(at(ms));
            ms += REPAIR_PAUSE_MS;
        }
        assert!(!sync.router.cluster().stale.has_missed(OTHER));
        sync.router.cluster().stale.mark_missed(OTHER, [9]);
        for outcome in [TransferOutcome::Lost, TransferOutcome::Lost] {
            assert!(sync.router.cluster().stale.has_missed(OTHER), "{outcome:?}");
            assert!(sync_once(&mut sync, ms, outcome));
            sync.step(at(ms));
            ms += REPAIR_PAUSE_MS;
        }
        assert!(sync.router.cluster().stale.has_missed(OTHER));
        assert!(sync.router.cluster().stale.take_notices()[&OTHER].contains(9), "a notice is due");
        // The write is missed while the last transfer is in progress.
        sync.step(at(ms));
        assert!(sync.router.cluster().transfers.take_requested().contains_key(&OTHER));
        sync.router.cluster().stale.mark_missed(OTHER, [10]);
        sync.router.cluster().stale.end_transfer(OTHER, TransferOutcome::Refused, at(ms));
        sync.step(at(ms));
        assert!(sync.router.cluster().stale.has_missed(OTHER));
        assert!(sync.router.cluster().stale.take_notices()[&OTHER].contains(10), "a notice is due");
    }

    #[test]
    fn lost_transfers_are_retried_forever_with_pauses() {
        let mut sync = sync_with_missed_write();
        for tries in 0..3 * u64::from(REPAIR_TRIES) {
            assert!(
                sync_once(&mut sync, tries * REPAIR_PAUSE_MS, TransferOutcome::Lost),
                "{tries}"
            );
            for ms in [tries * REPAIR_PAUSE_MS, (tries + 1) * REPAIR_PAUSE_MS - 1] {
                assert!(!sync_once(&mut sync, ms, TransferOutcome::Lost), "{ms}");
            }
            assert!(
                !sync.router.cluster().stale.is_synced(OTHER)
                    && sync.router.cluster().stale.has_missed(OTHER)
            );
        }
    }
}
