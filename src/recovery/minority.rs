//! Backpressure for a minority that has filled its log. If it went on writing, it would have to trim
//! journals, and the majority would drop all its items at the heal.

use crate::epochs::RETENTION;
use crate::situation::Situation;
use ringcached_cluster::{Quorum, RingState};
use ringcached_protocol::item::Timestamp;

/// Decides when a node that may be cut off has to stop writing.
#[derive(Debug, Default)]
pub(crate) struct MinorityBudget(Option<Outage>);

#[derive(Clone, Copy, Debug)]
struct Outage {
    /// Half of the owners from before it.
    quorum: usize,
    recorded_bytes_before: u64,
    /// By this time, the others have probably died, and the survivors must be able to write.
    until: Timestamp,
}

/// What a node sees of its cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Census {
    owners: usize,
    /// The owners that are down, and may still be running.
    silent: usize,
    /// The live nodes, including this one.
    live: usize,
}

impl Census {
    pub(crate) fn of(known: &Situation<'_>) -> Self {
        let membership = known.membership;
        let ended = membership.ended();
        let owners = known.rings.map_or(&[][..], RingState::read_nodes);
        let silent = owners.iter().map(|owner| owner.id).filter(|&node| {
            known.membership.members().find(node).is_some_and(|member| !member.is_live())
                && !ended.contains(&node)
        });
        Self {
            owners: owners.len(),
            silent: silent.count(),
            live: membership.live_infos().count() + 1,
        }
    }
}

impl MinorityBudget {
    /// An outage outlasts the ring on which it began, because a minority soon removes the silent nodes.
    pub(crate) fn update(&mut self, census: Census, recorded_bytes: u64, now: Timestamp) {
        if Quorum::of(census.silent, census.owners).is_more_than_half() {
            self.0.get_or_insert(Outage {
                quorum: Quorum::half_of(census.owners),
                recorded_bytes_before: recorded_bytes,
                until: now + RETENTION,
            });
        } else {
            self.0.take_if(|outage| census.live >= outage.quorum || now >= outage.until);
        }
    }

    /// How many nodes have to serve for this one to take writes. A quarter of the log is left for the
    /// writes in flight, and for the epochs of the heal.
    pub(crate) fn write_quorum(
        &self,
        recorded_bytes: u64,
        log_bytes: u64,
        now: Timestamp,
    ) -> usize {
        let is_spent = |outage: &Outage| {
            now < outage.until && recorded_bytes - outage.recorded_bytes_before >= log_bytes / 4 * 3
        };
        self.0.filter(is_spent).map_or(0, |outage| outage.quorum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The write quorum of a node with a log of 100 bytes, after each of these moments. They consist of
    /// the second, the bytes recorded so far, and the numbers of owners, silent nodes and live ones.
    fn quorums<const N: usize>(moments: [(u64, u64, [usize; 3]); N]) -> [usize; N] {
        let mut budget = MinorityBudget::default();
        moments.map(|(second, bytes, [owners, silent, live])| {
            let now = Timestamp::from_unix_ms(1000 * second);
            budget.update(Census { owners, silent, live }, bytes, now);
            budget.write_quorum(bytes, 100, now)
        })
    }

    #[test]
    fn a_minority_with_a_full_log_waits_for_the_heal_even_on_a_ring_of_its_own() {
        let moments =
            [(0, 500, [5, 3, 2]), (9, 574, [5, 3, 2]), (40, 575, [2, 0, 2]), (50, 575, [2, 0, 5])];
        assert_eq!(quorums(moments), [0, 0, 3, 0]);
    }

    #[test]
    fn survivors_write_again_after_ten_minutes() {
        let alone = [3, 2, 1];
        assert_eq!(
            quorums([(0, 0, alone), (599, 80, alone), (600, 80, alone), (700, 900, alone)]),
            [0, 2, 0, 0]
        );
    }

    #[test]
    fn neither_a_half_nor_the_survivor_of_ended_processes_ever_waits() {
        for census in [[2, 1, 1], [6, 3, 3], [3, 0, 1]] {
            assert_eq!(quorums([(0, 0, census), (9, 900, census)]), [0, 0]);
        }
    }
}
