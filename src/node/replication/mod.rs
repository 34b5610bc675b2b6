//! Keeps the copies on other nodes up to date.
//!
//! Writes reach the other owners as they happen. Whatever else makes two copies differ is mended by
//! one mechanism, the slot sync. A node syncs some slots of another one in two steps:
//!
//! 1. They compare the digests of the slots, and leave out those that are equal.
//! 2. The sender lists its items by hash and version, and sends those that the receiver asks for
//!    ([`pass`], [`verdict`]).
//!
//! A sync only adds copies. The epochs have removed the outdated ones before it begins.
//!
//!
//! The controller decides when a sync begins, and does the first step. [`transfer`] does the second on
//! a thread of its own.

pub(crate) mod failover;
mod in_flight;
mod pass;
pub(crate) mod recent_reads;
pub(crate) mod refill;
pub(crate) mod transfer;
mod transfer_rate;
pub(crate) mod verdict;
