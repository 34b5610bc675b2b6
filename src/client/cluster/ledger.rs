//! The state that a client keeps about its writes, and that must outlive its process.
//!
//! It has three parts:
//!
//! - The **pending** list has the cleanups that are waiting to be sent. Their keys miss at this client.
//! - The **one-sided** list has the keys that were written without a majority. It has no effect while the client stays
//!   on that side. It is merged into the pending list if the client moves to a side that lacks those writes, and is
//!   discarded if the side becomes a majority.
//! - `PartitionSides` says which nodes lack the client's writes.
//!
//! Suppose that a proxy writes `k` on A while B is cut off, crashes, and then only reaches B. Without this state, the
//! new process would serve B's old value.
//!
//! Every change is a [`LedgerChange`], which can be encoded and applied again. A snapshot is just a sequence of such
//! changes, so the state file and upgrades use the same format.

use super::clock::ClockHistory;
use super::side::{NodeView, PartitionSides};
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{BorrowDecode, Encode};
use ringcached_delivery::{CleanupList, KeyCleanup, Orphans, PendingFlush, PendingList};
use ringcached_protocol::item::{Key, Timestamp};
use std::mem;
use tracing::error;

/// The bincode configuration. Its 16 MiB limit is far above the size of any change, and bounds what a corrupt length
/// can allocate.
const CODEC: Configuration<LittleEndian, Varint, Limit<{ 16 << 20 }>> =
    bincode::config::standard().with_limit();

/// The version of the record format. Batches with another version are ignored.
const FORMAT_VERSION: u8 = 1;

/// The journal is compacted once it is this much larger than the lists that it describes.
const JOURNAL_SLACK_BYTES: usize = 1 << 20;

const OTHER_CLUSTER: &str = "it belongs to another cluster than the one that has answered";

/// A client's pending cleanups, and its record of which nodes lack its writes.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pending: PendingList,
    /// The writes acknowledged without a majority. They become pending removals if the client moves to another side.
    one_sided_writes: PendingList,
    /// Orphans end with their batches, so they are not saved for a successor process.
    orphans: Orphans,
    sides: PartitionSides,
    clock: ClockHistory,
    /// The seed of the cluster's ring, once it is known.
    cluster_seed: Option<u64>,
    /// When records were restored, if their cluster has yet to be checked against the one that the client reaches.
    restored_at: Option<Timestamp>,
    /// `None` unless journaling is on.
    journal: Option<LedgerJournal>,
}

#[derive(Debug, Default)]
struct LedgerJournal {
    /// The encoded changes since the last call of `take_journal_update`.
    changes: Vec<u8>,
    /// The bytes appended since the last snapshot. `None` if there has been no snapshot yet.
    appended_bytes: Option<usize>,
}

/// A write that has to be made to the state file.
#[derive(Debug, PartialEq, Eq)]
pub enum JournalUpdate {
    /// Add this batch of records.
    Append(Vec<u8>),
    /// Replace the file's content with this batch of records, which is empty if there is no state to save.
    Replace(Vec<u8>),
}

/// Precedes the changes of a batch.
#[derive(Encode, BorrowDecode)]
struct JournalBatchHeader {
    format: u8,
    cluster_seed: Option<u64>,
    clock: ClockHistory,
    /// When the batch was written, by the client's own clock.
    now_ms: u64,
    /// When the batch was written, by a clock that the client shares with a successor process.
    shared_clock_ms: u64,
}

/// Selects one of the ledger's two lists: the pending cleanups, or the keys written without a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(super) enum LedgerList {
    Pending,
    OneSided,
}

#[derive(Debug, Encode, BorrowDecode)]
enum LedgerChange<'a> {
    AddCleanup(LedgerList, &'a [u8], KeyCleanup),
    AddFlush(LedgerList, PendingFlush),
    CountDropped(LedgerList, u64),
    FinishCleanup(&'a [u8], u64),
    FinishFlush(u64),
    /// Turns the writes that were acknowledged without a majority into pending removals.
    MoveOneSidedToPending,
    /// Replaces the record of which nodes have the writes. If it has no minority writes any more, the one-sided list is
    /// cleared.
    PartitionSides(PartitionSides),
}

impl Ledger {
    #[inline]
    pub(super) fn pending(&self) -> &PendingList {
        &self.pending
    }

    pub(super) fn sides(&self) -> &PartitionSides {
        &self.sides
    }

    pub(super) fn clock(&self) -> ClockHistory {
        self.clock
    }

    /// Changes to the clock history are not journaled by themselves, but saved along with the next other change.
    pub(super) fn clock_mut(&mut self) -> &mut ClockHistory {
        &mut self.clock
    }

    pub(super) fn add_to(&mut self, list: LedgerList, key: &[u8], cleanup: KeyCleanup) {
        // Only journal the first dropped entry. A full list would otherwise cost a write to the journal for every
        // request.
        let dropped = self.list_mut(list).dropped();
        if self.list_mut(list).add(key, cleanup) {
            self.append_to_journal(&LedgerChange::AddCleanup(list, key, cleanup));
        } else if dropped == 0 {
            self.append_to_journal(&LedgerChange::CountDropped(list, 1));
        }
    }

    pub(super) fn add_flush(&mut self, list: LedgerList, flush: PendingFlush, now: Timestamp) {
        self.commit(LedgerChange::AddFlush(list, flush), now);
    }

    pub(super) fn finish_flush(&mut self, write_id: u64, now: Timestamp) {
        self.commit(LedgerChange::FinishFlush(write_id), now);
    }

    /// Records that a write was acknowledged with this view. Returns whether that has changed anything.
    pub(super) fn record_write(&mut self, view: &NodeView, serial: u64, now: Timestamp) -> bool {
        self.change_sides(now, |sides| sides.record_write(view, serial, now))
    }

    /// Switches to the side of the partition that `view` belongs to. That side must have all writes that a majority has
    /// acknowledged.
    ///
    /// If the side lacks the writes that were acknowledged without a majority, they become pending removals, and their
    /// number is returned.
    pub(super) fn use_side(
        &mut self,
        view: &NodeView,
        serial: u64,
        now: Timestamp,
    ) -> Option<usize> {
        let moved = (!self.sides.has_minority_writes_in(view)).then(|| self.one_sided_writes.len());
        if moved.is_some() {
            self.commit(LedgerChange::MoveOneSidedToPending, now);
            // Record which nodes are missing now, because the removals may be acknowledged by other nodes that have yet
            // to notice the split.
            if view.has_majority {
                self.record_write(view, serial, now);
            }
        }
        self.change_sides(now, |sides| sides.update_from_view(view, serial, now));
        moved
    }

    fn change_sides(&mut self, now: Timestamp, change: impl FnOnce(&mut PartitionSides)) -> bool {
        let mut sides = self.sides.clone();
        change(&mut sides);
        if sides == self.sides {
            return false;
        }
        if sides.has_nothing_to_save() && self.sides.has_nothing_to_save() {
            self.sides = sides;
        } else {
            self.commit(LedgerChange::PartitionSides(sides), now);
        }
        true
    }

    fn list_mut(&mut self, list: LedgerList) -> &mut PendingList {
        match list {
            LedgerList::Pending => &mut self.pending,
            LedgerList::OneSided => &mut self.one_sided_writes,
        }
    }

    fn commit(&mut self, change: LedgerChange<'_>, now: Timestamp) {
        self.append_to_journal(&change);
        self.apply(change, now);
    }

    fn apply(&mut self, change: LedgerChange<'_>, now: Timestamp) {
        match change {
            LedgerChange::AddCleanup(list, key, cleanup) => {
                _ = self.list_mut(list).add(key, cleanup);
            }
            LedgerChange::AddFlush(list, flush) => self.list_mut(list).add_flush(flush, now),
            LedgerChange::CountDropped(list, count) => self.list_mut(list).add_dropped(count),
            LedgerChange::FinishCleanup(key, write_id) => _ = self.pending.finish(key, write_id),
            LedgerChange::FinishFlush(write_id) => self.pending.finish_flush(write_id),
            LedgerChange::MoveOneSidedToPending => {
                self.pending.merge(mem::take(&mut self.one_sided_writes), now);
                self.sides.forget_minority_writes();
            }
            LedgerChange::PartitionSides(sides) => {
                if !sides.has_minority_writes() {
                    self.one_sided_writes = PendingList::default();
                }
                self.sides = sides;
            }
        }
    }

    fn append_to_journal(&mut self, change: &LedgerChange<'_>) {
        if let Some(journal) = &mut self.journal {
            encode(change, &mut journal.changes);
        }
    }

    /// Turns journaling on or off. The first update after turning it on is a snapshot.
    pub(super) fn set_journaling(&mut self, is_on: bool) {
        self.journal = is_on.then(LedgerJournal::default);
    }

    /// Whether [`Self::take_journal_update`] has anything to return.
    #[inline]
    pub(super) fn has_journal_update(&self) -> bool {
        let is_behind = |journal: &LedgerJournal| {
            !journal.changes.is_empty() || journal.appended_bytes.is_none()
        };
        self.journal.as_ref().is_some_and(is_behind)
    }

    /// Takes the changes since the last call. `shared_clock_ms` is the time by a clock that a successor process shares.
    pub(super) fn take_journal_update(
        &mut self,
        now: Timestamp,
        shared_clock_ms: u64,
    ) -> Option<JournalUpdate> {
        let journal = self.journal.as_mut()?;
        let changes = mem::take(&mut journal.changes);
        let bytes_max = self.pending.bytes() + self.one_sided_writes.bytes() + JOURNAL_SLACK_BYTES;
        let is_empty = self.pending.is_empty() && self.sides.has_nothing_to_save();
        let Some(appended) = journal.appended_bytes.filter(|&bytes| bytes < bytes_max && !is_empty)
        else {
            journal.appended_bytes = Some(0);
            let snapshot = if is_empty { Vec::new() } else { self.snapshot(now, shared_clock_ms) };
            return Some(JournalUpdate::Replace(snapshot));
        };
        let mut batch = self.encode_batch_header(now, shared_clock_ms);
        batch.extend(changes);
        self.journal.as_mut()?.appended_bytes = Some(appended + batch.len());
        Some(JournalUpdate::Append(batch))
    }

    fn encode_batch_header(&self, now: Timestamp, shared_clock_ms: u64) -> Vec<u8> {
        let mut batch = Vec::new();
        let head = JournalBatchHeader {
            format: FORMAT_VERSION,
            cluster_seed: self.cluster_seed,
            clock: self.clock,
            now_ms: now.unix_ms(),
            shared_clock_ms,
        };
        encode(&head, &mut batch);
        batch
    }

    /// Encodes the complete state as a single batch.
    pub(super) fn snapshot(&self, now: Timestamp, shared_clock_ms: u64) -> Vec<u8> {
        let mut batch = self.encode_batch_header(now, shared_clock_ms);
        encode(&LedgerChange::PartitionSides(self.sides.clone()), &mut batch);
        for (list, entries) in
            [(LedgerList::Pending, &self.pending), (LedgerList::OneSided, &self.one_sided_writes)]
        {
            encode(&LedgerChange::CountDropped(list, entries.dropped()), &mut batch);
            for (key, cleanup) in entries.cleanups() {
                encode(&LedgerChange::AddCleanup(list, key, cleanup), &mut batch);
            }
            for flush in entries.flushes() {
                encode(&LedgerChange::AddFlush(list, flush.clone()), &mut batch);
            }
        }
        batch
    }

    /// Applies a batch from a previous process, up to the first record that can't be decoded. `shared_clock_ms` is
    /// `None` if the two processes share no clock. The batch is then treated as if it had just been written, which is
    /// safe because later timestamps only make its removals delete more items.
    ///
    /// Returns false if the batch has another format or belongs to another cluster, and so was ignored.
    pub(super) fn restore(
        &mut self,
        mut batch: &[u8],
        now: Timestamp,
        shared_clock_ms: Option<u64>,
    ) -> bool {
        let Some(head) =
            decode::<JournalBatchHeader>(&mut batch).filter(|head| head.format == FORMAT_VERSION)
        else {
            log_lost_state("this release cannot read it");
            return false;
        };
        if self.cluster_seed.zip(head.cluster_seed).is_some_and(|(own, other)| own != other) {
            log_lost_state(OTHER_CLUSTER);
            return false;
        }
        if self.cluster_seed.is_none() && head.cluster_seed.is_some() {
            self.cluster_seed = head.cluster_seed;
            self.restored_at = Some(now);
        }
        let ago_ms = shared_clock_ms
            .map(|shared_clock_ms| shared_clock_ms.saturating_sub(head.shared_clock_ms));
        let convert = |ms: u64| match ago_ms {
            Some(ago_ms) => {
                ms.saturating_add(now.unix_ms()).saturating_sub(head.now_ms.saturating_add(ago_ms))
            }
            None => now.unix_ms().saturating_add(ms.saturating_sub(head.now_ms)),
        };
        self.clock.merge_restored(head.clock, head.now_ms, convert);
        while let Some(mut change) = decode::<LedgerChange<'_>>(&mut batch) {
            match &mut change {
                LedgerChange::AddCleanup(_, key, _) if Key::new(key).is_err() => break,
                LedgerChange::AddCleanup(_, _, cleanup) => cleanup.at_ms = convert(cleanup.at_ms),
                LedgerChange::AddFlush(_, flush) => flush.due_ms = convert(flush.due_ms),
                LedgerChange::PartitionSides(sides) => sides.adapt_restored(convert),
                _ => {}
            }
            self.commit(change, now);
        }
        true
    }

    /// Records which cluster the client has reached, and drops any state that was restored for another one. A
    /// standalone node has no seed.
    pub(super) fn set_cluster(&mut self, seed: Option<u64>, now: Timestamp) {
        let before = mem::replace(&mut self.cluster_seed, seed);
        let Some(restored_at) = self.restored_at.take() else { return };
        if before == seed {
            return;
        }
        log_lost_state(OTHER_CLUSTER);
        let all = mem::take(&mut self.pending);
        let is_own = |ms| (restored_at.unix_ms() + 1..=now.unix_ms()).contains(&ms);
        for (key, cleanup) in all.cleanups().filter(|(_, cleanup)| is_own(cleanup.at_ms)) {
            self.pending.add(key, cleanup);
        }
        for flush in all.flushes().iter().filter(|flush| is_own(flush.due_ms)) {
            self.pending.add_flush(flush.clone(), now);
        }
        self.apply(LedgerChange::PartitionSides(PartitionSides::default()), now);
        self.set_journaling(self.journal.is_some());
    }
}

impl CleanupList for Ledger {
    #[inline]
    fn is_clear(&self) -> bool {
        self.pending.is_empty() && self.orphans.is_empty()
    }

    fn inspect<R>(&self, look: impl FnOnce(&PendingList, &Orphans) -> R) -> R {
        look(&self.pending, &self.orphans)
    }

    fn change_orphans<R>(&mut self, change: impl FnOnce(&mut Orphans) -> R) -> R {
        change(&mut self.orphans)
    }

    fn add(&mut self, key: &[u8], cleanup: KeyCleanup) {
        self.add_to(LedgerList::Pending, key, cleanup);
    }

    fn finish(&mut self, key: &[u8], write_id: u64) {
        if self.pending.finish(key, write_id) {
            self.append_to_journal(&LedgerChange::FinishCleanup(key, write_id));
        }
    }
}

fn log_lost_state(reason: &str) {
    error!(
        "dropping the state of the previous process, because {reason}. Its pending removals are lost. If you \
         cannot accept old values in the cluster that it has used, run `ringcached flush` there"
    );
}

fn encode(value: &impl Encode, out: &mut Vec<u8>) {
    bincode::encode_into_std_write(value, out, CODEC).expect("a vector takes all bytes");
}

fn decode<'a, T: BorrowDecode<'a, ()>>(bytes: &mut &'a [u8]) -> Option<T> {
    let (value, len) = bincode::borrow_decode_from_slice(bytes, CODEC).ok()?;
    *bytes = &bytes[len..];
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_delivery::CleanupKind;

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    fn journaled() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.set_cluster(Some(1), at(0));
        ledger.set_journaling(true);
        assert_eq!(ledger.take_journal_update(at(0), 0), Some(JournalUpdate::Replace(Vec::new())));
        ledger
    }

    /// A batch in which `k` has failed at 1,000 ms, written 100 ms later at 5,000 ms of the shared clock.
    fn batch() -> Vec<u8> {
        let mut ledger = journaled();
        ledger.add_to(LedgerList::Pending, b"k", KeyCleanup::removal(7, at(1000)));
        match ledger.take_journal_update(at(1100), 5000) {
            Some(JournalUpdate::Append(batch)) => batch,
            other => panic!("{other:?}"),
        }
    }

    /// The next release reads these records from the state file, and in an upgrade.
    #[test]
    fn the_bytes_of_the_records_never_change() {
        let mut ledger = journaled();
        ledger.clock.observe(103..=103, at(100));
        assert_eq!(ledger.encode_batch_header(at(100), 200), [1, 1, 1, 1, 6, 0, 100, 200]);

        let view = NodeView {
            node: 1,
            clock_ms: 5,
            has_majority: true,
            detection_ms: 6,
            serving: [(1, 2)].into(),
            missing: [(3, 4)].into(),
            ..NodeView::default()
        };
        let mut sides = PartitionSides::default();
        sides.record_write(&view, 7, at(8));
        let removal = KeyCleanup::removal(7, at(8));
        let undo = KeyCleanup { kind: CleanupKind::Undo { first_sent_ms: 9 }, ..removal };
        let flush = PendingFlush { write_id: 7, prefix: (*b"p").into(), due_ms: 8 };
        for (change, golden) in [
            (
                LedgerChange::AddCleanup(LedgerList::Pending, b"k", removal),
                &[0, 0, 1, b'k', 7, 8, 0][..],
            ),
            (
                LedgerChange::AddCleanup(LedgerList::OneSided, b"k", undo),
                &[0, 1, 1, b'k', 7, 8, 1, 9],
            ),
            (LedgerChange::AddFlush(LedgerList::Pending, flush), &[1, 0, 7, 1, b'p', 8]),
            (LedgerChange::CountDropped(LedgerList::Pending, 7), &[2, 0, 7]),
            (LedgerChange::FinishCleanup(b"k", 7), &[3, 1, b'k', 7]),
            (LedgerChange::FinishFlush(7), &[4, 7]),
            (LedgerChange::MoveOneSidedToPending, &[5]),
            (LedgerChange::PartitionSides(sides), &[6, 1, 1, 2, 1, 3, 4, 1, 2, 5, 26, 7, 0, 0]),
        ] {
            let mut bytes = Vec::new();
            encode(&change, &mut bytes);
            assert_eq!(bytes, golden, "{change:?}");
        }
    }

    #[test]
    fn a_successor_knows_how_long_ago_a_write_has_failed_whatever_its_own_clock_shows() {
        for (shared_clock_ms, accepted_ms) in [(Some(5200), 89_700), (None, 90_000)] {
            let mut successor = Ledger::default();
            successor.restore(&batch(), at(90_000), shared_clock_ms);
            assert_eq!(
                successor.pending().cleanups_of(b"k"),
                [KeyCleanup::removal(7, at(accepted_ms))]
            );
        }
    }

    #[test]
    fn removals_for_another_cluster_are_dropped_but_newer_ones_are_not() {
        let mut successor = Ledger::default();
        successor.restore(&batch(), at(2000), None);
        successor.add_to(LedgerList::Pending, b"new", KeyCleanup::removal(8, at(2001)));
        successor.set_cluster(Some(2), at(2002));
        assert!(!successor.restore(&batch(), at(2003), None));
        let keys: Vec<_> = successor.pending().cleanups().map(|(key, _)| key).collect();
        assert_eq!(keys, [b"new"]);
    }

    #[test]
    fn the_journal_is_emptied_with_the_last_removal_and_untouched_by_healthy_writes() {
        let mut ledger = journaled();
        let view = NodeView { has_majority: true, serving: [(0, 1)].into(), ..NodeView::default() };
        assert!(ledger.record_write(&view, 1, at(0)) && !ledger.has_journal_update());
        ledger.add_to(LedgerList::Pending, b"k", KeyCleanup::removal(7, at(0)));
        ledger.finish(b"k", 7);
        assert_eq!(ledger.take_journal_update(at(0), 0), Some(JournalUpdate::Replace(Vec::new())));
    }

    #[test]
    fn a_journal_that_outgrows_its_lists_is_compacted() {
        let mut ledger = journaled();
        let is_compacted = |write_id| {
            ledger.add_to(
                LedgerList::Pending,
                &[b'k'; 200],
                KeyCleanup::removal(write_id, at(write_id)),
            );
            matches!(ledger.take_journal_update(at(write_id), 0), Some(JournalUpdate::Replace(_)))
        };
        assert!((0..JOURNAL_SLACK_BYTES as u64 / 200).any(is_compacted));
    }
}
