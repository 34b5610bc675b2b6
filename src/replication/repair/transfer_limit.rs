//! The speed limit of slot transfers.

use std::fmt;

/// How fast a node transfers slots to other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransferLimit {
    /// As fast as possible without a noticeable effect on clients.
    #[default]
    Auto,
    /// At most this many bytes per second.
    BytesPerS(u64),
    /// Without a limit.
    None,
}

impl fmt::Display for TransferLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::BytesPerS(bytes) => bytes.fmt(f),
            Self::None => f.write_str("none"),
        }
    }
}
