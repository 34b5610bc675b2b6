//! The dispute between two nodes of which at least one has declared the other down.
//!
//! After a network partition each side has declared the other side down. The failure detector alone
//! would make the nodes of both sides rejoin. So two such nodes compare their [`PartitionClaim`]s,
//! and only the side with the lesser claim rejoins.
//!
//! A node may learn that it was declared down by a node that it has not declared down itself.
//! Usually it stalled, and then it rejoins. It disputes only if it did not stall, has a majority
//! and has the greater claim. So a node that merely lost its own connections cannot remove others.

use super::agent::{Agent, AgentState};
use foca::{Member, State, Timer};
use ringcached_cluster::{Cause, ClusterId, PartitionClaim};
use ringcached_ring::NodeId;
use ringcached_wire::gossip::{GossipMessage, Identity, swim_header};
use std::cmp::Ordering;
use std::time::Duration;

impl Agent {
    /// Sets this node's claim for disputes. Without a majority the node reports others as suspect
    /// where it has declared them down. A live node can refute that.
    pub fn set_claim(&mut self, claim: PartitionClaim, now: Duration) {
        self.effects.now = now;
        self.partition_claim = claim;
        self.ledger.lock().spreads_deaths = claim.has_majority;
    }

    /// Answers a sender that the other nodes no longer count as a member: this node has declared it
    /// down, or another process has taken its place. Returns whether it is one.
    pub(super) fn answer_former_member(&mut self, message: &GossipMessage<'_>) -> bool {
        let me = self.swim.identity().node();
        // Another process with this node's id learns that from its introduction.
        let Some(from) = sender(message).filter(|from| from.node() != me) else { return false };
        if self.reported.is_down(&from) {
            self.dispute(from);
        } else if let Some(holder) = self.reported.replacement(&from) {
            self.effects.send(from.address, &GossipMessage::IdInUse { by: holder, of: from });
        } else {
            return false;
        }
        true
    }

    /// Sends a node that this node has declared down a notice with this node's claim.
    pub(super) fn dispute(&mut self, of: Identity) {
        if self.takes_part() {
            let PartitionClaim { cluster: ClusterId { generation, founder }, has_majority } =
                self.partition_claim;
            let from = *self.swim.identity();
            let founded = (generation, founder.0);
            self.effects
                .send(of.address, &GossipMessage::Dispute { from, of, founded, has_majority });
        }
    }

    /// Handles the message of a node that has declared this one down: the node with the lesser
    /// claim rejoins.
    pub(super) fn answer_dispute(&mut self, by: Identity, of: &Identity, theirs: PartitionClaim) {
        let is_over = *of != *self.swim.identity() || self.reported.is_outdated(&by);
        if is_over || self.state != AgentState::Running {
            return;
        }
        let has_not_stalled = self.effects.now >= self.claim_uncertain_until;
        let order = match self.partition_claim.cmp(&theirs) {
            order if self.reported.is_down(&by) => order,
            Ordering::Greater if has_not_stalled && self.partition_claim.has_majority => {
                Ordering::Greater
            }
            _ => Ordering::Less,
        };
        if order != Ordering::Less {
            self.dispute(by);
        }
        if order != Ordering::Greater {
            self.plan_rejoin(Cause::ReportedBy(by.node()));
        }
    }

    /// Declares a node down because its process has ended, without waiting for the failure
    /// detector. If the node still runs, a dispute follows.
    pub fn process_ended(&mut self, node: NodeId, generation: u64, now: Duration) {
        self.effects.now = now;
        let known = self.find_member(node).filter(|known| known.identity.generation == generation);
        if let Some(known) = known {
            let down = Member::new(known.identity, known.incarnation, State::Down);
            let _ = self.swim.apply_many(std::iter::once(down), true, &mut self.effects);
            self.settle();
        }
    }

    /// Forgets which members were declared down and contacts them again. They went on serving on
    /// the other side of a partition, with the generation that they have.
    pub(super) fn retry_down_members(&mut self, reported_by: Option<NodeId>) {
        for (identity, _) in self.reported.down(self.effects.now) {
            let _ = self.swim.handle_timer(Timer::RemoveDown(identity), &mut self.effects);
            self.reported.forget(identity.node());
            self.ledger.lock().infos.unretire(identity.node());
            if reported_by == Some(identity.node()) {
                let alive = std::iter::once(Member::alive(identity));
                let _ = self.swim.apply_many(alive, false, &mut self.effects);
            }
            self.greet_member(identity);
        }
    }
}

/// The sender of a message. None if the message is itself part of a dispute, or names no sender.
fn sender(message: &GossipMessage<'_>) -> Option<Identity> {
    match message {
        GossipMessage::Swim(data) => Some(swim_header(data).ok()?.0.from),
        GossipMessage::Hello { from, .. }
        | GossipMessage::SuspectNotice { from, .. }
        | GossipMessage::InfoSummary { from, .. }
        | GossipMessage::InfoVersions { from, .. }
        | GossipMessage::InfoRequest { from, .. }
        | GossipMessage::InfoUpdate { from, .. } => Some(*from),
        GossipMessage::Dispute { .. } | GossipMessage::IdInUse { .. } | GossipMessage::Time => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::GossipConfig;
    use super::super::samples::{address, info};
    use super::*;
    use ringcached_cluster::MemberEvent;
    use std::collections::BTreeMap;

    const FOUNDED: ClusterId = ClusterId { generation: 1, founder: NodeId(1) };
    const MAJORITY: PartitionClaim = PartitionClaim { cluster: FOUNDED, has_majority: true };
    const MINORITY: PartitionClaim = PartitionClaim { cluster: FOUNDED, has_majority: false };

    /// Three agents, with a network partition that can be switched on.
    struct Trio {
        now: Duration,
        agents: BTreeMap<u64, Agent>,
        is_cut: bool,
        renewed: Vec<u64>,
        down: Vec<(u64, u64)>,
    }

    impl Trio {
        fn run(&mut self, seconds: u32) {
            let end = self.now + Duration::from_secs(1) * seconds;
            while self.now < end {
                self.now += Duration::from_millis(5);
                let mut packets = Vec::new();
                for (&node, agent) in &mut self.agents {
                    agent.handle_timeout(self.now);
                    while let Some((to, bytes)) = agent.poll_transmit() {
                        packets.push((node, to, bytes));
                    }
                }
                for (from, to, bytes) in packets {
                    let is_cut = |to: u64| self.is_cut && (from == 1) != (to == 1);
                    let to = (1..=3).find(|&node| address(node) == to && !is_cut(node));
                    if let Some(agent) = to.and_then(|to| self.agents.get_mut(&to)) {
                        agent.handle_packet(address(from), &bytes, self.now);
                    }
                }
                for (&node, agent) in &mut self.agents {
                    while let Some(event) = agent.poll_event() {
                        match event {
                            MemberEvent::Renewed { .. } => self.renewed.push(node),
                            MemberEvent::Down(notice) => self.down.push((node, notice.node.0)),
                            _ => {}
                        }
                    }
                }
            }
        }
    }

    /// Cuts node 1 off from the two others until each side has declared the other down, and
    /// reconnects them. Returns the nodes that rejoin.
    fn after_a_partition(one: PartitionClaim, others: PartitionClaim) -> Vec<u64> {
        let config = GossipConfig::local();
        let agents = (1..=3).map(|node| {
            let mut agent = Agent::new(config.clone(), info(node), node, Duration::ZERO);
            agent.set_seeds(&[1, 2, 3].map(address), Duration::ZERO);
            (node, agent)
        });
        let now = Duration::ZERO;
        let agents = agents.collect();
        let renewed = Vec::new();
        let down = Vec::new();
        let mut world = Trio { now, agents, is_cut: false, renewed, down };
        world.run(3);
        world.is_cut = true;
        for (&node, agent) in &mut world.agents {
            agent.set_claim(if node == 1 { one } else { others }, world.now);
        }
        world.run(10);
        world.down.sort_unstable();
        assert_eq!(world.down, [(1, 2), (1, 3), (2, 1), (3, 1)]);
        world.down.clear();
        world.is_cut = false;
        world.run(10);
        assert!(world.agents.values().all(|agent| agent.live() == 2));
        assert!(!world.down.iter().any(|&(_, node)| others > one && node != 1), "{:?}", world.down);
        world.renewed.sort_unstable();
        world.renewed
    }

    #[test]
    fn the_side_with_the_lesser_claim_rejoins() {
        assert_eq!(after_a_partition(MINORITY, MAJORITY), [1]);
        assert_eq!(after_a_partition(MAJORITY, MINORITY), [2, 3]);
        assert!(after_a_partition(MINORITY, MINORITY).contains(&1), "it may have missed something");
    }
}
