//! Applications behind proxies. They ignore errors and never retry, and each is judged by what it has seen.
//!
//! Each application has keys that only it sets, deletes and flushes, and that the others read and append to. All
//! of them compete for a few locks without a TTL, and store keys under each other's prefixes that nobody changes.

use super::observations::{Ending, Observations, Operation, Seen};
use super::schedule::{ProxyFault, Schedule};
use crate::harness::proxy::Proxy;
use crate::harness::random::Random;
use crate::harness::world::World;
use ringcached_client::internal::FlushOutcome;
use ringcached_delivery::RequestAnswer;
use ringcached_protocol::item::Outcome;
use std::collections::BTreeSet;
use std::task::{Poll, Waker};

/// An application sends one request in this many milliseconds, and one in each around a fault's beginning.
const REQUEST_PERIOD_MS: usize = 12;

/// Each of its own keys is then written about every four seconds, and read twice as often.
pub(super) const OWN_KEYS: usize = 48;
pub(super) const LOCKS: usize = 12;

/// One value in this many is large enough for the proxy's second connection.
const LARGE_EVERY: usize = 16;
const LARGE_BYTES: usize = 3500;

/// A proxy with a longer deadline has clients that hang up after this time.
const CLIENT_TIMEOUT_MS: u64 = 500;

pub(super) struct Applications {
    all: Vec<Application>,
    random: Random,
    flushes: Flushes,
    pub(super) seen: Observations,
}

/// What the applications of a schedule flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Flushes {
    #[default]
    Nothing,
    OwnPrefix,
    Everything,
}

struct Application {
    proxy: Proxy,
    open: Vec<OpenRequest>,
    /// The locks that it holds, each with the time at which it gives that back.
    held: Vec<(usize, u64)>,
}

struct OpenRequest {
    operation: Operation,
    began_ms: u64,
    ticket: Ticket,
    has_hung_up: bool,
}

#[derive(Clone, Copy)]
enum Ticket {
    Batch(usize),
    Flush(u64),
}

/// How busy the applications are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// They only finish what they have begun.
    None,
    Usual,
    Burst,
}

impl Applications {
    pub(super) fn start(schedule: &Schedule, world: &World) -> Self {
        let mut random = Random::new(schedule.seed.rotate_left(17));
        let start = |number| {
            let nodes = world.nodes.len();
            let seeds: Vec<_> = (0..3).map(|_| random.below(nodes)).collect();
            let deadline_ms = if number == 0 { 400 } else { [400, 5000][random.below(2)] };
            let proxy = Proxy::new(number, schedule.seed, &seeds, deadline_ms, world);
            Application { proxy, open: Vec::new(), held: Vec::new() }
        };
        let all: Vec<_> = (0..schedule.proxies).map(start).collect();
        let seen = Observations::new(all.iter().map(|one| one.proxy.deadline_ms).collect());
        Self { all, random, flushes: schedule.flushes, seen }
    }

    /// Applies a fault that has no duration, or ends by itself.
    pub(super) fn begin_fault(
        &mut self,
        number: usize,
        fault: &ProxyFault,
        for_ms: u64,
        world: &World,
    ) {
        let application = &mut self.all[number];
        match fault {
            ProxyFault::Stall => application.proxy.stall(for_ms, world),
            ProxyFault::Upgrade if !application.proxy.is_stalled(world) => {
                let records = application.proxy.begin_upgrade(world);
                self.take_answers(number, world);
                self.all[number].proxy.finish_upgrade(records, world);
            }
            ProxyFault::Crash => {
                application.proxy.crash(world);
                for open in std::mem::take(&mut application.open) {
                    self.seen.end(number, open.operation, open.began_ms, Ending::Lost, world);
                }
            }
            ProxyFault::Upgrade | ProxyFault::Lose(_) | ProxyFault::Deaf(_) => {}
        }
    }

    /// Sets the faults that lie between the proxies and the nodes.
    pub(super) fn set_cuts<'a>(
        &mut self,
        faults: impl Iterator<Item = (usize, &'a ProxyFault)>,
        world: &World,
    ) {
        let mut cuts = vec![(BTreeSet::new(), BTreeSet::new()); self.all.len()];
        for (number, fault) in faults {
            let (unreached, unheard) = &mut cuts[number];
            if let ProxyFault::Lose(nodes) | ProxyFault::Deaf(nodes) = fault {
                unheard.extend(nodes);
            }
            if let ProxyFault::Lose(nodes) = fault {
                unreached.extend(nodes);
            }
        }
        for (number, (Application { proxy, .. }, (unreached, unheard))) in
            self.all.iter_mut().zip(cuts).enumerate()
        {
            if (&proxy.unreached, &proxy.unheard) != (&unreached, &unheard) {
                world.trace(&format!(
                    "proxy-{number} cannot reach {unreached:?}, nor hear {unheard:?}"
                ));
            }
            proxy.unreached = unreached;
            proxy.unheard = unheard;
        }
    }

    /// Has one of the applications flush now and then. It is called soon after a fault has begun.
    pub(super) fn maybe_flush(&mut self, world: &World) {
        if self.flushes != Flushes::Nothing && self.random.below(2) == 0 {
            let number = self.random.below(self.all.len());
            self.flush(number, world);
        }
    }

    fn flush(&mut self, number: usize, world: &World) {
        let owner = (self.flushes == Flushes::OwnPrefix).then_some(number);
        if !self.all[number].proxy.is_stalled(world) {
            self.begin(number, Operation::Flush { owner }, world);
        }
    }

    /// Does all that is due in this millisecond.
    pub(super) fn step(&mut self, activity: Activity, world: &mut World) {
        for number in 0..self.all.len() {
            self.all[number].proxy.step(world);
            if self.all[number].proxy.is_stalled(world) {
                continue;
            }
            self.take_answers(number, world);
            let now_ms = world.now_ms();
            let is_due = |&mut (_, until_ms): &mut _| until_ms <= now_ms;
            for (lock, _) in self.all[number].held.extract_if(.., is_due).collect::<Vec<_>>() {
                self.begin(number, Operation::Unlock { lock }, world);
            }
            let period_ms = if activity == Activity::Burst { 1 } else { REQUEST_PERIOD_MS };
            if activity != Activity::None && self.random.below(period_ms) == 0 {
                let operation = self.draw(number);
                if !self.all[number].open.iter().any(|open| open.blocks(operation)) {
                    self.begin(number, operation, world);
                }
            }
            if !self.all[number].proxy.dispatch.has_work() {
                self.seen.record_idle(number);
            }
        }
    }

    fn draw(&mut self, number: usize) -> Operation {
        let key = self.random.below(OWN_KEYS);
        let other = (number + 1 + self.random.below(self.all.len() - 1)) % self.all.len();
        match self.random.below(16) {
            0..=1 => Operation::Set { key, value: self.seen.next_value() },
            2 => Operation::Delete { key },
            3..=8 => Operation::Get { owner: number, key },
            9 => Operation::Get { owner: other, key },
            10..=11 => Operation::Append { owner: other, key },
            12 => Operation::Append { owner: number, key },
            13 => Operation::Keep { owner: other, value: self.seen.next_value() },
            _ => Operation::Lock {
                lock: self.seen.lock_for(self.random.below(LOCKS)),
                value: self.seen.next_value(),
            },
        }
    }

    pub(super) fn begin(&mut self, number: usize, operation: Operation, world: &World) {
        let key = operation.key(number);
        let store =
            |verb, value: String| format!("{verb} {key} 0 0 {}\r\n{value}\r\n", value.len());
        let command = match operation {
            Operation::Set { value, .. } => {
                let padding = if self.random.below(LARGE_EVERY) == 0 { LARGE_BYTES } else { 0 };
                store("set", format!("{value}{}", "+".repeat(padding)))
            }
            Operation::Keep { value, .. } => store("set", value.to_string()),
            Operation::Lock { value, .. } => store("add", value.to_string()),
            Operation::Append { .. } => store("append", "+".to_owned()),
            Operation::Delete { .. } | Operation::Unlock { .. } => format!("delete {key}\r\n"),
            Operation::Get { .. } => format!("get {key}\r\n"),
            Operation::Flush { .. } => String::new(),
        };
        self.seen.begin(number, operation, world);
        let proxy = &mut self.all[number].proxy;
        let now = proxy.now(world);
        let ticket = if let Operation::Flush { .. } = operation {
            Ticket::Flush(proxy.dispatch.submit_flush(key.as_bytes(), now, now))
        } else {
            Ticket::Batch(proxy.submit(&command, world))
        };
        proxy.save(world);
        let open = OpenRequest { operation, began_ms: world.now_ms(), ticket, has_hung_up: false };
        self.all[number].open.push(open);
    }

    fn take_answers(&mut self, number: usize, world: &World) {
        let Application { proxy, open: all_open, held } = &mut self.all[number];
        let now = proxy.now(world);
        let now_ms = world.now_ms();
        all_open.retain_mut(|open| {
            let answer = open.poll(proxy);
            let hangs_up = answer.is_none() && now_ms >= open.began_ms + CLIENT_TIMEOUT_MS;
            let ending = match open.ticket {
                _ if open.has_hung_up => None,
                Ticket::Batch(slot) if hangs_up => {
                    proxy.dispatch.hang_up(slot, now);
                    open.has_hung_up = true;
                    Some(Ending::HungUp)
                }
                _ => answer,
            };
            if let Some(ending) = ending {
                if let (Operation::Lock { lock, .. }, Ending::Done(Seen::Changed)) =
                    (open.operation, ending)
                {
                    held.push((lock, now_ms + 20 + self.random.below(300) as u64));
                }
                self.seen.end(number, open.operation, open.began_ms, ending, world);
            }
            answer.is_none()
        });
        proxy.save(world);
    }

    /// Whether all requests are over, all locks given back, and all proxies have nothing left to do.
    pub(super) fn are_idle(&self) -> bool {
        self.all
            .iter()
            .all(|one| one.open.is_empty() && one.held.is_empty() && !one.proxy.dispatch.has_work())
    }

    /// Describes the proxies, for the trace of a schedule that has failed.
    pub(super) fn describe(&self) -> String {
        let lines = self.all.iter().map(|one| format!("{:?}", one.proxy.dispatch));
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Lets the proxies find nodes that were added, as a DNS name would.
    pub(super) fn resolve_names(&mut self, world: &World) {
        for Application { proxy, .. } in &mut self.all {
            proxy.add_seeds((0..world.nodes.len()).filter(|&node| world.is_up(node)), world);
        }
    }

    /// Has each application write once, and read its own keys. Returns whether all of that has succeeded.
    pub(super) fn work_again(&mut self, world: &mut World) -> bool {
        let failures = self.seen.failures();
        for number in 0..self.all.len() {
            let value = self.seen.next_value();
            self.begin(number, Operation::Keep { owner: number, value }, world);
            (0..OWN_KEYS)
                .for_each(|key| self.begin(number, Operation::Get { owner: number, key }, world));
        }
        while self.all.iter().any(|one| !one.open.is_empty()) {
            world.step();
            self.step(Activity::None, world);
        }
        self.seen.failures() == failures
    }
}

impl OpenRequest {
    /// Whether an application waits for this request before it sends another. It writes each of its keys in order.
    fn blocks(&self, next: Operation) -> bool {
        match (self.operation, next) {
            _ if self.has_hung_up => false,
            (
                Operation::Set { key, .. } | Operation::Delete { key },
                Operation::Set { key: other, .. } | Operation::Delete { key: other },
            ) => key == other,
            _ => false,
        }
    }

    fn poll(&self, proxy: &mut Proxy) -> Option<Ending> {
        let slot = match self.ticket {
            Ticket::Batch(slot) => slot,
            Ticket::Flush(serial) => {
                return match proxy.dispatch.poll_flush(serial, Waker::noop()) {
                    Poll::Ready(FlushOutcome::Done) => Some(Ending::Done(Seen::Changed)),
                    Poll::Ready(FlushOutcome::Pending) => Some(Ending::Failed),
                    Poll::Ready(FlushOutcome::Refused(line)) => panic!("{line}"),
                    Poll::Pending => None,
                };
            }
        };
        let Poll::Ready(answered) = proxy.dispatch.poll_batch(slot, Waker::noop()) else {
            return None;
        };
        Some(match answered.answer(0) {
            RequestAnswer::Done(_, Some(value)) => Ending::Done(Seen::of(value.bytes())),
            RequestAnswer::Done(response, None) => Ending::Done(match response.outcome {
                Outcome::Stored | Outcome::Deleted => Seen::Changed,
                _ => Seen::Nothing,
            }),
            _ => Ending::Failed,
        })
    }
}
