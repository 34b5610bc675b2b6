//! What the tests of real processes share: starting nodes and peers, talking to them, and cleaning
//! up.

#![allow(dead_code, reason = "`process` and `system` each use a part of it")]

pub(crate) mod cleanup;
pub(crate) mod cluster;
pub(crate) mod http;
pub(crate) mod load;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod servers;
