//! Which keys are in the sample.

use ringcached_ring::KeyHash;

/// Samples the keys whose hash ends in a number of zero bits. The greater of two values is the
/// sparser sample, and all its keys are in the other one too. The default samples every key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SampleRate(u8);

/// Enough for a node with a million million items.
const ZERO_BITS_MAX: u8 = 30;

impl SampleRate {
    /// Samples one key in two to the power of `zero_bits`.
    #[must_use]
    pub fn new(zero_bits: u8) -> Self {
        Self(zero_bits.min(ZERO_BITS_MAX))
    }

    /// The argument of [`SampleRate::new`].
    #[must_use]
    pub fn zero_bits(self) -> u8 {
        self.0
    }

    /// The number of keys that each sampled one stands for.
    #[must_use]
    pub fn one_in(self) -> u64 {
        1 << self.0
    }

    /// The bits that are zero in the hash of a sampled key. The ring uses those at the other end.
    #[must_use]
    pub fn mask(self) -> u64 {
        self.one_in() - 1
    }

    /// Whether a key is in the sample.
    #[must_use]
    pub fn includes(self, hash: KeyHash) -> bool {
        hash.0 & self.mask() == 0
    }

    pub(crate) fn halved(self) -> Self {
        Self::new(self.0 + 1)
    }

    pub(crate) fn doubled(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}
