//! A stop or a drain: the node first hands over data that others need, and serves until then.
//!
//! A node that drains leaves for good and hands over all its slots. A node that stops keeps its
//! slots, and hands over only data that no other live node has. It first announces that it stops,
//! and checks the copies of the others after they have answered. So if two nodes stop at once, at
//! least one knows of the other, and does not rely on its copies.

use super::lifecycle::{Lifecycle, LifecycleInput};
use super::state::Controller;
use crate::control::stop_risk::StopRisk;
use crate::peers::draining::{DrainHandle, DrainOutcome, HandOverScope};
use ringcached_cluster::{NodeInfo, NodeState, RingPhase};
use ringcached_ring::{NodeId, RingError};
use std::time::Duration;

/// Milliseconds that a stopping node waits for nodes that stopped just before it. If they restart
/// in time, no data has to be transferred.
const RETURN_MS: u64 = 2000;

/// How long nodes that are down count as about to return.
const RETURN: Duration = Duration::from_millis(RETURN_MS);

impl Controller {
    /// Requests a hand-over before this node ends, and returns its outcome.
    #[must_use]
    pub fn draining(&self) -> &DrainHandle {
        &self.cluster.drain
    }

    /// The outcome if no other node can take over.
    fn outcome_alone(&self) -> DrainOutcome {
        match self.shared.store.stats().items {
            0 => DrainOutcome::Empty,
            _ => DrainOutcome::Alone,
        }
    }

    fn drain_outcome(&self) -> Option<DrainOutcome> {
        let Some(rings) = self.ring.rings() else { return Some(self.outcome_alone()) };
        let me = self.info.node;
        let is_over = rings.phase == RingPhase::Settled || !self.has_served();
        if !rings.has(me) && is_over {
            let all_know = rings.coordinator != me || self.is_coordinator_idle();
            return (self.has_finished_phase() && all_know).then_some(DrainOutcome::HandedOver);
        }
        let others = rings.old.iter().chain(&rings.new).map(|node| node.id);
        let linked = self.live_others().into_iter().filter(|&node| self.cluster.is_linked(node));
        let mut others = others.filter(|&node| node != me).chain(linked);
        others.all(|node| !self.stays(node)).then(|| self.outcome_alone())
    }

    /// Whether another node is live and is not about to end too.
    fn stays(&self, node: NodeId) -> bool {
        let ends = |info: &NodeInfo| matches!(info.state, NodeState::Leaving | NodeState::Stopping);
        let member = self.members.find(node).filter(|member| member.is_live());
        // A node that has just restarted may not have sent its info yet.
        member.is_some_and(|member| !member.current_info().is_some_and(ends))
            && !self.has_shut_down(node)
    }

    /// The outcome of a requested stop, once the node may end. It drains instead if some of its slots
    /// have no other owner that could keep their data.
    fn stop_outcome(&self) -> Option<DrainOutcome> {
        let Some(rings) = self.ring.rings() else { return Some(self.outcome_alone()) };
        // A node that served and joins again may have data that others lack.
        if !self.has_served() {
            return Some(DrainOutcome::Covered);
        }
        // No other node relies on the copies of a joining node.
        let is_known = self.info.state == NodeState::Joining
            || self.lifecycle == Lifecycle::Stopping && self.answered_announcement().is_some();
        if !is_known || rings.phase.moves_primaries() {
            return None;
        }
        let StopRisk { impact, items, .. } = StopRisk::of(&self.shared);
        let is_alone = !self.live_others().into_iter().any(|node| self.stays(node));
        if items == 0 && is_alone {
            return Some(DrainOutcome::Empty);
        }
        if items == 0 || impact.is_covered() {
            return Some(DrainOutcome::Covered);
        }
        // Nodes that restarted a moment ago still catch up, and others may come back soon.
        let now = self.shared.now();
        let may_return = self.hand_over_since.is_some_and(|since| now < since + RETURN);
        let mut reader = self.shared.view.reader();
        let is_gone = |node| !self.live_others().contains(&node) || self.has_shut_down(node);
        let may_have_data = |node| self.stays(node) || may_return && is_gone(node);
        if reader.view().each_slot_has_another(self.info.node, may_have_data) {
            return None;
        }
        if is_alone {
            return Some(DrainOutcome::Alone);
        }
        self.cluster.drain.begin(HandOverScope::Drain);
        None
    }

    /// Continues a requested stop or drain. A node announces that it leaves only while it serves,
    /// because then it has all data that the next owners need.
    pub(super) fn advance_hand_over(&mut self) -> Result<(), RingError> {
        let Some(scope) = self.cluster.drain.requested_scope() else { return Ok(()) };
        self.hand_over_since.get_or_insert(self.shared.now());
        let outcome = match scope {
            HandOverScope::Drain => self.drain_outcome(),
            HandOverScope::Stop => self.stop_outcome(),
        };
        match outcome {
            Some(outcome) => self.cluster.drain.end(outcome),
            None => self.transition(LifecycleInput::HandOver(scope))?,
        }
        Ok(())
    }
}
