//! The other nodes, as gossip and their own announces describe them. What a change among them means
//! for this node is up to the [`Reconciler`](crate::reconciler::Reconciler).

use ringcached_calls::InfoVersion;
use ringcached_cluster::{
    Capability, Cause, Incompatibility, Member, MemberChange, MemberEvent, Members, NodeInfo,
    NodeState,
};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::NodeGeneration;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The members of the cluster, and which of them have announced their shutdown.
pub(crate) struct Membership {
    me: NodeId,
    started: Timestamp,
    /// How long a node may be down before it is forgotten.
    grace: Duration,
    members: Members,
    /// Nodes that announced their shutdown, with their generations.
    shut_down: BTreeMap<NodeId, u64>,
    /// Nodes that are down, and whose processes this node has seen end.
    exited: BTreeSet<NodeId>,
    has_forgotten_any: bool,
}

impl Membership {
    pub(crate) fn new(me: NodeId, started: Timestamp, grace: Duration) -> Self {
        let members = Members::new();
        Self {
            me,
            started,
            grace,
            members,
            shut_down: BTreeMap::new(),
            exited: BTreeSet::new(),
            has_forgotten_any: false,
        }
    }

    pub(crate) fn apply(&mut self, event: &MemberEvent, now: Timestamp) -> Vec<MemberChange> {
        let changes = self.members.apply(event, now.since(self.started));
        if let MemberEvent::Down(notice) = event
            && notice.cause == Cause::ProcessEnded
        {
            self.exited.insert(notice.node);
        }
        self.exited.retain(|&node| self.members.find(node).is_some_and(|member| !member.is_live()));
        changes
    }

    /// Forgets the nodes that have been down for longer than the grace period.
    pub(crate) fn forget_expired(&mut self, now: Timestamp) -> Vec<MemberChange> {
        self.members.forget(now.since(self.started), self.grace)
    }

    /// Drops what else is known of a node that is no longer a member.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.has_forgotten_any = true;
        self.shut_down.remove(&node);
    }

    /// Returns false if that was known.
    pub(crate) fn mark_incompatible(&mut self, peer: NodeGeneration, why: Incompatibility) -> bool {
        self.members.mark_incompatible(peer.node, peer.generation, why)
    }

    /// Lets the nodes that seem down answer in their old generations.
    pub(crate) fn make_down_refutable(&mut self) {
        self.members.make_down_refutable();
    }

    pub(crate) fn mark_shutting_down(&mut self, peer: NodeGeneration) {
        self.shut_down.insert(peer.node, peer.generation);
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Whether a node that is not a member may be one that went down.
    pub(crate) fn has_forgotten_any(&self) -> bool {
        self.has_forgotten_any
    }

    /// The generation in which a node has announced its shutdown.
    pub(crate) fn shutdown_generation(&self, node: NodeId) -> Option<u64> {
        self.shut_down.get(&node).copied()
    }

    /// Whether a node has announced its shutdown in its present generation.
    pub(crate) fn has_shut_down(&self, node: NodeId) -> bool {
        let generation = self.members.find(node).map(|member| member.generation);
        generation.is_some() && self.shutdown_generation(node) == generation
    }

    /// The nodes that have announced their shutdown in their present generation.
    pub(crate) fn shutting_down(&self) -> BTreeSet<NodeId> {
        self.shut_down.keys().copied().filter(|&node| self.has_shut_down(node)).collect()
    }

    pub(crate) fn has_exited(&self, node: NodeId) -> bool {
        self.exited.contains(&node)
    }

    /// The nodes that have announced their shutdown, or whose processes this node has seen end.
    pub(crate) fn ended(&self) -> BTreeSet<NodeId> {
        &self.shutting_down() | &self.exited
    }

    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.members.find(node).is_some_and(Member::is_live)
    }

    pub(crate) fn is_joining(&self, node: NodeId) -> bool {
        self.members.current_info(node).is_some_and(|info| info.state == NodeState::Joining)
    }

    pub(crate) fn can_execute(&self, node: NodeId) -> bool {
        let info = self.members.current_info(node);
        info.is_some_and(|info| Capability::of(info.state) == Capability::Executes)
    }

    /// The version of a node's latest info. The message that a sync is done carries it, so that the
    /// peer knows which announce it answers.
    pub(crate) fn info_version(&self, node: NodeId) -> InfoVersion {
        self.members.current_info(node).map(InfoVersion::of).unwrap_or_default()
    }

    pub(crate) fn generations(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, u64> {
        nodes.iter().map(|&node| (node, self.info_version(node).generation)).collect()
    }

    /// The infos of the other live nodes of this cluster, by node ID.
    pub(crate) fn live_infos(&self) -> impl Iterator<Item = &NodeInfo> {
        self.live_members().filter_map(|(_, member)| member.current_info())
    }

    /// The other live nodes of this cluster, even those whose info has yet to arrive.
    pub(crate) fn live_members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        let others = self.members.iter().filter(|&(node, _)| node != self.me);
        others.filter(|(_, member)| member.is_live() && member.is_compatible())
    }

    /// The other live nodes of this cluster whose info is known.
    pub(crate) fn live_others(&self) -> Vec<NodeId> {
        self.live_infos().map(|info| info.node).collect()
    }

    /// The other live nodes of this cluster that execute requests, by node ID.
    pub(crate) fn serving_others(&self) -> Vec<NodeId> {
        self.live_infos().map(|info| info.node).filter(|&node| self.can_execute(node)).collect()
    }

    pub(crate) fn has_serving_peer(&self) -> bool {
        self.live_infos().any(|info| self.can_execute(info.node))
    }

    /// The live nodes that cannot be in one cluster with this one.
    pub(crate) fn live_incompatible(&self) -> impl Iterator<Item = NodeId> {
        let others = self.members.iter().filter(|(_, member)| !member.is_compatible());
        others.filter(|(_, member)| member.is_live()).map(|(node, _)| node)
    }
}
