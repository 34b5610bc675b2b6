//! How nodes tell each other the namespaces of their cluster.

use bincode::{BorrowDecode, Encode};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;

/// The namespaces that the sender follows. A receiver with newer ones answers with their definitions.
/// One that has older ones and got no definitions asks for them, by sending its own version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct NamespacesNotice<'a> {
    /// Their version.
    pub version: NamespacesVersion,
    /// Their definitions, as options take them.
    pub definitions: Option<&'a str>,
}

/// Orders lists of namespaces. The latest change wins, and without one the options of the node that
/// served first. The default is for a node that has never served, and loses to all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, BorrowDecode)]
pub struct NamespacesVersion {
    changed_ms: u64,
    /// The earlier the founder began to serve, the greater it is.
    seniority: u64,
    node: u64,
}

impl NamespacesVersion {
    /// The version for the options of a node that starts a cluster at this time.
    #[must_use]
    pub fn of_founder(node: NodeId, time: Timestamp) -> Self {
        Self { changed_ms: 0, seniority: u64::MAX - time.unix_ms(), node: node.0 }
    }

    /// The version after a change that a node makes at this time.
    #[must_use]
    pub fn changed_by(self, node: NodeId, time: Timestamp) -> Self {
        Self {
            changed_ms: time.unix_ms().max(self.changed_ms.saturating_add(1)),
            node: node.0,
            ..self
        }
    }

    /// When an operator last changed the namespaces, in milliseconds since 1970. Zero if none has.
    #[must_use]
    pub fn changed_ms(self) -> u64 {
        self.changed_ms
    }
}
