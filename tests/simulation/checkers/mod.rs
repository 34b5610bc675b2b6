//! Consistency checks on what clients saw and on what the replicas hold.

pub(crate) mod history;
pub(crate) mod replica_checker;
mod tests;
