//! What the controller shows to the node's other threads: the members, the nodes it waits for, and
//! where clients may connect.

use super::lifecycle::Lifecycle;
use super::state::Controller;
use crate::peers::overview::{ClientRoster, ClusterOverview};
use ringcached_cluster::{NodeInfo, NodeState};
use ringcached_ring::NodeId;

impl Controller {
    /// Publishes an overview of the cluster for the other threads.
    pub(super) fn publish_overview(&self) {
        let info = Some(self.info.clone());
        let members = self.members.clone();
        let rings = self.ring.rings();
        let phase = rings.map(|rings| rings.phase);
        let epoch = rings.map(|rings| rings.ring_epoch);
        let waits_for = self.waits_for();
        let phase_waits_for = self.phase_waits_for();
        let join_troubles = self.join_troubles();
        let overview = ClusterOverview {
            info,
            members,
            phase,
            epoch,
            waits_for,
            join_troubles,
            end_reason: self.end_reason.clone(),
            phase_waits_for,
        };
        self.cluster.overviews.set(overview);
    }

    /// The names of the nodes that a ring change has waited for too long. Only the coordinator
    /// knows them.
    pub(super) fn phase_waits_for(&self) -> Vec<Box<str>> {
        self.coordinator.overdue_nodes.iter().map(|&node| self.name(node)).collect()
    }

    fn name(&self, node: NodeId) -> Box<str> {
        if node == self.info.node { self.info.name.clone() } else { self.members.name(node).into() }
    }

    /// The reasons why this node cannot join.
    fn join_troubles(&self) -> Vec<Box<str>> {
        let Some(join) = self.lifecycle.join() else { return Vec::new() };
        let explain = |node| self.members.explain_incompatibility(node, &self.info);
        let incompatible = self.live_incompatible().filter_map(explain).map(Into::into);
        join.troubles.iter().cloned().chain(incompatible).collect()
    }

    /// The names of the nodes that this one waits for before it serves.
    pub(super) fn waits_for(&self) -> Vec<Box<str>> {
        if self.info.state != NodeState::Joining {
            return Vec::new();
        }
        let is_about_to_serve = matches!(self.lifecycle, Lifecycle::Announcing(..));
        let others = self.live_others().into_iter();
        let is_awaited = |&node: &NodeId| match self.ring.rings() {
            _ if is_about_to_serve => true,
            None => self.synced_by(node).is_none() || self.can_execute(node),
            // The coordinator decides when this node gets slots.
            Some(rings) if !rings.is_on_read_ring(self.info.node) => rings.coordinator == node,
            Some(rings) => rings.has(node) && !self.is_synced_by(node),
        };
        let others = others.filter(is_awaited);
        let nobody_serves = self.has_no_serving_peer();
        let all = others.chain(self.live_incompatible().filter(|_| nobody_serves));
        let infos = all.filter_map(|node| self.members.current_info(node));
        infos.map(|info| info.name.clone()).collect()
    }

    /// The client addresses of the serving nodes, by node ID.
    pub(super) fn roster(&self) -> ClientRoster {
        let mut infos: Vec<&NodeInfo> = self.live_infos().chain([&self.info]).collect();
        infos.retain(|info| info.state == NodeState::Serving && self.owns(info.node));
        infos.sort_unstable_by_key(|info| info.node);
        let addresses: Vec<Box<str>> = infos.iter().map(|info| info.client.clone()).collect();
        let before = self.cluster.roster();
        // Without a serving node clients keep the last list.
        if before.addresses == addresses || addresses.is_empty() {
            return before;
        }
        // Nodes that notice a change in the same second give the list the same version.
        let version =
            ClientRoster::version_of(self.shared.store.version_time(self.shared.now()).unix_s());
        ClientRoster { version: version.max(before.version + 1), addresses }
    }
}
