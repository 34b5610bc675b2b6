//! ringcached's own ring, as one of the algorithms to compare.

use super::placement::{Algorithm, Family, Placement, key_hash};
use super::tuning::Parameter;
use ringcached_ring::{KeyHash, Owners, Ring};

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "ringcached",
    origin: concat!("ringcached ", env!("CARGO_PKG_VERSION")),
    hash: "xxh3",
    family: Family::VnodeRing,
    replicated: true,
    parameters: Parameter::ALL,
    build: |setup| {
        let ring = Ring::new(&setup.layout, &setup.nodes).map_err(|error| error.to_string())?;
        Ok(Box::new(OwnRing(ring)))
    },
};

struct OwnRing(Ring);

impl OwnRing {
    #[inline]
    fn look_up(&self, key: &[u8]) -> Owners {
        self.0.owners(KeyHash(key_hash(self.0.table().seed(), key)))
    }
}

impl Placement for OwnRing {
    #[inline]
    fn primary(&self, key: &[u8]) -> u16 {
        self.look_up(key).primary()
    }

    #[inline]
    fn owners(&self, key: &[u8], owners: &mut [u16]) -> usize {
        let found = self.look_up(key);
        for (owner, node) in owners.iter_mut().zip(found) {
            *owner = node;
        }
        owners.len().min(found.len())
    }

    fn bytes(&self) -> Option<usize> {
        Some(self.0.bytes())
    }
}
