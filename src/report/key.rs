//! Reports on one key, and on the owners of the slots.

use serde::{Deserialize, Serialize};

/// A key with all its copies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct KeyReport {
    /// The key, encoded as in a URI.
    pub key: String,
    /// The hash of the key, in hexadecimal.
    pub hash: String,
    /// The slot of the key.
    pub slot: u64,
    /// Slots of the ring.
    pub slots: u64,
    /// The copy of each owner. The primary comes first.
    pub copies: Vec<CopyReport>,
}

/// The copy of a key on one of its owners.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct CopyReport {
    /// The name of the node.
    pub node: String,
    /// Whether the node executes requests for the key.
    pub is_primary: bool,
    /// Whether the node answered. If not, nothing is known of its copy.
    pub answered: bool,
    /// The item. None if the node has none.
    pub item: Option<ItemReport>,
}

/// An item without its value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ItemReport {
    /// The version of the last write, in 16 hexadecimal digits. A newer item has a greater one.
    pub version: String,
    /// Time since the last write, in seconds.
    pub age_s: f64,
    /// Time until the item expires. None if it never does.
    pub expires_in_s: Option<f64>,
    /// Length of the value.
    pub value_bytes: u64,
}

/// The owners of some slots, evenly spaced over the ring, to draw it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RingMap {
    /// Slots of the ring.
    pub slots: u64,
    /// The names of the nodes.
    pub nodes: Vec<String>,
    /// The owners of each of these slots as indexes of `nodes`, the primary first. A list is empty
    /// if all owners are down.
    pub owners: Vec<Vec<u16>>,
}
