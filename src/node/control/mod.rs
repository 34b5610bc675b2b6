//! This node's part in its cluster: members, ring changes, joining, leaving and stepping down.

pub(crate) mod alone;
pub(crate) mod config;
pub(crate) mod controller;
pub(crate) mod events;
pub(crate) mod rediscovery;
pub(crate) mod ring_builder;
pub(crate) mod seeds;
pub(crate) mod stop_risk;
pub(crate) mod thread;
pub(crate) mod transfer_thread;

/// Nice value of background threads, such as slot transfers and ring builds, for which no client
/// waits. When all threads are busy, Linux gives them a tenth of the time of a normal thread.
const BACKGROUND_NICE: i32 = 10;
