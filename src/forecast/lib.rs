//! Estimates the hit ratio that a cluster would have with more or less memory.
//!
//! A cache that gets one in a thousand keys, and has a thousandth of the memory, misses about as
//! often as the whole one (SHARDS, FAST 2015; miniature simulations, ATC 2017). So a [`Simulator`]
//! replays each [`KeyAccess`] to a sample of the keys in several small caches without values, one for
//! each scenario. Decision 22 explains the design.

mod access;
mod miniature;
mod rate;
mod shape;
mod simulator;
#[cfg(test)]
mod tests;
mod window;

pub use access::{AccessKind, KeyAccess};
pub use rate::SampleRate;
pub use shape::{ClusterShape, ItemMemory};
pub use simulator::{SampleCounts, Simulator};
pub use window::{ReadCounts, ReadWindow};
