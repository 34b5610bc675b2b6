//! Network partitions and their end.

use crate::harness::world::{Delivery, World};
use std::collections::BTreeSet;

impl World {
    /// From now on nothing that `from` sends arrives at `to`.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.trace(&format!("all traffic is dropped from node-{from} to node-{to}"));
        self.cuts.insert((from, to));
        self.close_link_later(from, to, true);
        self.close_link_later(to, from, true);
    }

    /// From now on two nodes have no link to each other; only gossip arrives.
    pub(crate) fn cut_links(&mut self, one: usize, other: usize) {
        self.trace(&format!("node-{one} and node-{other} cannot be linked"));
        self.link_cuts.extend([(one, other), (other, one)]);
        self.close_link_later(one, other, true);
        self.close_link_later(other, one, true);
    }

    /// An MTU black hole. Small packets keep the link between two nodes open, but it delivers nothing,
    /// and the handshake of a new one is too large to get through.
    pub(crate) fn block_links(&mut self, one: usize, other: usize) {
        self.trace(&format!("links are blocked between node-{one} and node-{other}"));
        self.link_cuts.extend([(one, other), (other, one)]);
    }

    /// Partitions the network; `is_on_one_side` selects one side.
    pub(crate) fn partition(&mut self, is_on_one_side: impl Fn(usize) -> bool) {
        for (one, other) in self.pairs() {
            if is_on_one_side(one) != is_on_one_side(other) {
                self.cut(one, other);
            }
        }
    }

    /// Ends all cuts. Frames held back on links that still exist arrive in order.
    pub(crate) fn heal(&mut self) {
        self.trace("the network heals");
        let mut cuts = std::mem::take(&mut self.cuts);
        cuts.append(&mut self.link_cuts);
        self.release(|from, to| cuts.contains(&(from, to)));
    }

    /// Cuts these pairs `(from, to)`, and mends all others.
    pub(crate) fn set_cuts(&mut self, cuts: &BTreeSet<(usize, usize)>) {
        let mended = &self.cuts - cuts;
        if !mended.is_empty() {
            self.trace(&format!("traffic flows again between {mended:?}"));
            self.cuts.retain(|pair| cuts.contains(pair));
            self.release(|from, to| mended.contains(&(from, to)));
        }
        for (from, to) in cuts - &self.cuts {
            self.cut(from, to);
        }
    }

    /// From now on links deliver nothing from one node to the other, but do not end. Gossip still
    /// arrives.
    pub(crate) fn stall_link(&mut self, from: usize, to: usize) {
        self.trace(&format!("links stall from node-{from} to node-{to}"));
        self.stalls.insert((from, to));
    }

    /// Ends a stall.
    pub(crate) fn resume_link(&mut self, from: usize, to: usize) {
        self.trace(&format!("links resume from node-{from} to node-{to}"));
        self.stalls.remove(&(from, to));
        self.release(|one, other| (one, other) == (from, to));
    }

    /// Delivers frames that were held back, and frames sent since, in order.
    fn release(&mut self, is_selected: impl Fn(usize, usize) -> bool) {
        let at = self.now_ms() + 1;
        let is_released = |delivery: &Delivery| matches!(delivery, Delivery::Frames { to, from, .. } if is_selected(*from, *to));
        let in_flight = std::mem::take(&mut self.pending).into_iter();
        let (later, in_flight): (Vec<_>, Vec<_>) =
            in_flight.partition(|(_, delivery)| is_released(delivery));
        self.pending = in_flight.into_iter().collect();
        let later = later.into_iter().map(|(_, late)| late);
        let held: Vec<Delivery> =
            self.held.extract_if(.., |delivery| is_released(delivery)).collect();
        held.into_iter().chain(later).for_each(|delivery| self.schedule(at, delivery));
    }

    fn pairs(&self) -> Vec<(usize, usize)> {
        let nodes = 0..self.nodes.len();
        nodes.clone().flat_map(|one| nodes.clone().map(move |other| (one, other))).collect()
    }
}
