//! The program as a server: its flags, its output, its signals and its files.

mod admin;
mod admin_access;
mod connections;
mod deploy;
mod descriptors;
mod flags;
mod log;
mod memory;
mod notify;
mod prefix_listeners;
mod rate_limits;
mod reload;
mod shutdown;
mod startup;
mod users;
mod warm;

use crate::support::program::program;

/// The exit code and the error message of a command line that is refused.
fn refusal(line: &str) -> (i32, String) {
    let output = program(line).output().unwrap();
    assert!(output.stdout.is_empty());
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}
