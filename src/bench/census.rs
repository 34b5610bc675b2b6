//! Counts where an algorithm puts the keys, and how many of them move when the cluster changes.
//!
//! Every algorithm is counted on the same keys, even if its table could be read directly. Sampling
//! makes the load look less even than it is, and that has to affect all of them alike.

use super::figure::Figure;
use super::keys::Keys;
use super::placement::{Algorithm, Placement, Setup};
use super::scenario::Scenario;
use ringcached_ring::analysis::{Balance, fair_shares};
use ringcached_ring::{COPIES_MAX, Node, NodeId};
use std::collections::{BTreeMap, HashSet};

/// The results for one cluster.
pub(crate) struct KeyCensus {
    pub(crate) figures: Vec<(Figure, f64)>,
    /// The primaries of each node, relative to its fair share.
    pub(crate) loads: Vec<f64>,
}

impl KeyCensus {
    /// Places the keys on a cluster and on each of its changed versions. A change that the
    /// algorithm does not support gets no figures.
    ///
    /// # Errors
    /// Says why the algorithm does not support the cluster itself.
    pub(crate) fn take(
        algorithm: &Algorithm,
        setup: Setup,
        changes: Vec<(Scenario, Setup)>,
        keys: &Keys,
    ) -> Result<Self, String> {
        let mut before = CountedCluster::new(algorithm, setup)?;
        let build = |(scenario, setup)| {
            let after = CountedCluster::new(algorithm, setup).ok()?;
            Some(ChangedCluster { scenario, after, moved: KeyCount::default() })
        };
        let mut changes: Vec<_> = changes.into_iter().filter_map(build).collect();
        let mut old = [NodeId::default(); COPIES_MAX as usize];
        let mut new = old;
        for key in keys.iter() {
            let old = before.place(key, &mut old);
            for change in &mut changes {
                let new = change.after.place(key, &mut new);
                change.moved.primaries += i64::from(new[0] != old[0]);
                change.moved.copies += new.iter().filter(|id| !old.contains(id)).count() as i64;
            }
        }
        let mut census = before.balance(keys.len());
        census.figures.extend(changes.iter().flat_map(|change| change.figures(&before)));
        Ok(census)
    }
}

/// A number of keys, counted once as primaries and once with all their copies.
#[derive(Clone, Copy, Default)]
struct KeyCount {
    primaries: i64,
    copies: i64,
}

/// A cluster, and the keys that each of its nodes has been given so far.
struct CountedCluster {
    placement: Box<dyn Placement>,
    nodes: Vec<Node>,
    copies: u8,
    held: Vec<KeyCount>,
}

impl CountedCluster {
    fn new(algorithm: &Algorithm, setup: Setup) -> Result<Self, String> {
        Ok(Self {
            placement: (algorithm.build)(&setup)?,
            copies: algorithm.copies(&setup),
            held: vec![KeyCount::default(); setup.nodes.len()],
            nodes: setup.nodes,
        })
    }

    /// Counts a key, and returns its owners, primary first.
    fn place<'a>(&mut self, key: &[u8], ids: &'a mut [NodeId]) -> &'a [NodeId] {
        let mut owners = [0; COPIES_MAX as usize];
        let found = self.placement.owners(key, &mut owners[..usize::from(self.copies)]);
        self.held[usize::from(owners[0])].primaries += 1;
        for (id, &owner) in ids.iter_mut().zip(&owners[..found]) {
            self.held[usize::from(owner)].copies += 1;
            *id = self.nodes[usize::from(owner)].id;
        }
        &ids[..found]
    }

    /// How evenly the nodes are loaded, once all `keys` have been placed.
    fn balance(&self, keys: usize) -> KeyCensus {
        let shares = fair_shares(&self.nodes, self.copies);
        let nodes = self.held.iter().zip(&shares);
        let load = |held: i64, share: f64| held as f64 / keys as f64 / share;
        let loads = nodes.clone().map(|(held, fair)| load(held.primaries, fair.primaries));
        let Balance { min, max, stddev } = Balance::of(loads.clone());
        let mut figures =
            vec![(Figure::FullestNode, max), (Figure::EmptiestNode, min), (Figure::Stddev, stddev)];
        if self.copies > 1 {
            let copies = Balance::of(nodes.map(|(held, fair)| load(held.copies, fair.copies)));
            figures.push((Figure::CopiesFullestNode, copies.max));
            figures.push((Figure::CopiesEmptiestNode, copies.min));
            figures.push((Figure::CopiesStddev, copies.stddev));
        }
        figures.extend(self.placement.bytes().map(|bytes| (Figure::MemoryBytes, bytes as f64)));
        KeyCensus { figures, loads: loads.collect() }
    }
}

/// A cluster after a change, and the keys that have a new owner in it.
struct ChangedCluster {
    scenario: Scenario,
    after: CountedCluster,
    moved: KeyCount,
}

impl ChangedCluster {
    /// The keys that moved, relative to those that had to.
    fn figures(&self, before: &CountedCluster) -> Vec<(Figure, f64)> {
        let [primaries, copies] = self.scenario.figures();
        let needed = self.needed(before);
        let mut figures = Vec::new();
        if needed.primaries > 0 {
            figures.push((primaries, self.moved.primaries as f64 / needed.primaries as f64));
        }
        // If fewer nodes than copies are left, the lost copies have nowhere to move to.
        if needed.copies > 0 && before.copies > 1 && self.after.copies >= before.copies {
            figures.push((copies, self.moved.copies as f64 / needed.copies as f64));
        }
        figures
    }

    /// The keys that had to move: those that the nodes which joined, left or grew have gained or
    /// lost. Their fair shares would be the wrong measure, because an algorithm would then score
    /// well by giving a new node too little.
    fn needed(&self, before: &CountedCluster) -> KeyCount {
        let mut gains: BTreeMap<NodeId, KeyCount> = BTreeMap::new();
        for (cluster, other, sign) in [(&self.after, before, 1), (before, &self.after, -1)] {
            let unchanged: HashSet<&Node> = other.nodes.iter().collect();
            let nodes = cluster.nodes.iter().zip(&cluster.held);
            for (node, held) in nodes.filter(|(node, _)| !unchanged.contains(node)) {
                let gain = gains.entry(node.id).or_default();
                gain.primaries += sign * held.primaries;
                gain.copies += sign * held.copies;
            }
        }
        KeyCount {
            primaries: gains.values().map(|gain| gain.primaries.abs()).sum(),
            copies: gains.values().map(|gain| gain.copies.abs()).sum(),
        }
    }
}
