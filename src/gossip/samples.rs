//! Sample data for the tests of gossip.

use crate::socket::ClusterTime;
use ringcached_cluster::NodeInfo;
use ringcached_ring::NodeId;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The address of a sample node.
pub(crate) fn address(node: u64) -> SocketAddr {
    let [.., high, low] = node.to_be_bytes();
    (Ipv4Addr::new(10, 0, high, low), 7000).into()
}

/// The node info of a sample node after its first start.
pub(crate) fn info(node: u64) -> NodeInfo {
    NodeInfo {
        name: format!("node-{node}").into(),
        sequence: 0,
        client: address(node).to_string().into(),
        zone: "zone".into(),
        build: "ringcached 0.1.0".into(),
        ..NodeInfo::new(
            NodeId(node),
            address(node),
            1,
            ringcached_cluster::ClusterSettings::with_copies(2),
        )
    }
}

/// A clock that is ahead by this many milliseconds, and follows others that are further ahead.
#[derive(Debug)]
pub(crate) struct Ahead(pub(crate) AtomicU64);

impl ClusterTime for Ahead {
    fn unix_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        since.as_millis() as u64 + self.0.load(Ordering::Relaxed)
    }

    fn observe_time(&self, unix_ms: u64) {
        self.0.fetch_add(unix_ms.saturating_sub(self.unix_ms()), Ordering::Relaxed);
    }
}

/// One of many keyrings with different secrets.
pub(crate) fn keyring(number: u8) -> ringcached_credentials::Keyring {
    format!("the secret with the number {number}").parse().unwrap()
}
