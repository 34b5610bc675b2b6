//! Counters, latencies, hot keys, slow requests and the log of a node.

pub(in crate::node) mod connections;
pub(in crate::node) mod counters;
pub(in crate::node) mod histogram;
pub(in crate::node) mod hot_keys;
pub(in crate::node) mod latency;
pub(in crate::node) mod log;
pub(in crate::node) mod prefixes;
pub(in crate::node) mod recent;
pub(in crate::node) mod repeated_lines;
pub(in crate::node) mod slow_log;
pub(in crate::node) mod tracked_reads;
pub(in crate::node) mod watch;
