//! Clients and nodes that do not belong to the cluster, or that break the protocol.

use crate::certificates::Authority;
use crate::node::{Node, NodeSpec, pair};
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream};
use ringcached_links::{CaMode, NodeCertificate};
use ringcached_ring::NodeId;
use ringcached_wire::{PROTOCOL_VERSION, Versions, append_frame};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// Checks that both nodes refuse the link, each with a reason that contains these words.
fn assert_both_refuse(one: &NodeSpec, two: &NodeSpec, by_one: &str, by_two: &str) {
    let one = one.start();
    let two = two.start();
    one.meet(&two);
    for (node, reason) in [(&one, by_one), (&two, by_two)] {
        node.events.wait_until(reason, |seen| seen.refused.iter().any(|why| why.contains(reason)));
        assert!(node.log().is_empty(), "{:?}", node.log());
    }
}

#[test]
fn a_different_secret_is_refused() {
    let other = NodeSpec { secret: "another secret altogether", ..NodeSpec::of(2) };
    assert_both_refuse(&NodeSpec::of(1), &other, "the secret differs", "the secret differs");
}

#[test]
fn a_different_cluster_name_is_refused() {
    let other = NodeSpec { cluster: "shop-test", ..NodeSpec::of(2) };
    assert_both_refuse(
        &NodeSpec::of(1),
        &other,
        r#"the cluster name differs: "shop" on this node, "shop-test" on the other"#,
        r#"the cluster name differs: "shop-test" on this node, "shop" on the other"#,
    );
}

#[test]
fn an_incompatible_protocol_version_is_refused() {
    let newer = NodeSpec { versions: Versions { min: 70, max: 71 }, ..NodeSpec::of(2) };
    let refusal = "no common protocol version: this node speaks";
    let ours = Versions::OURS;
    assert_both_refuse(
        &NodeSpec::of(1),
        &newer,
        &format!(r#"{refusal} {ours}, and node "node-2" 70 to 71"#),
        &format!(r#"{refusal} 70 to 71, and node "node-1" {ours}"#),
    );
}

#[test]
fn a_newer_node_negotiates_the_common_protocol_version() {
    let newer = NodeSpec {
        versions: Versions { min: PROTOCOL_VERSION, max: PROTOCOL_VERSION + 1 },
        ..NodeSpec::of(2)
    };
    let one = NodeSpec::of(1).start();
    let two = newer.start();
    one.meet(&two);
    assert_eq!(
        (one.link(&two).version(), two.link(&one).version()),
        (PROTOCOL_VERSION, PROTOCOL_VERSION)
    );
}

#[test]
fn an_unexpected_node_at_the_dialled_address_is_refused() {
    let one = NodeSpec::of(1).start();
    let two = NodeSpec::of(2).start();
    one.peers.add_peer(NodeId(3), 0, two.addr, 1);
    one.events.wait_until("not refused", |seen| {
        seen.refused.iter().any(|why| why == r#"another node answered: "node-2""#)
    });
    assert!(one.log().is_empty() && two.log().is_empty());
}

/// It may be a node of another cluster that has the same id.
#[test]
fn another_process_with_the_dialled_id_is_refused() {
    let one = NodeSpec::of(1).start();
    let two = NodeSpec { generation: 9, ..NodeSpec::of(2) }.start();
    one.peers.add_peer(NodeId(2), 0, two.addr, 1);
    one.events.wait_until("not refused", |seen| {
        seen.refused.iter().any(|why| why.contains("another process has the address"))
    });
    assert!(one.log().is_empty() && two.log().is_empty());
}

#[test]
fn a_different_certificate_authority_is_refused() {
    let ours = Authority::new();
    let theirs = Authority::new();
    let with = |id, authority: &Authority| NodeSpec {
        identity: Some(authority.identity()),
        ..NodeSpec::of(id)
    };
    let reason = "the certificate authority differs";
    assert_both_refuse(&with(1, &ours), &with(2, &theirs), reason, reason);
}

#[test]
fn an_expired_certificate_is_refused() {
    let authority = Authority::new();
    let expired = Some(authority.expired_identity());
    let one = NodeSpec { identity: expired, ..NodeSpec::of(1) };
    let two = NodeSpec::of(2);
    let two = NodeSpec { identity: Some(authority.identity()), ..two };
    let reason = "a certificate is out of date";
    assert_both_refuse(&one, &two, reason, reason);
}

#[test]
fn nodes_link_at_each_step_towards_an_own_authority() {
    let authority = Authority::new();
    let modes = [None, Some(CaMode::Allow), Some(CaMode::Prefer), Some(CaMode::Require)];
    let with = |id, step: usize| NodeSpec {
        identity: modes[step].map(|mode| authority.identity_in(mode)),
        ..NodeSpec::of(id)
    };
    for step in 0..3 {
        let one = with(1, step).start();
        let two = with(2, step + 1).start();
        one.meet(&two);
        one.talk_to(&two, b"hello");
    }
    let differs = "the certificate authority differs";
    assert_both_refuse(&with(1, 1), &with(2, 3), differs, differs);
}

const NEW_SECRET: &str = "the secret of tomorrow";

/// The keyring of a node at each of the three steps of a rotation.
fn rotation(node: &Node) -> [NodeCertificate; 3] {
    let old = node.spec.secret;
    let accepts_new = format!("secret = {old}\nnext = {NEW_SECRET}");
    let accepts_old = format!("secret = {NEW_SECRET}\nprevious = {old}");
    [&accepts_new, &accepts_old, NEW_SECRET].map(|keyring| node.spec.certificate(keyring))
}

#[test]
fn a_rotation_ends_only_the_links_of_nodes_with_the_old_secret() {
    let [one, two, left_behind] = [1, 2, 3].map(|id| NodeSpec::of(id).start());
    for (dialling, other) in [(&one, &two), (&one, &left_behind), (&two, &left_behind)] {
        dialling.meet(other);
        dialling.talk_to(other, b"before");
    }
    for step in 0..3 {
        for node in [&one, &two] {
            node.peers.renew(&rotation(node)[step]);
        }
    }
    left_behind.events.wait_until("a link is left", |seen| seen.links.is_empty());
    let newcomer = NodeSpec { secret: NEW_SECRET, ..NodeSpec::of(4) }.start();
    for (node, other) in [(&one, &two), (&two, &one)] {
        node.meet(&newcomer);
        node.talk_to(&newcomer, b"hello");
        node.talk_to(other, b"after");
        assert!(!node.log().contains(&format!("unlinked {}.1", other.spec.id)));
    }
}

#[test]
fn a_rotation_checks_the_links_one_at_a_time() {
    let node = NodeSpec::of(3).start();
    let left_behind = [1, 2, 4, 5].map(|id| NodeSpec::of(id).start());
    for other in &left_behind {
        node.meet(other);
        other.meet(&node);
        node.talk_to(other, b"before");
    }
    let [.., last_step] = rotation(&node);
    let began = Instant::now();
    node.peers.renew(&last_step);
    node.events.wait_until("a link is left", |seen| seen.links.is_empty());
    assert!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
}

/// A client with a valid certificate that sends whatever it likes.
struct RawClient {
    runtime: Runtime,
    endpoint: Endpoint,
    client: ClientConfig,
}

impl RawClient {
    fn new(client: ClientConfig) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let endpoint = runtime.block_on(async { Endpoint::client(any).unwrap() });
        Self { runtime, endpoint, client }
    }

    fn connect(&self, to: &Node) -> Connection {
        let client = self.client.clone();
        let connecting = async {
            self.endpoint.connect_with(client, to.addr, "node.test").unwrap().await.unwrap()
        };
        self.runtime.block_on(connecting)
    }

    fn connect_and_send(&self, to: &Node, bytes: &[u8]) -> (Connection, (SendStream, RecvStream)) {
        let connection = self.connect(to);
        let streams = self.runtime.block_on(async {
            let (mut send, recv) = connection.open_bi().await.unwrap();
            send.write_all(bytes).await.unwrap();
            (send, recv)
        });
        (connection, streams)
    }

    /// Waits until the other end closes the connection, and returns its reason.
    fn close_reason(&self, connection: &Connection) -> String {
        let ended =
            async { tokio::time::timeout(crate::node::DEADLINE, connection.closed()).await };
        self.runtime.block_on(ended).expect("the connection is still open").to_string()
    }
}

/// Two linked nodes with certificates of one authority, and a client with another certificate of
/// it.
fn linked_pair_and_client() -> (Authority, Node, Node, RawClient) {
    let authority = Authority::new();
    let with = |id| NodeSpec { identity: Some(authority.identity()), ..NodeSpec::of(id) };
    let one = with(1).start();
    let two = with(2).start();
    one.meet(&two);
    one.talk_to(&two, b"before");
    let raw = RawClient::new(authority.client());
    (authority, one, two, raw)
}

/// Checks that the original link still exists and works.
fn assert_link_intact(one: &Node, two: &Node) {
    one.talk_to(two, b"after");
    two.talk_to(one, b"after");
    assert_eq!(one.log(), ["linked 2.1"]);
    assert_eq!(two.log()[0], "linked 1.1");
    assert!(!two.log().contains(&"unlinked 1.1".to_owned()));
}

fn framed(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    append_frame(&mut bytes, |into| into.extend_from_slice(body));
    bytes
}

#[test]
fn an_invalid_hello_closes_the_connection() {
    let (_authority, one, two, raw) = linked_pair_and_client();
    let long = [&2000_u32.to_le_bytes()[..], &[0; 2000]].concat();
    for payload in [&b"GET / HTTP/1.1\r\n\r\n"[..], &framed(b"mn\r\n"), &framed(b""), &long] {
        let (connection, _streams) = raw.connect_and_send(&two, payload);
        let why = raw.close_reason(&connection);
        assert!(why.contains("not a ringcached node"), "{why}");
    }
    two.events.wait_until("refusal not reported", |seen| seen.refused.len() == 4);
    assert_link_intact(&one, &two);
}

#[test]
fn a_frame_that_is_too_long_ends_its_link() {
    let (_authority, one, two, raw) = linked_pair_and_client();
    let mut payload = Vec::new();
    append_frame(&mut payload, |into| NodeSpec::of(0).hello().encode(into));
    payload.extend_from_slice(&framed(b"good"));
    payload.extend_from_slice(&u32::MAX.to_le_bytes());
    let (connection, _streams) = raw.connect_and_send(&two, &payload);
    let why = raw.close_reason(&connection);
    assert!(why.contains("a frame of 4294967295 bytes exceeds the limit of 8388608"), "{why}");
    two.events.wait_until("still linked", |seen| seen.log.contains(&"unlinked 0.1".to_owned()));
    assert!(two.events.seen().frames.contains(&(NodeId(0), b"good".to_vec())));
    assert_link_intact(&one, &two);
}

#[test]
#[ignore = "full suite"]
fn a_silent_client_hits_the_handshake_timeout() {
    let (_authority, one, two, raw) = linked_pair_and_client();
    let connection = raw.connect(&two);
    raw.close_reason(&connection);
    two.events.wait_until("refusal not reported", |seen| seen.refused == ["handshake timed out"]);
    assert_link_intact(&one, &two);
}

#[test]
fn a_dial_from_the_larger_id_is_refused() {
    let (_authority, one, two, raw) = linked_pair_and_client();
    let (connection, _streams) = raw.connect_and_send(&two, &{
        let mut payload = Vec::new();
        append_frame(&mut payload, |into| NodeSpec::of(9).hello().encode(into));
        payload
    });
    let why = raw.close_reason(&connection);
    assert!(why.contains("this node has the lower ID"), "{why}");
    assert_link_intact(&one, &two);
}

#[test]
fn a_client_without_a_certificate_is_refused() {
    let (authority, one, two, _) = linked_pair_and_client();
    let anonymous = RawClient::new(authority.client_without_certificate());
    let connection = anonymous.connect(&two);
    anonymous.close_reason(&connection);
    two.events.wait_until("refusal not reported", |seen| {
        seen.refused == ["the certificate authority differs"]
    });
    assert_link_intact(&one, &two);
}

/// Even more silent clients than the limit allows at once do not block a node for long.
#[test]
#[ignore = "full suite"]
fn silent_clients_do_not_lock_out_real_peers() {
    let (authority, one, two, raw) = linked_pair_and_client();
    let connect = || raw.endpoint.connect_with(raw.client.clone(), two.addr, "node.test").unwrap();
    let attempts = async {
        let attempts: Vec<_> = (0..400).map(|_| connect()).collect();
        let mut connected = Vec::new();
        for attempt in attempts {
            connected.extend(tokio::time::timeout(Duration::from_millis(20), attempt).await);
        }
        connected
    };
    let _connected = raw.runtime.block_on(attempts);
    let zero = NodeSpec { identity: Some(authority.identity()), ..NodeSpec::of(0) }.start();
    zero.meet(&two);
    zero.talk_to(&two, b"hello");
    assert_link_intact(&one, &two);
}

#[test]
fn non_quic_packets_are_ignored() {
    let (one, two) = pair();
    one.talk_to(&two, b"before");
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for size in 1..1200_usize {
        let noise: Vec<u8> = (0..size).map(|at| (at * 31 + size * 7) as u8).collect();
        socket.send_to(&noise, two.addr).unwrap();
    }
    assert_link_intact(&one, &two);
}
