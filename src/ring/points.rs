//! The points of all virtual nodes on the hash circle.
//!
//! A hash chooses the slot that a point lies in. Its place within that slot is not random: the
//! first point of a node lies near the start of its slot, the second a little further into its own,
//! and so on in equal steps. That has two benefits:
//!
//! - Where several points share a slot, the earliest wins. Every node has equally many early points,
//!   which halves the variance of the load.
//! - The points come in the order of their distance from the start of a slot, so they are neither
//!   stored nor sorted, and those that cannot win a slot are never computed.

use super::{Layout, Node};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// All points of a ring.
pub(super) struct Points<'a> {
    layout: &'a Layout,
    /// Sorted by hash, which orders the points that have the same number and slot.
    units: Vec<Unit>,
}

/// One unit of a node's weight, which has [`Layout::vnodes`] points.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Unit {
    hash: u64,
    node: u16,
}

impl<'a> Points<'a> {
    pub(super) fn new(layout: &'a Layout, nodes: &[Node]) -> Self {
        let mut units = Vec::new();
        for (node, index) in nodes.iter().zip(0..) {
            units.extend(unit_hashes(layout.seed, node).map(|hash| Unit { hash, node: index }));
        }
        units.sort_unstable();
        Self { layout, units }
    }

    /// Offers slots to nodes, in the order of the clockwise distance from the slot to a point of the
    /// node. So each slot meets its successors in turn, and each node gets its nearest slots first.
    ///
    /// It returns when every node has had enough.
    pub(super) fn sweep(&self, takers: &mut impl Takers) {
        let slots = self.layout.slots();
        let mut units = self.units.clone();
        for distance in 0..slots {
            for number in 0..self.layout.vnodes {
                if number % POINTS_BETWEEN_CHECKS == 0 {
                    units.retain(|unit| takers.wants_more(unit.node));
                    if units.is_empty() {
                        return;
                    }
                }
                for unit in &units {
                    let slot = self.slot(unit.hash, number).wrapping_sub(distance) & (slots - 1);
                    takers.offer(unit.node, slot as usize);
                }
            }
        }
    }

    /// The slot that a point lies in.
    #[inline]
    fn slot(&self, unit_hash: u64, number: u32) -> u32 {
        (xxh3_64_with_seed(&number.to_le_bytes(), unit_hash) >> (64 - self.layout.slot_bits)) as u32
    }
}

/// Asking whether a node wants more costs more than an offer that it declines. The number has no
/// effect on the result.
const POINTS_BETWEEN_CHECKS: u32 = 32;

/// Decides which slots the nodes take during a [sweep](Points::sweep).
pub(super) trait Takers {
    /// Whether the node might take another slot. Once this is false, it must stay false.
    fn wants_more(&self, node: u16) -> bool;

    /// Offers a slot to a node. Offers can repeat, and a few can come after it has had enough.
    fn offer(&mut self, node: u16, slot: usize);
}

/// One hash for each unit of a node's weight.
fn unit_hashes(seed: u64, node: &Node) -> impl Iterator<Item = u64> {
    (0..node.weight).map(move |unit| {
        let mut bytes = [0; 12];
        bytes[..8].copy_from_slice(&node.id.0.to_le_bytes());
        bytes[8..].copy_from_slice(&unit.to_le_bytes());
        xxh3_64_with_seed(&bytes, seed)
    })
}
