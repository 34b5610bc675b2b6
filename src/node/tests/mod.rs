//! The client protocols, from the bytes of a connection to the replies, without a socket.

mod admin;
mod auth;
mod client;
mod expiry;
mod forecast;
mod incomplete_requests;
mod rate_limits;
mod single_node;
mod split_input;
mod statistics;
mod transcripts;
mod users;

use crate::settings::Settings;
use crate::wiring::{NodeHost, NodeParts};
use ringcached_replication::testing::{clock_at, store_and_view};
use ringcached_ring::NodeId;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The first of `nodes`, in a cluster where every node is alive and owns every key.
pub(crate) fn node_of(nodes: &[NodeId], clock_ms: &Arc<AtomicU64>) -> NodeParts {
    let (store, view) = store_and_view(nodes);
    NodeParts::new(
        nodes[0],
        Settings::default(),
        store,
        view,
        clock_at(clock_ms),
        &NodeHost::in_cluster(),
    )
}
