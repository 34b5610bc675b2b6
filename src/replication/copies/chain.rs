//! Lets a replica answer the node that has forwarded a write, which saves its client a hop, or two
//! if that node is the replica.
//!
//! This is only a short cut. The primary still waits for the replica's acknowledgement, and then
//! answers too, so a write depends on no other link than before. But no client waits for those two
//! messages, and they ride on later packets.

use ringcached_calls::{Replies, respond};
use ringcached_links::Link;
use ringcached_ring::NodeId;
use ringcached_wire::{
    CallAddress, ChainedReply, ChainedWrite, Execute, FRAME_PREFIX_BYTES, Message, Replicate,
};

/// The replies to a call, on their way to the only node that its writes wait for.
#[derive(Debug)]
pub(crate) struct Chain {
    caller: NodeId,
    replica: NodeId,
    address: CallAddress,
    has_kept_value: bool,
    /// The frame with the replies.
    executed: Vec<u8>,
}

impl Chain {
    /// `me` has executed a call that came on this link.
    pub(crate) fn new(
        me: NodeId,
        replica: NodeId,
        link: &Link,
        execute: &Execute<'_>,
        replies: &Replies,
    ) -> Self {
        let &Execute { call, deadline_ms, .. } = execute;
        Self {
            caller: link.node(),
            replica,
            address: CallAddress { primary: me.0, lane: link.lane(), call, deadline_ms },
            has_kept_value: execute.kept_value().is_some(),
            executed: encode(replies, call),
        }
    }

    /// Whether the replica has the value of the only copy already.
    pub(super) fn omits_value(&self) -> bool {
        self.has_kept_value && self.caller == self.replica
    }

    /// The message that takes the copies and the replies to the replica.
    pub(super) fn message<'a>(&'a self, mut copies: Replicate<'a>) -> Message<'a> {
        let omits_value = self.omits_value();
        if omits_value {
            copies
                .items
                .iter_mut()
                .flat_map(|item| &mut item.body)
                .for_each(|body| body.value = b"");
        }
        let reply = self.reply();
        Message::ChainedWrite(ChainedWrite { copies, caller: self.caller.0, omits_value, reply })
    }

    /// Repeats the replies once the replica has accepted its copies, in case it cannot reach the caller.
    pub(crate) fn confirm(&self, link: &Link) {
        if self.caller != self.replica {
            _ = link.send_deferred(|frame| Message::ChainedReply(self.reply()).encode(frame));
        }
    }

    /// Sends these replies instead, because the replica has not confirmed its copies.
    pub(crate) fn correct(mut self, link: &Link, replies: &Replies) {
        self.executed = encode(replies, self.address.call);
        respond(link, &Message::ChainedReply(self.reply()));
    }

    /// The primary's own answers need the full address too: if the replica has ended the call, its
    /// number may be in use again.
    fn reply(&self) -> ChainedReply<'_> {
        ChainedReply { to: self.address, executed: &self.executed[FRAME_PREFIX_BYTES..] }
    }
}

fn encode(replies: &Replies, call: u32) -> Vec<u8> {
    let mut frame = Vec::with_capacity(USUAL_FRAME_BYTES);
    Message::Executed(replies.to_message(call).0).encode(&mut frame);
    frame
}

/// Room for the reply to one write.
const USUAL_FRAME_BYTES: usize = 64;
