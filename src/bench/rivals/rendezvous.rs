//! Rendezvous hashing, also called highest random weight: D. Thaler and C. Ravishankar, "Using
//! Name-Based Mappings to Increase Hit Rates", 1998. Every node gets a score for the key, and the
//! best scores win. The load is perfectly even and a change moves no key needlessly, but a lookup
//! visits every node.
//!
//! The key is hashed only once, and a score costs one multiplication. Unequal weights add a
//! logarithm (C. Schindelhauer and G. Schomaker, "Weighted Distributed Hash Tables", 2005).

use super::fit;
use crate::placement::{Algorithm, Family, Placement, Setup};
use ringcached_ring::{COPIES_MAX, Node};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) const ALGORITHM: Algorithm = Algorithm {
    name: "rendezvous",
    origin: "Thaler and Ravishankar, 1998",
    hash: "xxh3",
    family: Family::Rendezvous,
    weighted: true,
    replicated: true,
    parameters: &[],
    build,
};

fn build(setup: &Setup) -> Result<Box<dyn Placement>, String> {
    fit::nodes(setup)?;
    let seed = setup.layout.seed;
    let hash = |node: &Node| xxh3_64_with_seed(&node.id.0.to_le_bytes(), seed);
    if fit::unweighted(setup).is_ok() {
        return Ok(Box::new(Rendezvous { seed, nodes: setup.nodes.iter().map(hash).collect() }));
    }
    let nodes = setup.nodes.iter().map(|node| (hash(node), f64::from(node.weight))).collect();
    Ok(Box::new(Rendezvous { seed, nodes }))
}

struct Rendezvous<N> {
    seed: u64,
    nodes: Vec<N>,
}

/// A node that can bid for a key.
trait Bidder {
    fn score(&self, key_hash: u64) -> u64;
}

/// The hash of a node's ID.
impl Bidder for u64 {
    #[inline]
    fn score(&self, key_hash: u64) -> u64 {
        let product = u128::from(self ^ key_hash) * 0x9e37_79b9_7f4a_7c15;
        (product >> 64) as u64 ^ product as u64
    }
}

/// The hash of a node's ID, and its weight.
impl Bidder for (u64, f64) {
    /// The bits of positive floating-point numbers sort like the numbers.
    #[inline]
    fn score(&self, key_hash: u64) -> u64 {
        let fraction = ((self.0.score(key_hash) >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
        (-self.1 / fraction.ln()).to_bits()
    }
}

impl<N: Bidder> Rendezvous<N> {
    /// The indexes of the `K` nodes with the highest scores, best first. The index replaces the
    /// lowest bits of a score, so that keeping the best ones takes no branch to mispredict.
    fn best<const K: usize>(&self, key: &[u8]) -> [u16; K] {
        let hash = xxh3_64_with_seed(key, self.seed);
        let mut best = [0; K];
        for (index, node) in self.nodes.iter().enumerate() {
            let mut bid = node.score(hash) & !0xffff | index as u64;
            for kept in &mut best {
                let lower = bid.min(*kept);
                *kept = bid.max(*kept);
                bid = lower;
            }
        }
        best.map(|bid| bid as u16)
    }
}

impl<N: Bidder> Placement for Rendezvous<N> {
    /// The compiler would turn `best::<1>` into SSE2 code, which takes almost twice as long.
    fn primary(&self, key: &[u8]) -> u16 {
        let hash = xxh3_64_with_seed(key, self.seed);
        let mut best = (0, 0);
        for (index, node) in self.nodes.iter().enumerate() {
            let score = node.score(hash);
            if score > best.0 {
                best = (score, index);
            }
        }
        best.1 as u16
    }

    fn owners(&self, key: &[u8], owners: &mut [u16]) -> usize {
        let found = owners.len().min(self.nodes.len());
        let owners = &mut owners[..found];
        match found {
            1 => owners[0] = self.primary(key),
            2 => owners.copy_from_slice(&self.best::<2>(key)),
            _ => owners.copy_from_slice(&self.best::<{ COPIES_MAX as usize }>(key)[..found]),
        }
        found
    }

    fn bytes(&self) -> Option<usize> {
        Some(size_of_val(&*self.nodes))
    }
}
