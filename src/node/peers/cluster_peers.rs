//! The calls to the other nodes, and what is known of them.

use super::active_batches::ActiveBatches;
use super::breaker::Breakers;
use super::calls::Call;
use super::completion::{CallOutcome, Completion};
use super::copies::{CopiedWrite, CopyBatch, CopyContent};
use super::counters::{FailoverCounters, SyncCounters};
use super::departures::Departures;
use super::directory::PeerDirectory;
use super::draining::DrainHandle;
use super::held_leases::HeldLeases;
use super::journal_queue::JournalQueue;
use super::link_traffic::{LinkTraffic, SentBytes};
use super::mirror_holders::MirrorHolders;
use super::overview::{ClientRoster, ClusterOverview, OverviewCell};
use super::peer::{FailedCall, Peer};
use super::purge::Purges;
use super::reach::UnreachableNodes;
use super::readers::Readers;
use super::slots::SharedSlotSet;
use super::stale_slots::StaleSlots;
use super::stall::StallWatch;
use super::transfers::Transfers;
use super::trust::Trust;
use super::wait_times::WaitTimes;
use super::wall_clocks::WallClocks;
use crate::peers::breaker::BREAKER_FAILURES;
use crate::settings::write_ack::WriteAck;
use ringcached_cluster::epochs::EpochReport;
use ringcached_cluster::{ClusterView, NodeInfo};
use ringcached_links::Link;
use ringcached_namespace::Copies;
use ringcached_protocol::item::{HashedKey, Timestamp, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::StoredItem;
use ringcached_sync::Locked;
use ringcached_wire::{BULK_LANE, Message};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tracing::{info, warn};

/// The other nodes, as this one sees them.
#[derive(Debug, Default)]
pub(crate) struct ClusterPeers {
    pub(crate) me: NodeId,
    pub(crate) write_ack: WriteAck,
    pub(crate) stale: StaleSlots,
    pub(crate) journal: JournalQueue,
    pub(crate) trust: Trust,
    /// The epochs of a warm file, before the controller starts and after it has ended.
    pub(crate) saved_epochs: Mutex<Option<EpochReport>>,
    pub(crate) transfers: Transfers,
    pub(crate) wait_times: WaitTimes,
    pub(crate) sync_counters: SyncCounters,
    pub(crate) wall_clocks: WallClocks,
    /// Slots that this node has taken over from other primaries, and must not serve yet.
    pub(crate) held_back: SharedSlotSet,
    pub(crate) failovers: FailoverCounters,
    pub(crate) leases: HeldLeases,
    pub(crate) readers: Readers,
    pub(crate) mirror_holders: MirrorHolders,
    pub(crate) active_batches: ActiveBatches,
    /// This node leaves or has stepped down, and executes nothing any more.
    stepped_down: AtomicBool,
    /// The handover before this node stops or leaves.
    pub(crate) drain: DrainHandle,
    pub(crate) purges: Purges,
    pub(crate) unreachable_nodes: UnreachableNodes,
    /// This node sees too few serving nodes, and refuses writes.
    pub(crate) lacks_write_quorum: AtomicBool,
    pub(crate) breakers: Breakers,
    /// The nodes that have gone, for operators.
    pub(crate) departures: Mutex<Departures>,
    pub(crate) peers: PeerDirectory,
    traffic: LinkTraffic,
    pub(crate) stalls: StallWatch,
    /// The addresses that clients get.
    roster: Mutex<ClientRoster>,
    /// What this node knows of the cluster.
    pub(crate) overviews: OverviewCell,
    /// The highest flush version that was announced to all other nodes, or is being announced.
    announced_floor: AtomicU64,
    last_own_version: AtomicU64,
    incomplete_below: AtomicU64,
}

impl ClusterPeers {
    /// `threads` counts the workers, the control thread and the transfer thread. Each has a lane.
    /// The last lane belongs to the transfer thread. `slots` is the number of slots on the ring.
    pub(crate) fn new(me: NodeId, write_ack: WriteAck, threads: usize, slots: u32) -> Self {
        let stale = StaleSlots::new(slots);
        let held_back = SharedSlotSet::new(slots);
        let active_batches = ActiveBatches::new(threads);
        let peers = PeerDirectory::new(threads.saturating_sub(1));
        Self {
            me,
            write_ack,
            stale,
            held_back,
            active_batches,
            peers,
            journal: JournalQueue::new(slots),
            ..Self::default()
        }
    }

    /// Adds copies of an item that was written here for all other live owners.
    pub(crate) fn replicate(
        &self,
        batch: &mut CopyBatch,
        view: &ClusterView,
        HashedKey { key, hash }: HashedKey<'_>,
        write: CopiedWrite,
        item: &StoredItem<'_>,
        copies: Copies,
    ) {
        let key = key.bytes();
        let needs_all = view.needs_all(hash);
        let needs_owners = needs_all || self.write_ack == WriteAck::All;
        let (owners, write_only) = view.owners_for_write(hash);
        let others = write_only.iter().filter(|&owner| !owners.contains(owner));
        // While fallback nodes serve the key, an owner that is about to lose it may be catching up.
        let on_ring = if view.is_changing() { view.read_table().owners(hash) } else { owners };
        let bypassed =
            on_ring.iter().filter(|&owner| !owners.contains(owner) && !write_only.contains(owner));
        let others = others.chain(bypassed).map(|owner| (owner, needs_all));
        for (owner, is_required) in owners.iter().map(|owner| (owner, needs_owners)).chain(others) {
            let node = view.node(owner);
            if node == self.me {
                continue;
            }
            let content = CopyContent::for_owner(node, self.me, copies, view, hash);
            if !view.roster().keeps_copies(owner) {
                self.stale.mark_missed(node, [view.slot(hash)]);
                if is_required {
                    batch.leave_out(node);
                }
            } else if is_required {
                batch.add_required_copy(node, write, key, item, content);
            } else {
                batch.add_copy(node, write, key, item, content);
            }
        }
        for &index in view.returning() {
            let node = view.node(index);
            let is_owner = owners.contains(index) || write_only.contains(index);
            if !is_owner && node != self.me && view.roster().keeps_copies(index) {
                batch.add_copy(node, write, key, item, CopyContent::Withheld);
            }
        }
    }

    /// Adds invalidations for the mirrors of a key that has just changed. Returns their number.
    #[inline]
    pub(crate) fn invalidate_mirrors(
        &self,
        batch: &mut CopyBatch,
        hash: KeyHash,
        now: Timestamp,
    ) -> u64 {
        let mut count = 0;
        self.mirror_holders.of(hash, now, |node, holding| {
            if self.readers.contains(node) {
                batch.add_invalidation(node, holding);
                count += 1;
            }
        });
        count
    }

    pub(crate) fn linked(&self, link: &Arc<Link>) {
        let node = link.node();
        let peer = self.peers.get_or_add(node);
        self.traffic.add(link);
        self.close_breaker(node);
        self.settle_all(node, peer.linked(link));
        if link.lane() == BULK_LANE {
            self.transfers.wake();
        }
    }

    /// What this node has sent on its links since it started.
    pub(crate) fn sent_bytes(&self) -> SentBytes {
        let overview = self.overview();
        self.traffic.sums(|node| overview.is_in_other_zone(node))
    }

    pub(crate) fn unlinked(&self, link: &Arc<Link>) {
        self.traffic.remove(link, self.overview().is_in_other_zone(link.node()));
        if let Some(peer) = self.peers.get(link.node()) {
            self.settle_all(peer.node, peer.unlinked(link));
        }
    }

    /// Handles the news that a node is down: its links end, and all calls to it.
    pub(crate) fn declared_down(&self, node: NodeId) {
        self.down(node);

        if let Some(peer) = self.peers.get(node) {
            peer.end_links();
        }
    }

    /// Ends the calls to a node, and fails the writes that wait for it instead of journaling them.
    pub(crate) fn fail_waiting_writes(&self, node: NodeId) {
        for mut failed in self.peers.get(node).map(|peer| peer.give_up()).unwrap_or_default() {
            if let Some(call) = failed.held.take_if(|_| failed.is_awaited) {
                call.fail();
                failed.is_missed = false;
            }
            self.settle(node, failed);
        }
    }

    /// Handles a node that is down: all calls to it end.
    pub(crate) fn down(&self, node: NodeId) {
        self.breakers.clear(node);
        self.wall_clocks.forget(node);
        if let Some(peer) = self.peers.get(node) {
            self.settle_all(node, peer.give_up());
        }
    }

    /// Counts a call that was not answered in time. After a few of them in a row the breaker opens,
    /// and reads go to other owners.
    pub(crate) fn count_timeout(&self, node: NodeId, now: Timestamp) {
        if self.breakers.failed(node, now) {
            let name = self.overview().members.name(node);
            warn!(
                node = name,
                "node {name} did not answer {BREAKER_FAILURES} requests in a row: sending its \
                 reads to other replicas"
            );
        }
    }

    #[inline]
    pub(crate) fn close_breaker(&self, node: NodeId) {
        if self.breakers.clear(node) {
            let name = self.overview().members.name(node);
            info!(node = name, "node {name} is answering reads again");
        }
    }

    /// Removes a node that is no longer a member.
    pub(crate) fn forget(&self, node: NodeId) {
        self.down(node);
        self.peers.remove(node);
        self.stale.forget(node);
    }

    /// Sends a node a message without a reply. It is lost if there is no link, or no room on it.
    pub(crate) fn tell(&self, node: NodeId, message: &Message<'_>) {
        if let Some(peer) = self.peers.get(node) {
            peer.send(|frame| message.encode(frame));
        }
    }

    /// Notes that a flush up to this version was announced to all other nodes, or is being
    /// announced.
    pub(crate) fn note_flush_announced(&self, floor: Version) {
        self.announced_floor.fetch_max(floor.0, Ordering::AcqRel);
    }

    /// Whether this flush still has to be announced to the other nodes.
    pub(crate) fn needs_flush_announcement(&self, floor: Version) -> bool {
        floor.0 > self.announced_floor.load(Ordering::Acquire)
    }

    /// Sends a call to each of these nodes on the first lane. `message` makes the message for a call
    /// number. The completion ends when all calls have ended.
    pub(crate) fn call_all<'m>(
        &self,
        to: &[NodeId],
        now: Timestamp,
        message: impl Fn(u32) -> Message<'m>,
    ) -> Arc<Completion> {
        let completion = Arc::new(Completion::for_all(to.len()));
        self.send_calls(&completion, to, now, message);
        completion
    }

    /// Does what [`Self::call_all`] does, for a completion that exists already.
    pub(crate) fn send_calls<'m>(
        &self,
        completion: &Arc<Completion>,
        to: &[NodeId],
        now: Timestamp,
        message: impl Fn(u32) -> Message<'m>,
    ) {
        for (number, &node) in to.iter().enumerate() {
            let call = Call::awaited_by(completion, number as u16, now);
            let send = |call, link: &Link| link.send(|frame| message(call).encode(frame));
            match self.peers.get(node) {
                // A failed call is reported through `completion`.
                Some(peer) => drop(peer.call(0, call, send)),
                None => call.end(CallOutcome::Unsent),
            }
        }
    }

    /// Sets the addresses that clients get from now on.
    pub(crate) fn set_roster(&self, roster: ClientRoster) {
        *self.roster.locked() = roster;
    }

    pub(crate) fn roster(&self) -> ClientRoster {
        self.roster.locked().clone()
    }

    /// Marks this node as serving without any other node. `me` is its node info.
    pub(crate) fn begin_alone(&self, me: NodeInfo) {
        self.drain.set_alone();
        self.overviews.set(ClusterOverview { info: Some(me), ..ClusterOverview::default() });
    }

    pub(crate) fn overview(&self) -> Arc<ClusterOverview> {
        self.overviews.last()
    }

    /// This node may never have had the items below this version, because only absent nodes had them when
    /// it got their slots.
    pub(crate) fn incomplete_below(&self) -> Version {
        Version(self.incomplete_below.load(Ordering::Relaxed))
    }

    pub(crate) fn set_incomplete_below(&self, version: Version) {
        self.incomplete_below.store(version.0, Ordering::Relaxed);
    }

    /// The newest version that this node had at its start, or when it last stopped executing.
    pub(crate) fn last_own_version(&self) -> Version {
        Version(self.last_own_version.load(Ordering::Relaxed))
    }

    pub(crate) fn note_last_own_version(&self, version: Version) {
        self.last_own_version.store(version.0, Ordering::Relaxed);
    }

    /// Stops executing requests. Other nodes take over as soon as they learn of it.
    pub(crate) fn step_down(&self) {
        self.stepped_down.store(true, Ordering::SeqCst);
    }

    /// Allows execution again, for a node that only rejoins the cluster.
    pub(crate) fn resume(&self) {
        self.stepped_down.store(false, Ordering::SeqCst);
    }

    /// Whether this node can still rely on being the primary of its slots: it has neither stalled
    /// nor stepped down.
    #[inline]
    pub(crate) fn may_execute(&self, now: Timestamp) -> bool {
        self.is_in_service() && self.stalls.has_ticked_lately(now)
    }

    /// Whether this node has not stepped down.
    pub(crate) fn is_in_service(&self) -> bool {
        !self.stepped_down.load(Ordering::SeqCst)
    }

    /// Whether no call needs a tick soon. Calls for clients need none: their
    /// workers take the answers. Only copies that no client waits for are sent by a tick.
    pub(crate) fn is_idle(&self) -> bool {
        let calls = |peer: &Peer| match self.write_ack {
            WriteAck::One => peer.calls(),
            WriteAck::All => peer.calls_of_no_worker(),
        };
        self.peers.all().iter().all(|peer| calls(peer) == 0)
    }

    /// Ends all calls past their deadline.
    pub(crate) fn tick(&self, now: Timestamp) {
        self.stalls.tick(now);
        for peer in self.peers.all() {
            let overdue = peer.tick(now);
            if !overdue.is_empty() {
                self.count_timeout(peer.node, now);
            }
            self.settle_all(peer.node, overdue);
        }
    }

    fn settle_all(&self, node: NodeId, failed: Vec<FailedCall>) {
        for failed in failed {
            self.settle(node, failed);
        }
    }

    /// Marks the slots of copies that did not reach a node as stale, and has their writes wait until
    /// they are journaled and the node answers no reads.
    pub(crate) fn settle(&self, node: NodeId, failed: FailedCall) {
        self.stale.mark_keys_missed(node, &failed.keys);
        if failed.is_missed {
            self.journal.add(&failed.keys, Some(node), failed.held.map(|call| (node, call)));
        } else if let Some(call) = failed.held {
            self.readers.end_with_lease(node, call);
        }
    }
}
