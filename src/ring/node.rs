//! The properties of a node that matter for placement: identity, zone and weight.
//!
//! Names, addresses and liveness are not known here.

use xxhash_rust::xxh3::xxh3_64;

/// Maximum weight of one node. A node a thousand times as large as another is a typing error, and
/// each unit of weight costs virtual nodes.
pub const WEIGHT_MAX: u32 = 1000;

/// Maximum weight of all nodes together. Each unit takes 32 bytes while the ring is built, and even
/// the largest table has only one slot for each of this many.
pub const TOTAL_WEIGHT_MAX: u64 = 1 << 20;

/// The identity of a node, equal on all machines and after every restart. A [`Ring`] sorts its
/// nodes by it.
///
/// [`Ring`]: super::Ring
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Derives the identity from a name. It uses no seed, so the identity is known before a cluster
    /// exists.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

impl std::fmt::Display for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The zone of a node. Nodes in one zone are expected to fail together, so copies are spread over
/// zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ZoneId(pub u64);

impl ZoneId {
    /// Derives the zone's identity from its name.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

/// A member of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The node's identity.
    pub id: NodeId,
    /// The node's zone.
    pub zone: ZoneId,
    /// The node's capacity in units of the smallest node: 1 to
    /// [`WEIGHT_MAX`].
    pub weight: u32,
}

impl Node {
    /// A node of weight 1 in the unnamed zone.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self { id, zone: ZoneId::default(), weight: 1 }
    }
}
