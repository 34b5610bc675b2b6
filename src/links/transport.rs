//! QUIC settings for nodes in one network, where they differ from quinn's defaults for the
//! internet.

use crate::CALL_TIMEOUT_MS;
use crate::LaneConfig;
use crate::certificate::NodeCertificate;
use crate::purpose::LinkPurpose;
use quinn::congestion::CubicConfig;
use quinn::{
    AckFrequencyConfig, ClientConfig, ConnectionId, ConnectionIdGenerator, EndpointConfig,
    IdleTimeout, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt,
};
use ring::hmac::{HMAC_SHA256, Key};
use ring::rand::{SecureRandom, SystemRandom};
use ringcached_os::{BUFFER_SYSCTLS, grow_receive_buffer, grow_send_buffer};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Milliseconds of silence after which the control link (lane 0) to a node ends, and all calls to that node fail.
///
/// In a local network, a stalled replica is declared down before this timeout, so the writes that wait for it succeed.
pub const PEER_IDLE_TIMEOUT_MS: u64 = CALL_TIMEOUT_MS - 500;

/// The keep-alive interval on control links and on links for slot transfers. In a local network, lease renewals are
/// more frequent than this, so a control link never has to send a keep-alive.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(PEER_IDLE_TIMEOUT_MS / 3);

/// The keep-alive interval on worker links. A worker link ends when the control link to its node does, so keep-alives
/// only have to stop firewalls from expiring the flow, which takes 30 s or more.
pub(crate) const WORKER_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(25);

/// Silence after which the link of a worker ends by itself: three lost keep-alives.
pub(crate) const WORKER_IDLE_TIMEOUT: Duration = Duration::from_secs(80);

/// The number of streams of each kind that a peer may open: one bidirectional stream and, on worker lanes, one
/// unidirectional stream for frames with large values.
const STREAMS_PER_KIND_MAX: u32 = 1;

/// Bytes that may be sent before the first acknowledgement. A network of 10 Gbit/s with a round
/// trip of 0.1 ms holds 125 KB.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;

/// Bytes in flight on one stream: enough for 10 Gbit/s with a round trip of 3 ms. More would
/// only use memory for a slow peer.
pub const LARGE_WINDOW_BYTES: u32 = 4 << 20;

/// The flow-control window of a stream between workers in one region. Stream priorities don't affect packets that are
/// already in flight, so a small request may wait behind this much of a large value. At a round trip of 1 ms, the
/// window still allows as much as one thread can encrypt and send.
pub(crate) const WORKER_WINDOW_BYTES: u32 = 512 << 10;

/// The maximum packet size on links that carry items, if the network allows it. The overhead of a packet costs both
/// ends more than a kilobyte of payload. This size fills a 9,000-byte jumbo frame over IPv6.
const PACKET_BYTES_MAX: u16 = 8952;

/// How many packets may be received before an acknowledgement is due. A standalone acknowledgement costs both ends as
/// much as a data packet, so it should travel with the next request or reply. Eight large packets are a quarter of the
/// initial window and eight small ones a twentieth, so the sender doesn't stall.
const PACKETS_PER_ACK: u32 = 8;

/// The maximum delay of an acknowledgement. After heavy loss, the congestion window may hold fewer than
/// [`PACKETS_PER_ACK`] packets, and the sender then pauses for this long.
const ACK_DELAY_MAX: Duration = Duration::from_millis(10);

/// The bytes of further packets that are kept for a connection attempt until its handshake begins. A real peer sends
/// only a few retransmissions, whereas quinn's default would let unauthenticated ones take 100 MB.
const ATTEMPT_BUFFER_BYTES: u64 = 8 << 10;

/// The round-trip time that is assumed until one is measured. A lost first packet is retransmitted after three times
/// this value.
const INITIAL_RTT: Duration = Duration::from_millis(30);

/// The configuration for all connections of a socket.
pub(crate) fn endpoint_config(config: &LaneConfig) -> io::Result<EndpointConfig> {
    // The stateless reset key is derived from the node's credentials instead of being random. So a node that restarts
    // at the same address can tell its peers that their old connections are gone.
    let reset_key = Key::new(HMAC_SHA256, &config.certificate.reset_key);
    let mut quic = EndpointConfig::new(Arc::new(reset_key));
    quic.cid_generator(|| Box::new(RandomConnectionIds));
    if config.hello.lane != 0 {
        quic.max_udp_payload_size(PACKET_BYTES_MAX).map_err(io::Error::other)?;
    }
    Ok(quic)
}

/// The configuration for dialling new connections.
pub(crate) fn client_config(certificate: &NodeCertificate, config: &LaneConfig) -> ClientConfig {
    let mut client = ClientConfig::new(Arc::clone(&certificate.client) as _);
    let mut transport = transport(config);
    // Keep-alives from one side are enough, because the other side acknowledges them.
    transport.keep_alive_interval(Some(config.keep_alive));
    client.transport_config(Arc::new(transport));
    client
}

/// The configuration for accepting new connections.
pub(crate) fn server_config(certificate: &NodeCertificate, config: &LaneConfig) -> ServerConfig {
    let mut server = ServerConfig::with_crypto(Arc::clone(&certificate.server) as _);
    server.transport_config(Arc::new(transport(config))).migration(false);
    server.incoming_buffer_size(ATTEMPT_BUFFER_BYTES);
    server
}

fn transport(config: &LaneConfig) -> TransportConfig {
    let idle_ms = u32::try_from(config.idle_timeout.as_millis()).unwrap_or(u32::MAX);
    let is_for_worker = LinkPurpose::of(config.hello.lane) == LinkPurpose::Worker;
    let mut cubic = CubicConfig::default();
    cubic.initial_window(INITIAL_WINDOW_BYTES);
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(idle_ms))))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_PER_KIND_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(if is_for_worker {
            STREAMS_PER_KIND_MAX
        } else {
            0
        }))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(config.window_bytes))
        // Large values must not use up the window for small frames.
        .receive_window(VarInt::from_u32(2 * LARGE_WINDOW_BYTES))
        .send_window(u64::from(2 * LARGE_WINDOW_BYTES))
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(MtuDiscoveryConfig::default()))
        .enable_segmentation_offload(config.segmentation_offload)
        .congestion_controller_factory(Arc::new(cubic));
    let mut acks = AckFrequencyConfig::default();
    if config.hello.lane == 0 {
        // The control lane carries few messages, so acknowledge each packet at once. A delayed acknowledgement would
        // rarely find a message to travel with, and its timer would wake both nodes' threads again.
        acks.ack_eliciting_threshold(VarInt::from_u32(0));
    } else {
        acks.ack_eliciting_threshold(PACKETS_PER_ACK.into()).max_ack_delay(Some(ACK_DELAY_MAX));
        let mut packets = MtuDiscoveryConfig::default();
        packets.upper_bound(PACKET_BYTES_MAX);
        transport.mtu_discovery_config(Some(packets));
    }
    transport.ack_frequency_config(Some(acks));
    transport
}

/// Opens the socket of a lane, and logs a warning if the kernel gives smaller buffers than
/// requested. The kernel's default buffers hold a burst of a hundred packets and lose the next.
pub(crate) fn socket(listen: SocketAddr, buffer_bytes: usize) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    let receive_bytes = grow_receive_buffer(socket.as_fd(), buffer_bytes)?;
    let given = receive_bytes.min(grow_send_buffer(socket.as_fd(), buffer_bytes)?);
    socket.bind(&listen.into())?;
    if given < buffer_bytes {
        warn!(
            "the socket for other nodes has buffers of {given} bytes instead of {buffer_bytes}: \
             raise {BUFFER_SYSCTLS}"
        );
    }
    Ok(socket.into())
}

/// Generates random connection IDs. quinn's default IDs are validated with a key that changes at every start, so a
/// restarted node would not recognise the IDs of its previous process, and would not answer their packets with a
/// stateless reset.
struct RandomConnectionIds;

const CONNECTION_ID_BYTES: usize = 8;

impl ConnectionIdGenerator for RandomConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; CONNECTION_ID_BYTES];
        SystemRandom::new().fill(&mut id).expect("the machine has random numbers");
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ringcached_credentials::Keyring;
    use ringcached_ring::{Layout, NodeId};
    use ringcached_wire::BULK_LANE;
    use ringcached_wire::{Hello, Versions, layout_fingerprint};
    use std::net::Ipv4Addr;
    use tokio::runtime::Builder;

    pub(crate) fn config(lane: u16) -> LaneConfig {
        let cluster = "ringcached";
        let hello = Hello {
            versions: Versions::OURS,
            cluster: cluster.into(),
            slot_bits: 16,
            layout: layout_fingerprint(&Layout::default()),
            node: NodeId(1),
            name: "a".into(),
            generation: 1,
            lane,
            lanes: Box::default(),
            bulk_port: 0,
            expected_peer: None,
            link_to_verify: None,
        };
        let keyring = Keyring::machine_local();
        let certificate = NodeCertificate::new(&keyring, None, cluster, hello.node).unwrap();
        LaneConfig::new(certificate, hello, (Ipv4Addr::LOCALHOST, 0).into())
    }

    /// Both ends of a connection on this lane.
    async fn connected(lane: u16) -> (quinn::Connection, quinn::Connection) {
        let config = config(lane);
        let open = || {
            let socket = socket(config.listen, config.socket_buffer_bytes).unwrap();
            let server = Some(server_config(&config.certificate, &config));
            let runtime = Arc::new(quinn::TokioRuntime);
            quinn::Endpoint::new(endpoint_config(&config).unwrap(), server, socket, runtime)
                .unwrap()
        };
        let one = open();
        let other = open();
        let client = client_config(&config.certificate, &config);
        let dialled = one.connect_with(client, other.local_addr().unwrap(), "node").unwrap();
        let accepted = async { other.accept().await.unwrap().await.unwrap() };
        let (dialled, accepted) = tokio::join!(dialled, accepted);
        (dialled.unwrap(), accepted)
    }

    /// The packet size between two nodes on this lane, once it has reached `goal` or time is up.
    async fn packet_bytes(lane: u16, goal: u16) -> u16 {
        let (dialled, accepted) = connected(lane).await;
        let bytes = || [&dialled, &accepted].map(|link| link.stats().path.current_mtu);
        let grown = async {
            while bytes() != [goal; 2] {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_secs(20), grown).await;
        bytes()[0].min(bytes()[1])
    }

    #[test]
    fn items_travel_in_the_largest_packets() {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        for lane in [BULK_LANE, 1] {
            assert_eq!(runtime.block_on(packet_bytes(lane, PACKET_BYTES_MAX)), PACKET_BYTES_MAX);
        }
        // The link for cluster messages keeps quinn's default.
        assert_eq!(runtime.block_on(packet_bytes(0, 1452)), 1452);
    }

    #[tokio::test]
    async fn workers_keep_less_in_flight_than_slot_transfers() {
        for (lane, window) in [(1, WORKER_WINDOW_BYTES), (BULK_LANE, LARGE_WINDOW_BYTES)] {
            let (dialled, _accepted) = connected(lane).await;
            let (mut send, _) = dialled.open_bi().await.unwrap();
            assert_eq!(send.write(&vec![0; 5 << 20]).await, Ok(window as usize));
        }
    }

    #[tokio::test]
    async fn few_packets_only_acknowledge() {
        const PACKETS: u64 = 2000;
        let (dialled, accepted) = connected(1).await;
        let (mut send, _) = dialled.open_bi().await.unwrap();
        send.write_all(b"x").await.unwrap();
        let (_, mut recv) = accepted.accept_bi().await.unwrap();
        for _ in 0..PACKETS {
            recv.read_exact(&mut [0]).await.unwrap();
            send.write_all(b"x").await.unwrap();
        }
        let acks = accepted.stats().udp_tx.datagrams;
        assert!(acks < PACKETS / 3, "{acks}; by default, every second packet is acknowledged");
    }
}
