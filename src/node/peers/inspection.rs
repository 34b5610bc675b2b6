//! Asks other nodes for their reports for operators.

use super::ClusterPeers;
use super::completion::CallOutcome;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::{Inspect, Message};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::timeout;

/// How long an operator waits for nodes that do not answer.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);

impl ClusterPeers {
    /// Asks nodes for their reports, or for those of a key. Returns the reports in JSON, in the
    /// order of the nodes; none for a node that does not answer in time.
    pub(crate) async fn inspect(
        &self,
        nodes: &[NodeId],
        key: Option<&[u8]>,
        now: Timestamp,
    ) -> Vec<Option<Arc<[u8]>>> {
        let completion = self.call_all(nodes, now, |call| Message::Inspect(Inspect { call, key }));
        let all_answered = poll_fn(|context| {
            if completion.is_over(context.waker()) { Poll::Ready(()) } else { Poll::Pending }
        });
        // Nodes that have not answered by then have no report.
        let _ = timeout(INSPECT_TIMEOUT, all_answered).await;
        let report = |call| match completion.take(call) {
            Some(CallOutcome::Inspected(report)) => Some(report),
            _ => None,
        };
        (0..nodes.len() as u16).map(report).collect()
    }
}
