//! Simulates clusters of thousands of nodes through mass events such as simultaneous joins or
//! failures. The simulation runs the server's gossip, membership and ring code in virtual time, on
//! one thread and from one seed.
//!
//! ```text
//! Trial -> ScaleWorld (agents, packets) -> member events -> NodeKnowledge, Members
//!                                          Members -> next Ring -> Diff -> TrialOutcome
//! ```
//!
//! The simulation stores no data and forwards no request; `tests/simulation` does, with few nodes.

use crate::event::ScaleEvent;
use crate::moved::{ToMove, have_one_view, ring_nodes};
use crate::world::{PacketCount, ScaleWorld};
use ringcached_gossip::GossipConfig;
use ringcached_ring::{Layout, Node, Ring, RingError};
use std::time::Duration;

/// Time for a new cluster to settle, and time to measure its traffic at rest.
const SETTLING: Duration = Duration::from_secs(1);
const AT_REST: Duration = Duration::from_secs(2);

/// The fraction of facts that must have spread before nearly all nodes are considered informed.
const NEARLY_ALL: f64 = 0.999;

/// Interval between two snapshots.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(100);

/// A simulated cluster and the event to apply.
#[derive(Clone, Debug)]
pub(crate) struct Trial {
    /// The event to apply.
    pub(crate) event: ScaleEvent,
    /// Number of nodes before the event; for [`ScaleEvent::Start`], the number of nodes that start.
    pub(crate) nodes: usize,
    /// Seed of the random choices: equal seeds give equal outcomes.
    pub(crate) seed: u64,
    /// Percentage of lost packets.
    pub(crate) loss_percent: u32,
    /// Number of nodes that a rolling restart restarts.
    pub(crate) restarted: usize,
    /// Maximum time to wait for a common view.
    pub(crate) timeout: Duration,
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
    /// Duration of the event itself.
    pub(crate) event_duration: Duration,
    /// Number of times a running node was declared down, counted once per node that declared it.
    pub(crate) false_deaths: u64,
    /// Number of running nodes that were declared down at least once.
    pub(crate) falsely_dead: usize,
    /// Traffic of a node before the event.
    pub(crate) at_rest: Rate,
    /// Traffic of a node from the start of the event until all views agreed.
    pub(crate) converging: Rate,
    /// Total traffic of a node in that time.
    pub(crate) sent: SentTotals,
    /// Snapshots of the cluster from the start of the event, each with the traffic since the
    /// previous one.
    pub(crate) snapshots: Vec<Snapshot>,
    /// The data that the ring change has to move. `None` if there was no ring before.
    pub(crate) to_move: Option<ToMove>,
}

/// The traffic that one node sends per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rate {
    /// Packets per second.
    pub(crate) packets: f64,
    /// Payload bytes per second, without the overhead of encryption and UDP.
    pub(crate) bytes: f64,
}

/// The total traffic that one node sends.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct SentTotals {
    /// Number of packets.
    pub(crate) packets: f64,
    /// Payload bytes.
    pub(crate) bytes: f64,
}

/// One snapshot of a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Snapshot {
    /// Time since the start of the event.
    pub(crate) after: Duration,
    /// Number of wrong or missing facts, summed over all nodes.
    pub(crate) mistaken: u64,
    /// Traffic of a node since the previous snapshot.
    pub(crate) rate: Rate,
}

impl Trial {
    /// Simulates the cluster and measures how it reacts to the event.
    ///
    /// # Errors
    /// Refuses more nodes than a ring can have.
    pub(crate) fn run(&self) -> Result<TrialOutcome, RingError> {
        let config = GossipConfig::lan();
        let mut world = match self.event {
            ScaleEvent::Start => ScaleWorld::new(config, self.loss_percent, self.seed),
            _ => ScaleWorld::settled(self.nodes, config, self.loss_percent, self.seed),
        };
        world.run(SETTLING);
        let mut rest = Watch::new(&world);
        rest.run(&mut world, AT_REST);
        let before = live_nodes(&world);

        let mut watch = Watch::new(&world);
        let event = self.event;
        event.apply(&mut world, self.nodes, self.restarted, |world, length| {
            watch.run(world, length);
        });
        let event_duration = watch.passed(&world);
        watch.take_snapshot(&world, world.sent);
        while !world.agrees() && watch.passed(&world) < event_duration + self.timeout {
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
        let to_move = match event {
            ScaleEvent::Start => None,
            _ => Some(ToMove::new(&first, &next)?),
        };
        Ok(TrialOutcome {
            one_view: agreed.then(|| watch.passed(&world).saturating_sub(event_duration)),
            nearly_all_known: nearly_all_known(&watch.snapshots, event_duration),
            event_duration,
            false_deaths: world.false_deaths,
            falsely_dead: world.falsely_dead.len(),
            at_rest: rest.rate(),
            converging: watch.rate(),
            sent: watch.each,
            snapshots: watch.snapshots,
            to_move,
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
    witnesses.first().map(|(own, members)| ring_nodes(own, members)).unwrap_or_default()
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
    each: SentTotals,
    snapshots: Vec<Snapshot>,
}

impl Watch {
    fn new(world: &ScaleWorld) -> Self {
        Self {
            began: world.now,
            ended: world.now,
            each: SentTotals::default(),
            snapshots: Vec::new(),
        }
    }

    fn passed(&self, world: &ScaleWorld) -> Duration {
        world.now.saturating_sub(self.began)
    }

    fn run(&mut self, world: &mut ScaleWorld, length: Duration) {
        let end = world.now + length;
        while world.now < end {
            let before = world.sent;
            world.run(SNAPSHOT_INTERVAL.min(end.saturating_sub(world.now)));
            self.take_snapshot(world, before);
        }
    }

    fn take_snapshot(&mut self, world: &ScaleWorld, before: PacketCount) {
        let live = world.live().max(1) as f64;
        let sent = SentTotals {
            packets: (world.sent.packets - before.packets) as f64 / live,
            bytes: (world.sent.bytes - before.bytes) as f64 / live,
        };
        self.each.packets += sent.packets;
        self.each.bytes += sent.bytes;
        let length = world.now.saturating_sub(self.ended);
        self.ended = world.now;
        self.snapshots.push(Snapshot {
            after: self.passed(world),
            mistaken: world.mistaken(),
            rate: sent.in_a_second(length),
        });
    }

    fn rate(&self) -> Rate {
        self.each.in_a_second(self.ended.saturating_sub(self.began))
    }
}

impl SentTotals {
    fn in_a_second(self, of: Duration) -> Rate {
        match of.as_secs_f64() {
            0.0 => Rate::default(),
            length => Rate { packets: self.packets / length, bytes: self.bytes / length },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(event: ScaleEvent, nodes: usize) -> TrialOutcome {
        let timeout = Duration::from_secs(60);
        let trial = Trial { event, nodes, seed: 1, loss_percent: 5, restarted: nodes, timeout };
        trial.run().unwrap()
    }

    /// Checks that no running node is declared down, that all nodes agree within the time, and that
    /// the ring moves little more than necessary.
    fn comes_to_one_view(event: ScaleEvent, within: Duration) -> TrialOutcome {
        let outcome = outcome(event, 100);
        let TrialOutcome { one_view, false_deaths, .. } = &outcome;
        println!("{}: {one_view:?}, {:?}", event.name(), outcome.converging);
        assert_eq!(*false_deaths, 0);
        assert!(one_view.is_some_and(|after| after < within), "{one_view:?}");
        if let Some(to_move) = &outcome.to_move {
            assert!(to_move.copies.ratio() <= 1.1, "{to_move:?}");
        }
        outcome
    }

    #[test]
    fn all_that_start_at_once_find_each_other() {
        let outcome = comes_to_one_view(ScaleEvent::Start, Duration::from_secs(3));
        assert_eq!(outcome.to_move, None);
    }

    #[test]
    fn a_tenth_more_at_once_are_taken_in() {
        let outcome = comes_to_one_view(ScaleEvent::Join, Duration::from_secs(3));
        assert!(outcome.to_move.unwrap().copies.moved > 0);
    }

    #[test]
    fn a_tenth_that_dies_at_once_is_missed_by_all() {
        let outcome = comes_to_one_view(ScaleEvent::Deaths, Duration::from_secs(15));
        assert!(outcome.to_move.unwrap().copies.moved > 0);
    }

    #[test]
    fn a_zone_that_is_lost_is_missed_by_all() {
        let outcome = comes_to_one_view(ScaleEvent::Zone, Duration::from_secs(40));
        assert!(outcome.to_move.unwrap().copies.moved > 0);
    }

    #[test]
    fn a_rolling_restart_moves_nothing() {
        let outcome = comes_to_one_view(ScaleEvent::Restart, Duration::from_secs(5));
        assert_eq!(outcome.to_move.unwrap().copies.moved, 0);
    }

    #[test]
    fn equal_seeds_give_equal_outcomes() {
        let outcomes = [outcome(ScaleEvent::Deaths, 20), outcome(ScaleEvent::Deaths, 20)];
        let measured = outcomes.map(|outcome| (outcome.one_view, outcome.sent));
        assert_eq!(measured[0], measured[1]);
    }
}
