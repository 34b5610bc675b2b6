//! Counters, latencies, hot keys, slow requests and the log of a node.

pub(crate) mod connections;
pub(crate) mod counters;
pub(crate) mod delays;
pub(crate) mod drops;
pub(crate) mod failures;
pub(crate) mod forecast_exchange;
pub(crate) mod histogram;
pub(crate) mod hot_keys;
pub(crate) mod key_sample;
pub(crate) mod latency;
pub(crate) mod log;
pub(crate) mod namespace_counters;
pub(crate) mod prefix_loads;
pub(crate) mod prefixes;
pub(crate) mod recent;
pub(crate) mod repeated_lines;
pub(crate) mod slow_log;
pub(crate) mod tracked_reads;
pub(crate) mod watch;
