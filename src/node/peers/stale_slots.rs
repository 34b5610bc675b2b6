//! Stale slots: which copies on other nodes may lack writes, and since when. Marks take one bit for
//! each slot and node, and store no items.

use super::slots::SlotSet;
use super::transfers::TransferOutcome;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{NODES_MAX, NodeId};
use ringcached_store::Forgotten;
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::{iter, mem};

/// Milliseconds between two attempts to sync a node.
pub(crate) const SYNC_PAUSE_MS: u64 = 1000;

/// Number of attempts to send a node items that it refuses for lack of room. After that the sync
/// counts as done: the node has dropped its older copies of them.
pub(crate) const SYNC_TRIES: u32 = 3;

/// The slots whose copies on other nodes may be older than this node's.
#[derive(Debug, Default)]
pub(crate) struct StaleSlots {
    copies: Mutex<BTreeMap<NodeId, StaleCopies>>,
    /// Whether any slot is stale, so that requests need no lock in the usual case.
    are_any: AtomicBool,
    /// Nodes that have been away, each with the lowest version that it may have missed.
    absences: Mutex<BTreeMap<NodeId, Version>>,
    /// The slots that this node has served, and has not purged since. In other slots, the lack of an
    /// item means nothing.
    served: Mutex<Arc<SlotSet>>,
}

/// The copies of one node that may lack writes.
#[derive(Debug, Default)]
struct StaleCopies {
    marked: Marks,
    /// The marks that were taken for the sync in progress.
    in_sync: Option<Marks>,
    /// How often in a row the node has refused items.
    refusals: u32,
    /// The time of the next attempt after a sync that failed.
    retry_at: Option<Timestamp>,
}

/// The slots in which a node may lack writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks {
    /// All of them.
    pub(crate) slots: SlotSet,
    /// Those in which a write of this node is known not to have arrived. Equal digests prove nothing
    /// for them, because a change of expiry is in no digest.
    pub(crate) missed: SlotSet,
}

impl Marks {
    fn extend(&mut self, other: &Self) {
        self.slots.extend(other.slots.iter());
        self.missed.extend(other.missed.iter());
    }
}

impl StaleCopies {
    fn marks(&self) -> impl Iterator<Item = &Marks> {
        iter::once(&self.marked).chain(&self.in_sync)
    }

    fn is_clean(&self) -> bool {
        self.in_sync.is_none() && self.marked.slots.is_empty()
    }

    /// Whether the node keeps refusing items.
    fn refuses(&self) -> bool {
        self.refusals >= SYNC_TRIES
    }
}

/// What one node may have missed of the writes that this one has had.
#[derive(Debug)]
pub(crate) struct Doubts {
    absent_since: Option<Version>,
    missed: SlotSet,
    served: Arc<SlotSet>,
}

impl Doubts {
    /// The version up to which the node's items of a slot may have been replaced by a write that this
    /// node has forgotten. Zero if there is no such write.
    pub(crate) fn up_to(&self, slot: u32, forgotten: &Forgotten) -> Version {
        let highest = forgotten.highest_served(slot);
        let may_have_missed =
            self.missed.contains(slot) || self.absent_since.is_some_and(|since| highest >= since);
        if may_have_missed && self.has_served(slot) { highest } else { Version::ZERO }
    }

    /// Whether this node has had all writes of a slot.
    pub(crate) fn has_served(&self, slot: u32) -> bool {
        self.served.contains(slot)
    }
}

impl StaleSlots {
    /// Marks slots that a node has to get, as far as they differ. The next sync begins at once.
    pub(crate) fn mark(&self, node: NodeId, slots: impl IntoIterator<Item = u32>) {
        self.update(node, |copies| {
            copies.refusals = 0;
            copies.retry_at = None;
            copies.marked.slots.extend(slots);
        });
    }

    /// Marks slots in which a node missed a write.
    pub(crate) fn mark_missed(&self, node: NodeId, slots: impl IntoIterator<Item = u32>) {
        self.update(node, |copies| {
            for slot in slots {
                copies.marked.slots.insert(slot);
                copies.marked.missed.insert(slot);
            }
        });
    }

    /// Whether a node has missed a write that it has not been sent since.
    pub(crate) fn has_missed(&self, node: NodeId) -> bool {
        self.copies.locked().get(&node).is_some_and(|copies| {
            !copies.refuses() && copies.marks().any(|marks| !marks.missed.is_empty())
        })
    }

    /// Notes that a node does not serve, and may miss writes from this version on. An absence
    /// outlasts the node's membership, because the node may return after a long partition.
    pub(crate) fn begin_absence(&self, node: NodeId, since: Version) {
        let mut absences = self.absences.locked();
        if absences.len() >= 2 * NODES_MAX && !absences.contains_key(&node) {
            let oldest = absences.iter().min_by_key(|&(_, since)| since).map(|(&node, _)| node);
            absences.retain(|&node, _| Some(node) != oldest);
        }
        absences.entry(node).or_insert(since);
    }

    /// Ends the absences of the nodes that serve again, and that this node has synced.
    pub(crate) fn end_absences(&self, serves: impl Fn(NodeId) -> bool) {
        self.absences.locked().retain(|&node, _| !(serves(node) && self.is_synced(node)));
    }

    /// Adds slots that this node serves.
    pub(crate) fn note_served(&self, slots: impl IntoIterator<Item = u32>) {
        Arc::make_mut(&mut self.served.locked()).extend(slots);
    }

    /// Removes slots that this node has given up from the served ones.
    pub(crate) fn remove_served(&self, given_up: &SlotSet) {
        let mut served = self.served.locked();
        *served = Arc::new(served.iter().filter(|&slot| !given_up.contains(slot)).collect());
    }

    /// What a node may have missed, as far as it is known now.
    pub(crate) fn doubts(&self, node: NodeId) -> Doubts {
        let mut missed = SlotSet::default();
        for marks in self.copies.locked().get(&node).into_iter().flat_map(StaleCopies::marks) {
            missed.insert_all(&marks.missed);
        }
        let absent_since = self.absences.locked().get(&node).copied();
        Doubts { absent_since, missed, served: Arc::clone(&self.served.locked()) }
    }

    /// Takes all marks of a node for a sync. No other sync of the node may be in progress.
    pub(crate) fn begin_sync(&self, node: NodeId) -> Marks {
        self.update(node, |copies| copies.in_sync.insert(mem::take(&mut copies.marked)).clone())
    }

    /// Ends the sync of a node. If it has failed, its marks count again after a pause.
    pub(crate) fn end_sync(&self, node: NodeId, outcome: TransferOutcome, now: Timestamp) {
        self.update(node, |copies| {
            let marks = copies.in_sync.take().unwrap_or_default();
            copies.retry_at = Some(now.after_ms(SYNC_PAUSE_MS));
            match outcome {
                TransferOutcome::Done => {
                    copies.refusals = 0;
                    copies.retry_at = None;
                }
                TransferOutcome::Refused => {
                    copies.refusals += 1;
                    if !copies.refuses() {
                        copies.marked.extend(&marks);
                    }
                }
                TransferOutcome::Lost => copies.marked.extend(&marks),
            }
        });
    }

    /// The number of stale slots of a node, without those of the sync in progress.
    pub(crate) fn count(&self, node: NodeId) -> u32 {
        self.copies.locked().get(&node).map_or(0, |copies| copies.marked.slots.len())
    }

    /// Whether a node has everything that this one has for it, or keeps refusing the rest.
    pub(crate) fn is_synced(&self, node: NodeId) -> bool {
        self.copies.locked().get(&node).is_none_or(StaleCopies::refuses)
    }

    /// Whether no node has stale slots.
    pub(crate) fn are_all_synced(&self) -> bool {
        !self.are_any.load(Ordering::Acquire)
    }

    /// Whether a slot is stale on a node.
    #[inline]
    pub(crate) fn has(&self, node: NodeId, slot: u32) -> bool {
        let has_slot = |copies: &StaleCopies| copies.marks().any(|it| it.slots.contains(slot));
        self.are_any.load(Ordering::Acquire)
            && self.copies.locked().get(&node).is_some_and(has_slot)
    }

    /// All stale slots by node, including those of syncs in progress.
    pub(crate) fn lacking(&self) -> BTreeMap<NodeId, SlotSet> {
        let slots = |copies: &StaleCopies| copies.marks().flat_map(|it| it.slots.iter()).collect();
        self.copies.locked().iter().map(|(&node, copies)| (node, slots(copies))).collect()
    }

    /// The nodes whose sync may begin.
    pub(crate) fn due(&self, now: Timestamp) -> Vec<NodeId> {
        let is_due = |copies: &StaleCopies| {
            copies.in_sync.is_none() && copies.retry_at.is_none_or(|at| now >= at)
        };
        let copies = self.copies.locked();
        copies.iter().filter(|(_, copies)| is_due(copies)).map(|(&node, _)| node).collect()
    }

    /// Removes the marks of a node whose copies no longer count. A sync in progress still ends by
    /// [`StaleSlots::end_sync`].
    pub(crate) fn forget(&self, node: NodeId) {
        if self.has_missed(node) {
            // It may have missed a new expiry for an item of any age.
            self.absences.locked().entry(node).and_modify(|since| *since = Version::ZERO);
        }
        self.update(node, |copies| {
            let in_sync = copies.in_sync.take().map(|_| Marks::default());
            *copies = StaleCopies { in_sync, ..StaleCopies::default() };
        });
    }

    /// Changes the marks of a node, and drops them once they are empty.
    fn update<R>(&self, node: NodeId, change: impl FnOnce(&mut StaleCopies) -> R) -> R {
        let mut all = self.copies.locked();
        let copies = all.entry(node).or_default();
        let result = change(copies);
        if copies.is_clean() {
            all.remove(&node);
        }
        self.are_any.store(!all.is_empty(), Ordering::Release);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use std::sync::atomic::AtomicU64;

    const NODE: NodeId = NodeId(2);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(START_MS + ms)
    }

    fn listed(slots: &SlotSet) -> Vec<u32> {
        slots.iter().collect()
    }

    #[test]
    fn slots_are_stale_until_their_sync_has_ended() {
        let stale = StaleSlots::default();
        stale.mark(NODE, [3, 255, 3]);
        stale.mark(NodeId(3), []);
        assert_eq!((stale.count(NODE), stale.due(at(0))), (2, vec![NODE]));
        assert_eq!(listed(&stale.begin_sync(NODE).slots), [3, 255]);
        stale.mark_missed(NODE, [9]);
        assert_eq!(listed(&stale.lacking()[&NODE]), [3, 9, 255]);
        assert!(stale.due(at(0)).is_empty(), "one sync at a time");
        stale.end_sync(NODE, TransferOutcome::Done, at(0));
        assert!(stale.has_missed(NODE) && !stale.has(NODE, 3) && stale.due(at(0)) == [NODE]);
        assert_eq!(listed(&stale.begin_sync(NODE).missed), [9]);
        stale.end_sync(NODE, TransferOutcome::Done, at(0));
        assert!(stale.is_synced(NODE) && stale.are_all_synced());
    }

    /// The number of attempts, with pauses between them, until a sync with this outcome is given up.
    fn attempts(outcome: TransferOutcome) -> u32 {
        let stale = StaleSlots::default();
        stale.mark_missed(NODE, [7]);
        let mut attempts = 0;
        while !stale.is_synced(NODE) && attempts < 10 {
            let ms = u64::from(attempts) * SYNC_PAUSE_MS;
            assert!(stale.has_missed(NODE) && stale.due(at(ms)) == [NODE]);
            assert_eq!(listed(&stale.begin_sync(NODE).missed), [7]);
            stale.end_sync(NODE, outcome, at(ms));
            assert!(stale.due(at(ms + SYNC_PAUSE_MS - 1)).is_empty());
            attempts += 1;
        }
        attempts
    }

    #[test]
    fn a_lost_sync_is_repeated_for_ever_and_a_refused_one_a_few_times() {
        assert_eq!(attempts(TransferOutcome::Lost), 10);
        assert_eq!(attempts(TransferOutcome::Refused), SYNC_TRIES);
    }

    #[test]
    fn only_forgotten_writes_that_a_node_may_have_missed_raise_doubts() {
        let shared = node_of(&[NodeId(1), NODE], &Arc::new(AtomicU64::new(START_MS)));
        let forgotten = shared.store.forgotten();
        for (slot, version) in [(1, 10), (2, 10), (3, 30), (4, 30)] {
            forgotten.raise(slot, Version(version));
        }
        let stale = StaleSlots::default();
        let doubted = || [0, 1, 2, 3, 4].map(|slot| stale.doubts(NODE).up_to(slot, forgotten).0);
        stale.note_served(0..4);
        assert_eq!(doubted(), [0; 5]);
        stale.mark_missed(NODE, [0, 1]);
        stale.begin_absence(NODE, Version(20));
        stale.begin_absence(NODE, Version(40));
        assert_eq!(doubted(), [0, 10, 0, 30, 0], "this node has never served the last slot");
        stale.end_absences(|_| true);
        stale.remove_served(&(0..2).collect());
        assert_eq!(doubted(), [0, 0, 0, 30, 0], "the node is not synced yet");
        stale.forget(NODE);
        stale.end_absences(|_| false);
        assert_eq!(doubted(), [0, 0, 10, 30, 0], "the node does not serve yet");
        stale.end_absences(|_| true);
        assert_eq!(doubted(), [0; 5]);
    }
}
