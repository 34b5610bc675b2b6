//! One run: nodes start, clients send requests, a fault happens, and the cluster settles.

use crate::checkers::history::{Batch, History};
use crate::harness::client::{BatchResult, Client};
use crate::harness::faults::{Fault, Faults, Kind};
use crate::harness::requests::Request;
use crate::harness::workload::Workload;
use crate::harness::world::World;
use ringcached_cluster::ReadFrom;
use ringcached_node::WriteAck;
use std::collections::{BTreeMap, BTreeSet};

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) nodes: usize,
    pub(crate) copies: u8,
    /// The nodes are spread over this many zones in turn.
    pub(crate) zones: usize,
    pub(crate) write_ack: WriteAck,
    pub(crate) read_from: ReadFrom,
    /// A node that sees fewer serving nodes takes no writes.
    pub(crate) min_nodes_for_writes: usize,
    /// Whether only the owners of a key serve it.
    pub(crate) strict_quorum: bool,
    pub(crate) clients: usize,
    pub(crate) work_ms: u64,
    pub(crate) faults: Faults,
}

impl Plan {
    pub(crate) const DEFAULT: Self = Self {
        nodes: 3,
        copies: 2,
        zones: 1,
        write_ack: WriteAck::All,
        read_from: ReadFrom::Primary,
        min_nodes_for_writes: 0,
        strict_quorum: false,
        clients: 6,
        work_ms: 3000,
        faults: Faults::NONE,
    };
}

/// If the cluster has not settled after this time, something is stuck.
const SETTLE_TIMEOUT_MS: u64 = 120_000;

/// One in this many runs has flushes. In the other runs values live long enough to be checked.
const FLUSH_EVERY_RUNS: u64 = 3;

/// Keys in one request of the final reads.
const FINAL_READ_KEYS: usize = 40;

pub(crate) fn run(seed: u64, plan: &Plan) -> History {
    let mut world = World::new(seed, plan);
    let mut history = History::new(seed, plan.faults.may_refuse());
    let delayed_flushes = plan.faults.kind == Kind::Nothing;
    let mut workload = Workload::new(seed.is_multiple_of(FLUSH_EVERY_RUNS), delayed_flushes);
    wait_until_settled(&mut world, seed, "at the start");
    let mut clients: Vec<(Client, Option<Batch>)> =
        (0..plan.clients).map(|number| (Client::new(number % plan.nodes), None)).collect();
    let started = world.now_ms();
    let mut fault = Fault::new(&mut world, plan.faults.kind, started);
    loop {
        world.step();
        fault.step(&mut world);
        history.complete_due_flushes(world.now_ms());
        let is_time_up = world.now_ms() >= started + plan.work_ms + fault.extra_ms;
        for (number, (client, batch)) in clients.iter_mut().enumerate() {
            let result = if client.is_busy() {
                client.poll(&world)
            } else if is_time_up {
                None
            } else {
                let requests = workload.draw(&mut world.random, number, &history.tokens);
                begin(&mut world, &mut history, number, client, batch, requests)
            };
            if let Some((result, batch)) = result.and_then(|result| Some((result, batch.take()?))) {
                history.end(batch, &result, client.waited_ms(), world.now_ms());
            }
        }
        if is_time_up && clients.iter().all(|(client, _)| !client.is_busy()) {
            break;
        }
        assert!(
            world.now_ms() < started + SETTLE_TIMEOUT_MS,
            "seed {seed}: a request never finishes"
        );
    }
    wait_until_settled(&mut world, seed, "at the end");
    world.minority.clear();
    wait_for_convergence(&mut world, &mut history);
    check_final_reads(&mut world, plan, &mut workload, &mut history);
    history
}

fn begin(
    world: &mut World,
    history: &mut History,
    number: usize,
    client: &mut Client,
    batch: &mut Option<Batch>,
    requests: Vec<Request>,
) -> Option<BatchResult> {
    let mut text = String::new();
    for request in &requests {
        request.encode(&mut text);
    }
    *batch = Some(history.begin(number, requests));
    client.begin(world, &text)
}

/// Stale copies are repaired within this time. After a node that could not take part has ended, its
/// share of the ring gets new owners only when the grace period is over: hence the second limit.
const CONVERGENCE_MS: u64 = 10_000;
const CONVERGENCE_AFTER_INCOMPATIBLE_MS: u64 = 45_000;

/// Waits until all owners of each key have equal copies, and records what still differs.
fn wait_for_convergence(world: &mut World, history: &mut History) {
    let had_incompatible_nodes = world.nodes.len() > world.regular_nodes;
    let timeout_ms =
        if had_incompatible_nodes { CONVERGENCE_AFTER_INCOMPATIBLE_MS } else { CONVERGENCE_MS };
    let deadline = world.now_ms() + timeout_ms;
    while !world.replica_differences().is_empty() && world.now_ms() < deadline {
        for _ in 0..100 {
            world.step();
        }
    }
    history.differences = world.replica_differences();
}

/// Reads all keys through every node and compares the answers.
fn check_final_reads(
    world: &mut World,
    plan: &Plan,
    workload: &mut Workload,
    history: &mut History,
) {
    let keys = history.keys();
    let mut answers: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for node in (0..plan.nodes).filter(|&node| world.is_up(node)).collect::<Vec<_>>() {
        let mut client = Client::new(node);
        for keys in keys.chunks(FINAL_READ_KEYS) {
            let read = workload.read_all(keys.to_vec());
            let mut batch = None;
            let number = plan.clients + node;
            let result = begin(world, history, number, &mut client, &mut batch, vec![read]);
            let result = result.unwrap_or_else(|| wait(world, &mut client, "the last reads"));
            if let BatchResult::Answer(answer) = &result {
                // The opaque tokens of the requests differ from node to node.
                let fields = answer.split(' ').filter(|field| !field.starts_with('O'));
                answers.entry(node).or_default().push(fields.collect());
            }
            history.end(batch.unwrap(), &result, client.waited_ms(), world.now_ms());
        }
    }
    let answers: BTreeSet<Vec<String>> = answers.into_values().collect();
    if answers.len() != 1 {
        history.differences.push("the nodes return different values".to_owned());
    }
}

pub(crate) fn wait_until_settled(world: &mut World, seed: u64, when: &str) {
    let from = world.now_ms();
    // Some time passes first, so that the nodes can notice what has happened.
    for _ in 0..200 {
        world.step();
    }
    while !world.is_settled() {
        world.step();
        let is_late = world.now_ms() >= from + SETTLE_TIMEOUT_MS;
        assert!(!is_late, "seed {seed}: not settled {when}: {}", world.describe());
    }
}

/// Lets this much time pass.
pub(crate) fn advance(world: &mut World, ms: u64) {
    (0..ms).for_each(|_| world.step());
}

pub(crate) fn ask(world: &mut World, client: &mut Client, request: &str) -> String {
    let result = client.begin(world, request);
    match result.unwrap_or_else(|| wait(world, client, request)) {
        BatchResult::Answer(answer) => answer,
        BatchResult::Unknown => panic!("the node is gone"),
    }
}

fn wait(world: &mut World, client: &mut Client, request: &str) -> BatchResult {
    let from = world.now_ms();
    loop {
        world.step();
        if let Some(result) = client.poll(world) {
            return result;
        }
        assert!(world.now_ms() < from + SETTLE_TIMEOUT_MS, "no answer to {request}");
    }
}
