//! How a write is recognised when it is sent again: it has an ID, and its copies carry a receipt.

use crate::DecodeError;
use crate::sync::field;
use bincode::{BorrowDecode, Encode};
use ringcached_protocol::item::{Outcome, Version};
use ringcached_ring::KeyHash;

/// Tells a write from all others of its key. Whoever accepts the write from a client chooses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct WriteId(pub u64);

/// Names a forwarded write, and says why it is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct WriteTag {
    /// The write's ID, which all attempts share.
    pub id: WriteId,
    /// What the receiver is to do if the write has not been executed yet.
    pub attempt: WriteAttempt,
}

/// Why a write is being sent. Times are by the clock of versions, in Unix milliseconds.
///
/// After the first attempt, a write may have been executed already. If so, the primary leaves the item
/// as it is, copies it to the other owners again, and replies with the outcome in the [`Receipt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum WriteAttempt {
    /// No node has executed it.
    First {
        /// When it was sent. Its version is going to be no older.
        sent_ms: u64,
    },
    /// Execute it if the receipts prove that no earlier attempt has taken effect, and otherwise fail.
    Retry {
        /// When the first attempt that may have been executed was sent.
        first_sent_ms: u64,
    },
    /// The write has failed, and the operation is the plain delete that takes its place.
    Removal {
        /// An item that was created at this time or later is spared.
        created_before_ms: u64,
    },
    /// It is the first attempt of a proxy, which may have sent a retry through another node since.
    Relayed {
        /// When the proxy sent it. Nodes that pass it on leave this as it is.
        sent_ms: u64,
    },
    /// The write has failed, and may have taken a lock. The operation is a plain delete, which is executed if
    /// the receipts prove that the item is the one that the write has left.
    Undo {
        /// When the first attempt was sent.
        first_sent_ms: u64,
    },
}

impl WriteAttempt {
    /// Whether this is the first attempt, of a [node](Self::First) or of a [proxy](Self::Relayed).
    #[inline]
    #[must_use]
    pub fn is_first(self) -> bool {
        matches!(self, Self::First { .. } | Self::Relayed { .. })
    }

    /// Whether this is a [retry](Self::Retry).
    #[inline]
    #[must_use]
    pub fn is_retry(self) -> bool {
        matches!(self, Self::Retry { .. })
    }

    /// Whether this cleans up after a write that has failed. It is sent until it succeeds, and no client waits.
    #[inline]
    #[must_use]
    pub fn is_cleanup(self) -> bool {
        matches!(self, Self::Removal { .. } | Self::Undo { .. })
    }
}

/// States what a write has made of its key. It stays true even if that write is lost later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The hash of the key.
    pub key: KeyHash,
    /// The write.
    pub write: WriteId,
    /// The version that the write found. If it found none, the highest that the key may have had.
    pub replaced: Version,
    /// The version that it left.
    pub version: Version,
    /// What its client is told.
    pub outcome: Outcome,
}

/// Outcomes are encoded as their position in this list, and the number of a count.
const OUTCOMES: [Outcome; 13] = [
    Outcome::Stored,
    Outcome::Deleted,
    Outcome::Counted { number: 0, created: false },
    Outcome::Counted { number: 0, created: true },
    Outcome::NotFound,
    Outcome::NotStored,
    Outcome::Found { won: false, lost: false },
    Outcome::Found { won: false, lost: true },
    Outcome::Found { won: true, lost: false },
    Outcome::Exists,
    Outcome::NotNumeric,
    Outcome::TooLarge,
    Outcome::NoRoom,
];

/// A [`Receipt`] as it is sent and kept. Hardly any is ever read, so it is only decoded then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedReceipt([u8; Self::BYTES]);

impl EncodedReceipt {
    /// The length of an entry in a list.
    pub const BYTES: usize = 41;

    /// Encodes a receipt.
    #[inline]
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "the list has every outcome")]
    pub fn new(Receipt { key, write, replaced, version, outcome }: Receipt) -> Self {
        let (kind, number) = match outcome {
            Outcome::Counted { number, created } => {
                (Outcome::Counted { number: 0, created }, number)
            }
            Outcome::Found { won, lost } => (Outcome::Found { won, lost: lost && !won }, 0),
            other => (other, 0),
        };
        let position = OUTCOMES.iter().position(|&other| other == kind);
        let mut bytes = [position.expect("the list has every outcome") as u8; Self::BYTES];
        let words = [key.0, write.0, replaced.0, version.0, number];
        for (place, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
            *place = word.to_le_bytes();
        }
        Self(bytes)
    }

    /// Reads a list.
    ///
    /// # Errors
    /// Refuses a list that ends within an entry.
    #[inline]
    pub fn read_list(list: &[u8]) -> Result<impl Iterator<Item = Self>, DecodeError> {
        match list.as_chunks() {
            (entries, []) => Ok(entries.iter().copied().map(Self)),
            _ => Err(DecodeError::Trailing),
        }
    }

    /// The entry for a list.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }

    /// The hash of the key.
    #[inline]
    #[must_use]
    pub fn key(&self) -> KeyHash {
        KeyHash(self.word(0))
    }

    /// The receipt, unless its outcome is one that no node writes.
    #[must_use]
    pub fn decode(&self) -> Option<Receipt> {
        let outcome = match *OUTCOMES.get(usize::from(self.0[Self::BYTES - 1]))? {
            Outcome::Counted { created, .. } => Outcome::Counted { number: self.word(4), created },
            other => other,
        };
        Some(Receipt {
            key: self.key(),
            write: WriteId(self.word(1)),
            replaced: Version(self.word(2)),
            version: Version(self.word(3)),
            outcome,
        })
    }

    #[inline]
    fn word(&self, number: usize) -> u64 {
        u64::from_le_bytes(field(&self.0, 8 * number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECEIPT: Receipt = Receipt {
        key: KeyHash(1),
        write: WriteId(2),
        replaced: Version(3),
        version: Version(4),
        outcome: Outcome::Counted { number: 5, created: true },
    };

    #[test]
    fn the_bytes_of_a_receipt_never_change() {
        let words = [1_u64, 2, 3, 4, 5].map(u64::to_le_bytes).concat();
        assert_eq!(EncodedReceipt::new(RECEIPT).bytes()[..], [&words[..], &[3]].concat());
    }

    #[test]
    fn every_outcome_is_read_as_it_was_written() {
        for outcome in OUTCOMES.into_iter().chain([RECEIPT.outcome]) {
            let receipt = Receipt { outcome, ..RECEIPT };
            assert_eq!(EncodedReceipt::new(receipt).decode(), Some(receipt));
        }
        assert_eq!(EncodedReceipt([0xff; EncodedReceipt::BYTES]).decode(), None);
    }

    #[test]
    fn a_list_that_is_cut_is_refused() {
        let count = |bytes| EncodedReceipt::read_list(&vec![0; bytes]).map(Iterator::count);
        assert_eq!([82, 81].map(count), [Ok(2), Err(DecodeError::Trailing)]);
    }
}
