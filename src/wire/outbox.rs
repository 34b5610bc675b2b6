//! What nodes tell each other about the changes that they pass on to remote caches.

use bincode::{BorrowDecode, Encode};

/// The most regions and servers that a cluster passes changes on to.
pub const OUTBOX_TARGETS_MAX: usize = 1024;

/// What a request has done to a key. A remote that is told of one kind is told of all earlier ones.
/// A flush counts as the delete that [`KeyChange::of_each_key`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, BorrowDecode)]
pub enum KeyChange {
    /// A client has deleted it, whether or not it had an item here.
    Delete,
    /// A client has replaced its value by another one.
    Overwrite,
    /// A client has written it by a command that is not reserved for refills.
    Write,
    /// Anything else after which an older value must not be read, such as an `add` or a `touch`.
    Other,
    /// Another cluster has invalidated it.
    FromRemote,
    /// A client has flushed all keys that begin with it.
    Flush,
    /// Another cluster has invalidated all keys that begin with it.
    FlushFromRemote,
}

impl KeyChange {
    /// Whether the key of this change is a prefix.
    #[must_use]
    pub fn is_of_prefix(self) -> bool {
        self != self.of_each_key()
    }

    /// What has happened to each of the keys.
    #[must_use]
    pub fn of_each_key(self) -> Self {
        match self {
            Self::Flush => Self::Delete,
            Self::FlushFromRemote => Self::FromRemote,
            change => change,
        }
    }
}

/// An entry in the outbox of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct QueuedChange {
    /// Counts the entries of the primary's process, from one.
    pub number: u64,
    /// What has happened to the key.
    pub change: KeyChange,
}

/// The state of the sender's outbox. There is no answer. All times are by the clock of versions, in
/// Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub struct OutboxReport {
    /// When the sender's process started. Another value means that the earlier outbox is lost.
    pub started_ms: u64,
    /// The sender stops, and has delivered everything.
    pub is_closed: bool,
    /// One entry for each target.
    pub targets: Vec<TargetProgress>,
}

/// How far a node has got with one region, or one server of a fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct TargetProgress {
    /// A hash of the target's name.
    pub target: u64,
    /// Entries up to this number are delivered, or covered by the flush.
    pub settled: u64,
    /// Whether the target has yet to be flushed.
    pub owes_flush: bool,
    /// The target has all changes that the sender has made before this time.
    pub current_until_ms: u64,
    /// This cluster has all invalidations that the target has made before this time. Zero if it has
    /// never been heard.
    pub heard_until_ms: u64,
    /// When this cluster last dropped the items that the target may have invalidated.
    pub dropped_at_ms: u64,
}
