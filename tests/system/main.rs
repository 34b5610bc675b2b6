//! Tests that need more than Rust: root, other servers, a browser, or the previous release.
//!
//! All of them are `#[ignore]`d, and fail if something that they need is missing. `.ci/run` installs
//! it and runs them with `cargo test --test system -- --ignored`.

mod differential;
mod memccapable;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
