//! ringcached's own ring, as one of the algorithms to compare.

use super::keys::Keys;
use super::placement::{Algorithm, Family, Parameter, Placement, Setup};
use ringcached_ring::Ring;
use std::hint::black_box;

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "ringcached",
    origin: concat!("ringcached ", env!("CARGO_PKG_VERSION")),
    hash: "xxh3",
    family: Family::VnodeRing,
    weighted: true,
    replicated: true,
    parameters: &[Parameter::Vnodes, Parameter::Slots, Parameter::Bound],
    build: |setup| Ok(Box::new(OwnRing::new(setup)?)),
};

struct OwnRing {
    ring: Ring,
    /// For each of the ring's node indexes, the node's index in the setup. The ring orders nodes by
    /// id.
    places: Vec<u16>,
}

impl OwnRing {
    fn new(setup: &Setup) -> Result<Self, String> {
        let ring = Ring::new(&setup.layout, &setup.nodes).map_err(|error| error.to_string())?;
        let mut places = vec![0; setup.nodes.len()];
        for (place, node) in (0..).zip(&setup.nodes) {
            places[ring.index_of(node.id).expect("built from these nodes") as usize] = place;
        }
        Ok(Self { ring, places })
    }
}

impl Placement for OwnRing {
    fn primary(&self, key: &[u8]) -> u16 {
        self.places[self.ring.owners_of(key).primary() as usize]
    }

    fn owners(&self, key: &[u8], owners: &mut [u16]) -> usize {
        let found = self.ring.owners_of(key).iter().map(|owner| self.places[owner as usize]);
        owners.iter_mut().zip(found).map(|(owner, place)| *owner = place).count()
    }

    fn bytes(&self) -> Option<usize> {
        Some(self.ring.bytes())
    }

    /// The server uses the ring's own indexes, so the timed loop does not translate them.
    fn look_up_all(&self, keys: &Keys) -> u64 {
        sum(keys, |key| u64::from(self.ring.owners_of(key).primary()))
    }

    fn look_up_all_owners(&self, keys: &Keys, _copies: usize) -> u64 {
        sum(keys, |key| u64::from(black_box(self.ring.owners_of(key)).primary()))
    }
}

fn sum(keys: &Keys, mut look_up: impl FnMut(&[u8]) -> u64) -> u64 {
    keys.iter().fold(0, |sum, key| sum.wrapping_add(look_up(black_box(key))))
}
