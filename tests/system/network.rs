//! A separate network for each node: namespaces on one bridge, between which packets can be lost
//! and connections cut. This needs root, `ip` and `iptables`.

use crate::support::cleanup::Cleanup;
use crate::support::cluster::{Cluster, listed, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::reservation::Reservation;
use crate::support::wait::wait_until;
use crate::tools::{require, require_root};
use std::fs;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

/// Addresses reserved for network benchmarks: 8192 networks of 16 addresses. The first address of a
/// network belongs to its bridge.
const FIRST: u32 = u32::from_be_bytes([198, 18, 0, 0]);
const NETS: u16 = 8192;
const NET_BITS: u32 = 4;

/// The peer port of all nodes: in a network of its own, every port is free.
pub(crate) const PEER_PORT: u16 = 7946;

/// The nodes and their network, which is removed after they have ended.
pub(crate) struct Net {
    pub(crate) nodes: Cluster,
    name: String,
    base: u32,
    /// Holds the secret, which nodes need unless they listen on loopback.
    _folder: Folder,
    /// Dropped after the nodes: it removes the network.
    cleanup: Cleanup,
    _subnet: Reservation,
}

impl Net {
    /// Starts `count` nodes that have found each other.
    pub(crate) fn start(count: usize, flags: &str) -> Self {
        require_root();
        require("ip");
        require("iptables");
        let mut net = Self::create(count, flags)
            .unwrap_or_else(|why| panic!("this test needs network namespaces: {why}"));
        for number in 0..count {
            net.start_node(number);
        }
        wait_until_all_serve(&net.nodes);
        net
    }

    fn create(count: usize, flags: &str) -> Result<Self, String> {
        let subnet = Reservation::available("subnet", 0..NETS).next().ok_or("no subnet is free")?;
        let base = FIRST + (u32::from(subnet.number()) << NET_BITS);
        let folder = Folder::new();
        let net = Self {
            nodes: Cluster::builder().secret_file(folder.secret_file()).flags(flags).start(),
            name: format!("rctest{}", subnet.number()),
            base,
            _folder: folder,
            cleanup: Cleanup::new(),
            _subnet: subnet,
        };
        let bridge = &net.name;
        net.cleanup.add(&format!("ip link del {bridge}"));
        run(&format!("ip link add {bridge} type bridge"))?;
        run(&format!("ip addr add {}/28 dev {bridge}", Ipv4Addr::from(base + 1)))?;
        run(&format!("ip link set {bridge} up"))?;
        for number in 0..count {
            let namespace = net.namespace(number);
            let address = net.address(number);
            net.cleanup.add(&format!(
                "ip netns pids {namespace} | xargs -r kill -9; ip netns del {namespace}"
            ));
            run(&format!("ip netns add {namespace}"))?;
            run(&format!("ip link add {namespace} type veth peer name eth0 netns {namespace}"))?;
            run(&format!("ip link set {namespace} master {bridge} up"))?;
            run(&format!("ip -n {namespace} addr add {address}/28 dev eth0"))?;
            run(&format!("ip -n {namespace} link set eth0 up"))?;
            run(&format!("ip -n {namespace} link set lo up"))?;
            run(&format!("ip netns exec {namespace} iptables -w -L INPUT -n"))?;
        }
        Ok(net)
    }

    fn namespace(&self, number: usize) -> String {
        format!("{}n{number}", self.name)
    }

    fn address(&self, number: usize) -> Ipv4Addr {
        Ipv4Addr::from(self.base + 2 + number as u32)
    }

    pub(crate) fn start_node(&mut self, number: usize) {
        let address = self.address(number);
        let listen = format!("-l {address} --peer-listen {address}:{PEER_PORT}");
        self.start_in_namespace(number, &listen);
    }

    /// Starts a node whose machine has only a private address. Packets to the node's address in this
    /// network are forwarded to it.
    pub(crate) fn start_behind_nat(&mut self, number: usize) {
        const PRIVATE: &str = "10.77.0.2";
        let namespace = self.namespace(number);
        let address = self.address(number);
        run(&format!("ip -n {namespace} addr add {PRIVATE}/32 dev lo")).unwrap();
        let rules = [
            format!("PREROUTING -d {address} -j DNAT --to-destination {PRIVATE}"),
            format!("POSTROUTING -s {PRIVATE} -j SNAT --to-source {address}"),
        ];
        for rule in rules {
            run(&format!("ip netns exec {namespace} iptables -w -t nat -A {rule}")).unwrap();
        }
        let listen = format!("-l 0.0.0.0 --peer-listen {PRIVATE}:{PEER_PORT}");
        self.start_in_namespace(number, &format!("{listen} --advertise {address}"));
    }

    fn start_in_namespace(&mut self, number: usize, flags: &str) {
        let node = self.nodes.node_builder(number).network_namespace(self.namespace(number));
        self.nodes.push(node.port(0).flags(flags).start());
    }

    /// Drops this percentage of all packets between nodes.
    pub(crate) fn lose_percent(&self, percent: u32) {
        let some = format!("-m statistic --mode random --probability 0.{percent:02}");
        for (from, to) in self.directions() {
            self.drop_at(from, to, &some);
        }
    }

    /// Drops everything that one node sends to another.
    pub(crate) fn cut(&self, from: usize, to: usize) {
        self.drop_at(from, to, "");
    }

    /// Drops all packets to one UDP port of a node.
    pub(crate) fn close_port(&self, node: usize, port: u16) {
        let namespace = self.namespace(node);
        run(&format!(
            "ip netns exec {namespace} iptables -w -A INPUT -p udp --dport {port} -j DROP"
        ))
        .unwrap();
    }

    /// Drops everything that others send to a node, except gossip.
    pub(crate) fn block_links(&self, to: usize) {
        let namespace = self.namespace(to);
        let port = self.nodes[to].peer().port();
        let rule = format!("-A INPUT -p udp ! --dport {port} -j DROP");
        run(&format!("ip netns exec {namespace} iptables -w {rule}")).unwrap();
    }

    /// The number of packets that a node has sent so far.
    pub(crate) fn packets_sent(&self, node: usize) -> u64 {
        // The bridge's end of the pair receives what the node sends.
        let counter = format!("/sys/class/net/{}/statistics/rx_packets", self.namespace(node));
        fs::read_to_string(counter).unwrap().trim().parse().unwrap()
    }

    /// Ends all losses and cuts.
    pub(crate) fn heal(&self) {
        for number in 0..self.nodes.len() {
            run(&format!("ip netns exec {} iptables -w -F INPUT", self.namespace(number))).unwrap();
        }
    }

    fn drop_at(&self, from: usize, to: usize, which: &str) {
        let namespace = self.namespace(to);
        let from = self.address(from);
        run(&format!("ip netns exec {namespace} iptables -w -A INPUT -s {from} {which} -j DROP"))
            .unwrap();
    }

    fn directions(&self) -> impl Iterator<Item = (usize, usize)> {
        let count = self.nodes.len();
        let all = (0..count).flat_map(move |from| (0..count).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to)
    }

    /// Waits until each of these nodes lists `count` nodes.
    pub(crate) fn wait_listed(&self, numbers: &[usize], count: usize) {
        for &number in numbers {
            wait_until("the nodes agree on the members", || listed(&self.nodes[number]) == count);
        }
    }
}

fn run(line: &str) -> Result<(), String> {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("a program"));
    let run = command.args(words).stdin(Stdio::null()).output();
    let run = run.map_err(|why| format!("{line}: {why}"))?;
    if run.status.success() {
        Ok(())
    } else {
        Err(format!("{line}: {}", String::from_utf8_lossy(&run.stderr).trim()))
    }
}
