//! Two clusters that invalidate keys for each other. Their outboxes and sessions are the real ones, and
//! this module stands in for the connections between them.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, wait_until_settled};
use crate::harness::world::World;
use ringcached_client::ClientBuilder;
use ringcached_node::{InvalidateOn, KeyPrefixes, Remote, RemoteKind, RemotesConfig};
use ringcached_remotes::Invalidation;
use ringcached_replication::ReplicationParts;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

const SEND_PERIOD_MS: u64 = 50;
const BATCH_KEYS: usize = 256;

/// A cluster, and the connections of its nodes to the other region.
pub(crate) struct Region {
    pub(crate) world: World,
    /// Whether none of its nodes reaches the other region.
    pub(crate) is_link_down: bool,
    in_flight: BTreeMap<usize, SentBatch>,
}

struct SentBatch {
    sender: Arc<ReplicationParts>,
    client: Client,
    last: Option<Invalidation>,
}

impl Region {
    pub(crate) fn start(name: &str, other: &str, seed: u64, plan: &Plan) -> Self {
        let kind = RemoteKind::Region {
            prefixes: KeyPrefixes::ALL,
            invalidate_on: InvalidateOn::Deletes,
            max_lag: None,
        };
        let remote = Remote {
            name: other.to_owned(),
            servers: Vec::new(),
            access: ClientBuilder::default(),
            kind,
        };
        let config = RemotesConfig {
            region: Some(name.to_owned()),
            remotes: vec![remote],
            ..RemotesConfig::default()
        };
        let mut world = World::new(seed, plan);
        for up in world.nodes.iter().flat_map(|node| &node.up) {
            up.parts.remotes.configure(&config, up.parts.cluster_clock.now());
        }
        world.remotes = Some(config);
        wait_until_settled(&mut world, seed, "at the start");
        Self { world, is_link_down: false, in_flight: BTreeMap::new() }
    }

    /// Advances this region by a millisecond.
    pub(crate) fn step(&mut self, other: &mut World) {
        self.world.step();
        self.in_flight
            .retain(|_, sent| sent.client.poll(other).map(|result| sent.end(&result)).is_none());
        if self.world.now_ms().is_multiple_of(SEND_PERIOD_MS) {
            for node in 0..self.world.nodes.len() {
                if self.world.is_up(node) && !self.in_flight.contains_key(&node) {
                    self.send(node, other);
                }
            }
        }
    }

    fn send(&mut self, node: usize, other: &mut World) {
        let sender = Arc::clone(&self.world.nodes[node].up.as_ref().unwrap().parts);
        let target = target_of(&sender);
        let is_connected = !self.is_link_down
            && !self.world.minority.contains(&node)
            && (0..other.nodes.len()).any(|server| other.accepts_clients(server));
        sender.remotes.set_error(target, (!is_connected).then(String::new));
        if !is_connected {
            return;
        }
        let heartbeat = sender.remotes.heartbeat(target, sender.cluster_clock.now());
        let mut requests = format!("remote hello 0 0 {}\r\n", heartbeat.unwrap_or_default());
        let mut batch = next_batch(&sender);
        for entry in &batch {
            let _ = match &entry.key {
                Some(key) => write!(requests, "md {} G\r\n", key.escape_ascii()),
                None => write!(requests, "remote flush\r\n"),
            };
        }
        let client = Client::new(node % other.nodes.len());
        let mut sent = SentBatch { sender, client, last: batch.pop() };
        match sent.client.begin(other, &requests) {
            Some(result) => sent.end(&result),
            None => _ = self.in_flight.insert(node, sent),
        }
    }
}

impl SentBatch {
    fn end(&self, result: &BatchResult) {
        let BatchResult::Answer(answer) = result else { return };
        assert!(answer.starts_with("OK\r\n"), "the greeting was refused: {answer}");
        if let Some(last) = &self.last
            && !answer.contains("ERROR")
        {
            self.sender.remotes.acknowledge(target_of(&self.sender), last);
        }
    }
}

fn target_of(node: &ReplicationParts) -> u64 {
    node.remotes.report(node.cluster_clock.now()).targets[0].target
}

fn next_batch(node: &ReplicationParts) -> Vec<Invalidation> {
    let batch = pin!(node.remotes.next_batch(target_of(node), 0, BATCH_KEYS));
    match batch.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(batch) => batch,
        Poll::Pending => Vec::new(),
    }
}
