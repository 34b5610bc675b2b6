//! The parts of a store that only replication needs. They compare and merge copies, but know nothing of
//! the nodes that these come from.

pub(crate) mod digest;
mod fingerprints;
pub(crate) mod forgotten;
mod list;
pub(crate) mod merge;
pub(crate) mod purge;
pub(crate) mod recent_reads;
pub(crate) mod retired;
