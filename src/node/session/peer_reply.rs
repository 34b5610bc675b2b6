//! Replies of other nodes, passed on to clients. A reply stays in the message it came in until it
//! goes out.

use super::forwarded_request::RequestKind;
use crate::peers::batch::RequestRef;
use crate::peers::replies::Replies;
use ringcached_protocol::memcache::text::reply;
use std::ops::Range;
use std::sync::Arc;

/// One reply in another node's message.
#[derive(Debug)]
pub(super) struct PeerReply {
    replies: Arc<Replies>,
    /// The place of the reply in the bytes of the message.
    text: Range<usize>,
}

impl PeerReply {
    /// The reply to a request in another node's message.
    pub(super) fn new(replies: &Arc<Replies>, at: RequestRef, kind: RequestKind) -> Self {
        let mut text = replies.range(at.request);
        if kind.partial_reply {
            text.end = text.start + without_end(replies.bytes(&text)).len();
        }
        Self { replies: Arc::clone(replies), text }
    }

    pub(super) fn text(&self) -> &[u8] {
        self.replies.bytes(&self.text)
    }
}

/// Cuts the end marker off a partial reply. Any other reply stays as it is.
pub(super) fn trim_partial(mut reply: Vec<u8>, kind: RequestKind) -> Vec<u8> {
    if kind.partial_reply {
        reply.truncate(without_end(&reply).len());
    }
    reply
}

/// Cuts the end marker off the reply for one of many keys. Any other reply, errors included, counts
/// as a miss.
fn without_end(reply: &[u8]) -> &[u8] {
    reply.strip_suffix(reply::END).unwrap_or_default()
}
