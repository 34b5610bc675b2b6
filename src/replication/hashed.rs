//! Tables whose keys are hashes already.

use ringcached_ring::KeyHash;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A map that does not hash the hashes of keys again.
pub(crate) type HashMapByKey<V> = HashMap<KeyHash, V, ByKeyHash>;

/// The hasher for a map or a set of [`KeyHash`]es.
pub type ByKeyHash = BuildHasherDefault<AlreadyHashed>;

/// Uses the hash of a key as it is.
#[derive(Default)]
pub struct AlreadyHashed(u64);

impl Hasher for AlreadyHashed {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a key's hash is one word");
    }

    #[inline]
    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}
