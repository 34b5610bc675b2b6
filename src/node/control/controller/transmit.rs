//! The controller's messages to other nodes, and the one place that writes them to links. Nothing in
//! here decides whether a message is sent.

use crate::peer_server::executor::{acknowledge, respond};
use crate::peers::ClusterPeers;
use crate::peers::completion::Completion;
use ringcached_cluster::RingVersion;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_transport::peers::Link;
use ringcached_wire::{
    Announce, ApplyPhase, Clocks, LeaseRequest, Message, NeverServed, PathProbe, PhaseApplied,
};
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;

/// A message that waits to be sent.
#[derive(Debug)]
pub(super) enum Transmit {
    Reply(Arc<Link>, ControlReply),
    Call { to: Vec<NodeId>, call: ControlCall, at: Timestamp, answers: Answers },
    Clocks(Vec<NodeId>, Clocks),
}

/// A message for one link, which gets no answer.
#[derive(Debug)]
pub(super) enum ControlReply {
    /// Accepts the call with this number.
    Accept(u32),
    /// Refuses the call with this number.
    Refuse(u32),
    /// Corrects a coordinator that is behind, with the encoded ring of this node.
    NewerRing(Vec<u8>),
    PhaseApplied(RingVersion),
    NeverServed,
}

/// A message that its receivers accept or refuse.
#[derive(Debug)]
pub(crate) enum ControlCall {
    /// The encoded info of this node.
    Announce(Vec<u8>),
    /// An encoded ring. It is large, so all calls of a phase share it.
    ApplyPhase(Rc<[u8]>),
    Flush(Version),
    /// Tests whether a packet with this padding gets through.
    PathProbe(&'static [u8]),
}

/// The answers to a call. A call that has not been sent yet counts as unanswered.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers(Rc<OnceCell<Arc<Completion>>>);

impl Transmit {
    pub(super) fn send(self, cluster: &ClusterPeers) {
        match self {
            Self::Reply(link, reply) => reply.send(&link),
            Self::Call { to, call, at, answers } => {
                answers.0.get_or_init(|| call.send(cluster, &to, at));
            }
            Self::Clocks(to, clocks) => cluster.announce_clocks(clocks, &to),
        }
    }
}

impl ControlReply {
    fn send(self, link: &Link) {
        match self {
            Self::Accept(call) => acknowledge(link, call, true),
            Self::Refuse(call) => acknowledge(link, call, false),
            Self::NewerRing(rings) => {
                respond(link, &Message::ApplyPhase(ApplyPhase { call: None, rings: &rings }));
            }
            Self::PhaseApplied(RingVersion { coordinator_epoch, coordinator, ring_epoch }) => {
                let coordinator = coordinator.0;
                let applied = PhaseApplied { coordinator_epoch, coordinator, ring_epoch };
                respond(link, &Message::PhaseApplied(applied));
            }
            Self::NeverServed => {
                let message = NeverServed { receiver_generation: link.generation() };
                respond(link, &Message::NeverServed(message));
            }
        }
    }
}

impl ControlCall {
    fn send(&self, cluster: &ClusterPeers, to: &[NodeId], now: Timestamp) -> Arc<Completion> {
        match self {
            Self::Announce(info) => {
                cluster.call_all(to, now, |call| Message::Announce(Announce { call, info }))
            }
            Self::ApplyPhase(rings) => cluster.call_all(to, now, |call| {
                Message::ApplyPhase(ApplyPhase { call: Some(call), rings })
            }),
            Self::Flush(floor) => cluster.announce_flush(*floor, to, now),
            Self::PathProbe(padding) => {
                cluster.call_all(to, now, |call| Message::PathProbe(PathProbe { call, padding }))
            }
        }
    }
}

impl Answers {
    /// Whether every receiver has answered, or its call has failed.
    pub(crate) fn is_complete(&self) -> bool {
        self.0.get().is_some_and(|completion| completion.is_complete())
    }

    /// Whether the only receiver has accepted the call.
    pub(crate) fn is_accepted(&self) -> bool {
        self.0.get().is_some_and(|completion| completion.succeeded(0))
    }

    /// Whether all receivers that are still live have accepted the call.
    pub(super) fn are_all_met(&self) -> bool {
        self.0.get().is_some_and(|completion| completion.all_met())
    }
}

/// Asks a node for a lease. This call skips the queue, because
/// [`PrimaryLeases`](crate::peers::leases::PrimaryLeases) keeps the completion itself.
pub(super) fn request_lease(
    cluster: &ClusterPeers,
    node: NodeId,
    term_ms: u32,
    now: Timestamp,
) -> Arc<Completion> {
    cluster.call_all(&[node], now, |call| Message::LeaseRequest(LeaseRequest { call, term_ms }))
}
