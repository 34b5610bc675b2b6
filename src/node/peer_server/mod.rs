//! Executes the requests of other nodes.

pub(crate) mod executor;
pub(crate) mod lane;
mod namespaces;
