//! The queue of slot transfers, with the scope and the progress of each. The controller adds them on
//! the control thread, and the transfer thread carries them out.

use crate::copies::batch::CopyCall;
use ringcached_ring::NodeId;
use ringcached_sync::{Locked, SlotSet};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The slot transfers to other nodes, with their progress.
#[derive(Debug, Default)]
pub struct Transfers {
    state: Mutex<TransferState>,
    wakeup: Notify,
    items: AtomicU64,
    bytes: AtomicU64,
    is_paused: AtomicBool,
    /// The current rate limit; zero if nothing is transferred or no limit applies.
    bytes_per_s: AtomicU64,
}

#[derive(Debug, Default)]
struct TransferState {
    requested: BTreeMap<NodeId, SyncScope>,
    /// The periodic check, until the transfer thread takes it.
    check: BTreeMap<NodeId, SyncScope>,
    check_state: CheckState,
    running: BTreeMap<NodeId, RunningTransfer>,
    /// How often the present ring change has repeated its `fill`. None while the ring is settled.
    repeats: Option<u32>,
    /// The greatest progress of any transfer to each node in the present ring change.
    furthest: BTreeMap<NodeId, f64>,
    advances: u64,
}

impl TransferState {
    /// The progress of a transfer. In a ring change, a retry stands still until it has caught up.
    fn progress_of(&self, transfer: &RunningTransfer) -> TransferProgress {
        let mut progress = transfer.shown();
        if transfer.repeats.is_some()
            && let Some(&furthest) = self.furthest.get(&progress.to)
        {
            progress.share_done = progress.share_done.max(furthest);
        }
        progress
    }

    fn forget_ring_change(&mut self) {
        self.repeats = None;
        self.furthest.clear();
        self.running.retain(|_, transfer| !transfer.awaits_retry);
    }
}

#[derive(Debug)]
struct RunningTransfer {
    progress: TransferProgress,
    /// The ring change's repeats when the transfer began.
    repeats: Option<u32>,
    /// Its last attempt has failed, and the next has not begun.
    awaits_retry: bool,
}

/// The part of a ring change's progress that is set aside for repeats of its `fill`. They have little
/// to send, because the data has moved already.
const REPEATS_SHARE: f64 = 0.01;

impl RunningTransfer {
    /// The progress for operators, in which each `fill` goes on where the last one has ended. It has
    /// to keep growing, because a drain gives up if it stands still.
    fn shown(&self) -> TransferProgress {
        let Some(repeats) = self.repeats else { return self.progress };
        let done_after =
            |fills: u32| if fills == 0 { 0.0 } else { 1.0 - REPEATS_SHARE / f64::from(fills) };
        let start = done_after(repeats);
        let share_done = start + (done_after(repeats + 1) - start) * self.progress.share_done;
        TransferProgress { share_done, ..self.progress }
    }
}

/// What has become of the last periodic check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CheckState {
    /// It was requested, and has not ended.
    Running,
    /// It has ended, or there has been none yet.
    #[default]
    Done,
    /// It gave way to a more urgent transfer.
    Interrupted,
}

/// The progress of a slot transfer to one node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TransferProgress {
    /// The receiver.
    pub to: NodeId,
    /// The number of slots whose items are transferred.
    pub slots: u32,
    /// The finished part, from 0 to 1.
    pub share_done: f64,
    /// Items sent so far.
    pub items: u64,
    /// Bytes sent so far.
    pub bytes: u64,
    /// The average rate since the start of the transfer.
    pub bytes_per_s: u64,
    /// The estimated seconds until the end; `None` if that is not known yet.
    pub left_s: Option<f64>,
}

impl TransferProgress {
    /// A transfer that has sent nothing yet.
    #[must_use]
    pub fn new(to: NodeId, slots: u32) -> Self {
        Self { to, slots, share_done: 0.0, items: 0, bytes: 0, bytes_per_s: 0, left_s: None }
    }

    /// Updates the estimate after a part of the memory was scanned.
    fn update_progress(&mut self, share_done: f64, elapsed: Duration) {
        let took_s = elapsed.as_secs_f64();
        // The estimate dips when a pass lists more items ahead, or when the store grows.
        let share_done = share_done.max(self.share_done);
        self.share_done = share_done;
        self.bytes_per_s = (self.bytes as f64 / took_s.max(0.001)) as u64;
        self.left_s = (share_done > 0.0).then(|| took_s * (1.0 - share_done).max(0.0) / share_done);
    }
}

/// How a transfer ended, the best outcome first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransferOutcome {
    /// All items were accepted.
    Done,
    /// The node refused some items, or this one had to withhold some.
    Refused,
    /// A message was not answered.
    Lost,
}

impl Transfers {
    /// Requests a transfer. No other transfer to this node may be in progress.
    pub fn request(&self, to: NodeId, scope: SyncScope) {
        self.state.locked().requested.insert(to, scope);
        self.wakeup.notify_one();
    }

    /// Takes all transfers that were requested since the last call.
    pub(crate) fn take_requested(&self) -> BTreeMap<NodeId, SyncScope> {
        std::mem::take(&mut self.state.locked().requested)
    }

    /// Requests the periodic check of these slots.
    pub fn request_check(&self, scopes: BTreeMap<NodeId, SyncScope>) {
        let mut state = self.state.locked();
        state.check_state = if scopes.is_empty() { CheckState::Done } else { CheckState::Running };
        state.check = scopes;
        self.wakeup.notify_one();
    }

    pub(crate) fn take_check(&self) -> BTreeMap<NodeId, SyncScope> {
        std::mem::take(&mut self.state.locked().check)
    }

    pub(crate) fn end_check(&self, state: CheckState) {
        self.state.locked().check_state = state;
    }

    /// What has become of the last periodic check.
    pub fn check_state(&self) -> CheckState {
        self.state.locked().check_state
    }

    /// Ends an attempt. In a ring change, one that has failed stays listed, or it would look finished.
    pub(crate) fn end(&self, to: NodeId, outcome: TransferOutcome) {
        let mut state = self.state.locked();
        if outcome == TransferOutcome::Done || state.repeats.is_none() {
            state.running.remove(&to);
        } else if let Some(transfer) = state.running.get_mut(&to) {
            transfer.awaits_retry = true;
            transfer.progress.left_s = None;
        }
    }

    /// Pauses all slot transfers. Messages in flight still arrive.
    pub fn pause(&self) {
        self.is_paused.store(true, Ordering::Relaxed);
    }

    /// Resumes slot transfers after a pause.
    pub fn resume(&self) {
        self.is_paused.store(false, Ordering::Relaxed);
        self.wake();
    }

    /// Whether slot transfers are paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    /// The progress of each running transfer.
    #[must_use]
    pub fn progress(&self) -> Vec<TransferProgress> {
        let state = self.state.locked();
        state.running.values().map(|transfer| state.progress_of(transfer)).collect()
    }

    /// The current rate limit, if a transfer is running and a limit applies.
    #[must_use]
    pub fn bytes_per_s(&self) -> Option<u64> {
        Some(self.bytes_per_s.load(Ordering::Relaxed)).filter(|&bytes| bytes > 0)
    }

    pub(crate) fn set_bytes_per_s(&self, bytes_per_s: Option<u64>) {
        self.bytes_per_s.store(bytes_per_s.unwrap_or(0), Ordering::Relaxed);
    }

    /// Lists these transfers as running.
    pub fn begin(&self, running: impl Iterator<Item = TransferProgress>) {
        let mut state = self.state.locked();
        let repeats = state.repeats;
        for progress in running {
            let transfer = RunningTransfer { progress, repeats, awaits_retry: false };
            state.running.insert(progress.to, transfer);
        }
    }

    /// Has the transfers that begin from now on count as the first `fill` of a ring change.
    pub fn begin_ring_change(&self) {
        let mut state = self.state.locked();
        state.forget_ring_change();
        state.repeats = Some(0);
    }

    /// Has their progress go on from the end of the last `fill`, whose hand-over has failed.
    pub fn repeat_ring_change(&self) {
        *self.state.locked().repeats.get_or_insert(0) += 1;
    }

    /// Has each new transfer count for itself again.
    pub fn end_ring_change(&self) {
        self.state.locked().forget_ring_change();
    }

    /// Updates the progress of these transfers after a part of the memory was scanned.
    pub(crate) fn update_progress(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        share_done: f64,
        elapsed: Duration,
    ) {
        let state = &mut *self.state.locked();
        for node in nodes {
            let Some(transfer) = state.running.get_mut(&node) else { continue };
            transfer.progress.update_progress(share_done, elapsed);
            let reached = transfer.shown().share_done;
            let furthest = state.furthest.get(&node).copied().unwrap_or_default();
            if transfer.repeats.is_some() && reached > furthest {
                state.furthest.insert(node, reached);
                state.advances += 1;
            }
        }
    }

    /// How often a transfer of a ring change has come further, even without sending anything. One that
    /// fails and starts again counts only once it gets further than before.
    #[must_use]
    pub fn advances(&self) -> u64 {
        self.state.locked().advances
    }

    /// Counts messages that were sent. Only the transfer thread calls this.
    pub(crate) fn count(&self, calls: &[CopyCall]) {
        let mut state = self.state.locked();
        for call in calls {
            let (items, bytes) = call.size();
            self.items.fetch_add(items as u64, Ordering::Relaxed);
            self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            if let Some(RunningTransfer { progress, .. }) = state.running.get_mut(&call.receiver())
            {
                progress.items += items as u64;
                progress.bytes += bytes as u64;
            }
        }
    }

    /// Wakes the transfer thread.
    pub fn wake(&self) {
        self.wakeup.notify_one();
    }

    /// Waits until the transfer thread is woken.
    pub async fn woken(&self) {
        self.wakeup.notified().await;
    }

    /// Items and bytes sent to other nodes since the start. Repeated items count again.
    pub fn counts(&self) -> (u64, u64) {
        (self.items.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }
}

/// Why slots are synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncReason {
    /// The node joins or returns, becomes an owner, or has missed a write.
    #[default]
    Stale,
    /// Nothing is known to be missing. The sync gives way to all others, and nothing waits for it.
    Periodic,
}

/// The slots of one sync, after the comparison of their digests.
#[derive(Clone, Debug, Default)]
pub struct SyncScope {
    /// Why they are synced, which decides how urgent it is.
    pub reason: SyncReason,
    /// All slots of the sync.
    pub slots: SlotSet,
    /// Those whose items may differ.
    pub differing: SlotSet,
}

impl SyncScope {
    /// Stale slots that were not compared.
    #[must_use]
    pub fn all_of(slots: SlotSet) -> Self {
        Self { differing: slots.clone(), slots, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_never_runs_backwards() {
        let mut progress = TransferProgress::new(NodeId(2), 1);
        let percentages = [0.5, 0.25, 0.75].map(|estimate| {
            progress.update_progress(estimate, Duration::from_secs(1));
            (progress.share_done * 100.0) as u64
        });
        assert_eq!(percentages, [50, 50, 75]);
    }

    #[test]
    fn a_scan_advances_unless_it_only_makes_up_for_a_failed_one() {
        let transfers = Transfers::default();
        let to = NodeId(2);
        let scan_until = |scanned: f64| {
            transfers.begin(std::iter::once(TransferProgress::new(to, 1)));
            transfers.update_progress(std::iter::once(to), scanned, Duration::from_secs(1));
            transfers.advances()
        };
        transfers.begin_ring_change();
        assert_eq!([0.0, 0.5, 0.25, 0.75].map(scan_until), [0, 1, 1, 2]);
        transfers.repeat_ring_change();
        assert_eq!(scan_until(0.25), 3);
        transfers.begin_ring_change();
        assert_eq!(scan_until(0.25), 4);
    }

    #[test]
    fn a_repeated_fill_goes_on_where_the_last_one_ended() {
        let transfers = Transfers::default();
        let to = NodeId(2);
        let run = || {
            transfers.begin(std::iter::once(TransferProgress::new(to, 1)));
            [0.0, 0.5, 1.0].map(|scanned| {
                transfers.update_progress(std::iter::once(to), scanned, Duration::from_secs(1));
                (transfers.progress()[0].share_done * 1e4).round() as u64
            })
        };
        transfers.begin_ring_change();
        assert_eq!(run(), [0, 4950, 9900]);
        transfers.repeat_ring_change();
        assert_eq!(run(), [9900, 9925, 9950]);
        transfers.repeat_ring_change();
        assert_eq!(run(), [9950, 9958, 9967]);
        transfers.begin_ring_change();
        assert_eq!(run(), [0, 4950, 9900]);
        transfers.end_ring_change();
        assert_eq!(run(), [0, 5000, 10_000]);
    }

    #[test]
    fn a_lost_transfer_neither_looks_finished_nor_starts_from_zero() {
        let transfers = Transfers::default();
        let to = NodeId(2);
        let percent = || Some((transfers.progress().first()?.share_done * 100.0).ceil() as u64);
        let attempt = |scanned, outcome| {
            transfers.begin(std::iter::once(TransferProgress::new(to, 1)));
            let at_start = percent();
            transfers.update_progress(std::iter::once(to), scanned, Duration::from_secs(1));
            transfers.end(to, outcome);
            [at_start, percent()]
        };
        transfers.begin_ring_change();
        assert_eq!(attempt(0.5, TransferOutcome::Lost), [Some(0), Some(50)]);
        assert_eq!(attempt(0.25, TransferOutcome::Lost), [Some(50), Some(50)]);
        assert_eq!(attempt(1.0, TransferOutcome::Done), [Some(50), None]);

        transfers.begin_ring_change();
        assert_eq!(attempt(0.25, TransferOutcome::Lost), [Some(0), Some(25)]);
        transfers.end_ring_change();
        assert_eq!(percent(), None, "the receiver may be gone for good");
        assert_eq!(attempt(0.25, TransferOutcome::Lost), [Some(0), None]);
    }
}
