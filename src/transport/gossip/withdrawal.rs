//! Nodes that have withdrawn because they cannot do their work.
//!
//! Such a node is reported as down, but the failure detector keeps it as a member. So it still learns
//! what becomes of the others, and can return when they need it. Like any node that was down, it
//! returns with a new generation.

use super::agent::Agent;
use ringcached_cluster::{Cause, Fitness, LivenessNotice, MemberEvent, NodeInfo};
use ringcached_wire::gossip::Identity;

impl Agent {
    /// Whether this generation of a node, which may be this one, is known to have withdrawn.
    pub(super) fn has_withdrawn(&self, member: &Identity) -> bool {
        let ledger = self.ledger.lock();
        let info = ledger.infos.find(member.node());
        info.is_some_and(|it| it.generation == member.generation && it.fitness.is_withdrawn())
    }
}

/// The event that follows the node info of a node that has withdrawn.
pub(super) fn withdrawal_in(info: &NodeInfo) -> Option<MemberEvent> {
    let Fitness::Withdrawn(why) = info.fitness else { return None };
    let NodeInfo { node, generation, .. } = *info;
    let cause = Cause::Withdrew(why);
    Some(MemberEvent::Down(LivenessNotice { node, generation, incarnation: 0, cause }))
}
