//! Tests that need more than Rust: root, other servers, a browser, or the previous release.
//!
//! They run only with `cargo test --test system`, and fail if something that they need is missing.
//! `.ci/install` installs it.

mod admin;
mod applications;
mod boot;
mod browser;
mod cargo;
mod client;
mod clocks;
mod command_lines;
mod console;
mod differential;
mod guides;
mod helm;
mod incidents;
mod libraries;
mod memcached;
mod memccapable;
mod network;
mod nightly;
mod package;
mod partitions;
mod privileges;
mod prometheus;
mod promtool;
mod remotes;
#[path = "../support/mod.rs"]
mod support;
mod tools;
mod transfers;
mod upgrade;
