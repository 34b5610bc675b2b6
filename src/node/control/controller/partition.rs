//! Network partitions: whether this node sees a majority of the ring, and how it rejoins when the
//! other side has continued without it.

use super::effects::ControlEffect;
use super::lifecycle::{Lifecycle, LifecycleInput};
use super::state::Controller;
use ringcached_cluster::{Liveness, Member, PartitionClaim};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{NodeId, RingError};
use ringcached_transport::peers::CALL_MS;
use std::sync::atomic::Ordering;

impl Controller {
    /// Whether this node and the owners that it sees are a majority.
    pub(super) fn has_majority(&self, is_seen: impl Fn(&Member) -> bool) -> bool {
        let is_seen = |node| {
            let member = self.members.find(node).filter(|member| member.is_compatible());
            node == self.info.node || member.is_some_and(&is_seen)
        };
        self.ring.rings().is_none_or(|rings| rings.is_majority(is_seen))
    }

    /// Tells the other threads and gossip which side of a partition this node is on.
    pub(super) fn update_partition_claim(&mut self) {
        let Some(cluster) = self.ring.rings().map(|rings| rings.cluster) else { return };
        // A suspected node may already be on the other side.
        let has_majority = self.has_majority(|member| member.liveness == Liveness::Alive);
        self.cluster.leases.in_minority.store(!has_majority, Ordering::Relaxed);
        let has_majority = has_majority && self.lifecycle.executes();
        let claim = PartitionClaim { cluster, has_majority };
        if self.claim != claim {
            self.claim = claim;
            self.effects.push(ControlEffect::Claim(claim));
        }
    }

    /// Raises the in-sync watermark: all owners have every write with an older version. Requests
    /// need not carry older items: see
    /// [`Router::ask_primary`](crate::router::Router::ask_primary).
    pub(super) fn record_in_sync(&self, others: &[NodeId], now: Timestamp) {
        let mut members = self.members.iter();
        let are_in_sync = !others.is_empty()
            && self.lifecycle == Lifecycle::Serving
            && members.all(|(_, member)| member.liveness == Liveness::Alive)
            && self.sync.is_idle();
        if are_in_sync {
            // A partition that has just begun, and the copies lost in it, are detected later.
            let detection_ms = 2 * self.config.detection_time.as_millis() as u64 + CALL_MS;
            let until_ms =
                self.shared.store.version_time(now).unix_ms().saturating_sub(detection_ms);
            self.cluster.in_sync_until_ms.fetch_max(until_ms, Ordering::Relaxed);
        }
    }

    /// Joins again, because others have continued without this node. It serves again once the nodes
    /// that it considered down answer, or are found to be down once more.
    pub(super) fn rejoin_after_partition(&mut self, generation: u64) -> Result<(), RingError> {
        self.note_own_absence();
        self.info.generation = generation;
        self.never_served.clear();
        self.members.make_down_refutable();
        // The nodes that continued must receive the writes that this node accepted.
        self.begun_syncs.clear();
        self.ring.may_be_outdated = true;
        self.transition(LifecycleInput::Rejoin)
    }
}
