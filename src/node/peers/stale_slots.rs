//! Stale slots: which copies on other nodes may lack writes. Marks take one bit for each slot and
//! node, and store no items.

use super::slots::SlotSet;
use super::transfers::{RecordKind, TransferOutcome, TransferScope};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{iter, mem};

/// Milliseconds between two attempts to send a node data that it refused.
pub(crate) const REPAIR_PAUSE_MS: u64 = 1000;

/// Number of attempts to send a node data that it refuses, because it lacks room or a version is
/// far ahead. After that the transfer counts as done.
pub(crate) const REPAIR_TRIES: u32 = 3;

/// The slots whose copies on other nodes may be older than this node's.
#[derive(Debug, Default)]
pub(crate) struct StaleSlots {
    copies: Mutex<BTreeMap<NodeId, StaleCopies>>,
    /// Whether any slot is stale, so that requests need no lock in the usual case.
    are_any: AtomicBool,
    /// The slots that reads have reported in the current interval, and the number of that interval.
    reported: Mutex<(u64, SlotSet)>,
}

/// The copies of one node that may lack writes.
#[derive(Debug, Default)]
struct StaleCopies {
    marked: TransferScope,
    /// The marks that were taken for the transfer in progress.
    in_transfer: Option<TransferScope>,
    /// Slots with missed writes of which the other owners have not been notified yet. They have to
    /// know, because this node may fail before it has transferred the slots.
    notices_due: SlotSet,
    /// How often in a row the node has refused items.
    refusals: u32,
    /// The time of the next attempt after a transfer that failed.
    retry_at: Option<Timestamp>,
}

impl StaleCopies {
    fn scopes(&self) -> impl Iterator<Item = &TransferScope> {
        iter::once(&self.marked).chain(&self.in_transfer)
    }

    /// Slots with an acknowledged write that the node may lack.
    fn missed(&self) -> impl Iterator<Item = u32> {
        self.scopes().flat_map(|scope| scope.missed.iter())
    }

    fn mark_missed(&mut self, slot: u32) {
        self.marked.mark(slot);
        self.marked.missed.insert(slot);
    }

    /// Whether the node has no stale slots, and none in transfer.
    fn is_clean(&self) -> bool {
        self.in_transfer.is_none() && self.marked.is_empty()
    }

    /// Whether the node keeps refusing items.
    fn refuses(&self) -> bool {
        self.refusals >= REPAIR_TRIES
    }

    fn is_empty(&self) -> bool {
        self.in_transfer.is_none() && self.marked.is_empty() && self.notices_due.is_empty()
    }
}

impl StaleSlots {
    /// Marks the copies of these slots on a node as stale.
    pub(crate) fn mark(&self, node: NodeId, slots: impl IntoIterator<Item = u32>) {
        self.update(node, |copies| slots.into_iter().for_each(|slot| copies.marked.mark(slot)));
    }

    /// Marks slots of a node that was unreachable as suspected. A comparison of digests may clear
    /// them. Slots that are already marked stay as they are. The next transfer begins at once.
    pub(crate) fn mark_maybe_stale(&self, node: NodeId, slots: impl IntoIterator<Item = u32>) {
        self.update(node, |copies| {
            copies.refusals = 0;
            copies.retry_at = None;
            slots.into_iter().for_each(|slot| copies.marked.suspect(slot));
        });
    }

    /// Marks slots in which a node missed a new write. The other owners will be notified.
    pub(crate) fn mark_missed(&self, node: NodeId, slots: impl IntoIterator<Item = u32>) {
        self.update(node, |copies| {
            for slot in slots {
                copies.mark_missed(slot);
                copies.notices_due.insert(slot);
            }
        });
    }

    /// Marks a slot after a stale notice from another owner. The notice is not passed on.
    pub(crate) fn mark_reported_stale(&self, node: NodeId, slot: u32) {
        self.update(node, |copies| copies.mark_missed(slot));
    }

    /// Takes all slots of which the other owners have not been notified yet.
    pub(crate) fn take_notices(&self) -> BTreeMap<NodeId, SlotSet> {
        let mut copies = self.copies.locked();
        let due = copies.iter_mut().filter(|(_, copies)| !copies.notices_due.is_empty());
        let due = due.map(|(&node, copies)| (node, mem::take(&mut copies.notices_due))).collect();
        copies.retain(|_, copies| !copies.is_empty());
        self.are_any.store(!copies.is_empty(), Ordering::Release);
        due
    }

    /// Schedules another stale notice for this slot.
    pub(crate) fn notify_later(&self, node: NodeId, slot: u32) {
        self.update(node, |copies| copies.notices_due.insert(slot));
    }

    /// Schedules all stale notices again, because a node may not have received them. Returns
    /// whether there are any.
    pub(crate) fn repeat_notices(&self) -> bool {
        for copies in self.copies.locked().values_mut() {
            let missed = copies.missed().collect::<Vec<_>>();
            copies.notices_due.extend(missed);
        }
        !self.has_no_missing_writes()
    }

    /// Whether no node is known to lack an acknowledged write.
    pub(crate) fn has_no_missing_writes(&self) -> bool {
        self.copies.locked().values().all(|copies| copies.missed().next().is_none())
    }

    /// Whether a node may lack an acknowledged write that has not been transferred to it yet.
    pub(crate) fn has_missed(&self, node: NodeId) -> bool {
        self.copies.locked().get(&node).is_some_and(|copies| copies.missed().next().is_some())
    }

    /// Clears the missed writes of a node that gets all items from all other nodes anyway.
    pub(crate) fn clear_missed_writes(&self, node: NodeId) {
        self.update(node, |copies| {
            copies.notices_due = SlotSet::default();
            let scopes = iter::once(&mut copies.marked).chain(&mut copies.in_transfer);
            scopes.for_each(|scope| scope.missed = SlotSet::default());
        });
    }

    /// Takes all marks of a node for a transfer, if there are any. No other transfer to the node
    /// may be in progress.
    pub(crate) fn begin_transfer(&self, node: NodeId) -> Option<TransferScope> {
        self.update(node, |copies| {
            if !copies.marked.is_empty() {
                copies.in_transfer = Some(mem::take(&mut copies.marked));
            }
            copies.in_transfer.clone()
        })
    }

    /// Ends the transfer to a node. After a lost transfer all marks count again.
    ///
    /// The slots of refused items were marked again, and are repeated after a pause. After some
    /// attempts they no longer keep the node from serving.
    pub(crate) fn end_transfer(&self, node: NodeId, outcome: TransferOutcome, now: Timestamp) {
        self.update(node, |copies| {
            let scope = copies.in_transfer.take().unwrap_or_default();
            copies.retry_at = Some(now.after_ms(REPAIR_PAUSE_MS));
            let is_over = match outcome {
                TransferOutcome::Done => {
                    copies.refusals = 0;
                    copies.retry_at = None;
                    true
                }
                TransferOutcome::Refused => {
                    copies.refusals += 1;
                    copies.refuses()
                }
                TransferOutcome::Lost => {
                    scope.stale.iter().for_each(|slot| copies.marked.mark(slot));
                    scope.maybe_stale.iter().for_each(|slot| copies.marked.suspect(slot));
                    false
                }
            };
            if !is_over {
                copies.marked.missed.extend(scope.missed.iter());
            }
        });
    }

    /// The number of stale slots of a node, without those in transfer.
    pub(crate) fn count(&self, node: NodeId) -> u32 {
        self.copies.locked().get(&node).map_or(0, |copies| copies.marked.len())
    }

    /// Whether a node has everything that this one has for it, or keeps refusing the rest.
    pub(crate) fn is_synced(&self, node: NodeId) -> bool {
        self.copies.locked().get(&node).is_none_or(|copies| copies.is_clean() || copies.refuses())
    }

    /// Whether no node has stale slots, or slots in transfer.
    pub(crate) fn are_all_synced(&self) -> bool {
        self.copies.locked().values().all(StaleCopies::is_clean)
    }

    /// Whether a slot is stale on a node, or being transferred to it.
    #[inline]
    pub(crate) fn has(&self, node: NodeId, slot: u32) -> bool {
        self.are_any.load(Ordering::Acquire)
            && self.copies.locked().get(&node).is_some_and(|copies| {
                copies.scopes().any(|scope| scope.has(slot, RecordKind::Tombstones))
            })
    }

    /// All stale slots by node, including those that are being transferred.
    pub(crate) fn lacking(&self) -> BTreeMap<NodeId, SlotSet> {
        let slots = |copies: &StaleCopies| {
            let sets = copies.scopes().flat_map(|scope| [&scope.stale, &scope.maybe_stale]);
            sets.flat_map(SlotSet::iter).collect()
        };
        self.copies.locked().iter().map(|(&node, copies)| (node, slots(copies))).collect()
    }

    /// The nodes to which a transfer may begin.
    pub(crate) fn due(&self, now: Timestamp) -> Vec<NodeId> {
        let is_due = |copies: &StaleCopies| {
            !copies.marked.is_empty()
                && copies.in_transfer.is_none()
                && copies.retry_at.is_none_or(|at| now >= at)
        };
        let copies = self.copies.locked();
        copies.iter().filter(|(_, copies)| is_due(copies)).map(|(&node, _)| node).collect()
    }

    /// Removes the marks of a node whose copies no longer count. A transfer in progress still ends
    /// by [`StaleSlots::end_transfer`].
    pub(crate) fn forget(&self, node: NodeId) {
        self.update(node, |copies| {
            let in_transfer = copies.in_transfer.take().map(|_| TransferScope::default());
            *copies = StaleCopies { in_transfer, ..StaleCopies::default() };
        });
    }

    /// Whether this is the first report of a slot by a read in this interval. Every read of a copy
    /// that cannot be repaired would report it again.
    pub(crate) fn is_first_report(&self, slot: u32, now: Timestamp) -> bool {
        let time = now.unix_ms() / REPAIR_PAUSE_MS;
        let mut reported = self.reported.locked();
        if reported.0 != time {
            *reported = (time, SlotSet::default());
        }
        let is_first = !reported.1.contains(slot);
        reported.1.insert(slot);
        is_first
    }

    /// Changes the marks of a node, and drops them once they are empty.
    fn update<R>(&self, node: NodeId, change: impl FnOnce(&mut StaleCopies) -> R) -> R {
        let mut all = self.copies.locked();
        let copies = all.entry(node).or_default();
        let result = change(copies);
        if copies.is_empty() {
            all.remove(&node);
        }
        self.are_any.store(!all.is_empty(), Ordering::Release);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);

    #[test]
    fn marks_count_once_and_are_taken_once() {
        let stale = StaleSlots::default();
        stale.mark(NodeId(1), [3, 255, 3]);
        stale.mark(NodeId(2), []);
        assert_eq!((stale.count(NodeId(1)), stale.due(NOW)), (2, vec![NodeId(1)]));
        let slots = stale.begin_transfer(NodeId(1)).unwrap().stale;
        assert!(slots.contains(3) && slots.contains(255) && !slots.contains(4));
        stale.end_transfer(NodeId(1), TransferOutcome::Done, NOW);
        assert!(stale.begin_transfer(NodeId(1)).is_none());
    }

    #[test]
    fn slots_in_transfer_count_as_stale_until_it_ends() {
        let stale = StaleSlots::default();
        let node = NodeId(1);
        let lacking = || -> Vec<u32> {
            stale.lacking().remove(&node).map_or(Vec::new(), |slots| slots.iter().collect())
        };
        stale.mark(node, [3, 4]);
        assert!(stale.begin_transfer(node).is_some());
        stale.mark(node, [9]);
        assert_eq!(lacking(), [3, 4, 9]);
        stale.end_transfer(node, TransferOutcome::Done, NOW);
        assert_eq!(lacking(), [9]);
    }

    #[test]
    fn certainly_stale_slots_are_not_suspected() {
        let stale = StaleSlots::default();
        let node = NodeId(1);
        stale.mark(node, [1]);
        stale.mark_maybe_stale(node, [1, 2, 3, 4, 5]);
        assert_eq!(stale.count(node), 5);
        stale.mark(node, [2]);
        stale.mark_missed(node, [3]);
        stale.mark_reported_stale(node, 4);
        // After a lost transfer all marks count again.
        for lost in [true, false] {
            let scope = stale.begin_transfer(node).unwrap();
            assert_eq!(scope.stale.iter().collect::<Vec<_>>(), [1, 2, 3, 4], "{lost}");
            assert_eq!(scope.maybe_stale.iter().collect::<Vec<_>>(), [5], "{lost}");
            let outcome = if lost { TransferOutcome::Lost } else { TransferOutcome::Done };
            stale.end_transfer(node, outcome, NOW);
        }
        stale.mark_maybe_stale(node, [6]);
        stale.forget(node);
        stale.mark_maybe_stale(node, []);
        assert!(stale.begin_transfer(node).is_none());
    }

    #[test]
    fn notices_can_be_repeated_until_the_transfer_ends() {
        let stale = StaleSlots::default();
        let node = NodeId(1);
        stale.mark(node, [1]);
        stale.mark_reported_stale(node, 2);
        let notices_due = || -> Vec<u32> {
            stale.take_notices().remove(&node).map_or(Vec::new(), |slots| slots.iter().collect())
        };
        assert!(
            notices_due().is_empty() && stale.has_missed(node),
            "the other owners need no notice"
        );
        stale.mark_missed(node, [3, 4, 255]);
        assert_eq!(notices_due(), [3, 4, 255]);
        assert!(notices_due().is_empty());
        // Each missed write counts, even in a marked slot: nodes with an earlier notice may already
        // have transferred what they had by then.
        stale.mark_missed(node, [3]);
        stale.notify_later(node, 9);
        assert_eq!(notices_due(), [3, 9]);
        assert!(stale.repeat_notices());
        assert_eq!(notices_due(), [2, 3, 4, 255]);
        assert_eq!(stale.begin_transfer(node).unwrap().len(), 5);
        assert!(stale.has_missed(node), "the transfer has not ended");
        assert!(stale.repeat_notices());
        assert_eq!(notices_due(), [2, 3, 4, 255]);
        stale.mark_missed(node, [7]);
        stale.end_transfer(node, TransferOutcome::Done, NOW);
        assert!(stale.has_missed(node), "it missed another write during the transfer");
        assert_eq!(notices_due(), [7]);
        assert!(stale.begin_transfer(node).is_some());
        stale.end_transfer(node, TransferOutcome::Refused, NOW);
        assert!(stale.has_missed(node), "the transfer failed");
        stale.mark(node, [7]);
        assert!(stale.begin_transfer(node).is_some());
        stale.end_transfer(node, TransferOutcome::Done, NOW);
        assert!(
            !stale.has_missed(node) && stale.has_no_missing_writes() && !stale.repeat_notices()
        );
    }

    #[test]
    fn a_slot_is_reported_once_in_each_interval() {
        let stale = StaleSlots::default();
        let at = |ms| Timestamp::from_unix_ms(ms);
        let reports = [(7, 0), (7, 1), (8, 1), (7, REPAIR_PAUSE_MS - 1), (7, REPAIR_PAUSE_MS)];
        let is_first = reports.map(|(slot, ms)| stale.is_first_report(slot, at(ms)));
        assert_eq!(is_first, [true, false, true, false, true]);
    }
}
