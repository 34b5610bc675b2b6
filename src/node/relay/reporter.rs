//! Keeps the outbox informed of the cluster, and the cluster of the outbox. It talks to no remote.

use crate::flushes::{FlushOrder, report_remote_drop};
use crate::remotes::config::RemoteTarget;
use crate::remotes::{ClusterFacts, OutboxEvent, StaleReason};
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{ClusterView, NodeState};
use ringcached_ring::NodeId;
use ringcached_wire::{Message, OutboxReport};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tracing::warn;

/// The periodic work of the relay thread.
pub struct OutboxReporter {
    shared: Arc<Shared>,
    /// Only looks at the view.
    router: Router,
}

impl OutboxReporter {
    /// Creates the reporter of a node.
    pub fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), router: Router::new(shared, shared.control_worker()) }
    }

    /// Does what is due, and reports to the other nodes.
    pub fn tick(&self) {
        let remotes = &self.shared.remotes;
        let now = self.shared.cluster_time();
        for event in remotes.tick(self.cluster_facts(), now) {
            match event {
                OutboxEvent::DropStale(region, reason) => self.drop_stale(&region, reason),
                OutboxEvent::Lost(target, node) => warn!(
                    "invalidations for {} may have been lost with node {} and its replicas, so the keys \
                     there will be dropped",
                    target.remote().name,
                    self.shared.cluster.overview().name(node)
                ),
            }
        }
        self.tell_others(remotes.report(now));
    }

    fn cluster_facts(&self) -> ClusterFacts {
        let cluster = &self.shared.cluster;
        // Until its controller runs, a node that is going to join has a view of itself alone.
        let has_joined = self.shared.joinable_cluster().is_none()
            || cluster
                .overview()
                .info
                .as_ref()
                .is_some_and(|info| info.state != NodeState::Joining);
        let replica = self.router.replica();
        let on_ring = |view: &ClusterView| {
            view.roster().on_read_ring().map(|index| view.node(index)).collect()
        };
        let mut owners: Vec<NodeId> = self.router.view(on_ring);
        owners.retain(|&node| node != cluster.me);
        let mut executing = self.router.view(|view| view.nodes().to_vec());
        executing.retain(|&node| node != cluster.me && replica.executes(node));
        let is_in_touch = has_joined
            && replica.is_up_to_date(self.shared.now())
            && !cluster.leases.in_minority.load(Ordering::Relaxed);
        let is_first = executing.iter().all(|&node| cluster.me < node);
        ClusterFacts { owners, executing, copies: replica.copies_per_key(), is_in_touch, is_first }
    }

    /// Drops the keys that a region may have invalidated, on all nodes. Those that miss the call learn of
    /// it when they catch up.
    fn drop_stale(&self, region: &RemoteTarget, reason: StaleReason) {
        let name = &region.remote().name;
        let reason = match reason {
            StaleReason::Lag(lag) => format!(
                "the invalidations of {name} are {} s behind (if that region is gone for good, remove \
                 it from the config file)",
                lag.as_secs()
            ),
            StaleReason::Restart => {
                format!("all nodes of {name} have restarted, and may have lost invalidations")
            }
        };
        let line = report_remote_drop(&self.shared, region.prefixes(), &reason);
        warn!("{line}");
        FlushOrder::for_remote(&self.shared, region.prefixes(), self.shared.now())
            .announce(&self.shared);
    }

    fn tell_others(&self, report: OutboxReport) {
        let cluster = &self.shared.cluster;
        let message = Message::OutboxReport(report);
        for peer in cluster.peers.all() {
            cluster.tell(peer.node, &message);
        }
    }
}
