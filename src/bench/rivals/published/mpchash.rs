//! mpchash: one point per node and 23 probes per key; the probe closest to a node wins. Both hashes
//! of the double hashing share a seed, so the probes are nearly multiples of one number. With a
//! thousand nodes some get almost no keys. The replicas start from another hash than the primary
//! and need not contain it, so the crate is compared without replication.

use super::member::{HashedMember, members};
use crate::placement::{Algorithm, Family, Placement, Setup};
use crate::rivals::fit;
use crate::rivals::hasher::RivalKey;
use mpchash::HashRing;

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "mpchash",
    origin: "mpchash 2.0.10",
    hash: "xxh3",
    family: Family::MultiProbe,
    weighted: false,
    replicated: false,
    parameters: &[],
    build: |setup| Ok(Box::new(MultiProbe(ring(setup)?))),
};

struct MultiProbe(HashRing<HashedMember>);

fn ring(setup: &Setup) -> Result<HashRing<HashedMember>, String> {
    fit::unweighted(setup)?;
    let ring = HashRing::new();
    for (member, _) in members(setup)? {
        ring.add(member);
    }
    Ok(ring)
}

impl Placement for MultiProbe {
    fn primary(&self, key: &[u8]) -> u16 {
        self.0.node(&RivalKey(key)).expect("the ring has points").node().index
    }
}
