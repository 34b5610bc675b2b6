//! How a write is recognised when it is sent again, by a proxy or by a node.

use bincode::{BorrowDecode, Encode};

/// Tells a write from all others of its key. Whoever accepts the write from a client chooses it. No other
/// write of the key has the same lower 52 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct WriteId(pub u64);

/// Names a write that is sent to a node, and says why it is being sent.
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
/// as it is, copies it to the other owners again, and replies with the outcome in the receipt.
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
    /// the receipts prove that the item is the one that the write has left. The write must be past its deadline
    /// or answered.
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
