//! Has the linker put the functions that run all the time next to each other.
//!
//! On a busy machine, a thread wakes up with cold caches, and each page of code that it touches costs a miss in the TLB. The
//! compiler orders functions by crate and module, so the few that serve a request are spread over twice as many pages
//! as they need. Listing them saves about a twentieth of a cluster's CPU time. `bin/order-functions` writes the list.

use std::env;

const SCRIPT: &str = "bin/hot-functions.ld";

fn main() {
    println!("cargo::rerun-if-changed={SCRIPT}");
    let variable = |name| env::var(name).unwrap_or_default();
    // The default linkers on Linux understand such a script, but mold and gold don't.
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let has_other_linker = env::var_os("RUSTC_LINKER").is_some()
        || flags.contains("fuse-ld")
        || flags.contains("linker");
    if variable("PROFILE") == "release"
        && variable("CARGO_CFG_TARGET_OS") == "linux"
        && !has_other_linker
    {
        let folder = variable("CARGO_MANIFEST_DIR");
        println!("cargo::rustc-link-arg-bins=-T{folder}/{SCRIPT}");
    }
}
