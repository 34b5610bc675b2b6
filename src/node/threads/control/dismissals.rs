//! Spreads the news of dead nodes: to a node that starts, and when an operator dismisses one.

use crate::wiring::NodeParts;
use ringcached_calls::{OverviewCell, Peers};
use ringcached_control::{Departures, Inspection};
use ringcached_replication::ClusterClock;
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use ringcached_telemetry::now;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// How often a node that misses a dead one asks another node about it.
const ASK_PERIOD: Duration = Duration::from_secs(2);

/// A node that starts asks this many peers, because one of them may have just started too.
pub(super) const PEERS_ASKED_AT_START: usize = 3;

/// Keeps the list of dead nodes in step with those of the other nodes.
#[derive(Clone)]
pub(super) struct Dismissals {
    me: NodeId,
    inspection: Inspection,
    departures: Arc<Mutex<Departures>>,
    overviews: Arc<OverviewCell>,
    peers: Arc<Peers>,
    cluster_clock: ClusterClock,
}

impl Dismissals {
    pub(super) fn new(node: &NodeParts) -> Self {
        Self {
            me: node.replication.me,
            inspection: node.control.inspection.clone(),
            departures: Arc::clone(&node.control.departures),
            overviews: Arc::clone(&node.replication.overviews),
            peers: Arc::clone(&node.replication.peers),
            cluster_clock: node.replication.cluster_clock.clone(),
        }
    }

    /// Asks a peer which nodes are dead, or a rolling restart would clear the list.
    pub(super) async fn ask(self, peer: NodeId) {
        self.inspection.collect_reports(&[peer], now()).await;
    }

    /// Asks the other nodes in turn, for as long as this one misses a dead node. Spawn it on the control
    /// thread, so that it sees the same members as the controller.
    pub(super) async fn keep_asking(self) {
        // Each node starts at another place, so news spreads as it does in gossip.
        let mut turn = self.me.0;
        loop {
            sleep(ASK_PERIOD).await;
            let overview = self.overviews.last();
            self.departures
                .locked()
                .prune(|node| overview.is_up(node), self.cluster_clock.unix_ms());
            if self.departures.locked().dead().next().is_none() {
                continue;
            }
            let members = overview.members.iter().map(|(node, _)| node);
            let linked: Vec<NodeId> = members.filter(|&node| self.peers.is_linked(node)).collect();
            turn = turn.wrapping_add(1);
            if let Some(at) = turn.checked_rem(linked.len() as u64) {
                self.clone().ask(linked[at as usize]).await;
            }
        }
    }
}
