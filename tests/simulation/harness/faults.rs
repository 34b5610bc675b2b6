//! Faults of a run.

use crate::harness::conditions::Conditions;
use crate::harness::incompatible_nodes::Incompatibility;
use crate::harness::shutdown::Leaving;
use crate::harness::snapshot::Snapshot;
use crate::harness::world::World;
use crate::scenarios::minority_partition::Cut;
use ringcached_cluster::RingPhase;

/// The faults of a run; the seed draws the details.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Faults {
    /// Percentage of gossip packets that are lost.
    pub(crate) loss: u64,
    /// Percentage of gossip packets that arrive twice, the second time late.
    pub(crate) duplicates: u64,
    /// Clocks differ by up to this much, and change when a node restarts.
    pub(crate) skew_ms: u64,
    pub(crate) kind: Kind,
}

/// The fault in the middle of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Nothing,
    /// A node is killed and stays down.
    Kill,
    /// A node is killed and restarted without its memory.
    Restart,
    /// A node is killed, and restarted without its memory before the others notice.
    QuickRestart,
    /// A node is killed and restarted with its memory.
    WarmRestart,
    /// A node is stopped gracefully and restarted without its memory.
    Stop,
    /// A node is killed and restarted without its memory and without seeds, at once or late.
    SeedlessRestart,
    /// A node is killed and restarted without its memory, again and again.
    Flap,
    /// A node stalls for up to 12 s and continues.
    Stall,
    /// Two nodes do not reach each other.
    Cut,
    /// One node does not reach another, which reaches it.
    CutOneWay,
    /// One node and all others do not reach each other.
    Partition,
    /// This many nodes, which no client uses, are cut off from the others.
    Minority(usize, Cut),
    /// One more node joins.
    Join,
    /// Two more nodes join at about the same time.
    JoinTwo,
    /// One more node joins, and an existing node is killed meanwhile.
    JoinAndKill,
    /// One more node joins. Meanwhile an existing node is killed and restarted without its memory.
    JoinAndRestart,
    /// One more node joins, is killed, and is restarted.
    JoinerRestarts,
    /// One more node joins, and an existing node stalls meanwhile.
    JoinAndStall,
    /// One more node joins, and an existing node leaves meanwhile.
    JoinAndLeave,
    /// A node leaves, and one more node joins meanwhile.
    LeaveAndJoin,
    /// Two nodes leave at about the same time.
    LeaveTwo,
    /// A node leaves, and is killed in one phase of the ring change.
    LeaverDies,
    /// A node leaves.
    Leave,
    /// A node is down for longer than it keeps its slots.
    LongOutage,
    /// A node is cut off for longer than it keeps its slots.
    LongPartition,
    /// The copies go up by one, then down to one, and then back.
    Copies,
    /// The copies go up by one, and a node is killed meanwhile.
    CopiesAndKill,
    /// The copies go up by one. Meanwhile a node is killed and restarted without its memory.
    CopiesAndRestart,
    /// The copies go down by one, and a node stalls meanwhile.
    FewerCopiesAndStall,
    /// A node with another ring layout tries to join.
    IncompatibleRing,
    /// A node whose certificate comes from another authority tries to join.
    UntrustedCertificate,
}

impl Faults {
    pub(crate) const NONE: Self = Self { loss: 0, duplicates: 0, skew_ms: 0, kind: Kind::Nothing };
    pub(crate) const LOSS: Self = Self { loss: 20, ..Self::NONE };
    pub(crate) const DUPLICATES: Self = Self { loss: 5, duplicates: 30, ..Self::NONE };
    pub(crate) const CLOCK_SKEW: Self = Self::with_clock_skew(Kind::Nothing);

    /// This fault, with 5 % packet loss.
    pub(crate) const fn of(kind: Kind) -> Self {
        Self { loss: 5, kind, ..Self::NONE }
    }

    /// This fault, with 5 % packet loss and clocks that differ by up to two hours.
    pub(crate) const fn with_clock_skew(kind: Kind) -> Self {
        Self { skew_ms: 2 * 3_600_000, ..Self::of(kind) }
    }

    /// Whether requests may be refused.
    pub(crate) fn may_refuse(&self) -> bool {
        let never_refuse = [
            Kind::Nothing,
            Kind::Join,
            Kind::JoinTwo,
            Kind::Leave,
            Kind::JoinAndLeave,
            Kind::LeaveAndJoin,
            Kind::LeaveTwo,
            Kind::Stop,
            Kind::Copies,
            Kind::IncompatibleRing,
            Kind::UntrustedCertificate,
        ];
        !never_refuse.contains(&self.kind)
    }
}

/// The fault of one run, and when it happens.
pub(crate) struct Fault {
    kind: Kind,
    node: usize,
    /// A node that is never killed or stalled.
    pub(crate) other: usize,
    pub(crate) at_ms: u64,
    pub(crate) back_ms: u64,
    flaps: u64,
    /// Kills the leaving node in this phase.
    dies_in: Option<RingPhase>,
    snapshot: Snapshot,
    /// The run takes this much longer than usual.
    pub(crate) extra_ms: u64,
}

impl Kind {
    /// Whether a node misses writes, and then returns with its items.
    pub(crate) fn leaves_old_copies(self) -> bool {
        matches!(
            self,
            Self::Stall
                | Self::JoinAndStall
                | Self::FewerCopiesAndStall
                | Self::WarmRestart
                | Self::Partition
                | Self::LongPartition
                | Self::Minority(..)
        )
    }

    /// Whether the fault repeats.
    fn flaps(self) -> bool {
        matches!(self, Self::Flap | Self::Minority(_, Cut::Flapping))
    }
}

/// How often a flapping node goes away.
const FLAPS: u64 = 5;
const FLAP_MS: u64 = 6000;

/// A node killed while another joins is restarted after this time.
const RESTART_MS: u64 = 20;

/// The copies are changed back this long after they went down, which may be in the middle of that.
const COPIES_BACK_MS: u64 = 1500;

/// A stopped node has ended after this time.
const STOP_MS: u64 = 2000;

/// An outage of this length leaves time for the failover, and then for new items to expire or be
/// evicted.
const FORGETTING_MS: u64 = 8000;

/// How long a node may be down before its slots get new owners.
pub(crate) const GRACE_MS: u64 = 30_000;

impl Fault {
    fn draw_outage_ms(world: &mut World, seed: u64, kind: Kind) -> u64 {
        let outage_ms_max = match kind {
            Kind::QuickRestart => 300,
            _ if kind.flaps() => FLAP_MS as usize - 1000,
            // Most ring changes are over after this time.
            Kind::JoinAndKill
            | Kind::JoinAndRestart
            | Kind::JoinerRestarts
            | Kind::JoinAndStall
            | Kind::JoinTwo
            | Kind::JoinAndLeave
            | Kind::LeaveAndJoin
            | Kind::LeaveTwo
            | Kind::CopiesAndKill
            | Kind::CopiesAndRestart
            | Kind::FewerCopiesAndStall => 500,
            _ => 12_000,
        };
        let mut outage_ms = 10 + world.random.below(outage_ms_max) as u64;
        if matches!(kind, Kind::LongOutage | Kind::LongPartition | Kind::Minority(_, Cut::Long)) {
            outage_ms += GRACE_MS;
        }
        if kind == Kind::Stop {
            // The node answers its clients first.
            outage_ms += STOP_MS;
        }
        // Half of the seeds, odd and even ones, keep the short outages.
        let must_forget = world.conditions != Conditions::Ample && seed % 4 < 2;
        let stalls_later = matches!(kind, Kind::JoinAndStall | Kind::FewerCopiesAndStall);
        if must_forget && kind.leaves_old_copies() && !kind.flaps() && !stalls_later {
            outage_ms = outage_ms.max(FORGETTING_MS);
        }
        outage_ms
    }

    pub(crate) fn new(world: &mut World, seed: u64, kind: Kind) -> Self {
        let nodes = world.nodes.len();
        let node = world.random.below(nodes);
        let at_ms = world.now_ms() + 500 + world.random.below(1500) as u64;
        let outage_ms = Self::draw_outage_ms(world, seed, kind);
        if let Kind::Minority(count, _) = kind {
            world.draw_minority(count);
        }
        let other = (node + 1 + world.random.below(nodes - 1)) % nodes;
        let extra_ms = match kind {
            Kind::Nothing => 0,
            _ if kind.flaps() => FLAPS * FLAP_MS + 8000,
            _ => outage_ms + 8000,
        };
        let phases = [
            RingPhase::Write,
            RingPhase::Fill,
            RingPhase::HandOver,
            RingPhase::Commit,
            RingPhase::Settled,
        ];
        let dies_in = (kind == Kind::LeaverDies).then(|| phases[world.random.below(phases.len())]);
        let back_ms = at_ms + outage_ms;
        let flaps = FLAPS - 1;
        let snapshot = Snapshot::default();
        Self { kind, node, other, at_ms, back_ms, flaps, dies_in, snapshot, extra_ms }
    }

    pub(crate) fn step(&mut self, world: &mut World) {
        if world.now_ms() == self.at_ms {
            self.begin(world);
        }
        if world.now_ms() == self.back_ms {
            self.end(world);
        }
        if self.dies_in.is_some() && world.now_ms() > self.at_ms {
            let leaver = &world.nodes[self.node];
            // A leaving node is in `settled` before the ring change too, where it must not be
            // killed yet.
            let has_started_leaving = match leaver.leaving {
                Some(Leaving::HandingOver) => leaver.phase != Some(RingPhase::Settled),
                other => other.is_some(),
            };
            if has_started_leaving && leaver.phase == self.dies_in {
                self.dies_in = None;
                world.kill(self.node);
            }
        }
        if world.now_ms() == self.back_ms + RESTART_MS {
            match self.kind {
                Kind::JoinAndRestart | Kind::CopiesAndRestart => world.start(self.node, true),
                Kind::JoinerRestarts => world.start(world.nodes.len() - 1, true),
                _ => {}
            }
        }
        if self.kind == Kind::Copies && world.now_ms() == self.back_ms + COPIES_BACK_MS {
            world.change_copies(world.first_copies());
        }
        let again = self.at_ms + FLAP_MS;
        if self.kind.flaps() && self.flaps > 0 && world.now_ms() + 1 == again {
            self.at_ms = again;
            self.back_ms += FLAP_MS;
            self.flaps -= 1;
        }
    }

    fn begin(&mut self, world: &mut World) {
        match self.kind {
            Kind::Nothing => {}
            Kind::Kill
            | Kind::Restart
            | Kind::QuickRestart
            | Kind::SeedlessRestart
            | Kind::LongOutage
            | Kind::Flap => world.kill(self.node),
            Kind::WarmRestart => {
                self.snapshot = world.snapshot_of(self.node);
                world.kill(self.node);
            }
            Kind::Stop => world.stop(self.node),
            Kind::Stall => world.stall(self.node, self.back_ms - self.at_ms),
            Kind::Cut => {
                world.cut(self.node, self.other);
                world.cut(self.other, self.node);
            }
            Kind::CutOneWay => world.cut(self.node, self.other),
            Kind::Partition | Kind::LongPartition => world.partition(|number| number == self.node),
            Kind::Minority(_, cut) => world.cut_off(cut),
            Kind::Join
            | Kind::JoinTwo
            | Kind::JoinAndKill
            | Kind::JoinAndRestart
            | Kind::JoinerRestarts
            | Kind::JoinAndStall
            | Kind::JoinAndLeave => world.add_node(),
            Kind::Leave | Kind::LeaveAndJoin | Kind::LeaveTwo | Kind::LeaverDies => {
                world.drain(self.node);
            }
            Kind::Copies | Kind::CopiesAndKill | Kind::CopiesAndRestart => {
                world.change_copies(world.first_copies() + 1);
            }
            Kind::FewerCopiesAndStall => world.change_copies(world.first_copies() - 1),
            Kind::IncompatibleRing => world.add_node_with_other_ring(),
            Kind::UntrustedCertificate => world.add_incompatible_node(Incompatibility::Authority),
        }
    }

    fn end(&self, world: &mut World) {
        if world.nodes[self.node].up.is_none() {
            world.set_clock(self.node);
        }
        match self.kind {
            Kind::Restart | Kind::QuickRestart | Kind::Flap => world.start(self.node, true),
            Kind::Stop => {
                assert!(world.nodes[self.node].up.is_none(), "the stopped node is still running");
                world.start(self.node, true);
            }
            Kind::WarmRestart => world.start_with(self.node, true, &self.snapshot),
            Kind::SeedlessRestart => world.start(self.node, false),
            Kind::Cut
            | Kind::CutOneWay
            | Kind::Partition
            | Kind::LongPartition
            | Kind::Minority(..) => world.heal(),
            Kind::IncompatibleRing | Kind::UntrustedCertificate => world.kill_incompatible_nodes(),
            Kind::JoinTwo | Kind::LeaveAndJoin => world.add_node(),
            Kind::LeaveTwo => world.drain(self.other),
            Kind::Copies => world.change_copies(1),
            Kind::JoinAndKill
            | Kind::JoinAndRestart
            | Kind::CopiesAndKill
            | Kind::CopiesAndRestart => world.kill(self.node),
            Kind::JoinAndLeave => world.drain(self.node),
            Kind::JoinerRestarts => world.kill(world.nodes.len() - 1),
            Kind::JoinAndStall | Kind::FewerCopiesAndStall => world.stall(self.node, 6000),
            Kind::Nothing
            | Kind::Kill
            | Kind::Stall
            | Kind::Join
            | Kind::Leave
            | Kind::LeaverDies
            | Kind::LongOutage => {}
        }
    }
}
