//! The replies of other nodes to calls.

use ringcached_net::{BUDGET_STEP_BYTES, Reserved};
use ringcached_wire::{Executed, Reply};
use smallvec::SmallVec;
use std::ops::Range;

/// The replies of one message, in the order of the requests. The message is decoded once. Each
/// reply is then copied once, from here to the client.
#[derive(Debug)]
pub(crate) struct Replies {
    /// The replies for clients, one after the other.
    bytes: Vec<u8>,
    ranges: SmallVec<[ReplyRange; 1]>,
    /// The number of answered requests, if others were left because the replies were too large.
    pub(crate) answered_before_limit: Option<usize>,
    _memory: Option<Reserved>,
}

/// One reply. Its text is a range of `bytes`.
#[derive(Debug, PartialEq, Eq)]
enum ReplyRange {
    Done(Range<usize>),
    NotPrimary,
    LimitReached,
    Unacknowledged,
    /// The request was executed, but there was no memory for the reply.
    Dropped,
}

impl Replies {
    /// Copies the replies out of a message in a frame of `frame_bytes`. Without reserved memory
    /// only the first small replies are kept.
    pub(crate) fn of(
        executed: &Executed<'_>,
        frame_bytes: usize,
        reserved: Option<Reserved>,
    ) -> Self {
        let bytes_max = if reserved.is_some() { frame_bytes } else { BUDGET_STEP_BYTES };
        let mut bytes = Vec::with_capacity(bytes_max);
        let mut append = |text: &[u8]| {
            let from = bytes.len();
            let fits = from + text.len() <= bytes_max;
            fits.then(|| {
                bytes.extend_from_slice(text);
                from..bytes.len()
            })
        };
        let to_range = |reply: &Reply<'_>| match *reply {
            Reply::Done(text) => append(text).map_or(ReplyRange::Dropped, ReplyRange::Done),
            Reply::NotPrimary => ReplyRange::NotPrimary,
            Reply::ReplyLimitReached => ReplyRange::LimitReached,
            Reply::Unacknowledged => ReplyRange::Unacknowledged,
        };
        let ranges: SmallVec<_> = executed.replies.iter().map(to_range).collect();
        let is_unanswered =
            |reply: &ReplyRange| matches!(reply, ReplyRange::LimitReached | ReplyRange::Dropped);
        let is_answered = |reply: &&ReplyRange| matches!(reply, ReplyRange::Done(_));
        let has_unanswered = ranges.iter().any(is_unanswered);
        let answered_before_limit =
            has_unanswered.then(|| ranges.iter().filter(is_answered).count());
        Self { bytes, ranges, answered_before_limit, _memory: reserved }
    }

    /// The reply to this request of the call, if there is one. A dropped reply counts as one over
    /// the reply limit, so that a request that may be repeated is sent again.
    pub(crate) fn get(&self, request: u16) -> Option<Reply<'_>> {
        Some(match self.ranges.get(usize::from(request))? {
            ReplyRange::Done(text) => Reply::Done(&self.bytes[text.clone()]),
            ReplyRange::NotPrimary => Reply::NotPrimary,
            ReplyRange::LimitReached | ReplyRange::Dropped => Reply::ReplyLimitReached,
            ReplyRange::Unacknowledged => Reply::Unacknowledged,
        })
    }

    /// Whether the request was executed but its reply was dropped for lack of memory.
    pub(crate) fn is_dropped(&self, request: u16) -> bool {
        self.ranges.get(usize::from(request)) == Some(&ReplyRange::Dropped)
    }

    /// The place of the reply for the client in [`Replies::bytes`]; empty if there is none.
    pub(crate) fn range(&self, request: u16) -> Range<usize> {
        match self.ranges.get(usize::from(request)) {
            Some(ReplyRange::Done(bytes)) => bytes.clone(),
            _ => 0..0,
        }
    }

    pub(crate) fn bytes(&self, range: &Range<usize>) -> &[u8] {
        &self.bytes[range.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_net::Budget;

    #[test]
    fn each_request_has_its_reply() {
        let owned = Reply::Done(b"VALUE");
        let replies =
            vec![Reply::Done(b"STORED\r\n"), Reply::NotPrimary, owned, Reply::ReplyLimitReached];
        let replies =
            Replies::of(&Executed { call: 1, replies }, 64, Budget::new(0).reserve(64, 0));
        assert_eq!(replies.get(0), Some(Reply::Done(b"STORED\r\n")));
        assert_eq!(replies.get(1), Some(Reply::NotPrimary));
        assert_eq!(replies.get(2), Some(owned));
        assert_eq!(replies.get(3), Some(Reply::ReplyLimitReached));
        assert_eq!(replies.get(4), None, "there were only four requests");
        let texts = [0, 1, 2, 3, 4].map(|request| replies.bytes(&replies.range(request)));
        assert_eq!(texts, [&b"STORED\r\n"[..], b"", b"VALUE", b"", b""]);
        assert_eq!(replies.answered_before_limit, Some(2));
    }

    #[test]
    fn replies_without_memory_are_dropped() {
        let budget = Budget::new(512 << 10);
        let large = vec![b'x'; 400 << 10];
        let make = || {
            let replies = vec![Reply::Done(b"small"), Reply::Done(&large)];
            let frame_bytes = large.len() + 64;
            Replies::of(&Executed { call: 1, replies }, frame_bytes, budget.reserve(frame_bytes, 0))
        };
        let first = make();
        assert_eq!(first.bytes(&first.range(1)), large);
        let second = make();
        assert_eq!(
            (second.bytes(&second.range(0)), second.get(1)),
            (&b"small"[..], Some(Reply::ReplyLimitReached))
        );
        assert!(second.is_dropped(1) && !second.is_dropped(0));
        assert!(second.bytes.capacity() <= BUDGET_STEP_BYTES);
        drop(first);
        assert_eq!(make().answered_before_limit, None, "the memory is free again");
    }
}
