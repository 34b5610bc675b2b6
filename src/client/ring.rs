//! Reads a cluster's ring and nodes from `stats ring`. Also reads the list of `config get cluster`.

use base64::prelude::{BASE64_STANDARD, Engine};
use ringcached_cluster::{Capability, ClusterView};
use ringcached_ring::{Layout, Node, NodeId, Ring, RingError};
use std::collections::BTreeMap;
use std::str::FromStr;

/// A parsed reply to `stats ring nodes`. The reply to `stats ring` contains the same statistics, plus the ring itself.
#[derive(Debug)]
pub struct RingStatistics {
    /// The nodes on the ring, starting with the one that replied.
    pub members: Vec<RingMember>,
    /// The fingerprint of the replying node's view of the cluster.
    pub fingerprint: u64,
    ring_fingerprint: u64,
    seed: u64,
}

/// A node on the ring. Its string fields are empty if the node that replied has no information about it.
#[derive(Debug)]
pub struct RingMember {
    /// The ID by which the ring refers to the node.
    pub id: NodeId,
    /// The node's human-readable name.
    pub name: String,
    /// The name of the node's zone, or empty if it has none.
    pub zone: String,
    /// The `host:port` at which the node accepts client connections.
    pub client: String,
    /// Whether the node currently executes requests, only acts as a replica, or is unavailable.
    pub capability: Capability,
}

impl RingStatistics {
    /// Parses the reply.
    ///
    /// # Errors
    /// If the reply does not describe a cluster. The error gives the reason.
    pub fn parse(answer: &str) -> Result<Self, String> {
        let (cluster_stats, nodes) = group_by_node(answer);
        if cluster_stats.get("cluster") != Some(&"yes") {
            let first = answer.lines().next().unwrap_or_default();
            return Err(format!("it is not a cluster node; it replied `{first}`"));
        }
        let member = |(id, stats): &(NodeId, StatsByName<'_>)| {
            let text = |name| stats.get(name).copied().unwrap_or_default().to_owned();
            Ok(RingMember {
                id: *id,
                name: text("name"),
                zone: text("zone"),
                client: text("client"),
                capability: parse_capability(stats)?,
            })
        };
        let ring = cluster_stats.get("ring").copied().unwrap_or_default();
        Ok(Self {
            members: nodes.iter().map(member).collect::<Result<_, String>>()?,
            fingerprint: parse_stat(&cluster_stats, "view")?,
            ring_fingerprint: u64::from_str_radix(ring, 16)
                .map_err(|_| format!("`ring` is `{ring}`"))?,
            seed: parse_stat(&cluster_stats, "seed")?,
        })
    }

    /// Parses a reply to `stats ring`, and loads its ring.
    ///
    /// # Errors
    /// If the reply contains no valid ring. The error gives the reason.
    pub fn parse_with_ring(answer: &str) -> Result<(Self, Ring), String> {
        let statistics = Self::parse(answer)?;
        let (cluster_stats, _) = group_by_node(answer);
        let lines = (0..).map_while(|number| cluster_stats.get(&*format!("data_{number}")));
        let bytes = BASE64_STANDARD.decode(lines.copied().collect::<String>());
        let bytes = bytes.map_err(|error| format!("the ring is not in base64: {error}"))?;
        let ring = Ring::from_bytes(&bytes).map_err(|error| error.to_string())?;
        statistics.check_matches_ring(&ring)?;
        Ok((statistics, ring))
    }

    /// Checks that the reply is about this ring.
    fn check_matches_ring(&self, ring: &Ring) -> Result<(), String> {
        if (ring.fingerprint(), ring.layout().seed) != (self.ring_fingerprint, self.seed) {
            return Err("the ring doesn't match its fingerprint or its seed".to_owned());
        }
        match self.members.iter().find(|member| ring.member(member.id).is_none()) {
            Some(member) => Err(RingError::UnknownNode(member.id).to_string()),
            None => Ok(()),
        }
    }
}

/// A ring, and the addresses of its nodes.
#[derive(Debug)]
pub struct ClusterRing {
    view: ClusterView,
    /// The nodes that execute requests, and the addresses for their clients. The node that gave the
    /// answer comes first.
    nodes: Vec<(NodeId, String)>,
    /// Maps each known client address to the name of its node, including the nodes that are down.
    addresses: BTreeMap<String, String>,
    /// The fingerprint of the view that the answering node had.
    pub(super) fingerprint: u64,
    /// Whether the view built from the reply matches the replying node's own view: the nodes use exactly this ring, and
    /// every primary has an address. If not, the next reply is likely to differ.
    pub is_settled: bool,
}

impl ClusterRing {
    /// Reads the answer of a node to `stats ring`.
    ///
    /// # Errors
    /// If the reply contains no valid ring. The error gives the reason.
    pub fn parse(answer: &str) -> Result<Self, String> {
        let (statistics, ring) = RingStatistics::parse_with_ring(answer)?;
        Self::new(statistics, &ring)
    }

    /// Parses a reply to `stats ring nodes`, which lacks the ring itself. Returns `None` unless it matches `ring`.
    pub(super) fn parse_nodes(answer: &str, ring: &Ring) -> Option<Self> {
        let statistics = RingStatistics::parse(answer).ok()?;
        statistics.check_matches_ring(ring).ok()?;
        Self::new(statistics, ring).ok()
    }

    fn new(statistics: RingStatistics, ring: &Ring) -> Result<Self, String> {
        let RingStatistics { mut members, fingerprint, .. } = statistics;
        // A node without a client address can't be reached, so it is treated as unavailable whatever its capability.
        members.retain(|member| !member.client.is_empty());
        let capabilities: BTreeMap<_, _> =
            members.iter().map(|member| (member.id, member.capability)).collect();
        let mut nodes = Vec::new();
        for member in members.iter().filter(|member| member.capability == Capability::Executes) {
            let address = &member.client;
            let port = address.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            if !matches!(port, Some(Ok(_))) {
                return Err(format!("`{address}` is no address"));
            }
            nodes.push((member.id, address.clone()));
        }
        let view = ClusterView::settled(ring).with_capabilities(|node| {
            capabilities.get(&node).copied().unwrap_or(Capability::Unavailable)
        });
        let is_settled = view.fingerprint() == fingerprint;
        let addresses = members.into_iter().map(|member| (member.client, member.name)).collect();
        Ok(Self { view, nodes, addresses, fingerprint, is_settled })
    }

    /// Builds a ring for servers that don't have one, such as several memcacheds. The ring is derived from their
    /// addresses by hashing, so all clients agree on it.
    pub(super) fn from_addresses(addresses: &[String]) -> Result<Self, RingError> {
        let nodes: Vec<Node> = addresses.iter().map(|address| Node::named(address)).collect();
        let layout = Layout { copies: 1, ..Layout::default() };
        let view = ClusterView::settled(&Ring::hashed(&layout, &nodes)?);
        let nodes = nodes.iter().map(|node| node.id).zip(addresses.iter().cloned()).collect();
        let addresses = addresses.iter().map(|address| (address.clone(), String::new())).collect();
        Ok(Self { view, nodes, addresses, fingerprint: 0, is_settled: true })
    }

    /// The addresses of the nodes that execute requests.
    pub fn servers(&self) -> impl Iterator<Item = &str> {
        self.nodes.iter().map(|(_, server)| &**server)
    }

    /// The addresses of the ring's nodes, also of those that are down.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.addresses.keys().map(String::as_str)
    }

    pub(super) fn has_address(&self, address: &str) -> bool {
        self.addresses.contains_key(address)
    }

    /// The name of the node at this address, if it is known.
    pub(super) fn name_at(&self, address: &str) -> Option<&str> {
        self.addresses.get(address).map(String::as_str).filter(|name| !name.is_empty())
    }

    pub(super) fn ring(&self) -> &Ring {
        self.view.read_ring()
    }

    #[inline]
    pub(super) fn view(&self) -> &ClusterView {
        &self.view
    }

    /// The index of the server that executes requests for a key.
    #[must_use]
    pub fn primary(&self, key: &[u8]) -> Option<usize> {
        let primary = self.view.primary(self.view.hash(key))?;
        self.nodes.iter().position(|&(node, _)| node == primary)
    }
}

/// Extracts the ring's hash seed from a reply to `stats ring`. Returns `None` if the node is not in a cluster.
pub(super) fn parse_ring_seed(answer: &str) -> Option<u64> {
    parse_stat(&group_by_node(answer).0, "seed").ok()
}

/// The addresses in an answer to `config get cluster`, whose third line has `host|ip|port` for each
/// server. Returns none unless there is a valid list.
pub(super) fn parse_server_list(answer: &str) -> Option<Vec<String>> {
    let address = |entry: &str| {
        let (names, port) = entry.rsplit_once('|')?;
        let host = names.split('|').find(|name| !name.is_empty())?;
        let port: u16 = port.parse().ok()?;
        Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    };
    answer.lines().nth(2)?.trim().split(' ').map(address).collect()
}

type StatsByName<'a> = BTreeMap<&'a str, &'a str>;

/// Splits the answer into the statistics of the cluster and those of each node, in order.
fn group_by_node(answer: &str) -> (StatsByName<'_>, Vec<(NodeId, StatsByName<'_>)>) {
    let mut cluster_stats = StatsByName::new();
    let mut nodes = Vec::<(NodeId, StatsByName<'_>)>::new();
    for statistic in answer.lines().filter_map(|line| line.strip_prefix("STAT ")) {
        let (name, value) = statistic.split_once(' ').unwrap_or((statistic, ""));
        let of_node = name.split_once(':');
        let of_node =
            of_node.and_then(|(id, name)| Some((u64::from_str_radix(id, 16).ok()?, name)));
        let Some((id, name)) = of_node else {
            cluster_stats.insert(name, value);
            continue;
        };
        // All lines of one node are adjacent.
        if nodes.last().is_none_or(|(last, _)| last.0 != id) {
            nodes.push((NodeId(id), StatsByName::new()));
        }
        if let Some((_, words)) = nodes.last_mut() {
            words.insert(name, value);
        }
    }
    (cluster_stats, nodes)
}

fn parse_capability(stats: &StatsByName<'_>) -> Result<Capability, String> {
    match stats.get("capability").copied() {
        Some("executes") => Ok(Capability::Executes),
        Some("replica_only") => Ok(Capability::ReplicaOnly),
        Some("unavailable") => Ok(Capability::Unavailable),
        other => Err(format!("`capability` is {other:?}")),
    }
}

fn parse_stat<T: FromStr>(words: &StatsByName<'_>, name: &str) -> Result<T, String> {
    let word = words.get(name).copied().unwrap_or_default();
    word.parse().map_err(|_| format!("`{name}` is `{word}`"))
}

/// A node's answer to `stats ring`, with these lines about the nodes.
#[cfg(test)]
pub(super) fn sample_answer(view: &ClusterView, node_lines: Vec<String>) -> String {
    let ring = view.read_ring();
    let head = [
        "cluster yes".to_owned(),
        format!("seed {}", ring.layout().seed),
        format!("view {}", view.fingerprint()),
        format!("ring {:016x}", ring.fingerprint()),
    ];
    let bytes = ring.to_bytes();
    let data = bytes.chunks(12).enumerate();
    let data = data.map(|(number, part)| format!("data_{number} {}", BASE64_STANDARD.encode(part)));
    let lines = head.into_iter().chain(node_lines).chain(data);
    lines.map(|line| format!("STAT {line}\r\n")).collect::<Vec<_>>().concat() + "END\r\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout = Layout { seed: 7, slot_bits: 12, copies: 2 };

    /// The answer of a node in a cluster of three nodes, the last of which is down. Its ring has a
    /// history, so it doesn't follow from the nodes.
    fn statistics() -> (String, ClusterView) {
        let nodes = [1, 2, 3, 4].map(|id| Node::new(NodeId(id)).with_weight(id as u32));
        let (ring, _) = Ring::new(&LAYOUT, &nodes).unwrap().remove(&nodes[3]).unwrap();
        let down =
            |node| if node == NodeId(3) { Capability::Unavailable } else { Capability::Executes };
        let view = ClusterView::settled(&ring).with_capabilities(down);
        let lines = [2, 1, 3].map(|node| {
            let capability = if node == 3 { "unavailable" } else { "executes" };
            let id = NodeId(node);
            [format!("{id}:client 127.0.0.1:{node}"), format!("{id}:capability {capability}")]
        });
        (sample_answer(&view, lines.concat()), view)
    }

    fn without_lines(answer: &str, part: &str) -> String {
        answer.split_inclusive('\n').filter(|line| !line.contains(part)).collect()
    }

    #[test]
    fn primaries_are_those_of_the_nodes() {
        let (answer, view) = statistics();
        let seen = ClusterRing::parse(&answer).unwrap();
        let servers: Vec<&str> = seen.servers().collect();
        assert_eq!(servers, ["127.0.0.1:2", "127.0.0.1:1"]);
        for key in 0..1000_u32 {
            let key = key.to_le_bytes();
            let server = seen.primary(&key).unwrap();
            assert_eq!(Some([NodeId(2), NodeId(1)][server]), view.primary(view.hash(&key)));
        }
    }

    #[test]
    fn listed_servers_have_addresses() {
        let of = |list| parse_server_list(&format!("CONFIG cluster 0 9\r\n1\n{list}\n\r\nEND\r\n"));
        let listed = of("a|10.0.0.1|1 b||2 |10.0.0.3|3 ::1|::1|4").unwrap();
        assert_eq!(listed, ["a:1", "b:2", "10.0.0.3:3", "[::1]:4"]);
        for list in ["", "a", "||1", "a||1 b||65536"] {
            assert_eq!(of(list), None, "{list}");
        }
    }

    #[test]
    fn the_nodes_alone_are_enough_while_the_ring_stays() {
        let (answer, view) = statistics();
        let nodes = without_lines(&answer, "data_").replace("unavailable", "executes");
        let ring = view.read_ring();
        assert_eq!(ClusterRing::parse_nodes(&nodes, ring).unwrap().servers().count(), 3);
        let other = Ring::hashed(&LAYOUT, ring.nodes()).unwrap();
        assert!(ClusterRing::parse_nodes(&nodes, &other).is_none());
    }

    #[test]
    fn an_owner_without_an_address_is_skipped() {
        let (answer, view) = statistics();
        let down = ClusterRing::parse(&without_lines(&answer, "127.0.0.1:3")).unwrap();
        assert!(down.is_settled && down.ring() == view.read_ring());
        assert_eq!(down.addresses().count(), 2);
        let serving = ClusterRing::parse(&without_lines(&answer, "127.0.0.1:1")).unwrap();
        assert!(!serving.is_settled && serving.servers().eq(["127.0.0.1:2"]));
    }

    #[test]
    fn another_view_is_noticed() {
        let (answer, _) = statistics();
        let back = answer.replace(":capability unavailable", ":capability replica_only");
        assert!(!ClusterRing::parse(&back).unwrap().is_settled);
    }

    #[test]
    fn what_is_no_ring_is_refused() {
        let (answer, view) = statistics();
        let spoilt = [
            "ERROR\r\n".to_owned(),
            "STAT cluster no\r\nEND\r\n".to_owned(),
            answer.replace("seed 7", "seed x"),
            answer.replace("seed 7", "seed 8"),
            answer.replace(&format!("{:016x}", view.read_ring().fingerprint()), "1"),
            answer.replace("data_0 A", "data_0 B"),
            answer.replace("data_1 ", "data_1 !"),
            without_lines(&answer, "data_2 "),
            without_lines(&answer, "data_"),
            answer.replace("3:c", "4:c"),
            answer.replace("127.0.0.1:1", "nowhere"),
            answer
                .replace(":capability replica_only", "")
                .replace(":capability executes", ":capability maybe"),
        ];
        for answer in spoilt {
            assert!(ClusterRing::parse(&answer).is_err(), "{answer}");
        }
    }

    #[test]
    fn lines_that_a_newer_node_adds_to_the_ring_are_ignored() {
        let (answer, _) = statistics();
        let more = format!("STAT {}:rack 7\r\nSTAT news of any kind\r\nEND", NodeId(3));
        assert!(ClusterRing::parse(&answer.replace("END", &more)).unwrap().is_settled);
    }
}
