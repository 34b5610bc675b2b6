//! Whether a mirror is worth its invalidations.

/// The requests between nodes that a mirror has lately saved, less those that it has cost.
///
/// A mirror without credit is only revalidated. That costs the writers nothing, and shows how many
/// reads it would have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MirrorCredit(i8);

/// An invalidation is one request, and a write waits for it. So it has to save more than one read.
const CHANGE_COST: i8 = 2;

/// The limits decide how soon a key that starts or stops being written is treated as such.
const CREDIT_MIN: i8 = -8;
const CREDIT_MAX: i8 = 16;

impl MirrorCredit {
    /// The reads that have made a key a candidate are worth one try.
    pub(super) const FIRST: Self = Self(1);

    /// More reads than this make no difference.
    pub(super) const READS_MAX: u8 = (CREDIT_MAX - CREDIT_MIN) as u8;

    /// The credit after reads that the mirror has answered, or could have.
    pub(super) fn after_reads(self, reads: u8) -> Self {
        Self(self.0.saturating_add_unsigned(reads).min(CREDIT_MAX))
    }

    pub(super) fn after_change(self) -> Self {
        Self((self.0 - CHANGE_COST).max(CREDIT_MIN))
    }

    /// A write through this node needs no invalidation, but its value is copied.
    pub(super) fn after_own_write(self) -> Self {
        Self((self.0 - 1).max(CREDIT_MIN))
    }

    pub(super) fn pays_for_invalidations(self) -> bool {
        self.0 > 0
    }
}
