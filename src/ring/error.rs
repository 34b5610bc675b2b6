//! Errors of building or comparing rings.

use super::NodeId;
use crate::layout::{BOUND_PERMILLE_MAX, SLOT_BITS_MAX, SLOT_BITS_MIN, VNODES_MAX};
use crate::node::{TOTAL_WEIGHT_MAX, WEIGHT_MAX};
use crate::owners::{COPIES_MAX, NODES_MAX};
use std::fmt;

/// A ring could not be built or compared, because the input is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingError {
    /// There are no nodes.
    NoNodes,
    /// There are more nodes than 16-bit owner indexes can address.
    TooManyNodes(usize),
    /// Two nodes have the same identity.
    DuplicateNode(NodeId),
    /// A node's weight is zero or too large.
    Weight(NodeId, u32),
    /// The weights of all nodes add up to too much.
    TotalWeight(u64),
    /// The number of virtual nodes per unit of weight is out of range.
    Vnodes(u32),
    /// The number of slots is out of range; it is given as a power of two.
    SlotBits(u8),
    /// The number of copies is zero, or larger than a cell can hold.
    Copies(u8),
    /// The load bound is so high that it has no effect.
    Bound(u32),
    /// A list of nodes lacks a node of the ring.
    MissingNode(NodeId),
    /// Two rings differ in seed or slot count, so their slots hold different keys.
    OtherSlots,
}

impl fmt::Display for RingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes => write!(f, "a ring needs at least one node"),
            Self::TooManyNodes(nodes) => {
                write!(f, "{nodes} nodes: a ring holds at most {NODES_MAX}")
            }
            Self::DuplicateNode(id) => write!(f, "node {id} is listed twice"),
            Self::Weight(id, weight) => {
                write!(f, "node {id} has weight {weight}: it must be 1 to {WEIGHT_MAX}")
            }
            Self::TotalWeight(weight) => {
                write!(f, "the weights add up to {weight}: the limit is {TOTAL_WEIGHT_MAX}")
            }
            Self::Vnodes(vnodes) => {
                write!(f, "{vnodes} virtual nodes per weight: it must be 1 to {VNODES_MAX}")
            }
            Self::SlotBits(bits) => {
                write!(f, "2^{bits} slots: it must be 2^{SLOT_BITS_MIN} to 2^{SLOT_BITS_MAX}")
            }
            Self::Copies(copies) => {
                write!(f, "{copies} copies: it must be 1 to {COPIES_MAX}")
            }
            Self::Bound(permille) => write!(
                f,
                "a bound of {permille} thousandths of the fair share: \
                 it must be 0 to {BOUND_PERMILLE_MAX}"
            ),
            Self::MissingNode(id) => write!(f, "node {id} is on the ring but not in the list"),
            Self::OtherSlots => {
                write!(f, "the rings differ in seed or slot count: their slots hold different keys")
            }
        }
    }
}

impl std::error::Error for RingError {}
