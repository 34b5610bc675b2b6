//! A node that starts as root and drops its privileges with `-u`.

use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::program::{program, program_path};
use crate::tools::require_root;
use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The user ID of `nobody` on most systems.
const NOBODY: u32 = 65534;

#[test]
fn root_becomes_another_user() {
    require_root();
    // In a container, root may be the only user.
    Command::new("true").uid(NOBODY).status().expect("this test needs to switch to user `nobody`");
    // The program must be in a place where that user may start it, and write its ready file.
    let folder = Folder::new();
    chown(folder.path(), Some(NOBODY), None).unwrap();
    let place = folder.join("ringcached");
    // Another process copies the file. If this process wrote it, a child started by another test
    // might still hold it open for writing, and then it cannot be executed.
    let copied = Command::new("cp").arg(program_path()).arg(&place).status();
    assert!(copied.unwrap().success());
    let node = Node::builder()
        .program(&place)
        .ready_file(&folder.join("ready"))
        .flags("-u nobody")
        .start();
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let uid = status.lines().find(|line| line.starts_with("Uid:")).unwrap();
    assert!(!uid.split_whitespace().skip(1).any(|id| id == "0"), "{uid}");
}

#[test]
fn an_unknown_user_is_refused() {
    require_root();
    let output = program("-u no-such-user-here").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.stdout.is_empty());
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.starts_with("error: "), "{stderr}");
}
