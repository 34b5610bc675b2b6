//! Failover recovery: recovers the last writes of a primary that went down. The primary and one
//! other owner may have acknowledged a write that never reached the next primary. So each remaining
//! owner sends the latest writes to the others, and the next primary serves nothing before it has
//! them all.
//!
//! Older writes have reached all owners, or the primary has sent notices about the stale copies.
//! Owners with such a notice transfer the slot. Each lease request carries the low watermark of
//! open versions: writes with an older version need no recovery.
//!
//! Each owner asks the others repeatedly, as long as they answer. Sending takes time, and a live
//! owner may not know of the failure yet. Until it does, it may still accept copies from the failed
//! node. During the recovery, reads from an owner say that it may lack writes.
//!
//! With two copies, the remaining owner has every acknowledged write, and waits for no other node.
//!
//! In every case the next primary waits until the leases of the failed node have ended, because
//! that node may still be alive.

use super::in_flight::InFlight;
use crate::peers::batch::OutgoingBatch;
use crate::router::Router;
use ringcached_cluster::{AfterFailure, MemberChange, MemberChangeKind, Members, NodeState};
use ringcached_protocol::item::{Timestamp, VERSION_AHEAD_MS};
use ringcached_ring::NodeId;
use ringcached_store::FullWalk;
use ringcached_wire::{Message, NodeGeneration, RecoverWrites, RecoveryStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

/// Maximum store regions that one step of a failover catch-up scans. The limit is high because
/// requests wait for the catch-up.
const RECOVERY_SCANS_MAX: usize = 256;

/// Maximum milliseconds of one step of a failover catch-up.
const RECOVERY_STEP_MS: u64 = 4;

/// The interval between two requests to a node that has not finished sending.
const REQUEST_MS: u64 = 100;

/// The generation that ended with this membership change, if any.
pub(crate) fn ended_generation(change: &MemberChange) -> Option<NodeGeneration> {
    let node = change.node;
    let generation = change.generation;
    match change.what {
        MemberChangeKind::Down => Some(NodeGeneration { node, generation }),
        // The node may have restarted before its failure was noticed.
        MemberChangeKind::Returned => {
            Some(NodeGeneration { node, generation: generation.saturating_sub(1) })
        }
        _ => None,
    }
}

/// Whether a node with this member list refuses copies from this generation, because the
/// generation has ended. A node that does not know it refuses its copies as soon as it is asked
/// for a recovery.
pub(crate) fn is_known_to_have_ended(ended: NodeGeneration, members: &Members) -> bool {
    members.find(ended.node).is_none_or(|member| {
        member.generation > ended.generation
            || member.generation == ended.generation && !member.is_live()
            // The node has stalled or stepped down, and executes nothing any more.
            || member.current_info().is_some_and(|info| info.state == NodeState::Joining)
    })
}

/// This node's part in failover recovery. Belongs to the control thread.
pub(crate) struct FailoverRecovery {
    router: Rc<Router>,
    /// A node that stays silent for this long is no longer waited for, because it cannot be
    /// reached.
    silence_max: Duration,
    /// The low watermark that each generation announced, in Unix milliseconds: only writes from
    /// then on may be missing somewhere.
    open_since: BTreeMap<NodeGeneration, u64>,
    /// The version of the newest write that was in memory at the start, less a margin, in Unix
    /// milliseconds.
    newest_at_start_ms: u64,
    /// Failed nodes whose writes are still to be sent: the generation, and the time of the first
    /// write.
    due: BTreeMap<NodeId, (u64, u64)>,
    pass: Option<RecoveryPass>,
    /// Failed nodes whose writes were sent.
    done: BTreeMap<NodeId, SentWrites>,
    /// Nodes that have not finished sending the writes of a failed node, by sender and failed node.
    awaited: BTreeMap<(NodeId, NodeId), AwaitedPeer>,
    /// Since when slots are held back.
    held_back_since: Option<Duration>,
}

/// One scan of this node's memory that sends recent writes to all other nodes.
struct RecoveryPass {
    failed: NodeId,
    writes: SentWrites,
    walk: FullWalk,
    /// The scan has covered the whole memory.
    is_scanned: bool,
    sent: InFlight,
}

/// The writes since this time that a failed node may have executed, and the nodes that get them.
struct SentWrites {
    generation: u64,
    since_ms: u64,
    receivers: BTreeSet<NodeId>,
}

struct AwaitedPeer {
    generation: u64,
    next_request_at: Timestamp,
    answered_at: Duration,
}

impl FailoverRecovery {
    /// `detection_time` is the time within which a failed node is normally detected.
    pub(crate) fn new(router: Rc<Router>, detection_time: Duration) -> Self {
        let newest_at_start_ms =
            router.shared().store.last_version().unix_ms().saturating_sub(VERSION_AHEAD_MS);
        Self {
            newest_at_start_ms,
            router,
            // About as long as the primary respects a lease that was not renewed: see `HeldLeases`.
            silence_max: 2 * detection_time,
            open_since: BTreeMap::new(),
            due: BTreeMap::new(),
            pass: None,
            done: BTreeMap::new(),
            awaited: BTreeMap::new(),
            held_back_since: None,
        }
    }

    /// Records the low watermark of a lease request. Every older write of this generation has
    /// reached all owners, or this node got a stale notice.
    pub(crate) fn record_open_since(&mut self, instance: NodeGeneration, open_since_ms: u64) {
        self.open_since.insert(instance, open_since_ms);
    }

    /// Assumes that older writes are safe, for a generation that has sent no lease request yet.
    /// Only writes after this node's own start then matter.
    pub(crate) fn assume_open_since(&mut self, instance: NodeGeneration) {
        self.open_since.entry(instance).or_insert(self.newest_at_start_ms);
    }

    /// Starts the recovery for nodes that have failed or restarted, before the view changes. Their
    /// slots are held back until [`FailoverRecovery::step`] releases them.
    pub(crate) fn peers_stopped_executing(&mut self, ended: &[NodeGeneration], now: Timestamp) {
        let executed = |ended: &&NodeGeneration| self.router.executes(ended.node);
        let failed: Vec<NodeGeneration> = ended.iter().filter(executed).copied().collect();
        if failed.is_empty() {
            return;
        }
        let nodes: BTreeSet<NodeId> = failed.iter().map(|ended| ended.node).collect();
        let AfterFailure { new_primary_of, shared, other_owners } = self.router.slots_after(&nodes);
        self.hold_back(&new_primary_of);
        if self.router.copies_per_key() < 3 {
            return;
        }
        self.router.cluster().slots_missing_writes_here.add(&shared);
        let answered_at = self.router.shared().elapsed();
        for &ended in &failed {
            self.schedule(ended);
            for &other in &other_owners {
                let generation = ended.generation;
                let awaited = AwaitedPeer { generation, next_request_at: now, answered_at };
                self.awaited.insert((other, ended.node), awaited);
            }
        }
    }

    /// Forgets a node that is no longer a member.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.open_since.retain(|instance, _| instance.node != node);
        self.done.remove(&node);
    }

    /// Holds back slots that this node takes over from nodes which may still execute.
    pub(crate) fn hold_back(&mut self, slots: &[u32]) {
        if !slots.is_empty() {
            self.router.cluster().held_back.add(slots);
            self.held_back_since.get_or_insert(self.router.shared().elapsed());
        }
    }

    /// Serves the slots that were held back.
    fn release_slots(&mut self) {
        self.router.cluster().held_back.clear();
        if let Some(since) = self.held_back_since.take() {
            let waited = self.router.shared().elapsed().saturating_sub(since);
            self.router.cluster().failovers.count(waited);
        }
    }

    fn schedule(&mut self, ended: NodeGeneration) {
        let NodeGeneration { node, generation } = ended;
        let first = NodeGeneration { node, generation: 0 };
        // Without a lease request from the node, every write may be missing.
        let announced = self.open_since.range(first..=ended).next_back();
        let open_since_ms = announced.map_or(0, |(_, &ms)| ms);
        self.open_since.retain(|other, _| other.node != node || other.generation > generation);
        let earlier = self.done.get(&node).filter(|done| done.generation >= generation);
        let since_ms = earlier.map_or(open_since_ms, |done| done.since_ms);
        let due = self.due.entry(node).or_insert((generation, since_ms));
        *due = (due.0.max(generation), due.1.min(since_ms));
    }

    /// Handles a request for the recent writes of a failed node. `is_known` tells whether this node
    /// already knows of the failure.
    pub(crate) fn handle_request(
        &mut self,
        from: NodeId,
        ended: NodeGeneration,
        is_known: bool,
        now: Timestamp,
    ) {
        let is_sending = self.due.contains_key(&ended.node)
            || self.pass.as_ref().is_some_and(|pass| pass.failed == ended.node);
        // After an earlier failure of the same generation, the last recovery does not cover the
        // writes since.
        let is_done = is_known && !is_sending && self.has_sent(from, ended);
        if is_known && !is_done && !is_sending {
            self.schedule(ended);
        }
        self.report(from, ended, is_done && !self.router.cluster().stale.has_missed(from), now);
    }

    fn has_sent(&self, to: NodeId, ended: NodeGeneration) -> bool {
        let done = self.done.get(&ended.node);
        done.is_some_and(|done| done.generation >= ended.generation && done.receivers.contains(&to))
    }

    fn report(&self, to: NodeId, ended: NodeGeneration, is_complete: bool, now: Timestamp) {
        let NodeGeneration { node: NodeId(node), generation } = ended;
        let floor = self.router.shared().store.flush_floor(now).0;
        let status = RecoveryStatus { floor, node, generation, is_complete };
        self.router.cluster().tell(to, &Message::RecoveryStatus(status));
    }

    /// Handles the answer of a node: whether it has sent all recent writes of the failed node.
    pub(crate) fn handle_status(&mut self, node: NodeId, ended: NodeGeneration, is_complete: bool) {
        let key = (node, ended.node);
        let Some(awaited) = self.awaited.get_mut(&key) else { return };
        awaited.answered_at = self.router.shared().elapsed();
        if is_complete && ended.generation >= awaited.generation {
            self.awaited.remove(&key);
        }
    }

    /// Whether this node still searches its memory for writes that other nodes wait for.
    pub(crate) fn is_scanning(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| !pass.is_scanned && !pass.sent.are_full())
    }

    /// Whether no recovery is in progress and no slot is held back.
    pub(crate) fn is_idle(&self) -> bool {
        self.due.is_empty()
            && self.pass.is_none()
            && self.awaited.is_empty()
            && !self.router.cluster().held_back.are_any()
            && !self.router.cluster().slots_missing_writes_here.are_any()
    }

    /// Continues the recovery, and releases the slots once it is done. `may_take_over` tells
    /// whether the leases of the failed nodes have ended.
    pub(crate) fn step(&mut self, now: Timestamp, may_take_over: bool) {
        self.request_writes(now);
        if self.awaited.is_empty() {
            self.router.cluster().slots_missing_writes_here.clear();
            if may_take_over {
                self.release_slots();
            }
        }
        if self.pass.is_none() {
            self.pass = self.due.pop_first().map(|(failed, (generation, since_ms))| {
                let receivers = self.router.live_others().into_iter().collect();
                RecoveryPass {
                    failed,
                    writes: SentWrites { generation, since_ms, receivers },
                    walk: FullWalk::default(),
                    is_scanned: false,
                    sent: InFlight::default(),
                }
            });
        }
        let Some(mut pass) = self.pass.take() else { return };
        // Slots of lost copies are marked stale. No receiver is told that it has everything before
        // they are transferred.
        pass.sent.reap(Waker::noop());
        self.continue_pass(&mut pass, now);
        if !pass.is_scanned || !pass.sent.is_empty() {
            self.pass = Some(pass);
            return;
        }
        let RecoveryPass { failed, writes, .. } = pass;
        let ended = NodeGeneration { node: failed, generation: writes.generation };
        // The other receivers ask again.
        for &to in
            writes.receivers.iter().filter(|&&to| !self.router.cluster().stale.has_missed(to))
        {
            self.report(to, ended, true, now);
        }
        self.done.insert(failed, writes);
    }

    fn request_writes(&mut self, now: Timestamp) {
        let router = &self.router;
        let cluster = self.router.cluster();
        let at = router.shared().elapsed();
        self.awaited.retain(|&(node, failed), awaited| {
            // A failed node that executes again was synced by all others, so no node will report
            // the end of the recovery.
            let is_over = router.executes(failed);
            let stays =
                !is_over && router.is_live(node) && at < awaited.answered_at + self.silence_max;
            if stays && now >= awaited.next_request_at {
                awaited.next_request_at = now.after_ms(REQUEST_MS);
                let request = RecoverWrites { node: failed.0, generation: awaited.generation };
                cluster.tell(node, &Message::RecoverWrites(request));
            }
            stays
        });
    }

    /// Sends messages until the in-flight window is full or the time for this step is over.
    fn continue_pass(&self, pass: &mut RecoveryPass, now: Timestamp) {
        let until = self.router.shared().elapsed() + Duration::from_millis(RECOVERY_STEP_MS);
        for _ in 0..RECOVERY_SCANS_MAX {
            if pass.is_scanned || pass.sent.are_full() || self.router.shared().elapsed() >= until {
                return;
            }
            let mut batch = OutgoingBatch::default();
            let walk = &mut pass.walk;
            let failed = pass.failed;
            let since_ms = pass.writes.since_ms;
            pass.is_scanned =
                !self.router.gather_recent_writes(walk, now, failed, since_ms, &mut batch);
            if !batch.is_empty() {
                batch.wait_for_all();
                let bytes = batch.bytes;
                pass.sent.push(self.router.send(batch, now), bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    #[test]
    fn a_failover_lasts_until_its_slots_are_served() {
        let clock_ms = Arc::new(AtomicU64::new(START_MS));
        let mut shared = node_of(&[ME, OTHER], &clock_ms);
        let ticks = Arc::clone(&clock_ms);
        let elapsed = move || Duration::from_millis(ticks.load(Ordering::Relaxed) - START_MS);
        Arc::get_mut(&mut shared).unwrap().elapsed = Box::new(elapsed);
        let cluster = Arc::clone(&shared.cluster);
        let router = Rc::new(Router::new(&shared, 0));
        let mut recovery = FailoverRecovery::new(router, Duration::ZERO);
        recovery.step(shared.now(), true);
        assert_eq!(cluster.failovers.counts(), (0, Duration::ZERO), "no node has failed");
        let ended = NodeGeneration { node: OTHER, generation: 1 };
        recovery.peers_stopped_executing(&[ended], shared.now());
        let slots = cluster.held_back.len();
        assert!(slots > 0 && slots < shared.store.slots(), "{slots} slots had the other primary");
        clock_ms.fetch_add(70, Ordering::Relaxed);
        recovery.step(shared.now(), false);
        assert_eq!((cluster.held_back.len(), cluster.failovers.counts().0), (slots, 0));
        clock_ms.fetch_add(50, Ordering::Relaxed);
        recovery.step(shared.now(), true);
        assert_eq!(cluster.held_back.len(), 0);
        assert_eq!(cluster.failovers.counts(), (1, Duration::from_millis(120)));
    }
}
