//! Encodes requests as frames for a link, and decodes a node's frames into answers, views and pongs.

use super::router::effective_reply_budget;
use super::{Dispatch, find_open_batch};
use crate::cluster::clock::ClockHistory;
use crate::cluster::peer::{
    ClockOffset, ConnectedNode, LinkJob, LinkKind, MainLinkState, NodePeer, SentRequest,
};
use crate::cluster::side::NodeView;
use bytes::{Buf, Bytes, BytesMut};
use ringcached_delivery::{Attempt, COPIED_VALUE_BYTES_MAX, ReplyBudget, Value};
use ringcached_protocol::item::{Timestamp, WantedValue, WriteTag};
use ringcached_protocol::mux::{
    InvalidFrame, MuxFrame, MuxItem, MuxMember, MuxMemberState, MuxReply, MuxRequest,
};
use ringcached_ring::{NODES_MAX, NodeId};

/// A read gets the client's free reply budget divided by this, but between `READ_BUDGET_BYTES_MIN` and
/// `READ_BUDGET_BYTES_MAX`.
const READ_BUDGET_DIVISOR: usize = 32;
const READ_BUDGET_BYTES_MIN: usize = 1 << 10;
const READ_BUDGET_BYTES_MAX: usize = 128 << 10;

/// Encoding stops once a link's output buffer holds this many bytes.
const OUTPUT_HIGH_WATER_BYTES: usize = 64 << 10;

/// The result of processing a link's input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkInput {
    /// How many more bytes the next frame needs to be complete, or 0 if its length is not known yet.
    pub missing_bytes: usize,
    /// Whether the ring or the wanted addresses may have changed.
    pub has_view_changed: bool,
}

impl Dispatch {
    /// Encodes a link's queued requests and ping into `out`. If it returns a large value, the caller has to send that
    /// right after `out`.
    pub fn encode_output(
        &mut self,
        peer: usize,
        kind: LinkKind,
        now: Timestamp,
        out: &mut Vec<u8>,
    ) -> Option<Bytes> {
        self.route_deferred(now);
        let node = self.peers.get_mut(peer);
        let clock = node.connected()?.clock();
        let link = node.link(kind);
        if link.take_ping(now) {
            MuxRequest::Ping.write_head(0, out);
        }
        let (Some(clock), true) = (clock, link.has_received_hello()) else { return None };
        let mut previous = None;
        while out.len() < OUTPUT_HIGH_WATER_BYTES {
            let job = link.next_unsent()?;
            let at = match job {
                LinkJob::Item(at) => at,
                LinkJob::Recalled => continue,
                LinkJob::Flush(serial) => {
                    let open = self.flushes.get_mut(&serial).filter(|open| open.is_unfinished());
                    let Some(open) = open else { continue };
                    let sent = SentRequest { job, budget_bytes: 0, cleanup: None };
                    let number = link.record_sent(sent);
                    let frame = open.next_attempt_frame(number, clock, self.ledger.clock(), now);
                    MuxRequest::Flush(frame).write_head(0, out);
                    previous = None;
                    continue;
                }
            };
            let Some(batch) = find_open_batch(&mut self.batches, at) else { continue };
            let Some(attempt) = batch.begin_attempt(at.number, clock.earliest(now)) else {
                continue;
            };
            let requests = batch.requests();
            // The postponed value of a `gat` is fetched by a retry, which isn't counted in `writes_retried` because the
            // outcome is known.
            let is_fetch = matches!(requests.reply_budget(at.number), ReplyBudget::Reserved(_));
            let is_retry = matches!(attempt, Attempt::Write(tag) if tag.attempt.is_retry());
            self.counts.writes_retried += u64::from(is_retry && !is_fetch);
            self.counts.reads_hedged += u64::from(attempt == Attempt::Read { is_repeated: true });
            let request = batch.request_to_send(at.number);
            let reply_budget =
                effective_reply_budget(&request, requests.reply_budget(at.number), now);
            let shared_bytes = match reply_budget {
                ReplyBudget::Shared if request.wanted.value != WantedValue::No => {
                    (self.free_budget_bytes / READ_BUDGET_DIVISOR).min(READ_BUDGET_BYTES_MAX)
                }
                _ => 0,
            };
            self.free_budget_bytes -= shared_bytes;
            let reserved_bytes =
                if let ReplyBudget::Reserved(bytes) = reply_budget { bytes } else { 0 };
            let cleanup = batch.preceding_cleanup(at.number).map(|cleanup| cleanup.write_id);
            let item = MuxItem {
                number: link.record_sent(SentRequest { job, budget_bytes: shared_bytes, cleanup }),
                is_batched_with_previous: previous.replace(at.serial) == Some(at.serial),
                deadline_ms: clock.earliest(batch.deadline().at()),
                clock_s: requests.parsed_at().unix_s(),
                budget_bytes: (shared_bytes + reserved_bytes)
                    .clamp(READ_BUDGET_BYTES_MIN, u32::MAX as usize)
                    as u32,
                write: write_tag_for(attempt, clock, self.ledger.clock()),
                key: request.key.key,
                op: request.op.with_value(b""),
                wanted: request.wanted,
            };
            let value = request.op.value();
            MuxRequest::Item(item).write_head(value.len(), out);
            match requests.large_value(at.number) {
                Some(long) if cleanup.is_none() => return Some(long.clone()),
                _ => out.extend_from_slice(value),
            }
        }
        None
    }

    /// Handles all complete frames in a link's input, and removes them from the buffer.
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
            && self
                .peers
                .get_mut(peer)
                .connected_mut()
                .is_some_and(|open| open.record_activity(now))
        {
            self.choose_side(now);
        }
        while let Some(frame) = MuxFrame::<MuxReply<'_>>::parse(input)? {
            let frame_len = frame.head_len + frame.body_len;
            let Some(body) = frame.body(input) else {
                return Ok(LinkInput { missing_bytes: frame_len - input.len(), ..taken });
            };
            if body.len() <= COPIED_VALUE_BYTES_MAX {
                taken.has_view_changed |=
                    self.receive_frame(peer, kind, frame.head, Value::Small(body), now)?;
                input.advance(frame_len);
            } else {
                let whole = input.split_to(frame_len).freeze();
                let frame = MuxFrame::<MuxReply<'_>>::parse(&whole)?.ok_or(InvalidFrame)?;
                let body = &whole.slice(frame.head_len..);
                taken.has_view_changed |=
                    self.receive_frame(peer, kind, frame.head, Value::Large(body), now)?;
            }
        }
        Ok(taken)
    }

    /// Handles one frame. Returns whether it has made a node's view available or changed it.
    #[inline]
    fn receive_frame(
        &mut self,
        peer: usize,
        kind: LinkKind,
        reply: MuxReply<'_>,
        body: Value<'_>,
        now: Timestamp,
    ) -> Result<bool, InvalidFrame> {
        let MuxReply::Item { number, result } = reply else {
            return self.receive_control_frame(peer, kind, reply, body.bytes(), now);
        };
        let sent = self.peers.get_mut(peer).link(kind).take_sent(number).ok_or(InvalidFrame)?;
        self.free_budget_bytes += sent.budget_bytes;
        match sent.job {
            LinkJob::Item(at) => {
                self.handle_result((peer, kind), at, sent.cleanup, result, body, now)?;
            }
            LinkJob::Flush(serial) => self.handle_flush_result(peer, serial, result, now),
            LinkJob::Recalled => {}
        }
        Ok(false)
    }

    #[inline(never)]
    fn receive_control_frame(
        &mut self,
        peer: usize,
        kind: LinkKind,
        reply: MuxReply<'_>,
        body: &[u8],
        now: Timestamp,
    ) -> Result<bool, InvalidFrame> {
        let node = self.peers.get_mut(peer);
        match reply {
            MuxReply::Hello { node: id, limits } if node.link(kind).record_hello(id) => {
                // Only the main link tracks the node's state. The bulk link may lead to another node, but all nodes
                // have the same clock.
                if kind == LinkKind::Main {
                    node.main_link_state =
                        MainLinkState::Open(Box::new(ConnectedNode::new(NodeId(id), now)));
                    node.limits = Some(limits);
                    if !node.is_foreign {
                        self.limits = node.limits;
                    }
                }
                return Ok(false);
            }
            _ if !node.link(kind).has_received_hello() => return Err(InvalidFrame),
            MuxReply::View { is_strict, .. } => {
                let view = decode_view(node.link(kind).view.node, reply, body)?;
                node.set_view(kind, view.clone());
                if !node.is_foreign {
                    self.is_strict = is_strict;
                }
                // The other nodes' views have probably changed too, but they only send them along with a reply.
                let differs = |other: &&mut NodePeer| {
                    other.view().is_some_and(|other| other.serving != view.serving)
                };
                for other in self.peers.iter_mut().filter(differs) {
                    other.link(LinkKind::Main).ping();
                }
            }
            MuxReply::Pong { clock_ms } => {
                let sent = node.link(kind).record_pong();
                let (LinkKind::Main, Some(sent), Some(open)) = (kind, sent, node.connected_mut())
                else {
                    return Ok(false);
                };
                let had_clock = open.clock().is_some();
                open.update_clock(clock_ms, sent, now);
                if had_clock {
                    return Ok(false);
                }
            }
            MuxReply::Usage(usage) => {
                if let Some(open) = node.connected_mut() {
                    open.usage = Some(usage);
                }
                return Ok(false);
            }
            MuxReply::Hello { .. } | MuxReply::Item { .. } => return Err(InvalidFrame),
        }
        self.peers.update_wanted_peers(now);
        self.choose_side(now);
        Ok(true)
    }
}

/// The write tag to send with an attempt. `None` for a read.
#[inline]
fn write_tag_for(attempt: Attempt, clock: ClockOffset, history: ClockHistory) -> Option<WriteTag> {
    let cleanup = match attempt {
        Attempt::Read { .. } => return None,
        Attempt::Write(tag) => return Some(tag),
        Attempt::Cleanup(cleanup) => cleanup,
    };
    Some(cleanup.tag(|| clock.latest(history.safe_accepted_at(cleanup.at_ms))))
}

fn decode_view(node: u64, head: MuxReply<'_>, mut body: &[u8]) -> Result<NodeView, InvalidFrame> {
    let MuxReply::View {
        fingerprint,
        clock_ms,
        has_majority,
        is_outdated,
        reads_replicas,
        is_strict,
        detection_ms,
    } = head
    else {
        return Err(InvalidFrame);
    };
    let mut view = NodeView {
        node,
        fingerprint,
        clock_ms,
        has_majority,
        is_outdated,
        reads_replicas,
        is_strict,
        detection_ms: detection_ms.into(),
        ..NodeView::default()
    };
    // Bound the loop: a view lists the members of up to two rings, and some that have left both.
    for _ in 0..3 * NODES_MAX {
        if body.is_empty() {
            return Ok(view);
        }
        let MuxMember { node, state, serves_since, address } = MuxMember::read_next(&mut body)?;
        let members =
            if state == MuxMemberState::Serving { &mut view.serving } else { &mut view.missing };
        members.insert(node, serves_since);
        view.down.extend((state == MuxMemberState::Down).then_some(node));
        view.missing_addresses.extend((!address.is_empty()).then(|| address.into()));
    }
    Err(InvalidFrame)
}
