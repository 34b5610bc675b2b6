//! Consistency checks on what clients saw and on what the replicas hold.

pub(crate) mod append_checker;
pub(crate) mod counter_checker;
pub(crate) mod final_read_checker;
pub(crate) mod history;
pub(crate) mod incarnation_checker;
pub(crate) mod register_checker;
pub(crate) mod replica_checker;
pub(crate) mod running_max;
mod tests;
