//! Turns the results of the failure detector into membership events.

use super::agent::Agent;
use super::withdrawal::withdrawal_in;
use foca::{Member, State};
use ringcached_cluster::{Cause, LivenessNotice, MemberEvent, NodeInfo};
use ringcached_ring::NodeId;
use ringcached_wire::gossip::{Identity, SwimMember, SwimState};
use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

/// The shortest interval between two immediate reports of deaths.
const SPREAD_PAUSE: Duration = Duration::from_millis(20);

impl Agent {
    /// Turns the failure detector's results into events, repeated until there are none.
    pub(super) fn settle(&mut self) {
        loop {
            let (infos, nodes, sender) = self.take_changes();
            if infos.is_empty() && nodes.is_empty() {
                break;
            }
            for info in infos {
                self.report_info(info);
            }
            for node in nodes {
                self.report_state(node, sender);
            }
        }
        if take(&mut self.effects.is_declared_down) && self.takes_part() {
            self.plan_rejoin(Cause::Itself);
        }
    }

    /// Takes the new node infos, the nodes whose state may have changed, and the sender of these
    /// changes.
    fn take_changes(&mut self) -> (Vec<NodeInfo>, BTreeSet<NodeId>, Option<NodeId>) {
        let mut ledger = self.ledger.lock();
        let members = take(&mut ledger.received_members);
        let newer = members.iter().filter(|member| self.reported.is_newer(member));
        let mut nodes: BTreeSet<NodeId> = newer.map(|member| member.identity.node()).collect();
        nodes.extend(self.effects.changed.drain(..));
        nodes.remove(&self.swim.identity().node());
        (take(&mut ledger.received_infos), nodes, ledger.sender.take())
    }

    /// Reports a node info, and adds the node to the failure detector, which finds out whether it
    /// answers. The failure detector need not spread the member, because node infos spread by
    /// themselves.
    fn report_info(&mut self, info: NodeInfo) {
        let identity = Identity::new(info.node, info.generation, info.peer);
        let withdrawal = withdrawal_in(&info);
        self.events.push_back(MemberEvent::NodeInfo(info));
        self.events.extend(withdrawal);
        let alive = std::iter::once(Member::alive(identity));
        let _ = self.swim.apply_many(alive, false, &mut self.effects);
    }

    /// Reports the state of a node, if it is new.
    fn report_state(&mut self, node: NodeId, sender: Option<NodeId>) {
        let Some(member) = self.find_member(node).filter(|member| self.reported.is_newer(member))
        else {
            return;
        };
        let is_new = self.reported.is_new(&member.identity);
        self.reported.record(member, self.effects.now);
        let cause = match sender {
            Some(sender) if sender == node => Cause::Itself,
            Some(sender) => Cause::ReportedBy(sender),
            None if member.state == SwimState::Alive => Cause::Itself,
            None => Cause::NoAnswer,
        };
        let notice = LivenessNotice {
            node,
            generation: member.identity.generation,
            incarnation: member.incarnation,
            cause,
        };
        // A node that has withdrawn was reported as down, and may have been removed since.
        if !self.has_withdrawn(&member.identity) {
            self.events.push_back(match member.state {
                SwimState::Alive => MemberEvent::Alive(notice),
                SwimState::Suspect => MemberEvent::Suspect(notice),
                SwimState::Down => MemberEvent::Down(notice),
            });
        }
        if member.state == SwimState::Down {
            // A newcomer that received only the node info of a dead node would take that node for
            // alive.
            self.ledger.lock().infos.retire(node, member.identity.generation);
            self.dispute(member.identity);
            self.spread_now();
        } else if is_new {
            self.ensure_info(&member.identity);
        }
    }

    pub(super) fn find_member(&self, node: NodeId) -> Option<SwimMember> {
        let mut members = self.swim.iter_membership_state();
        let member = members.find(|member| member.id().node() == node)?;
        let state = match member.state() {
            State::Alive => SwimState::Alive,
            State::Suspect => SwimState::Suspect,
            State::Down => SwimState::Down,
        };
        Some(SwimMember { identity: *member.id(), incarnation: member.incarnation(), state })
    }

    /// Spreads a death at once, because reads wait for it. Other changes are sent along.
    fn spread_now(&mut self) {
        if self.takes_part() && self.effects.now >= self.gossiped_at + SPREAD_PAUSE {
            self.gossiped_at = self.effects.now;
            let _ = self.swim.gossip(&mut self.effects);
        }
    }
}
