//! A node that starts as root and drops its privileges with `-u`.

use crate::support::node::program;
use crate::tools::require_root;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// The user ID of `nobody` on most systems.
const NOBODY: u32 = 65534;

#[test]
#[ignore = "needs root"]
fn root_becomes_another_user() {
    require_root();
    // In a container, root may be the only user.
    Command::new("true").uid(NOBODY).status().expect("this test needs to switch to user `nobody`");
    // The program must be in a place where that user may start it.
    let place = std::env::temp_dir().join(format!("ringcached-{}", std::process::id()));
    // Another process copies the file. If this process wrote it, a child started by another test
    // might still hold it open for writing, and then it cannot be executed.
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_ringcached")).arg(&place).status();
    assert!(copied.unwrap().success());
    let mut child = Command::new(&place)
        .args(["-p", "0", "-u", "nobody"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stderr = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(stderr.any(|line| line.starts_with("clients")));
    let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    fs::remove_file(&place).unwrap();
    let uid = status.lines().find(|line| line.starts_with("Uid:")).unwrap();
    assert!(!uid.split_whitespace().skip(1).any(|id| id == "0"), "{uid}");
}

#[test]
#[ignore = "needs root"]
fn an_unknown_user_is_refused() {
    require_root();
    let output = program("-u no-such-user-here").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.stdout.is_empty());
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.starts_with("error: "), "{stderr}");
}
