//! Decides which peers this node syncs, and when. [`SlotSync`] does the syncing.

use super::backlog::PartitionBacklog;
use super::effects::EffectQueue;
use super::knowledge::Knowledge;
use super::lifecycle::Lifecycle;
use super::slot_sync::SlotSync;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{Liveness, MemberChange, MemberChangeKind};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use ringcached_transport::peers::CALL_MS;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The syncs that this node owes its peers.
pub(super) struct PeerSyncs {
    shared: Arc<Shared>,
    router: Rc<Router>,
    detection_time: Duration,
    sync: SlotSync,
    /// Peers that this node has begun to sync, with their generations.
    begun: BTreeMap<NodeId, u64>,
    backlog: Option<PartitionBacklog>,
    /// When this node last had a backlog.
    returned_at: Timestamp,
}

/// What the syncs need to know of the join and of ring changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct SyncInput {
    /// This node serves, and no ring change is under way.
    pub(super) is_settled: bool,
    /// This node waits for its seeds, so it may lack data itself.
    pub(super) awaits_seeds: bool,
    /// The other side of a partition may have continued without this node.
    pub(super) is_in_doubt: bool,
}

impl PeerSyncs {
    pub(super) fn new(
        shared: &Arc<Shared>,
        router: &Rc<Router>,
        detection_time: Duration,
        now: Timestamp,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            router: Rc::clone(router),
            detection_time,
            sync: SlotSync::new(Rc::clone(router), now),
            begun: BTreeMap::new(),
            backlog: None,
            returned_at: Timestamp::default(),
        }
    }

    /// Whether no node is known to lack anything.
    pub(super) fn is_idle(&self) -> bool {
        self.sync.is_idle()
    }

    /// Syncs all live peers, because they may lack any data.
    pub(super) fn sync_all(&mut self, known: &Knowledge) {
        for node in known.membership().live_others() {
            self.sync_peer(node, known);
        }
    }

    /// Syncs each new or restarted peer in full.
    pub(super) fn sync_new_peers(&mut self, known: &Knowledge) {
        for node in known.membership().live_others() {
            let generation = known.members().find(node).map_or(0, |member| member.generation);
            if self.begun.insert(node, generation) != Some(generation) {
                self.shared.cluster.outdated.locked().remove_witness(node);
                self.sync_peer(node, known);
            }
        }
    }

    /// Notes that this node may have taken writes while others continued without it.
    pub(super) fn begin_backlog(&mut self, known: &Knowledge) {
        self.backlog = known.own().has_served().then(|| PartitionBacklog::begin(known));
    }

    /// Whether some owner may not have heard of those writes yet.
    pub(super) fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    /// Whether all peers that serve have heard of them.
    pub(super) fn has_told_serving_peers(&self, known: &Knowledge) -> bool {
        self.backlog
            .as_ref()
            .is_none_or(|it| it.has_reached_serving_peers(known, &self.shared.cluster.stale))
    }

    /// Makes every peer count as new.
    pub(super) fn forget_begun(&mut self) {
        self.begun.clear();
    }

    /// Starts the syncs of the owners that catch up again, because they own other slots now.
    pub(super) fn restart_catch_ups(&mut self, known: &Knowledge) {
        for node in known.joining_owners() {
            self.sync_peer(node, known);
        }
    }

    /// Sends the owners that are still catching up what this node has received since it synced them.
    /// Fallback nodes stop doing that as soon as one owner serves, so it is up to the first.
    pub(super) fn pass_on_catch_up(&mut self, known: &Knowledge) {
        let joining = known.joining_owners();
        if joining.is_empty() {
            return;
        }
        let resumed = self.router.replica().own_slots_without(|node| known.has_served_longer(node));
        for node in joining {
            let mut slots = self.router.replica().slots_of(node);
            slots.retain(|&slot| resumed.contains(slot));
            if !slots.is_empty() {
                self.transfer(node, slots);
            }
        }
    }

    /// Syncs a peer that joins, unless a sync of its present generation is already under way.
    pub(super) fn ensure_sync_if_joining(&mut self, node: NodeId, known: &Knowledge) {
        let membership = known.membership();
        if membership.is_joining(node)
            && !membership.has_shut_down(node)
            && !self.sync.update_repeated_join(node, membership.info_version(node))
        {
            self.sync_peer(node, known);
        }
    }

    fn sync_peer(&mut self, node: NodeId, known: &Knowledge) {
        self.sync.sync_node(node, known.membership().info_version(node), known.ring_fingerprint());
    }

    /// Sends a node these slots, as far as they differ.
    pub(super) fn transfer(&mut self, node: NodeId, slots: Vec<u32>) {
        self.sync.schedule_sync(node, slots);
    }

    pub(super) fn note_member_change(&mut self, change: &MemberChange, known: &Knowledge) {
        let node = change.node;
        match change.what {
            MemberChangeKind::Forgotten => {
                self.sync.forget(node);
                self.begun.remove(&node);
            }
            // A node that announces again that it joins asks to be synced.
            MemberChangeKind::InfoChanged if self.begun.get(&node) == Some(&change.generation) => {
                self.ensure_sync_if_joining(node, known);
            }
            _ => {}
        }
    }

    /// Drops the stale marks of nodes that are neither members nor owners any more.
    pub(super) fn forget_marks(&self, known: &Knowledge) {
        let Some(rings) = known.rings() else { return };
        let stale = &self.shared.cluster.stale;
        for node in stale.nodes() {
            if !rings.has(node) && known.members().find(node).is_none() {
                stale.forget(node);
            }
        }
    }

    /// Brings the next periodic check forward.
    pub(super) fn check_soon(&mut self) {
        self.sync.check_soon();
    }

    pub(super) fn advance(
        &mut self,
        input: SyncInput,
        known: &Knowledge,
        now: Timestamp,
        out: &mut EffectQueue,
    ) {
        self.advance_backlog(input, known, now);
        self.sync.step(now, out);
        self.sync.step_check(input.is_settled, now, out);
        if !input.awaits_seeds {
            self.sync.notify_synced(now, out);
        }
        let is_back =
            |node| known.membership().can_execute(node) && self.router.replica().executes(node);
        if !self.router.view(|view| view.roster().is_any_catching_up()) {
            // Other nodes may have heard of a returning one first.
            self.shared.cluster.sent_slots.locked().expire(2 * self.detection_time, now);
        }
        // A peer is asked to confirm its items only while it counts as absent.
        if self.backlog.is_none() {
            self.shared.cluster.stale.end_absences(is_back);
        }
    }

    fn advance_backlog(&mut self, input: SyncInput, known: &Knowledge, now: Timestamp) {
        let Some(backlog) = &mut self.backlog else { return };
        self.returned_at = now;
        for node in backlog.update(known) {
            self.sync.schedule_sync(node, self.router.replica().slots_of(node));
        }
        if !input.is_in_doubt && backlog.is_delivered(known, &self.shared.cluster.stale) {
            self.backlog = None;
        }
    }

    /// Raises the in-sync watermark: all owners have every write with an older version. Requests
    /// need not carry older items: see `Dispatcher::offer_own_copy`.
    pub(super) fn record_in_sync(&self, known: &Knowledge, now: Timestamp) {
        let are_in_sync = known.membership().live_infos().next().is_some()
            && *known.lifecycle() == Lifecycle::Serving
            && known.members().iter().all(|(_, member)| member.liveness == Liveness::Alive)
            && self.sync.is_idle();
        // A partition that has just begun, and the copies lost in it, are detected later. So is a peer that was cut
        // off together with this node, and has yet to notice.
        let detection_ms = 2 * self.detection_time.as_millis() as u64 + CALL_MS;
        if are_in_sync && now >= self.returned_at.after_ms(detection_ms) {
            let until_ms =
                self.shared.store.version_time(now).unix_ms().saturating_sub(detection_ms);
            self.shared.cluster.in_sync_until_ms.fetch_max(until_ms, Ordering::Relaxed);
            self.expire_hints(Timestamp::from_unix_ms(until_ms), known, now);
        }
    }

    fn expire_hints(&self, in_sync_until: Timestamp, known: &Knowledge, now: Timestamp) {
        let Shared { store, cluster, .. } = &*self.shared;
        // After a long partition, an owner may not be among the members.
        if let (Some(hints), Some(rings)) = (store.hints(), known.rings())
            && !rings.read_nodes().iter().any(|node| cluster.stale.is_absent(node.id))
        {
            hints.expire(in_sync_until, store.version_time(now));
        }
    }
}

impl fmt::Debug for PeerSyncs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sync.fmt(f)
    }
}
