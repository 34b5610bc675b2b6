//! Requests missing node infos of known members.
//!
//! A few members at a time are asked for their own node infos. That costs little when a whole
//! cluster learns of a new node. If many node infos are missing, as on the new node itself, all are
//! compared with those of a random member as well.
//!
//! Requests are sent at once and then in each gossip period, no more often: a thousand nodes that
//! start together must not flood each other with node infos.

use super::agent::Agent;
use super::effects::Task;
use foca::State;
use rand::RngExt;
use ringcached_cluster::MemberEvent;
use ringcached_wire::gossip::{GossipMessage, Identity};
use std::time::Duration;

/// Rounds of requests after the last new member without a node info. Node infos that are still
/// missing then arrive with the periodic comparison.
const ROUNDS_MAX: u8 = 10;

/// Members that are asked for their node infos in one round.
const ASKED_MAX: usize = 3;

impl Agent {
    /// Ensures that the node info of a new member is reported or requested. A known one is reported
    /// again, because the caller may have dropped it together with the member.
    pub(super) fn ensure_info(&mut self, member: &Identity) {
        let info = self.ledger.lock().infos.of(&[member.node().0]).first().copied().cloned();
        if let Some(info) = info.filter(|info| info.generation >= member.generation) {
            return self.events.push_back(MemberEvent::NodeInfo(info));
        }
        if self.catch_up_rounds == 0 {
            self.effects.plan(Duration::ZERO, Task::CatchUp);
        }
        self.catch_up_rounds = ROUNDS_MAX;
    }

    /// Requests the node infos that are still missing.
    pub(super) fn catch_up(&mut self) {
        self.catch_up_rounds = self.catch_up_rounds.saturating_sub(1);
        let mut missing = self.members_without_info();
        if missing.is_empty() || !self.takes_part() {
            self.catch_up_rounds = 0;
            return;
        }
        if missing.len() > ASKED_MAX
            && let Some(member) = self.random_member(|state| state != State::Down)
        {
            self.compare_infos(member);
        }
        for _ in 0..ASKED_MAX.min(missing.len()) {
            let index = self.rng.random_range(0..missing.len());
            let member = missing.swap_remove(index);
            let request = GossipMessage::InfoRequest {
                from: *self.swim.identity(),
                to: member.into(),
                nodes: vec![member.node().0],
            };
            self.effects.send(member.address, &request);
        }
        if self.catch_up_rounds > 0 {
            self.effects.plan(self.config.gossip_period, Task::CatchUp);
        }
    }

    fn members_without_info(&self) -> Vec<Identity> {
        let infos = &self.ledger.lock().infos;
        let members = self.swim.iter_members().map(|member| *member.id());
        members.filter(|member| !infos.has(member.node(), member.generation)).collect()
    }
}
