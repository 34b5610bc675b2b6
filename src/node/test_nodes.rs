//! Nodes for tests. They run no background work, and the test sets their clock.

use crate::settings::Settings;
use crate::settings::write_ack::WriteAck;
use crate::shared::Shared;
use crate::shared_view::SharedView;
use ringcached_cluster::{ClusterView, Fitness, HeldSecrets, NodeInfo, NodeState};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{Layout, Node, NodeId, Ring};
use ringcached_store::{Store, StoreConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) const START_MS: u64 = 1_800_000_000_000;

/// The first of `nodes`, in a cluster where every node is alive and owns every key.
pub(crate) fn node_of(nodes: &[NodeId], clock_ms: &Arc<AtomicU64>) -> Arc<Shared> {
    let layout = Layout { copies: nodes.len() as u8, ..Layout::default() };
    let all: Vec<Node> = nodes.iter().copied().map(Node::new).collect();
    let ring = Ring::new(&layout, &all).unwrap();
    let config = StoreConfig {
        memory: 64 << 20,
        item_bytes_max: 1 << 20,
        seed: layout.seed,
        slot_bits: layout.slot_bits,
        node: 1,
        evicts: true,
    };
    let store = Store::new(&config, Timestamp::from_unix_ms(START_MS));
    let view = SharedView::new(ClusterView::settled(&ring));
    let clock_ms = Arc::clone(clock_ms);
    let ticks = Box::new(move || Timestamp::from_unix_ms(clock_ms.load(Ordering::Relaxed)));
    let shared = Shared::new(store, view, Settings::default(), ticks);
    Arc::new(shared.in_cluster(nodes[0], WriteAck::All))
}

/// The info of a node that serves.
pub(crate) fn info(node: NodeId) -> NodeInfo {
    let address = "127.0.0.1:1".parse().unwrap();
    NodeInfo {
        node,
        name: "node".into(),
        generation: 1,
        sequence: 1,
        client: "127.0.0.1:1".into(),
        peer: address,
        rpc_port: 1,
        admin: None,
        zone: "".into(),
        weight: 1,
        state: NodeState::Serving,
        serves_since: 0,
        is_warm: false,
        flush_floor: Version::ZERO,
        build: "".into(),
        fitness: Fitness::Fit,
        secrets: HeldSecrets::default(),
        configured: ringcached_cluster::ClusterSettings::with_copies(2),
        newer_fields: Box::default(),
    }
}
