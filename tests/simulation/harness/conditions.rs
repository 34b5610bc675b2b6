//! Whether the nodes of a run forget items, as a real cache does.

/// How much memory the nodes have, and whether items expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Conditions {
    /// Nothing expires or is evicted.
    #[default]
    Ample,
    /// Half of the keys get short TTLs. The others share slots with them, and must not be lost.
    Expiring,
    /// Half of the keys get short TTLs, and any item or tombstone may be evicted.
    Full,
    /// As `Full`, with namespaces of every kind, which change during the run.
    Namespaces,
}

impl Conditions {
    /// Those that the seeds of a test take turns with.
    pub(crate) const IN_TURN: [Self; 3] = [Self::Ample, Self::Expiring, Self::Full];

    /// The name in `SIMULATION_CONDITIONS`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ample => "ample",
            Self::Expiring => "expiring",
            Self::Full => "full",
            Self::Namespaces => "namespaces",
        }
    }

    pub(crate) fn is_full(self) -> bool {
        matches!(self, Self::Full | Self::Namespaces)
    }

    /// Whether clients give this key short TTLs. They do so if it ends in an odd number.
    pub(crate) fn may_expire(self, key: &str) -> bool {
        self != Self::Ample && key.ends_with(['1', '3', '5', '7', '9'])
    }

    /// Whether this key may miss although nobody deleted it.
    pub(crate) fn may_forget(self, key: &str) -> bool {
        self.is_full() || self.may_expire(key)
    }

    /// The memory of a node, in bytes. Full nodes differ in size, so that one owner often has an
    /// item that another has evicted.
    pub(crate) fn memory_bytes(self, node: usize) -> u64 {
        match self {
            Self::Ample | Self::Expiring => 64 << 20,
            Self::Full | Self::Namespaces => (4 + node as u64 % 3) << 20,
        }
    }
}
