//! One run: nodes start, clients send requests, a fault happens, and the cluster settles.

use crate::client::{BatchResult, Client};
use crate::faults::{Fault, Faults, Kind};
use crate::history::{Batch, History};
use crate::load::Load;
use crate::words::Request;
use crate::world::World;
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
    pub(crate) const USUAL: Self = Self {
        nodes: 3,
        copies: 2,
        zones: 1,
        write_ack: WriteAck::Quorum,
        read_from: ReadFrom::Primary,
        min_nodes_for_writes: 0,
        strict_quorum: false,
        clients: 6,
        work_ms: 3000,
        faults: Faults::NONE,
    };
}

/// After this time without rest something is stuck.
const REST_MS: u64 = 120_000;

/// One in this many runs has flushes. In the other runs values live long enough to be checked.
const FLUSHED: u64 = 3;

/// Keys in one request of the final reads.
const READ_AT_ONCE: usize = 40;

pub(crate) fn run(seed: u64, plan: &Plan) -> History {
    let mut world = World::new(seed, plan);
    let mut history = History::new(seed, plan.faults.may_refuse());
    let flushes_later = plan.faults.trouble == Kind::Nothing;
    let mut load = Load::new(seed.is_multiple_of(FLUSHED), flushes_later);
    wait_until_settled(&mut world, seed, "at the start");
    let mut clients: Vec<(Client, Option<Batch>)> =
        (0..plan.clients).map(|number| (Client::new(number % plan.nodes), None)).collect();
    let started = world.now_ms();
    let mut trouble = Fault::new(&mut world, plan.faults.trouble, started);
    loop {
        world.step();
        trouble.step(&mut world);
        history.pass(world.now_ms());
        let over = world.now_ms() >= started + plan.work_ms + trouble.extra_ms;
        for (number, (client, turn)) in clients.iter_mut().enumerate() {
            let ended = if client.is_busy() {
                client.poll(&world)
            } else if over {
                None
            } else {
                let words = load.draw(&mut world.random, number, &history.tokens);
                begin(&mut world, &mut history, number, client, turn, words)
            };
            if let Some((ended, turn)) = ended.and_then(|ended| Some((ended, turn.take()?))) {
                history.end(turn, &ended, client.waited_ms(), world.now_ms());
            }
        }
        if over && clients.iter().all(|(client, _)| !client.is_busy()) {
            break;
        }
        assert!(world.now_ms() < started + REST_MS, "seed {seed}: a request does not end");
    }
    wait_until_settled(&mut world, seed, "at the end");
    world.minority.clear();
    wait_for_equal_copies(&mut world, &mut history);
    finish(&mut world, plan, &mut load, &mut history);
    history
}

fn begin(
    world: &mut World,
    history: &mut History,
    number: usize,
    client: &mut Client,
    turn: &mut Option<Batch>,
    words: Vec<Request>,
) -> Option<BatchResult> {
    let mut said = String::new();
    for word in &words {
        word.say(&mut said);
    }
    *turn = Some(history.begin(number, words));
    client.begin(world, &said)
}

/// Stale copies are repaired within this time. After a node that could not take part has ended, its
/// share of the ring gets new owners only when the grace period is over: hence the second limit.
const EVEN_MS: u64 = 10_000;
const EVEN_AFTER_STRANGERS_MS: u64 = 45_000;

/// Waits until all owners of each key have equal copies, and records what still differs.
fn wait_for_equal_copies(world: &mut World, history: &mut History) {
    let had_strangers = world.nodes.len() > world.served;
    let most_ms = if had_strangers { EVEN_AFTER_STRANGERS_MS } else { EVEN_MS };
    let by = world.now_ms() + most_ms;
    while !world.unequal_copies().is_empty() && world.now_ms() < by {
        for _ in 0..100 {
            world.step();
        }
    }
    history.unequal = world.unequal_copies();
}

/// Reads all keys through every node and compares the answers.
fn finish(world: &mut World, plan: &Plan, load: &mut Load, history: &mut History) {
    let keys = history.keys();
    let mut answers: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for node in (0..plan.nodes).filter(|&node| world.is_up(node)).collect::<Vec<_>>() {
        let mut client = Client::new(node);
        for keys in keys.chunks(READ_AT_ONCE) {
            let read = load.read_all(keys.to_vec());
            let mut turn = None;
            let number = plan.clients + node;
            let ended = begin(world, history, number, &mut client, &mut turn, vec![read]);
            let ended = ended.unwrap_or_else(|| wait(world, &mut client, "the last reads"));
            if let BatchResult::Answer(answer) = &ended {
                // The opaque tokens of the requests differ from node to node.
                let words = answer.split(' ').filter(|word| !word.starts_with('O'));
                answers.entry(node).or_default().push(words.collect());
            }
            history.end(turn.unwrap(), &ended, client.waited_ms(), world.now_ms());
        }
    }
    let answers: BTreeSet<Vec<String>> = answers.into_values().collect();
    if answers.len() != 1 {
        history.unequal.push("the nodes read differently".to_owned());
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
        let is_late = world.now_ms() >= from + REST_MS;
        assert!(!is_late, "seed {seed}: no rest {when}: {}", world.describe());
    }
}

/// Lets this much time pass.
pub(crate) fn advance(world: &mut World, ms: u64) {
    (0..ms).for_each(|_| world.step());
}

pub(crate) fn ask(world: &mut World, client: &mut Client, request: &str) -> String {
    let ended = client.begin(world, request);
    match ended.unwrap_or_else(|| wait(world, client, request)) {
        BatchResult::Answer(answer) => answer,
        BatchResult::Unknown => panic!("the node is gone"),
    }
}

fn wait(world: &mut World, client: &mut Client, request: &str) -> BatchResult {
    let from = world.now_ms();
    loop {
        world.step();
        if let Some(ended) = client.poll(world) {
            return ended;
        }
        assert!(world.now_ms() < from + REST_MS, "no answer to {request}");
    }
}
