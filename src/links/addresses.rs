//! The addresses of the other nodes' lanes, which all lanes of a node share.

use crate::purpose::LinkPurpose;
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A detour counts for this long after its last use. Only traffic shows whether it is still needed.
const DETOUR_MEMORY: Duration = Duration::from_secs(3);

/// The lanes of the other nodes. Packets are only relayed between these, so that no stranger can use a node as
/// a reflector.
#[derive(Clone, Debug, Default)]
pub struct AddressBook(Arc<Mutex<BTreeMap<SocketAddr, KnownLane>>>);

#[derive(Clone, Copy, Debug)]
struct KnownLane {
    node: NodeId,
    purpose: LinkPurpose,
    /// When this node last reached it through a third, and when it last passed on another node's packet to it.
    relayed_at: Option<Instant>,
    passed_on_at: Option<Instant>,
}

impl AddressBook {
    /// The nodes that this one has lately had to reach through a third.
    #[must_use]
    pub fn relayed_nodes(&self, now: Instant) -> BTreeSet<NodeId> {
        let is_relayed =
            |lane: &&KnownLane| lane.relayed_at.is_some_and(|at| now < at + DETOUR_MEMORY);
        self.0.locked().values().filter(is_relayed).map(|lane| lane.node).collect()
    }

    /// Whether two nodes reach each other through this one, and there is no other that could take its place.
    #[must_use]
    pub fn is_only_relay(&self, now: Instant) -> bool {
        let lanes = self.0.locked();
        let nodes: BTreeSet<NodeId> = lanes.values().map(|lane| lane.node).collect();
        let mut passed_on = lanes.values().filter_map(|lane| lane.passed_on_at);
        nodes.len() == 2 && passed_on.any(|at| now < at + DETOUR_MEMORY)
    }

    pub(crate) fn record_passed_on(&self, address: SocketAddr, now: Instant) {
        self.0.locked().entry(address).and_modify(|lane| lane.passed_on_at = Some(now));
    }

    pub(crate) fn record_detour(&self, address: SocketAddr, now: Instant) {
        self.0.locked().entry(address).and_modify(|lane| lane.relayed_at = Some(now));
    }

    /// Replaces the addresses of a node's lanes for one purpose.
    pub(crate) fn set(
        &self,
        node: NodeId,
        purpose: LinkPurpose,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) {
        let mut lanes = self.0.locked();
        lanes.retain(|_, lane| (lane.node, lane.purpose) != (node, purpose));
        let lane = KnownLane { node, purpose, relayed_at: None, passed_on_at: None };
        lanes.extend(addresses.into_iter().map(|address| (canonical(address), lane)));
    }

    pub(crate) fn forget(&self, node: NodeId) {
        self.0.locked().retain(|_, lane| lane.node != node);
    }

    pub(crate) fn contains(&self, address: SocketAddr) -> bool {
        self.0.locked().contains_key(&address)
    }

    /// The lanes of third nodes that could relay to this one. They have the same purpose, so that no slot transfer
    /// delays a request, and no request a lease.
    pub(crate) fn relays_to(&self, address: SocketAddr) -> Vec<SocketAddr> {
        let lanes = self.0.locked();
        let Some(to) = lanes.get(&address) else { return Vec::new() };
        let fit =
            lanes.iter().filter(|(_, lane)| lane.node != to.node && lane.purpose == to.purpose);
        fit.map(|(&relay, _)| relay).collect()
    }
}

/// A socket for both IP versions reports IPv4 addresses in the form of IPv6.
#[inline]
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
