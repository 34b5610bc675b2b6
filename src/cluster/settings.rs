//! The settings that belong to a cluster rather than to its nodes.

/// What all nodes of a cluster have to agree on. The first node's options decide at first. After that,
/// the settings travel with the ring, and change by a ring change.
///
/// Of two requests for a change, the greater one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterSettings {
    /// When an operator asked for these settings, in milliseconds since 1970. Zero for a node's options.
    pub version: u64,
    /// How many nodes keep each key.
    pub copies: u8,
    /// Whether only the owners of a key serve it, even if all of them are down.
    pub strict_quorum: bool,
}

impl ClusterSettings {
    /// The settings of a new cluster with this many copies, and otherwise the defaults.
    #[must_use]
    pub const fn with_copies(copies: u8) -> Self {
        Self { version: 0, copies, strict_quorum: false }
    }

    /// Whether both say the same, whenever they were asked for.
    #[must_use]
    pub fn is_like(self, other: Self) -> bool {
        self == Self { version: self.version, ..other }
    }

    /// Whether some nodes that hold keys by the earlier settings, as owners or as fallback nodes, would
    /// stop doing so. That has to wait while a node is down, because theirs may be the only live copies.
    pub(super) fn drops_holders_of(self, earlier: Self) -> bool {
        self.copies < earlier.copies || self.strict_quorum && !earlier.strict_quorum
    }
}
