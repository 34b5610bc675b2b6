//! A node that has lost half of the owners cannot tell whether they have died, or whether it is cut off and
//! they go on without it. Until it knows, it keeps its journals for them, and holds up new clients.

use crate::epochs::RETENTION;
use ringcached_cluster::Quorum;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

/// How long a node that may be cut off expects the others back. Without its journals, it would empty
/// their cache.
pub(crate) const CUT_OFF_RETENTION: Duration = Duration::from_hours(24);

/// The time in which this node may be cut off. It outlasts the ring on which it began, because either
/// side soon removes the nodes of the other.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    /// The owners from before it, except for those that had ended or have been dismissed.
    owners: BTreeSet<NodeId>,
    /// Whether more than half of the owners have been silent.
    is_minority: bool,
    /// Whether half of the owners that are not down are silent.
    is_splitting: bool,
    since: Timestamp,
    recorded_bytes_before: u64,
}

/// What has become of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerFate {
    Live,
    /// It is down, and may still be running.
    Silent,
    /// Its process has ended.
    Ended,
    Dismissed,
}

/// What a node sees of its cluster.
pub(crate) struct Census<'a> {
    /// The nodes of its ring.
    pub(crate) owners: &'a [NodeId],
    pub(crate) fate: &'a dyn Fn(NodeId) -> OwnerFate,
    /// The nodes that are present in its epoch, and itself.
    pub(crate) present: usize,
}

/// How much a node has journaled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogUse {
    /// The size of all records that it has ever closed.
    pub(crate) recorded_bytes: u64,
    pub(crate) room_bytes: u64,
}

impl Census<'_> {
    /// Whether at least half of the owners that may be running are silent.
    pub(crate) fn has_lost_half(&self, is_silent: impl Fn(NodeId) -> bool) -> bool {
        self.running().any(&is_silent)
            && Quorum::among(self.running(), is_silent).is_at_least_half()
    }

    /// Whether at least half of the owners that are not down yet are silent.
    fn is_losing_half(&self, is_silent: impl Fn(NodeId) -> bool) -> bool {
        let live = self.owners.iter().copied().filter(|&node| (self.fate)(node) == OwnerFate::Live);
        live.clone().any(&is_silent) && Quorum::among(live, is_silent).is_at_least_half()
    }

    fn running(&self) -> impl Iterator<Item = NodeId> {
        let may_run =
            |&node: &NodeId| matches!((self.fate)(node), OwnerFate::Live | OwnerFate::Silent);
        self.owners.iter().copied().filter(may_run)
    }
}

impl Outage {
    /// The outage that there is now, given the one `before`.
    pub(crate) fn after(
        before: Option<Self>,
        census: &Census<'_>,
        log: LogUse,
        now: Timestamp,
    ) -> Option<Self> {
        let &Census { owners, fate, present } = census;
        let is_silent = |node| fate(node) == OwnerFate::Silent;
        let has_lost_half = census.has_lost_half(is_silent);
        let begin = || Self {
            owners: census.running().collect(),
            is_minority: false,
            is_splitting: true,
            since: now,
            recorded_bytes_before: log.recorded_bytes,
        };
        let mut outage = before.or_else(|| has_lost_half.then(begin))?;
        outage.owners.retain(|&node| fate(node) != OwnerFate::Dismissed);
        outage.is_minority |= Quorum::among(owners.iter().copied(), is_silent).is_more_than_half();
        let is_over = Quorum::of(present, outage.owners.len()).is_more_than_half()
            || now >= outage.since + CUT_OFF_RETENTION;
        (has_lost_half || !is_over).then_some(outage)
    }

    /// Whether this node has just lost half of the other survivors too, and perhaps its clients with them.
    pub(crate) fn splits_again(
        &mut self,
        census: &Census<'_>,
        is_silent: impl Fn(NodeId) -> bool,
    ) -> bool {
        let was_splitting = mem::replace(&mut self.is_splitting, census.is_losing_half(is_silent));
        self.is_splitting && !was_splitting
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.owners.iter().copied()
    }

    /// How many nodes have to serve for this one to take writes. A minority that went on with a full log
    /// would empty the majority's cache at the heal. A quarter of the log is left for the writes in flight,
    /// and for the epochs of the heal. In the end, the others have probably died.
    pub(crate) fn write_quorum(&self, log: LogUse, now: Timestamp) -> usize {
        let is_spent = self.recorded_bytes(log) >= log.room_bytes / 4 * 3;
        let must_wait = self.is_minority && is_spent && now < self.since + RETENTION;
        if must_wait { Quorum::half_of(self.owners.len()) } else { 0 }
    }

    /// Whether this node is in one half of the cluster, and has had to trim journals that the other needs.
    pub(crate) fn has_outrun_journals(&self, log: LogUse) -> bool {
        !self.is_minority && self.recorded_bytes(log) > log.room_bytes
    }

    fn recorded_bytes(&self, log: LogUse) -> u64 {
        log.recorded_bytes - self.recorded_bytes_before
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
            let fate = &|node| match letter(node).to_ascii_uppercase() {
                b'L' => OwnerFate::Live,
                b'S' => OwnerFate::Silent,
                b'E' => OwnerFate::Ended,
                _ => OwnerFate::Dismissed,
            };
            let all = (0..nodes.len() as u64).map(NodeId);
            let owners: Vec<_> = all.filter(|&node| letter(node).is_ascii_uppercase()).collect();
            let census = Census { owners: &owners, fate, present: nodes.matches('L').count() };
            let log = LogUse { recorded_bytes, room_bytes: 100 };
            let now = Timestamp::from_unix_ms(1000 * second);
            outage = Outage::after(outage.take(), &census, log, now);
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
