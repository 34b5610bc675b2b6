//! External tools: runs them, and fails a test if this machine lacks one that it needs.

use std::env;
use std::path::Path;
use std::process::Command;

pub(crate) const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Fails the test unless this program is on the `PATH`.
#[track_caller]
pub(crate) fn require(program: &str) {
    let folders = env::var_os("PATH").unwrap_or_default();
    if !env::split_paths(&folders).any(|folder| folder.join(program).is_file()) {
        missing(program);
    }
}

#[track_caller]
pub(crate) fn missing(tool: &str) -> ! {
    panic!("this test needs {tool}, which is not installed; `.ci/run` installs it")
}

#[track_caller]
pub(crate) fn require_root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root; run `.ci/run` as root");
}

/// Runs a command in the repository and returns its output. The command must succeed.
pub(crate) fn output(program: impl AsRef<Path>, arguments: &[&str]) -> String {
    let program = program.as_ref();
    let output = Command::new(program).args(arguments).current_dir(ROOT).output();
    let output = output.unwrap_or_else(|why| panic!("cannot run {}: {why}", program.display()));
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).unwrap();
    assert!(output.status.success(), "{} {arguments:?}: {text}", program.display());
    text
}
