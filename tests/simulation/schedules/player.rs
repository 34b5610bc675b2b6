//! Takes a simulated cluster through a schedule.

use super::applications::{Activity, Applications};
use super::ledger::{CHANGED_KEYS, Ledger, copies_of, side_of};
use super::observations::Circumstances;
use super::one_shots::OneShots;
use super::schedule::{Event, Outage, Schedule, What};
use super::unreadable::UnreadableKeys;
use crate::harness::client::{BatchResult, Client};
use crate::harness::disk::DiskQuality;
use crate::harness::disk::NodeDisk;
use crate::harness::filler::Filler;
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::{Up, World, id};
use std::collections::{BTreeMap, BTreeSet};

/// The cluster has to be whole again this long after the last fault.
const RECOVERY_MS: u64 = 20_000;

/// A disk that works again has this long to send what it could not.
const DISK_RECOVERY_MS: u64 = 8000;

/// A disk that has hung answers within this time, and only then does its node stop failing reads at once.
const DISK_ANSWER_MS: u64 = 10;

/// Clients go on writing for this long after the last fault, while the cluster heals.
const HEALING_MS: u64 = 3000;

/// A node that takes longer to stop or to drain is killed, as its supervisor would do.
const STOP_TIMEOUT_MS: u64 = 30_000;

/// Locks and counters are used without a pause for this long before each event, so that it meets writes at
/// every stage.
const BURST_MS: u64 = 12;
const BURST_REQUESTS_PER_MS: usize = 4;

/// An application may flush this long after a fault has begun: before anybody has noticed it, and after.
const FLUSH_DELAYS_MS: [u64; 2] = [20, 6000];

/// The guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    NoOldValue,
    NoLoss,
    AtMostOnce,
    NoError,
    OneHolder,
    NoStuckLock,
    Recovery,
}

/// Returns the checks that fail, with the details.
pub(super) fn play(schedule: &Schedule) -> BTreeMap<Check, String> {
    let mut world = World::new(schedule.seed, &schedule.plan);
    wait_until_settled(&mut world, schedule.seed, "at the start");
    let ledger = Ledger::create(&mut world);
    let applications = Applications::start(schedule, &world);
    let mut player = Player {
        applications,
        was_split: false,
        schedule,
        began_ms: world.now_ms(),
        world,
        ledger,
        filler: Filler::new(),
        outages: BTreeMap::new(),
        changes: Vec::new(),
        is_split: false,
        one_shots: OneShots::default(),
        unreadable: UnreadableKeys::default(),
        recent_events: Vec::new(),
        was_gentle: true,
        errors: BTreeSet::new(),
    };
    let ended_ms = player.run_faults();
    let ended_ms = player.wait_for_withdrawn_nodes(ended_ms);
    let have_proxies_recovered =
        schedule.proxies == 0 || player.finish_applications(ended_ms + RECOVERY_MS);
    let ended_ms = ended_ms + player.wait_for_disk();
    let Player {
        mut world,
        ledger,
        mut one_shots,
        mut unreadable,
        mut applications,
        was_gentle,
        errors,
        ..
    } = player;
    if !have_proxies_recovered {
        world.trace(&format!("{}{}", world.describe(), applications.describe()));
        return [(Check::Recovery, format!("proxies fail after {RECOVERY_MS} ms"))].into();
    }
    let is_cut = |event: &Event| matches!(event.what, What::Isolate(_) | What::Cut(_));
    let was_split = schedule.events.iter().any(is_cut);
    if let Err(why) = recover(&mut world, was_split, ended_ms + RECOVERY_MS) {
        world.trace(&world.describe());
        return [(Check::Recovery, format!("{why} after {RECOVERY_MS} ms"))].into();
    }
    unreadable.follow(&world);
    applications.seen.audit(&mut world);
    let mut audit = ledger.audit(&mut world);
    let lost = one_shots.audit(&mut world);
    if was_gentle && !world.conditions.is_full() {
        audit.lost.extend(lost);
    }
    if applications.seen.has_flushed_all() {
        audit.lost.clear();
    }
    let mut violations = applications.seen.violations;
    let describe = |(check, keys): (Check, BTreeSet<String>)| {
        Some((check, format!("{} keys, such as {}", keys.len(), keys.last()?)))
    };
    for (check, keys) in [
        (Check::NoOldValue, audit.old),
        (Check::NoLoss, audit.lost),
        (Check::AtMostOnce, one_shots.repeated),
        (Check::NoError, errors),
    ] {
        violations.entry(check).or_default().extend(keys);
    }
    unreadable.excuse(&mut violations);
    violations.into_iter().filter_map(describe).collect()
}

/// Whether all nodes serve, see each other, take writes and have no pending removal by this time. After a partition,
/// the owners also have to pass on what their side has written, because it may miss until then.
fn recover(world: &mut World, was_split: bool, deadline_ms: u64) -> Result<(), String> {
    let mut result = Err("no time is left to recover".to_owned());
    while world.now_ms() < deadline_ms {
        result = check_recovered(world, was_split);
        if result.is_ok() {
            break;
        }
        advance(world, 100);
    }
    result
}

fn check_recovered(world: &mut World, was_split: bool) -> Result<(), String> {
    let require = |holds: bool, why: &str| holds.then_some(()).ok_or(why.to_owned());
    require(world.is_settled(), "the cluster has not settled")?;
    let mut up = world.nodes.iter().flat_map(|node| &node.up);
    require(up.all(|up| up.parts.removals.is_empty()), "removals are pending")?;
    require(!was_split || are_all_synced(world), "slots are stale")?;
    let writes =
        (0..50).map(|number| format!("ms probe-{number} 0 q\r\n\r\n")).collect::<Vec<_>>().concat();
    for node in 0..world.nodes.len() {
        if world.is_up(node) {
            let errors = ask(world, &mut Client::new(node), &writes);
            require(errors.is_empty(), &format!("node-{node} answers writes with {errors:?}"))?;
        }
    }
    require(world.is_settled(), "the cluster does not stay settled")
}

fn are_all_synced(world: &World) -> bool {
    let live = || (0..world.nodes.len()).filter(|&node| world.is_up(node));
    let mut senders = world.nodes.iter().flat_map(|node| &node.up);
    senders.all(|up| live().all(|node| up.parts.repairs.stale.is_synced(id(node))))
}

struct Player<'a> {
    schedule: &'a Schedule,
    began_ms: u64,
    world: World,
    ledger: Ledger,
    filler: Filler,
    applications: Applications,
    /// A node has one outage at a time.
    outages: BTreeMap<usize, (Outage, &'a Event)>,
    changes: Vec<Change>,
    /// Whether links have been cut, and the cluster has not settled since.
    is_split: bool,
    was_split: bool,
    one_shots: OneShots,
    unreadable: UnreadableKeys,
    /// The events that have begun since the cluster was last whole and idle.
    recent_events: Vec<&'a Event>,
    /// Whether there has never been more than one outage to cope with.
    was_gentle: bool,
    /// The requests that have failed although they had only that to cope with.
    errors: BTreeSet<String>,
}

/// A write in flight. Each has its own connection, so that none waits behind another.
struct Change {
    purpose: Purpose,
    number: usize,
    node: usize,
    began_ms: u64,
    client: Client,
}

#[derive(Clone, Copy, Debug)]
enum Purpose {
    Change,
    Rival,
    OneShot,
}

impl<'a> Player<'a> {
    /// Returns the world's time at the end of the last fault.
    fn run_faults(&mut self) -> u64 {
        let events = &self.schedule.events;
        let mut end_ms = events.iter().map(Event::until_ms).max().unwrap_or_default();
        let change_period_ms = (end_ms + HEALING_MS).div_ceil(CHANGED_KEYS as u64);
        let mut now_ms = 0;
        let traced_key = std::env::var("SIMULATION_KEY");
        let mut copies = String::new();
        while now_ms < end_ms + HEALING_MS || !self.changes.is_empty() {
            now_ms += 1;
            self.world.step();
            if let Ok(key) = &traced_key
                && std::mem::replace(&mut copies, copies_of(&self.world, key)) != copies
            {
                self.world.trace(&format!("{key} is now [{copies}]"));
            }
            for event in events.iter().filter(|event| event.at_ms == now_ms) {
                self.begin(event);
            }
            if events.iter().any(|event| [event.at_ms, event.until_ms()].contains(&now_ms)) {
                self.update_cuts(now_ms);
            }
            if !self.is_split && now_ms.is_multiple_of(10) {
                self.ledger.follow_ring(&self.world);
            }
            self.poll_changes();
            self.ledger.follow_debts(self.is_split, &self.world);
            self.fill_memory();
            self.end_outages(now_ms);
            if !self.outages.is_empty() {
                end_ms = end_ms.max(now_ms);
            }
            if self.schedule.has_writes
                && now_ms.is_multiple_of(change_period_ms)
                && now_ms < end_ms + HEALING_MS
            {
                self.begin_change(Purpose::Change);
                if self.schedule.has_applications {
                    self.begin_change(Purpose::Rival);
                    self.begin_change(Purpose::OneShot);
                }
            }
            let is_near = |event: &Event| (now_ms..now_ms + BURST_MS).contains(&(event.at_ms - 1));
            if self.schedule.has_applications && events.iter().any(is_near) {
                (0..BURST_REQUESTS_PER_MS).for_each(|_| self.begin_change(Purpose::OneShot));
            }
            let activity =
                if events.iter().any(is_near) { Activity::Burst } else { Activity::Usual };
            self.step_applications(if now_ms < end_ms + HEALING_MS {
                activity
            } else {
                Activity::None
            });
            let is_flush_due = |event: &Event| {
                FLUSH_DELAYS_MS.iter().any(|delay_ms| event.at_ms + delay_ms == now_ms)
            };
            if events.iter().any(is_flush_due) {
                self.applications.maybe_flush(&self.world);
            }
            if now_ms.is_multiple_of(100) && self.is_idle() {
                self.recent_events.clear();
            }
            self.is_split =
                !self.world.cuts.is_empty() || self.is_split && !self.world.is_settled();
        }
        self.began_ms + end_ms
    }

    fn step_applications(&mut self, activity: Activity) {
        self.was_split |= self.is_split;
        let is_stall = |event: &&Event| matches!(event.what, What::Outage(_, Outage::Stall));
        let is_short = |event: &&Event| event.for_ms < self.schedule.plan.grace_ms;
        let is_calm = self.is_gentle()
            && self.recent_events.iter().all(|event| is_stall(event) && is_short(event));
        let may_lose_items = !self.was_gentle || self.world.conditions.is_full();
        if self.schedule.has_one_faulty_disk() {
            self.unreadable.step(&self.world);
        }
        let circumstances =
            Circumstances { was_split: self.was_split, may_lose_items, moves_items: !is_calm };
        self.applications.seen.set_circumstances(circumstances, self.world.now_ms());
        self.applications.step(activity, &mut self.world);
    }

    /// Whether the proxies have cleaned up by this time, and then serve all their applications.
    fn finish_applications(&mut self, deadline_ms: u64) -> bool {
        self.applications.resolve_names(&self.world);
        while self.world.now_ms() < deadline_ms {
            for _ in 0..100 {
                self.world.step();
                self.step_applications(Activity::None);
            }
            if self.applications.are_idle()
                && self.world.is_settled()
                && self.applications.work_again(&mut self.world)
            {
                return true;
            }
        }
        false
    }

    /// A node that has withdrawn sits out its pause, which is never longer than the faults have lasted.
    /// Returns when the last fault or pause has ended.
    fn wait_for_withdrawn_nodes(&mut self, mut ended_ms: u64) -> u64 {
        let deadline_ms = 2 * ended_ms;
        let is_withdrawn =
            |up: &Up| !up.is_standalone() && up.controller.info().health.is_withdrawn();
        while self.world.now_ms() < deadline_ms
            && self.world.nodes.iter().flat_map(|node| &node.up).any(is_withdrawn)
        {
            self.world.step();
            self.step_applications(Activity::None);
            ended_ms = self.world.now_ms();
        }
        ended_ms
    }

    /// The audit looks for items that are gone, not for reads that take longer than their deadline, nor for copies that
    /// are about to be sent again. Returns how long it has waited for those.
    fn wait_for_disk(&mut self) -> u64 {
        let up = self.world.nodes.iter_mut().flat_map(|node| &mut node.up);
        up.flat_map(|up| &mut up.disk).for_each(NodeDisk::end_delays);
        let wait_ms = match self.schedule.plan.disks {
            None => 0,
            Some(_) if self.unreadable.have_existed() => DISK_RECOVERY_MS,
            Some(_) => DISK_ANSWER_MS,
        };
        for _ in 0..wait_ms {
            self.world.step();
            self.unreadable.step(&self.world);
        }
        wait_ms
    }

    fn is_idle(&self) -> bool {
        let now_ms = self.world.now_ms() - self.began_ms;
        self.recent_events
            .iter()
            .all(|event| now_ms > event.until_ms() + self.schedule.plan.deadline_ms)
            && self.outages.is_empty()
            && self.world.is_settled()
    }

    /// Whether the cluster has no more to cope with than the outage of one node out of three or more.
    fn is_gentle(&self) -> bool {
        let others = |node| (0..self.world.nodes.len()).filter(move |&other| other != node);
        match self.recent_events[..] {
            [] => true,
            [&Event { what: What::Outage(node, _), .. }] => {
                others(node).filter(|&other| self.world.is_up(other)).count() >= 2
            }
            [event] => matches!(event.what, What::Join | What::Copies(_)),
            _ => false,
        }
    }

    /// Whether an answer only says that the fate of a write is unknown, in an outage among faulty disks or
    /// during a flush. Both remove items moments after their write, so the next primary can't rule out that it has
    /// had this one.
    fn may_have_forgotten(&self, answer: &str, began_ms: u64) -> bool {
        let is_outage = |event: &&Event| matches!(event.what, What::Outage(..));
        let mut errors = answer.lines().filter(|line| line.contains("ERROR"));
        (self.schedule.plan.disks == Some(DiskQuality::Faulty)
            || self.applications.seen.may_have_flushed_all_of(began_ms))
            && self.recent_events.iter().any(is_outage)
            && errors.all(|line| line == "SERVER_ERROR write not acknowledged")
    }

    fn begin(&mut self, event: &'a Event) {
        if let What::Proxy(proxy, fault) = &event.what {
            return self.applications.begin_fault(*proxy, fault, event.for_ms, &self.world);
        }
        self.recent_events.push(event);
        self.was_gentle &= self.is_gentle();
        match event.what {
            What::Isolate(_) | What::Cut(_) | What::Proxy(..) => {}
            What::Outage(node, outage) => self.begin_outage(node, outage, event),
            What::Join => self.world.add_node(),
            What::Copies(copies) => self.world.change_copies(copies),
        }
    }

    fn begin_outage(&mut self, node: usize, outage: Outage, event: &'a Event) {
        let is_free = |node: usize| self.world.is_up(node) && !self.outages.contains_key(&node);
        // Once all processes have ended, it takes an operator or most of the seeds to start a cluster.
        let has_survivor = (0..self.schedule.plan.nodes).any(|other| {
            other != node && is_free(other) && side_of(&self.world, other).contains(&other)
        });
        if !is_free(node) || outage != Outage::Stall && !has_survivor {
            return;
        }
        match outage {
            Outage::Stall => self.world.stall(node, event.for_ms),
            Outage::Crash | Outage::Death => self.kill(node),
            Outage::ColdRestart => self.world.stop(node),
            Outage::WarmRestart => self.world.stop_warm(node),
            Outage::Drain => self.world.drain(node),
        }
        if outage != Outage::Death {
            self.outages.insert(node, (outage, event));
        }
    }

    fn kill(&mut self, node: usize) {
        self.ledger.excuse_failure(node, &self.world);
        self.world.kill(node);
    }

    fn end_outages(&mut self, now_ms: u64) {
        for (node, (outage, event)) in self.outages.clone() {
            if self.world.nodes[node].leaving.is_some() {
                self.watch_stop(node, outage, now_ms - event.at_ms);
            } else if now_ms >= event.until_ms() {
                self.outages.remove(&node);
                match outage {
                    Outage::Crash | Outage::ColdRestart => self.world.start(node, true),
                    Outage::WarmRestart => self.world.start_warm(node),
                    Outage::Stall | Outage::Death | Outage::Drain => {}
                }
            }
        }
    }

    fn watch_stop(&mut self, node: usize, outage: Outage, elapsed_ms: u64) {
        if elapsed_ms >= STOP_TIMEOUT_MS {
            self.kill(node);
        } else if elapsed_ms.is_multiple_of(100) {
            self.excuse_hindered_stop(node, outage);
        }
    }

    /// A node can hand nothing over to those that it doesn't reach.
    fn excuse_hindered_stop(&mut self, node: usize, outage: Outage) {
        let is_hindered =
            self.is_split || self.outages.values().any(|&(other, _)| other == Outage::Stall);
        if is_hindered && outage != Outage::WarmRestart {
            self.ledger.excuse_failure(node, &self.world);
        }
    }

    fn update_cuts(&mut self, now_ms: u64) {
        let mut cuts = BTreeSet::new();
        let mut of_proxies = Vec::new();
        for event in self
            .schedule
            .events
            .iter()
            .filter(|event| (event.at_ms..event.until_ms()).contains(&now_ms))
        {
            match &event.what {
                What::Cut(pairs) => cuts.extend(pairs),
                What::Isolate(side) => {
                    for other in (0..self.world.nodes.len()).filter(|node| !side.contains(node)) {
                        cuts.extend(side.iter().flat_map(|&node| [(node, other), (other, node)]));
                    }
                }
                What::Proxy(proxy, fault) => of_proxies.push((*proxy, fault)),
                _ => {}
            }
        }
        self.world.set_cuts(&cuts);
        self.applications.set_cuts(of_proxies.into_iter(), &self.world);
    }

    fn begin_change(&mut self, purpose: Purpose) {
        let node = self.world.random.below(self.world.nodes.len());
        if !self.world.accepts_clients(node) {
            return;
        }
        let next = match purpose {
            Purpose::Change => self.ledger.begin_change(),
            Purpose::Rival => self.ledger.begin_rival(&self.world),
            Purpose::OneShot => Some(self.one_shots.begin()),
        };
        let Some((number, request)) = next else { return };
        let began_ms = self.world.now_ms();
        let mut change = Change { purpose, number, node, began_ms, client: Client::new(node) };
        match change.client.begin(&mut self.world, &request) {
            Some(result) => self.end_change(&change, &result),
            None => self.changes.push(change),
        }
    }

    fn poll_changes(&mut self) {
        for mut change in std::mem::take(&mut self.changes) {
            match change.client.poll(&self.world) {
                Some(result) => self.end_change(&change, &result),
                None => self.changes.push(change),
            }
        }
    }

    fn end_change(
        &mut self,
        &Change { purpose, number, node, began_ms, .. }: &Change,
        result: &BatchResult,
    ) {
        let is_victim = |event: &&Event| matches!(event.what, What::Outage(of, _) if of == node);
        if let BatchResult::Answer(answer) = result
            && answer.contains("ERROR")
            && self.schedule.plan.deadline_ms == Plan::DEFAULT.deadline_ms
            && self.is_gentle()
            && !self.recent_events.iter().any(is_victim)
            && !self.may_have_forgotten(answer, began_ms)
        {
            self.errors.insert(format!("{purpose:?} {number}: {answer:?}"));
        }
        let world = &mut self.world;
        match purpose {
            Purpose::Change => self.ledger.end_change(number, result, node, self.is_split, world),
            Purpose::Rival => {
                let side = self.is_split.then(|| side_of(world, node));
                self.ledger.end_rival(number, result, side, world);
            }
            Purpose::OneShot => return self.one_shots.end(number, result),
        }
        // A change withdraws the key's excuse, and the node may be gone before it is watched again.
        for (node, (outage, _)) in self.outages.clone() {
            if self.world.is_up(node) && self.world.nodes[node].leaving.is_some() {
                self.excuse_hindered_stop(node, outage);
            }
        }
    }

    fn fill_memory(&mut self) {
        let world = &mut self.world;
        let has_server = (0..world.nodes.len()).any(|node| world.accepts_clients(node));
        if world.conditions.is_full() && (has_server || self.filler.client.is_busy()) {
            self.filler.step(world);
        }
    }
}
