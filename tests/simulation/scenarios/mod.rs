//! Scripted tests on the simulated cluster, one file per feature.

pub(crate) mod catch_up;
pub(crate) mod circuit_breaker;
pub(crate) mod clock_skew;
pub(crate) mod deadline;
mod failover;
pub(crate) mod get_and_touch;
pub(crate) mod graceful_stop;
pub(crate) mod hand_over;
pub(crate) mod large_values;
pub(crate) mod latency;
pub(crate) mod link_failure;
pub(crate) mod minority_partition;
mod mirrors;
mod namespaces;
pub(crate) mod old_values;
pub(crate) mod owners_down;
pub(crate) mod periodic_check;
mod prefix_flush;
pub(crate) mod replica_reads;
pub(crate) mod single_copies;
mod slot_transfer;
pub(crate) mod stall;
pub(crate) mod startup;
pub(crate) mod transfer_plan;
pub(crate) mod unknown_peer;
pub(crate) mod withdrawal;
pub(crate) mod write_quorum;
