//! Takes a flush to the other nodes. Those that are down learn of it when they return.

use super::dispatcher::Dispatcher;
use super::retry::wait_until;
use ringcached_protocol::item::Version;
use ringcached_ring::NodeId;

/// A flush that this node has applied.
#[derive(Debug)]
pub(crate) struct FlushOrder {
    /// What the keys begin with; empty for all items.
    pub(crate) prefix: Vec<u8>,
    pub(crate) floor: Version,
}

/// Returns once all live nodes have applied a flush, and no other node has a read lease.
pub(super) async fn flush_others(dispatcher: &Dispatcher, order: &FlushOrder) {
    let router = dispatcher.router();
    let mut nodes: Vec<NodeId> = router.view(|view| view.nodes().to_vec());
    nodes.retain(|&node| node != dispatcher.me());
    loop {
        nodes.retain(|&node| router.replica().is_live(node));
        let calls =
            router.cluster().announce_flush(&order.prefix, order.floor, &nodes, router.now());
        wait_until(|waker| calls.is_over(waker)).await;
        let missed = (0..).zip(nodes).filter(|&(call, _)| !calls.succeeded(call));
        nodes =
            missed.map(|(_, node)| node).filter(|&node| router.replica().is_live(node)).collect();
        if nodes.is_empty() {
            break;
        }
        dispatcher.clock().pause().await;
    }
    while router.has_absent_reader() {
        dispatcher.clock().pause().await;
    }
}
