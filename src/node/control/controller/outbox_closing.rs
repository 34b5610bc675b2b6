//! The last step of a shutdown: the node hands its undelivered invalidations over to the others, and
//! tells them all what has become of its outbox.

use super::effects::EffectQueue;
use super::transmit::{Answers, ControlCall};
use crate::shared::Shared;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::{OutboxReport, OutboxState};
use std::collections::VecDeque;
use std::time::Duration;

/// The time after which no further entries are handed over. A full queue takes a fraction of it.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);

/// An outbox that is being closed.
pub(super) struct OutboxClosing {
    /// They take turns, so that no queue overflows. One that fails is not asked again.
    heirs: VecDeque<NodeId>,
    until: Timestamp,
    portion: Option<SentPortion>,
    has_handed_over: bool,
    last_report: Option<Answers>,
}

struct SentPortion {
    heir: NodeId,
    target: u64,
    last_entry: u64,
    answers: Answers,
}

impl OutboxClosing {
    /// Call it once the node executes nothing any more.
    pub(super) fn begin(shared: &Shared, live: &[NodeId]) -> Self {
        Self {
            heirs: shared.remotes.close(live, shared.cluster_time()).into(),
            until: shared.now() + HAND_OVER_MAX,
            portion: None,
            has_handed_over: false,
            last_report: None,
        }
    }

    /// Continues, and returns whether the node may end.
    pub(super) fn poll(&mut self, shared: &Shared, out: &mut EffectQueue) -> bool {
        if let Some(answers) = &self.last_report {
            return answers.is_complete();
        }
        if let Some(sent) = self.portion.take_if(|sent| sent.answers.is_complete())
            && sent.answers.is_accepted()
        {
            shared.remotes.release(sent.target, sent.last_entry);
            self.heirs.push_back(sent.heir);
            self.has_handed_over = true;
        }
        if self.portion.is_none() {
            self.send_next(shared, out);
        }
        false
    }

    fn send_next(&mut self, shared: &Shared, out: &mut EffectQueue) {
        let now = shared.now();
        let state = match (shared.remotes.next_portion(), self.heirs.pop_front()) {
            (Some((entries, last_entry)), Some(heir)) if now < self.until => {
                let target = entries.target;
                let answers = out.call(vec![heir], ControlCall::HandOverOutbox(entries), now);
                self.portion = Some(SentPortion { heir, target, last_entry, answers });
                return;
            }
            (Some(_), _) => OutboxState::Kept,
            (None, _) if self.has_handed_over => OutboxState::HandedOver,
            (None, _) => OutboxState::Delivered,
        };
        // If all nodes stop at once, the last one to send this hears all others before their answers.
        let report = OutboxReport { state, ..shared.remotes.report(shared.cluster_time()) };
        let peers = shared.cluster.peers.all().iter().map(|peer| peer.node).collect();
        self.last_report = Some(out.call(peers, ControlCall::CloseOutbox(report), now));
    }
}
