//! How a node gets the namespaces of its cluster, if its own configuration has others.

use bincode::{BorrowDecode, Encode};

/// A request for namespaces, or the answer of a node that has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum NamespacesNotice<'a> {
    /// The sender lacks the namespaces with this fingerprint.
    Wanted(u64),
    /// Their definitions.
    Definitions(&'a str),
}
