//! The textbook ring in a balanced tree, the usual form of handwritten implementations.

use super::walk::NodeZones;
use super::{ORIGIN, vec_ring};
use crate::placement::{Algorithm, Family, Placement, Setup};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "btree-ring",
    origin: ORIGIN,
    hash: "xxh3",
    family: Family::VnodeRing,
    weighted: true,
    replicated: true,
    bounded: false,
    build: |setup| Ok(Box::new(BTreeRing::new(setup)?)),
};

struct BTreeRing {
    seed: u64,
    points: BTreeMap<u64, u16>,
    zones: NodeZones,
}

impl BTreeRing {
    fn new(setup: &Setup) -> Result<Self, String> {
        // Keys belong to the first of several coinciding points, but a map keeps the last one
        // inserted. The points are therefore inserted in reverse.
        let points = vec_ring::points(setup)?.into_iter().rev().collect();
        Ok(Self { seed: setup.layout.seed, points, zones: NodeZones::new(&setup.nodes) })
    }
}

impl Placement for BTreeRing {
    fn primary(&self, key: &[u8]) -> u16 {
        let position = xxh3_64_with_seed(key, self.seed);
        let point = self.points.range(position..).next().or_else(|| self.points.first_key_value());
        *point.expect("a ring has points").1
    }

    fn owners(&self, key: &[u8], owners: &mut [u16]) -> usize {
        let position = xxh3_64_with_seed(key, self.seed);
        let walk = self.points.range(position..).chain(self.points.range(..position));
        self.zones.owners(walk.map(|(_, &node)| node), owners)
    }
}
