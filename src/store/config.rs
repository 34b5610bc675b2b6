//! The configuration of a store.

/// The configuration of a [`Store`](crate::Store).
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Bytes that the store may use, with all overhead.
    pub memory: u64,
    /// Bytes of the largest item that is accepted.
    pub item_bytes_max: usize,
    /// The cluster's hash seed. The store needs it to hash the keys of items that it moves.
    pub seed: u64,
    /// Binary logarithm of the number of slots that have a digest.
    pub slot_bits: u8,
    /// The node's identity. Its lowest bits become part of every version.
    pub node: u64,
    /// Whether items may be evicted to make room for others.
    pub evicts: bool,
}
