//! A cluster and the faults that it goes through, as plain data.

use super::applications::Flushes;
use crate::harness::conditions::Conditions;
use crate::harness::disk::DiskQuality;
use crate::harness::random::Random;
use crate::harness::run::Plan;

#[derive(Clone, Debug)]
pub(super) struct Schedule {
    pub(super) seed: u64,
    pub(super) plan: Plan,
    /// Whether clients change keys during the faults.
    pub(super) has_writes: bool,
    /// Whether they also take locks, count, and write keys whose removal is pending.
    pub(super) has_applications: bool,
    /// The number of proxies, each of which has an application behind it.
    pub(super) proxies: usize,
    pub(super) flushes: Flushes,
    pub(super) events: Vec<Event>,
}

/// A fault or an operation. Each ends by itself, so any of them can be left out of a schedule.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) at_ms: u64,
    pub(super) for_ms: u64,
    pub(super) what: What,
}

#[derive(Clone, Debug)]
pub(super) enum What {
    /// These nodes reach only each other.
    Isolate(Vec<usize>),
    /// Nothing arrives between these pairs `(from, to)`.
    Cut(Vec<(usize, usize)>),
    Outage(usize, Outage),
    Join,
    Copies(u8),
    Proxy(usize, ProxyFault),
}

#[derive(Clone, Debug)]
pub(super) enum ProxyFault {
    Stall,
    Upgrade,
    /// The proxy is killed, and comes back at once with its state file.
    Crash,
    /// Nothing arrives between it and these nodes.
    Lose(Vec<usize>),
    /// These nodes get its requests, but it doesn't get their replies.
    Deaf(Vec<usize>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Stall,
    /// The node is killed, and comes back empty.
    Crash,
    /// The node is killed for good.
    Death,
    ColdRestart,
    WarmRestart,
    Drain,
}

impl Event {
    pub(super) fn until_ms(&self) -> u64 {
        self.at_ms + self.for_ms
    }
}

impl Schedule {
    /// A schedule without any clients.
    pub(super) fn new(seed: u64, plan: Plan, events: Vec<Event>) -> Self {
        let flushes = Flushes::Nothing;
        Self { seed, plan, has_writes: false, has_applications: false, proxies: 0, flushes, events }
    }

    pub(super) fn random(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let plan = Plan {
            nodes: 2 + random.below(8),
            copies: [2, 2, 2, 3][random.below(4)],
            zones: 1 + random.below(3),
            workers: 1 + random.below(3),
            conditions: [Conditions::Expiring, Conditions::Expiring, Conditions::Full]
                [random.below(3)],
            ..Plan::DEFAULT
        };
        // Each schedule has its own few kinds of events, so that those of one kind often meet.
        let menu: Vec<usize> = (0..=random.below(4)).map(|_| random.below(13)).collect();
        let mut events = Vec::new();
        let mut at_ms = 500;
        for _ in 0..=random.below(5) {
            // Below the detection time, above it, and beyond the grace period.
            let ms_max = [3000, 12_000, 12_000, 50_000][random.below(4)];
            let for_ms = 10 + random.below(ms_max);
            let stagger_ms = [1, 8000][random.below(2)];
            let kind = menu[random.below(menu.len())];
            for what in draw(kind, &plan, random) {
                events.push(Event {
                    at_ms,
                    for_ms: (for_ms + random.below(stagger_ms)) as u64,
                    what,
                });
            }
            at_ms += random.below(for_ms + 2000) as u64;
        }
        Self { has_writes: random.below(5) > 0, ..Self::new(seed, plan, events) }
    }

    /// Adds more kinds of writes, and in half of the schedules a reason for them to fail.
    pub(super) fn with_applications(mut self) -> Self {
        let loses_node =
            |event: &Event| matches!(event.what, What::Outage(_, Outage::Death | Outage::Drain));
        match Random::new(!self.seed).below(4) {
            0 if !self.events.iter().any(loses_node) => {
                self.plan.min_nodes_for_writes = self.plan.nodes / 2 + 1;
            }
            0 | 1 => self.plan.deadline_ms = 100,
            _ => {}
        }
        Self { has_applications: self.has_writes, ..self }
    }

    /// Adds two or three proxies, whose faults overlap with those of the nodes. Some clusters shrink to a single
    /// node without flags.
    pub(super) fn with_proxies(mut self) -> Self {
        let random = &mut Random::new(self.seed.rotate_left(40));
        if random.below(12) == 0 {
            self.plan = Plan { nodes: 1, min_nodes_for_writes: 0, ..self.plan };
            for event in self.events.iter_mut().filter(|event| !matches!(event.what, What::Join)) {
                event.what = What::Outage(0, Outage::Stall);
                event.for_ms %= 3000;
            }
        }
        self.proxies = 2 + random.below(2);
        self.flushes =
            [Flushes::Nothing, Flushes::OwnPrefix, Flushes::OwnPrefix, Flushes::Everything]
                [random.below(4)];
        let joins = self.events.iter().filter(|event| matches!(event.what, What::Join)).count();
        let nodes = self.plan.nodes + joins;
        for event in self.events.clone() {
            let mut at_ms = event.at_ms
                + [0, random.below(event.for_ms as usize + 3000)][random.below(2)] as u64;
            let proxy = random.below(self.proxies);
            // One fault follows another, so that a proxy moves from side to side.
            for _ in 0..random.below(4) {
                let fault = draw_for_proxy(&event.what, nodes, random);
                let ms_max = [1000, 5000, event.for_ms as usize + 1][random.below(3)];
                let for_ms = 10 + random.below(ms_max) as u64;
                self.events.push(Event { at_ms, for_ms, what: What::Proxy(proxy, fault) });
                at_ms += [for_ms, random.below(for_ms as usize) as u64][random.below(2)];
            }
        }
        self
    }

    /// Whether the first node's disk is a fault that comes on top of each event.
    pub(super) fn has_one_faulty_disk(&self) -> bool {
        self.plan.disks == Some(DiskQuality::OneFaulty)
    }

    /// Gives the nodes flash. All disks are only faulty if memory is tiny, because any item may miss then anyway.
    pub(super) fn with_flash(mut self) -> Self {
        self.plan.disks = Some(if self.plan.conditions.is_full() {
            DiskQuality::Faulty
        } else if self.seed % 4 == 1 {
            DiskQuality::Sound
        } else {
            DiskQuality::OneFaulty
        });
        self
    }
}

/// Things that begin together.
fn draw(kind: usize, plan: &Plan, random: &mut Random) -> Vec<What> {
    let all = 0..plan.nodes;
    let node = random.below(plan.nodes);
    let outage = |outage| vec![What::Outage(node, outage)];
    match kind {
        0 => vec![What::Isolate(vec![node])],
        1 => vec![What::Isolate(
            all.filter(|&other| other == node || random.below(3) == 0).collect(),
        )],
        2 => all.map(|node| What::Isolate(vec![node])).collect(),
        3 => (0..plan.zones)
            .map(|zone| What::Isolate((zone..plan.nodes).step_by(plan.zones).collect()))
            .collect(),
        4 => {
            let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
            vec![What::Cut(pairs.filter(|(from, to)| from != to && random.below(4) == 0).collect())]
        }
        5 => outage(Outage::Stall),
        6 => outage(Outage::Crash),
        7 => outage(Outage::Death),
        8 => outage(Outage::ColdRestart),
        9 => outage(Outage::WarmRestart),
        10 => outage(Outage::Drain),
        11 => vec![What::Join],
        _ => vec![What::Copies(2 + random.below(2) as u8)],
    }
}

/// A fault of a proxy, during an event in a cluster of so many nodes.
fn draw_for_proxy(during: &What, nodes: usize, random: &mut Random) -> ProxyFault {
    let all = 0..nodes;
    let lost: Vec<_> = match (during, random.below(4)) {
        (What::Isolate(side), 0) => side.clone(),
        (What::Isolate(side), 1 | 2) => all.filter(|node| !side.contains(node)).collect(),
        (_, 0 | 1) => all.collect(),
        _ => all.filter(|_| random.below(2) == 0).collect(),
    };
    match random.below(10) {
        0 => ProxyFault::Stall,
        1 => ProxyFault::Upgrade,
        2 => ProxyFault::Crash,
        3 | 4 => ProxyFault::Deaf(lost),
        _ => ProxyFault::Lose(lost),
    }
}
