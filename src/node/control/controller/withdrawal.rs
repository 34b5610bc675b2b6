//! Takes this node out of its cluster while it cannot do its work, and brings it back.
//!
//! The node only announces its fitness. Gossip reports a node that has withdrawn as down, and gives
//! it a new generation when it returns. So failover and catch-up are those of a node that stalled.

use super::effects::ControlEffect;
use super::lifecycle::{Lifecycle, LifecycleInput};
use super::state::Controller;
use crate::control::symptoms::Symptoms;
use crate::peers::draining::{DrainOutcome, HandOverScope};
use ringcached_cluster::{
    Cover, Fitness, FitnessInput, FitnessJudge, Impairment, Liveness, NodeState,
};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{NodeId, RingError};
use std::time::Duration;

/// The shortest time between the news that a node is impaired and its withdrawal.
const NOTICE_MIN: Duration = Duration::from_secs(1);

/// What a node observes about itself, and what it concludes.
#[derive(Debug)]
pub(super) struct SelfCheck {
    symptoms: Symptoms,
    judge: FitnessJudge,
}

impl SelfCheck {
    pub(super) fn new(detection_time: Duration) -> Self {
        let judge = FitnessJudge::new((detection_time / 3).max(NOTICE_MIN));
        Self { symptoms: Symptoms::new(detection_time), judge }
    }

    /// Whether the node has withdrawn, or is about to.
    pub(super) fn is_out(&self) -> bool {
        self.judge.is_out()
    }
}

impl Controller {
    /// Judges this node, and lets it withdraw or return. Call it at every tick.
    pub(super) fn check_fitness(&mut self, now: Timestamp) -> Result<(), RingError> {
        let is_ending = matches!(self.lifecycle, Lifecycle::ShuttingDown | Lifecycle::Ended);
        if !self.self_check.symptoms.tick(now) || is_ending {
            return Ok(());
        }
        let was_out = self.self_check.is_out();
        let impairment = self.find_impairment(now);
        // The cover takes a pass over all slots, and does not matter to a fit node.
        let cover = if was_out || impairment.is_some() { self.cover() } else { Cover::Full };
        let has_stepped_down = self.info.state == NodeState::Joining;
        self.self_check.judge.check(FitnessInput { impairment, cover, has_stepped_down }, now);
        self.announce_fitness()?;
        match (was_out, self.self_check.is_out()) {
            (false, true) => self.transition(LifecycleInput::StepDown),
            (true, false) => self.transition(LifecycleInput::Rejoin),
            _ => Ok(()),
        }
    }

    /// The rest of a tick of a node that is out. It neither joins, nor syncs or leads others.
    pub(super) fn tick_while_out(&mut self) -> Result<(), RingError> {
        // The others serve without this node, so it has nothing to hand over.
        if self.cluster.drain.requested_scope() == Some(HandOverScope::Stop) {
            self.cluster.drain.end(DrainOutcome::Covered);
        }
        self.check_begun_work()?;
        self.check_links()
    }

    fn find_impairment(&mut self, now: Timestamp) -> Option<Impairment> {
        let of_threads = self.self_check.symptoms.check_threads(&self.shared, now);
        if self.self_check.is_out() {
            // Others need not keep links to a node that is down, so only a return can test them.
            self.self_check.symptoms.restart_probes();
            return of_threads;
        }
        let mut serving = self.live_others();
        serving.retain(|&node| self.can_execute(node));
        let is_blocked = self.self_check.symptoms.are_links_blocked(
            &self.cluster,
            &serving,
            now,
            &mut self.effects,
        );
        // If gossip fails too, this is a network partition, in which both sides keep serving.
        let has_gossip = self.members.iter().all(|(_, it)| it.liveness != Liveness::Suspect);
        of_threads.or((is_blocked && has_gossip).then_some(Impairment::BlockedLinks))
    }

    /// How well the cluster would do without this node.
    fn cover(&self) -> Cover {
        let Some(rings) = self.ring.rings() else { return Cover::Missing };
        let nodes_min = self.shared.settings.min_nodes_for_writes.max(1);
        let mut reader = self.shared.view.reader();
        let view = reader.view();
        let is_covered_by = |nodes: &[NodeId]| {
            nodes.len() >= nodes_min
                && view.each_slot_has_another(self.info.node, |it| nodes.binary_search(&it).is_ok())
        };
        let live = self.live_others();
        let hand_over = self.cluster.drain.requested_scope();
        // Only a member can be drained.
        if hand_over == Some(HandOverScope::Drain) || !is_covered_by(&live) {
            return Cover::Missing;
        }
        let fit: Vec<NodeId> = live.into_iter().filter(|&node| self.serves_well(node)).collect();
        let is_full =
            hand_over.is_none() && 2 * fit.len() >= rings.old.len() && is_covered_by(&fit);
        if is_full { Cover::Full } else { Cover::Weak }
    }

    fn serves_well(&self, node: NodeId) -> bool {
        let member = self.members.find(node).filter(|it| it.liveness == Liveness::Alive);
        let info = member.and_then(|member| member.current_info());
        info.is_some_and(|info| info.state == NodeState::Serving && info.fitness == Fitness::Fit)
    }

    fn announce_fitness(&mut self) -> Result<(), RingError> {
        let fitness = self.self_check.judge.fitness();
        if fitness == self.info.fitness {
            return Ok(());
        }
        // Newer gossip would replace the state that the node is announcing by calls.
        if let Lifecycle::Announcing(..) = self.lifecycle {
            self.transition(LifecycleInput::StepDown)?;
        }
        self.info.fitness = fitness;
        self.effects.push(ControlEffect::LogFitness(fitness));
        self.announce_info();
        self.publish_overview();
        Ok(())
    }
}
