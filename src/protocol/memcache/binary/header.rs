//! The header of binary requests.

/// The first byte of a request.
pub const REQUEST_MAGIC: u8 = 0x80;

/// Length of a header in bytes.
pub const HEADER_BYTES: usize = 24;

/// The header of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The command.
    pub opcode: u8,
    /// Length of the key in bytes.
    pub key_len: usize,
    /// Length of the extras in bytes.
    pub extras_len: usize,
    /// Length of extras, key and value together in bytes.
    pub body_len: usize,
    /// A value that the reply returns unchanged.
    pub opaque: u32,
    /// The command only applies if the item has this CAS token; zero matches any.
    pub cas: u64,
}

impl Header {
    /// Parses a header. The caller has already checked the first byte.
    #[inline]
    pub(super) fn read(bytes: &[u8; HEADER_BYTES]) -> Self {
        let [_, opcode, key_0, key_1, extras_len, _, _, _, rest @ ..] = *bytes;
        let [len_0, len_1, len_2, len_3, o_0, o_1, o_2, o_3, cas @ ..] = rest;
        Self {
            opcode,
            key_len: usize::from(u16::from_be_bytes([key_0, key_1])),
            extras_len: usize::from(extras_len),
            body_len: u32::from_be_bytes([len_0, len_1, len_2, len_3]) as usize,
            opaque: u32::from_be_bytes([o_0, o_1, o_2, o_3]),
            cas: u64::from_be_bytes(cas),
        }
    }

    /// Length of the request up to its value: header, extras and key.
    #[inline]
    #[must_use]
    pub fn head_len(&self) -> usize {
        HEADER_BYTES + self.extras_len + self.key_len
    }

    /// Length of the value in bytes. Returns none if the lengths contradict each other.
    #[inline]
    #[must_use]
    pub fn value_len(&self) -> Option<usize> {
        self.body_len.checked_sub(self.extras_len + self.key_len)
    }
}
