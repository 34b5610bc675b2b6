//! Which owners of a key answer a read that need not go to the primary.

use ringcached_ring::NodeId;
use std::fmt;
use std::time::Duration;

/// Which owners answer the reads of a node's clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The primary, or other owners if it does not answer.
    #[default]
    Primary,
    /// The nearest owner.
    Nearest,
}

impl fmt::Display for ReadFrom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Primary => "primary",
            Self::Nearest => "nearest",
        })
    }
}

/// An owner with complete data, as seen by the node that routes the read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadCandidate {
    /// The owner.
    pub node: NodeId,
    /// Whether the owner is the routing node itself.
    pub is_local: bool,
    /// Whether the owner is in the zone of the routing node.
    pub is_in_zone: bool,
    /// Whether the owner has stopped answering calls.
    pub is_unresponsive: bool,
    /// The round-trip time to the owner.
    pub round_trip: Duration,
}

/// Chooses the nearest owner. The node itself comes first, then owners in its
/// zone, then the others, each group by round-trip time. Equal owners stay in ring order. Owners
/// that do not answer calls are left out.
#[must_use]
pub fn nearest(owners: impl IntoIterator<Item = ReadCandidate>) -> Option<NodeId> {
    let owners = owners.into_iter().filter(|owner| !owner.is_unresponsive);
    let distance = |owner: &ReadCandidate| (!owner.is_local, !owner.is_in_zone, owner.round_trip);
    owners.min_by_key(distance).map(|owner| owner.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn far(node: u64, round_trip_us: u64) -> ReadCandidate {
        ReadCandidate {
            node: NodeId(node),
            is_local: false,
            is_in_zone: false,
            is_unresponsive: false,
            round_trip: Duration::from_micros(round_trip_us),
        }
    }

    const fn in_zone(node: u64, round_trip_us: u64) -> ReadCandidate {
        ReadCandidate { is_in_zone: true, ..far(node, round_trip_us) }
    }

    const fn here(node: u64) -> ReadCandidate {
        ReadCandidate { is_local: true, ..in_zone(node, 0) }
    }

    const fn unresponsive(candidate: ReadCandidate) -> ReadCandidate {
        ReadCandidate { is_unresponsive: true, ..candidate }
    }

    #[test]
    fn the_nearest_come_first() {
        let cases: [(&str, &[ReadCandidate], &[u64]); 9] = [
            ("no owners", &[], &[]),
            ("own copy first", &[in_zone(1, 1), here(2), far(3, 0)], &[2, 1, 3]),
            ("own zone before faster owners", &[far(1, 5), in_zone(2, 900)], &[2, 1]),
            ("the faster one in a zone", &[in_zone(1, 300), in_zone(2, 200)], &[2, 1]),
            ("the faster one in other zones", &[far(1, 300), far(2, 200)], &[2, 1]),
            ("ring order if all are equal", &[far(2, 7), far(1, 7), far(3, 7)], &[2, 1, 3]),
            ("without unresponsive owners", &[unresponsive(in_zone(1, 1)), far(2, 9)], &[2]),
            (
                "none if all are unresponsive",
                &[unresponsive(far(1, 1)), unresponsive(in_zone(2, 1))],
                &[],
            ),
            (
                "all rules",
                &[far(1, 1), unresponsive(here(2)), in_zone(3, 50), in_zone(4, 40)],
                &[4, 3, 1],
            ),
        ];
        for (what, owners, expected) in cases {
            let expected: Vec<NodeId> = expected.iter().map(|&node| NodeId(node)).collect();
            // Each owner in turn is the nearest of those that remain.
            let mut owners = owners.to_vec();
            for node in expected {
                assert_eq!(nearest(owners.iter().copied()), Some(node), "{what}");
                owners.retain(|owner| owner.node != node);
            }
            assert_eq!(nearest(owners), None, "{what}");
        }
    }
}
