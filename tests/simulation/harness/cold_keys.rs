//! Keys that are written before the run, changed once, and then only read.
//!
//! On a busy key the next write soon covers up an old value. Here it stays until a read finds it.

use crate::harness::faults::Fault;
use crate::harness::random::Random;
use crate::harness::requests::Request;
use crate::harness::workload::{Workload, draw_short_ttl};
use ringcached_history::{Command, Form};

/// The keys are created in this many rounds. Filler is written in between, so that the oldest keys
/// are evicted from some owners or from all when the run starts.
pub(crate) const CREATION_ROUNDS: usize = 48;
const KEYS_PER_ROUND: usize = 8;

const CHANGES_PER_BATCH: usize = 8;
const CHANGE_PERIOD_MS: u64 = 10;

/// All keys are read about once a second, so an old value is seen before it is evicted.
const READS_PER_BATCH: usize = 32;
const READ_PERIOD_MS: u64 = 100;

#[derive(Debug, Default)]
pub(crate) struct ColdKeys {
    created: usize,
    /// Keys to change before the fault, with commands that may find nothing.
    before_fault: Vec<String>,
    /// Keys to change during the fault.
    during_fault: Vec<String>,
    /// Keys that were changed during the fault. A read would save the new value from eviction, so
    /// they are left alone until the fault is over.
    resting: Vec<String>,
    /// Keys that are read in turn.
    watched: Vec<String>,
    due_ms: u64,
}

impl ColdKeys {
    /// Requests that create the keys of one round and read them.
    pub(crate) fn create(&mut self, random: &mut Random, workload: &mut Workload) -> Vec<Request> {
        let mut requests = Vec::new();
        for _ in 0..KEYS_PER_ROUND {
            self.created += 1;
            let number = self.created;
            let mut request = match random.below(6) {
                0 => workload.increment(format!("count-cold-{number}"), Form::Meta),
                1 => workload.extend(random, format!("tail-cold-{number}"), Form::Meta),
                _ => {
                    let set = Command::Set { value: workload.next_value() };
                    workload.single_key(format!("cold-{number}"), set, Form::Meta)
                }
            };
            let key = request.keys[0].clone();
            if workload.conditions.may_expire(&key) && random.below(4) == 0 {
                request.ttl = draw_short_ttl(random).cast_signed();
            }
            let keys =
                if random.below(2) == 0 { &mut self.before_fault } else { &mut self.during_fault };
            keys.push(key);
            requests.push(request);
        }
        let keys = requests.iter().map(|request| request.keys[0].clone()).collect();
        requests.push(workload.read_all(keys));
        requests
    }

    /// Draws the next batch, if one is due.
    pub(crate) fn draw(
        &mut self,
        random: &mut Random,
        workload: &mut Workload,
        fault: &Fault,
        now_ms: u64,
    ) -> Option<Vec<Request>> {
        if now_ms < self.due_ms {
            return None;
        }
        self.due_ms = now_ms + CHANGE_PERIOD_MS;
        if !self.before_fault.is_empty() {
            let keys = take_batch(&mut self.before_fault);
            self.watched.extend_from_slice(&keys);
            return Some(keys.into_iter().map(|key| update(random, workload, key)).collect());
        }
        if now_ms >= fault.at_ms && !self.during_fault.is_empty() {
            let keys = take_batch(&mut self.during_fault);
            self.resting.extend_from_slice(&keys);
            return Some(keys.into_iter().map(|key| overwrite(random, workload, key)).collect());
        }
        if now_ms >= fault.back_ms {
            self.watched.append(&mut self.resting);
        }
        self.due_ms = now_ms + READ_PERIOD_MS;
        let count = READS_PER_BATCH.min(self.watched.len());
        self.watched.rotate_left(count);
        Some(vec![workload.read_all(self.watched[..count].to_vec())])
    }
}

fn take_batch(keys: &mut Vec<String>) -> Vec<String> {
    keys.split_off(keys.len().saturating_sub(CHANGES_PER_BATCH))
}

/// A request that changes the key only if it exists.
fn update(random: &mut Random, workload: &mut Workload, key: String) -> Request {
    let value = workload.next_value();
    let mut request = match (key.split('-').next(), random.below(5)) {
        (_, 0) => workload.single_key(key, Command::Touch { seconds: 0 }, Form::Classic),
        (Some("count"), _) => workload.increment(key, Form::Classic),
        (Some("tail"), _) => workload.extend(random, key, Form::Classic),
        (_, 1) => workload.single_key(key, Command::Delete, Form::Classic),
        // No item has this token, but the reply tells whether there is an item.
        (_, 2) => workload.single_key(key, Command::Cas { token: 1, value }, Form::Classic),
        _ => workload.single_key(key, Command::Replace { value }, Form::Classic),
    };
    workload.shorten_ttl(random, &mut request);
    request
}

/// A request of any kind that changes the key.
fn overwrite(random: &mut Random, workload: &mut Workload, key: String) -> Request {
    let value = workload.next_value();
    let mut request = match (key.split('-').next(), random.below(4)) {
        (_, 0) => return update(random, workload, key),
        (Some("count"), _) => workload.increment(key, Form::Meta),
        (Some("tail"), _) => workload.extend(random, key, Form::Meta),
        (_, 1) => workload.single_key(key, Command::Delete, Form::Meta),
        _ => workload.single_key(key, Command::Set { value }, Form::Meta),
    };
    workload.shorten_ttl(random, &mut request);
    request
}
