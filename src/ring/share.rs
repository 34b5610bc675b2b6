//! The fair share of each node, and the band around it that the node's load must stay in.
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

/// The zones of a ring, numbered from zero.
pub(super) struct Zones {
    /// The zone of each node.
    of_node: Vec<u16>,
    weights: Vec<u64>,
    sizes: Vec<u64>,
}

impl Zones {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let mut numbers: BTreeMap<ZoneId, u16> = nodes.iter().map(|node| (node.zone, 0)).collect();
        for (zone, number) in numbers.values_mut().zip(0..) {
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

    pub(super) fn count(&self) -> usize {
        self.sizes.len()
    }

    /// The number of a node's zone.
    pub(super) fn of(&self, node: u16) -> usize {
        self.of_node[node as usize].into()
    }

    /// How many of a slot's owners are in the same zone as `node`.
    pub(super) fn copies_beside(&self, node: u16, owners: SlotDraft) -> u8 {
        owners.iter().filter(|&owner| self.of(owner) == self.of(node)).count() as u8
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

/// The fewest and the most slots that each node may own.
pub(super) struct Band {
    pub(super) floors: Vec<u32>,
    pub(super) ceilings: Vec<u32>,
}

impl Band {
    /// The band around these shares, or `None` if the layout has no bound.
    ///
    /// Each node's band is narrowed by its own fraction of a slot. Otherwise all limits would fall
    /// by one slot at the same node count, and that one join would move slots everywhere. However
    /// tight the bound is, the band includes the whole numbers on both sides of the fair share.
    pub(super) fn new(layout: &Layout, nodes: &[Node], shares: &[u64]) -> Option<Self> {
        let Bound::Permille(permille) = layout.bound else { return None };
        let whole = u128::from(WHOLE);
        let limits = |(node, &share): (&Node, &u64)| {
            let fair = u128::from(share) * u128::from(layout.slots());
            let margin = fair * u128::from(permille) / 1000;
            let margin = margin.saturating_sub(stagger(layout.seed, node));
            let floor = fair.saturating_sub(margin).div_ceil(whole).min(fair / whole);
            let ceiling = ((fair + margin) / whole).max(fair / whole + 1);
            (floor as u32, ceiling as u32)
        };
        let (floors, ceilings) = nodes.iter().zip(shares).map(limits).unzip();
        Some(Self { floors, ceilings })
    }
}

/// A fixed pseudo-random fraction of a slot for each node, in units of [`WHOLE`].
fn stagger(seed: u64, node: &Node) -> u128 {
    u128::from(xxh3_64_with_seed(&node.id.0.to_le_bytes(), seed) >> 24)
}
