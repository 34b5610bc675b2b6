//! Finds the owners of all slots.
//!
//! Each slot first goes to its successors on the circle, as in any consistent hash ring. Then the
//! loads are levelled: nodes above their ceiling lose slots, and nodes below their floor gain some.
//! The primaries are placed and levelled first, so they don't depend on zones or on the number of
//! copies. The replicas follow, and level the total.

use super::cells::SlotDraft;
use super::levelling::{Levelling, Limit};
use super::points::{Points, Takers};
use super::share::{Band, Shares, Zones};
use super::{Layout, Node};
use std::ops::Range;

/// Finds `copies` distinct owners for every slot.
pub(super) fn place(layout: &Layout, nodes: &[Node], copies: u8) -> Vec<SlotDraft> {
    let points = Points::new(layout, nodes);
    let zones = Zones::new(nodes);
    let shares = Shares::new(&zones, nodes, copies);
    let slots = vec![SlotDraft::EMPTY; layout.slots() as usize];
    let mut draft = Draft { zones, slots, loads: vec![0; nodes.len()] };
    for (ranks, shares) in [(0..1, shares.primary), (1..copies, shares.copies)] {
        for rank in ranks.clone() {
            points.sweep(&mut Filling::new(&mut draft, rank));
        }
        if let Some(band) = Band::new(layout, nodes, &shares) {
            Levelling::new(&mut draft, ranks.clone(), Limit::AtMost(&band.ceilings)).run(&points);
            Levelling::new(&mut draft, ranks, Limit::AtLeast(&band.floors)).run(&points);
        }
    }
    draft.slots
}

/// The owners found so far.
pub(super) struct Draft {
    zones: Zones,
    slots: Vec<SlotDraft>,
    /// The number of slots that each node owns.
    loads: Vec<u32>,
}

impl Draft {
    pub(super) fn zones(&self) -> &Zones {
        &self.zones
    }

    pub(super) fn nodes(&self) -> Range<u16> {
        0..self.loads.len() as u16
    }

    pub(super) fn slots(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn owners(&self, slot: usize) -> SlotDraft {
        self.slots[slot]
    }

    pub(super) fn load(&self, node: u16) -> u32 {
        self.loads[node as usize]
    }

    pub(super) fn replace(&mut self, slot: usize, rank: u8, node: u16) {
        self.loads[self.slots[slot].at(rank) as usize] -= 1;
        self.add(slot, rank, node);
    }

    fn add(&mut self, slot: usize, rank: u8, node: u16) {
        self.slots[slot].set(rank, node);
        self.loads[node as usize] += 1;
    }
}

/// Gives every slot one more owner: its first successor that is not an owner yet, and whose zone
/// may have another copy.
struct Filling<'a> {
    draft: &'a mut Draft,
    rank: u8,
    zone_copies_max: u8,
    is_vacant: Vec<bool>,
    vacancies: i32,
    /// The vacant slots that have enough copies in each zone. Without these counts, a large zone
    /// would keep looking for slots until a small one has found all of its own.
    closed_to_zone: Vec<i32>,
    /// The other vacant slots that each node cannot take, because it owns them already.
    closed_to_node: Vec<i32>,
}

impl<'a> Filling<'a> {
    fn new(draft: &'a mut Draft, rank: u8) -> Self {
        let slots = draft.slots.len();
        let mut filling = Self {
            rank,
            zone_copies_max: draft.zones.copies_allowed(rank),
            is_vacant: vec![true; slots],
            vacancies: 0,
            closed_to_zone: vec![0; draft.zones.count()],
            closed_to_node: vec![0; draft.loads.len()],
            draft,
        };
        for slot in 0..slots {
            filling.count_vacancy(slot, 1);
        }
        filling
    }

    /// Adds a slot to the counts of vacancies, or subtracts it.
    fn count_vacancy(&mut self, slot: usize, change: i32) {
        let zones = &self.draft.zones;
        let owners = self.draft.slots[slot];
        self.vacancies += change;
        for owner in owners.iter() {
            let zone = zones.of(owner);
            if zones.copies_beside(owner, owners) < self.zone_copies_max {
                self.closed_to_node[owner as usize] += change;
            } else if owners.iter().find(|&first| zones.of(first) == zone) == Some(owner) {
                self.closed_to_zone[zone] += change;
            }
        }
    }
}

impl Takers for Filling<'_> {
    fn wants_more(&self, node: u16) -> bool {
        let zone = self.draft.zones.of(node);
        self.vacancies > self.closed_to_zone[zone] + self.closed_to_node[node as usize]
    }

    #[inline]
    fn offer(&mut self, node: u16, slot: usize) {
        if !self.is_vacant[slot] {
            return;
        }
        let owners = self.draft.slots[slot];
        if !owners.contains(node)
            && self.draft.zones.copies_beside(node, owners) < self.zone_copies_max
        {
            self.is_vacant[slot] = false;
            self.count_vacancy(slot, -1);
            self.draft.add(slot, self.rank, node);
        }
    }
}
