//! Writes the replies of meta commands.

use super::MetaRequest;
use crate::item::{Expiry, Meta, Timestamp};
use crate::memcache::text::reply::{CRLF, number};

/// The command succeeded.
pub const DONE: &[u8] = b"HD";
/// The item to read does not exist.
pub const MISS: &[u8] = b"EN";
/// The item to change does not exist.
pub const NOT_FOUND: &[u8] = b"NF";
/// The condition of the write was not met.
pub const NOT_STORED: &[u8] = b"NS";
/// The item has another CAS token.
pub const EXISTS: &[u8] = b"EX";
/// The reply to `mn`.
pub const NOOP: &[u8] = b"MN\r\n";

/// The properties of an item that return flags can ask for.
#[derive(Clone, Copy, Debug)]
pub struct ItemView<'a> {
    /// The item's metadata.
    pub meta: &'a Meta,
    /// Length of the value in bytes.
    pub len: usize,
    /// The time of the reply.
    pub now: Timestamp,
}

/// What a reader has to know besides the item itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderNotes {
    /// This reader has won the right to recompute the value.
    pub won: bool,
    /// Another reader has won it before.
    pub lost: bool,
    /// The node will announce the item's next change.
    pub is_tracked: bool,
}

/// Writes the return flags of an item in the client's order.
#[inline(always)]
#[allow(clippy::inline_always, reason = "each `mg` calls it once, and costs 4 % more otherwise")]
pub fn item_flags(out: &mut Vec<u8>, request: &MetaRequest<'_>, view: &ItemView<'_>) {
    for token in request.flags.tokens() {
        match token[0] {
            b'c' => flag(out, b'c', view.meta.cas),
            b'f' => flag(out, b'f', u64::from(view.meta.flags)),
            b'h' => flag(out, b'h', u64::from(view.meta.fetched)),
            b'l' => flag(out, b'l', u64::from(view.meta.idle_s(view.now))),
            b's' => flag(out, b's', view.len as u64),
            b't' => seconds_left(out, view),
            b'k' => key(out, request),
            b'O' => word(out, token),
            _ => {}
        }
    }
}

/// Writes the return flags that identify the request, for a miss or a failed write.
fn request_flags(out: &mut Vec<u8>, request: &MetaRequest<'_>) {
    for token in request.flags.tokens() {
        match token[0] {
            b'k' => key(out, request),
            b'O' => word(out, token),
            _ => {}
        }
    }
}

/// Writes a reply of one word, with the return flags that identify the request.
pub fn line(out: &mut Vec<u8>, word: &[u8], request: &MetaRequest<'_>) {
    out.extend_from_slice(word);
    request_flags(out, request);
    out.extend_from_slice(CRLF);
}

/// Writes the reply to a read that found nothing, unless the client wants none.
pub fn miss(out: &mut Vec<u8>, request: &MetaRequest<'_>) {
    if !request.flags.quiet() {
        line(out, MISS, request);
    }
}

/// Writes the return flags of a write. A failed write has no CAS token.
#[inline]
pub fn write_flags(out: &mut Vec<u8>, request: &MetaRequest<'_>, cas: u64, len: usize) {
    for token in request.flags.tokens() {
        match token[0] {
            b'c' => flag(out, b'c', cas),
            b's' => flag(out, b's', len as u64),
            b'k' => key(out, request),
            b'O' => word(out, token),
            _ => {}
        }
    }
}

/// Writes the return flags of a count.
pub fn count_flags(out: &mut Vec<u8>, request: &MetaRequest<'_>, view: &ItemView<'_>) {
    for token in request.flags.tokens() {
        match token[0] {
            b'c' => flag(out, b'c', view.meta.cas),
            b't' => seconds_left(out, view),
            b'k' => key(out, request),
            b'O' => word(out, token),
            _ => {}
        }
    }
}

/// Writes the flags that tell whether the value is stale, which reader recomputes it, and whether the
/// node will announce a change.
#[inline(always)]
#[allow(clippy::inline_always, reason = "each `mg` calls it once, and costs 4 % more otherwise")]
pub fn reader_flags(out: &mut Vec<u8>, meta: &Meta, notes: ReaderNotes) {
    if notes.lost {
        word(out, b"Z");
    }
    if meta.recache.stale {
        word(out, b"X");
    }
    if notes.won {
        word(out, b"W");
    }
    if notes.is_tracked {
        word(out, b"A");
    }
}

/// Writes the start of a reply with a value.
#[inline]
pub fn value_start(out: &mut Vec<u8>, len: usize) {
    out.extend_from_slice(b"VA ");
    number(out, len as u64);
}

/// Writes the reply to `me`.
pub fn debug_line(out: &mut Vec<u8>, key: &[u8], view: &ItemView<'_>, memory: usize) {
    out.extend_from_slice(b"ME ");
    out.extend_from_slice(key);
    out.extend_from_slice(b" exp=");
    match view.meta.expiry.left_s(view.now) {
        None => out.extend_from_slice(b"-1"),
        Some(left) => number(out, u64::from(left)),
    }
    out.extend_from_slice(b" la=");
    number(out, u64::from(view.meta.idle_s(view.now)));
    out.extend_from_slice(b" cas=");
    number(out, view.meta.cas);
    out.extend_from_slice(if view.meta.fetched { b" fetch=yes" } else { b" fetch=no" });
    out.extend_from_slice(b" cls=1 size=");
    number(out, memory as u64);
    out.extend_from_slice(CRLF);
}

#[inline]
fn flag(out: &mut Vec<u8>, letter: u8, value: u64) {
    out.extend_from_slice(&[b' ', letter]);
    number(out, value);
}

fn seconds_left(out: &mut Vec<u8>, view: &ItemView<'_>) {
    match view.meta.expiry {
        Expiry::Never => word(out, b"t-1"),
        expiry @ Expiry::At(_) => flag(out, b't', expiry.left_s(view.now).unwrap_or(0).into()),
    }
}

/// Writes the key as the client wrote it.
fn key(out: &mut Vec<u8>, request: &MetaRequest<'_>) {
    out.extend_from_slice(b" k");
    out.extend_from_slice(request.key);
    if request.flags.base64() {
        word(out, b"b");
    }
}

#[inline]
fn word(out: &mut Vec<u8>, word: &[u8]) {
    out.push(b' ');
    out.extend_from_slice(word);
}

#[cfg(test)]
mod tests {
    use super::super::MetaCommand;
    use super::*;
    use crate::item::{RecacheState, Version};
    use crate::memcache::text::{self, parse};

    fn request(line: &str) -> MetaRequest<'_> {
        match parse(line.as_bytes()) {
            Ok(text::Command::Meta(MetaCommand::Get(request))) => request,
            other => panic!("{other:?}"),
        }
    }

    fn meta() -> Meta {
        Meta {
            flags: 7,
            expiry: Expiry::At(130),
            version: Version(1),
            cas: 9,
            recache: RecacheState { stale: true, won: false },
            fetched: true,
            accessed_s: 95,
        }
    }

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn flags_are_told_in_the_order_asked() {
        let meta = meta();
        let now = Timestamp::from_unix_ms(100_000);
        let view = ItemView { meta: &meta, len: 5, now };
        let flags = |line| written(|out| item_flags(out, &request(line), &view));
        assert_eq!(flags("mg key s v q k t f c O9 h l"), " s5 kkey t30 f7 c9 O9 h1 l5");
        assert_eq!(flags("mg a2V5 O k b"), " O ka2V5 b");
        let flags = written(|out| request_flags(out, &request("mg key s v k t O9")));
        assert_eq!(flags, " kkey O9");
    }

    #[test]
    fn notes_for_the_reader_come_last() {
        let flags = |notes| written(|out| reader_flags(out, &meta(), notes));
        let none = ReaderNotes::default();
        assert_eq!(flags(ReaderNotes { won: true, ..none }), " X W");
        assert_eq!(flags(ReaderNotes { lost: true, is_tracked: true, ..none }), " Z X A");
    }

    #[test]
    fn debugging_shows_an_item() {
        let meta = meta();
        let now = Timestamp::from_unix_ms(100_000);
        let view = ItemView { meta: &meta, len: 5, now };
        let line = written(|out| debug_line(out, b"k", &view, 61));
        assert_eq!(line, "ME k exp=30 la=5 cas=9 fetch=yes cls=1 size=61\r\n");
    }
}
