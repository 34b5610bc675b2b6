//! The slots that some nodes own on either ring. They stay the same through the phases of a ring change,
//! and finding them again would prolong the hand-over.

use ringcached_cluster::{ClusterView, RingState};
use ringcached_ring::{NodeId, Ring};
use ringcached_sync::SlotSet;

/// Remembers the answer to the last question.
#[derive(Debug, Default)]
pub(crate) struct OwnedSlots {
    owners: Vec<NodeId>,
    /// The fingerprints of both rings.
    rings: Option<[u64; 2]>,
    slots: SlotSet,
}

impl OwnedSlots {
    /// `owners` are in order, and the view is that of these rings.
    pub(crate) fn of(
        &mut self,
        owners: Vec<NodeId>,
        view: &ClusterView,
        rings: Option<&RingState>,
    ) -> SlotSet {
        let rings = rings.map(|rings| [&rings.old, &rings.new].map(Ring::fingerprint));
        if owners != self.owners || rings != self.rings {
            let slots =
                view.slots_of_any(|node| owners.binary_search(&node).is_ok()).into_iter().collect();
            *self = Self { owners, rings, slots };
        }
        self.slots.clone()
    }
}
