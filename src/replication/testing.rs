//! Parts for tests, here and in the crates above. They run no background work, and the test sets
//! their clock.

use crate::peer_server::Inspector;
use crate::repair::transfer_limit::TransferLimit;
use crate::router::SharedView;
use crate::wiring::{ReplicationConfig, ReplicationParts};
use ringcached_cluster::{ClusterView, NodeInfo, ReadFrom};
use ringcached_connections::Budget;
use ringcached_namespace::NamespaceList;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{Layout, Node, NodeId, Ring};
use ringcached_store::{Store, StoreConfig};
use ringcached_telemetry::{Clock, TelemetryConfig, TelemetryParts, Threads};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The time at which tests begin, in milliseconds since 1970.
pub const START_MS: u64 = 1_800_000_000_000;

/// The first of `nodes`, in a cluster where every node is alive and owns every key.
pub fn parts_of(nodes: &[NodeId], clock_ms: &Arc<AtomicU64>) -> Arc<ReplicationParts> {
    parts_with_clock(nodes, clock_at(clock_ms))
}

/// A clock that shows this time.
pub fn clock_at(clock_ms: &Arc<AtomicU64>) -> Clock {
    let clock_ms = Arc::clone(clock_ms);
    Clock::new(move || Timestamp::from_unix_ms(clock_ms.load(Ordering::Relaxed)))
}

/// Like [`parts_of`], with any clock.
#[must_use]
pub fn parts_with_clock(nodes: &[NodeId], clock: Clock) -> Arc<ReplicationParts> {
    let (store, view) = store_and_view(nodes);
    let threads = Threads::with_workers(4);
    let config = ReplicationConfig {
        me: nodes[0],
        threads,
        read_from: ReadFrom::default(),
        deadline_ms: 5000,
        move_limit: TransferLimit::Auto,
        memory_bytes: 64 << 20,
        evicts: true,
        namespaces: NamespaceList::default(),
    };
    let telemetry =
        TelemetryConfig { prefix_delimiter: b':', count_by_prefix: false, slow_request_ms: 10 };
    let telemetry = TelemetryParts::new(threads, telemetry);
    Arc::new(ReplicationParts::new(config, store, view, clock, telemetry, Budget::new(64 << 20)))
}

/// An empty store, and a view in which all these nodes own every key.
pub fn store_and_view(nodes: &[NodeId]) -> (Store, SharedView) {
    let layout = Layout { copies: nodes.len() as u8, ..Layout::default() };
    let all: Vec<Node> = nodes.iter().copied().map(Node::new).collect();
    let ring = Ring::new(&layout, &all).unwrap();
    let config = StoreConfig {
        seed: layout.seed,
        slot_bits: layout.slot_bits,
        node: 1,
        ..StoreConfig::default()
    };
    let store = Store::new(&config, Timestamp::from_unix_ms(START_MS));
    (store, SharedView::new(ClusterView::settled(&ring)))
}

/// Does what the controller's tick does to keep a node executing, and to end overdue calls.
pub fn tick(parts: &ReplicationParts, now: Timestamp) {
    parts.authority.tick(now);
    parts.peers.tick(now);
}

/// Answers every inspection with nothing.
pub struct NoReports;

impl Inspector for NoReports {
    fn report(&self, _key: Option<&[u8]>, _now: Timestamp) -> Vec<u8> {
        Vec::new()
    }
}

/// The info of a node that serves.
#[must_use]
pub fn info(node: NodeId) -> NodeInfo {
    let address = "127.0.0.1:1".parse().unwrap();
    NodeInfo {
        name: "node".into(),
        client: "127.0.0.1:1".into(),
        ..NodeInfo::new(node, address, 1, ringcached_cluster::ClusterSettings::with_copies(2))
    }
}
