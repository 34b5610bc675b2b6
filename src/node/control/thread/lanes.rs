//! Binds the QUIC endpoints of a node.

use crate::limits::{FRAME_HEADROOM_BYTES, LANES_MAX};
use crate::net::TlsError;
use crate::net::peers::{Lane, LaneConfig, LaneLinks, NodeCertificate};
use crate::node::control::config::ClusterConfig;
use crate::node::settings::Settings;
use crate::wire::{BULK_LANE, Hello};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;

/// The bound QUIC endpoints of the control thread, of the transfer thread and of the workers, each with
/// the lane to run.
pub(super) struct BoundLanes {
    pub(super) control_links: LaneLinks,
    pub(super) control_lane: Lane,
    pub(super) bulk: (Arc<LaneLinks>, Lane),
    pub(super) lanes: Vec<LaneLinks>,
    pub(super) workers: Vec<Lane>,
}

pub(super) fn bind_lanes(
    config: &ClusterConfig,
    mut hello: Hello,
    gossip: SocketAddr,
    settings: &Settings,
) -> io::Result<BoundLanes> {
    let tls = |why: TlsError| io::Error::other(why.to_string());
    let identity = match &config.certificates {
        Some(certificates) => certificates.certificate(),
        None => {
            NodeCertificate::from_secret(&config.secret, &config.name, hello.node).map_err(tls)?
        }
    };
    let frame_bytes = settings.item_bytes_max + FRAME_HEADROOM_BYTES;
    let after_gossip = |offset| gossip.port().checked_add(offset);
    // Binds the wanted port, or any free one.
    let bind = |hello: Hello, wanted: Option<u16>| {
        let listen = |port| {
            let address = SocketAddr::new(gossip.ip(), port);
            let mut peers = LaneConfig::new(identity.clone(), hello.clone(), address);
            peers.frame_bytes_max = peers.frame_bytes_max.max(frame_bytes);
            peers.outbox_bytes_max = peers.outbox_bytes_max.max(2 * peers.frame_bytes_max);
            LaneLinks::bind(peers)
        };
        wanted.map(listen).and_then(Result::ok).map_or_else(|| listen(0), Ok)
    };
    let (mut workers, mut lanes) = (Vec::new(), Vec::new());
    for lane in 1..=settings.threads.clamp(1, LANES_MAX) as u16 {
        let (peers, worker) = bind(Hello { lane, ..hello.clone() }, after_gossip(lane + 1))?;
        workers.push(worker);
        lanes.push(peers);
    }
    hello.lanes = lanes.iter().map(|lane| lane.local_addr().port()).collect();
    let (bulk, bulk_lane) =
        bind(Hello { lane: BULK_LANE, ..hello.clone() }, after_gossip(lanes.len() as u16 + 2))?;
    hello.bulk = bulk.local_addr().port();
    // The process watch needs the same port of TCP. Near a random port, connections often have it.
    let control_port = match config.listen.port() {
        0 => free_tcp_port(gossip.ip(), after_gossip(1)),
        _ => after_gossip(1),
    };
    let (control_links, control_lane) = bind(hello, control_port)?;
    Ok(BoundLanes {
        control_links,
        control_lane,
        bulk: (Arc::new(bulk), bulk_lane),
        lanes,
        workers,
    })
}

/// The wanted port if TCP can listen there, or else any such port.
fn free_tcp_port(ip: IpAddr, wanted: Option<u16>) -> Option<u16> {
    let listener =
        wanted.into_iter().chain([0]).find_map(|port| TcpListener::bind((ip, port)).ok());
    Some(listener?.local_addr().ok()?.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_port_is_avoided() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = listener.local_addr().unwrap();
        assert_ne!(free_tcp_port(taken.ip(), Some(taken.port())).unwrap(), taken.port());
    }
}
