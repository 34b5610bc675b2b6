//! The definition of a correct history: which replies `docs/consistency.md` allows, given what the
//! clients asked and when.
//!
//! Keys are independent, so each is checked on its own. The simulation builds a [`KeyHistory`] in
//! memory, and the soak test writes a [`log`] for the program `check-history`.

mod append;
mod counter;
mod failover;
mod final_read;
mod findings;
mod incarnation;
pub mod log;
mod operation;
mod register;
mod running_max;

pub use append::piece_text;
pub use failover::Disruption;
pub use findings::{Checked, Finding, Findings};
pub use operation::{Command, Done, Flush, Form, Observed, Operation};

/// Everything that happened to one key.
#[derive(Clone, Copy, Debug)]
pub struct KeyHistory<'a> {
    /// How clients used it.
    pub kind: KeyKind,
    /// Whether it may miss.
    pub retention: Retention,
    /// Its requests, in the order in which they ended.
    pub operations: &'a [Operation],
    /// All flushes of the run.
    pub flushes: &'a [Flush],
    /// The faults after which a write may have a second version.
    pub disruptions: &'a [Disruption],
    /// Whether every request must have been executed, even one without a reply.
    pub is_fault_free: bool,
    /// From this time on, the cluster had settled and clients only read.
    pub settled_from: Option<u64>,
}

impl KeyHistory<'_> {
    /// Finds all results that break a guarantee.
    #[must_use]
    pub fn check(self) -> Findings {
        let Self { kind, retention, operations, flushes, disruptions, is_fault_free, settled_from } =
            self;
        let mut findings = match (kind, retention) {
            (KeyKind::Register, _) => {
                register::check(operations, flushes, disruptions, is_fault_free, retention)
            }
            (KeyKind::Counter, Retention::Kept) => {
                counter::check(operations, flushes, is_fault_free)
            }
            (KeyKind::Counter, Retention::Forgettable) => {
                incarnation::check(operations, flushes, disruptions)
            }
            (KeyKind::Growing, _) => append::check(operations, flushes, retention),
        };
        if let Some(from) = settled_from {
            findings.impossible.extend(final_read::check(operations, flushes, from, retention));
        }
        findings
    }
}

/// How clients use a key. Each way lets a value tell which writes led to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Each write stores a value that no other write does.
    Register,
    /// Each write adds one, by an increment or a `cas`. It is created by an increment or an `add`: at
    /// 1 if it is kept, and otherwise at a value far from those of all other attempts.
    Counter,
    /// One client adds pieces at both ends, each of them once.
    Growing,
}

/// Whether a key has to stay until it is deleted or flushed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// Any other miss means that a write was lost.
    #[default]
    Kept,
    /// It may expire or be evicted, so a miss is always allowed. An old value never is.
    Forgettable,
}
