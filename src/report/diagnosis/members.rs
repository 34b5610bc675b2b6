//! Decides which nodes are at fault.
//!
//! Nodes wait for each other, so one faulty node makes its peers look slow too, and to the faulty node all of its
//! peers look slow. A node is therefore blamed based on its own report, or because it does not respond. Complaints
//! of nodes about each other only count if there is no such evidence.

use super::phrases::{format_duration, join_names, singular_or_plural};
use crate::{ClusterReport, MemberReport, MemberState, Problem};
use std::collections::{BTreeMap, BTreeSet};

/// A node is reported as slow if it was stalled for at least this fraction of the last ten seconds. A machine that is
/// merely busy stays well below the threshold, and a node that is frozen half of the time reaches it within five
/// seconds.
const STALLED_SHARE_THRESHOLD: f64 = 0.2;

/// A node's network is slow if the round trip to its nearest peer takes at least this long, and at least
/// [`SLOW_ROUND_TRIP_MEDIAN_FACTOR`] times the cluster's median.
const SLOW_ROUND_TRIP_THRESHOLD_S: f64 = 0.05;
const SLOW_ROUND_TRIP_MEDIAN_FACTOR: f64 = 10.0;

/// The fault of a node that is up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MemberFault {
    /// The node reports that it is impaired, for the given reason.
    Impaired(String),
    /// The node did not run for this percentage of the time.
    Stalled(u64),
    /// The round trip to the nearest node takes this many milliseconds.
    SlowNetwork(u64),
    /// Requests from the listed nodes to this node time out.
    TimingOut(String),
    /// The node answers neither gossip nor the request for its report.
    Silent,
    /// The node answers gossip, but the reporting node can't open a peer connection to it.
    Unreachable,
}

impl ClusterReport {
    /// Fills in the state of each member, and returns the problems of the members.
    pub(super) fn diagnose_members(&mut self) -> Vec<Problem> {
        let faults = self.member_faults();
        for (member, fault) in self.members.iter_mut().zip(&faults) {
            member.state = member_state(member, fault.as_ref());
        }
        // Many nodes may fail together, so those with the same kind of fault share one sentence.
        let mut found: Vec<(MemberFault, &str)> = (faults.into_iter().zip(&self.members))
            .filter_map(|(fault, member)| Some((fault?, member.display_name())))
            .collect();
        found.sort();
        let mut problems = down_members(&self.members);
        problems.extend(awaited_members(&self.members));
        problems.extend(broken_links(&self.members));
        for alike in found.chunk_by(|(one, _), (other, _)| one.is_same_kind(other)) {
            let (mildest, _) = &alike[0];
            let mut names: Vec<&str> = alike.iter().map(|&(_, name)| name).collect();
            names.sort_unstable();
            problems.push(
                Problem::warning(mildest.explain(&names))
                    .about_nodes(&names)
                    .with_kind("faulty_node"),
            );
        }
        let alive = self.members.iter().filter(|member| member.health == "alive");
        let incompatible = alive.filter_map(|member| member.incompatible.clone());
        problems.extend(incompatible.map(Problem::warning));
        problems
    }

    /// The fault of each member, if any, in the order of `self.members`.
    fn member_faults(&self) -> Vec<Option<MemberFault>> {
        let median_round_trip_s = median_round_trip_s(&self.members);
        let self_reported =
            |member: &MemberReport| self_reported_fault(member, median_round_trip_s);
        // A node that is faulty itself cannot tell whether others respond.
        let can_judge = self.reporting_member().and_then(self_reported).is_none();
        let fault = |member| match self_reported(member) {
            None if can_judge => observed_fault(member),
            fault => fault,
        };
        let faults: Vec<Option<MemberFault>> = self.members.iter().map(fault).collect();
        if faults.iter().any(Option::is_some) {
            faults
        } else {
            blame_by_peer_timeouts(&self.members)
        }
    }
}

/// Reports the pairs of nodes whose packets are relayed by a third node. Neither end is blamed.
fn broken_links(members: &[MemberReport]) -> Option<Problem> {
    let mut pairs = BTreeSet::new();
    for member in members {
        let one = member.display_name();
        let others = member.report.iter().flat_map(|report| &report.relayed_peers);
        pairs.extend(others.map(|other| [one.min(other), one.max(other)]));
    }
    let links: Vec<String> = pairs.iter().map(|[one, other]| format!("{one} to {other}")).collect();
    let links: Vec<&str> = links.iter().map(String::as_str).collect();
    let names: Vec<&str> =
        pairs.into_iter().flatten().collect::<BTreeSet<_>>().into_iter().collect();
    let text = format!(
        "there is no direct link from {}, so other nodes relay that traffic. Check the network between them",
        join_names(&links)
    );
    (!names.is_empty()).then(|| Problem::warning(text).about_nodes(&names).with_kind("broken_link"))
}

/// The fault that a node reports about itself.
fn self_reported_fault(member: &MemberReport, median_round_trip_s: f64) -> Option<MemberFault> {
    if member.is_down() {
        return None;
    }
    if let Some(why) = &member.impairment {
        return Some(MemberFault::Impaired(why.clone()));
    }
    let report = member.report.as_ref()?;
    if report.stalled_share >= STALLED_SHARE_THRESHOLD {
        return Some(MemberFault::Stalled((report.stalled_share * 100.0).round() as u64));
    }
    let slow_s =
        SLOW_ROUND_TRIP_THRESHOLD_S.max(SLOW_ROUND_TRIP_MEDIAN_FACTOR * median_round_trip_s);
    let round_trip_s = report.nearest_round_trip_s.filter(|&seconds| seconds >= slow_s)?;
    Some(MemberFault::SlowNetwork((round_trip_s * 1000.0).round() as u64))
}

/// The median of the nodes' round trips to their nearest neighbours.
fn median_round_trip_s(members: &[MemberReport]) -> f64 {
    let reports = members.iter().filter_map(|member| member.report.as_ref());
    let mut all: Vec<f64> = reports.filter_map(|report| report.nearest_round_trip_s).collect();
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or_default()
}

/// The fault that the reporting node observes when it requests a member's report.
fn observed_fault(member: &MemberReport) -> Option<MemberFault> {
    if member.is_down() || member.incompatible.is_some() {
        return None;
    }
    // A node that is starting or stopping has no link for a moment.
    let should_report = member.phase.as_deref() == Some("serving");
    if member.health == "suspect" {
        Some(MemberFault::Silent)
    } else if member.unreachable {
        Some(MemberFault::Unreachable)
    } else {
        (should_report && member.report.is_none()).then_some(MemberFault::Silent)
    }
}

/// Blames the members that the largest number of nodes list in their `silent_peers`. Returns one entry for each member.
fn blame_by_peer_timeouts(members: &[MemberReport]) -> Vec<Option<MemberFault>> {
    let mut complaints: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members {
        for late in member.report.iter().flat_map(|report| &report.silent_peers) {
            complaints.entry(late).or_default().push(member.display_name());
        }
    }
    let most = complaints.values().map(Vec::len).max();
    let fault = |member: &MemberReport| {
        let waiting = complaints.get(member.display_name())?;
        let is_late = !member.is_down() && Some(waiting.len()) == most;
        is_late.then(|| MemberFault::TimingOut(join_names(waiting)))
    };
    members.iter().map(fault).collect()
}

fn member_state(member: &MemberReport, fault: Option<&MemberFault>) -> MemberState {
    match (fault, member.phase.as_deref()) {
        _ if member.has_left() => MemberState::Left,
        _ if member.is_down() && member.stopped => MemberState::Stopped,
        _ if member.is_down() => MemberState::Down,
        (Some(MemberFault::Silent | MemberFault::Unreachable), _) => MemberState::Suspect,
        (Some(_), _) => MemberState::Slow,
        (None, Some("serving")) => MemberState::Serving,
        (None, Some("leaving")) => MemberState::Leaving,
        (None, Some("stopping")) => MemberState::Stopping,
        (None, _) => MemberState::Joining,
    }
}

impl MemberFault {
    /// Whether two faults are the same apart from their measured values.
    fn is_same_kind(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Stalled(_), Self::Stalled(_)) | (Self::SlowNetwork(_), Self::SlowNetwork(_)) => {
                true
            }
            _ => self == other,
        }
    }

    fn explain(&self, names: &[&str]) -> String {
        let nodes = join_names(names);
        let is = singular_or_plural(names, "is", "are");
        let its = singular_or_plural(names, "its", "their");
        let at_least = singular_or_plural(names, "", "at least ");
        match self {
            Self::Impaired(why) if names.len() == 1 => format!("{nodes} cannot do its work: {why}"),
            Self::Impaired(why) => format!("{nodes} cannot do their work. Each reports that {why}"),
            Self::Stalled(percent) => format!(
                "{nodes} {is} slow: stalled for {at_least}{percent}% of the last 10 s. Check {its} \
                 {} for a CPU limit, swapping or other load",
                singular_or_plural(names, "machine", "machines")
            ),
            Self::SlowNetwork(ms) => format!(
                "{nodes} {is} slow: a round trip to the nearest node takes {at_least}{ms} ms. \
                 Check {its} network, or set --zone if the distance is intended"
            ),
            Self::TimingOut(waiting) => format!(
                "{nodes} {is} slow: requests from {waiting} are timing out. Check {its} load and \
                 network"
            ),
            Self::Silent => format!(
                "{nodes} {is} not responding, and may be frozen, overloaded or cut off. Writes to \
                 {its} keys are delayed"
            ),
            Self::Unreachable => format!(
                "there is no link to {nodes}: check {its} log, and make sure that no firewall blocks \
                 the UDP ports"
            ),
        }
    }
}

/// Formats the time until the first grace period of the named members ends, as in "in 25 s". Returns `overdue` if
/// none of them has a grace period left.
pub(super) fn grace_deadline_text(
    members: &[MemberReport],
    names: &[&str],
    overdue: &str,
) -> String {
    let down = members.iter().filter(|member| names.contains(&member.display_name()));
    match down.filter_map(|member| member.grace_left_s).reduce(f64::min) {
        Some(left_s) => format!("in {}", format_duration(left_s.ceil())),
        None => overdue.to_owned(),
    }
}

/// Reports the nodes that are down and block other nodes, which wait for their return.
fn awaited_members(members: &[MemberReport]) -> Option<Problem> {
    let awaited = members.iter().filter(|member| member.awaited);
    let names: Vec<&str> = awaited.map(MemberReport::display_name).collect();
    let message = match names[..] {
        [] => return None,
        [name] => format!(
            "{name} is down, and the cluster is waiting for it: start it, or run `ringcached dismiss \
             {name}` if it is gone for good. Keys that it was the last to write may then have older values"
        ),
        _ => format!(
            "{} are down, and the cluster is waiting for them: start them, or run `ringcached dismiss` \
             with their names if they are gone for good. Keys that they were the last to write may then \
             have older values",
            join_names(&names)
        ),
    };
    Some(Problem::warning(message).about_nodes(&names))
}

/// Reports the nodes that went down unexpectedly. The advice depends on whether they still own keys.
fn down_members(members: &[MemberReport]) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut owners = Vec::new();
    let mut dismissed = Vec::new();
    let mut removed = Vec::new();
    let mut newcomers = Vec::new();
    let mut shortest_s = f64::INFINITY;
    for member in
        members.iter().filter(|member| member.state == MemberState::Down && !member.awaited)
    {
        let name = member.display_name();
        if member.dismissed {
            dismissed.push(name);
        } else if let Some(why) = &member.impairment {
            let message = format!(
                "{name} is down: it withdrew because {why}. It will rejoin by itself once that is fixed"
            );
            problems.push(Problem::warning(message).about_nodes(&[name]));
        } else if !member.is_removed() {
            owners.push(name);
        } else if let Some(down_for_s) = member.down_for_s {
            removed.push(name);
            shortest_s = shortest_s.min(down_for_s);
        } else {
            newcomers.push(name);
        }
    }
    if !newcomers.is_empty() {
        let logs = singular_or_plural(&newcomers, "its log", "their logs");
        let message = format!("{} went down while joining: check {logs}", join_names(&newcomers));
        problems.push(Problem::warning(message).about_nodes(&newcomers));
    }
    if !owners.is_empty() {
        let advice = singular_or_plural(
            &owners,
            "is down: restart it if you can. Its keys move to other nodes",
            "are down: restart them if you can. Their keys move to other nodes",
        );
        let message = format!(
            "{} {advice} {}",
            join_names(&owners),
            grace_deadline_text(members, &owners, "as soon as possible after --grace")
        );
        problems.push(Problem::warning(message).about_nodes(&owners));
    }
    if !dismissed.is_empty() {
        let predicate = singular_or_plural(
            &dismissed,
            "is down, and was dismissed or replaced. Its keys move to other nodes",
            "are down, and were dismissed or replaced. Their keys move to other nodes",
        );
        let message = format!("{} {predicate} as soon as possible", join_names(&dismissed));
        problems.push(Problem::warning(message).about_nodes(&dismissed));
    }
    let time = format_duration(shortest_s);
    let message = match removed[..] {
        [] => return problems,
        [name] => format!(
            "{name} is down, and has been for {time}: restart it, start a new node in its place, or \
             run `ringcached dismiss {name}`"
        ),
        _ => format!(
            "{} are down, and have been for at least {time}: restart them, start new nodes in their \
             place, or run `ringcached dismiss` with their names",
            join_names(&removed)
        ),
    };
    problems.push(Problem::warning(message).about_nodes(&removed));
    problems
}
