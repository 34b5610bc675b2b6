//! The slots that some nodes own on either ring. They stay the same through the phases of a ring change,
//! and finding them again would prolong the hand-over.

use ringcached_cluster::{ClusterSettings, ClusterView, RingState};
use ringcached_ring::{Node, NodeId};
use ringcached_sync::SlotSet;

/// Remembers the answer to the last question.
#[derive(Debug, Default)]
pub(crate) struct OwnedSlots {
    owners: Vec<NodeId>,
    rings: Vec<(Box<[Node]>, ClusterSettings)>,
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
        let both = |rings: &RingState| {
            vec![(rings.old.clone(), rings.old_settings), (rings.new.clone(), rings.new_settings)]
        };
        let rings = rings.map(both).unwrap_or_default();
        if owners != self.owners || rings != self.rings {
            let slots =
                view.slots_of_any(|node| owners.binary_search(&node).is_ok()).into_iter().collect();
            *self = Self { owners, rings, slots };
        }
        self.slots.clone()
    }
}
