//! Node changes whose effect on the keys is measured.

use super::figure::Figure;
use super::placement::Setup;
use rand::Rng;
use rand_xoshiro::SplitMix64;
use ringcached_ring::{Node, NodeId};

/// One change of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scenario {
    /// A node joins.
    Join,
    /// A node leaves.
    Leave,
    /// All nodes of one zone leave.
    ZoneLoss,
    /// The weight of one node doubles.
    Resize,
}

impl Scenario {
    /// The figures for the primaries and for the copies that this change moves.
    pub(super) fn figures(self) -> [Figure; 2] {
        match self {
            Self::Join => [Figure::JoinMoved, Figure::JoinCopiesMoved],
            Self::Leave => [Figure::LeaveMoved, Figure::LeaveCopiesMoved],
            Self::ZoneLoss => [Figure::ZoneLossMoved, Figure::ZoneLossCopiesMoved],
            Self::Resize => [Figure::ResizeMoved, Figure::ResizeCopiesMoved],
        }
    }

    /// The setup after the change; `None` if no node would be left.
    pub(super) fn apply(self, setup: &Setup, random: &mut SplitMix64) -> Option<Setup> {
        let mut nodes = setup.nodes.clone();
        // The last node is a special case for algorithms that number their nodes, and would make
        // their results a matter of luck.
        let chosen = (random.next_u64() % nodes.len().saturating_sub(1).max(1) as u64) as usize;
        match self {
            Self::Join => nodes.push(Node { id: NodeId(random.next_u64()), ..nodes[0] }),
            // Filling the gap with the last node is the best that those algorithms can do.
            Self::Leave => drop(nodes.swap_remove(chosen)),
            Self::ZoneLoss => {
                for index in (0..nodes.len()).rev() {
                    if nodes[index].zone == setup.nodes[chosen].zone {
                        nodes.swap_remove(index);
                    }
                }
            }
            Self::Resize => nodes[chosen].weight *= 2,
        }
        (!nodes.is_empty()).then_some(Setup { nodes, layout: setup.layout })
    }
}
