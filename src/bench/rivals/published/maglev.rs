//! maglev: Google's table, filled by the nodes in turn, each along its own permutation. The load is
//! almost even for any nodes, but a change moves more keys than necessary. The crate writes out all
//! permutations before it fills the table, which takes half a megabyte per node during the build.

use super::hasher::{RivalKey, Seeded};
use super::member::{HashedMember, members};
use crate::placement::{Algorithm, Family, Placement, Setup};
use crate::rivals::fit;
use maglev::{ConsistentHasher, Maglev};

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "maglev",
    origin: "maglev 0.2.1",
    hash: "xxh3 (default SipHash-1-3)",
    family: Family::Table,
    weighted: false,
    replicated: false,
    bounded: false,
    build: |setup| Ok(Box::new(LookupTable(table(setup)?))),
};

/// The smaller table of the Maglev paper, a prime. The crate's default of a hundred entries per
/// node would change the table size with every node.
const ENTRIES: usize = 65_537;

/// The permutations of this many nodes take one GiB.
const NODES_MAX: usize = 2048;

struct LookupTable(Maglev<HashedMember, Seeded>);

fn table(setup: &Setup) -> Result<Maglev<HashedMember, Seeded>, String> {
    fit::unweighted(setup)?;
    fit::at_most(setup, NODES_MAX)?;
    let mut nodes: Vec<_> = members(setup)?.into_iter().map(|(member, _)| member).collect();
    // The order in which nodes fill the table must not depend on the list, as in deployments whose
    // load balancers agree.
    nodes.sort_unstable();
    Ok(Maglev::with_capacity_and_hasher(nodes, ENTRIES, Seeded(setup.layout.seed)))
}

impl Placement for LookupTable {
    fn primary(&self, key: &[u8]) -> u16 {
        self.0.get(&RivalKey(key)).expect("there are nodes").index
    }
}
