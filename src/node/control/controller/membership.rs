//! Reactions to membership changes: nodes that come, go, or announce new info.

use super::effects::ControlEffect;
use super::state::Controller;
use crate::peers::barrier::Barrier;
use ringcached_cluster::{
    Capability, Cause, Member, MemberChange, MemberChangeKind, NodeInfo, NodeState,
};
use ringcached_report::Fate;
use ringcached_ring::{NodeId, RingError};
use ringcached_sync::Locked;
use ringcached_transport::gossip::ClusterTime;
use ringcached_wire::gossip::Identity;
use std::sync::atomic::Ordering;

impl Controller {
    pub(super) fn apply_member_changes(
        &mut self,
        changes: Vec<MemberChange>,
    ) -> Result<(), RingError> {
        if changes.is_empty() {
            return Ok(());
        }
        let lost = changes.iter().filter(|change| change.what == MemberChangeKind::Down);
        let lost: Vec<NodeId> = lost.map(|change| change.node).collect();
        // A node that returns may have restarted before its failure was noticed.
        let has_ended = |change: &&MemberChange| {
            matches!(change.what, MemberChangeKind::Down | MemberChangeKind::Returned)
        };
        self.failover.peers_stopped_executing(changes.iter().filter(has_ended).map(|it| it.node));
        let only_suspicions = changes.iter().all(|change| {
            matches!(change.what, MemberChangeKind::Suspected | MemberChangeKind::Cleared)
        });
        for change in changes {
            self.record_departure(&change);
            self.apply_member_change(&change);
            let member = self.members.find(change.node);
            let name = member.and_then(|member| member.info.as_ref());
            let name =
                name.map_or_else(|| change.node.to_string().into(), |info| info.name.clone());
            self.effects.push(ControlEffect::LogMember(change, name));
        }
        if only_suspicions {
            self.publish_suspicions();
            return Ok(());
        }
        self.publish()?;
        self.check_witnesses();
        // The view comes first: a request that learns here that its call is lost is routed by the
        // new view.
        if !lost.is_empty() {
            let slots = self.shared.store.slots() as usize;
            let now = self.shared.now();
            let lost: Vec<u32> =
                self.shared.view.reader().view().slots_without_live_owner().collect();
            if !lost.is_empty() {
                let percent = (lost.len() * 100).div_ceil(slots);
                self.effects.push(ControlEffect::LogLostKeys(percent));
                self.shared.store.note_lost_slots(lost.into_iter(), now);
            }
        }
        for node in lost {
            self.cluster.declared_down(node);
            self.failure_barriers.push(Barrier::begin(&self.cluster, Some(node)));
        }
        Ok(())
    }

    /// A suspect keeps its slots, so the view stays. A new one would empty the near caches of all
    /// clients, and raise the load just when a node is slow.
    fn publish_suspicions(&mut self) {
        self.update_partition_claim();
        self.cluster.timers.end_pauses();
        self.publish_overview();
    }

    /// Keeps track of which nodes operators should miss.
    fn record_departure(&self, change: &MemberChange) {
        let node = change.node;
        let Some(member) = self.members.find(node) else { return };
        let now_ms = self.shared.unix_ms();
        let mut departures = self.cluster.departures.locked();
        let state = member.current_info().map(|info| info.state);
        match (change.what, &member.info) {
            (MemberChangeKind::Down, Some(info)) => {
                let is_planned = change.cause == Cause::Itself
                    || state == Some(NodeState::Stopping)
                    || self.has_shut_down(node);
                let info = NodeInfo { generation: change.generation, ..info.clone() };
                if is_planned {
                    departures.note_down(&info, Fate::Stopped, now_ms);
                } else if self.ring.rings().is_some_and(|rings| rings.has(node)) {
                    departures.note_down(&info, Fate::Died, now_ms);
                }
            }
            _ if !member.is_live() => {}
            // To a node that has just started, the old members are new too.
            (MemberChangeKind::Found, _) if self.has_served() => departures.note_found(node),
            (MemberChangeKind::Found | MemberChangeKind::Returned, _) => {
                departures.note_returned(node)
            }
            _ if state == Some(NodeState::Serving) => departures.note_serving(node, now_ms),
            _ => {}
        }
    }

    fn apply_member_change(&mut self, change: &MemberChange) {
        let node = change.node;
        match change.what {
            MemberChangeKind::Down => {
                let now = self.shared.now();
                // A node that leaves stops executing first, so its leases do not matter. Neither do
                // those of a node that never executed. A joining node cannot rely on the latter:
                // its previous generation may have granted a lease.
                let never_executed =
                    self.info.state != NodeState::Joining && !self.router.executes(node);
                if change.cause == Cause::Itself || never_executed {
                    self.leases.forget_peer(node);
                } else {
                    self.leases.peer_down(node, now);
                }
                let info = self.members.find(node).and_then(|member| member.info.as_ref());
                if let Some(info) = info {
                    self.rediscovery.lost(Identity::new(node, info.generation, info.peer), now);
                }
            }
            MemberChangeKind::Forgotten => {
                // This node no longer knows which nodes are down, so it cannot accept copies from
                // unknown ones.
                self.accepts_unknown_peers = false;
                self.cluster.forget(node);
                self.sync.forget(node);
                self.shut_down.remove(&node);
                self.never_served.remove(&node);
                self.begun_syncs.remove(&node);
                self.effects.push(ControlEffect::Forget(node));
            }
            MemberChangeKind::Returned | MemberChangeKind::Found => {
                // The node may have restarted before its failure was noticed.
                self.leases.forget_peer(node);
                self.rediscovery.found(node);
                // A node that was down may have kept links, which cannot outlive its generation. If
                // the next view counted on them, the writes with copies on them would fail.
                if let Some(peer) = self.cluster.peer(node) {
                    peer.end_links_before(change.generation);
                }
                // A node may have synced this one before gossip reported it for the first time.
                if change.what == MemberChangeKind::Returned
                    && let Some(join) = self.lifecycle.join_mut()
                {
                    join.synced_by.remove(&node);
                }
                self.open_link(node);
            }
            MemberChangeKind::InfoChanged => {
                self.open_link(node);
                let generation = change.generation;
                if self.is_joining(node) {
                    // The node no longer executes: it stalled, or has stepped down.
                    self.failover.peers_stopped_executing([node]);
                }
                let has_begun_sync = self.begun_syncs.get(&node) == Some(&generation);
                if self.is_joining(node) && has_begun_sync && !self.has_shut_down(node) {
                    // The node asks to be synced.
                    self.ensure_sync_to(node);
                }
            }
            MemberChangeKind::Suspected | MemberChangeKind::Cleared => {}
        }
    }

    pub(super) fn open_link(&mut self, node: NodeId) {
        let member = self.members.find(node).filter(|member| member.is_live());
        let Some(info) = member.and_then(Member::current_info) else { return };
        let address = info.call_address();
        let generation = info.generation;
        self.effects.push(ControlEffect::Link { node, address, generation });
    }

    /// Counts the serving nodes. Call this before the next view is published, so that the result is
    /// known to all users of that view.
    pub(super) fn update_write_quorum(&mut self) {
        let least = self.shared.settings.min_nodes_for_writes;
        if least <= 1 {
            return;
        }
        let me = usize::from(Capability::of(self.info.state) == Capability::Executes);
        let others = self.live_others().into_iter().filter(|&node| self.can_execute(node)).count();
        let is_few = me + others < least;
        if self.cluster.lacks_write_quorum.swap(is_few, Ordering::Relaxed) != is_few {
            self.effects.push(ControlEffect::LogWritesAccepted(!is_few, me + others));
        }
    }
}
