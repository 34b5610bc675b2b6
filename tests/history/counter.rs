//! Checks counters: an increment counts at most once, and exactly once if it was acknowledged.

use crate::running_max::RunningMax;
use crate::{Finding, Findings, Flush, Observed, Operation};
use std::collections::BTreeMap;

/// The number that an operation wrote or read. A missing counter stands at zero.
fn number(operation: &Operation) -> Option<u64> {
    let is_miss = operation.observed() == Some(&Observed::Nothing);
    operation.count().or(is_miss.then_some(0))
}

pub(crate) fn check(all: &[Operation], flushes: &[Flush], is_fault_free: bool) -> Findings {
    let mut findings = Findings::default();
    check_bounds(all, flushes, &mut findings);
    check_versions(all, flushes, &mut findings);
    check_distinct(all, flushes, &mut findings);
    if is_fault_free && flushes.is_empty() {
        check_exact(all, &mut findings);
    }
    findings
}

/// A counter is at least the number of increments acknowledged since the last flush, and at most
/// the number of those requested.
fn check_bounds(all: &[Operation], flushes: &[Flush], findings: &mut Findings) {
    let counts = || all.iter().filter(|operation| operation.is_increment());
    let requested: Vec<u64> =
        sorted(counts().filter(|count| count.may_write()).map(|count| count.began));
    let ended: Vec<u64> =
        sorted(counts().filter(|count| count.has_written()).map(|count| count.ended));
    let began: Vec<(u64, u64)> = sorted(
        counts().filter(|count| count.has_written()).map(|count| (count.began, count.ended)),
    );
    let may_be_deleted: RunningMax<u64> =
        flushes.iter().map(|flush| (flush.began, flush.latest_end)).collect();
    for operation in all {
        let Some(number) = number(operation) else { continue };
        findings.checked.reads += 1;
        let own = u64::from(operation.has_written());
        let most = requested.partition_point(|&began| began < operation.ended) as u64;
        let least = match may_be_deleted.before(operation.ended) {
            None => ended.partition_point(|&ended| ended < operation.began),
            Some(flushed_by) => {
                let from = began.partition_point(|&(began, _)| began <= flushed_by);
                began[from..].iter().filter(|&&(_, ended)| ended < operation.began).count()
            }
        };
        let least = least as u64 + own;
        if number < least {
            findings
                .violations
                .push(Finding::new(&format!("{least} increments were acknowledged"), &[operation]));
        }
        if number > most {
            findings.impossible.push(Finding::new(
                &format!("only {most} increments were requested"),
                &[operation],
            ));
        }
    }
}

fn sorted<T: Ord>(all: impl Iterator<Item = T>) -> Vec<T> {
    let mut all: Vec<T> = all.collect();
    all.sort_unstable();
    all
}

fn is_flushed_between(one: &Operation, other: &Operation, flushes: &[Flush]) -> bool {
    let began = one.began.min(other.began);
    let ended = one.ended.max(other.ended);
    flushes.iter().any(|flush| flush.began < ended && flush.latest_end > began)
}

/// Each version has one number, and newer versions have greater numbers.
fn check_versions(all: &[Operation], flushes: &[Flush], findings: &mut Findings) {
    let mut numbers: BTreeMap<u64, &Operation> = BTreeMap::new();
    for operation in all {
        let Some(version) = operation.version() else { continue };
        findings.checked.versions += 1;
        let known = *numbers.entry(version).or_insert(operation);
        if number(known) != number(operation) {
            findings.impossible.push(Finding::new("same version", &[known, operation]));
        }
        if known.has_written() && operation.has_written() && !std::ptr::eq(known, operation) {
            findings
                .impossible
                .push(Finding::new("two increments, same version", &[known, operation]));
        }
        if operation.has_written() {
            numbers.insert(version, operation);
        }
    }
    let counts: Vec<&Operation> =
        numbers.into_values().filter(|count| count.has_written()).collect();
    for pair in counts.windows(2) {
        if number(pair[0]) >= number(pair[1]) && !is_flushed_between(pair[0], pair[1], flushes) {
            findings.violations.push(Finding::new("the counter did not increase", pair));
        }
    }
}

/// No two acknowledged increments return the same number.
fn check_distinct(all: &[Operation], flushes: &[Flush], findings: &mut Findings) {
    let mut seen: BTreeMap<u64, &Operation> = BTreeMap::new();
    for count in all.iter().filter(|operation| operation.has_written()) {
        findings.checked.increments += 1;
        let Some(other) = number(count).and_then(|number| seen.insert(number, count)) else {
            continue;
        };
        if !is_flushed_between(other, count, flushes) {
            findings.violations.push(Finding::new("counted twice", &[other, count]));
        }
    }
}

/// Without faults the numbers are 1, 2, 3 and so on.
fn check_exact(all: &[Operation], findings: &mut Findings) {
    let numbers = sorted(all.iter().filter(|operation| operation.has_written()).filter_map(number));
    if !numbers.iter().copied().eq(1..=numbers.len() as u64) {
        findings.violations.push(Finding::new(&format!("the counts are {numbers:?}"), &[]));
    }
}
