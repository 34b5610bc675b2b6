//! Jump consistent hash: J. Lamping and E. Veach, "A Fast, Minimal Memory, Consistent Hash
//! Algorithm", 2014. It needs no table and is perfectly even, but it knows nodes only by number, so
//! only the last one can leave without moving other keys.

use super::fit;
use super::hasher::{RivalKey, Seeded, Xxh3};
use crate::placement::{Algorithm, Family, Placement, Setup};
use jumphash::CustomJumpHasher;
use std::hash::BuildHasher;

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "jump",
    origin: "jumphash 0.1.9",
    hash: "xxh3",
    family: Family::Numbered,
    weighted: false,
    replicated: false,
    parameters: &[],
    build: |setup| Ok(Box::new(Jump::new(setup)?)),
};

struct Jump {
    hasher: CustomJumpHasher<Xxh3>,
    nodes: u16,
}

impl Jump {
    fn new(setup: &Setup) -> Result<Self, String> {
        let hasher = CustomJumpHasher::new(Seeded(setup.layout.seed).build_hasher());
        Ok(Self { hasher, nodes: fit::numbered(setup)? })
    }
}

impl Placement for Jump {
    fn primary(&self, key: &[u8]) -> u16 {
        self.hasher.slot(&RivalKey(key), self.nodes.into()) as u16
    }

    fn bytes(&self) -> Option<usize> {
        Some(0)
    }
}
