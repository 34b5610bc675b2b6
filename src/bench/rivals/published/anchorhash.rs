//! anchorhash: numbered buckets with a capacity that is fixed at creation. Keys of unused buckets
//! are hashed again, so a lookup gets slower with the unused part of the capacity.

use crate::placement::{Algorithm, Family, Placement, Setup};
use crate::rivals::fit;
use crate::rivals::hasher::{RivalKey, Seeded};
use anchorhash::{AnchorHash, Builder};

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "anchorhash",
    origin: "anchorhash 0.2.2",
    hash: "xxh3 (default SipHash-1-3), FNV-1a inside",
    family: Family::Numbered,
    weighted: false,
    replicated: false,
    parameters: &[],
    build: |setup| Ok(Box::new(Anchor(anchor(setup)?))),
};

/// Capacities to choose from. Clusters of different capacity place nearly all keys differently, so
/// the capacities are far apart. A cluster that outgrows its capacity moves most of its keys, which
/// the figures show. In the smallest cluster that uses the middle capacity, a lookup hashes three
/// to four times.
const CAPACITIES: [u16; 3] = [1 << 8, 1 << 11, u16::MAX];

struct Anchor(AnchorHash<RivalKey<'static>, u16, Seeded>);

fn anchor(setup: &Setup) -> Result<AnchorHash<RivalKey<'static>, u16, Seeded>, String> {
    fit::unweighted(setup)?;
    let indices = setup.nodes.iter().zip(0_u16..).map(|(_, index)| index);
    let nodes = setup.nodes.len();
    // A quarter of the capacity is left for growth.
    let roomy = |capacity: &u16| nodes <= usize::from(*capacity) / 4 * 3;
    let capacity = CAPACITIES.into_iter().find(roomy).unwrap_or(u16::MAX);
    Ok(Builder::with_hasher(Seeded(setup.layout.seed)).with_resources(indices).build(capacity))
}

impl Placement for Anchor {
    fn primary(&self, key: &[u8]) -> u16 {
        *self.0.get_resource(RivalKey(key)).expect("there are nodes")
    }
}
