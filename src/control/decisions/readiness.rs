//! Whether a node that is new or has been away may serve. Every condition is in [`assess`].

use super::coordinator::Coordinator;
use super::ring_follower::RingFollower;
use crate::state::ControlState;
use ringcached_cluster::{NodeState, RingPhase};
use ringcached_ring::NodeId;

/// What has to hold before a node serves, in the order in which it is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// It has met enough of its seeds. Only for a node without a ring.
    Seeds,
    /// No incompatible nodes have a better right to begin the cluster. Only for a node without a ring.
    Compatibility,
    /// It applies the latest ring that it has heard of, and has slots on it.
    Ring,
    /// Every live owner has sent it what it lacks.
    Sync,
    /// The requests that it began before it stepped down have ended.
    OwnWork,
    /// No node that is down can still execute.
    Leases,
    /// No node that serves has another ring.
    Sides,
    /// It knows the state of every owner that may be alive.
    Owners,
    /// It has dropped the keys that were written without it.
    Journals,
    /// All live nodes have the record of its epoch.
    Epoch,
    /// It has passed on the items of slots that it has lost without a hand-over.
    Leftovers,
    /// The other nodes have stopped executing for its slots.
    Announcement,
}

/// A condition that does not hold, with the nodes that it depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unmet(pub(super) Condition, pub(super) Vec<NodeId>);

/// What a joining node may do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clearance {
    /// Begin a cluster, because no node has a ring.
    Bootstrap,
    /// Announce this state, or enter it once that has been accepted.
    Enter(NodeState),
}

/// All that [`assess`] looks at.
#[derive(Clone, Copy)]
pub(super) struct JoinFacts<'a> {
    pub(super) state: ControlState<'a>,
    pub(super) follower: &'a RingFollower,
    pub(super) coordinator: &'a Coordinator,
    /// The nodes that must sync this one, and then accept its announcement.
    pub(super) peers: &'a [NodeId],
    /// Whether they all have accepted it. None unless it has been answered.
    pub(super) is_accepted: Option<bool>,
    /// The condition that keeps the node from beginning a cluster, by what it knows of its seeds.
    pub(super) bootstrap_barred_by: Option<Condition>,
    pub(super) has_work_ended: bool,
}

/// Returns the first condition that a joining node does not meet, or else what it may do.
pub(super) fn assess(facts: JoinFacts<'_>) -> Result<Clearance, Unmet> {
    let JoinFacts { state, follower, coordinator, peers, .. } = facts;
    let ControlState { known, takeover, recovery, .. } = state;
    let clearance = match (known.lifecycle().announcing(), facts.is_accepted) {
        (Some(_), None) => return Err(Unmet(Condition::Announcement, peers.to_vec())),
        // It had its slots and their data when it announced that.
        (Some(announced), Some(true)) => Clearance::Enter(announced),
        _ if known.rings().is_some() => Clearance::Enter(has_slots_and_data(facts)?),
        _ => may_bootstrap(facts)?,
    };
    // In large clusters these take long, so they are checked last.
    require(Condition::OwnWork, facts.has_work_ended, Vec::new)?;
    require_none(Condition::Leases, takeover.lease_holders(known.rings()))?;
    require_none(Condition::Sides, coordinator.nodes_with_other_ring(follower, known))?;
    require_none(Condition::Owners, known.unknown_owners())?;
    if clearance != Clearance::Bootstrap {
        let pending = || recovery.epochs().pending_peers();
        require(Condition::Journals, recovery.has_applied_journals(), pending)?;
        require(Condition::Epoch, recovery.is_recorded(), pending)?;
        let unserved =
            || peers.iter().copied().filter(|&node| !state.syncs.has_caught_up(node)).collect();
        require(Condition::Leftovers, !known.info().has_leftovers, unserved)?;
    }
    Ok(clearance)
}

/// Returns the state that the ring has for this node.
fn has_slots_and_data(facts: JoinFacts<'_>) -> Result<NodeState, Unmet> {
    let known = facts.state.known;
    let me = known.me();
    match known.rings().filter(|_rings| facts.follower.is_up_to_date()) {
        Some(rings) if rings.is_on_read_ring(me) => {
            // A peer that refuses the announcement has more to send.
            let lacks = |node| known.own().is_return_refused() || !known.is_synced_by(node);
            let unsynced = facts.peers.iter().copied().filter(|&node| lacks(node));
            require_none(Condition::Sync, unsynced.collect())?;
            Ok(NodeState::Serving)
        }
        // The ring change has sent it all data of its new slots.
        Some(rings) if rings.phase == RingPhase::HandOver && rings.has(me) => Ok(NodeState::Synced),
        _ => {
            let coordinator = known.rings().map(|rings| rings.coordinator);
            Err(Unmet(
                Condition::Ring,
                coordinator.into_iter().filter(|&node| node != me).collect(),
            ))
        }
    }
}

fn may_bootstrap(facts: JoinFacts<'_>) -> Result<Clearance, Unmet> {
    let known = facts.state.known;
    let membership = known.membership();
    if let Some(condition) = facts.bootstrap_barred_by {
        return Err(Unmet(condition, membership.live_incompatible().collect()));
    }
    let silent = facts.peers.iter().copied().filter(|&node| known.synced_by(node).is_none());
    require_none(Condition::Sync, silent.collect())?;
    let has_no_cluster = facts.follower.is_up_to_date() && !known.is_cluster_known();
    require(Condition::Ring, has_no_cluster, || membership.serving_others())?;
    Ok(Clearance::Bootstrap)
}

fn require(
    condition: Condition,
    holds: bool,
    nodes: impl FnOnce() -> Vec<NodeId>,
) -> Result<(), Unmet> {
    if holds { Ok(()) } else { Err(Unmet(condition, nodes())) }
}

fn require_none(condition: Condition, nodes: Vec<NodeId>) -> Result<(), Unmet> {
    require(condition, nodes.is_empty(), || nodes)
}

impl Condition {
    /// A phrase for operators that follows "it waits".
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Seeds => "for the nodes that it was told to join",
            Self::Compatibility => "until more nodes are compatible with it",
            Self::Ring => "for the coordinator to give it keys",
            Self::Sync => "for its items",
            Self::OwnWork => "for its own requests to end",
            Self::Leases => "for the leases of nodes that are down to expire",
            Self::Sides => "for the ring of the other side of a partition",
            Self::Owners => "to hear whether all owners are up",
            Self::Journals => "to learn which keys were written without it",
            Self::Epoch => "until the others know that it is going to write",
            Self::Leftovers => "until it has passed on the items of keys that it no longer owns",
            Self::Announcement => "for the others to hand its keys back",
        }
    }
}
