//! Follows each guide from top to bottom, with its commands exactly as they are printed.

use crate::support::guides::Guide;
use crate::support::program::program_path;
use crate::tools::{require, require_root};
use std::process::Command;
use std::thread;

/// The machines that a guide runs on, and the helpers for its hidden steps.
const SANDBOX: &str = include_str!("guides.sh");

/// A guide takes well under a minute, unless one of its commands hangs.
const TIME_MAX: &str = "300s";

#[test]
fn every_guide_works_as_written() {
    let guides = Guide::all();
    let failures: Vec<String> = thread::scope(|scope| {
        let runs: Vec<_> = guides.iter().map(|guide| scope.spawn(|| follow(guide))).collect();
        runs.into_iter().filter_map(|run| run.join().unwrap().err()).collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_guide_with_a_broken_command_fails() {
    let broken = [
        "ringcached --no-such-option",
        "ringcached ready",
        "ringcached -m 64\nprintf 'nonsense\\r\\nquit\\r\\n' | nc 127.0.0.1 11211",
        "curl -fsS http://10.0.0.2:12211/readyz | cat",
    ];
    for commands in broken {
        let guide = Guide::parse("broken.md", &format!("```sh\n{commands}\n```"));
        let transcript = follow(&guide).expect_err(commands);
        assert!(transcript.contains("the sandbox is ready"), "{transcript}");
    }
}

/// Runs the script of a guide in new namespaces. An error has everything that it printed.
fn follow(guide: &Guide) -> Result<(), String> {
    require_root();
    ["ip", "curl", "nc", "openssl"].into_iter().for_each(require);
    let script = format!("{SANDBOX}\n{}\nwait_for_nodes", guide.script);
    let output = Command::new("timeout")
        .args(["--signal=KILL", TIME_MAX])
        .args(["unshare", "--net", "--pid", "--mount-proc", "--kill-child"])
        .args(["bash", "-c", &script, &guide.name])
        .arg(program_path().parent().unwrap())
        .output()
        .unwrap();
    if output.status.success() {
        return Ok(());
    }
    let transcript = [output.stdout, output.stderr].concat();
    Err(format!("{}: {}\n{}", guide.name, output.status, String::from_utf8_lossy(&transcript)))
}
