//! Checks the reads of a growing value: one client adds pieces at both ends, each of them once.

use crate::running_max::RunningMax;
use crate::{Command, Finding, Findings, Flush, Observed, Operation, Retention};
use std::collections::BTreeMap;

/// A piece that was added at one end.
#[derive(Clone, Copy)]
struct Piece<'a> {
    number: u64,
    front: bool,
    writer: &'a Operation,
}

fn piece(writer: &Operation) -> Option<Piece<'_>> {
    match writer.command {
        Command::Extend { front, piece } => Some(Piece { number: piece, front, writer }),
        _ => None,
    }
}

/// The text that [`Command::Extend`] adds to a value.
#[must_use]
pub fn piece_text(piece: u64) -> String {
    format!("<{piece}>")
}

/// The pieces of a value, or `None` if the value is not made of pieces.
fn pieces_of(text: &str) -> Option<Vec<u64>> {
    let inner = text.strip_prefix('<')?.strip_suffix('>')?;
    inner.split("><").map(|piece| piece.parse().ok()).collect()
}

pub(crate) fn check(all: &[Operation], flushes: &[Flush], retention: Retention) -> Findings {
    let mut findings = Findings::default();
    let pieces: BTreeMap<u64, Piece<'_>> =
        all.iter().filter_map(piece).map(|piece| (piece.number, piece)).collect();
    let may_be_deleted: RunningMax<u64> =
        flushes.iter().map(|flush| (flush.began, flush.latest_end)).collect();
    let certain = flushes.iter().filter(|flush| flush.is_certain);
    let flushed_after: RunningMax<u64> =
        certain.map(|flush| (flush.latest_end, flush.began)).collect();
    let misses = all.iter().filter(|operation| operation.has_found_nothing());
    let found_missing: RunningMax<u64> = misses.map(|miss| (miss.ended, miss.began)).collect();
    let mut versions: BTreeMap<u64, &str> = BTreeMap::new();
    for operation in all {
        let present = match operation.observed() {
            Some(Observed::Nothing) => Some(Vec::new()),
            Some(Observed::Value(text)) => pieces_of(text),
            _ => continue,
        };
        findings.checked.reads += 1;
        let positions = present.as_deref().and_then(|present| positions(present, &pieces));
        let Some(positions) = positions else {
            findings.impossible.push(Finding::new("a duplicate or unknown piece", &[operation]));
            continue;
        };
        if let (Some(Observed::Value(text)), Some(version)) =
            (operation.observed(), operation.version())
        {
            findings.checked.versions += 1;
            if *versions.entry(version).or_insert(text) != text {
                findings
                    .impossible
                    .push(Finding::new("two values with the same version", &[operation]));
            }
        }
        let flushed_after = flushed_after.before(operation.began);
        // The value existed by then, so it must have all pieces that were added later.
        let created_by = positions.keys().map(|number| pieces[number].writer.latest_end()).min();
        if created_by.is_some() && found_missing.before(operation.began) > created_by {
            let what = "a value came back after it was found missing";
            findings.violations.push(Finding::new(what, &[operation]));
        }
        let may_be_deleted = match retention {
            Retention::Kept => may_be_deleted.before(operation.ended),
            Retention::Forgettable => created_by.or(Some(u64::MAX)),
        };
        check_one(operation, &pieces, &positions, flushed_after, may_be_deleted, &mut findings);
    }
    findings
}

/// The position of each piece in the value. `None` if a piece is there twice or was never written.
fn positions(present: &[u64], pieces: &BTreeMap<u64, Piece<'_>>) -> Option<BTreeMap<u64, usize>> {
    let positions: BTreeMap<u64, usize> = present.iter().copied().zip(0..).collect();
    let are_known = positions.keys().all(|piece| pieces.contains_key(piece));
    (positions.len() == present.len() && are_known).then_some(positions)
}

fn check_one(
    operation: &Operation,
    pieces: &BTreeMap<u64, Piece<'_>>,
    positions: &BTreeMap<u64, usize>,
    flushed_after: Option<u64>,
    may_be_deleted: Option<u64>,
    findings: &mut Findings,
) {
    // For each end, the position of the last piece that was acknowledged before the next one was
    // added.
    let mut before: BTreeMap<bool, usize> = BTreeMap::new();
    for Piece { number, front, writer } in pieces.values() {
        findings.checked.pieces += 1;
        let is_known = writer.has_written()
            && may_be_deleted.is_none_or(|latest_end| latest_end < writer.began);
        let Some(&position) = positions.get(number) else {
            let is_before =
                writer.ended < operation.began || is_earlier_in_batch(writer, operation);
            if is_known && is_before {
                findings.violations.push(Finding::new("a piece is lost", &[operation, writer]));
            }
            continue;
        };
        if writer.began > operation.ended || writer.done.as_ref().is_some_and(|done| !done.wrote) {
            findings.impossible.push(Finding::new("not written", &[operation, writer]));
        }
        if flushed_after > Some(writer.latest_end()) {
            findings.violations.push(Finding::new("a piece came back", &[operation, writer]));
        }
        if !writer.has_written() {
            continue;
        }
        let last = before.insert(*front, position);
        let is_out_of_order = last.is_some_and(|last| (position < last) != *front);
        if is_out_of_order {
            findings.violations.push(Finding::new("out of order", &[operation, writer]));
        }
    }
}

/// Whether `one` came before `other` in the same batch.
fn is_earlier_in_batch(one: &Operation, other: &Operation) -> bool {
    one.batch == other.batch && one.position < other.position
}
