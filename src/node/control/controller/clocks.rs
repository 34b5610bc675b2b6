//! Clocks: tells the other nodes the time, and warns if this machine's clock is wrong.

use super::effects::ControlEffect;
use super::state::Controller;
use ringcached_protocol::item::Timestamp;
use ringcached_report::CLOCK_OFF_MS;
use ringcached_ring::NodeId;

/// Milliseconds between two messages by which nodes compare their wall clocks.
const CLOCK_SEND_MS: u64 = 10_000;

/// The number of checks in a row after which a wrong clock is logged. A single message may just
/// have been late.
const LOG_AT: u8 = 2;

impl Controller {
    pub(super) fn announce_clocks(&mut self, others: &[NodeId], now: Timestamp) {
        if now >= self.clocks.next_report_at {
            self.clocks.next_report_at = now.after_ms(CLOCK_SEND_MS);
            self.effects.tell_clocks(others.to_vec(), self.shared.clocks());
            self.check_wall_clock();
        }
    }

    fn check_wall_clock(&mut self) {
        let me = self.info.node;
        let ahead_ms = self.cluster.wall_clocks.ahead_ms(me).get(&me).copied().unwrap_or_default();
        let is_wrong = ahead_ms.unsigned_abs() >= CLOCK_OFF_MS;
        let before = self.clocks.wrong_checks;
        self.clocks.wrong_checks = if is_wrong { LOG_AT.min(before + 1) } else { 0 };
        if before < LOG_AT && self.clocks.wrong_checks == LOG_AT {
            self.effects.push(ControlEffect::LogClock(Some(ahead_ms)));
        } else if !is_wrong && before == LOG_AT {
            self.effects.push(ControlEffect::LogClock(None));
        }
    }
}
