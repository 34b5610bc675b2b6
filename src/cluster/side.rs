//! What a node tells its proxies about the nodes that it can reach, so that each proxy uses only one side of a network
//! partition.

use crate::{ClusterView, Quorum};
use ringcached_protocol::mux::MuxMemberState;
use ringcached_ring::{KeyHash, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// One side of a possible partition: the nodes that serve in a view, and those that are missing its writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSide {
    members: Box<[SideMember]>,
    has_majority: bool,
    detection_time: Duration,
    fingerprint: u64,
}

/// A node that serves on this side, or is missing from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SideMember {
    /// The node's ID.
    pub node: NodeId,
    /// A node that isn't serving is missing from this side.
    pub state: MuxMemberState,
    /// An upper bound on the time at which the node last began to serve. A node always catches up before it begins to
    /// serve.
    pub serves_since: u64,
    /// The node's address for clients. Empty if it is unknown.
    pub client: Box<str>,
}

/// The details of a member that are not part of the view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberDetails {
    /// See [`SideMember::serves_since`].
    pub serves_since: u64,
    /// See [`SideMember::client`].
    pub client: Box<str>,
}

impl ClusterSide {
    /// Describes the side of a partition that `view` is on. The side has a majority if more than half of the
    /// `electorate` is serving. The `lost` nodes, which have left the ring but may still be running, are listed as
    /// missing.
    #[must_use]
    pub fn new(
        view: &ClusterView,
        electorate: &[NodeId],
        lost: impl Iterator<Item = NodeId>,
        facts: impl Fn(NodeId) -> MemberDetails,
        detection_time: Duration,
    ) -> Self {
        let roster = view.roster();
        let owners: BTreeSet<_> =
            roster.read_ring_indexes().map(|index| view.node(index)).collect();
        let serves = |node| owners.contains(&node) && view.executes(node);
        // A node that executes outside the ring is about to enter it, and has caught up.
        let former = electorate.iter().copied().chain(lost).filter(|&node| !view.executes(node));
        let nodes: BTreeSet<_> = owners.iter().copied().chain(former).collect();
        let member = |node| {
            let MemberDetails { serves_since, client } = facts(node);
            let state = if serves(node) {
                MuxMemberState::Serving
            } else if roster.index_of(node).is_none_or(|index| roster.is_down(index)) {
                MuxMemberState::Down
            } else {
                MuxMemberState::NotServing
            };
            SideMember { node, state, serves_since, client }
        };
        let members: Box<[_]> = nodes.into_iter().map(member).collect();
        let has_majority = Quorum::among(electorate.iter().copied(), serves).is_more_than_half();
        let fingerprint = members.iter().fold(u64::from(has_majority), |hash, member| {
            let words = [member.node.0, member.serves_since, member.state as u64];
            KeyHash::new(hash, words.map(u64::to_le_bytes).as_flattened()).0
        });
        Self { members, has_majority, detection_time, fingerprint }
    }

    /// The serving and the missing nodes, sorted by ID.
    #[must_use]
    pub fn members(&self) -> &[SideMember] {
        &self.members
    }

    /// Whether this side has a strict majority, which at most one side can have. Neither half of an even split has it.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.has_majority
    }

    /// How long a node takes to notice that it is cut off.
    #[must_use]
    pub fn detection_time(&self) -> Duration {
        self.detection_time
    }

    /// A hash that changes whenever a member's state or [`Self::has_majority`] changes.
    #[inline]
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}
