//! Joining: when a node may serve after its start, and which nodes it waits for.

use super::lifecycle::{Lifecycle, LifecycleInput};
use super::state::Controller;
use crate::peer_server::executor::SyncedBy;
use ringcached_cluster::{Member, NodeInfo, NodeState, RingPhase, Seeds, SeedsMet};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{NodeId, RingError};
use ringcached_transport::gossip::IdInUse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Seconds that a joining node waits for the link to another joining node. An answering node is
/// reached after a few dials. A longer wait would let one unreachable node keep others from
/// serving.
const JOIN_LINK_S: u64 = 10;

impl Controller {
    /// Tells the lifecycle of a joining node what the cluster looks like now.
    pub(super) fn advance_join(&mut self, now: Timestamp) -> Result<(), RingError> {
        let (Lifecycle::Joining(_) | Lifecycle::Announcing(..)) = self.lifecycle else {
            return Ok(());
        };
        let others = self.required_syncs(now);
        let accepted = self.answered_announcement();
        let is_accepted =
            accepted.map(|it| it.answers.are_all_met() && it.called == self.generations(&others));
        if self.cluster.overview().waits_for != self.waits_for() {
            self.publish_overview();
        }
        let Some(rings) = self.ring.rings() else {
            self.try_bootstrap(&others, now);
            return Ok(());
        };
        let goal = match rings.phase {
            // A newer ring has to be applied first.
            _ if !self.ring.is_up_to_date() => None,
            _ if rings.is_on_read_ring(self.info.node) => Some(NodeState::Serving),
            // The node has received all data of its new slots.
            RingPhase::HandOver if rings.has(self.info.node) => Some(NodeState::Synced),
            _ => None,
        };
        let is_synced =
            goal == Some(NodeState::Synced) || others.iter().all(|&node| self.is_synced_by(node));
        // In large clusters this takes long, so it is checked last.
        let is_safe =
            (is_accepted.is_some() || goal.is_some() && is_synced) && self.is_safe_to_serve();
        if is_safe {
            self.give_up_on_silent_witnesses();
        }
        let is_safe = is_safe && !self.has_unconfirmed_items();
        self.transition(LifecycleInput::Joins { goal, is_synced, is_safe, is_accepted })?;
        if goal.is_some() {
            self.repeat_join_announce(&others, now);
        }
        Ok(())
    }

    /// Whether no other node can still execute for the slots of this one: all owners are known, the
    /// leases of those that are down have expired, and no other side of a partition has continued.
    fn is_safe_to_serve(&self) -> bool {
        self.cluster.is_in_service()
            && self.may_take_over(self.ring.rings())
            && !self.is_in_doubt()
            && !self.has_unknown_owners()
    }

    pub(super) fn generations(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, u64> {
        nodes.iter().map(|&node| (node, self.info_version(node).generation)).collect()
    }

    /// Whether a peer has sent all data that this node owns. A sync does not count if the peer's
    /// info is older than the one it had then, because the peer may have begun to serve since.
    pub(super) fn is_synced_by(&self, node: NodeId) -> bool {
        let ring = self.ring.fingerprint();
        let sequence = self.info_version(node).sequence;
        self.synced_by(node).is_some_and(|by| by.ring == ring && by.own_sequence <= sequence)
    }

    /// The state of a peer when it had synced this node during the present join.
    pub(super) fn synced_by(&self, node: NodeId) -> Option<&SyncedBy> {
        self.lifecycle.join()?.synced_by.get(&node)
    }

    /// Sets the nodes to join, as far as their addresses are known.
    pub fn set_seeds(&mut self, seeds: Seeds) {
        self.config.seeds = seeds;
    }

    /// Whether this process should wait for another one that has its node ID, instead of ending. The
    /// other one may be about to stop, as when Kubernetes starts a pod before the old one is gone.
    /// Waiting is safe as long as no node has let this one in, and it cannot start a cluster itself.
    #[must_use]
    pub fn may_wait_for_id(&self, now: Timestamp) -> bool {
        let is_outside = !self.has_served() && self.live_others().is_empty();
        is_outside && self.seeds_met() == SeedsMet::Few && now < self.started + self.config.grace
    }

    /// Handles another process that serves with this node's ID. Returns whether this one must end:
    /// it must if it came second, or was replaced while it stalled.
    pub fn handle_id_in_use(&mut self, other: IdInUse) -> bool {
        let must_end = self.info.state == NodeState::Joining || other.has_replaced_this;
        if must_end {
            let name = &self.info.name;
            let by = other.by;
            self.end_reason = Some(format!("node ID \"{name}\" is already in use by {by}").into());
            self.publish_overview();
        }
        must_end
    }

    /// Whether this process must end, because it cannot be in the cluster.
    #[must_use]
    pub fn must_end(&self) -> bool {
        self.end_reason.is_some()
    }

    /// Whether this node has served since its process started.
    #[must_use]
    pub fn has_served(&self) -> bool {
        self.info.serves_since > 0
    }

    /// Sets the reasons why seeds cannot be joined, which `status` shows.
    pub fn set_join_troubles(&mut self, troubles: Vec<Box<str>>) {
        if let Some(join) = self.lifecycle.join_mut().filter(|join| join.troubles != troubles) {
            join.troubles = troubles;
            self.publish_overview();
        }
    }

    /// Whether this node knows of no cluster and may not bootstrap one, because it has met too few
    /// of its seeds. Nodes that would bootstrap a cluster together with this one wait for it.
    #[must_use]
    pub fn awaits_seeds(&self, now: Timestamp) -> bool {
        if self.info.state != NodeState::Joining || self.ring.rings().is_some() {
            return false;
        }
        let searched_for = now.since(self.started);
        match self.seeds_met() {
            SeedsMet::All => searched_for < self.config.bootstrap_wait_all_met,
            SeedsMet::Most => searched_for < self.config.bootstrap_wait_most_met,
            SeedsMet::Few => true,
        }
    }

    /// Seeds at whose address no live node is known.
    #[must_use]
    pub fn unmet_seeds(&self) -> Vec<SocketAddr> {
        let met = self.peer_addresses();
        self.config.seeds.addresses.difference(&met).copied().collect()
    }

    fn seeds_met(&self) -> SeedsMet {
        let met = self.peer_addresses();
        self.config.seeds.met(self.info.peer, |seed| met.contains(&seed))
    }

    /// The peer addresses of all live nodes, this one included.
    fn peer_addresses(&self) -> BTreeSet<SocketAddr> {
        let members = self.members.iter().filter(|(_, member)| member.is_live());
        let infos = members.filter_map(|(_, member)| member.current_info());
        infos.map(|info| info.peer).chain([self.info.peer]).collect()
    }

    /// Looks for a cluster, because this node knows no ring. If no other node knows one either, all
    /// present nodes bootstrap a cluster together, and the node with the least ID starts it.
    fn try_bootstrap(&mut self, others: &[NodeId], now: Timestamp) {
        let is_known = !self.ring.is_up_to_date();
        let waits_for_others = is_known
            || self.awaits_seeds(now)
            || self.is_bootstrap_disputed()
            || others.iter().any(|&node| self.synced_by(node).is_none())
            || !self.is_safe_to_serve();
        if waits_for_others {
            self.repeat_join_announce(others, now);
        } else if !self.is_cluster_known() && others.iter().all(|&node| self.info.node < node) {
            let infos = others.iter().filter_map(|&node| self.members.current_info(node));
            let nodes = infos.chain([&self.info]).map(NodeInfo::ring_node).collect();
            self.bootstrap_with(nodes);
        }
    }

    /// Whether the other side of a partition may have continued: one of its nodes has not sent its
    /// info yet, or serves and has not applied the ring of this node.
    pub(super) fn is_in_doubt(&self) -> bool {
        let may_differ = |(node, member): (NodeId, &Member)| {
            let follows = || self.coordinator.has_applied(node, member.generation);
            let is_known = member.current_info().is_some();
            member.is_live() && (!is_known || self.can_execute(node) && !follows())
        };
        let mut others = self.members.iter().filter(|&(node, _)| node != self.info.node);
        self.ring.may_be_outdated && others.any(may_differ)
    }

    /// Announces again that this node joins, because the reply of a peer may have been lost.
    fn repeat_join_announce(&mut self, others: &[NodeId], now: Timestamp) {
        if let Lifecycle::Joining(join) = &mut self.lifecycle
            && !others.is_empty()
            && join.must_reannounce(now)
        {
            self.announce_info();
        }
    }

    /// Whether there is a node whose info is missing, or that only peers have heard of. It may be
    /// an owner with data that this node lacks. Soon it either sends its info or is down.
    pub(super) fn has_unknown_owners(&self) -> bool {
        let mut others = self.members.iter().filter(|&(node, _)| node != self.info.node);
        let is_live = |node: &NodeId| self.members.find(*node).is_some_and(Member::is_live);
        let reporters = self.lifecycle.join().into_iter().flat_map(|join| &join.synced_by);
        let reporters = reporters.filter(|&(reporter, _)| is_live(reporter));
        let may_answer = self.may_hear_from_lost_nodes()
            && !reporters.clone().any(|(&reporter, _)| self.can_execute(reporter));
        let mut reported = reporters.flat_map(|(_, by)| &by.live);
        // A node outside the ring has no data.
        let matters = |node: NodeId| self.ring.rings().is_none_or(|rings| rings.has(node));
        others.any(|(node, member)| {
            let is_unknown = if member.is_live() {
                member.current_info().is_none()
            } else {
                may_answer && !member.is_down_for_good()
            };
            is_unknown && matters(node)
        }) || reported.any(|&node| {
            let is_down = self.members.find(node).is_some_and(Member::is_down_for_good);
            node != self.info.node && !is_live(&node) && !is_down && matters(node)
        })
    }

    /// Whether nodes that this one considered down during a partition still have time to answer. A
    /// serving peer would know which of them are live.
    pub(super) fn may_hear_from_lost_nodes(&self) -> bool {
        let join = self.lifecycle.join();
        join.is_some_and(|join| self.shared.now() < join.since + self.config.detection_time)
    }

    /// The nodes that must sync this one before it serves. Nodes outside the ring have no data.
    /// Joining nodes that cannot be linked no longer count after [`JOIN_LINK_S`] seconds. A cluster
    /// begins without them only if most nodes are linked: two groups could each begin one.
    pub(super) fn required_syncs(&self, now: Timestamp) -> Vec<NodeId> {
        let joins_since = self.lifecycle.join().map_or(now, |join| join.since);
        let mut others = self.live_others();
        if let Some(rings) = self.ring.rings() {
            others.retain(|&node| rings.has(node));
        }
        if now >= joins_since.after_ms(JOIN_LINK_S * 1000) {
            let is_reached =
                |&node: &NodeId| self.can_execute(node) || self.cluster.is_linked(node);
            let reached: Vec<NodeId> = others.iter().copied().filter(is_reached).collect();
            if self.ring.rings().is_some() || 2 * (reached.len() + 1) > others.len() + 1 {
                return reached;
            }
        }
        others
    }

    /// Whether incompatible nodes keep this one from bootstrapping a cluster. Two clusters must not
    /// begin, so only nodes that are more than half of all may begin one, and only while none of
    /// the others serves.
    fn is_bootstrap_disputed(&self) -> bool {
        let compatible = self.live_others().len() + 1;
        let others = self.live_incompatible().count();
        let all = (compatible + others).max(self.config.seeds.count(self.info.peer));
        others > 0 && 2 * compatible <= all
            || self.live_incompatible().any(|node| self.can_execute(node))
    }

    /// The live nodes that cannot be in one cluster with this one.
    pub(super) fn live_incompatible(&self) -> impl Iterator<Item = NodeId> {
        let others = self.members.iter().filter(|(_, member)| !member.is_compatible());
        others.filter(|(_, member)| member.is_live()).map(|(node, _)| node)
    }

    /// The infos of the other live nodes of this cluster, by node ID.
    pub(super) fn live_infos(&self) -> impl Iterator<Item = &NodeInfo> {
        let others = self.members.iter().filter(|&(node, _)| node != self.info.node);
        let live = others.filter(|(_, member)| member.is_live() && member.is_compatible());
        live.filter_map(|(_, member)| member.current_info())
    }

    /// The other live nodes of this cluster whose info is known.
    pub(super) fn live_others(&self) -> Vec<NodeId> {
        self.live_infos().map(|info| info.node).collect()
    }

    /// Whether another node serves or knows a ring.
    pub(super) fn is_cluster_known(&self) -> bool {
        let mut synced_by = self.lifecycle.join().into_iter().flat_map(|join| &join.synced_by);
        !self.has_no_serving_peer() || synced_by.any(|(_, by)| by.ring != 0)
    }

    /// Whether no other node serves.
    pub(super) fn has_no_serving_peer(&self) -> bool {
        !self.live_others().iter().any(|&node| self.can_execute(node))
    }
}
