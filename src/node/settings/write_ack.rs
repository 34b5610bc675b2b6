//! The number of owners that must have a write before it is acknowledged.

use std::fmt;

/// How many live owners of a key must have a write before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum WriteAck {
    /// Only the primary.
    One,
    /// More than half of the live owners.
    #[default]
    Quorum,
    /// All live owners.
    All,
}

impl fmt::Display for WriteAck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::One => "one",
            Self::Quorum => "quorum",
            Self::All => "all",
        })
    }
}

impl WriteAck {
    /// How many of the live owners other than the primary must acknowledge a write.
    pub(crate) fn required_acks(self, others: usize) -> u8 {
        match self {
            Self::One => 0,
            Self::Quorum => others.div_ceil(2) as u8,
            Self::All => others as u8,
        }
    }

    /// How many of the live owners other than the primary must answer a read in its place. With
    /// that many answers, at least one has every acknowledged write.
    pub(crate) fn required_read_answers(self, others: usize) -> u8 {
        match self {
            // The primary may have been the only owner with the write.
            Self::One => 1,
            Self::Quorum | Self::All => {
                (others as u8 + 1).saturating_sub(self.required_acks(others))
            }
        }
    }
}
