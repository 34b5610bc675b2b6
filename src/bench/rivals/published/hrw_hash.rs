//! hrw-hash: weighted rendezvous hashing with floating-point logarithms. Every lookup lists and
//! sorts all nodes, even if only one is needed.

use super::member::{HashedMember, members};
use crate::placement::{Algorithm, Family, Placement, Setup};
use crate::rivals::hasher::{RivalKey, Seeded};
use hrw_hash::{HrwNode, HrwNodes};
use std::hash::{Hash, Hasher};

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "hrw-hash",
    origin: "hrw-hash 2.0.3",
    hash: "xxh3 (default rapidhash)",
    family: Family::Rendezvous,
    weighted: true,
    replicated: true,
    parameters: &[],
    build: |setup| Ok(Box::new(Hrw(nodes(setup)?))),
};

struct Hrw(HrwNodes<Weighted, Seeded>);

/// A node with its weight. The weight is not hashed.
#[derive(PartialEq, Eq)]
struct Weighted {
    member: HashedMember,
    weight: u32,
}

impl Hash for Weighted {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.member.hash(state);
    }
}

impl HrwNode for Weighted {
    fn capacity(&self) -> usize {
        self.weight as usize
    }
}

fn nodes(setup: &Setup) -> Result<HrwNodes<Weighted, Seeded>, String> {
    let nodes = members(setup)?.into_iter().map(|(member, weight)| Weighted { member, weight });
    Ok(HrwNodes::with_build_hasher(Seeded(setup.layout.seed), nodes))
}

impl Placement for Hrw {
    fn primary(&self, key: &[u8]) -> u16 {
        self.0.sorted(&RivalKey(key)).next().expect("there are nodes").member.index
    }

    fn owners(&self, key: &[u8], owners: &mut [u16]) -> usize {
        let key = RivalKey(key);
        let sorted = self.0.sorted(&key);
        owners.iter_mut().zip(sorted).map(|(owner, node)| *owner = node.member.index).count()
    }
}
