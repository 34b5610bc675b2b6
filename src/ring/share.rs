//! The fair share of each node, and the caps that limit how far the placement may exceed it.
//!
//! All calculations use integers. Two machines that round a floating-point number differently would
//! compute different rings.

use super::cells::SlotDraft;
use super::{Bound, Layout, Node, ZoneId};
use crate::owners::COPIES_MAX;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// One copy of every slot, in the fixed-point unit of a share.
pub(super) const WHOLE: u64 = 1 << 40;

/// The part of all slots that each node should hold, in units of [`WHOLE`].
pub(super) struct Shares {
    /// As primary: in proportion to the weight.
    pub(super) primary: Vec<u64>,
    /// As any owner: in proportion to the weight, as far as distinct zones and distinct nodes
    /// allow.
    pub(super) copies: Vec<u64>,
}

impl Shares {
    pub(super) fn new(zones: &Zones, nodes: &[Node], copies: u8) -> Self {
        let weights: Vec<u64> = nodes.iter().map(|node| u64::from(node.weight)).collect();
        let all = vec![(0, WHOLE); nodes.len()];
        let primary = divide(WHOLE, &weights, &all);
        let mut shares = vec![0; nodes.len()];
        let zone_shares = zones.shares(copies);
        let mut members_of = vec![Vec::new(); zone_shares.len()];
        for (index, &zone) in zones.of_node.iter().enumerate() {
            members_of[zone as usize].push(index);
        }
        for (members, zone_share) in members_of.into_iter().zip(zone_shares) {
            let weights: Vec<u64> = members.iter().map(|&index| weights[index]).collect();
            let parts = divide(zone_share, &weights, &all[..members.len()]);
            for (index, part) in members.into_iter().zip(parts) {
                shares[index] = part;
            }
        }
        Self { primary, copies: shares }
    }
}

/// The nodes and zones that should own a copy of every slot, or nearly every slot.
///
/// Suppose every slot took the nearest nodes. With one rank left, two needed nodes could still be
/// missing, while other nodes get too many slots. A slot therefore stops choosing freely when it
/// lacks as many needed nodes as it has ranks left.
pub(super) struct Needed {
    nodes: Vec<bool>,
    /// Copies that each zone needs; zero for zones that are not needed.
    zones: Vec<u8>,
}

/// The nodes that a slot may choose from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    AnyNode,
    NeededZones,
    NeededNodes,
}

impl Needed {
    /// Finds the nodes and zones that reach a copy of every slot with `permille` thousandths above
    /// their share.
    pub(super) fn new(zones: &Zones, shares: &Shares, copies: u8, permille: u32) -> Self {
        let whole = |share: u64, most: u64| {
            u128::from(share) * u128::from(1000 + permille) >= u128::from(most) * 1000
        };
        let limits = zones.limits(copies).into_iter().zip(zones.shares(copies));
        let zones = limits
            .map(|((_, most), share)| if whole(share, most) { (most / WHOLE) as u8 } else { 0 });
        let nodes = shares.copies.iter().map(|&share| whole(share, WHOLE));
        Self { nodes: unless_all(nodes.collect(), false), zones: unless_all(zones.collect(), 0) }
    }

    /// Whether every slot may choose any node.
    pub(super) fn is_empty(&self) -> bool {
        !self.nodes.contains(&true) && self.zones.iter().all(|&copies| copies == 0)
    }

    /// The nodes that a slot with these owners may choose from, if `ranks_left` owners are still
    /// missing.
    pub(super) fn choice(&self, zones: &Zones, owners: SlotDraft, ranks_left: usize) -> Choice {
        let zone = |node: u16| zones.of_node[node as usize] as usize;
        let held = |wanted| owners.iter().filter(|&owner| zone(owner) == wanted).count();
        let all = (0..).zip(&self.nodes).filter(|&(_, &needed)| needed).map(|(node, _)| node);
        let lacking = all.filter(|&node| !owners.contains(node));
        let (inside, outside): (Vec<u16>, Vec<u16>) =
            lacking.partition(|&node| self.zones[zone(node)] > 0);
        let zones = self.zones.iter().enumerate();
        let places = zones.map(|(zone, &copies)| (copies as usize).saturating_sub(held(zone)));
        match () {
            () if inside.len() + outside.len() >= ranks_left => Choice::NeededNodes,
            () if outside.len() + places.sum::<usize>() >= ranks_left => Choice::NeededZones,
            () => Choice::AnyNode,
        }
    }

    /// Whether the choice includes a node.
    pub(super) fn allows(&self, choice: Choice, node: u16, zone: u16) -> bool {
        match choice {
            Choice::AnyNode => true,
            Choice::NeededNodes => self.nodes[node as usize],
            Choice::NeededZones => self.nodes[node as usize] || self.zones[zone as usize] > 0,
        }
    }
}

/// If all are needed, the restriction has no effect, so none is marked.
fn unless_all<T: Copy + PartialEq>(needed: Vec<T>, none: T) -> Vec<T> {
    if needed.contains(&none) { needed } else { vec![none; needed.len()] }
}

/// The zones of a ring, numbered from zero.
pub(super) struct Zones {
    /// The zone of each node.
    pub(super) of_node: Vec<u16>,
    weights: Vec<u64>,
    sizes: Vec<u64>,
}

impl Zones {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let mut numbers: BTreeMap<ZoneId, u16> = nodes.iter().map(|node| (node.zone, 0)).collect();
        for (number, zone) in (0..).zip(numbers.values_mut()) {
            *zone = number;
        }
        let of_node: Vec<u16> = nodes.iter().map(|node| numbers[&node.zone]).collect();
        let mut weights = vec![0; numbers.len()];
        let mut sizes = vec![0; numbers.len()];
        for (node, &zone) in nodes.iter().zip(&of_node) {
            weights[zone as usize] += u64::from(node.weight);
            sizes[zone as usize] += 1;
        }
        Self { of_node, weights, sizes }
    }

    /// Copies of a slot that one zone may hold after the copy of this rank is placed. Copies are
    /// spread over the zones: no zone gets a second one while another with a free node has none.
    pub(super) fn copies_allowed(&self, rank: u8) -> u8 {
        let mut placed = 0;
        let places_of_round = |round: &u8| {
            placed += self.sizes.iter().filter(|&&size| size >= u64::from(*round)).count();
            placed > usize::from(rank)
        };
        (1..COPIES_MAX).find(places_of_round).unwrap_or(COPIES_MAX)
    }

    /// Each zone's part of all copies: as close to its part of the weight as the spread over zones
    /// allows.
    fn shares(&self, copies: u8) -> Vec<u64> {
        divide(u64::from(copies) * WHOLE, &self.weights, &self.limits(copies))
    }

    /// The least and the greatest part of all copies for each zone.
    fn limits(&self, copies: u8) -> Vec<(u64, u64)> {
        let last_round = u64::from(self.copies_allowed(copies - 1));
        let limits = |&size: &u64| (size.min(last_round - 1) * WHOLE, size.min(last_round) * WHOLE);
        self.sizes.iter().map(limits).collect()
    }
}

/// Divides `total` in proportion to the weights, within a lower and an upper limit for each part.
/// The other parts absorb what a limit cuts off.
fn divide(total: u64, weights: &[u64], limits: &[(u64, u64)]) -> Vec<u64> {
    // `level` is the amount per unit of weight. The sum grows with it, so binary search finds it. A
    // scale of 2^20 keeps the error far below one slot.
    const SCALE: u32 = 20;
    let part = |level: u128, weight: u64, (least, most): (u64, u64)| {
        let part = (level * u128::from(weight)) >> SCALE;
        part.clamp(u128::from(least), u128::from(most)) as u64
    };
    let parts = |level: u128| weights.iter().zip(limits).map(move |(&w, &l)| part(level, w, l));
    let mut low = 0;
    let mut high = u128::from(total) << SCALE;
    while low < high {
        let middle = u128::midpoint(low, high);
        if parts(middle).sum::<u64>() < total {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    parts(low).collect()
}

/// The most slots that each node may hold, given its share of [`WHOLE`].
///
/// A cap is the load bound rounded down, or one less. A hash of the identity decides which nodes
/// get one less. Otherwise all caps would fall by one slot at the same node count, and that one
/// join would move slots everywhere.
///
/// If the bound leaves less than one slot of room, the cap is still the next whole slot above the
/// fair share. Without any room the last slots would never find an owner.
pub(super) fn caps(layout: &Layout, nodes: &[Node], shares: &[u64]) -> Vec<u32> {
    let slots = u128::from(layout.slots());
    let whole = u128::from(WHOLE);
    let Bound::Permille(permille) = layout.bound else {
        return vec![layout.slots(); nodes.len()];
    };
    let cap = |node: &Node, share: u64| {
        let fair = u128::from(share) * slots;
        let bounded = fair * u128::from(1000 + permille) / 1000;
        let cut = whole - stagger(layout.seed, node);
        (bounded.saturating_sub(cut) / whole).max(fair / whole + 1).min(slots) as u32
    };
    nodes.iter().zip(shares).map(|(node, &share)| cap(node, share)).collect()
}

/// A fixed pseudo-random fraction of a slot for each node, in units of [`WHOLE`].
fn stagger(seed: u64, node: &Node) -> u128 {
    u128::from(xxh3_64_with_seed(&node.id.0.to_le_bytes(), seed) >> 24)
}
