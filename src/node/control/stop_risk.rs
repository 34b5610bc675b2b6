//! The risk of data loss if a node stops now.

use crate::peers::slots::SlotSet;
use crate::shared::Shared;
use ringcached_cluster::{Liveness, Member, NodeInfo, NodeState, RingPhase, StopImpact};
use ringcached_ring::NodeId;
use std::collections::BTreeMap;

/// The risk of data loss if a node stops now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopRisk {
    /// What happens to the node's slots.
    pub impact: StopImpact,
    /// The number of items on the node.
    pub items: u64,
    /// A ring change is under way.
    pub owners_change: bool,
}

impl StopRisk {
    /// Assesses the stop of this node.
    pub(crate) fn of(shared: &Shared) -> Self {
        let id = shared.cluster.me;
        let mut reader = shared.view.reader();
        let view = reader.view();
        let items = shared.store.stats().items;
        let Some(cluster) = shared.joinable_cluster() else {
            return Self {
                impact: StopImpact::of(view, id, |_, _| true),
                items,
                owners_change: false,
            };
        };
        let overview = cluster.overview();
        let stale: BTreeMap<NodeId, SlotSet> = cluster.stale.lacking();
        let answers = |node: NodeId, member: &Member| {
            let stays =
                |info: &NodeInfo| !matches!(info.state, NodeState::Leaving | NodeState::Stopping);
            member.liveness == Liveness::Alive
                && member.current_info().is_some_and(stays)
                && cluster.peers.is_linked(node)
        };
        let members = overview.members.iter();
        let answering = members.filter(|&(node, member)| answers(node, member));
        let answering: Vec<NodeId> = answering.map(|(node, _)| node).collect();
        // The members are sorted by ID.
        let has_all = |node: NodeId, slot: u32| {
            answering.binary_search(&node).is_ok()
                && !stale.get(&node).is_some_and(|slots| slots.contains(slot))
        };
        let owners_change = overview.phase.is_some_and(|phase| phase != RingPhase::Settled);
        Self { impact: StopImpact::of(view, id, has_all), items, owners_change }
    }

    /// Whether no slot loses its last copy.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        self.items == 0 || self.impact.is_covered() && !self.owners_change
    }
}
