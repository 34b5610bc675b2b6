//! Runs cargo from a test.

use std::env;
use std::path::Path;
use std::process::Command;

/// Runs cargo in this repository, and returns its output. It must succeed.
#[track_caller]
pub(crate) fn cargo(line: &str) -> String {
    cargo_in(Path::new(env!("CARGO_MANIFEST_DIR")), line)
}

/// Runs cargo in another folder, and returns its output. It must succeed.
#[track_caller]
pub(crate) fn cargo_in(folder: &Path, line: &str) -> String {
    let mut command = Command::new(env!("CARGO"));
    // The variables that cargo sets for this test would make it build some crates again.
    let for_tests = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_TARGET_TMPDIR"];
    for (name, _) in env::vars_os() {
        if for_tests.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    // All builds share one folder, and with it the dependencies that they have in common.
    command.env("CARGO_TARGET_DIR", target_folder());
    let output = command.args(line.split_whitespace()).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "cargo {line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn target_folder() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("a folder in the target folder")
}
