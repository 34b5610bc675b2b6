//! Moves slots between nodes until every load is within its limit.

use super::placement::Draft;
use super::points::{Points, Takers};
use super::replacement::{Replacement, Search};
use std::ops::Range;

/// A limit on the load of each node.
#[derive(Clone, Copy)]
pub(super) enum Limit<'a> {
    AtMost(&'a [u32]),
    AtLeast(&'a [u32]),
}

/// Enforces one limit. For both kinds, slots move from nodes above it to nodes below it, until one
/// of the two groups is empty.
pub(super) struct Levelling<'a> {
    draft: &'a mut Draft,
    /// The owners that may be replaced.
    ranks: Range<u8>,
    limit: Limit<'a>,
    /// The slots by which all nodes together break the limit.
    total_breach: i64,
    /// Offers since a slot last moved.
    futile_offers: usize,
}

/// The hops of a node from which no chain of replacements leads to a node with leeway.
const NO_CHAIN: u16 = u16::MAX;

impl<'a> Levelling<'a> {
    pub(super) fn new(draft: &'a mut Draft, ranks: Range<u8>, limit: Limit<'a>) -> Self {
        let mut levelling = Self { draft, ranks, limit, total_breach: 0, futile_offers: 0 };
        levelling.total_breach = levelling.sum_of_breaches(levelling.draft.nodes());
        levelling
    }

    /// The sweep lets nodes take their nearest slots. Those are the same in the next ring, so little
    /// moves when the members change.
    ///
    /// That is enough unless a node or a zone belongs to nearly every slot. Then the node with
    /// leeway may only be able to help through a third one, and the rest is a flow problem, which
    /// the loop solves by push-relabel.
    pub(super) fn run(mut self, points: &Points) {
        points.sweep(&mut self);
        while self.total_breach > 0 {
            let hops = self.hops_to_leeway();
            let in_breach = self.draft.nodes().filter(|&node| self.breach(node) > 0);
            let chains = in_breach.map(|node| hops[node as usize]).filter(|&hops| hops != NO_CHAIN);
            let Some(longest) = chains.max() else { return };
            for nearer in (0..longest).rev() {
                self.pass_breaches_on(&hops, nearer);
            }
        }
    }

    /// For each node, the length of the shortest chain of replacements to a node with leeway.
    fn hops_to_leeway(&self) -> Vec<u16> {
        let start = |node| if self.breach(node) < 0 { 0 } else { NO_CHAIN };
        let mut hops: Vec<u16> = self.draft.nodes().map(start).collect();
        let mut reached = 0;
        while hops.contains(&reached) {
            let mut search = Search::new(self.draft, self.ranks.clone());
            while let Some(replacement) = self.find(
                &mut search,
                |helped| hops[helped as usize] == NO_CHAIN,
                |helper| hops[helper as usize] == reached,
            ) {
                hops[self.helped_by(replacement) as usize] = reached + 1;
            }
            reached += 1;
        }
        hops
    }

    /// Passes breaches on by one hop, to the nodes that are `nearer` hops from leeway.
    fn pass_breaches_on(&mut self, hops: &[u16], nearer: u16) {
        let mut search = Search::new(self.draft, self.ranks.clone());
        while let Some(replacement) = self.find(
            &mut search,
            |helped| hops[helped as usize] == nearer + 1 && self.breach(helped) > 0,
            |helper| hops[helper as usize] == nearer && (nearer > 0 || self.breach(helper) < 0),
        ) {
            self.replace(replacement);
        }
    }

    /// The next replacement that reduces the breach of one node at the expense of another.
    fn find(
        &self,
        search: &mut Search,
        needs_help: impl Fn(u16) -> bool,
        can_help: impl Fn(u16) -> bool,
    ) -> Option<Replacement> {
        match self.limit {
            Limit::AtMost(_) => search.next(self.draft, needs_help, can_help),
            Limit::AtLeast(_) => search.next(self.draft, can_help, needs_help),
        }
    }

    fn replace(&mut self, Replacement { slot, rank, giver, taker }: Replacement) {
        self.total_breach -= self.sum_of_breaches([giver, taker]);
        self.draft.replace(slot, rank, taker);
        self.total_breach += self.sum_of_breaches([giver, taker]);
    }

    /// The node whose breach a replacement reduces.
    fn helped_by(&self, replacement: Replacement) -> u16 {
        match self.limit {
            Limit::AtMost(_) => replacement.giver,
            Limit::AtLeast(_) => replacement.taker,
        }
    }

    fn sum_of_breaches(&self, nodes: impl IntoIterator<Item = u16>) -> i64 {
        nodes.into_iter().map(|node| self.breach(node).max(0)).sum()
    }

    /// The slots by which a node breaks the limit. It is negative if the node has leeway.
    fn breach(&self, node: u16) -> i64 {
        match self.limit {
            Limit::AtMost(_) => self.above_limit(node),
            Limit::AtLeast(_) => -self.above_limit(node),
        }
    }

    fn above_limit(&self, node: u16) -> i64 {
        let (Limit::AtMost(limits) | Limit::AtLeast(limits)) = self.limit;
        i64::from(self.draft.load(node)) - i64::from(limits[node as usize])
    }
}

impl Takers for Levelling<'_> {
    fn wants_more(&self, node: u16) -> bool {
        self.total_breach > 0
            && self.above_limit(node) < 0
            && self.futile_offers < FUTILE_OFFERS_PER_SLOT_MAX * self.draft.slots()
    }

    fn offer(&mut self, taker: u16, slot: usize) {
        if !self.wants_more(taker) {
            return;
        }
        self.futile_offers += 1;
        for rank in self.ranks.clone().rev() {
            let giver = self.draft.owners(slot).at(rank);
            let replacement = Replacement { slot, rank, giver, taker };
            if self.above_limit(giver) > 0 && replacement.is_allowed(self.draft) {
                self.replace(replacement);
                self.futile_offers = 0;
                return;
            }
        }
    }
}

/// When the sweep gives up. By then it has most likely offered every slot that could move.
/// Placement depends on this number, so it must never change.
const FUTILE_OFFERS_PER_SLOT_MAX: usize = 4;
