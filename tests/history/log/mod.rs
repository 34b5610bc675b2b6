//! Checks the log that the clients of real nodes have written.
//!
//! Each line starts with the time in seconds at which it was written:
//!
//! ```text
//! 0.000000 forgettable              keys may expire or be evicted
//! 1.000400 request 1.000100 3 node-0 set register-7 0 41 -> STORED
//! 1.000900 request 1.000500 5 node-2 gets register-7 -> VALUE 41 9001
//! 2.000000 fault freeze             shown beside a violation, but excuses none
//! 2.600000 resumed node-1 2.000000  the node had been frozen or starting since then
//! 3.000000 recovered node-1 for 0.6 s
//! 4.000000 maintenance rotate       no request may fail until `recovered`
//! 5.000000 recovered three steps
//! 6.000000 token 17                 the fencing token of the next holder of the lock
//! 7.000000 settled                  only the final reads follow
//! ```
//!
//! A request has the time at which it was sent, the client, the node, the command and the key. Then
//! come the TTL, the value and the CAS token, as far as the command has them. Only the number at
//! the start of a value is logged. In place of a reply, there may be `NO_REPLY` or `NOT_SENT`.
//!
//! An hour has millions of requests, so only their offsets are kept in memory, and the keys are
//! loaded one at a time.

mod entry;
mod report;
#[cfg(test)]
mod tests;

pub use report::Report;

use crate::{Finding, KeyHistory, KeyKind, Operation, Retention};
use entry::{DEADLINE_US, Entry, Stall};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Seek, SeekFrom};

/// An excerpt has this many requests on each side of an offending one, and as many earlier writes.
const CONTEXT: usize = 4;

/// Checks a whole log.
///
/// # Errors
///
/// If it cannot be read, or if a line or a reply in it makes no sense.
pub fn check(source: impl BufRead + Seek) -> io::Result<Report> {
    let mut log = Log(source);
    let mut report = Report::default();
    let index = log.scan(&mut report)?;
    for (key, offsets) in &index.requests {
        let kind = match key.split('-').next() {
            Some("counter" | "swap") => KeyKind::Counter,
            _ => KeyKind::Register,
        };
        let operations = log.operations(offsets, &index.stalls)?;
        let history = KeyHistory {
            kind,
            retention: index.retention,
            operations: &operations,
            flushes: &[],
            // The log lacks the versions of writes, without which no second version is accepted.
            disruptions: &[],
            is_fault_free: false,
            settled_from: index.settled_from,
        };
        let findings = history.check();
        report.count(findings.checked);
        // Later findings about a key mostly follow from the first.
        let all = findings.violations.iter().chain(&findings.impossible);
        if let Some(first) = all.min_by_key(|finding| offending_lines(finding).max()) {
            let excerpt = log.excerpt(first, &operations, &index.faults)?;
            report.add(format!("{key}: {}\n{excerpt}", first.what));
        }
    }
    if index.settled_from.is_none() {
        report.add("the log ends before the final reads".to_owned());
    }
    Ok(report)
}

/// Where the lines of a log start, and what holds for all keys.
#[derive(Default)]
struct Index {
    requests: BTreeMap<String, Vec<u64>>,
    faults: BTreeSet<u64>,
    stalls: Vec<Stall>,
    retention: Retention,
    settled_from: Option<u64>,
}

struct Log<R>(R);

impl<R: BufRead + Seek> Log<R> {
    /// Builds the index, and checks the rules that concern no single key.
    fn scan(&mut self, report: &mut Report) -> io::Result<Index> {
        let mut index = Index::default();
        let mut is_maintenance = false;
        let mut highest_token = 0;
        let mut offset = 0;
        let mut buffer = String::new();
        while self.0.read_line(&mut buffer)? > 0 {
            let line = buffer.trim_end();
            let entry = Entry::parse(line, offset)?;
            match entry {
                Entry::Request { key, has_failed, .. } => {
                    index.requests.entry(key.to_owned()).or_default().push(offset);
                    if has_failed && is_maintenance {
                        report.add(format!("a request failed during maintenance\n> {line}"));
                    } else if has_failed && index.settled_from.is_some() {
                        report.add(format!("a final read failed\n> {line}"));
                    }
                }
                Entry::Fault | Entry::Maintenance | Entry::Recovered => {
                    is_maintenance = matches!(entry, Entry::Maintenance);
                    index.faults.insert(offset);
                }
                Entry::Token(token) if token > highest_token => highest_token = token,
                Entry::Token(token) => {
                    report.add(format!("fencing token {token} came after {highest_token}"));
                }
                Entry::Resumed(stall) => index.stalls.push(stall),
                Entry::Forgettable => index.retention = Retention::Forgettable,
                Entry::Settled { at } => index.settled_from = Some(at),
            }
            offset += buffer.len() as u64;
            buffer.clear();
        }
        Ok(index)
    }

    fn operations(&mut self, offsets: &[u64], stalls: &[Stall]) -> io::Result<Vec<Operation>> {
        let mut operations = Vec::with_capacity(offsets.len());
        for &offset in offsets {
            let line = self.line(offset)?;
            let Entry::Request { node, mut operation, .. } = Entry::parse(&line, offset)? else {
                continue;
            };
            // A request waits in the socket of a stalled node, and its deadline starts once it is read.
            let has_delayed =
                |stall: &&Stall| stall.node == node && stall.span.contains(&operation.ended);
            if operation.done.is_none()
                && let Some(stall) = stalls.iter().find(has_delayed)
            {
                operation.deadline = Some(stall.span.end + DEADLINE_US);
            }
            operations.push(operation);
        }
        Ok(operations)
    }

    /// The offending lines, marked with `>`, among the requests and faults that led up to them.
    fn excerpt(
        &mut self,
        finding: &Finding,
        operations: &[Operation],
        faults: &BTreeSet<u64>,
    ) -> io::Result<String> {
        let mut shown = BTreeSet::new();
        for offset in offending_lines(finding) {
            let position = operations.partition_point(|operation| operation.batch < offset);
            let earlier = || operations[..position].iter().rev();
            let writes = earlier().filter(|write| write.may_write() || write.has_found_nothing());
            let later = operations[position..].iter().take(1 + CONTEXT);
            let context = earlier().take(CONTEXT).chain(writes.take(CONTEXT)).chain(later);
            shown.extend(context.map(|operation| operation.batch));
            shown.extend(faults.range(..offset).rev().take(CONTEXT));
        }
        let mut lines = Vec::new();
        for offset in shown {
            let is_offending = offending_lines(finding).any(|line| line == offset);
            let mark = if is_offending { '>' } else { ' ' };
            lines.push(format!("{mark} {}", self.line(offset)?));
        }
        Ok(lines.join("\n"))
    }

    fn line(&mut self, offset: u64) -> io::Result<String> {
        let mut line = String::new();
        self.0.seek(SeekFrom::Start(offset))?;
        self.0.read_line(&mut line)?;
        line.truncate(line.trim_end().len());
        Ok(line)
    }
}

fn offending_lines(finding: &Finding) -> impl Iterator<Item = u64> {
    finding.operations.iter().map(|operation| operation.batch)
}
