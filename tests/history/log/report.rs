//! The verdict on a log, as people read it.

use crate::Checked;
use std::fmt;

/// One bug can break thousands of keys, so further violations are only counted.
const EXAMPLES_MAX: usize = 12;

/// What was checked in a log, and what is wrong with it.
#[derive(Debug, Default)]
pub struct Report {
    checked: Checked,
    violations: usize,
    examples: Vec<String>,
}

impl Report {
    /// Whether all guarantees held, in a run that could have shown otherwise.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.violations == 0 && self.checked.hits > 0
    }

    pub(super) fn count(&mut self, checked: Checked) {
        self.checked += checked;
    }

    pub(super) fn add(&mut self, violation: String) {
        self.violations += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(violation);
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for example in &self.examples {
            writeln!(f, "BROKEN: {example}\n")?;
        }
        let Checked { reads, hits, late_reads, overtaken_reads, increments, .. } = self.checked;
        if hits == 0 {
            writeln!(f, "No read of a register hit, so this run proves nothing.")?;
        }
        writeln!(f, "checked: {reads} reads, {hits} hits on registers, {increments} increments")?;
        writeln!(f, "allowed: {late_reads} reads of an unanswered write that was applied late")?;
        writeln!(f, "allowed: {overtaken_reads} reads without a pending write that another saw")?;
        writeln!(f, "violations: {}", self.violations)
    }
}
