//! The one case in which a write gets two versions.
//!
//! Primary A executes a `set`, and a client reads the value before the write is acknowledged. A then dies,
//! and its copy never arrives at B. The write is sent again, and B executes it. It has still taken effect
//! only once, because the failover has undone the first execution.
//!
//! A `set` that is wrongly executed twice also has two versions, so this module accepts them only if
//! nothing shows that the next primary had the first one.

use crate::{Observed, Operation};

/// A fault that can keep a write from reaching the next primary. Times are on the scale of
/// [`Operation::began`].
#[derive(Clone, Copy, Debug)]
pub enum Disruption {
    /// A node was killed, or began to stall.
    Outage {
        /// When it happened.
        at: u64,
        /// Whether keys had several replicas, so that one of them could have a write that the next
        /// primary lacked.
        has_several_replicas: bool,
    },
    /// Links were cut.
    Partition {
        /// When the first was cut.
        began: u64,
        /// When the cluster had settled again, or `u64::MAX` until then.
        ended: u64,
    },
}

/// Whether `read` may have seen an execution of `write` that a failover has undone. `all` are the
/// operations of their key.
pub(crate) fn may_be_undone(
    write: &Operation,
    read: &Operation,
    all: &[Operation],
    disruptions: &[Disruption],
) -> bool {
    // Not every reply to a write has its version, but later reads may show it.
    let highest_read = || {
        let reads = all.iter().filter(|other| other.observed() == read.observed());
        reads.filter_map(Operation::version).max()
    };
    let is_read = matches!(read.observed(), Some(Observed::Value(_)));
    let last = || write.version().or_else(|| is_read.then(highest_read)?);
    let Some(first) = read.version() else { return false };
    // An acknowledged write is on every owner, and so are the receipts of the writes before it.
    let is_replicated_by = |at: u64| {
        all.iter().filter(|later| later.has_written() && later.ended < at).any(|later| {
            later.began > read.ended || later.version().is_some_and(|version| version > first)
        })
    };
    let explains = |disruption: &Disruption| match *disruption {
        Disruption::Outage { at, has_several_replicas } => {
            (write.began..write.ended).contains(&at)
                && (read.began < at || has_several_replicas)
                && !is_replicated_by(at)
        }
        Disruption::Partition { began, ended } => {
            began < write.ended && write.began < ended && !is_replicated_by(began)
        }
    };
    read.began < write.ended && Some(first) < last() && disruptions.iter().any(explains)
}

/// Whether `read` may have seen an execution of `write` on another side of a partition than the one that has answered
/// it. A primary that is cut off keeps the write that it has just executed, while the next primary executes it again.
/// And one that rejoins gives up its unacknowledged writes, which may have been read, and sends them to the other side.
pub(crate) fn may_have_run_on_another_side(
    write: &Operation,
    read: &Operation,
    disruptions: &[Disruption],
) -> bool {
    let explains = |disruption: &Disruption| match *disruption {
        Disruption::Outage { .. } => false,
        Disruption::Partition { began, ended } => {
            let is_in_flight = write.began < began || read.began < write.ended;
            is_in_flight && began < write.ended && read.began < ended
        }
    };
    write.began < read.ended && disruptions.iter().any(explains)
}
