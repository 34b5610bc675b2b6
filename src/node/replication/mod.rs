//! Keeps the copies on other nodes up to date.

pub(crate) mod anti_entropy;
pub(crate) mod differing;
pub(crate) mod failover_recovery;
pub(crate) mod in_flight;
pub(crate) mod key_lists;
pub(crate) mod merge_plan;
pub(crate) mod open_since;
pub(crate) mod recent_reads;
pub(crate) mod stale_notices;
pub(crate) mod sync;
pub(crate) mod transfer;
pub(crate) mod transfer_rate;
