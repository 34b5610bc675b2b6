//! Spreads the news of dead nodes: to a node that starts, and when an operator dismisses one.

use crate::shared::Shared;
use ringcached_gossip::ClusterTime;
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often a node that misses a dead one asks another node about it.
const ASK_PERIOD: Duration = Duration::from_secs(2);

/// A node that starts asks this many peers, because one of them may have just started too.
pub(super) const PEERS_ASKED_AT_START: usize = 3;

/// Asks a peer which nodes are dead, or a rolling restart would clear the list.
pub(super) async fn ask(shared: Arc<Shared>, peer: NodeId) {
    shared.cluster.collect_reports(&[peer], shared.now(), shared.unix_ms()).await;
}

/// Asks the other nodes in turn, for as long as this one misses a dead node. Spawn it on the control
/// thread, so that it sees the same members as the controller.
pub(super) async fn keep_asking(shared: Arc<Shared>) {
    let cluster = &shared.cluster;
    // Each node starts at another place, so news spreads as it does in gossip.
    let mut turn = cluster.me.0;
    loop {
        sleep(ASK_PERIOD).await;
        let overview = cluster.overview();
        cluster.departures.locked().prune(|node| overview.is_up(node), shared.unix_ms());
        if cluster.departures.locked().dead().next().is_none() {
            continue;
        }
        let members = overview.members.iter().map(|(node, _)| node);
        let linked: Vec<NodeId> = members.filter(|&node| cluster.peers.is_linked(node)).collect();
        turn = turn.wrapping_add(1);
        if let Some(at) = turn.checked_rem(linked.len() as u64) {
            ask(Arc::clone(&shared), linked[at as usize]).await;
        }
    }
}
