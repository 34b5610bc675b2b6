//! Tracks the period in which this node has lost half of the owners or more, and may be the one that is cut off.
//!
//! Suppose that A can't reach B and C any more. If they have died, A has the only cache left, and should keep serving.
//! If they are running, they are the majority, and A's journals have to last until the heal: without those, B and C
//! couldn't tell what A has written, and would drop all their items. A can't tell the two cases apart, so it keeps
//! serving, but takes precautions:
//!
//! - It journals for the others until they have been absent for a day, instead of the usual ten minutes. Journaling
//!   never stops for a node that is still on the ring (see `presence`).
//! - If it is in a minority and has filled three quarters of its log, it refuses writes. That ends ten minutes into
//!   the outage, because the others are probably dead by then.
//! - In an even split, it keeps writing. If it overflows its log, it reports that, so that its half is the one that
//!   carries on after the heal.
//! - It delays clients that have been out of touch, because they may come from the other side (see `client_hold`).
//!
//! Counting the silent nodes on the current ring would not be enough. A soon removes B and C from its ring, and then
//! looks like a healthy cluster of one. So an outage remembers the owners from its start.

use crate::epochs::JOURNAL_RETENTION;
use ringcached_cluster::Quorum;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

/// How long a node that may be cut off keeps journaling for the others. Without its journals, they would have to
/// drop their items when it returns.
pub(crate) const CUT_OFF_RETENTION: Duration = Duration::from_hours(24);

/// A period in which this node may be cut off. It continues even after the silent nodes have been removed from the
/// ring.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    /// The owners at the start of the outage, except for those that had exited by then or have been dismissed.
    owners: BTreeSet<NodeId>,
    /// Whether more than half of the owners have been silent.
    is_minority: bool,
    /// Whether at least half of the owners that are not marked down yet are unresponsive.
    is_splitting: bool,
    /// When the outage began.
    since: Timestamp,
    recorded_bytes_at_start: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerStatus {
    Live,
    /// The owner is marked down, but may still be running.
    Silent,
    /// The owner's process is known to have exited, or gossip has no record of it.
    Exited,
    Dismissed,
}

/// The state of the owners, as this node sees it.
pub(crate) struct OwnerStates<'a> {
    /// The nodes on this node's ring.
    pub(crate) owners: &'a [NodeId],
    pub(crate) status: &'a dyn Fn(NodeId) -> OwnerStatus,
    /// The number of nodes that are present in this node's epoch, including this node.
    pub(crate) present_count: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LogUsage {
    /// The total size of all records that this node has ever closed.
    pub(crate) recorded_bytes: u64,
    /// The capacity of the log.
    pub(crate) capacity_bytes: u64,
}

impl OwnerStates<'_> {
    /// Whether at least half of the owners that may be running are silent.
    pub(crate) fn has_lost_half(&self, is_silent: impl Fn(NodeId) -> bool) -> bool {
        self.possibly_running().any(&is_silent)
            && Quorum::among(self.possibly_running(), is_silent).is_at_least_half()
    }

    /// Whether at least half of the owners that are not down yet are silent.
    fn is_losing_half(&self, is_silent: impl Fn(NodeId) -> bool) -> bool {
        let live =
            self.owners.iter().copied().filter(|&node| (self.status)(node) == OwnerStatus::Live);
        live.clone().any(&is_silent) && Quorum::among(live, is_silent).is_at_least_half()
    }

    fn possibly_running(&self) -> impl Iterator<Item = NodeId> {
        let may_run =
            |&node: &NodeId| matches!((self.status)(node), OwnerStatus::Live | OwnerStatus::Silent);
        self.owners.iter().copied().filter(may_run)
    }
}

impl Outage {
    /// Begins, continues or ends an outage. `before` is the result of the previous call.
    pub(crate) fn update(
        before: Option<Self>,
        owner_states: &OwnerStates<'_>,
        log: LogUsage,
        now: Timestamp,
    ) -> Option<Self> {
        let &OwnerStates { owners, status, present_count } = owner_states;
        let is_silent = |node| status(node) == OwnerStatus::Silent;
        let has_lost_half = owner_states.has_lost_half(is_silent);
        let begin = || Self {
            owners: owner_states.possibly_running().collect(),
            is_minority: false,
            is_splitting: true,
            since: now,
            recorded_bytes_at_start: log.recorded_bytes,
        };
        let mut outage = before.or_else(|| has_lost_half.then(begin))?;
        outage.owners.retain(|&node| status(node) != OwnerStatus::Dismissed);
        outage.is_minority |= Quorum::among(owners.iter().copied(), is_silent).is_more_than_half();
        // Being live is not enough. The nodes have to be present again, and are counted against the original owners.
        let is_finished = Quorum::of(present_count, outage.owners.len()).is_more_than_half()
            || now >= outage.since + CUT_OFF_RETENTION;
        (has_lost_half || !is_finished).then_some(outage)
    }

    /// Whether half of the remaining live owners have just fallen silent too. Clients that were on this node's side
    /// of the partition may now be on the side of those owners.
    pub(crate) fn detect_new_split(
        &mut self,
        owner_states: &OwnerStates<'_>,
        is_silent: impl Fn(NodeId) -> bool,
    ) -> bool {
        let was_splitting =
            mem::replace(&mut self.is_splitting, owner_states.is_losing_half(is_silent));
        self.is_splitting && !was_splitting
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.owners.iter().copied()
    }

    /// How many nodes have to be serving for this node to accept writes, or zero if there is no such limit.
    ///
    /// A minority that kept writing with a full log would empty the majority's cache at the heal. It stops at three
    /// quarters, to leave space for the writes in flight and for the epochs of the heal.
    pub(crate) fn write_quorum(&self, log: LogUsage, now: Timestamp) -> usize {
        let is_log_nearly_full = self.recorded_bytes(log) >= log.capacity_bytes / 4 * 3;
        let must_wait =
            self.is_minority && is_log_nearly_full && now < self.since + JOURNAL_RETENTION;
        if must_wait { Quorum::half_of(self.owners.len()) } else { 0 }
    }

    /// Whether this node is on one side of an even split, and has had to trim journals that the other side needs.
    pub(crate) fn has_overflowed_journals(&self, log: LogUsage) -> bool {
        !self.is_minority && self.recorded_bytes(log) > log.capacity_bytes
    }

    fn recorded_bytes(&self, log: LogUsage) -> u64 {
        log.recorded_bytes - self.recorded_bytes_at_start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The write quorum of a node with a log of 100 bytes, after each of these moments. They consist of the
    /// second, the bytes recorded so far, and a letter for each node. Only owners have capitals.
    fn quorums<const N: usize>(moments: [(u64, u64, &str); N]) -> [usize; N] {
        let mut outage = None;
        moments.map(|(second, recorded_bytes, nodes)| {
            let letter = |node: NodeId| nodes.as_bytes()[node.0 as usize];
            let status = &|node| match letter(node).to_ascii_uppercase() {
                b'L' => OwnerStatus::Live,
                b'S' => OwnerStatus::Silent,
                b'E' => OwnerStatus::Exited,
                _ => OwnerStatus::Dismissed,
            };
            let all = (0..nodes.len() as u64).map(NodeId);
            let owners: Vec<_> = all.filter(|&node| letter(node).is_ascii_uppercase()).collect();
            let owner_states =
                OwnerStates { owners: &owners, status, present_count: nodes.matches('L').count() };
            let log = LogUsage { recorded_bytes, capacity_bytes: 100 };
            let now = Timestamp::from_unix_ms(1000 * second);
            outage = Outage::update(outage.take(), &owner_states, log, now);
            outage.as_ref().map_or(0, |outage| outage.write_quorum(log, now))
        })
    }

    #[test]
    fn a_minority_with_a_full_log_waits_for_the_heal_even_on_a_ring_of_its_own() {
        let moments =
            [(0, 500, "LLSSS"), (9, 574, "LLSSS"), (40, 575, "LLsss"), (50, 575, "LLLLL")];
        assert_eq!(quorums(moments), [0, 0, 3, 0]);
    }

    #[test]
    fn survivors_write_again_after_ten_minutes() {
        let moments = [(0, 0, "LSS"), (599, 80, "LSS"), (600, 80, "LSS"), (700, 900, "LSS")];
        assert_eq!(quorums(moments), [0, 2, 0, 0]);
    }

    #[test]
    fn dismissed_nodes_do_not_count() {
        let moments = [(0, 0, "LLSSS"), (40, 80, "LLsss"), (41, 80, "LLssd"), (42, 80, "LLddd")];
        assert_eq!(quorums(moments), [0, 3, 2, 0]);
    }

    #[test]
    fn neither_a_half_nor_the_survivor_of_ended_processes_ever_waits() {
        for nodes in ["LS", "LLLSSS", "LEE"] {
            assert_eq!(quorums([(0, 0, nodes), (9, 900, nodes)]), [0, 0]);
        }
    }
}
