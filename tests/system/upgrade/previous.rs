//! The program of the previous release, built from the history of this repository.

use crate::cargo::{cargo_in, target_folder};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The commit of the previous release.
const PREVIOUS: &str = "3db2e2c711cf0efa98c2011bcc031d1214c1f57a";

/// This variable names a program to use instead.
const READY_PROGRAM: &str = "PREVIOUS_RINGCACHED";

/// The program must not replace that of this release, which is in the same folder.
const NAME: &str = "ringcached-previous";

/// Builds the program.
pub(crate) fn program() -> PathBuf {
    if let Some(program) = env::var_os(READY_PROGRAM) {
        return program.into();
    }
    let source = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("previous-{PREVIOUS}"));
    if !source.exists() {
        extract(&source);
    }
    // Unoptimised, the program builds in a third of the time, and is fast enough.
    let profile = "--config profile.dev.opt-level=0 --config profile.dev.debug=false";
    cargo_in(&source, &format!("build --locked --bin {NAME} {profile}"));
    target_folder().join("debug").join(NAME)
}

/// Writes the source of the commit into a folder. That needs the history of the repository.
fn extract(source: &Path) {
    let archive = source.with_extension("tar");
    let draft = source.with_extension("draft");
    let _ = fs::remove_dir_all(&draft);
    fs::create_dir_all(&draft).unwrap();
    let mut git = Command::new("git");
    git.args(["archive", "--output"]).arg(&archive).arg(PREVIOUS);
    run(git.current_dir(env!("CARGO_MANIFEST_DIR")));
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&draft));
    let manifest = draft.join("Cargo.toml");
    let text = fs::read_to_string(&manifest).unwrap();
    let mut text =
        text.replace("[[bin]]\nname = \"ringcached\"", &format!("[[bin]]\nname = \"{NAME}\""));
    // Otherwise cargo takes it for a part of the workspace above it.
    if !text.contains("[workspace]") {
        text += "\n[workspace]\n";
    }
    fs::write(&manifest, text).unwrap();
    fs::rename(&draft, source).unwrap();
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|why| panic!("{command:?}: {why}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
