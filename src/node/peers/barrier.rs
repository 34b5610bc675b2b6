//! Waits until all work that began under an older view has ended: batches on the worker threads,
//! and the copies that they sent. Only then may other nodes rely on the newer view.
//!
//! Each worker has a link of its own, so an announcement may overtake copies that a worker sent
//! before it.

use super::ClusterPeers;
use super::peer::Peer;
use ringcached_ring::NodeId;
use std::sync::Arc;

/// Work that began under an older view and has not ended yet.
#[derive(Debug)]
pub(crate) struct Barrier {
    batches: Vec<(usize, u64)>,
    /// Calls in flight, collected when the batches have ended.
    calls: Option<Vec<PeerCalls>>,
    /// Whether calls that forward requests count too, and not only those with copies of writes.
    includes_requests: bool,
    /// Only calls to this node count; `None` for all nodes.
    to: Option<NodeId>,
}

/// Calls in flight to one node, by lane and call number.
#[derive(Debug)]
struct PeerCalls {
    peer: Arc<Peer>,
    calls: Vec<(usize, u32)>,
}

impl Barrier {
    /// Waits for the batches in progress and the copies that they sent, to one node or to all. Call
    /// it after the new view is published.
    pub(crate) fn begin(cluster: &ClusterPeers, to: Option<NodeId>) -> Self {
        Self {
            batches: cluster.active_batches.in_flight(),
            calls: None,
            includes_requests: false,
            to,
        }
    }

    /// Waits for the batches in progress, and for the copies and forwarded requests that they sent
    /// to this node. Call it after the new view is published.
    pub(crate) fn including_requests(cluster: &ClusterPeers, to: NodeId) -> Self {
        Self { includes_requests: true, ..Self::begin(cluster, Some(to)) }
    }

    /// Whether all work that the barrier waits for has ended.
    pub(crate) fn is_over(&mut self, cluster: &ClusterPeers) -> bool {
        self.batches.retain(|&(thread, number)| !cluster.active_batches.is_over(thread, number));
        if !self.batches.is_empty() {
            return false;
        }
        let to = self.to;
        let includes_requests = self.includes_requests;
        let calls = self.calls.get_or_insert_with(|| {
            let peers = cluster.peers.all().into_iter();
            let peers = peers.filter(|peer| to.is_none_or(|to| peer.node == to));
            peers.map(|peer| PeerCalls { calls: peer.in_flight(includes_requests), peer }).collect()
        });
        for PeerCalls { peer, calls } in calls.iter_mut() {
            calls.retain(|&(lane, number)| peer.is_in_flight(lane, number));
        }
        calls.retain(|calls| !calls.calls.is_empty());
        calls.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::calls::Call;
    use crate::peers::completion::{CallOutcome, Completion};
    use crate::settings::write_ack::WriteAck;
    use ringcached_links::Link;
    use ringcached_protocol::item::Timestamp;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
    const OTHER: NodeId = NodeId(2);

    fn cluster() -> ClusterPeers {
        let cluster = ClusterPeers::new(NodeId(1), WriteAck::All, 2, 256);
        cluster.linked(&Arc::new(Link::detached(OTHER, 1, 1 << 20, || {})));
        cluster
    }

    /// Begins a call that carries copies for these slots.
    fn call(cluster: &ClusterPeers, keys: Vec<u64>) -> u32 {
        let keys = keys.into_iter().map(ringcached_ring::KeyHash).collect();
        let call = Call { keys, ..Call::awaited_by(&Arc::new(Completion::for_all(1)), 0, NOW) };
        let mut call_number = 0;
        let peer = cluster.peers.get(OTHER).unwrap();
        let send = |number, _: &Link| {
            call_number = number;
            Ok(())
        };
        peer.call(0, call, send).unwrap();
        call_number
    }

    fn answer(cluster: &ClusterPeers, number: u32) {
        let link = Link::detached(OTHER, 1, 1 << 20, || {});
        cluster
            .peers
            .get(OTHER)
            .unwrap()
            .answered(&link, number, CallOutcome::Accepted, NOW)
            .unwrap();
    }

    #[test]
    fn without_work_in_flight_it_is_over_at_once() {
        let cluster = cluster();
        assert!(Barrier::begin(&cluster, None).is_over(&cluster));
    }

    #[test]
    fn it_waits_for_active_batches_but_not_for_later_ones() {
        let cluster = cluster();
        cluster.active_batches.begin(0);
        let mut barrier = Barrier::begin(&cluster, None);
        assert!(!barrier.is_over(&cluster));
        cluster.active_batches.begin(1);
        cluster.active_batches.end(0);
        cluster.active_batches.begin(0);
        assert!(barrier.is_over(&cluster));
    }

    /// Copies that a batch sends before it ends count as well.
    #[test]
    fn it_waits_for_copies_in_flight_but_not_for_later_ones() {
        let cluster = cluster();
        cluster.active_batches.begin(0);
        let mut barrier = Barrier::begin(&cluster, Some(OTHER));
        assert!(!barrier.is_over(&cluster));
        let copies = call(&cluster, vec![7]);
        let request = call(&cluster, Vec::new());
        cluster.active_batches.end(0);
        assert!(!barrier.is_over(&cluster));
        call(&cluster, vec![8]);
        answer(&cluster, request);
        assert!(!barrier.is_over(&cluster));
        answer(&cluster, copies);
        assert!(barrier.is_over(&cluster));
    }

    #[test]
    fn it_does_not_wait_for_copies_to_other_nodes() {
        let cluster = cluster();
        call(&cluster, vec![7]);
        assert!(Barrier::begin(&cluster, Some(NodeId(3))).is_over(&cluster));
        assert!(!Barrier::begin(&cluster, None).is_over(&cluster));
    }
}
