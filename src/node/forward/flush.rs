//! Takes a flush to the other nodes. Those that are down learn of it when they return.

use super::dispatcher::Dispatcher;
use super::retry::wait_until;
use crate::flushes::FlushOrder;
use crate::peers::completion::CallOutcome;
use ringcached_protocol::item::Version;
use ringcached_ring::NodeId;

/// See [`crate::flushes`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushRound {
    Proposal,
    Final,
}

/// Returns once all live nodes have applied a flush, and no other node has a read lease.
pub(super) async fn flush_others(dispatcher: &Dispatcher, mut order: FlushOrder) {
    let router = dispatcher.router();
    run_round(dispatcher, &mut order, FlushRound::Proposal).await;
    run_round(dispatcher, &mut order, FlushRound::Final).await;
    while router.has_absent_reader() {
        dispatcher.clock().pause().await;
    }
}

/// Calls each other node until it agrees or is down.
async fn run_round(dispatcher: &Dispatcher, order: &mut FlushOrder, round: FlushRound) {
    let router = dispatcher.router();
    let shared = router.shared();
    let mut nodes: Vec<NodeId> = router.view(|view| view.nodes().to_vec());
    nodes.retain(|&node| node != dispatcher.me());
    loop {
        nodes.retain(|&node| router.replica().is_live(node));
        let proposal = (round == FlushRound::Proposal).then(|| order.proposal(shared));
        let calls = order.send(shared, proposal, &nodes);
        wait_until(|waker| calls.is_over(waker)).await;
        for (call, node) in (0..).zip(std::mem::take(&mut nodes)) {
            match calls.take(call) {
                Some(CallOutcome::Accepted) => {}
                Some(CallOutcome::Answered(floor)) => {
                    order.raise(shared, Version((*floor).try_into().map_or(0, u64::from_le_bytes)));
                }
                _ => nodes.push(node),
            }
        }
        if !nodes.iter().any(|&node| router.replica().is_live(node)) {
            return;
        }
        dispatcher.clock().pause().await;
    }
}
