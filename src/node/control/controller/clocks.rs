//! Clocks: tells the other nodes the time, and warns if this machine's clock is wrong.

use super::effects::{ControlEffect, EffectQueue};
use super::transmit::ControlNotice;
use crate::shared::Shared;
use ringcached_protocol::item::Timestamp;
use ringcached_report::CLOCK_OFF_MS;
use ringcached_ring::NodeId;

/// Milliseconds between two messages by which nodes compare their wall clocks.
const CLOCK_SEND_MS: u64 = 10_000;

/// The number of checks in a row after which a wrong clock is logged. A single message may just
/// have been late.
const LOG_AT: u8 = 2;

/// Compares this machine's clock with those of the other nodes.
#[derive(Debug)]
pub(super) struct ClockWatch {
    me: NodeId,
    /// When this node next sends its peers the time of its machine's clock.
    next_report_at: Timestamp,
    /// How many checks in a row found this machine's clock wrong.
    wrong_checks: u8,
}

impl ClockWatch {
    pub(super) fn new(me: NodeId, now: Timestamp) -> Self {
        Self { me, next_report_at: now, wrong_checks: 0 }
    }

    pub(super) fn advance(
        &mut self,
        shared: &Shared,
        others: &[NodeId],
        now: Timestamp,
        out: &mut EffectQueue,
    ) {
        if now >= self.next_report_at {
            self.next_report_at = now.after_ms(CLOCK_SEND_MS);
            out.tell(others.to_vec(), ControlNotice::Clocks(shared.clocks()));
            self.check_wall_clock(shared, out);
        }
    }

    fn check_wall_clock(&mut self, shared: &Shared, out: &mut EffectQueue) {
        let clocks = shared.cluster.wall_clocks.ahead_ms(self.me);
        let ahead_ms = clocks.get(&self.me).copied().unwrap_or_default();
        let is_wrong = ahead_ms.unsigned_abs() >= CLOCK_OFF_MS;
        let before = self.wrong_checks;
        self.wrong_checks = if is_wrong { LOG_AT.min(before + 1) } else { 0 };
        if before < LOG_AT && self.wrong_checks == LOG_AT {
            out.push(ControlEffect::LogClock(Some(ahead_ms)));
        } else if !is_wrong && before == LOG_AT {
            out.push(ControlEffect::LogClock(None));
        }
    }
}
