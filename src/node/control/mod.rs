//! This node's part in its cluster: members, ring changes, joining, leaving and stepping down.

pub(crate) mod alone;
pub(crate) mod config;
pub(crate) mod controller;
pub(crate) mod events;
mod priority;
pub(crate) mod rediscovery;
pub(crate) mod ring_builder;
pub(crate) mod seeds;
pub(crate) mod stop_risk;
pub(crate) mod symptoms;
pub(crate) mod thread;
pub(crate) mod transfer_thread;
