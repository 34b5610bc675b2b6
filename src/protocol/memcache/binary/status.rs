//! Status codes of binary replies.

/// The status of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The request succeeded.
    Done,
    /// The item does not exist.
    NotFound,
    /// The item already exists, or has another CAS token.
    Exists,
    /// The value is too large.
    TooLarge,
    /// The request is invalid.
    Invalid,
    /// There is no item to append to.
    NotStored,
    /// The value is not a number.
    NotNumeric,
    /// The connection is not authenticated, or authentication failed.
    Unauthenticated,
    /// The command is unknown.
    Unknown,
    /// There is no memory for the item, even after evictions.
    NoRoom,
    /// The server is overloaded.
    Busy,
    /// A temporary failure: the client may retry.
    Temporary,
}

impl Status {
    /// The code in the header.
    #[must_use]
    pub fn code(self) -> u16 {
        match self {
            Self::Done => 0x00,
            Self::NotFound => 0x01,
            Self::Exists => 0x02,
            Self::TooLarge => 0x03,
            Self::Invalid => 0x04,
            Self::NotStored => 0x05,
            Self::NotNumeric => 0x06,
            Self::Unauthenticated => 0x20,
            Self::Unknown => 0x81,
            Self::NoRoom => 0x82,
            Self::Busy => 0x85,
            Self::Temporary => 0x86,
        }
    }

    /// The text that the reply contains.
    #[must_use]
    pub fn text(self) -> &'static [u8] {
        match self {
            Self::Done => b"",
            Self::NotFound => b"Not found",
            Self::Exists => b"Data exists for key.",
            Self::TooLarge => b"Too large.",
            Self::Invalid => b"Invalid arguments",
            Self::NotStored => b"Not stored.",
            Self::NotNumeric => b"Non-numeric server-side value for incr or decr",
            Self::Unauthenticated => b"Auth failure.",
            Self::Unknown => b"Unknown command",
            Self::NoRoom => b"Out of memory",
            Self::Busy => b"Too many requests a second",
            Self::Temporary => b"Temporary failure",
        }
    }
}
