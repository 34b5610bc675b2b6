//! Tells callgrind which parts of the run to count.

use std::process::{self, Command};

/// Runs a case, and has callgrind report the [`counted`] parts of it. Between cases the code is not
/// instrumented, which makes their preparation several times faster.
pub(crate) fn case(name: &str, operations: usize, run: impl FnOnce()) {
    send("instrumentation on");
    run();
    send(&format!("dump {name} {operations} -c instrumentation off"));
}

/// Counts `work` if it is part of a [`case`]. Calls must not be nested. `instructions.sh` refers to
/// this function by name.
#[inline(never)]
pub(crate) fn counted<R>(work: impl FnOnce() -> R) -> R {
    work()
}

/// Sends monitor commands, which are separated by `-c`.
fn send(commands: &str) {
    let mut vgdb = Command::new("vgdb")
        .arg(format!("--pid={}", process::id()))
        .arg("--max-invoke-ms=0")
        .args(commands.split(' '))
        .spawn()
        .expect("vgdb comes with valgrind");
    // Valgrind only takes commands while the program runs. To interrupt a blocking wait, vgdb would
    // need ptrace, which many containers forbid.
    while matches!(vgdb.try_wait(), Ok(None)) {}
    assert!(vgdb.wait().is_ok_and(|status| status.success()), "not running under callgrind");
}
