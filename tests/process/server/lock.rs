//! Commands that run while they hold a lock.

use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::program::program;
use crate::support::wait::wait_until;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

#[test]
fn a_taken_lock_has_an_exit_code_of_its_own() {
    let node = Node::builder().start();
    node.connect().ask("add job 0 0 1\r\nx\r\n", "STORED\r\n");
    for (flags, code) in [("", 1), ("-E 75", 75)] {
        let line = format!("lock job --no-wait {flags} --server {} -- false", node.address());
        let output = program(&line).output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(stderr, "error: another program has the lock `job`\n");
        assert_eq!(output.status.code(), Some(code));
    }
}

/// Otherwise it could overlap with the command of the next lock holder.
#[test]
fn a_command_does_not_outlive_its_lock() {
    let folder = Folder::new();
    let node = Node::builder().start();
    let file = folder.join("pid");
    let mut lock = program(&format!("lock job --server {} -- sh -c", node.address()))
        .arg(format!("echo $$ > {0}; exec sleep 60", file.display()))
        .spawn()
        .unwrap();
    let pid = || fs::read_to_string(&file).unwrap_or_default().trim().to_owned();
    wait_until("the command runs", || !pid().is_empty());
    lock.kill().unwrap();
    lock.wait().unwrap();
    // A process that has ended but was not waited for has no command line either.
    let command_line = format!("/proc/{}/cmdline", pid());
    wait_until("it is killed", || fs::read(&command_line).unwrap_or_default().is_empty());
}

#[test]
#[ignore = "full suite"]
fn an_unkillable_process_does_not_keep_the_lock() {
    let node = Node::builder().start();
    let mut lock = program(&format!("lock job --server {} -- sh -c", node.address()));
    lock.arg("echo $$; read line; exit 7").stdin(Stdio::piped());
    let mut lock = lock.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let group = BufReader::new(lock.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    // No signal removes a zombie from the group, as none removes a process of another user.
    let mut zombie = Command::new("true").process_group(group.parse().unwrap()).spawn().unwrap();
    drop(lock.stdin.take());
    wait_until("it gives up", || lock.try_wait().unwrap().is_some());
    zombie.wait().unwrap();
    let output = lock.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(7));
    assert!(String::from_utf8_lossy(&output.stderr).contains("could not be killed"), "{output:?}");
    node.connect().ask("get job\r\n", "END\r\n");
}
