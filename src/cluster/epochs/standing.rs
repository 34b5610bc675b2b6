//! Rule 6: whether a node that has stalled or restarted can still hear of every epoch that it has missed.

use super::epoch::RunId;
use super::report::EpochReport;
use std::collections::{BTreeMap, BTreeSet};

/// A node's place in its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStanding {
    /// None until it takes part in one.
    pub founding: Option<Founding>,
    /// If it is a sleeper, the processes that may have gone on without it.
    pub sleeper_peers: Option<Standings>,
    /// If it is a sleeper, the sequence of its reports at which it fell asleep.
    pub slept_at: Option<u64>,
}

/// What a node remembers of the standing of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerStanding {
    /// The peer's founding.
    pub founding: Option<Founding>,
    /// The sleep that it was in. As long as that lasts, its own peers cannot have gone on with it.
    pub slept_at: Option<u64>,
}

/// The time since which the awake nodes have passed on all that they know, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Founding(pub u64);

pub(super) type Standings = BTreeMap<RunId, PeerStanding>;

/// What a sleeper concludes from the answers of all live nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waking {
    /// One of them knows all epochs.
    Wake,
    /// A node that is down may know more.
    Wait,
    /// The nodes that knew have lost their memory.
    GiveUp,
}

impl Waking {
    /// `reports` includes the sleeper's own.
    pub(super) fn of(founding: Option<Founding>, reports: &[&EpochReport]) -> Self {
        let mut waking = Self::GiveUp;
        let is_live = |run: &RunId| {
            reports.iter().filter_map(|report| report.sender()).any(|live| live.node == run.node)
        };
        for report in reports.iter().filter(|report| report.standing.founding == founding) {
            let missing = missing_peers(report, reports);
            if missing.is_empty() {
                return Self::Wake;
            }
            if !missing.iter().all(is_live) {
                waking = Self::Wait;
            }
        }
        waking
    }
}

/// Those of a node's peers, and of theirs in turn, that aren't back with their memory. If there are none,
/// the last node to have served is among those that have answered. An awake node needs no peers.
fn missing_peers(first: &EpochReport, reports: &[&EpochReport]) -> Vec<RunId> {
    let mut missing = Vec::new();
    let mut visited = BTreeSet::new();
    let mut open = vec![first];
    while let Some(report) = open.pop() {
        for (&peer, &PeerStanding { founding, slept_at }) in
            report.standing.sleeper_peers.iter().flatten().filter(|&peer| visited.insert(peer))
        {
            // A node that has given up has a later founding.
            let is_back = |other: &&&EpochReport| {
                other.runs.contains(&peer)
                    && (founding.is_none() || other.standing.founding <= founding)
            };
            let has_slept_on = |back: &EpochReport| {
                back.sender() == Some(peer)
                    && slept_at.is_some()
                    && back.standing.slept_at == slept_at
            };
            match reports.iter().find(is_back) {
                Some(back) if has_slept_on(back) => {}
                Some(back) => open.push(back),
                None => missing.push(peer),
            }
        }
    }
    missing
}
