//! Finds one owner for each slot: all primaries in the first call, all second owners in the next,
//! and so on.
//!
//! The algorithm is deferred acceptance (Gale-Shapley). A slot claims the nodes on
//! its clockwise walk, one after the other. A full node keeps the claims that it prefers.

use super::circle::Circle;
use super::share::{Choice, Needed};
use std::collections::BinaryHeap;

/// The nodes that each slot may choose from.
pub(super) struct Choices {
    /// Empty if every slot may choose any node.
    pub(super) of_slot: Vec<Choice>,
    pub(super) needed: Needed,
}

/// A slot's claim on a node. Nodes prefer the smallest one: more rounds walked, then the shorter
/// distance, then the lower slot. The three take 3, 41 and 20 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Claim(u64);

impl Claim {
    const SLOT_BITS: u32 = crate::layout::SLOT_BITS_MAX as u32;

    fn new(rounds: u8, distance: u64, slot: u32) -> Self {
        let rounds_missing = u64::from(ROUNDS_MAX - 1 - rounds);
        Self(rounds_missing << 61 | distance >> 7 << Self::SLOT_BITS | u64::from(slot))
    }

    fn slot(self) -> u32 {
        (self.0 & ((1 << Self::SLOT_BITS) - 1)) as u32
    }
}

/// Rounds that a slot walks before it gets the next node regardless of the node's cap. Without
/// zones one round is enough. Two or three suffice if the zones are so unequal that one of them is
/// in nearly every slot.
const ROUNDS_MAX: u8 = 8;

/// The progress of a slot's walk: the next point to visit, and the rounds completed.
#[derive(Clone, Copy)]
struct Walker {
    place: u32,
    rounds: u8,
}

/// The assignment of all slots for one rank.
pub(super) struct SlotAssignment<'a> {
    circle: &'a Circle,
    /// Copies of a slot that one zone may hold.
    zone_copies_max: u8,
    /// Slots that each node may hold in this rank.
    capacity: Vec<u32>,
    held: Vec<BinaryHeap<Claim>>,
    walkers: Vec<Walker>,
    choices: Choices,
}

/// A node's answer to a claim.
enum ClaimAnswer {
    Taken,
    TakenInsteadOf(u32),
    Refused,
}

impl<'a> SlotAssignment<'a> {
    pub(super) fn new(circle: &'a Circle, rank: u8, capacity: Vec<u32>, choices: Choices) -> Self {
        let slots = 0..circle.cells.len() as u32;
        Self {
            circle,
            zone_copies_max: circle.zones.copies_allowed(rank),
            choices,
            held: vec![BinaryHeap::new(); capacity.len()],
            capacity,
            walkers: slots.map(|slot| Walker { place: circle.start(slot), rounds: 0 }).collect(),
        }
    }

    /// Assigns all slots, and returns the slots of each node. A node exceeds its capacity only if a
    /// slot would otherwise have no owner of this rank.
    pub(super) fn assign_all(mut self) -> Vec<Vec<u32>> {
        let mut unassigned = Vec::new();
        for slot in 0..self.walkers.len() as u32 {
            unassigned.extend(self.assign(slot));
        }
        let slots = |held: BinaryHeap<Claim>| held.into_iter().map(Claim::slot).collect();
        let mut slots_of_nodes: Vec<Vec<u32>> = self.held.drain(..).map(slots).collect();
        for slot in unassigned {
            self.walkers[slot as usize].rounds = 0;
            let (node, _) = self.next(slot).expect("no more copies than nodes");
            slots_of_nodes[node as usize].push(slot);
        }
        slots_of_nodes
    }

    /// Walks a slot until a node accepts it, then continues with the slot that it displaced, if
    /// any. Returns a slot that no node accepted in all its rounds.
    fn assign(&mut self, mut slot: u32) -> Option<u32> {
        let mut refusals = 0;
        loop {
            let Some((node, claim)) = self.next(slot) else { return Some(slot) };
            match self.claim_node(node, claim) {
                ClaimAnswer::Taken => return None,
                ClaimAnswer::TakenInsteadOf(displaced) => (slot, refusals) = (displaced, 0),
                ClaimAnswer::Refused => refusals += 1,
            }
            // The check costs as much as one refusal by every node, so it runs at that interval. It
            // cuts short a round over thousands of points that would all refuse.
            if refusals == self.capacity.len() {
                refusals = 0;
                if self.all_would_refuse(claim) {
                    self.start_next_round(slot);
                }
            }
        }
    }

    /// The next node clockwise that may own the slot.
    fn next(&mut self, slot: u32) -> Option<(u16, Claim)> {
        while self.walkers[slot as usize].rounds < ROUNDS_MAX {
            let Walker { place, rounds } = self.walkers[slot as usize];
            self.step(slot);
            let (node, distance) = self.circle.node_at(place, slot);
            if self.may_own(slot, node) {
                return Some((node, Claim::new(rounds, distance, slot)));
            }
        }
        None
    }

    fn may_own(&self, slot: u32, node: u16) -> bool {
        let Choices { of_slot, needed } = &self.choices;
        let zone = self.circle.zones.of_node[node as usize];
        let chosen =
            of_slot.get(slot as usize).is_none_or(|&choice| needed.allows(choice, node, zone));
        chosen && self.circle.may_own(slot, node, self.zone_copies_max)
    }

    fn step(&mut self, slot: u32) {
        let walker = &mut self.walkers[slot as usize];
        walker.place = self.circle.after(walker.place);
        walker.rounds += u8::from(walker.place == self.circle.start(slot));
    }

    /// Moves a slot back to its start for another round.
    fn start_next_round(&mut self, slot: u32) {
        let Walker { place, rounds } = self.walkers[slot as usize];
        let start = self.circle.start(slot);
        if place != start {
            self.walkers[slot as usize] = Walker { place: start, rounds: rounds + 1 };
        }
    }

    fn claim_node(&mut self, node: u16, claim: Claim) -> ClaimAnswer {
        let held = &mut self.held[node as usize];
        if held.len() < self.capacity[node as usize] as usize {
            held.push(claim);
            return ClaimAnswer::Taken;
        }
        match held.peek_mut() {
            Some(mut weakest) if claim < *weakest => {
                ClaimAnswer::TakenInsteadOf(std::mem::replace(&mut *weakest, claim).slot())
            }
            _ => ClaimAnswer::Refused,
        }
    }

    /// Whether every node would refuse this slot for the rest of its round. A node that refuses a
    /// claim also refuses one from farther away.
    fn all_would_refuse(&self, claim: Claim) -> bool {
        let accepts = |node: usize| {
            self.held[node].len() < self.capacity[node] as usize
                || self.held[node].peek().is_some_and(|&weakest| claim < weakest)
        };
        let nodes = 0..self.capacity.len();
        !nodes.into_iter().any(|node| accepts(node) && self.may_own(claim.slot(), node as u16))
    }
}
