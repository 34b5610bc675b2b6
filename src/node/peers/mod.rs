//! The other nodes of the cluster: the calls to them, and the state of each peer. This module does
//! no I/O and reads no clock. Frames pass through links, and the caller passes the time.

pub(in crate::node) mod active_batches;
pub(in crate::node) mod barrier;
pub(in crate::node) mod batch;
pub(in crate::node) mod breaker;
pub(in crate::node) mod calls;
pub(in crate::node) mod cluster_peers;
pub(in crate::node) mod completion;
pub(in crate::node) mod counters;
pub(in crate::node) mod digests;
pub(in crate::node) mod draining;
pub(in crate::node) mod held_leases;
pub(in crate::node) mod inspection;
pub(in crate::node) mod latency;
pub(in crate::node) mod leases;
pub(in crate::node) mod overview;
pub(in crate::node) mod peer;
pub(in crate::node) mod reach;
pub(in crate::node) mod replies;
pub(in crate::node) mod reply_memory;
pub(in crate::node) mod slots;
pub(in crate::node) mod stale_slots;
pub(in crate::node) mod timers;
pub(in crate::node) mod transfers;
pub(in crate::node) mod wait_times;
pub(in crate::node) mod wall_clocks;

pub(in crate::node) use cluster_peers::ClusterPeers;
