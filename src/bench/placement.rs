//! The common interface of all key placement algorithms.

use super::keys::Keys;
use super::tuning::Parameter;
use ringcached_ring::{COPIES_MAX, KeyHash, Layout, Node};
use std::hint::black_box;

/// The input from which a placement is built.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The nodes. Their order defines the node indexes.
    pub(crate) nodes: Vec<Node>,
    /// The seed, the copies, and the parameters that only some algorithms use.
    pub(crate) layout: Layout,
}

impl Setup {
    /// Sorts the nodes by ID, as a ring does, so that no algorithm has to translate its indexes.
    #[must_use]
    pub fn new(mut nodes: Vec<Node>, layout: Layout) -> Self {
        nodes.sort_unstable_by_key(|node| node.id);
        Self { nodes, layout }
    }

    /// The number of owners of each key.
    pub(crate) fn copies(&self) -> usize {
        self.nodes.len().min(self.layout.copies.into())
    }
}

/// A placement of keys on the nodes of one [`Setup`]. Nodes are identified by their index in that
/// setup.
pub trait Placement {
    /// The primary of `key`.
    fn primary(&self, key: &[u8]) -> u16;

    /// Writes the distinct owners of `key` into `owners`, primary first, and returns their number.
    /// Ask for no more than the setup's copies. Algorithms without replication write one.
    fn owners(&self, key: &[u8], owners: &mut [u16]) -> usize {
        owners[0] = self.primary(key);
        1
    }

    /// The placement after the nodes have changed, if it depends on this one. Most algorithms need
    /// no history, and are built again instead.
    fn updated(&self, _setup: &Setup) -> Option<Box<dyn Placement>> {
        None
    }

    /// The memory that the placement uses, if it is known.
    fn bytes(&self) -> Option<usize> {
        None
    }

    /// Looks up the primary of every key and returns the sum. A default method is compiled once for
    /// each implementation. The calls in the loop are therefore direct and can be inlined, as in a
    /// user's program. No algorithm overrides the timed loops.
    fn look_up_all(&self, keys: &Keys) -> u64 {
        keys.iter().fold(0, |sum, key| sum.wrapping_add(u64::from(self.primary(black_box(key)))))
    }

    /// Looks up all owners of every key and returns their sum.
    fn look_up_all_owners(&self, keys: &Keys, copies: usize) -> u64 {
        match copies {
            1 => self.look_up_all(keys),
            2 => sum_of_owners::<2>(self, keys),
            3 => sum_of_owners::<3>(self, keys),
            _ => sum_of_owners::<{ COPIES_MAX as usize }>(self, keys),
        }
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
    /// Whether the algorithm returns distinct owners for several copies.
    pub replicated: bool,
    /// The parts of the layout that the algorithm uses, besides the seed and the copies.
    pub parameters: &'static [Parameter],
    /// Builds the placement. The error says why the algorithm does not support this setup.
    pub build: fn(&Setup) -> Result<Box<dyn Placement>, String>,
}

/// The hash of a key, for every algorithm that accepts ours. It is most of a table lookup's time, so
/// the compiler would pick the winner if it were free to inline it in one loop and not in another.
#[inline(never)]
pub(crate) fn key_hash(seed: u64, key: &[u8]) -> u64 {
    KeyHash::new(seed, key).0
}

fn sum_of_owners<const COPIES: usize>(placement: &(impl Placement + ?Sized), keys: &Keys) -> u64 {
    keys.iter().fold(0, |sum, key| {
        let mut owners = [0; COPIES];
        placement.owners(black_box(key), &mut owners);
        owners.into_iter().map(u64::from).fold(sum, u64::wrapping_add)
    })
}
