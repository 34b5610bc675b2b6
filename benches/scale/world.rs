//! A cluster of gossip agents and its network, in virtual time and on one thread.
//!
//! The agents and their packets are those of the server. A packet arrives after a short delay or is
//! lost; it is neither encrypted nor sent over a socket.

use crate::seen::{NodeKnowledge, Truth};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ringcached_cluster::{MemberEvent, Members, NodeInfo};
use ringcached_gossip::{Agent, GossipConfig};
use ringcached_ring::NodeId;
use ringcached_wire::encode_info;
use ringcached_wire::gossip::{
    GOSSIP_BYTES_MAX, GossipMessage, Identity, Recipient, encode_gossip,
};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

/// Id of the first node. Real ids are hashes, so the simulated ones must take as many bytes.
const FIRST_NODE: u64 = 1 << 60;

/// Offset of all generations. Real ones are milliseconds since 1970.
const NO_GENERATION: u64 = 1_700_000_000_000;

/// Number of zones. Nodes are assigned to zones round-robin.
pub(crate) const ZONES: usize = 3;

/// Number of nodes that keep all member infos, as a server does. For the others the simulation only
/// tracks whether their knowledge is correct. The infos that 5,000 nodes have of each other would
/// double the memory of the agents.
const WITNESSES: usize = 3;

/// Range of packet delays, as within one data centre.
const PACKET_DELAY_US: std::ops::Range<u64> = 100..2000;

/// Nodes of a settled cluster start at different times within this range. The range is shorter than
/// the time until the first probe, whose target must already run.
const STARTED_WITHIN_US: u64 = 340_000;

/// Maximum overhead of a parcel beyond its node infos, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 96;

/// One simulated node.
struct SimulatedHost {
    /// `None` while the node is not running.
    agent: Option<Agent>,
    /// Number of starts.
    starts: u64,
    leaving: bool,
    wakes_at: Duration,
    knowledge: NodeKnowledge,
    /// The member infos, if the node is a witness.
    members: Option<Members>,
}

/// An event of the simulation. Events are ordered by time, then by creation.
struct Due {
    at: Duration,
    count: u64,
    host: usize,
    what: WorldEvent,
}

enum WorldEvent {
    Packet(Vec<u8>, SocketAddr),
    Wake,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.count).cmp(&(other.at, other.count))
    }
}

/// A cluster and its network.
pub(crate) struct ScaleWorld {
    pub(crate) now: Duration,
    pub(crate) sent_bytes: u64,
    /// Number of times a running node was declared down in its current generation, counted once per
    /// node that declared it.
    pub(crate) false_deaths: u64,
    hosts: Vec<SimulatedHost>,
    queue: BinaryHeap<Reverse<Due>>,
    count: u64,
    rng: SmallRng,
    config: GossipConfig,
    loss_percent: u32,
}

impl ScaleWorld {
    pub(crate) fn new(config: GossipConfig, loss_percent: u32, seed: u64) -> Self {
        Self {
            now: Duration::ZERO,
            sent_bytes: 0,
            false_deaths: 0,
            hosts: Vec::new(),
            queue: BinaryHeap::new(),
            count: 0,
            rng: SmallRng::seed_from_u64(seed),
            config,
            loss_percent,
        }
    }

    /// Creates a cluster in which every node has long had the infos of all others. Each node
    /// receives them in ordinary packets, without the burst of a simultaneous start.
    pub(crate) fn settled(
        nodes: usize,
        config: GossipConfig,
        loss_percent: u32,
        seed: u64,
    ) -> Self {
        let mut world = Self::new(config, loss_percent, seed);
        let infos: Vec<NodeInfo> = (0..nodes).map(|node| info(node, 1)).collect();
        let messages = packed(&infos);
        for node in 0..nodes {
            world.add_host();
            let started = Duration::from_micros(world.rng.random_range(0..STARTED_WITHIN_US));
            let seed = world.rng.random();
            let mut agent = Agent::new(world.config.clone(), info(node, 1), seed, started);
            for message in &messages {
                agent.handle_packet(address(node), message, started);
                world.apply_events(node, &mut agent);
            }
            while agent.poll_transmit().is_some() {}
            let host = &mut world.hosts[node];
            host.starts = 1;
            host.agent = Some(agent);
            world.drain(node);
        }
        world
    }

    fn add_host(&mut self) {
        let members = (self.hosts.len() < WITNESSES).then(Members::new);
        self.hosts.push(SimulatedHost {
            agent: None,
            starts: 0,
            leaving: false,
            wakes_at: Duration::MAX,
            knowledge: NodeKnowledge::default(),
            members,
        });
    }

    /// Adds and starts a node, with the first nodes as its seeds.
    pub(crate) fn add(&mut self) {
        self.add_host();
        self.start(self.hosts.len() - 1);
    }

    /// Starts or restarts a node, which then knows no other node.
    pub(crate) fn start(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.starts += 1;
        host.leaving = false;
        host.wakes_at = Duration::MAX;
        host.knowledge = NodeKnowledge::default();
        host.members = host.members.take().map(|_| Members::new());
        let info = info(node, host.starts);
        let mut agent = Agent::new(self.config.clone(), info, self.rng.random(), self.now);
        agent.set_seeds(&[address(0), address(1), address(2)], self.now);
        self.hosts[node].agent = Some(agent);
        self.drain(node);
    }

    /// Stops a node at once: it fails, or its process ends after it has left.
    pub(crate) fn kill(&mut self, node: usize) {
        self.hosts[node].agent = None;
    }

    /// Makes a node announce that it leaves.
    pub(crate) fn leave(&mut self, node: usize) {
        let now = self.now;
        let host = &mut self.hosts[node];
        host.leaving = true;
        if let Some(agent) = &mut host.agent {
            agent.leave(now);
        }
        self.drain(node);
    }

    pub(crate) fn len(&self) -> usize {
        self.hosts.len()
    }

    pub(crate) fn zone_of(node: usize) -> usize {
        node % ZONES
    }

    pub(crate) fn random(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    fn running(&self) -> impl Iterator<Item = (usize, &SimulatedHost, &Agent)> {
        let hosts = self.hosts.iter().enumerate();
        hosts.filter_map(|(node, host)| Some((node, host, host.agent.as_ref()?)))
    }

    pub(crate) fn live(&self) -> usize {
        self.running().count()
    }

    /// The true state of all nodes that ever existed.
    pub(crate) fn truth(&self) -> Truth {
        let stands = |host: &SimulatedHost| match &host.agent {
            Some(agent) => (agent.generation() - NO_GENERATION, !host.leaving),
            None => (host.starts, false),
        };
        Truth::new(self.hosts.iter().map(stands))
    }

    /// Whether all running nodes have correct knowledge of all others.
    pub(crate) fn agrees(&self) -> bool {
        self.agreeing() == self.live()
    }

    /// Number of running nodes with correct knowledge of all others.
    fn agreeing(&self) -> usize {
        let truth = self.truth();
        self.running().filter(|(node, host, _)| host.knowledge.is(&truth, *node)).count()
    }

    /// Number of wrong or missing facts, summed over all running nodes.
    pub(crate) fn mistaken(&self) -> u64 {
        let truth = self.truth();
        self.running().map(|(node, host, _)| host.knowledge.mistakes(&truth, node)).sum()
    }

    /// Each running witness: its own info and its members.
    pub(crate) fn witnesses(&self) -> Vec<(NodeInfo, &Members)> {
        let kept = self.running().filter_map(|(node, host, agent)| {
            let own = NodeInfo { generation: agent.generation(), ..info(node, 1) };
            Some((own, host.members.as_ref()?))
        });
        kept.collect()
    }

    pub(crate) fn run(&mut self, length: Duration) {
        let end = self.now + length;
        while self.queue.peek().is_some_and(|Reverse(due)| due.at <= end) {
            if let Some(Reverse(due)) = self.queue.pop() {
                self.now = due.at;
                self.step(due.host, due.what);
            }
        }
        self.now = end;
    }

    fn step(&mut self, node: usize, what: WorldEvent) {
        let now = self.now;
        let host = &mut self.hosts[node];
        let Some(agent) = &mut host.agent else { return };
        match what {
            WorldEvent::Packet(bytes, from) => agent.handle_packet(from, &bytes, now),
            WorldEvent::Wake if host.wakes_at > now => return,
            WorldEvent::Wake => host.wakes_at = Duration::MAX,
        }
        if agent.next_timeout().is_some_and(|due| due <= now) {
            agent.handle_timeout(now);
        }
        self.drain(node);
    }

    /// Handles the events and packets of an agent, and schedules its next wake-up.
    fn drain(&mut self, node: usize) {
        let Some(mut agent) = self.hosts[node].agent.take() else { return };
        self.apply_events(node, &mut agent);
        while let Some((to, bytes)) = agent.poll_transmit() {
            self.transmit(node, to, bytes);
        }
        let due = agent.next_timeout().unwrap_or(Duration::MAX);
        let host = &mut self.hosts[node];
        host.agent = Some(agent);
        if due < host.wakes_at {
            host.wakes_at = due;
            self.push(due, node, WorldEvent::Wake);
        }
    }

    /// Applies the member events of an agent.
    fn apply_events(&mut self, node: usize, agent: &mut Agent) {
        while let Some(event) = agent.poll_event() {
            match &event {
                MemberEvent::NodeInfo(info) => {
                    let generation = info.generation - NO_GENERATION;
                    self.hosts[node].knowledge.info(number(info.node), generation);
                }
                MemberEvent::Alive(notice) | MemberEvent::Suspect(notice) => {
                    let generation = notice.generation - NO_GENERATION;
                    self.hosts[node].knowledge.alive(number(notice.node), generation);
                }
                MemberEvent::Down(notice) => {
                    let node_down = number(notice.node);
                    self.hosts[node].knowledge.down(node_down, notice.generation - NO_GENERATION);
                    self.count_false_death(node_down, notice.generation);
                }
                // A server announces its node info again under the new generation.
                MemberEvent::Renewed { generation, .. } => {
                    let starts = generation - NO_GENERATION;
                    self.hosts[node].starts = starts;
                    agent.set_info(info(node, starts), self.now);
                }
            }
            if let Some(members) = &mut self.hosts[node].members {
                members.apply(&event, self.now);
            }
        }
    }

    /// Checks whether a node that was declared down is in fact running.
    fn count_false_death(&mut self, node_down: usize, generation: u64) {
        let Some(host) = self.hosts.get(node_down) else { return };
        if !host.leaving
            && host.agent.as_ref().is_some_and(|agent| agent.generation() == generation)
        {
            self.false_deaths += 1;
        }
    }

    fn transmit(&mut self, from: usize, to: SocketAddr, bytes: Vec<u8>) {
        self.sent_bytes += bytes.len() as u64;
        let lost = self.rng.random_range(0..100) < self.loss_percent;
        let target = host_at(to).filter(|&target| target < self.hosts.len());
        if !lost && let Some(target) = target {
            let delay = Duration::from_micros(self.rng.random_range(PACKET_DELAY_US));
            self.push(self.now + delay, target, WorldEvent::Packet(bytes, address(from)));
        }
    }

    fn push(&mut self, at: Duration, host: usize, what: WorldEvent) {
        self.count += 1;
        self.queue.push(Reverse(Due { at, count: self.count, host, what }));
    }
}

fn number(node: NodeId) -> usize {
    (node.0 - FIRST_NODE) as usize
}

fn address(node: usize) -> SocketAddr {
    let [high, low] = (node as u16).to_be_bytes();
    (Ipv4Addr::new(10, 0, high, low), 11213).into()
}

fn host_at(at: SocketAddr) -> Option<usize> {
    let SocketAddr::V4(at) = at else { return None };
    let [_, _, high, low] = at.ip().octets();
    Some(usize::from(u16::from_be_bytes([high, low])))
}

/// A node info as long as those of a real cluster.
fn info(node: usize, starts: u64) -> NodeInfo {
    NodeInfo {
        name: format!("cache-{node}").into(),
        generation: NO_GENERATION + starts,
        sequence: 0,
        client: format!("{}:11211", address(node).ip()).into(),
        zone: format!("zone-{}", ScaleWorld::zone_of(node)).into(),
        build: concat!("ringcached ", env!("CARGO_PKG_VERSION")).into(),
        ..NodeInfo::new(
            NodeId(FIRST_NODE + node as u64),
            address(node),
            11213,
            ringcached_cluster::ClusterSettings::with_copies(2),
        )
    }
}

/// Packs all node infos into as few parcels as possible.
fn packed(infos: &[NodeInfo]) -> Vec<Vec<u8>> {
    let infos: Vec<Vec<u8>> = infos.iter().filter_map(|info| encode_info(info).ok()).collect();
    let from = Identity::new(NodeId(FIRST_NODE), NO_GENERATION, address(0));
    let mut messages = Vec::new();
    let mut rest = &infos[..];
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |info: &&Vec<u8>| {
            bytes += info.len() + 3;
            bytes <= GOSSIP_BYTES_MAX - MESSAGE_OVERHEAD_BYTES
        };
        let (packed_infos, others) = rest.split_at(rest.iter().take_while(fits).count().max(1));
        let infos = packed_infos.iter().map(Vec::as_slice).collect();
        messages.push(encode_gossip(&GossipMessage::InfoUpdate {
            from,
            to: Recipient::Anyone,
            infos,
        }));
        rest = others;
    }
    messages
}
