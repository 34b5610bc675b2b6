//! Collects several owners of a key by walking along a ring. Owners are distinct nodes, in distinct
//! zones as long as enough zones are left.

use ringcached_ring::{Node, ZoneId};
use std::collections::HashSet;

/// The zone of each node, and the number of distinct zones.
pub(super) struct NodeZones {
    of_node: Vec<ZoneId>,
    distinct: usize,
}

impl NodeZones {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let of_node: Vec<_> = nodes.iter().map(|node| node.zone).collect();
        let distinct = of_node.iter().collect::<HashSet<_>>().len();
        Self { of_node, distinct }
    }

    fn of(&self, node: u16) -> ZoneId {
        self.of_node[usize::from(node)]
    }

    /// Writes the owners found by `walk`, one pass over the ring, and returns their number. One
    /// node of every zone comes first, then any other nodes.
    pub(super) fn owners(
        &self,
        walk: impl Iterator<Item = u16> + Clone,
        owners: &mut [u16],
    ) -> usize {
        let wanted = owners.len().min(self.of_node.len());
        let spread = wanted.min(self.distinct);
        let in_new_zone =
            |node, chosen: &[u16]| chosen.iter().all(|&other| self.of(other) != self.of(node));
        let found = collect(walk.clone(), &mut owners[..spread], 0, in_new_zone);
        distinct(walk, &mut owners[..wanted], found)
    }
}

/// Adds distinct nodes after the first `found` owners until `owners` is full or the walk ends, and
/// returns the number of owners.
pub(super) fn distinct(walk: impl Iterator<Item = u16>, owners: &mut [u16], found: usize) -> usize {
    collect(walk, owners, found, |node, chosen| !chosen.contains(&node))
}

fn collect(
    walk: impl Iterator<Item = u16>,
    owners: &mut [u16],
    mut found: usize,
    fits: impl Fn(u16, &[u16]) -> bool,
) -> usize {
    for node in walk {
        // Checked before the next node: a full list ends the walk.
        if found == owners.len() {
            break;
        }
        if fits(node, &owners[..found]) {
            owners[found] = node;
            found += 1;
        }
    }
    found
}
