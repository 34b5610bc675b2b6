//! The parameters of a cluster's ring. All nodes need equal parameters to compute equal rings.

use super::RingError;
use crate::owners::COPIES_MAX;

/// Maximum virtual nodes per unit of weight. Once a ring has several for each slot, more make no
/// difference.
pub const VNODES_MAX: u32 = 1 << 14;

/// Minimum slots of a ring, as a power of two.
pub const SLOT_BITS_MIN: u8 = 8;

/// Maximum slots of a ring, as a power of two. A table of 2^20 slots takes 2 to 8 MiB; in a larger
/// one, each lookup would miss the CPU caches.
pub const SLOT_BITS_MAX: u8 = 20;

/// Slots of the default layout, as a power of two.
pub(super) const SLOT_BITS_DEFAULT: u8 = 16;

/// Maximum load bound above the fair share, in thousandths: ten times the fair share. A higher
/// bound is as good as none.
pub const BOUND_PERMILLE_MAX: u32 = 9000;

/// How far a node's load may be from its fair share, in either direction. It applies both to the
/// primaries and to all copies. A tighter bound moves more keys when the nodes change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bound {
    /// Thousandths of the fair share, or one slot if that is more.
    Permille(u32),
    /// No bound, as in a plain virtual-node ring: the next nodes clockwise own the slot.
    Unlimited,
}

/// The notation of `--bound` and cluster files.
impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Permille(permille) => write!(f, "{}%", f64::from(*permille) / 10.0),
            Self::Unlimited => write!(f, "none"),
        }
    }
}

/// The parameters of a ring, fixed when a cluster is created.
///
/// A change of any parameter moves keys. Another seed or slot count moves all keys to other slots.
/// For the other parameters only the slots move whose owners differ between the old and the new
/// ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Layout {
    /// Seed of the hashes of keys and points. A secret seed keeps clients from aiming keys at one
    /// node.
    pub seed: u64,
    /// The ring has `2^slot_bits` slots.
    pub slot_bits: u8,
    /// Virtual nodes per unit of weight.
    pub vnodes: u32,
    /// How far a node's load may be from its fair share.
    pub bound: Bound,
    /// Owners per slot, if there are enough nodes.
    pub copies: u8,
}

impl Default for Layout {
    /// The values chosen by the measurements in decision 2.
    fn default() -> Self {
        Self {
            seed: 0,
            slot_bits: SLOT_BITS_DEFAULT,
            vnodes: 8192,
            bound: Bound::Permille(12),
            copies: 2,
        }
    }
}

impl Layout {
    /// The slot bits that keep balance and movement as good as in the default layout, for a cluster
    /// of up to `nodes` nodes. Choose them for the size that the cluster may grow to.
    #[must_use]
    pub fn slot_bits_for(nodes: usize) -> u8 {
        match nodes {
            0..=128 => 16,
            129..=400 => 18,
            _ => 20,
        }
    }

    /// Number of slots.
    #[must_use]
    pub fn slots(&self) -> u32 {
        1 << self.slot_bits
    }

    /// Checks that all parameters are within their limits.
    ///
    /// # Errors
    /// Names the first parameter that is out of range.
    pub fn check(&self) -> Result<(), RingError> {
        if !(SLOT_BITS_MIN..=SLOT_BITS_MAX).contains(&self.slot_bits) {
            return Err(RingError::SlotBits(self.slot_bits));
        }
        if !(1..=VNODES_MAX).contains(&self.vnodes) {
            return Err(RingError::Vnodes(self.vnodes));
        }
        if !(1..=COPIES_MAX).contains(&self.copies) {
            return Err(RingError::Copies(self.copies));
        }
        match self.bound {
            Bound::Permille(permille) if permille > BOUND_PERMILLE_MAX => {
                Err(RingError::Bound(permille))
            }
            _ => Ok(()),
        }
    }
}
