//! The calls by which other nodes announce their state. The caller relies on the answer, so it gets
//! one only when no work by the earlier state is left here.

use crate::effects::EffectQueue;
use crate::knowledge::membership::Membership;
use crate::transmit::ControlReply;
use ringcached_links::Link;
use ringcached_replication::{Barrier, Router, StaleSlots};
use std::sync::Arc;

/// The announces that this node has applied, but not acknowledged yet.
#[derive(Debug, Default)]
pub(crate) struct PendingAnnounces {
    announces: Vec<PendingAnnounce>,
}

#[derive(Debug)]
struct PendingAnnounce {
    link: Arc<Link>,
    call: u32,
    /// The work that must end before the call is acknowledged.
    barrier: Barrier,
}

impl PendingAnnounces {
    pub(crate) fn is_idle(&self) -> bool {
        self.announces.is_empty()
    }

    /// Adds an announce, which replaces the one before it from the same node.
    pub(crate) fn add(&mut self, link: &Arc<Link>, call: u32, barrier: Barrier) {
        self.announces.retain(|other| other.link.node() != link.node());
        self.announces.push(PendingAnnounce { link: Arc::clone(link), call, barrier });
    }

    /// Acknowledges announces once all earlier work of this node has ended.
    pub(crate) fn acknowledge(
        &mut self,
        router: &Router,
        stale: &StaleSlots,
        membership: &Membership,
        out: &mut EffectQueue,
    ) {
        // Calls that could not be sent count as ended, and their slots are marked stale. A node
        // that shuts down is not synced. Any other may become the primary of keys that an absent
        // reader still mirrors.
        let is_over = |PendingAnnounce { link, barrier, .. }: &mut PendingAnnounce| {
            let node = link.node();
            let is_shutting_down = membership.shutdown_generation(node) == Some(link.generation());
            barrier.is_over()
                && (is_shutting_down || stale.is_synced(node) && !router.has_absent_reader())
        };
        for PendingAnnounce { link, call, .. } in self.announces.extract_if(.., is_over) {
            out.reply(&link, ControlReply::Accept(call));
        }
    }
}
