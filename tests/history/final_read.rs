//! Checks the reads at the end of a run, when the cluster has settled. These checks hold even after
//! a network partition in which both sides took writes.

use crate::{Command, Finding, Flush, Observed, Operation, Retention, piece_text};

/// The two sides of a partition order their writes by their clocks. However wrong those are, nodes
/// agree on the time of versions up to the delay of a packet. Writes that are closer together than
/// this may therefore win in either order.
const CONCURRENT_MS: u64 = 100;

/// Describes what is wrong with the reads of a key that began at `settled_from` or later.
pub(crate) fn check(
    all: &[Operation],
    flushes: &[Flush],
    settled_from: u64,
    retention: Retention,
) -> Option<Finding> {
    let (earlier, reads) = all.split_at(all.partition_point(|read| read.began < settled_from));
    if let Some(read) = reads.iter().find(|read| read.done.is_none()) {
        return Some(Finding::new("a final read failed", &[read]));
    }
    let mut answers = reads
        .iter()
        .filter(|read| retention == Retention::Kept || read.observed() != Some(&Observed::Nothing));
    let read = answers.next()?;
    let differs = |other: &&Operation| {
        other.observed() != read.observed() || other.version() != read.version()
    };
    if let Some(other) = answers.find(differs) {
        return Some(Finding::new("the nodes return different values", &[read, other]));
    }
    let Some(Observed::Value(text)) = read.observed() else { return None };
    let written_by_ms = earlier
        .iter()
        .filter(|write| may_have_written(write, text))
        .map(|write| if write.done.is_some() { write.ended_ms } else { u64::MAX })
        .max()?;
    // A flush moves the versions of its side ahead of the clocks.
    let ahead_ms = flushes.iter().map(|flush| flush.ahead_ms).max().unwrap_or(0);
    let margin_ms = CONCURRENT_MS + 2 * ahead_ms;
    let newer = earlier.iter().rfind(|write| {
        write.has_written() && write.began_ms > written_by_ms.saturating_add(margin_ms)
    })?;
    Some(Finding::new("an old value stays for good", &[read, newer]))
}

/// Whether the operation may have written this value, or a part of it.
fn may_have_written(operation: &Operation, text: &str) -> bool {
    match operation.command {
        Command::Set { value }
        | Command::Add { value }
        | Command::Replace { value }
        | Command::Cas { value, .. } => value.to_string() == text,
        Command::Extend { piece, .. } => text.contains(&piece_text(piece)),
        Command::Increment { .. } => match operation.observed() {
            Some(Observed::Value(count)) => count.trim_end() == text.trim_end(),
            other => other.is_none(),
        },
        _ => false,
    }
}
