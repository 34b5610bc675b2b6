//! Which nodes may take each other's place as the owners of a slot.

use super::placement::Draft;
use std::collections::VecDeque;
use std::ops::Range;

/// One node takes the place of another as an owner of a slot.
#[derive(Clone, Copy)]
pub(super) struct Replacement {
    pub(super) slot: usize,
    pub(super) rank: u8,
    pub(super) giver: u16,
    pub(super) taker: u16,
}

impl Replacement {
    /// Whether the slot's owners stay distinct, and as well spread over the zones.
    pub(super) fn is_allowed(self, draft: &Draft) -> bool {
        !draft.owners(self.slot).contains(self.taker) && self.suits_zones(draft)
    }

    fn suits_zones(self, draft: &Draft) -> bool {
        let zones = draft.zones();
        let owners = draft.owners(self.slot);
        zones.of(self.giver) == zones.of(self.taker)
            || zones.copies_beside(self.taker, owners) < zones.copies_beside(self.giver, owners)
    }
}

/// One pass over all slots that misses no allowed replacement. It rules out a whole zone at a time,
/// so the work for a slot does not grow with the number of nodes.
pub(super) struct Search {
    slot: usize,
    ranks: Range<u8>,
    /// The nodes that may still take slots, in one queue for each zone that has any.
    takers: VecDeque<VecDeque<u16>>,
}

impl Search {
    /// Only owners of these ranks are replaced.
    pub(super) fn new(draft: &Draft, ranks: Range<u8>) -> Self {
        let mut takers = vec![VecDeque::new(); draft.zones().count()];
        for node in draft.nodes() {
            takers[draft.zones().of(node)].push_back(node);
        }
        Self { slot: 0, ranks, takers: takers.into() }
    }

    /// The next replacement of a node that `gives` by one that `takes`. Both groups may shrink from
    /// call to call, but not grow. A slot comes up again until it allows no replacement.
    pub(super) fn next(
        &mut self,
        draft: &Draft,
        gives: impl Fn(u16) -> bool,
        takes: impl Fn(u16) -> bool,
    ) -> Option<Replacement> {
        while self.slot < draft.slots() {
            let owners = draft.owners(self.slot);
            let mut ranks = self.ranks.clone().filter(|&rank| gives(owners.at(rank)));
            if let Some(found) = ranks.find_map(|rank| self.find_taker(draft, rank, &takes)) {
                return Some(found);
            }
            self.slot += 1;
        }
        None
    }

    /// Zones and their nodes take turns, so that no single node gets all the slots. Placement depends on the order.
    fn find_taker(
        &mut self,
        draft: &Draft,
        rank: u8,
        may_take: impl Fn(u16) -> bool,
    ) -> Option<Replacement> {
        let slot = self.slot;
        let by = |taker| Replacement { slot, rank, giver: draft.owners(slot).at(rank), taker };
        (0..self.takers.len()).find_map(|_| {
            let mut zone = self.takers.pop_front()?;
            let turns = if by(zone[0]).suits_zones(draft) { zone.len() } else { 0 };
            let found = (0..turns).find_map(|_| {
                let taker = zone.pop_front().filter(|&node| may_take(node))?;
                zone.push_back(taker);
                by(taker).is_allowed(draft).then(|| by(taker))
            });
            if !zone.is_empty() {
                self.takers.push_back(zone);
            }
            found
        })
    }
}
