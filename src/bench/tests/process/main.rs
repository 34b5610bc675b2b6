//! Runs `ringcached-bench` as its users do.
//!
//! Tests that need real nodes too are in `tests/process` at the top of the repository. Both test
//! targets have the same name, so `cargo test --test process` builds both programs.

mod load;
mod load_redis;
mod ring;
