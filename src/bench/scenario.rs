//! Node changes whose effect on the keys is measured.

use super::figure::Figure;
use super::placement::Setup;
use ringcached_random::Random;
use ringcached_ring::{Node, NodeId};

/// One change of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// A node joins, with the zone and the weight of the first node.
    Add,
    /// A random node leaves; the last node takes its index.
    Remove,
    /// All nodes of a random zone leave.
    RemoveZone,
    /// The weight of a random node doubles.
    Resize,
}

impl Scenario {
    /// All changes.
    pub const ALL: [Self; 4] = [Self::Add, Self::Remove, Self::RemoveZone, Self::Resize];

    /// The name for `--scenario`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Remove => "remove",
            Self::RemoveZone => "remove-zone",
            Self::Resize => "resize",
        }
    }

    /// The figures of this change: primaries moved, copies moved, and misplaced keys if there
    /// should be none.
    pub(super) fn figures(self) -> (Figure, Figure, Option<Figure>) {
        match self {
            Self::Add => (Figure::AddMoved, Figure::AddCopiesMoved, Some(Figure::AddMisplaced)),
            Self::Remove => {
                (Figure::RemoveMoved, Figure::RemoveCopiesMoved, Some(Figure::RemoveMisplaced))
            }
            Self::RemoveZone => (Figure::RemoveZoneMoved, Figure::RemoveZoneCopiesMoved, None),
            Self::Resize => (Figure::ResizeMoved, Figure::ResizeCopiesMoved, None),
        }
    }

    /// The setup after the change; `None` if no node would be left.
    pub(super) fn apply(self, setup: &Setup, random: &mut Random) -> Option<Setup> {
        let mut nodes = setup.nodes.clone();
        let chosen = random.below(nodes.len());
        match self {
            Self::Add => nodes.push(Node { id: NodeId(random.word()), ..nodes[0] }),
            Self::Remove => drop(nodes.swap_remove(chosen)),
            Self::RemoveZone => nodes.retain(|node| node.zone != setup.nodes[chosen].zone),
            Self::Resize => nodes[chosen].weight *= 2,
        }
        (!nodes.is_empty()).then_some(Setup { nodes, layout: setup.layout })
    }
}
