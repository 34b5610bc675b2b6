//! Takes a flush to the other nodes. Those that are down learn of it when they return.

use super::dispatcher::Dispatcher;
use super::retry::wait_until;
use ringcached_calls::CallOutcome;
use ringcached_protocol::item::Version;
use ringcached_replication::{FlushOrder, Flushes};
use ringcached_ring::NodeId;

/// See [`Flushes`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushRound {
    Proposal,
    Final,
}

/// Returns once all live nodes have applied a flush, and no other node has a read lease.
pub(super) async fn flush_others(
    dispatcher: &Dispatcher,
    flushes: &Flushes,
    mut order: FlushOrder,
) {
    let worker = dispatcher.worker();
    run_round(dispatcher, flushes, &mut order, FlushRound::Proposal).await;
    run_round(dispatcher, flushes, &mut order, FlushRound::Final).await;
    while worker.router().has_absent_reader() {
        dispatcher.clock().pause().await;
    }
}

/// Calls each other node until it agrees or is down.
async fn run_round(
    dispatcher: &Dispatcher,
    flushes: &Flushes,
    order: &mut FlushOrder,
    round: FlushRound,
) {
    let worker = dispatcher.worker();
    let mut nodes: Vec<NodeId> = worker.router().view(|view| view.nodes().to_vec());
    nodes.retain(|&node| node != dispatcher.me());
    loop {
        nodes.retain(|&node| worker.router().is_live(node));
        let proposal = (round == FlushRound::Proposal).then(|| flushes.proposal(order));
        let calls = flushes.send(order, proposal, &nodes);
        wait_until(|waker| calls.is_over(waker)).await;
        for (call, node) in (0..).zip(std::mem::take(&mut nodes)) {
            match calls.take(call) {
                Some(CallOutcome::Accepted) => {}
                Some(CallOutcome::Answered(floor)) => {
                    flushes
                        .raise(order, Version((*floor).try_into().map_or(0, u64::from_le_bytes)));
                }
                _ => nodes.push(node),
            }
        }
        if !nodes.iter().any(|&node| worker.router().is_live(node)) {
            return;
        }
        dispatcher.clock().pause().await;
    }
}
