//! The state of a coordinator: the phases that it has sent, and which peers have applied them.

use super::transmit::Answers;
use ringcached_cluster::{RingPhase, RingVersion};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Milliseconds before a ring phase is announced again to a node that has not followed it. Some
/// slots may have no primary until then.
const PHASE_ANNOUNCE_SOON_MS: u64 = 20;

/// Milliseconds before a ring phase is announced again to a node that has data to transfer first.
const PHASE_ANNOUNCE_MS: u64 = 100;

/// Number of times that the interval [`PHASE_ANNOUNCE_MS`] doubles.
const PHASE_ANNOUNCE_DOUBLINGS: u32 = 3;

/// What this node has sent as the coordinator, and which peers have applied it.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    /// The highest epoch of a coordinator that other nodes answered with, and that coordinator.
    pub(super) seen: Option<(u64, NodeId)>,
    /// The epoch of this coordinator in which all owners have applied one of its phases.
    pub(super) established: Option<u64>,
    /// How many hand-overs in a row timed out, and when the next one may start.
    pub(super) timeouts: u32,
    pub(super) next_hand_over_at: Timestamp,
    pub(super) sent: BTreeMap<NodeId, SentPhase>,
    /// Nodes that have not finished the present phase, and since when they are waited for.
    pub(super) awaited: BTreeMap<NodeId, Timestamp>,
    /// Nodes that have been waited for too long.
    pub(super) overdue_nodes: Vec<NodeId>,
    /// How often the overdue nodes were logged.
    pub(super) waits_logged: u32,
}

/// A phase of a ring change that waits too long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PhaseWait {
    /// The phase.
    pub phase: RingPhase,
    /// How long the phase has waited.
    pub waited: Duration,
    /// The names of the nodes that have not finished the phase.
    pub names: Vec<Box<str>>,
}

/// The ring that was last sent to a peer, and how the peer answered.
#[derive(Debug)]
pub(super) struct SentPhase {
    pub(super) generation: u64,
    pub(super) version: RingVersion,
    /// How often the ring was sent again since the peer applied it.
    pub(super) tries: u32,
    /// The peer has applied the ring, but may still have work to do for this phase.
    pub(super) has_applied: bool,
    pub(super) state: SendState,
}

#[derive(Debug)]
pub(super) enum SendState {
    Sent(Answers),
    /// The peer did not answer, or has not finished. The ring is sent again at this time.
    RetryAt(Timestamp),
    Acknowledged,
}

impl SentPhase {
    /// Takes the peer's answer if it has arrived. Returns whether the ring must be sent again now.
    pub(super) fn poll_resend(&mut self, phase: RingPhase, now: Timestamp) -> bool {
        match &self.state {
            SendState::RetryAt(at) => return now >= *at,
            SendState::Sent(answers) if answers.is_complete() => {
                if answers.is_accepted() {
                    self.state = SendState::Acknowledged;
                    self.has_applied = true;
                } else {
                    self.state = SendState::RetryAt(now.after_ms(self.pause_ms(phase)));
                }
            }
            SendState::Sent(_) | SendState::Acknowledged => {}
        }
        false
    }

    fn pause_ms(&self, phase: RingPhase) -> u64 {
        match phase {
            // A transfer takes as long as there is data, so the pauses grow.
            RingPhase::Fill if self.has_applied => {
                PHASE_ANNOUNCE_MS << self.tries.min(PHASE_ANNOUNCE_DOUBLINGS)
            }
            _ => PHASE_ANNOUNCE_SOON_MS,
        }
    }
}

impl Coordinator {
    /// Handles the message of a peer that has applied a ring. A second message means that the peer
    /// has also finished the work of the phase, so the ring is sent again at once.
    pub(super) fn note_applied(&mut self, node: NodeId, version: RingVersion) {
        let sent = self.sent.get_mut(&node).filter(|sent| sent.version == version);
        let Some(sent) = sent else { return };
        let may_resend = match &sent.state {
            SendState::Sent(answers) => answers.is_complete(),
            SendState::RetryAt(_) => true,
            SendState::Acknowledged => false,
        };
        if sent.has_applied && may_resend {
            sent.state = SendState::RetryAt(Timestamp::default());
        }
        sent.has_applied = true;
    }

    /// Whether a peer has applied the ring that this node sent it as the coordinator.
    pub(super) fn has_applied(&self, node: NodeId, generation: u64) -> bool {
        let sent = self.sent.get(&node);
        sent.is_some_and(|sent| sent.generation == generation && sent.has_applied)
    }

    pub(super) fn has_acknowledged(&self, node: NodeId, generation: u64) -> bool {
        self.sent.get(&node).is_some_and(|sent| {
            sent.generation == generation && matches!(sent.state, SendState::Acknowledged)
        })
    }
}
