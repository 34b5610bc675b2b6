//! The program of the previous release, built from the history of this repository.

use crate::cargo::{cargo_in, target_folder};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Prints the commit of the previous release.
const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/baseline");

/// This variable names a program to use instead.
const READY_PROGRAM: &str = "PREVIOUS_RINGCACHED";

/// The program must not replace that of this release, which is in the same folder.
const NAME: &str = "ringcached-previous";

/// Builds the program.
pub(crate) fn program() -> PathBuf {
    if let Some(program) = env::var_os(READY_PROGRAM) {
        return program.into();
    }
    let commit = run(&mut Command::new(BASELINE));
    let source = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("previous-{commit}"));
    if !source.exists() {
        extract(&commit, &source);
    }
    // The versions in the lock file change, and those of the dependencies stay.
    cargo_in(&source, &format!("build --bin {NAME}"));
    target_folder().join("debug").join(NAME)
}

/// Writes the source of the commit into a folder. That needs the history of the repository.
fn extract(commit: &str, source: &Path) {
    let archive = source.with_extension("tar");
    let draft = source.with_extension("draft");
    let _ = fs::remove_dir_all(&draft);
    fs::create_dir_all(&draft).unwrap();
    let mut git = Command::new("git");
    git.args(["archive", "--output"]).arg(&archive).arg(commit);
    run(git.current_dir(env!("CARGO_MANIFEST_DIR")));
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&draft));
    let manifest = draft.join("Cargo.toml");
    fs::write(&manifest, adapted(&fs::read_to_string(&manifest).unwrap(), commit)).unwrap();
    fs::rename(&draft, source).unwrap();
}

/// The manifest of a program that can be built beside this release.
fn adapted(manifest: &str, commit: &str) -> String {
    let program = |name: &str| format!("[[bin]]\nname = \"{name}\"");
    // With today's profiles, it shares most dependencies with the build of the tests.
    let (package, _) = split_off_profiles(manifest);
    let (_, profiles) = split_off_profiles(include_str!("../../../Cargo.toml"));
    let manifest = package.replace(&program("ringcached"), &program(NAME)) + profiles;
    let adapt = |line: &str| match line.split_once(" = ") {
        // With equal versions, cargo would take the crates of one commit for those of another.
        Some(("version", version)) => {
            format!("version = \"{}+previous.{commit:.8}\"\n", version.trim_matches('"'))
        }
        Some(("default-run", _)) => String::new(),
        _ => format!("{line}\n"),
    };
    manifest.lines().map(adapt).collect()
}

fn split_off_profiles(manifest: &str) -> (&str, &str) {
    manifest.split_at(manifest.find("\n[profile.").expect("the profiles come last"))
}

#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|why| panic!("{command:?}: {why}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}
