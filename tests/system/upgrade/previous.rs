//! The program of the previous release, built from the history of this repository.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The commit of the previous release.
const PREVIOUS: &str = "3db2e2c711cf0efa98c2011bcc031d1214c1f57a";

/// This variable names a program to use instead.
const READY_PROGRAM: &str = "PREVIOUS_RINGCACHED";

/// The program must not replace that of this release, which is in the same folder.
const NAME: &str = "ringcached-previous";

/// Builds the program, or returns the reason why this repository cannot.
pub(crate) fn program() -> Result<PathBuf, String> {
    if let Some(program) = env::var_os(READY_PROGRAM) {
        return Ok(program.into());
    }
    let tmp = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let source = tmp.join(format!("previous-{PREVIOUS}"));
    if !source.exists() {
        extract(tmp, &source)?;
    }
    // Both releases share the target folder, and with the same features also their dependencies.
    let target = tmp.parent().expect("a folder in the target folder");
    let mut build = Command::new(env!("CARGO"));
    // What cargo tells this test would make it build some crates again, here and then elsewhere.
    let told = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_TARGET_TMPDIR"];
    for (name, _) in env::vars_os() {
        if told.iter().any(|told| name.to_string_lossy().starts_with(told)) {
            build.env_remove(name);
        }
    }
    build.args(["build", "--locked", "--bin", NAME, "--test", "nothing", "--target-dir"]);
    build.arg(target);
    // The program takes a third of the time to build, and is fast enough.
    build.args(["--config", "profile.dev.package.ringcached.opt-level=0"]);
    let status = build.current_dir(&source).status().unwrap();
    assert!(status.success(), "the previous release cannot be built");
    Ok(target.join("debug").join(NAME))
}

/// Writes the source of the commit into a folder.
fn extract(tmp: &Path, source: &Path) -> Result<(), String> {
    let archive = tmp.join("previous.tar");
    let draft = tmp.join("previous-draft");
    let _ = fs::remove_dir_all(&draft);
    fs::create_dir_all(&draft).unwrap();
    let mut git = Command::new("git");
    git.args(["archive", "--output"]).arg(&archive).arg(PREVIOUS);
    run(git.current_dir(env!("CARGO_MANIFEST_DIR")))?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&draft))?;
    let manifest = draft.join("Cargo.toml");
    let text = fs::read_to_string(&manifest).unwrap();
    let renamed =
        text.replace("[[bin]]\nname = \"ringcached\"", &format!("[[bin]]\nname = \"{NAME}\""));
    fs::write(&manifest, renamed).unwrap();
    // With a test, dependencies have the same features as in the tests of this release.
    fs::write(draft.join("tests/nothing.rs"), "//! No tests.\n").unwrap();
    fs::rename(&draft, source).unwrap();
    Ok(())
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|why| format!("{command:?}: {why}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(said.trim().to_owned()) }
}
