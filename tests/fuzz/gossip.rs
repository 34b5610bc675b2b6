//! Gossip between three nodes, from their datagrams to the list of members.
//!
//! - A datagram from outside the cluster never opens, and gets no reply that is worth forging.
//! - A message survives a round trip.
//! - Whatever a node has received, it sends only valid messages.
//!
//! An input is a [script](crate::script), whose requests are datagrams that are still sealed.

use crate::node::{START, address, info};
use crate::script::{Damage, Step, TICK, apply_damage, steps};
use ringcached_cluster::Members;
use ringcached_credentials::Keyring;
use ringcached_gossip::{Agent, GossipConfig, Rejection, Seal};
use ringcached_ring::NodeId;
use ringcached_wire::gossip::{decode_gossip, encode_gossip};
use std::sync::LazyLock;
use std::time::Duration;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

static KEYRING: LazyLock<Keyring> = LazyLock::new(|| "the secret of this cluster".parse().unwrap());

pub(crate) fn check(input: &[u8]) {
    play(input);
}

/// Returns the members that the first node has heard of.
fn play(script: &[u8]) -> Members {
    let mut network = Network::new();
    let mut members = Members::new();
    for step in steps(script) {
        match step {
            Step::Tick => network.tick(),
            Step::Message(message) => network.deliver(1, 0, message),
            Step::Damage(damage) => network.damage.push(damage),
            Step::Request(datagram) => check_forgery(datagram),
            Step::Partition => network.is_partitioned = !network.is_partitioned,
            // Gossip finds an outage by itself, and has no values.
            Step::Outage | Step::Flash(_) => {}
        }
        while let Some(event) = network.agents[0].poll_event() {
            members.apply(&event, network.now);
        }
    }
    members
}

struct Network<'a> {
    agents: [Agent; 3],
    now: Duration,
    damage: Vec<Damage<'a>>,
    /// Whether the first node is cut off.
    is_partitioned: bool,
}

impl Network<'_> {
    fn new() -> Self {
        let now = Duration::ZERO;
        let agents = NODES.map(|node| {
            let mut agent = Agent::new(GossipConfig::local(), info(node), node.0, now);
            agent.set_seeds(&[address(NODES[0])], now);
            agent
        });
        Self { agents, now, damage: Vec::new(), is_partitioned: false }
    }

    fn tick(&mut self) {
        self.now += TICK;
        for from in 0..NODES.len() {
            self.agents[from].handle_timeout(self.now);
            let sent: Vec<_> = std::iter::from_fn(|| self.agents[from].poll_transmit()).collect();
            for (to, mut message) in sent {
                assert!(decode_gossip(&message).is_ok(), "sent {}", message.escape_ascii());
                let Some(to) = NODES.iter().position(|&node| address(node) == to) else { continue };
                if !self.is_partitioned || (from != 0 && to != 0) {
                    apply_damage(&mut self.damage, &mut message);
                    self.deliver(from, to, &message);
                }
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, bytes: &[u8]) {
        if let Ok(message) = decode_gossip(bytes) {
            assert_eq!(decode_gossip(&encode_gossip(&message)).as_ref(), Ok(&message));
        }
        self.agents[to].handle_packet(address(NODES[from]), bytes, self.now);
    }
}

fn check_forgery(datagram: &[u8]) {
    let mut seal = Seal::new(&KEYRING, "fuzz");
    let why = seal.open(&mut datagram.to_vec(), START.unix_ms()).unwrap_err();
    if let Some(rejection) = seal.reject(why, datagram) {
        assert!(3 * rejection.bytes().len() <= datagram.len());
    }
    assert!(Rejection::parse(datagram).is_none_or(|rejection| rejection.bytes() == datagram));
}

#[test]
fn the_corpus_lets_the_nodes_meet() {
    let members = play(include_bytes!("corpus/gossip/meeting"));
    assert!(NODES[1..].iter().all(|&node| members.find(node).is_some()), "{members:?}");
}
