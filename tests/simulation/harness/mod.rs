//! The simulated cluster: its nodes, network and clients, and the faults that a run injects.

pub(crate) mod client;
pub(crate) mod cold_keys;
pub(crate) mod conditions;
pub(crate) mod disk;
pub(crate) mod faults;
pub(crate) mod filler;
pub(crate) mod incompatible_nodes;
pub(crate) mod namespaces;
pub(crate) mod network_faults;
pub(crate) mod proxy;
pub(crate) mod random;
pub(crate) mod regions;
pub(crate) mod requests;
pub(crate) mod run;
pub(crate) mod shutdown;
pub(crate) mod snapshot;
pub(crate) mod traffic;
pub(crate) mod workload;
pub(crate) mod world;
