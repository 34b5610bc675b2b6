//! Stale notices: tell the other owners of a slot which node has a stale copy, because this node
//! may fail before it has transferred the slot. Unlike hinted handoff, a notice carries no data.
//!
//! An owner that gets a notice transfers the items that it has at that moment. So it must not get
//! the notice before it has the missed write itself. This node therefore waits until all copies
//! that were in flight have ended, and only then sends the notice.

use crate::peers::barrier::Barrier;
use crate::peers::slots::SlotSet;
use crate::router::Router;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::{Message, StaleCopy};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum messages about stale copies that a node sends to other owners in one step.
const STALE_NOTICES_MAX: usize = 4096;

/// Sends stale notices to the other owners. Belongs to the control thread.
pub(crate) struct StaleNotices {
    router: Rc<Router>,
    round: Option<NoticeRound>,
    /// Low watermark: notices were sent for all missed writes with an older version.
    notified_until: Timestamp,
    /// Low watermark: no copy lacked a write with an older version.
    none_missing_until: Timestamp,
}

/// One round of stale notices.
#[derive(Debug)]
struct NoticeRound {
    /// The low watermark after this round.
    notifies_until: Timestamp,
    slots: BTreeMap<NodeId, SlotSet>,
    /// The copies that were in flight when the round began.
    barrier: Barrier,
}

impl StaleNotices {
    pub(crate) fn new(router: Rc<Router>, now: Timestamp) -> Self {
        Self { router, round: None, notified_until: now, none_missing_until: now }
    }

    /// Sends all notices again, because a node may not have received them.
    pub(crate) fn repeat(&mut self) {
        if self.router.cluster().stale.repeat_notices() {
            self.notified_until = self.notified_until.min(self.none_missing_until);
            // Writes that were missed before the current round get their notices in the next one.
            if let Some(round) = &mut self.round {
                round.notifies_until = self.notified_until;
            }
        }
    }

    /// The low watermark of missed writes: notices were sent for all that have an older version.
    pub(crate) fn notified_until(&self) -> Timestamp {
        self.notified_until
    }

    /// Continues the current round or begins a new one. `live` are the other nodes that are alive.
    /// No copy with a version before `replicated_until` may still be in flight.
    pub(crate) fn step(&mut self, live: &[NodeId], replicated_until: Timestamp) {
        if self.router.cluster().stale.has_no_missing_writes() {
            self.none_missing_until = replicated_until;
        }
        let slots =
            || Some(self.router.cluster().stale.take_notices()).filter(|slots| !slots.is_empty());
        let begin = |slots| {
            let barrier = Barrier::begin(self.router.cluster(), None);
            NoticeRound { notifies_until: replicated_until, slots, barrier }
        };
        let Some(mut round) = self.round.take().or_else(|| slots().map(begin)) else {
            self.notified_until = replicated_until;
            return;
        };
        if round.barrier.is_over(self.router.cluster()) {
            self.send_notices(&mut round, live);
        }
        if round.slots.is_empty() {
            self.notified_until = round.notifies_until;
        } else {
            self.round = Some(round);
        }
    }

    /// Sends some of the notices of a round.
    fn send_notices(&self, round: &mut NoticeRound, live: &[NodeId]) {
        let mut remaining = STALE_NOTICES_MAX;
        for (&stale_node, slots) in &mut round.slots {
            let due = slots.take_some(remaining);
            remaining -= due.len();
            // A node that is down gets everything from all owners when it returns.
            for slot in due.into_iter().filter(|_| live.contains(&stale_node)) {
                let notice = Message::StaleCopy(StaleCopy { slot, node: stale_node.0 });
                // A node that links later gets all notices again.
                let others = self.router.other_owners(slot).into_iter();
                let mut others =
                    others.filter(|&to| to != stale_node && self.router.cluster().is_linked(to));
                if !others.all(|to| self.router.cluster().tell(to, &notice)) {
                    // The notice follows in a later round.
                    self.router.cluster().stale.notify_later(stale_node, slot);
                    round.notifies_until = self.notified_until;
                }
            }
        }
        round.slots.retain(|_, slots| !slots.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::ClusterPeers;
    use crate::peers::calls::Call;
    use crate::peers::completion::CallOutcome;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_transport::peers::Link;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    const ME: NodeId = NodeId(1);
    const OWNER: NodeId = NodeId(2);
    const BEHIND: NodeId = NodeId(3);

    /// This node, and its link to another owner. A third owner is stale.
    struct Scene {
        notices: StaleNotices,
        link: Arc<Link>,
    }

    impl Scene {
        fn new() -> Self {
            let shared = node_of(&[ME, OWNER, BEHIND], &Arc::new(AtomicU64::new(START_MS)));
            let router = Rc::new(Router::new(&shared, 0));
            let notices = StaleNotices::new(router, at(0));
            let mut scene = Self { notices, link: Arc::new(link()) };
            scene.linked();
            scene
        }

        /// A write was missed, and its notice was sent.
        fn with_notice_sent() -> Self {
            let mut scene = Self::new();
            scene.step(1);
            scene.miss_write();
            assert_eq!(scene.step(2), (at(2), true));
            scene
        }

        fn linked(&mut self) {
            self.link = Arc::new(link());
            self.notices.router.cluster().linked(&self.link);
            self.notices.repeat();
        }

        fn miss_write(&self) {
            self.notices.router.cluster().stale.mark_missed(BEHIND, [7]);
        }

        /// Continues, and returns the watermark, and whether a message was sent.
        fn step(&mut self, ms: u64) -> (Timestamp, bool) {
            self.notices.step(&[OWNER, BEHIND], at(ms));
            (self.notices.notified_until(), !self.link.take_outgoing().is_empty())
        }
    }

    fn link() -> Link {
        Link::detached(OWNER, 1, 1 << 20, || {})
    }

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(START_MS + ms)
    }

    #[test]
    fn a_notice_waits_for_the_copies_in_flight() {
        let mut scene = Scene::new();
        assert_eq!(scene.step(1), (at(1), false));
        let cluster = Arc::clone(&scene.notices.router.shared().cluster);
        let earlier = call(&cluster);
        scene.miss_write();
        assert_eq!(scene.step(2), (at(1), false));
        // Copies that are sent later delay only later notices.
        let later = call(&cluster);
        scene.miss_write();
        assert_eq!(scene.step(3), (at(1), false));
        cluster.answered(&scene.link, earlier, CallOutcome::Accepted, at(4));
        assert_eq!(scene.step(4), (at(2), true));
        assert_eq!(scene.step(5), (at(2), false));
        cluster.answered(&scene.link, later, CallOutcome::Accepted, at(6));
        assert_eq!(scene.step(6), (at(5), true));
        assert_eq!(scene.step(7), (at(7), false));
    }

    /// Begins a call that carries a copy.
    fn call(cluster: &ClusterPeers) -> u32 {
        let deadline = Timestamp::from_unix_ms(u64::MAX);
        let call = Call {
            waiter: None,
            slots: vec![7],
            is_transfer: false,
            has_requests: false,
            deadline,
        };
        let mut call_number = 0;
        cluster.peer(OWNER).unwrap().call(0, call, true, |call, _| call_number = call).unwrap();
        call_number
    }

    #[test]
    fn a_new_link_during_a_round_repeats_the_notices() {
        let mut scene = Scene::with_notice_sent();
        call(scene.notices.router.cluster());
        scene.miss_write();
        assert_eq!(scene.step(3), (at(2), false));
        // A new link ends the calls in flight.
        scene.linked();
        assert_eq!(scene.notices.notified_until(), at(1));
        assert_eq!(scene.step(4), (at(1), true), "earlier writes have no notice yet");
        assert_eq!(scene.step(5), (at(5), true));
    }

    #[test]
    fn a_new_link_repeats_the_notices() {
        let mut scene = Scene::with_notice_sent();
        assert_eq!(scene.step(3), (at(3), false));
        scene.linked();
        assert_eq!(scene.notices.notified_until(), at(1), "a write was missed after that");
        assert_eq!(scene.step(4), (at(4), true));
        // Without missed writes there are no notices to repeat.
        scene.notices.router.cluster().stale.clear_missed_writes(BEHIND);
        scene.step(5);
        scene.linked();
        assert_eq!(scene.notices.notified_until(), at(5));
    }
}
