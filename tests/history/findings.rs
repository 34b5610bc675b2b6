//! What a check found, and how much it looked at.

use crate::Operation;
use std::fmt;
use std::ops::AddAssign;

/// The findings about one key.
#[derive(Debug, Default)]
pub struct Findings {
    /// Results that no fault explains.
    pub impossible: Vec<Finding>,
    /// Results that only a network partition with clients on both sides explains.
    pub violations: Vec<Finding>,
    /// How much was checked.
    pub checked: Checked,
}

/// A broken guarantee, and the operations that show it.
#[derive(Debug)]
pub struct Finding {
    pub(crate) what: String,
    pub(crate) operations: Vec<Operation>,
}

impl Finding {
    pub(crate) fn new(what: &str, operations: &[&Operation]) -> Self {
        Self { what: what.to_owned(), operations: operations.iter().copied().cloned().collect() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        self.operations.iter().try_for_each(|operation| write!(f, "\n    {operation}"))
    }
}

/// How many results of each kind were checked. A run with too few proves nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Checked {
    /// Replies that tell what a key held.
    pub reads: u64,
    /// Those that tell the value of a register.
    pub hits: u64,
    /// Hits that would be stale, but the write got no reply and may have been applied late.
    pub late_reads: u64,
    /// Hits that lack a write which an earlier read saw, but which was not acknowledged yet.
    pub overtaken_reads: u64,
    /// Results whose version is known.
    pub versions: u64,
    /// Values that a `cas` stored in a register.
    pub cas_writes: u64,
    /// Acknowledged increments.
    pub increments: u64,
    /// Pieces that were looked for in a growing value.
    pub pieces: u64,
}

impl AddAssign for Checked {
    fn add_assign(&mut self, other: Self) {
        self.reads += other.reads;
        self.hits += other.hits;
        self.late_reads += other.late_reads;
        self.overtaken_reads += other.overtaken_reads;
        self.versions += other.versions;
        self.cas_writes += other.cas_writes;
        self.increments += other.increments;
        self.pieces += other.pieces;
    }
}
