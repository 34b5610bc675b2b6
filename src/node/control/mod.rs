//! This node's part in its cluster: members, ring changes, joining, leaving and stepping down.

pub(in crate::node) mod alone;
pub(in crate::node) mod config;
pub(in crate::node) mod controller;
pub(in crate::node) mod events;
pub(in crate::node) mod rediscovery;
pub(in crate::node) mod ring_builder;
pub(in crate::node) mod seeds;
pub(in crate::node) mod stop_risk;
pub(in crate::node) mod thread;
pub(in crate::node) mod transfer_thread;

/// Nice value of background threads, such as slot transfers and ring builds, for which no client
/// waits. When all threads are busy, Linux gives them a tenth of the time of a normal thread.
const BACKGROUND_NICE: i32 = 10;
