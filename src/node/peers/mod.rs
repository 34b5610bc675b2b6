//! The other nodes of the cluster: the calls to them, and the state of each peer. This module does
//! no I/O and reads no clock. Frames pass through links, and the caller passes the time.

pub(crate) mod active_batches;
pub(crate) mod barrier;
pub(crate) mod breaker;
pub(crate) mod calls;
pub(crate) mod cluster_peers;
pub(crate) mod completion;
pub(crate) mod copies;
pub(crate) mod counters;
pub(crate) mod departures;
pub(crate) mod directory;
pub(crate) mod draining;
pub(crate) mod hashed;
pub(crate) mod held_leases;
pub(crate) mod inspection;
pub(crate) mod journal_queue;
pub(crate) mod latency;
pub(crate) mod link_traffic;
pub(crate) mod mirror_holders;
pub(crate) mod overview;
pub(crate) mod peer;
pub(crate) mod purge;
pub(crate) mod reach;
pub(crate) mod readers;
pub(crate) mod replies;
pub(crate) mod slots;
pub(crate) mod stale_slots;
pub(crate) mod stall;
pub(crate) mod transfers;
pub(crate) mod trust;
pub(crate) mod wait_times;
pub(crate) mod wall_clocks;

pub(crate) use cluster_peers::ClusterPeers;
