//! The settings that belong to a cluster rather than to its nodes.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The settings that all nodes of a cluster follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct SettingsReport {
    /// When an operator asked for them, in milliseconds since 1970. Zero if they come from a node's
    /// options.
    pub version: u64,
    /// Copies of each key.
    pub copies: u8,
    /// Whether requests for a key fail while all of its owners are down.
    pub strict_quorum: bool,
}

impl SettingsReport {
    /// Whether both say the same, whenever they were asked for.
    #[must_use]
    pub fn is_like(self, other: Self) -> bool {
        self == Self { version: self.version, ..other }
    }
}

/// The options that give these settings.
impl fmt::Display for SettingsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let strict = if self.strict_quorum { " --strict-quorum" } else { "" };
        write!(f, "--copies {}{strict}", self.copies)
    }
}
