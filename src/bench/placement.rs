//! The common interface of all key placement algorithms.

use super::keys::Keys;
use ringcached_ring::{Layout, Node};
use std::hint::black_box;

/// The input from which a placement is built.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The nodes. Their order defines the node indexes.
    pub nodes: Vec<Node>,
    /// The seed, the copies, and the parameters that only some algorithms use.
    pub layout: Layout,
}

/// A placement of keys on the nodes of one [`Setup`]. Nodes are identified by their index in that
/// setup.
pub trait Placement {
    /// The primary of `key`.
    fn primary(&self, key: &[u8]) -> u16;

    /// Writes the distinct owners of `key` into `owners`, primary first, and returns their number.
    /// Algorithms without replication write one.
    fn owners(&self, key: &[u8], owners: &mut [u16]) -> usize {
        owners[0] = self.primary(key);
        1
    }

    /// The memory that the placement uses, if it is known.
    fn bytes(&self) -> Option<usize> {
        None
    }

    /// Looks up the primary of every key and returns the sum. A default method is compiled once for
    /// each implementation. The calls in the loop are therefore direct and can be inlined, as in a
    /// user's program.
    fn look_up_all(&self, keys: &Keys) -> u64 {
        keys.iter().fold(0, |sum, key| sum.wrapping_add(u64::from(self.primary(black_box(key)))))
    }

    /// Looks up all owners of every key and returns a sum that depends on them.
    fn look_up_all_owners(&self, keys: &Keys, copies: usize) -> u64 {
        let mut owners = [0_u16; ringcached_ring::COPIES_MAX as usize];
        keys.iter().fold(0, |sum, key| {
            let found = self.owners(black_box(key), &mut owners[..copies]);
            sum.wrapping_add(u64::from(black_box(&owners)[found - 1]))
        })
    }

    /// Looks up keys one after the other, where each key depends on the result before. The loop
    /// measures the latency of one lookup, not the throughput of many overlapping ones.
    fn look_up_chained(&self, keys: &Keys) -> u64 {
        let mut next = 0;
        let mut sum = 0_u64;
        while let Some(key) = keys.at(next) {
            let owner = self.primary(key);
            sum = sum.wrapping_add(u64::from(owner));
            // No owner has this index, but the processor has to wait for the result.
            next += 1 + usize::from(black_box(owner) == u16::MAX);
        }
        sum
    }
}

/// How an algorithm finds a key's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// Virtual nodes on a ring.
    VnodeRing,
    /// A lookup table filled from permutations.
    Table,
    /// Arithmetic on numbered nodes. Only the last node can leave without moving other keys.
    Numbered,
    /// A score of every node for every key; the best score wins.
    Rendezvous,
}

/// The description of one algorithm.
#[derive(Clone, Copy, Debug)]
pub struct Algorithm {
    /// The name for `--algo`.
    pub name: &'static str,
    /// The paper or library that defines the algorithm, or the crate that implements it.
    pub origin: &'static str,
    /// The hash function that the algorithm uses here.
    pub hash: &'static str,
    /// How the algorithm finds a key's node.
    pub family: Family,
    /// Whether the algorithm supports node weights.
    pub weighted: bool,
    /// Whether the algorithm returns distinct owners for several copies.
    pub replicated: bool,
    /// The parts of the layout that the algorithm uses, besides the seed and the copies.
    pub parameters: &'static [Parameter],
    /// Builds the placement. The error says why the algorithm does not support this setup.
    pub build: fn(&Setup) -> Result<Box<dyn Placement>, String>,
}

impl Algorithm {
    /// The number of owners that the algorithm gives each key in this setup.
    pub(crate) fn copies(&self, setup: &Setup) -> u8 {
        let nodes = u8::try_from(setup.nodes.len()).unwrap_or(u8::MAX);
        if self.replicated { setup.layout.copies.min(nodes) } else { 1 }
    }
}

/// A part of the layout that only some algorithms use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parameter {
    /// The points on the ring for each unit of weight.
    Vnodes,
    /// The size of the lookup table.
    Slots,
    /// How far a node may be filled above its fair share.
    Bound,
}
