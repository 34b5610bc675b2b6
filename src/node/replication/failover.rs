//! Takes over the slots of a primary that has failed.
//!
//! Every live owner has every acknowledged write, so the next primary needs no data. It only has to
//! wait until the leases of the failed node have ended, because that node may still be alive.

use crate::router::Router;
use ringcached_ring::NodeId;
use std::collections::BTreeSet;
use std::mem;
use std::rc::Rc;
use std::time::Duration;

/// Holds back the slots that this node takes over. Belongs to the control thread.
pub(crate) struct Failover {
    router: Rc<Router>,
    held_back_since: Option<Duration>,
    /// The last writes of a failed primary may have reached only some of the remaining copies.
    may_copies_differ: bool,
}

impl Failover {
    pub(crate) fn new(router: Rc<Router>) -> Self {
        Self { router, held_back_since: None, may_copies_differ: false }
    }

    /// Holds back the slots of nodes that have failed, restarted or stepped down. Call it before the
    /// view changes.
    pub(crate) fn peers_stopped_executing(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let failed: BTreeSet<NodeId> =
            nodes.into_iter().filter(|&node| self.router.replica().executes(node)).collect();
        if !failed.is_empty() {
            self.may_copies_differ |= self.router.replica().has_several_replicas();
            self.hold_back(&self.router.replica().slots_taken_over(&failed));
        }
    }

    /// Holds back slots that this node takes over from nodes which may still execute.
    pub(crate) fn hold_back(&mut self, slots: &[u32]) {
        if !slots.is_empty() {
            self.router.cluster().held_back.add(slots.iter().copied());
            self.held_back_since.get_or_insert(self.router.shared().elapsed());
        }
    }

    /// Serves the slots that were held back.
    pub(crate) fn release_slots(&mut self) {
        let Some(since) = self.held_back_since.take() else { return };
        // Another owner may have a last, unacknowledged write of the failed primary. It must not win
        // over the writes that this node is about to acknowledge.
        self.router.shared().store.advance_versions();
        self.router.cluster().held_back.clear();
        let waited = self.router.shared().elapsed().saturating_sub(since);
        self.router.cluster().failovers.count(waited);
    }

    /// Whether the copies should be compared, because a primary has failed since the last call.
    pub(crate) fn take_need_for_check(&mut self) -> bool {
        mem::take(&mut self.may_copies_differ)
    }

    /// Whether no slot is held back.
    pub(crate) fn is_idle(&self) -> bool {
        self.held_back_since.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    #[test]
    fn a_failover_lasts_until_its_slots_are_served() {
        let clock_ms = Arc::new(AtomicU64::new(START_MS));
        let mut shared = node_of(&[ME, OTHER], &clock_ms);
        let ticks = Arc::clone(&clock_ms);
        let elapsed = move || Duration::from_millis(ticks.load(Ordering::Relaxed) - START_MS);
        Arc::get_mut(&mut shared).unwrap().elapsed = Box::new(elapsed);
        let cluster = Arc::clone(&shared.cluster);
        let mut failover = Failover::new(Rc::new(Router::new(&shared, 0)));
        failover.release_slots();
        assert_eq!(cluster.failovers.counts().0, 0, "no node has failed");
        failover.peers_stopped_executing([OTHER]);
        let slots = cluster.held_back.snapshot().len();
        assert!(slots > 0 && slots < shared.store.slots(), "{slots} slots had the other primary");
        clock_ms.fetch_add(120, Ordering::Relaxed);
        let last_version = shared.store.last_version();
        failover.release_slots();
        assert!(failover.is_idle());
        assert!(!failover.take_need_for_check(), "the only other copy is gone");
        assert_eq!(cluster.held_back.snapshot().len(), 0);
        assert_eq!(cluster.failovers.counts(), (1, Duration::from_millis(120)));
        assert!(shared.store.last_version().unix_ms() > last_version.unix_ms());
    }
}
