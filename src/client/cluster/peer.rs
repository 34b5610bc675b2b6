//! The client's state for the node at one address: its two links, its clock, and whether it is responsive.
//!
//! A slow reply doesn't mean that the node has failed: a write on A may just be waiting for its replica B, and a hedge
//! would only add load. So the client pings a node that has been quiet with requests in flight, and only counts the
//! time without a pong as *silence*. After a short silence, requests avoid the node. After a longer one, its view no
//! longer counts in the choice of a side, and eventually its links are closed.

use super::side::NodeView;
use ringcached_protocol::item::Timestamp;
use ringcached_protocol::mux::{NodeLimits, NodeUsage};
use ringcached_ring::NodeId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// An idle node is pinged this often, so that a change of its view is noticed.
pub(super) const PING_PERIOD_MS: u64 = 1000;

/// A node that may not get requests at the moment is pinged this often, because its view is probably about to change.
const UNUSABLE_PING_PERIOD_MS: u64 = 50;

/// A link is closed if it has been stuck for this long beyond the request deadline.
const STUCK_LINK_GRACE_MS: u64 = 2000;

/// A node with requests in flight is pinged after this long, to tell a slow write from a silent node.
const PING_AFTER_QUIET_MS: u64 = 10;

/// A node is unresponsive once its pong has taken this long plus two round trips. A busy machine may take that long to
/// schedule a thread.
const UNRESPONSIVE_AFTER_MS: u64 = 40;

/// A node's longest pause is remembered for this long.
const PAUSE_RETENTION_MS: u64 = 2000;

/// A node's view is ignored once the node has been silent for this long.
const SILENCE_TIMEOUT_MS: u64 = 1000;

/// One of the two connections to a node. Large values have their own, so that they don't delay small requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// Always open. Its pings show whether the node is responsive.
    Main,
    /// Opened on demand, for the first large value.
    Bulk,
}

/// The cluster that a node says it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeCluster {
    Standalone,
    /// The hash seed of the ring. It identifies the cluster, because it stays the same across restarts and secret
    /// rotations.
    Seed(u64),
}

impl NodeCluster {
    pub(super) fn seed(self) -> Option<u64> {
        match self {
            Self::Standalone => None,
            Self::Seed(seed) => Some(seed),
        }
    }
}

/// Refers to a request in a batch. The batch may have finished by the time the reference is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestRef {
    /// The batch's index in `Dispatch::batches`. Slots are reused.
    pub(super) slot: usize,
    /// The batch's sequence number, which tells it apart from later batches in the same slot.
    pub(super) serial: u64,
    /// The request's index in the batch.
    pub(super) number: usize,
}

/// A request or a flush that is queued on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkJob {
    Item(RequestRef),
    /// The flush with this serial.
    Flush(u64),
    /// A job that was reassigned to another node. Its reply is ignored.
    Recalled,
}

/// A request that has been sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentRequest {
    pub(super) job: LinkJob,
    /// The part of the client's reply budget that is reserved for its value.
    pub(super) budget_bytes: usize,
    /// If a cleanup had to be sent first, in place of the request: the ID of the write that it cleans up.
    pub(super) cleanup: Option<u64>,
}

/// The state of one multiplexed connection to a node: its queued and sent requests, the node's view, and the ping.
#[derive(Debug, Default)]
pub(super) struct MuxLink {
    /// The queued jobs. They are only encoded when the connection is ready, so expired ones use no buffer space.
    unsent: VecDeque<LinkJob>,
    /// The sent requests, from the oldest unanswered one, whose number is `first_sent_number`. Answered requests are
    /// `None`.
    sent: VecDeque<Option<SentRequest>>,
    first_sent_number: u32,
    writer_waker: Option<Waker>,
    /// The node's view that applies to the next replies. Behind a load balancer, each link may lead to another node.
    pub(super) view: NodeView,
    /// Only batches up to this serial may accept replies on this link, because `view` lacks writes that later batches
    /// have to see.
    pub(super) last_answerable_batch: u64,
    /// Whether the ledger already knows of a write that was acknowledged with `view`.
    pub(super) is_view_recorded: bool,
    /// `None` until the node's hello has arrived.
    ping: Option<PingState>,
    /// The request that has waited longest, and since when, as of the last check.
    oldest_request: Option<(u32, Timestamp)>,
}

impl MuxLink {
    #[inline]
    pub(super) fn enqueue(&mut self, job: LinkJob) {
        self.unsent.push_back(job);
        self.wake_writer();
    }

    #[inline]
    pub(super) fn next_unsent(&mut self) -> Option<LinkJob> {
        self.unsent.pop_front()
    }

    /// Records that a request is being sent, and returns its number.
    #[inline]
    pub(super) fn record_sent(&mut self, sent: SentRequest) -> u32 {
        let number = self.first_sent_number.wrapping_add(self.sent.len() as u32);
        self.sent.push_back(Some(sent));
        number
    }

    #[inline]
    pub(super) fn take_sent(&mut self, number: u32) -> Option<SentRequest> {
        let sent = self.sent.get_mut(number.wrapping_sub(self.first_sent_number) as usize)?.take();
        while let Some(None) = self.sent.front() {
            self.sent.pop_front();
            self.first_sent_number = self.first_sent_number.wrapping_add(1);
        }
        sent
    }

    /// Takes all requests, because the connection has ended.
    pub(super) fn take_all(&mut self) -> Vec<SentRequest> {
        let unsent = std::mem::take(&mut self.unsent).into_iter();
        let unsent = unsent.map(|job| SentRequest { job, budget_bytes: 0, cleanup: None });
        let all = std::mem::take(&mut self.sent).into_iter().flatten().chain(unsent).collect();
        *self = Self { writer_waker: self.writer_waker.take(), ..Self::default() };
        all
    }

    /// Takes all jobs so that they can be sent to another node. The connection stays open, and their replies are
    /// ignored.
    pub(super) fn recall_all(&mut self) -> Vec<LinkJob> {
        let sent = self.sent.iter_mut().flatten();
        let sent = sent.map(|sent| std::mem::replace(&mut sent.job, LinkJob::Recalled));
        sent.chain(self.unsent.drain(..)).collect()
    }

    /// Records the node's hello. Returns false if it is a duplicate.
    pub(super) fn record_hello(&mut self, node: u64) -> bool {
        self.view.node = node;
        self.wake_writer();
        self.ping.replace(PingState::Due).is_none()
    }

    pub(super) fn has_received_hello(&self) -> bool {
        self.ping.is_some()
    }

    /// Schedules a ping, unless one is already due or in flight.
    pub(super) fn ping(&mut self) {
        if let Some(PingState::Answered(_)) = self.ping {
            self.ping = Some(PingState::Due);
            self.wake_writer();
        }
    }

    /// Whether a ping is due or has no answer yet.
    pub(super) fn awaits_pong(&self) -> bool {
        matches!(self.ping, Some(PingState::Due | PingState::Sent(_)))
    }

    #[inline]
    pub(super) fn is_ping_due(&self) -> bool {
        self.ping == Some(PingState::Due)
    }

    /// Returns whether a ping is due, and if so, marks it as sent.
    #[inline]
    pub(super) fn take_ping(&mut self, now: Timestamp) -> bool {
        let is_due = self.is_ping_due();
        if is_due {
            self.ping = Some(PingState::Sent(now));
        }
        is_due
    }

    /// Records a pong. Returns when the matching ping was sent, or `None` if no ping is in flight.
    pub(super) fn record_pong(&mut self) -> Option<Timestamp> {
        let Some(PingState::Sent(sent)) = self.ping else { return None };
        self.ping = Some(PingState::Answered(sent));
        Some(sent)
    }

    fn was_pinged_before(&self, time: Timestamp) -> bool {
        matches!(self.ping, Some(PingState::Answered(at)) if at <= time)
    }

    /// Whether the oldest request has had no reply for `limit_ms`. Call this periodically: the time counts from the
    /// first call that saw the request.
    fn is_stuck(&mut self, limit_ms: u64, now: Timestamp) -> bool {
        let number = (!self.is_idle()).then_some(self.first_sent_number);
        let known =
            self.oldest_request.filter(|&(oldest_request, _)| Some(oldest_request) == number);
        self.oldest_request = known.or(number.map(|number| (number, now)));
        self.oldest_request.is_some_and(|(_, since)| now > since.after_ms(limit_ms))
    }

    #[inline]
    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.sent.is_empty()
    }

    pub(super) fn set_writer_waker(&mut self, waker: &Waker) {
        self.writer_waker = Some(waker.clone());
    }

    #[inline]
    pub(super) fn wake_writer(&mut self) {
        if let Some(writer_waker) = self.writer_waker.take() {
            writer_waker.wake();
        }
    }
}

/// The node at one address.
#[derive(Debug)]
pub(super) struct NodePeer {
    pub(super) address: Arc<str>,
    pub(super) links: [MuxLink; 2],
    pub(super) main_link_state: MainLinkState,
    /// Whether the client should stay connected, because the ring, the seeds or a minority's view list this address.
    pub(super) is_wanted: bool,
    /// Whether requests may be sent to the node. That depends on which side of a partition the client uses.
    pub(super) is_usable: bool,
    /// What the node said when the main link was opened, if anything.
    pub(super) cluster: Option<NodeCluster>,
    /// The limits in the node's last hello.
    pub(super) limits: Option<NodeLimits>,
    /// Whether the client has chosen another cluster since the main link was opened.
    pub(super) is_foreign: bool,
    /// When the first attempt to connect began.
    pub(super) connecting_since: Timestamp,
}

/// The state of the main link.
#[derive(Debug)]
pub(super) enum MainLinkState {
    /// The first attempt to connect is under way.
    Connecting,
    Failed,
    Open(Box<ConnectedNode>),
}

/// The state of an open main link: the node's identity, clock and responsiveness.
#[derive(Debug, Default)]
pub(super) struct ConnectedNode {
    node: NodeId,
    /// None until the first pong.
    clock: Option<ClockOffset>,
    round_trip_ms: u64,
    /// When anything last arrived, or the links were last seen idle.
    quiet_since: Timestamp,
    silence_ms: u64,
    /// The length of the longest recent silence, and when it ended.
    longest_pause: (u64, Timestamp),
    /// How much silence is currently normal across the cluster, and so is not held against this node.
    tolerated_silence_ms: u64,
    /// The memory usage that the node last reported. `None` unless the client is a proxy whose user may read
    /// statistics.
    pub(super) usage: Option<NodeUsage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PingState {
    /// The last ping, which was sent at this time, has been answered.
    Answered(Timestamp),
    Due,
    Sent(Timestamp),
}

/// Lower and upper bounds on the offset from this client's clock to a node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockOffset {
    min_ms: i64,
    max_ms: i64,
}

impl ClockOffset {
    /// Combines these bounds with the bounds from a new pong. The old bounds are first widened by 1 ms, because clocks
    /// drift.
    fn narrow_with(self, new: Self) -> Self {
        let min_ms = (self.min_ms - 1).clamp(new.min_ms, new.max_ms);
        Self { min_ms, max_ms: (self.max_ms + 1).clamp(min_ms, new.max_ms) }
    }

    /// A lower bound on the node's clock at this local time.
    #[inline]
    pub(super) fn earliest(self, time: Timestamp) -> u64 {
        time.unix_ms().saturating_add_signed(self.min_ms)
    }

    /// An upper bound on the node's clock at this local time.
    pub(super) fn latest(self, time: Timestamp) -> u64 {
        time.unix_ms().saturating_add_signed(self.max_ms)
    }
}

impl NodePeer {
    pub(super) fn new(address: &str, now: Timestamp) -> Self {
        Self {
            address: address.into(),
            links: Default::default(),
            main_link_state: MainLinkState::Connecting,
            is_wanted: true,
            is_usable: false,
            cluster: None,
            limits: None,
            is_foreign: false,
            connecting_since: now,
        }
    }

    #[inline]
    pub(super) fn link(&mut self, kind: LinkKind) -> &mut MuxLink {
        &mut self.links[kind as usize]
    }

    #[inline]
    pub(super) fn connected(&self) -> Option<&ConnectedNode> {
        match &self.main_link_state {
            MainLinkState::Open(open) => Some(open),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn connected_mut(&mut self) -> Option<&mut ConnectedNode> {
        match &mut self.main_link_state {
            MainLinkState::Open(open) => Some(open),
            _ => None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.links.iter().all(MuxLink::is_idle)
    }

    /// Whether the client is still connecting: the first attempt hasn't ended, or the first pong hasn't arrived.
    pub(super) fn is_connecting(&self) -> bool {
        matches!(self.main_link_state, MainLinkState::Connecting)
            || self
                .connected()
                .is_some_and(|open| open.clock.is_none() && open.silence_ms < SILENCE_TIMEOUT_MS)
    }

    /// Whether the node answers promptly.
    #[inline]
    pub(super) fn is_responsive(&self) -> bool {
        self.connected().is_some_and(|open| {
            open.silence_ms
                <= open.tolerated_silence_ms.max(UNRESPONSIVE_AFTER_MS + 2 * open.round_trip_ms)
        })
    }

    /// Whether requests are waiting for this node while it is unresponsive or has an outdated view.
    pub(super) fn is_stalling(&self) -> bool {
        !self.is_idle() && self.view().is_some_and(|view| view.is_outdated || !self.is_responsive())
    }

    /// The node's latest view, unless it cannot be reached or belongs to another cluster.
    pub(super) fn view(&self) -> Option<&NodeView> {
        self.connected()
            .filter(|open| open.clock.is_some() && open.silence_ms < SILENCE_TIMEOUT_MS)?;
        (!self.is_foreign).then_some(&self.links[LinkKind::Main as usize].view)
    }

    /// Sets the view for the following replies on a link. A newer view from the same node also replaces the view of the
    /// main link.
    pub(super) fn set_view(&mut self, kind: LinkKind, view: NodeView) {
        let main = self.link(LinkKind::Main);
        if view.node == main.view.node && view.clock_ms >= main.view.clock_ms {
            main.view = view.clone();
            main.is_view_recorded = false;
        }
        if kind == LinkKind::Bulk {
            self.link(kind).view = view;
            self.link(kind).is_view_recorded = false;
        }
    }

    /// Updates the node's silence, and schedules pings. Only `running_ms` counts as silence, so that a stall of this
    /// process isn't blamed on the node.
    pub(super) fn tick(&mut self, now: Timestamp, running_ms: u64) {
        let is_idle = self.is_idle();
        let MainLinkState::Open(open) = &mut self.main_link_state else { return };
        let [main, bulk] = &mut self.links;
        let ago = |ms| now - Duration::from_millis(ms);
        // Keep the bulk link alive, because firewalls drop idle connections.
        if bulk.is_idle() && bulk.was_pinged_before(ago(PING_PERIOD_MS)) {
            bulk.ping();
        }
        if main.awaits_pong() {
            open.silence_ms += running_ms.min(now.since(open.quiet_since).as_millis() as u64);
            return;
        }
        if is_idle {
            open.quiet_since = now;
        }
        let period_ms = if self.is_usable { PING_PERIOD_MS } else { UNUSABLE_PING_PERIOD_MS };
        // While all nodes are slow, a ping for each wait would only add to their load.
        let quiet_ms =
            (open.tolerated_silence_ms / 2).clamp(PING_AFTER_QUIET_MS, UNRESPONSIVE_AFTER_MS);
        if open.quiet_since <= ago(quiet_ms) || main.was_pinged_before(ago(period_ms)) {
            open.quiet_since = now;
            main.ping();
        }
    }

    /// Whether a link has to be closed, because it no longer works or is no longer wanted.
    pub(super) fn should_close(
        &mut self,
        kind: LinkKind,
        deadline_ms: u64,
        now: Timestamp,
    ) -> bool {
        let limit_ms = deadline_ms + STUCK_LINK_GRACE_MS;
        let is_silent = self.connected().is_none_or(|open| open.silence_ms > limit_ms);
        let is_needless = self.is_foreign || !self.is_wanted && self.is_idle();
        let link = self.link(kind);
        // Closing an idle link costs nothing, so there is no need to wait for a slow pong.
        let is_forgotten = kind == LinkKind::Bulk
            && link.is_idle()
            && matches!(link.ping, Some(PingState::Sent(at)) if now > at.after_ms(PING_PERIOD_MS / 2));
        link.is_stuck(limit_ms, now) || is_silent || is_needless || is_forgotten
    }
}

impl ConnectedNode {
    pub(super) fn new(node: NodeId, now: Timestamp) -> Self {
        Self { node, quiet_since: now, longest_pause: (0, now), ..Self::default() }
    }

    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    pub(super) fn clock(&self) -> Option<ClockOffset> {
        self.clock
    }

    pub(super) fn silence_ms(&self) -> u64 {
        self.silence_ms
    }

    /// The longest recent silence after which the node has answered again.
    pub(super) fn longest_pause_ms(&self, now: Timestamp) -> u64 {
        let (ms, ended) = self.longest_pause;
        if now < ended.after_ms(PAUSE_RETENTION_MS) { ms } else { 0 }
    }

    pub(super) fn tolerate_silence(&mut self, ms: u64) {
        self.tolerated_silence_ms = ms;
    }

    /// Records that data has arrived from the node. Returns whether it had been silent for at least
    /// `SILENCE_TIMEOUT_MS`.
    #[inline]
    pub(super) fn record_activity(&mut self, now: Timestamp) -> bool {
        self.quiet_since = now;
        if self.silence_ms > 0 && self.silence_ms >= self.longest_pause_ms(now) {
            self.longest_pause = (self.silence_ms, now);
        }
        std::mem::take(&mut self.silence_ms) >= SILENCE_TIMEOUT_MS
    }

    /// Updates the clock offset and the round-trip time from a pong, whose ping was sent at `sent`.
    pub(super) fn update_clock(&mut self, clock_ms: u64, sent: Timestamp, now: Timestamp) {
        // Both clocks are rounded down to milliseconds, so each bound gets a margin of 1 ms.
        let ahead_of = |time: Timestamp| clock_ms.wrapping_sub(time.unix_ms()) as i64;
        let min_ms = ahead_of(now).clamp(i64::MIN / 2, i64::MAX / 2) - 1;
        let taken_ms = now.since(sent).as_millis() as u64;
        let new = ClockOffset { min_ms, max_ms: min_ms + taken_ms as i64 + 2 };
        self.round_trip_ms =
            if self.clock.is_some() { taken_ms.min(self.round_trip_ms + 1) } else { taken_ms };
        self.clock = Some(self.clock.map_or(new, |old| old.narrow_with(new)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_pong_does_not_blur_the_clock_but_a_jump_moves_it() {
        let offset = |min_ms, max_ms| ClockOffset { min_ms, max_ms };
        assert_eq!(offset(10, 12).narrow_with(offset(-500, 400)), offset(9, 13));
        assert_eq!(offset(10, 12).narrow_with(offset(700, 703)), offset(700, 700));
        assert_eq!(offset(10, 12).narrow_with(offset(-9, -7)), offset(-7, -7));
    }
}
