//! Turns a series of diagnoses into events, so that an incident can be explained after it is over.

use super::phrases::{agreeing, listed};
use crate::{ClusterReport, Health, MemberReport, MemberState, Problem, Severity};
use std::collections::BTreeMap;
use std::{fmt, mem};

/// A problem is news again once it has been gone for this long, so one that hovers around its
/// threshold can't fill the log.
const FORGOTTEN_MS: u64 = 60_000;

/// Finds what is new in each report: another verdict, or a measured problem that nothing else logs.
#[derive(Debug, Default)]
pub struct HealthTracker {
    health: Health,
    /// When each problem was last seen, by its kind and its node.
    seen_ms: BTreeMap<(String, Option<String>), u64>,
}

/// A line for the log.
#[derive(Debug)]
pub struct HealthEvent {
    is_warning: bool,
    text: String,
}

impl HealthTracker {
    /// The events since the last report. There are none while the reporting node starts or stops,
    /// because it then sees only a part of the cluster.
    pub fn update(&mut self, report: &ClusterReport, now_ms: u64) -> Vec<HealthEvent> {
        if report.reporter().is_none_or(|me| me.phase.as_deref() != Some("serving")) {
            return Vec::new();
        }
        let verdict = report.health.name().to_uppercase();
        let is_unhealthy = report.health >= Health::Degraded;
        let mut new = self.new_problems(report, now_ms);
        let mut events = Vec::new();
        if mem::replace(&mut self.health, report.health) != report.health {
            let cause = match report.problems.first() {
                Some(worst) if is_unhealthy => {
                    new.retain(|&problem| problem != worst);
                    worst.message.clone()
                }
                _ if report.health == Health::Rebalancing => planned_change(report),
                _ => "all nodes are serving normally".to_owned(),
            };
            events.push(HealthEvent {
                is_warning: is_unhealthy,
                text: format!("now {verdict}: {cause}"),
            });
        }
        let conjunction = if is_unhealthy { "and" } else { "but" };
        events.extend(new.into_iter().map(|problem| HealthEvent {
            is_warning: problem.severity > Severity::Notice,
            text: format!("{verdict}, {conjunction} {}", problem.message),
        }));
        events
    }

    fn new_problems<'a>(&mut self, report: &'a ClusterReport, now_ms: u64) -> Vec<&'a Problem> {
        let mut new = Vec::new();
        for problem in &report.problems {
            let Some(kind) = problem.kind.clone() else { continue };
            if self.seen_ms.insert((kind, problem.node.clone()), now_ms).is_none() {
                new.push(problem);
            }
        }
        self.seen_ms.retain(|_, seen_ms| seen_ms.abs_diff(now_ms) < FORGOTTEN_MS);
        new
    }
}

impl HealthEvent {
    /// The words with which each of these lines begins.
    pub const BEGINNING: &str = "the cluster is ";

    /// Whether something is broken.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        self.is_warning
    }
}

impl fmt::Display for HealthEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Self::BEGINNING, self.text)
    }
}

fn planned_change(report: &ClusterReport) -> String {
    use MemberState::{Joining, Leaving, Stopped, Stopping};
    let change = [Joining, Leaving, Stopping, Stopped].into_iter().find_map(|state| {
        let members = report.members.iter().filter(|member| member.state == state);
        let names: Vec<&str> = members.map(MemberReport::display_name).collect();
        let is = agreeing(&names, "is", "are");
        (!names.is_empty()).then(|| format!("{} {is} {}", listed(&names), state.name()))
    });
    change.unwrap_or_else(|| "keys are being copied to their owners".to_owned())
}
