//! The output buffer for replies. Large values are shared with the store and not copied.

use ringcached_store::{SharedValue, StoredItem};
use std::collections::VecDeque;
use std::iter;
use std::ops::Range;

/// Maximum bytes of a worker's reply buffer that are kept between batches. A larger buffer is
/// freed.
pub const OUTPUT_KEPT_BYTES_MAX: usize = 512 << 10;

/// Replies to be sent, in order.
#[derive(Debug, Default)]
pub struct Output {
    bytes: Vec<u8>,
    /// The number of `bytes` that have been sent.
    bytes_sent: usize,
    /// Large values, each with the position in `bytes` before which it is sent.
    shared: VecDeque<(usize, SharedValue)>,
    /// The number of bytes of the first large value that have been sent.
    first_sent: usize,
    /// Unsent bytes of all large values.
    shared_len: usize,
}

impl Output {
    /// The buffer for everything except large values.
    pub fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Appends a value.
    #[expect(clippy::inline_always, reason = "it is on the path of every read, in another crate")]
    #[inline(always)]
    pub fn value(&mut self, item: &StoredItem<'_>) {
        match item.large_value() {
            Some(value) => {
                self.shared_len += value.as_ref().len();
                self.shared.push_back((self.bytes.len(), value));
            }
            None => item.append_value(&mut self.bytes),
        }
    }

    /// The number of unsent bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len() - self.bytes_sent + self.shared_len
    }

    /// Bytes of memory that are not shared with the store.
    #[must_use]
    pub fn own_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Bytes of memory that the output keeps in use. A large value counts in full until its last
    /// byte is sent, because the store may have dropped it.
    pub(super) fn held(&self) -> usize {
        let shared = self.shared.iter().map(|(_, value)| value.as_ref().len());
        self.bytes.len() + shared.sum::<usize>()
    }

    /// Whether all bytes have been sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The unsent bytes, if they are in one piece.
    pub(super) fn single_piece(&self) -> Option<&[u8]> {
        self.shared.is_empty().then(|| &self.bytes[self.bytes_sent..])
    }

    /// The unsent bytes in pieces, none of which is empty.
    pub(super) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let mut bytes_from = self.bytes_sent;
        let mut shared_from = self.first_sent;
        let pairs = self.shared.iter().flat_map(move |(at, value)| {
            let bytes = &self.bytes[std::mem::replace(&mut bytes_from, *at)..*at];
            [bytes, &value.as_ref()[std::mem::take(&mut shared_from)..]]
        });
        let last = self.shared.back().map_or(self.bytes_sent, |&(at, _)| at);
        let pieces = pairs.chain(iter::once(&self.bytes[last..]));
        pieces.filter(|piece| !piece.is_empty())
    }

    /// Marks this many bytes as sent.
    pub(super) fn advance(&mut self, mut sent: usize) {
        debug_assert!(sent <= self.len(), "more bytes sent than were waiting");
        while let Some((at, value)) = self.shared.front() {
            let before = (at - self.bytes_sent).min(sent);
            self.bytes_sent += before;
            sent -= before;
            let left = value.as_ref().len() - self.first_sent;
            if self.bytes_sent < *at || sent < left {
                self.first_sent += sent;
                self.shared_len -= sent;
                return;
            }
            self.shared_len -= left;
            sent -= left;
            self.first_sent = 0;
            self.shared.pop_front();
        }
        self.bytes_sent += sent;
    }

    /// Removes everything and keeps some of the memory for the next batch.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(OUTPUT_KEPT_BYTES_MAX);
        self.shared.clear();
        self.bytes_sent = 0;
        self.first_sent = 0;
        self.shared_len = 0;
    }

    /// Appends `other`, with byte ranges of it replaced by texts. The ranges have to be in order and
    /// must not overlap. Large values inside a range are left out. Nothing of `other` may have been
    /// sent yet.
    pub fn append_replacing<'t>(
        &mut self,
        other: Self,
        texts: impl Iterator<Item = (Range<usize>, &'t [u8])> + Clone,
    ) {
        debug_assert_eq!((other.bytes_sent, other.first_sent), (0, 0), "nothing is sent yet");
        let old = other.bytes;
        let mut shared = other.shared.into_iter().peekable();
        let more: usize = texts.clone().map(|(_, text)| text.len()).sum();
        self.bytes.reserve(old.len() + more);
        self.shared_len += other.shared_len;
        let mut from = 0;
        for (range, text) in texts {
            while let Some((at, value)) = shared.next_if(|(at, _)| *at <= range.start) {
                self.shared.push_back((at - from + self.bytes.len(), value));
            }
            while let Some((_, value)) = shared.next_if(|(at, _)| *at < range.end) {
                self.shared_len -= value.as_ref().len();
            }
            self.bytes.extend_from_slice(&old[from..range.start]);
            self.bytes.extend_from_slice(text);
            from = range.end;
        }
        for (at, value) in shared {
            self.shared.push_back((at - from + self.bytes.len(), value));
        }
        self.bytes.extend_from_slice(&old[from..]);
    }

    /// Moves the unsent bytes into a new output of exactly their size, and clears this one.
    #[must_use]
    pub fn take_rest(&mut self) -> Self {
        let sent = self.bytes_sent;
        let moved = self.shared.drain(..).map(|(at, value)| (at - sent, value));
        let rest = Self {
            shared: moved.collect(),
            bytes: self.bytes[sent..].to_vec(),
            bytes_sent: 0,
            first_sent: self.first_sent,
            shared_len: self.shared_len,
        };
        self.clear();
        rest
    }
}

impl Output {
    /// Copies all large values into the byte buffer. None of them may stand before `from`.
    pub fn flatten(&mut self, from: usize) {
        if self.shared.is_empty() {
            return;
        }
        let tail = self.bytes.split_off(from);
        let mut done = 0;
        for (at, value) in self.shared.drain(..) {
            self.bytes.extend_from_slice(&tail[done..at - from]);
            self.bytes.extend_from_slice(value.as_ref());
            done = at - from;
        }
        self.bytes.extend_from_slice(&tail[done..]);
        self.shared_len = 0;
    }

    /// Splits off everything after a position. Large values directly before it stay. Nothing may
    /// have been sent yet.
    #[must_use]
    pub fn split_off(&mut self, from: usize) -> Self {
        debug_assert_eq!((self.bytes_sent, self.first_sent), (0, 0), "nothing is sent yet");
        let first = self.shared.partition_point(|(at, _)| *at <= from);
        let shared = self.shared.split_off(first).into_iter();
        let shared: VecDeque<_> = shared.map(|(at, value)| (at - from, value)).collect();
        let shared_len = shared.iter().map(|(_, value)| value.as_ref().len()).sum();
        self.shared_len -= shared_len;
        let bytes = self.bytes.split_off(from);
        Self { bytes, bytes_sent: 0, shared, first_sent: 0, shared_len }
    }

    /// Takes all unsent bytes in one piece, for callers without a socket.
    #[must_use]
    pub fn take(&mut self) -> Vec<u8> {
        self.flatten(0);
        std::mem::take(self).bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_protocol::item::{
        Expiry, HashedKey, Key, Op, StoreMode, StoreOp as Write, Timestamp,
    };
    use ringcached_ring::{Layout, Node, NodeId, Ring};
    use ringcached_store::{Store, StoreConfig};

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);

    /// `a`, a large value, `bc`, two large values and `d`, with the same content as plain bytes.
    fn mixed() -> (Output, Vec<u8>) {
        let config = StoreConfig {
            memory: 64 << 20,
            item_bytes_max: 1 << 20,
            slot_bits: 8,
            node: 0,
            evicts: true,
            seed: 0,
        };
        let store = Store::new(&config, NOW);
        let mut out = Output::default();
        let ring = Ring::new(&Layout::default(), &[Node::new(NodeId(1))]).unwrap();
        let hash = ring.hash(b"k");
        let key = Key::new(b"k").unwrap();
        let value: Vec<u8> = (0..200_000_u32).map(|index| (index % 251) as u8).collect();
        let write = Op::Store(Write {
            mode: StoreMode::Set,
            flags: 0,
            expiry: Expiry::Never,
            value: &value,
            compare: None,
            cas: None,
            invalidate: false,
            vivify: None,
        });
        store.apply(HashedKey { key, hash }, NOW, &write, |_, _| ());
        for part in ["a", "bc", "", "d"] {
            out.bytes().extend(part.as_bytes());
            if part != "d" {
                store.get(HashedKey { key, hash }, NOW, |found| out.value(found)).unwrap();
            }
        }
        let text = [b"a", &value[..], b"bc", &value, &value, b"d"].concat();
        (out, text)
    }

    #[test]
    fn pieces_are_all_in_order() {
        let (out, text) = mixed();
        assert_eq!(out.pieces().collect::<Vec<_>>().concat(), text);
        assert_eq!(out.len(), text.len());
        assert!(out.single_piece().is_none());
    }

    #[test]
    fn partial_sends_leave_the_rest() {
        for step in [1_usize << 10, 65_537, 199_999, 200_001, 200_003, 1 << 20] {
            let (mut out, text) = mixed();
            let mut sent = 0;
            while !out.is_empty() {
                let now = step.min(out.len());
                out.advance(now);
                sent += now;
                assert!(out.pieces().flatten().eq(&text[sent..]), "{step} at {sent}");
            }
            assert_eq!(sent, text.len());
        }
    }

    #[test]
    fn values_are_held_until_their_last_byte() {
        let (mut out, text) = mixed();
        assert_eq!(out.held(), text.len());
        out.advance(200_000);
        assert_eq!(out.held(), text.len(), "a byte of the first one waits");
        out.advance(1);
        assert_eq!(out.held(), text.len() - 200_000);
        assert_eq!(out.take_rest().held(), text.len() - 200_001, "sent bytes do not count");
    }

    #[test]
    fn replacing_a_range_removes_its_values() {
        // The bytes are `abcd`. One value stands after the `a`, and two after the `c`.
        let mut out = Output::default();
        let (old, text) = mixed();
        out.append_replacing(old, [(1..1, &b"-"[..])].into_iter());
        assert_eq!(out.pieces().collect::<Vec<_>>().concat(), {
            let mut expected = text.clone();
            expected.insert(200_001, b'-');
            expected
        });
        let mut out = Output::default();
        let (old, text) = mixed();
        out.append_replacing(old, [(2..4, &b"ERROR"[..])].into_iter());
        let left = [&text[..200_002], b"ERROR"].concat();
        assert_eq!(out.pieces().collect::<Vec<_>>().concat(), left);
        assert_eq!(out.len(), left.len());
    }

    #[test]
    fn rest_moves_and_leaves_nothing() {
        let (mut out, text) = mixed();
        out.advance(300_000);
        let rest = out.take_rest();
        assert!(out.is_empty() && out.pieces().next().is_none());
        assert!(rest.pieces().flatten().eq(&text[300_000..]));
        assert_eq!(rest.len(), text.len() - 300_000);
    }
}
