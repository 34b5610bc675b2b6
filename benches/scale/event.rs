//! The events that a simulated cluster can go through.

use crate::world::{ScaleWorld, ZONES};
use clap::ValueEnum;
use std::time::Duration;

/// Divisors of the cluster size: a tenth fails or joins at once, and a hundredth restarts at a
/// time.
const TENTH: usize = 10;
const HUNDREDTH: usize = 100;

/// A rolling restart ends after this many nodes, because the rest would only take longer to simulate.
const RESTARTED_MAX: usize = 300;

/// Steps of a rolling restart. A node announces that it leaves, and its process is gone for a
/// while. After its return the next nodes wait a little.
const LEAVE_TIME: Duration = Duration::from_millis(200);
const DOWN_TIME: Duration = Duration::from_millis(1800);
const RETURN_TIME: Duration = Duration::from_secs(1);

/// An event that affects many nodes at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum ScaleEvent {
    /// All nodes start at once, without a cluster to join.
    Start,
    /// The cluster grows by 10% at once.
    Join,
    /// 10% of the nodes fail at once.
    Deaths,
    /// All nodes of one of three zones fail at once.
    Zone,
    /// A rolling restart of up to 300 nodes, 1% of the cluster at a time, each down for two seconds.
    Restart,
}

impl ScaleEvent {
    /// The name for `--events`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Join => "join",
            Self::Deaths => "deaths",
            Self::Zone => "zone",
            Self::Restart => "restart",
        }
    }

    /// Applies the event to a cluster. `watch` advances the simulation between the steps; the time
    /// after the last step is left to the caller.
    pub(crate) fn apply(
        self,
        world: &mut ScaleWorld,
        nodes: usize,
        mut watch: impl FnMut(&mut ScaleWorld, Duration),
    ) {
        match self {
            Self::Start => (0..nodes).for_each(|_| world.add()),
            Self::Join => (0..nodes.div_ceil(TENTH)).for_each(|_| world.add()),
            Self::Deaths => {
                for node in choose_nodes(world, nodes / TENTH) {
                    world.kill(node);
                }
            }
            Self::Zone => {
                let lost = (0..nodes).filter(|&node| ScaleWorld::zone_of(node) == ZONES - 1);
                lost.for_each(|node| world.kill(node));
            }
            Self::Restart => {
                let order = choose_nodes(world, RESTARTED_MAX.min(nodes));
                for (turn, group) in order.chunks(nodes.div_ceil(HUNDREDTH)).enumerate() {
                    if turn > 0 {
                        watch(world, RETURN_TIME);
                    }
                    for &node in group {
                        world.leave(node);
                    }
                    watch(world, LEAVE_TIME);
                    for &node in group {
                        world.kill(node);
                    }
                    watch(world, DOWN_TIME);
                    for &node in group {
                        world.start(node);
                    }
                }
            }
        }
    }
}

/// Chooses `count` random nodes. Witnesses are chosen only if there are not enough others.
fn choose_nodes(world: &mut ScaleWorld, count: usize) -> Vec<usize> {
    let mut all: Vec<usize> = (0..world.len()).rev().collect();
    let others = all.len().saturating_sub(ZONES);
    for place in 0..others.min(count) {
        let other = place + world.random(others - place);
        all.swap(place, other);
    }
    all.truncate(count);
    all
}
