//! Checks counters that may expire or be evicted, and are then created again.
//!
//! Each request that may create the counter names an initial value of its own, far from all others,
//! so a count tells which incarnation it belongs to. Within an incarnation every acknowledged
//! increment counts exactly once, and an incarnation that has ended never returns.

use crate::failover::may_have_run_on_another_side;
use crate::running_max::RunningMax;
use crate::{Command, Disruption, Finding, Findings, Flush, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// The value that an operation gives a missing counter.
fn initial_count(operation: &Operation) -> Option<u64> {
    match operation.command {
        Command::Increment { initial } => initial,
        Command::Add { value } => Some(value),
        _ => None,
    }
}

/// The initial value of the incarnation that a count belongs to.
fn origin(count: u64, initial_counts: &BTreeSet<u64>) -> Option<u64> {
    initial_counts.range(..=count).next_back().copied()
}

/// The acknowledged increments of one incarnation.
struct Incarnation {
    /// When they began, in order.
    began: Vec<u64>,
    /// The highest count acknowledged before a given time.
    highest: RunningMax<u64>,
    /// When the first one was acknowledged.
    created_by: u64,
}

impl Incarnation {
    fn new(increments: &[(u64, &Operation)]) -> Self {
        let mut began: Vec<u64> = increments.iter().map(|(_, increment)| increment.began).collect();
        began.sort_unstable();
        let counts = || increments.iter().map(|&(count, increment)| (increment.ended, count));
        let created_by = counts().map(|(ended, _)| ended).min().unwrap_or(u64::MAX);
        Self { began, highest: counts().collect(), created_by }
    }
}

/// Everything known about one counter.
struct Counter {
    /// By their initial values.
    incarnations: BTreeMap<u64, Incarnation>,
    /// When the increments began whose result is unknown, in order.
    unknown: Vec<u64>,
    /// The initial values of all increments.
    initial_counts: BTreeSet<u64>,
    /// Of the acknowledged operations that ended before a given time: the latest start of one that
    /// left no counter, and the latest creation of an incarnation.
    emptied: RunningMax<u64>,
    created: RunningMax<u64>,
}

pub(crate) fn check(all: &[Operation], flushes: &[Flush], disruptions: &[Disruption]) -> Findings {
    let counter = Counter::new(all, flushes);
    let mut findings = Findings::default();
    let mut returned: BTreeMap<u64, &Operation> = BTreeMap::new();
    for operation in all {
        let Some(count) = operation.count() else { continue };
        findings.checked.reads += 1;
        if !counter.is_possible(count, operation, 0) {
            // Increments that were acknowledged in this incarnation have been counted already.
            let incarnation = |count| origin(count, &counter.initial_counts);
            let is_on_both_sides = |other: &&Operation| {
                other.is_increment()
                    && other.count().is_some_and(|theirs| incarnation(theirs) != incarnation(count))
                    && may_have_run_on_another_side(other, operation, disruptions)
            };
            let on_both_sides = all.iter().filter(is_on_both_sides).count() as u64;
            if counter.is_possible(count, operation, on_both_sides) {
                findings.violations.push(Finding::new("counted on both sides", &[operation]));
            } else {
                findings.impossible.push(Finding::new("more than was requested", &[operation]));
            }
        }
        if let Some(what) = counter.staleness(count, operation) {
            findings.violations.push(Finding::new(what, &[operation]));
        }
        if operation.has_written() {
            findings.checked.increments += 1;
            if let Some(other) = returned.insert(count, operation) {
                findings.violations.push(Finding::new("counted twice", &[other, operation]));
            }
        }
    }
    findings
}

impl Counter {
    fn new(all: &[Operation], flushes: &[Flush]) -> Self {
        let mut acknowledged: BTreeMap<u64, Vec<(u64, &Operation)>> = BTreeMap::new();
        let mut unknown = Vec::new();
        let initial_counts = all.iter().filter_map(initial_count).collect();
        let mut created = Vec::new();
        for operation in all.iter().filter(|operation| operation.is_increment()) {
            if let Some(count) = operation.count() {
                let Some(initial) = origin(count, &initial_counts) else { continue };
                acknowledged.entry(initial).or_default().push((count, operation));
                if initial_count(operation) == Some(count) {
                    created.push((operation.ended, operation.began));
                }
            } else if operation.may_write() {
                unknown.push(operation.began);
            }
        }
        unknown.sort_unstable();
        let incarnations = acknowledged
            .iter()
            .map(|(&incarnation, increments)| (incarnation, Incarnation::new(increments)))
            .collect();
        let misses = all.iter().filter(|operation| operation.has_found_nothing());
        let flushes = flushes.iter().filter(|flush| flush.is_certain);
        let emptied = misses
            .map(|miss| (miss.ended, miss.began))
            .chain(flushes.map(|flush| (flush.latest_end, flush.began)))
            .collect();
        let created = created.into_iter().collect();
        Self { incarnations, unknown, initial_counts, emptied, created }
    }

    /// Whether a request created this incarnation, and enough increments were requested for it, with `extra` more.
    fn is_possible(&self, count: u64, operation: &Operation, extra: u64) -> bool {
        let Some(initial) = origin(count, &self.initial_counts) else { return false };
        let so_far = |began: &[u64]| began.partition_point(|&began| began < operation.ended) as u64;
        let known = self.incarnations.get(&initial).map_or(0, |known| so_far(&known.began));
        count - initial < known + so_far(&self.unknown) + extra
    }

    /// Why this count is an old one, if it is.
    fn staleness(&self, count: u64, operation: &Operation) -> Option<&'static str> {
        let incarnation = self.incarnations.get(&origin(count, &self.initial_counts)?)?;
        let own = u64::from(operation.has_written());
        let least = incarnation.highest.before(operation.began).map(|highest| highest + own);
        if self.created.before(operation.began) > Some(incarnation.created_by) {
            Some("an earlier incarnation came back")
        } else if self.emptied.before(operation.began) > Some(incarnation.created_by) {
            Some("a counter came back after it was found missing")
        } else if least > Some(count) {
            Some("the count went back")
        } else {
            None
        }
    }
}
