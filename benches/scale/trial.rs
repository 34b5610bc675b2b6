//! One run of the simulation, on one thread and from one seed.
//!
//! ```text
//! Trial -> ScaleWorld (agents, packets) -> member events -> NodeKnowledge, Members
//!                                          Members -> next Ring -> Movement -> TrialOutcome
//! ```
//!
//! The simulation stores no data and forwards no request; `tests/simulation` does, with few nodes.

use crate::event::ScaleEvent;
use crate::rings::{have_one_view, ring_nodes};
use crate::world::ScaleWorld;
use ringcached_gossip::GossipConfig;
use ringcached_ring::analysis::{Moved, Movement};
use ringcached_ring::{Layout, Node, Ring, RingError};
use std::time::Duration;

/// Time for a new cluster to settle, and time to measure its traffic at rest.
const SETTLING: Duration = Duration::from_secs(1);
const AT_REST: Duration = Duration::from_secs(2);

/// The fraction of facts that must have spread before nearly all nodes are considered informed.
const NEARLY_ALL: f64 = 0.999;

/// Interval between two snapshots.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(100);

const LOSS_PERCENT: u32 = 5;

/// A trial gives up if the nodes still disagree this long after the event.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A simulated cluster and the event to apply.
#[derive(Clone, Debug)]
pub(crate) struct Trial {
    /// The event to apply.
    pub(crate) event: ScaleEvent,
    /// Number of nodes before the event; for [`ScaleEvent::Start`], the number of nodes that start.
    pub(crate) nodes: usize,
    /// Seed of the random choices: equal seeds give equal outcomes.
    pub(crate) seed: u64,
}

/// The measured outcome of a trial.
#[derive(Clone, Debug)]
pub(crate) struct TrialOutcome {
    /// Time from the end of the event until all running nodes had the same view. `None` if this did
    /// not happen in time.
    pub(crate) one_view: Option<Duration>,
    /// Time from the end of the event until all but a thousandth of the changes were known. Each
    /// change counts once per node that has to learn it.
    pub(crate) nearly_all_known: Option<Duration>,
    /// Number of times a running node was declared down, counted once per node that declared it.
    pub(crate) false_deaths: u64,
    /// Traffic of a node before the event, without the overhead of encryption and UDP.
    pub(crate) idle_bytes_per_s: f64,
    /// Traffic of a node from the start of the event until all views agreed.
    pub(crate) busy_bytes_per_s: f64,
    pub(crate) snapshots: Vec<Snapshot>,
    /// The slot copies that the ring change moves. `None` if there was no ring before.
    pub(crate) moved: Option<Moved>,
}

/// One snapshot of a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Snapshot {
    /// Time since the start of the event.
    pub(crate) after: Duration,
    /// Number of wrong or missing facts, summed over all nodes.
    pub(crate) mistaken: u64,
    /// Traffic of a node since the previous snapshot.
    pub(crate) bytes_per_s: f64,
}

impl Trial {
    /// Simulates the cluster and measures how it reacts to the event.
    ///
    /// # Errors
    /// Refuses more nodes than a ring can have.
    pub(crate) fn run(&self) -> Result<TrialOutcome, RingError> {
        let config = GossipConfig::lan();
        let mut world = match self.event {
            ScaleEvent::Start => ScaleWorld::new(config, LOSS_PERCENT, self.seed),
            _ => ScaleWorld::settled(self.nodes, config, LOSS_PERCENT, self.seed),
        };
        world.run(SETTLING);
        let mut rest = Watch::new(&world);
        rest.run(&mut world, AT_REST);
        let before = live_nodes(&world);

        let mut watch = Watch::new(&world);
        let event = self.event;
        event.apply(&mut world, self.nodes, |world, length| {
            watch.run(world, length);
        });
        let event_duration = watch.passed(&world);
        watch.take_snapshot(&world, world.sent_bytes);
        while !world.agrees() && watch.passed(&world) < event_duration + TIMEOUT {
            watch.run(&mut world, SNAPSHOT_INTERVAL);
        }

        let nodes = live_nodes(&world);
        let first = Ring::new(&self.layout(), if before.is_empty() { &nodes } else { &before })?;
        let next = if first.nodes() == nodes {
            first.clone()
        } else {
            first.derive(&nodes, first.layout().copies, &[])?
        };
        let witnesses = world.witnesses();
        let agreed =
            world.agrees() && have_one_view(&first, &witnesses) && have_one_view(&next, &witnesses);
        let moved = match event {
            ScaleEvent::Start => None,
            _ => Some(Movement::new(&first, &next)?.copies),
        };
        Ok(TrialOutcome {
            one_view: agreed.then(|| watch.passed(&world).saturating_sub(event_duration)),
            nearly_all_known: nearly_all_known(&watch.snapshots, event_duration),
            false_deaths: world.false_deaths,
            idle_bytes_per_s: rest.bytes_per_s(),
            busy_bytes_per_s: watch.bytes_per_s(),
            snapshots: watch.snapshots,
            moved,
        })
    }

    /// The ring layout of a running cluster.
    fn layout(&self) -> Layout {
        Layout { seed: self.seed, ..Layout::default() }
    }
}

/// The nodes of the next ring, if the first running witness is the coordinator.
fn live_nodes(world: &ScaleWorld) -> Vec<Node> {
    let witnesses = world.witnesses();
    witnesses.first().map_or_default(|(own, members)| ring_nodes(own, members))
}

/// Time from the end of the event until nearly all of its changes were known.
fn nearly_all_known(snapshots: &[Snapshot], event_duration: Duration) -> Option<Duration> {
    let most = snapshots.iter().map(|snapshot| snapshot.mistaken).max().unwrap_or(0) as f64;
    let mut after_event = snapshots.iter().filter(|snapshot| snapshot.after >= event_duration);
    let known =
        after_event.find(|snapshot| snapshot.mistaken as f64 <= (1.0 - NEARLY_ALL) * most)?;
    Some(known.after.saturating_sub(event_duration))
}

/// Takes snapshots of a cluster while virtual time passes.
struct Watch {
    began: Duration,
    ended: Duration,
    bytes_per_node: f64,
    snapshots: Vec<Snapshot>,
}

impl Watch {
    fn new(world: &ScaleWorld) -> Self {
        Self { began: world.now, ended: world.now, bytes_per_node: 0.0, snapshots: Vec::new() }
    }

    fn passed(&self, world: &ScaleWorld) -> Duration {
        world.now.saturating_sub(self.began)
    }

    fn run(&mut self, world: &mut ScaleWorld, length: Duration) {
        let end = world.now + length;
        while world.now < end {
            let before = world.sent_bytes;
            world.run(SNAPSHOT_INTERVAL.min(end.saturating_sub(world.now)));
            self.take_snapshot(world, before);
        }
    }

    fn take_snapshot(&mut self, world: &ScaleWorld, sent_before: u64) {
        let bytes = (world.sent_bytes - sent_before) as f64 / world.live().max(1) as f64;
        self.bytes_per_node += bytes;
        let length = world.now.saturating_sub(self.ended);
        self.ended = world.now;
        self.snapshots.push(Snapshot {
            after: self.passed(world),
            mistaken: world.mistaken(),
            bytes_per_s: per_second(bytes, length),
        });
    }

    fn bytes_per_s(&self) -> f64 {
        per_second(self.bytes_per_node, self.ended.saturating_sub(self.began))
    }
}

fn per_second(bytes: f64, length: Duration) -> f64 {
    if length.is_zero() { 0.0 } else { bytes / length.as_secs_f64() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(event: ScaleEvent, nodes: usize) -> TrialOutcome {
        Trial { event, nodes, seed: 1 }.run().unwrap()
    }

    /// Checks that no running node is declared down, that all nodes agree within the time, and that
    /// the ring moves little more than necessary.
    fn comes_to_one_view(event: ScaleEvent, within: Duration) -> TrialOutcome {
        let outcome = outcome(event, 100);
        let TrialOutcome { one_view, false_deaths, .. } = &outcome;
        println!("{}: {one_view:?}, {:?}", event.name(), outcome.busy_bytes_per_s);
        assert_eq!(*false_deaths, 0);
        assert!(one_view.is_some_and(|after| after < within), "{one_view:?}");
        if let Some(moved) = &outcome.moved {
            assert!(moved.ratio() <= 1.1, "{moved:?}");
        }
        outcome
    }

    #[test]
    fn all_that_start_at_once_find_each_other() {
        let outcome = comes_to_one_view(ScaleEvent::Start, Duration::from_secs(3));
        assert_eq!(outcome.moved, None);
    }

    #[test]
    fn a_tenth_more_at_once_are_taken_in() {
        let outcome = comes_to_one_view(ScaleEvent::Join, Duration::from_secs(3));
        assert!(outcome.moved.unwrap().moved > 0);
    }

    #[test]
    fn a_tenth_that_dies_at_once_is_missed_by_all() {
        let outcome = comes_to_one_view(ScaleEvent::Deaths, Duration::from_secs(15));
        assert!(outcome.moved.unwrap().moved > 0);
    }

    #[test]
    fn a_zone_that_is_lost_is_missed_by_all() {
        let outcome = comes_to_one_view(ScaleEvent::Zone, Duration::from_secs(40));
        assert!(outcome.moved.unwrap().moved > 0);
    }

    #[test]
    fn a_rolling_restart_moves_nothing() {
        let outcome = comes_to_one_view(ScaleEvent::Restart, Duration::from_secs(5));
        assert_eq!(outcome.moved.unwrap().moved, 0);
    }

    #[test]
    fn equal_seeds_give_equal_outcomes() {
        let outcomes = [outcome(ScaleEvent::Deaths, 20), outcome(ScaleEvent::Deaths, 20)];
        let measured = outcomes.map(|outcome| (outcome.one_view, outcome.busy_bytes_per_s));
        assert_eq!(measured[0], measured[1]);
    }
}
