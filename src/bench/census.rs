//! Counts where an algorithm puts the keys, and how many of them move when the cluster changes.
//!
//! Every algorithm is counted on the same keys, even if its table could be read directly. Sampling
//! makes the load look less even than it is, and that has to affect all of them alike.

use super::figure::Figure;
use super::keys::Keys;
use super::placement::{Algorithm, Placement, Setup};
use ringcached_ring::analysis::{Balance, fair_shares};
use ringcached_ring::{COPIES_MAX, Node};

/// Movement is counted on a sample of at least this many keys per node, if there are enough. More
/// changes say more than more keys would.
const SAMPLE_KEYS_PER_NODE: usize = 1000;

/// Small clusters are cheap enough for a larger sample.
const SAMPLE_KEYS_MIN: usize = 20_000;

/// Where the keys are in one cluster.
pub(crate) struct KeyCensus<'a> {
    algorithm: &'a Algorithm,
    setup: &'a Setup,
    placement: Box<dyn Placement>,
    /// Keys from all over the list, with their owners.
    sample: Vec<(&'a [u8], [u16; COPIES_MAX as usize])>,
    /// The copies on each node, relative to its fair share.
    pub(crate) loads: Vec<f64>,
    primary_loads: Vec<f64>,
}

/// The copies that a change has moved.
pub(crate) struct MovedCopies {
    pub(crate) moved: usize,
    /// Those that the nodes which joined, left or grew have gained or lost. Their fair shares would be
    /// the wrong measure, because an algorithm would then score well by giving a new node too little.
    pub(crate) needed: usize,
}

impl<'a> KeyCensus<'a> {
    /// # Errors
    /// Says why the algorithm does not support the cluster.
    pub(crate) fn take(
        algorithm: &'a Algorithm,
        setup: &'a Setup,
        keys: &'a Keys,
    ) -> Result<Self, String> {
        let copies = setup.copies();
        if copies > 1 && !algorithm.replicated {
            return Err("it cannot place a second copy".into());
        }
        let placement = (algorithm.build)(setup)?;
        let nodes = setup.nodes.len();
        let stride = (keys.len() / (nodes * SAMPLE_KEYS_PER_NODE).max(SAMPLE_KEYS_MIN)).max(1);
        let mut sample = Vec::new();
        let mut loads = vec![0.0; nodes];
        let mut primary_loads = vec![0.0; nodes];
        let mut owners = [0; COPIES_MAX as usize];
        for (number, key) in keys.iter().enumerate() {
            placement.owners(key, &mut owners[..copies]);
            primary_loads[usize::from(owners[0])] += 1.0;
            for &owner in &owners[..copies] {
                loads[usize::from(owner)] += 1.0;
            }
            if number == sample.len() * stride {
                sample.push((key, owners));
            }
        }
        for (node, share) in fair_shares(&setup.nodes, copies as u8).iter().enumerate() {
            loads[node] /= share.copies * keys.len() as f64;
            primary_loads[node] /= share.primaries * keys.len() as f64;
        }
        Ok(Self { algorithm, setup, placement, sample, loads, primary_loads })
    }

    /// The figures for balance and memory.
    pub(crate) fn figures(&self) -> Vec<(Figure, f64)> {
        let copies = Balance::of(self.loads.iter().copied());
        let primaries = Balance::of(self.primary_loads.iter().copied());
        let mut figures = vec![
            (Figure::FullestNode, copies.max),
            (Figure::EmptiestNode, copies.min),
            (Figure::Stddev, copies.stddev),
            (Figure::FullestPrimary, primaries.max),
            (Figure::EmptiestPrimary, primaries.min),
        ];
        figures.extend(self.placement.bytes().map(|bytes| (Figure::MemoryBytes, bytes as f64)));
        figures
    }

    /// What moves if the cluster becomes `after`; `None` if the algorithm does not support that.
    pub(crate) fn movement(&self, after: &Setup) -> Option<MovedCopies> {
        let placement =
            self.placement.updated(after).or_else(|| (self.algorithm.build)(after).ok())?;
        let before = self.setup;
        let was_changed = changed(&before.nodes, &after.nodes);
        let is_changed = changed(&after.nodes, &before.nodes);
        let mut new = vec![0; after.copies()];
        let mut moved = 0;
        let mut held_before = 0;
        let mut held_after = 0_usize;
        for (key, old) in &self.sample {
            let old = old[..before.copies()].iter().map(|&owner| usize::from(owner));
            held_before += old.clone().filter(|&owner| was_changed[owner]).count();
            placement.owners(key, &mut new);
            for owner in new.iter().map(|&owner| usize::from(owner)) {
                let id = after.nodes[owner].id;
                moved += usize::from(old.clone().all(|old| before.nodes[old].id != id));
                held_after += usize::from(is_changed[owner]);
            }
        }
        Some(MovedCopies { moved, needed: held_after.abs_diff(held_before) })
    }
}

/// For each of `nodes`, whether it is missing from the sorted `others`, or differs there.
fn changed(nodes: &[Node], others: &[Node]) -> Vec<bool> {
    let is_kept = |node: &Node| {
        others.binary_search_by_key(&node.id, |other| other.id).is_ok_and(|at| others[at] == *node)
    };
    nodes.iter().map(|node| !is_kept(node)).collect()
}
