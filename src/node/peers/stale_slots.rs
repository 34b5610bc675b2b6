//! Stale slots: which copies on other nodes may lack writes, and since when. Marks take a few bits
//! for each slot and node, and store no items.
//!
//! While a node is down, workers mark a slot for every write and look one up for every forwarded
//! request. They take no lock for either.

use super::slots::{SharedSlotSet, SlotSet};
use super::transfers::TransferOutcome;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{NODES_MAX, NodeId};
use ringcached_store::Forgotten;
use ringcached_sync::{Locked, Published};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Milliseconds between two attempts to sync a node.
pub(crate) const SYNC_PAUSE_MS: u64 = 1000;

/// Number of attempts to send a node items that it refuses for lack of room. After that the sync
/// counts as done: the node has dropped its older copies of them.
pub(crate) const SYNC_TRIES: u32 = 3;

/// The slots whose copies on other nodes may be older than this node's.
#[derive(Debug, Default)]
pub(crate) struct StaleSlots {
    /// The number of slots on the ring.
    slots: u32,
    /// An entry stays until its node is forgotten, because a worker may be about to mark it.
    copies: Published<BTreeMap<NodeId, Arc<StaleCopies>>>,
    /// Nodes that have been away, each with the lowest version that it may have missed.
    absences: Mutex<BTreeMap<NodeId, Version>>,
    /// Nodes that were down when this one last served, if it had a majority then.
    left_behind: Mutex<BTreeSet<NodeId>>,
    /// The slots that this node has served, and has not purged since. In other slots, the lack of an
    /// item means nothing.
    served: Mutex<Arc<SlotSet>>,
}

/// The copies of one node that may lack writes.
#[derive(Debug)]
struct StaleCopies {
    /// The marks since the last sync began.
    new: SharedMarks,
    /// The marks that a sync has taken. They stay here until one succeeds.
    taken: SharedMarks,
    attempts: Mutex<SyncAttempts>,
}

#[derive(Debug)]
struct SharedMarks {
    may_differ: SharedSlotSet,
    missed: SharedSlotSet,
}

#[derive(Clone, Copy, Debug, Default)]
struct SyncAttempts {
    is_running: bool,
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

impl SharedMarks {
    fn new(slots: u32) -> Self {
        Self { may_differ: SharedSlotSet::new(slots), missed: SharedSlotSet::new(slots) }
    }

    fn contains(&self, slot: u32) -> bool {
        self.may_differ.contains(slot) || self.missed.contains(slot)
    }

    fn is_empty(&self) -> bool {
        self.may_differ.is_empty() && self.missed.is_empty()
    }

    fn snapshot(&self) -> Marks {
        let missed = self.missed.snapshot();
        let mut slots = self.may_differ.snapshot();
        slots.insert_all(&missed);
        Marks { slots, missed }
    }

    fn move_to(&self, other: &Self) {
        self.may_differ.move_to(&other.may_differ);
        self.missed.move_to(&other.missed);
    }

    fn clear(&self) {
        self.may_differ.clear();
        self.missed.clear();
    }
}

impl StaleCopies {
    fn new(slots: u32) -> Self {
        let attempts = Mutex::default();
        Self { new: SharedMarks::new(slots), taken: SharedMarks::new(slots), attempts }
    }

    /// Marks only ever move from the first of these to the second, so a reader misses none.
    fn marks(&self) -> [&SharedMarks; 2] {
        [&self.new, &self.taken]
    }

    fn snapshot(&self) -> Marks {
        let [mut all, taken] = self.marks().map(SharedMarks::snapshot);
        all.slots.insert_all(&taken.slots);
        all.missed.insert_all(&taken.missed);
        all
    }

    fn has_marks(&self) -> bool {
        !self.marks().into_iter().all(SharedMarks::is_empty)
    }

    fn attempts(&self) -> SyncAttempts {
        *self.attempts.locked()
    }

    fn is_clean(&self) -> bool {
        !self.has_marks() && !self.attempts().is_running
    }
}

impl SyncAttempts {
    /// Whether the node keeps refusing items.
    fn are_refused(self) -> bool {
        self.refusals >= SYNC_TRIES
    }
}

/// What one node may have missed of the writes that this one has had.
#[derive(Debug)]
pub(crate) struct Doubts {
    absent_since: Option<Version>,
    missed: SlotSet,
    served: Arc<SlotSet>,
    has_carried_on: bool,
}

impl Doubts {
    /// The version up to which the node's items of a slot may have been replaced by a write that this
    /// node has forgotten. Zero if there is no such write.
    pub(crate) fn up_to(&self, slot: u32, forgotten: &Forgotten) -> Version {
        let highest = forgotten.highest_served(slot).max(self.lost_until(slot, forgotten));
        let may_have_missed =
            self.missed.contains(slot) || self.absent_since.is_some_and(|since| highest >= since);
        if may_have_missed && self.has_served(slot) { highest } else { Version::ZERO }
    }

    /// For a node that serves while this one catches up. It knows the history that this one has lost.
    pub(crate) fn of_witness(self) -> Self {
        Self { has_carried_on: true, ..self }
    }

    /// The version up to which neither node may know what was written to a slot.
    pub(crate) fn lost_until(&self, slot: u32, forgotten: &Forgotten) -> Version {
        if self.has_carried_on { Version::ZERO } else { forgotten.lost_until(slot) }
    }

    /// Whether this node has had all writes of a slot.
    pub(crate) fn has_served(&self, slot: u32) -> bool {
        self.served.contains(slot)
    }
}

impl StaleSlots {
    /// Creates the marks for a ring with this many slots.
    pub(crate) fn new(slots: u32) -> Self {
        Self { slots, ..Self::default() }
    }

    /// Marks slots that a node has to get, as far as they differ. The next sync begins at once.
    pub(crate) fn mark(&self, node: NodeId, slots: impl IntoIterator<Item = u32>) {
        self.add(node, slots, |marks| &marks.may_differ);
        self.look(node, |copies| {
            let mut attempts = copies.attempts.locked();
            attempts.refusals = 0;
            attempts.retry_at = None;
        });
    }

    /// Marks slots in which a node missed a write.
    pub(crate) fn mark_missed(&self, node: NodeId, slots: impl IntoIterator<Item = u32>) {
        self.add(node, slots, |marks| &marks.missed);
    }

    /// Whether a node has missed a write that it has not been sent since.
    pub(crate) fn has_missed(&self, node: NodeId) -> bool {
        let has_missed = |copies: &StaleCopies| {
            copies.marks().iter().any(|it| !it.missed.is_empty())
                && !copies.attempts().are_refused()
        };
        self.look(node, has_missed).unwrap_or(false)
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

    /// Notes that the absent nodes which still do not serve may have missed writes of any age.
    pub(crate) fn backdate_absences(&self, serves: impl Fn(NodeId) -> bool) {
        for (_, since) in self.absences.locked().iter_mut().filter(|(node, _)| !serves(**node)) {
            *since = Version::ZERO;
        }
    }

    pub(crate) fn set_left_behind(&self, nodes: BTreeSet<NodeId>) {
        *self.left_behind.locked() = nodes;
    }

    /// If such a node serves now, it may be doing so in a minority.
    pub(crate) fn was_left_behind(&self, node: NodeId) -> bool {
        self.left_behind.locked().contains(&node)
    }

    /// Whether a node is away, or has not been synced since.
    pub(crate) fn is_absent(&self, node: NodeId) -> bool {
        self.absences.locked().contains_key(&node)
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
        let Marks { missed, .. } = self.look(node, StaleCopies::snapshot).unwrap_or_default();
        let absent_since = self.absences.locked().get(&node).copied();
        Doubts {
            absent_since,
            missed,
            served: Arc::clone(&self.served.locked()),
            has_carried_on: false,
        }
    }

    /// Takes all marks of a node for a sync. No other sync of the node may be in progress.
    pub(crate) fn begin_sync(&self, node: NodeId) -> Marks {
        let begin = |copies: &StaleCopies| {
            copies.attempts.locked().is_running = true;
            copies.new.move_to(&copies.taken);
            copies.taken.snapshot()
        };
        self.look(node, begin).unwrap_or_default()
    }

    /// Ends the sync of a node. If it has failed, its marks count again after a pause.
    pub(crate) fn end_sync(&self, node: NodeId, outcome: TransferOutcome, now: Timestamp) {
        self.look(node, |copies| {
            let mut attempts = copies.attempts.locked();
            attempts.is_running = false;
            attempts.retry_at = Some(now.after_ms(SYNC_PAUSE_MS));
            attempts.refusals += u32::from(outcome == TransferOutcome::Refused);
            let is_over = match outcome {
                TransferOutcome::Done => true,
                TransferOutcome::Refused => attempts.are_refused(),
                TransferOutcome::Lost => false,
            };
            if is_over {
                copies.taken.clear();
            }
            if outcome == TransferOutcome::Done || !copies.has_marks() {
                *attempts = SyncAttempts::default();
            }
        });
    }

    /// The number of stale slots of a node, without those of the sync in progress.
    pub(crate) fn count(&self, node: NodeId) -> u32 {
        let waiting = |copies: &StaleCopies| {
            if copies.attempts().is_running { copies.new.snapshot() } else { copies.snapshot() }
        };
        self.look(node, waiting).map_or(0, |marks| marks.slots.len())
    }

    /// Whether a node has everything that this one has for it, or keeps refusing the rest.
    pub(crate) fn is_synced(&self, node: NodeId) -> bool {
        self.look(node, |copies| copies.is_clean() || copies.attempts().are_refused())
            .unwrap_or(true)
    }

    /// Whether no node has stale slots.
    pub(crate) fn are_all_synced(&self) -> bool {
        self.copies.load().values().all(|copies| copies.is_clean())
    }

    /// Whether a slot is stale on a node.
    #[inline]
    pub(crate) fn has(&self, node: NodeId, slot: u32) -> bool {
        self.look(node, |copies| copies.marks().iter().any(|it| it.contains(slot))).unwrap_or(false)
    }

    /// The nodes that have had stale slots, and have not been forgotten since.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.copies.load().keys().copied().collect()
    }

    /// All stale slots by node, including those of syncs in progress.
    pub(crate) fn lacking(&self) -> BTreeMap<NodeId, SlotSet> {
        let all = self.copies.load();
        let stale = all.iter().filter(|(_, copies)| !copies.is_clean());
        stale.map(|(&node, copies)| (node, copies.snapshot().slots)).collect()
    }

    /// The nodes whose sync may begin.
    pub(crate) fn due(&self, now: Timestamp) -> Vec<NodeId> {
        let is_due = |copies: &StaleCopies| {
            let SyncAttempts { is_running, retry_at, .. } = copies.attempts();
            copies.has_marks() && !is_running && retry_at.is_none_or(|at| now >= at)
        };
        let all = self.copies.load();
        all.iter().filter(|(_, copies)| is_due(copies)).map(|(&node, _)| node).collect()
    }

    /// Removes the marks of a node whose copies no longer count. A sync in progress still ends by
    /// [`StaleSlots::end_sync`].
    pub(crate) fn forget(&self, node: NodeId) {
        if self.has_missed(node) {
            // It may have missed a new expiry for an item of any age.
            self.absences.locked().entry(node).and_modify(|since| *since = Version::ZERO);
        }
        let is_running = self.look(node, |copies| {
            let mut attempts = copies.attempts.locked();
            copies.marks().into_iter().for_each(SharedMarks::clear);
            *attempts = SyncAttempts { is_running: attempts.is_running, ..SyncAttempts::default() };
            attempts.is_running
        });
        if is_running == Some(false) {
            self.copies.update(|all| all.remove(&node));
        }
    }

    #[inline]
    fn look<R>(&self, node: NodeId, look: impl FnOnce(&StaleCopies) -> R) -> Option<R> {
        self.copies.load().get(&node).map(|copies| look(copies))
    }

    fn add(
        &self,
        node: NodeId,
        slots: impl IntoIterator<Item = u32>,
        kind: impl Fn(&SharedMarks) -> &SharedSlotSet,
    ) {
        let mut slots = slots.into_iter().peekable();
        if slots.peek().is_some() && self.look(node, |_| ()).is_none() {
            let copies = Arc::new(StaleCopies::new(self.slots));
            self.copies.update(|all| _ = all.entry(node).or_insert(Arc::clone(&copies)));
        }
        self.look(node, |copies| kind(&copies.new).add(slots));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use std::sync::atomic::AtomicU64;
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    const NODE: NodeId = NodeId(2);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(START_MS + ms)
    }

    fn listed(slots: &SlotSet) -> Vec<u32> {
        slots.iter().collect()
    }

    #[test]
    fn slots_are_stale_until_their_sync_has_ended() {
        let stale = StaleSlots::new(256);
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

    #[test]
    fn workers_do_not_wait_for_the_threads_that_sync() {
        let stale = StaleSlots::new(256);
        stale.mark(NODE, [3]);
        let copies = Arc::clone(&stale.copies.load()[&NODE]);
        let held = (copies.attempts.locked(), stale.absences.locked(), stale.served.locked());
        let (done, result) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                stale.mark_missed(NODE, [9]);
                done.send([3, 4, 9].map(|slot| stale.has(NODE, slot))).unwrap();
            });
            let result = result.recv_timeout(Duration::from_secs(20));
            drop(held);
            assert_eq!(result, Ok([true, false, true]));
        });
    }

    #[test]
    fn a_node_that_is_forgotten_during_its_sync_gets_no_marks_back() {
        let stale = StaleSlots::new(256);
        stale.mark_missed(NODE, [3]);
        stale.begin_sync(NODE);
        stale.forget(NODE);
        assert!(!stale.has(NODE, 3) && !stale.is_synced(NODE));
        stale.end_sync(NODE, TransferOutcome::Lost, at(0));
        assert!(stale.are_all_synced());
        stale.forget(NODE);
        assert_eq!(stale.nodes(), []);
    }

    /// The number of attempts, with pauses between them, until a sync with this outcome is given up.
    fn attempts(outcome: TransferOutcome) -> u32 {
        let stale = StaleSlots::new(256);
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
        let stale = StaleSlots::new(256);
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
