//! Finds out what is wrong with a cluster, from what its nodes report.
//!
//! Every problem describes the present and says what to do about it. Past incidents, and anything that needs no
//! action, belong in the events. `docs/troubleshooting.md` explains each message.

mod changes;
mod failures;
mod members;
mod namespaces;
mod phrases;
mod proxies;
mod remotes;
mod removals;
mod rotation;
mod settings;
#[cfg(test)]
mod tests;
mod traffic;

pub use changes::{HealthEvent, HealthTracker};

use super::{
    ClusterReport, DropReport, EventLevel, FlashReport, Health, MemberReport, MemberState,
    NodeReport, Problem, RingReport, Severity,
};
use phrases::{format_duration, format_percent, join_names, singular_or_plural};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Operators are warned if a machine's clock differs from the majority's by at least this many milliseconds.
pub const CLOCK_SKEW_WARNING_MS: u64 = 2000;

/// How long a logged error is listed as a problem. At most `ERRORS_LISTED_MAX` errors are listed.
const LOGGED_ERROR_AGE_MAX_MS: u64 = 600_000;
const ERRORS_LISTED_MAX: usize = 3;

/// A certificate is reported this long before it expires, which leaves enough time to renew it.
const CERTIFICATE_EXPIRY_NOTICE_S: i64 = 14 * 86_400;

impl ClusterReport {
    /// Fills in the states of the members, the problems and the health, which all follow from the
    /// rest of the report.
    pub fn diagnose(&mut self, now_ms: u64) {
        // Causes come before their effects: a dead node before the copies that are missing.
        let mut problems = self.diagnose_members();
        problems.extend(self.nodes_not_serving());
        problems.extend(self.ring.iter().flat_map(|ring| self.ring_problems(ring)));
        problems.extend(self.joining_nodes_waiting());
        problems.extend(self.hidden_items());
        problems.extend(self.dropped_items());
        problems.extend(self.disk_faults());
        problems.extend(self.namespace_problems());
        problems.extend(self.failure_problems());
        problems.extend(self.pending_removals());
        problems.extend(self.dropped_removals());
        problems.extend(self.proxy_problems());
        problems.extend(self.traffic_problems());
        problems.extend(self.remote_problems());
        problems.extend(self.rejected_peers());
        problems.extend(self.logged_errors(now_ms));
        problems.extend(self.paused_transfers());
        problems.extend(self.clock_skew_problems());
        problems.extend(self.expiring_certificates(now_ms));
        problems.extend(self.mixed_versions());
        problems.extend(self.unfinished_rotation());
        problems.extend(self.pending_change_problems());
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        self.health = match problems.first().map(|problem| problem.severity) {
            Some(Severity::Critical) => Health::Critical,
            Some(Severity::Warning) => Health::Degraded,
            _ if self.has_planned_change() => Health::Rebalancing,
            _ => Health::Healthy,
        };
        self.problems = problems;
    }

    /// The member entry of the node that assembled this report.
    fn reporting_member(&self) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.node_id == self.node_id)
    }

    /// The name and the report of each member that has sent one.
    fn reports(&self) -> impl Iterator<Item = (&str, &NodeReport)> {
        self.members
            .iter()
            .filter_map(|member| Some((member.display_name(), member.report.as_ref()?)))
    }

    fn names_of_nodes_where(&self, predicate: impl Fn(&NodeReport) -> bool) -> Vec<&str> {
        self.reports().filter(|(_, report)| predicate(report)).map(|(name, _)| name).collect()
    }

    /// Whether a planned change is in progress: a node joins, leaves, restarts or catches up.
    pub(crate) fn has_planned_change(&self) -> bool {
        let is_changing = |member: &MemberReport| match member.state {
            MemberState::Serving => member.stale_slots > 0,
            MemberState::Joining
            | MemberState::Leaving
            | MemberState::Stopping
            | MemberState::Stopped => true,
            MemberState::Slow | MemberState::Suspect | MemberState::Down | MemberState::Left => {
                false
            }
        };
        self.ring.as_ref().is_some_and(|ring| ring.phase != "settled")
            || self.is_adopting_settings()
            || self.members.iter().any(is_changing)
    }

    fn nodes_not_serving(&self) -> Vec<Problem> {
        let outside = self.reports().filter(|(_, report)| !report.join_errors.is_empty());
        let outside = outside.map(|(name, report)| {
            let why = report.join_errors.join("; ");
            Problem::critical(format!("{name} cannot join the cluster: {why}")).about_nodes(&[name])
        });
        let mut problems: Vec<Problem> = outside.collect();
        let read_only = self.names_of_nodes_where(|report| report.refuses_writes);
        if !read_only.is_empty() {
            let message = format!(
                "{} {} writes because too few nodes are up",
                join_names(&read_only),
                singular_or_plural(&read_only, "rejects", "reject")
            );
            problems.push(Problem::critical(message).about_nodes(&read_only));
        }
        problems
    }

    fn disk_faults(&self) -> impl Iterator<Item = Problem> {
        self.reports().filter_map(|(name, report)| {
            let FlashReport { path, fault, awaits_refill, .. } = report.flash.as_ref()?;
            let message = match fault {
                Some(fault) => format!(
                    "{name} has trouble with its flash file {path}: {fault}. What it can't read comes from other \
                     owners, if there are any: check the disk, and drain the node if this continues"
                ),
                None if *awaits_refill => format!(
                    "{name} is fetching values that its flash file has lost: don't stop another node until that is done"
                ),
                None => return None,
            };
            Some(Problem::warning(message).about_nodes(&[name]))
        })
    }

    /// Reports the joining nodes that are not serving yet, and what each is waiting for.
    fn joining_nodes_waiting(&self) -> impl Iterator<Item = Problem> {
        let mut waiting: BTreeMap<(&str, &[String]), Vec<&str>> = BTreeMap::new();
        for (name, report) in self.reports().filter(|(_, report)| report.join_errors.is_empty()) {
            if let Some(reason) = &report.wait_reason {
                waiting.entry((reason, &report.waits_for)).or_default().push(name);
            }
        }
        waiting.into_iter().map(|((reason, others), names)| {
            let waits = singular_or_plural(
                &names,
                "does not serve yet: it waits",
                "do not serve yet: each waits",
            );
            let others: Vec<&str> = others.iter().map(String::as_str).collect();
            let rest = if others.is_empty() {
                String::new()
            } else {
                format!(" ({})", join_names(&others))
            };
            let message = format!("{} {waits} {reason}{rest}", join_names(&names));
            Problem::notice(message).about_nodes(&names)
        })
    }

    fn ring_problems(&self, ring: &RingReport) -> Vec<Problem> {
        let mut problems = Vec::new();
        let share = |slots: u64| format_percent(slots as f64 / ring.slots.max(1) as f64);
        if ring.slots_without_copy > 0 {
            problems.push(Problem::critical(format!(
                "{} of keys have no live copy: they will miss until they are written again, or a node \
                 comes back with its data",
                share(ring.slots_without_copy)
            )));
        } else {
            problems.extend(self.lost_keys());
        }
        let short = ring.slots_with_too_few_copies.saturating_sub(ring.slots_without_copy);
        let is_planned =
            self.has_planned_change() && !self.members.iter().any(MemberReport::is_failed_owner);
        if short > 0 && !is_planned {
            problems.push(Problem::warning(format!(
                "{} of keys have too few copies, so another failure could lose them",
                share(short)
            )));
        }
        // A phase is not stuck while data is still moving, or while an operator has paused the transfers.
        let has_reason =
            self.reports().any(|(_, report)| report.moves_keys || report.transfers_paused);
        let awaited: Vec<&str> = ring.waits_for.iter().map(String::as_str).collect();
        if !awaited.is_empty() && !has_reason {
            let message = format!(
                "rebalancing is stuck waiting for {}: check {}",
                join_names(&awaited),
                singular_or_plural(&awaited, "its log", "their logs")
            );
            problems.push(Problem::warning(message).about_nodes(&awaited));
        }
        problems.extend(self.stopped_members());
        problems.extend(self.too_few_members());
        problems
    }

    /// Reports the largest loss of keys that any node has seen. A node that started later may have seen only part
    /// of it.
    fn lost_keys(&self) -> Option<Problem> {
        let losses = self.reports().filter_map(|(_, report)| report.lost_keys.as_ref());
        let loss = losses.max_by(|one, other| one.share.total_cmp(&other.share))?;
        let names: Vec<&str> = loss.nodes.iter().map(String::as_str).collect();
        let message = format!(
            "{} ago, {} of keys lost all their copies, because {} went down: they miss until they \
             are written again",
            format_duration(loss.ago_s),
            format_percent(loss.share),
            join_names(&names)
        );
        Some(Problem::notice(message).about_nodes(&names))
    }

    fn stopped_members(&self) -> Option<Problem> {
        let stopped = self.members.iter().filter(|member| member.state == MemberState::Stopped);
        let stopped: Vec<&str> = stopped.map(MemberReport::display_name).collect();
        let rest = singular_or_plural(
            &stopped,
            "was stopped. Unless it comes back, its keys will get new owners",
            "were stopped. Unless they come back, their keys will get new owners",
        );
        let when = members::grace_deadline_text(
            &self.members,
            &stopped,
            "once the cache is written to after --grace",
        );
        let message = format!(
            "{} {rest} {when}. Wait for HEALTHY before stopping another node",
            join_names(&stopped)
        );
        (!stopped.is_empty()).then(|| Problem::notice(message).about_nodes(&stopped))
    }

    fn too_few_members(&self) -> Option<Problem> {
        let members = self.members.iter().filter(|member| !member.has_left()).count() as u64;
        let copies = self.copies;
        let peer =
            self.reporting_member().filter(|me| me.copies_share > Some(0.0))?.peer.as_ref()?;
        // A lone node that no other machine can join is being used as a plain memcached.
        let is_local = peer.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        (members < copies && !(members == 1 && is_local)).then(|| {
            Problem::notice(format!(
                "each key has only {members} of {copies} copies: start another node with --join {peer}"
            ))
        })
    }

    /// Reports machines that keep trying to connect as peers, each with the nodes that reject it.
    fn rejected_peers(&self) -> impl Iterator<Item = Problem> {
        let mut rejecting: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
        for (name, report) in self.reports() {
            for peer in &report.rejected_peers {
                rejecting.entry((&peer.address, &peer.reason)).or_default().push(name);
            }
        }
        rejecting.into_iter().take(ERRORS_LISTED_MAX).map(|((address, reason), names)| {
            let keeps = singular_or_plural(&names, "keeps", "keep");
            Problem::notice(format!(
                "{} {keeps} rejecting a node at {address}: {reason}. Make their options match, or stop that node",
                join_names(&names)
            ))
        })
    }

    /// Reports the errors that nodes have logged recently. A node logs an error only if one of its components has
    /// failed, which nothing else in its report would show.
    fn logged_errors(&self, now_ms: u64) -> impl Iterator<Item = Problem> {
        let mut seen = BTreeSet::new();
        let errors = self.lists.events.iter().filter(move |event| {
            event.level == EventLevel::Error
                && now_ms.saturating_sub(event.time_ms) <= LOGGED_ERROR_AGE_MAX_MS
                && seen.insert(event.message.clone())
        });
        errors.take(ERRORS_LISTED_MAX).map(move |event| {
            let ago = format_duration(now_ms.saturating_sub(event.time_ms) as f64 / 1000.0);
            let message = format!("{} logged an error {ago} ago: {}", event.node, event.message);
            Problem::notice(message).about_nodes(&[&event.node])
        })
    }

    fn hidden_items(&self) -> Option<Problem> {
        // Only serving nodes count, because it is normal for a restarting node to quarantine its items briefly.
        let hides = |member: &&MemberReport| {
            member.state == MemberState::Serving
                && member.report.as_ref().is_some_and(|report| report.hidden_slots > 0)
        };
        let names: Vec<&str> =
            self.members.iter().filter(hides).map(MemberReport::display_name).collect();
        let message = format!(
            "older items on {} miss, because a node that is down may have overwritten them. They are \
             dropped after 10 minutes",
            join_names(&names)
        );
        (!names.is_empty()).then(|| Problem::warning(message).about_nodes(&names))
    }

    fn dropped_items(&self) -> impl Iterator<Item = Problem> {
        let mut by_reason: BTreeMap<&str, Vec<(&str, &DropReport)>> = BTreeMap::new();
        for (name, report) in self.reports() {
            for drop in &report.drops {
                by_reason.entry(&drop.reason).or_default().push((name, drop));
            }
        }
        by_reason.into_iter().map(|(reason, drops)| {
            let names: Vec<&str> = drops.iter().map(|&(name, _)| name).collect();
            let items = drops.iter().map(|(_, drop)| drop.items).fold(0, u64::saturating_add);
            let ago =
                format_duration(drops.iter().map(|(_, drop)| drop.ago_s).fold(f64::MAX, f64::min));
            let items = match (items, drops.iter().any(|(_, drop)| drop.is_estimate)) {
                (0, _) => "an unknown number of items".to_owned(),
                (1, _) => "1 item".to_owned(),
                (_, true) => format!("about {items} items"),
                (_, false) => format!("{items} items"),
            };
            let message =
                format!("{ago} ago, {} dropped {items}, because {reason}", join_names(&names));
            Problem::notice(message).about_nodes(&names)
        })
    }

    fn paused_transfers(&self) -> Option<Problem> {
        let paused = self.names_of_nodes_where(|report| report.transfers_paused);
        let message = format!(
            "rebalancing is paused on {}: run `ringcached rebalance resume` to continue",
            join_names(&paused)
        );
        (!paused.is_empty()).then(|| Problem::notice(message).about_nodes(&paused))
    }

    /// Reports members whose clocks are off. Clocks are compared through messages, so slow nodes are skipped: a
    /// node that sends or reads messages late only appears to have a wrong clock.
    fn clock_skew_problems(&self) -> impl Iterator<Item = Problem> {
        let is_prompt =
            |member: &MemberReport| member.report.is_some() && member.state != MemberState::Slow;
        let can_judge = self.reporting_member().is_some_and(is_prompt);
        self.members
            .iter()
            .filter(move |member| can_judge && is_prompt(member))
            .filter_map(clock_skew_problem)
    }

    /// Reports the certificate that expires first, if it has expired or will within [`CERTIFICATE_EXPIRY_NOTICE_S`].
    fn expiring_certificates(&self, now_ms: u64) -> Option<Problem> {
        let expires_s = |report: &NodeReport| {
            report.certificate_expires_s.into_iter().chain(report.peer_certificate_expires_s).min()
        };
        let first_s = self.reports().filter_map(|(_, report)| expires_s(report)).min()?;
        let names = self.names_of_nodes_where(|report| expires_s(report) == Some(first_s));
        let certificate = format!("a certificate on {}", join_names(&names));
        let advice = "renew it, then run `ringcached reload`";
        let problem = match first_s.saturating_sub((now_ms / 1000) as i64) {
            ..=0 => Problem::warning(format!("{certificate} has expired: {advice}")),
            left_s @ 1..=CERTIFICATE_EXPIRY_NOTICE_S => Problem::notice(format!(
                "{certificate} expires in {}: {advice}",
                format_duration(left_s as f64)
            )),
            _ => return None,
        };
        Some(problem.about_nodes(&names))
    }

    fn mixed_versions(&self) -> Option<Problem> {
        let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for member in self.members.iter().filter(|member| member.health == "alive") {
            if let Some(build) = &member.build {
                nodes.entry(build).or_default().push(member.display_name());
            }
        }
        let versions =
            nodes.iter().map(|(build, names)| format!("{build} on {}", join_names(names)));
        let versions: Vec<String> = versions.collect();
        let message = format!("an upgrade is not finished: {}", versions.join("; "));
        (versions.len() > 1).then(|| Problem::notice(message))
    }
}

fn clock_skew_problem(member: &MemberReport) -> Option<Problem> {
    let ahead_s = member
        .clock_ahead_s
        .filter(|ahead_s| ahead_s.abs() * 1000.0 >= CLOCK_SKEW_WARNING_MS as f64)?;
    let name = member.display_name();
    let way = if ahead_s > 0.0 { "ahead" } else { "behind" };
    let off = format_duration(ahead_s.abs().round());
    let message = format!("the clock on {name} is {off} {way}: correct it, then restart the node");
    Some(Problem::notice(message).about_nodes(&[name]))
}
