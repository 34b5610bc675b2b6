//! Decides how long a node waits for its hand-over: for as long as that makes progress, because the
//! time that it needs grows with the memory.
//!
//! Progress anywhere in the cluster counts. A hand-over also waits for the transfers of other nodes,
//! and for the purge that ends an earlier ring change.

use super::panel::NodeStatus;
use ringcached_control::{DrainHandle, DrainOutcome};
use ringcached_report::ClusterReport;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How often the progress is checked within the timeout. Each check asks all nodes.
const CHECKS_PER_TIMEOUT: u32 = 8;

/// A hand-over that is under way.
#[derive(Debug)]
pub struct RunningHandOver {
    draining: DrainHandle,
    node: NodeStatus,
    timeout: Duration,
    progress: HandOverProgress,
    progressed_at: Instant,
}

impl RunningHandOver {
    /// Watches a hand-over that has just begun, and may go without progress for `timeout`.
    #[must_use]
    pub fn new(draining: DrainHandle, node: NodeStatus, timeout: Duration) -> Self {
        let progress = HandOverProgress::default();
        Self { draining, node, timeout, progress, progressed_at: Instant::now() }
    }

    /// Waits for the outcome, and calls `on_progress` whenever some work has come further. Returns
    /// `None` if the hand-over is stuck. It is safe to cancel this and to call it again.
    pub async fn outcome(&mut self, on_progress: impl Fn()) -> Option<DrainOutcome> {
        loop {
            let next_report = async {
                sleep(self.timeout / CHECKS_PER_TIMEOUT).await;
                self.node.cluster_report().await
            };
            let report = tokio::select! {
                biased;
                Some(outcome) = self.draining.wait_for_outcome(Duration::MAX) => return Some(outcome),
                report = next_report => report,
            };
            if self.progress.advance(&report) {
                self.progressed_at = Instant::now();
                on_progress();
            } else if self.progressed_at.elapsed() >= self.timeout {
                return None;
            }
        }
    }

    /// Ends the hand-over, unless it has an outcome already.
    pub fn give_up(self) {
        self.draining.give_up();
    }
}

/// The furthest that each piece of work has come. A transfer that fails and starts again makes no
/// progress until it gets further than before.
#[derive(Debug, Default)]
struct HandOverProgress {
    furthest: BTreeMap<WorkMeasure, u64>,
}

/// A figure that grows while some work advances.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WorkMeasure {
    /// The bytes that a transfer has sent.
    Sent(TransferId),
    /// How far a transfer has scanned, which it may do without sending. It counts trillionths, because
    /// a repeated `fill` advances only within the last percent.
    Scanned(TransferId),
    /// The purge steps of the node with this ID and generation.
    Purged(String, u64),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TransferId {
    ring_epoch: u64,
    from: String,
    to: String,
    slots: u64,
}

impl HandOverProgress {
    /// Takes in a report, and returns whether any work has come further.
    fn advance(&mut self, report: &ClusterReport) -> bool {
        let mut has_advanced = false;
        let mut reach = |measure, reached: u64| {
            let furthest = self.furthest.entry(measure).or_default();
            has_advanced |= reached > *furthest;
            *furthest = reached.max(*furthest);
        };
        if let Some(ring) = &report.ring {
            for transfer in &ring.transfers {
                let id = TransferId {
                    ring_epoch: ring.epoch,
                    from: transfer.from.clone(),
                    to: transfer.to.clone(),
                    slots: transfer.slots,
                };
                reach(WorkMeasure::Sent(id.clone()), transfer.bytes);
                reach(WorkMeasure::Scanned(id), (transfer.share_done * 1e12) as u64);
            }
        }
        for member in &report.members {
            let steps = member.report.as_ref().map_or(0, |report| report.purge_steps);
            reach(WorkMeasure::Purged(member.node_id.clone(), member.generation), steps);
        }
        has_advanced
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_report::{MemberReport, NodeReport, RingReport, TransferReport};

    fn transfer(epoch: u64, bytes: u64, share_done: f64) -> ClusterReport {
        let transfers = vec![TransferReport { bytes, share_done, ..TransferReport::default() }];
        let ring = RingReport { epoch, transfers, ..RingReport::default() };
        ClusterReport { ring: Some(ring), ..ClusterReport::default() }
    }

    #[test]
    fn a_transfer_advances_by_sending_or_by_scanning() {
        let mut progress = HandOverProgress::default();
        assert!(!progress.advance(&transfer(1, 0, 0.0)));
        assert!(progress.advance(&transfer(1, 100, 0.0)));
        assert!(progress.advance(&transfer(1, 100, 0.001)));
        assert!(!progress.advance(&transfer(1, 100, 0.001)));
        assert!(!progress.advance(&ClusterReport::default()));
    }

    #[test]
    fn a_transfer_that_keeps_starting_again_makes_no_progress() {
        let mut progress = HandOverProgress::default();
        assert!(progress.advance(&transfer(1, 500, 0.5)));
        assert!(!progress.advance(&transfer(1, 100, 0.1)));
        assert!(!progress.advance(&transfer(1, 400, 0.4)));
        assert!(progress.advance(&transfer(2, 100, 0.1)), "it belongs to another ring change");
    }

    #[test]
    fn a_purge_is_progress_and_a_missing_report_is_not() {
        let mut progress = HandOverProgress::default();
        let advances = [Some(5), Some(9), None, Some(9)].map(|steps| {
            let report = steps.map(|purge_steps| NodeReport { purge_steps, ..Default::default() });
            let members = vec![MemberReport { report, ..MemberReport::default() }];
            progress.advance(&ClusterReport { members, ..ClusterReport::default() })
        });
        assert_eq!(advances, [true, true, false, false]);
    }
}
