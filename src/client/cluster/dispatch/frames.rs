//! Turns requests into frames for a link, and the frames of a node into answers and news.

use super::{Dispatch, DispatchCounts, RequestProgress, batch_of, removal_of};
use crate::cluster::clock::ClockHistory;
use crate::cluster::peer::{
    ClockOffset, LinkJob, LinkKind, NodeContact, NodePeer, OpenContact, SentRequest,
};
use crate::cluster::pending::{CleanupKind, KeyCleanup};
use crate::cluster::requests::{COPIED_VALUE_BYTES_MAX, ReplyRoom};
use crate::cluster::side::NodeView;
use bytes::{Buf, Bytes, BytesMut};
use ringcached_protocol::item::{Timestamp, WantedValue};
use ringcached_protocol::mux::{
    InvalidFrame, MuxAttempt, MuxFrame, MuxItem, MuxMember, MuxReply, MuxRequest, MuxWrite,
};
use ringcached_ring::{NODES_MAX, NodeId};

/// A read gets this part of the memory that is left for values, within these bounds.
const ROOM_PARTS: usize = 32;
const ROOM_BYTES_MIN: usize = 1 << 10;
const ROOM_BYTES_MAX: usize = 128 << 10;

/// A link is given this many bytes at a time.
const OUTPUT_BYTES_HIGH: usize = 64 << 10;

/// The body of a frame.
#[derive(Debug)]
pub(super) enum FrameBody<'a> {
    Borrowed(&'a [u8]),
    Owned(Bytes),
}

impl FrameBody<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Owned(bytes) => bytes,
        }
    }
}

/// What the input of a link has brought.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkInput {
    /// The bytes that the next frame is known to lack.
    pub missing_bytes: usize,
    /// Whether the ring or the wanted addresses may have changed.
    pub has_view: bool,
}

impl Dispatch {
    /// Encodes what a link has to send. Returns a long value that has to follow `out`, if there is one.
    pub fn fill(
        &mut self,
        peer: usize,
        kind: LinkKind,
        now: Timestamp,
        out: &mut Vec<u8>,
    ) -> Option<Bytes> {
        let node = self.peers.get_mut(peer);
        let clock = node.open()?.clock();
        let link = node.link(kind);
        if link.take_ping(now) {
            MuxRequest::Ping.write_head(0, out);
        }
        let (Some(clock), true) = (clock, link.is_greeted()) else { return None };
        let mut previous = None;
        while out.len() < OUTPUT_BYTES_HIGH {
            let job = link.next_unsent()?;
            let at = match job {
                LinkJob::Item(at) => at,
                LinkJob::Recalled => continue,
                LinkJob::Flush(serial) => {
                    if let Some(open) = self.flushes.get_mut(&serial).filter(|open| open.is_open())
                    {
                        let number =
                            link.record_sent(SentRequest { job, room_bytes: 0, cleanup: None });
                        MuxRequest::Flush(open.attempt(number, clock, self.ledger.clock(), now))
                            .write_head(0, out);
                        previous = None;
                    }
                    continue;
                }
            };
            let Some(batch) = batch_of(&mut self.batches, at) else { continue };
            let progress = &mut batch.progress[at.number];
            let cleanup = progress.cleanup;
            let mut request = batch.requests.request(at.number);
            let write = if let Some(cleanup) = cleanup {
                request = removal_of(request.key);
                Some(attempt_at(cleanup, clock, self.ledger.clock()))
            } else {
                progress.next_attempt(request.reads(), clock, now, &mut self.counts)
            };
            let room = batch.requests.room(at.number);
            let shared_bytes = match room {
                ReplyRoom::Shared if request.wanted.value != WantedValue::No => {
                    (self.room_bytes / ROOM_PARTS).min(ROOM_BYTES_MAX)
                }
                _ => 0,
            };
            self.room_bytes -= shared_bytes;
            let reserved_bytes = if let ReplyRoom::Reserved(bytes) = room { bytes } else { 0 };
            let cleanup = cleanup.map(|cleanup| cleanup.write);
            let item = MuxItem {
                number: link.record_sent(SentRequest { job, room_bytes: shared_bytes, cleanup }),
                joins_previous: previous.replace(at.serial) == Some(at.serial),
                deadline_ms: clock.earliest(batch.deadline),
                clock_s: batch.requests.parsed_at().unix_s(),
                room_bytes: (shared_bytes + reserved_bytes).clamp(ROOM_BYTES_MIN, u32::MAX as usize)
                    as u32,
                write,
                key: request.key.key,
                op: request.op.with_value(b""),
                wanted: request.wanted,
            };
            let value = request.op.value();
            MuxRequest::Item(item).write_head(value.len(), out);
            match batch.requests.long_value(at.number) {
                Some(long) if cleanup.is_none() => return Some(long.clone()),
                _ => out.extend_from_slice(value),
            }
        }
        None
    }

    /// Takes the complete frames from the input of a link.
    ///
    /// # Errors
    /// If the node has broken the protocol, so that the link has to be closed.
    #[inline]
    pub fn handle_input(
        &mut self,
        peer: usize,
        kind: LinkKind,
        input: &mut BytesMut,
        now: Timestamp,
    ) -> Result<LinkInput, InvalidFrame> {
        let mut taken = LinkInput::default();
        if kind == LinkKind::Main
            && self.peers.get_mut(peer).open_mut().is_some_and(|open| open.hear(now))
        {
            self.choose_side(now);
        }
        while let Some(frame) = MuxFrame::<MuxReply<'_>>::parse(input)? {
            let frame_len = frame.head_len + frame.body_len;
            let Some(body) = frame.body(input) else {
                return Ok(LinkInput { missing_bytes: frame_len - input.len(), ..taken });
            };
            if body.len() <= COPIED_VALUE_BYTES_MAX {
                taken.has_view |=
                    self.receive(peer, kind, frame.head, FrameBody::Borrowed(body), now)?;
                input.advance(frame_len);
            } else {
                let whole = input.split_to(frame_len).freeze();
                let frame = MuxFrame::<MuxReply<'_>>::parse(&whole)?.ok_or(InvalidFrame)?;
                let body = FrameBody::Owned(whole.slice(frame.head_len..));
                taken.has_view |= self.receive(peer, kind, frame.head, body, now)?;
            }
        }
        Ok(taken)
    }

    /// Returns whether the client has learnt of a view.
    #[inline]
    fn receive(
        &mut self,
        peer: usize,
        kind: LinkKind,
        reply: MuxReply<'_>,
        body: FrameBody<'_>,
        now: Timestamp,
    ) -> Result<bool, InvalidFrame> {
        let MuxReply::Item { number, result } = reply else {
            return self.receive_news(peer, kind, reply, body.bytes(), now);
        };
        let sent = self.peers.get_mut(peer).link(kind).take_sent(number).ok_or(InvalidFrame)?;
        self.room_bytes += sent.room_bytes;
        match sent.job {
            LinkJob::Item(at) => {
                self.take_result((peer, kind), at, sent.cleanup, result, body, now)?;
            }
            LinkJob::Flush(serial) => self.take_flush_result(peer, serial, result, now),
            LinkJob::Recalled => {}
        }
        Ok(false)
    }

    #[inline(never)]
    fn receive_news(
        &mut self,
        peer: usize,
        kind: LinkKind,
        reply: MuxReply<'_>,
        body: &[u8],
        now: Timestamp,
    ) -> Result<bool, InvalidFrame> {
        let node = self.peers.get_mut(peer);
        match reply {
            MuxReply::Hello { node: id, limits } if node.link(kind).greet(id) => {
                // The bulk link may lead to another node, but all have the same clock.
                if kind == LinkKind::Main {
                    node.contact = NodeContact::Open(Box::new(OpenContact::new(NodeId(id), now)));
                    self.limits = Some(limits);
                }
                return Ok(false);
            }
            _ if !node.link(kind).is_greeted() => return Err(InvalidFrame),
            MuxReply::View { is_strict, .. } => {
                let view = read_view(node.link(kind).view.node, reply, body)?;
                node.set_view(kind, view.clone());
                self.is_strict = is_strict;
                // The others have probably heard the same, and only say so when they are asked.
                let differs = |other: &&mut NodePeer| {
                    other.view().is_some_and(|other| other.serving != view.serving)
                };
                for other in self.peers.iter_mut().filter(differs) {
                    other.link(LinkKind::Main).ping();
                }
            }
            MuxReply::Pong { clock_ms } => {
                let sent = node.link(kind).hear_pong();
                let (LinkKind::Main, Some(sent), Some(open)) = (kind, sent, node.open_mut()) else {
                    return Ok(false);
                };
                let had_clock = open.clock().is_some();
                open.read_clock(clock_ms, sent, now);
                if had_clock {
                    return Ok(false);
                }
            }
            MuxReply::Hello { .. } | MuxReply::Item { .. } => return Err(InvalidFrame),
        }
        self.peers.want_addresses(now);
        self.choose_side(now);
        Ok(true)
    }
}

impl RequestProgress {
    /// Counts an attempt, and returns what a write has to say about it.
    #[inline]
    fn next_attempt(
        &mut self,
        reads: bool,
        clock: ClockOffset,
        now: Timestamp,
        counts: &mut DispatchCounts,
    ) -> Option<MuxWrite> {
        let is_repeated = u64::from(self.sends > 0);
        self.sends = self.sends.saturating_add(1);
        if reads {
            counts.reads_hedged += is_repeated;
            return None;
        }
        counts.writes_retried += is_repeated;
        let attempt = match self.first_sent_ms {
            Some(first_sent_ms) => MuxAttempt::Retry { first_sent_ms },
            None => MuxAttempt::First { sent_ms: *self.first_sent_ms.insert(clock.earliest(now)) },
        };
        Some(MuxWrite { id: self.write, attempt })
    }
}

fn attempt_at(cleanup: KeyCleanup, clock: ClockOffset, history: ClockHistory) -> MuxWrite {
    let attempt = match cleanup.kind {
        CleanupKind::Removal => {
            MuxAttempt::Removal { accepted_ms: clock.latest(history.accepted(cleanup.at_ms)) }
        }
        CleanupKind::Undo { first_sent_ms } => MuxAttempt::Undo { first_sent_ms },
    };
    MuxWrite { id: cleanup.write, attempt }
}

fn read_view(node: u64, head: MuxReply<'_>, mut body: &[u8]) -> Result<NodeView, InvalidFrame> {
    let MuxReply::View { fingerprint, clock_ms, has_majority, is_outdated, detection_ms, .. } =
        head
    else {
        return Err(InvalidFrame);
    };
    let detection_ms = detection_ms.into();
    let mut view = NodeView {
        node,
        fingerprint,
        clock_ms,
        has_majority,
        is_outdated,
        detection_ms,
        ..NodeView::default()
    };
    // The members are those of two rings, and some that have left both.
    for _ in 0..3 * NODES_MAX {
        if body.is_empty() {
            return Ok(view);
        }
        let MuxMember { node, serves, serves_since, address } = MuxMember::take(&mut body)?;
        let members = if serves { &mut view.serving } else { &mut view.missing };
        members.insert(node, serves_since);
        view.addresses.extend((!address.is_empty()).then(|| address.into()));
    }
    Err(InvalidFrame)
}
