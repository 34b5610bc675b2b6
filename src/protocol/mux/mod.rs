//! The multiplexed protocol, which proxies and the Rust client speak with nodes.
//!
//! memcached's protocols answer in order, and cannot say that a write is being sent again. Here each request has a
//! number and a deadline, replies may overtake each other, and writes have IDs. So one connection can carry the
//! requests of many clients, and a client that loses a node can retry its writes through another.
//!
//! A client logs in as usual, and sends the line `multiplex VERSION`. After the reply `OK`, both sides
//! send frames: the lengths of a head and of a body, the head in bincode, and the body.

mod reply;
mod request;

pub use reply::{MuxFormat, MuxMember, MuxMemberState, MuxReply, MuxResult, NodeLimits, NodeUsage};
pub use request::{FlushTiming, MuxFlush, MuxItem, MuxRequest, MuxSlowRequest, ProxyStats};

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bincode::{BorrowDecode, Encode};

/// The version of the protocol that this program speaks.
pub const MUX_VERSION: u64 = 1;

/// The maximum size of a frame's head, which is several times the length of the longest key.
pub const HEAD_BYTES_MAX: usize = 1024;

/// The maximum size of a body: the largest value that any server can store.
pub const BODY_BYTES_MAX: usize = 1 << 30;

/// Two bytes for the length of the head, and four for that of the body.
const PREFIX_BYTES: usize = 6;

/// bincode's limit counts each integer at its full width, not as a varint, so it must exceed the encoded size.
const CODEC: Configuration<LittleEndian, Varint, Limit<{ 2 * HEAD_BYTES_MAX }>> =
    bincode::config::standard().with_limit();

/// A frame whose head has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MuxFrame<H> {
    /// The decoded head.
    pub head: H,
    /// The number of bytes before the frame's body, including the length prefix.
    pub head_len: usize,
    /// The length of the frame's body, which may not have arrived yet.
    pub body_len: usize,
}

/// The input is not a valid frame. Nothing after it can be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidFrame;

impl<'a, H: BorrowDecode<'a, ()>> MuxFrame<H> {
    /// Reads the frame at the start of the input. Returns none if its head is incomplete.
    ///
    /// # Errors
    /// If a length exceeds its limit, or the head cannot be decoded.
    #[inline]
    pub fn parse(input: &'a [u8]) -> Result<Option<Self>, InvalidFrame> {
        let Some((&[h0, h1, body @ ..], rest)) = input.split_first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let head_len = usize::from(u16::from_le_bytes([h0, h1]));
        let body_len = u32::from_le_bytes(body) as usize;
        if head_len > HEAD_BYTES_MAX || body_len > BODY_BYTES_MAX {
            return Err(InvalidFrame);
        }
        let Some(head) = rest.get(..head_len) else { return Ok(None) };
        // A later version may add fields at the end of a head.
        let (head, _) = bincode::borrow_decode_from_slice(head, CODEC).map_err(|_| InvalidFrame)?;
        Ok(Some(Self { head, head_len: PREFIX_BYTES + head_len, body_len }))
    }

    /// Returns the frame's body from the `input` that the frame was parsed from, or `None` if the body is incomplete.
    #[inline]
    #[must_use]
    pub fn body(&self, input: &'a [u8]) -> Option<&'a [u8]> {
        input[self.head_len..].get(..self.body_len)
    }
}

/// Appends a frame's length prefix and head. The caller appends the body.
#[inline]
fn write_head(head: &impl Encode, body_len: usize, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; PREFIX_BYTES]);
    write_value(head, out);
    let head_len = out.len() - start - PREFIX_BYTES;
    debug_assert!(head_len <= HEAD_BYTES_MAX, "a head of {head_len} bytes");
    out[start..][..2].copy_from_slice(&(head_len as u16).to_le_bytes());
    out[start + 2..][..4].copy_from_slice(&(body_len as u32).to_le_bytes());
}

#[inline]
fn write_value(value: &impl Encode, out: &mut Vec<u8>) {
    let written = bincode::encode_into_writer(value, HeadWriter(out), CODEC);
    debug_assert!(written.is_ok(), "{written:?}");
}

struct HeadWriter<'a>(&'a mut Vec<u8>);

impl Writer for HeadWriter<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item::{Get, Key, Op, Response, Wanted};
    use crate::item::{WriteAttempt, WriteId, WriteTag};

    fn get() -> MuxRequest<'static> {
        MuxRequest::Item(MuxItem {
            number: 7,
            is_batched_with_previous: false,
            deadline_ms: 200,
            clock_s: 9,
            budget_bytes: 100,
            write: Some(WriteTag {
                id: WriteId(5),
                attempt: WriteAttempt::Retry { first_sent_ms: 6 },
            }),
            key: Key::new(b"k").unwrap(),
            op: Op::Get(Get::default()),
            wanted: Wanted::VALUE,
        })
    }

    #[test]
    fn frames_have_fixed_bytes() {
        let mut bytes = Vec::new();
        get().write_head(0, &mut bytes);
        assert_eq!(
            bytes,
            [20, 0, 0, 0, 0, 0, 0, 7, 0, 200, 9, 100, 1, 5, 1, 6, 1, b'k', 0, 0, 0, 0, 1, 1, 0, 0]
        );
        bytes.clear();
        let result = MuxResult::Done(Response::NOT_FOUND);
        MuxReply::Item { number: 7, result }.write_head(3, &mut bytes);
        assert_eq!(bytes, [6, 0, 3, 0, 0, 0, 0, 7, 0, 1, 0, 0]);
    }

    #[test]
    fn a_frame_is_read_once_its_head_is_complete() {
        let mut bytes = Vec::new();
        get().write_head(2, &mut bytes);
        for len in 0..bytes.len() {
            assert_eq!(MuxFrame::<MuxRequest<'_>>::parse(&bytes[..len]), Ok(None));
        }
        let frame = MuxFrame::<MuxRequest<'_>>::parse(&bytes).unwrap().unwrap();
        assert_eq!((frame.body(&bytes), frame.head), (None, get()));
    }

    #[test]
    fn excessive_lengths_and_unknown_heads_are_refused() {
        for bytes in [&[1, 4, 0, 0, 0, 0][..], &[1, 0, 1, 0, 0, 64], &[1, 0, 0, 0, 0, 0, 99]] {
            assert_eq!(MuxFrame::<MuxRequest<'_>>::parse(bytes), Err(InvalidFrame));
        }
    }
}
