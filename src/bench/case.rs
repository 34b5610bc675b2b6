//! One row of the comparison: an algorithm on clusters of one size.

use super::census::KeyCensus;
use super::figure::Figure;
use super::keys::Keys;
use super::placement::{Algorithm, Parameter, Setup};
use super::scenario::Scenario;
use rand::{Rng, SeedableRng};
use rand_xoshiro::SplitMix64;
use ringcached_ring::{Layout, Node, NodeId, ZoneId};
use std::collections::BTreeMap;

/// An algorithm, and the kind of cluster to measure it on.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    pub(crate) algorithm: Algorithm,
    pub(crate) nodes: usize,
    /// Assigned to the nodes in turn.
    pub(crate) weights: Vec<u32>,
    /// Assigned to the nodes in turn.
    pub(crate) zones: Vec<ZoneId>,
    pub(crate) layout: Layout,
}

/// The results of one case.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) case: Case,
    /// Counts are means over the clusters, and times are medians over the rounds.
    pub(crate) figures: BTreeMap<Figure, f64>,
    /// The primaries of each node of the first cluster, relative to its fair share.
    pub(crate) loads: Vec<f64>,
}

impl Row {
    pub(crate) fn figure(&self, figure: Figure) -> Option<f64> {
        self.figures.get(&figure).copied()
    }
}

impl Case {
    /// Counts the keys on several clusters. The row has no timings yet.
    ///
    /// # Errors
    /// Says why the algorithm does not support this kind of cluster.
    pub(crate) fn count(
        &self,
        keys: &Keys,
        scenarios: &[Scenario],
        clusters: u64,
    ) -> Result<Row, String> {
        let mut values: BTreeMap<Figure, Vec<f64>> = BTreeMap::new();
        let mut loads = Vec::new();
        for number in 0..clusters {
            let (setup, mut random) = self.cluster(number);
            let change =
                |&scenario: &Scenario| Some((scenario, scenario.apply(&setup, &mut random)?));
            let changes = scenarios.iter().filter_map(change).collect();
            let census = KeyCensus::take(&self.algorithm, setup, changes, keys)?;
            for (figure, value) in census.figures {
                values.entry(figure).or_default().push(value);
            }
            if number == 0 {
                loads = census.loads;
            }
        }
        let mean = |values: Vec<f64>| values.iter().sum::<f64>() / values.len() as f64;
        let figures = values.into_iter().map(|(figure, values)| (figure, mean(values))).collect();
        Ok(Row { case: self.clone(), figures, loads })
    }

    /// The cluster with this number, and the generator that picks its changes. Neither depends on
    /// the algorithm.
    pub(crate) fn cluster(&self, number: u64) -> (Setup, SplitMix64) {
        let seed = self.layout.seed.wrapping_add(number);
        let mut random = SplitMix64::seed_from_u64(seed);
        let node = |index: usize| Node {
            id: NodeId(random.next_u64()),
            zone: self.zones[index % self.zones.len()],
            weight: self.weights[index % self.weights.len()],
        };
        let nodes = (0..self.nodes).map(node).collect();
        (Setup { nodes, layout: Layout { seed, ..self.layout } }, random)
    }

    /// The layout, if the algorithm uses this parameter of it.
    pub(crate) fn layout_using(&self, parameter: Parameter) -> Option<Layout> {
        self.algorithm.parameters.contains(&parameter).then_some(self.layout)
    }

    /// The fraction of the keys that the lightest node should get.
    pub(crate) fn smallest_share(&self) -> f64 {
        let weights = self.weights.iter().cycle().take(self.nodes).map(|&weight| f64::from(weight));
        weights.clone().fold(f64::INFINITY, f64::min) / weights.sum::<f64>()
    }
}
