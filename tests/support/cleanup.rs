//! Cleanup after the tests, however they end: even if the test process is killed, or keeps nodes in
//! a static.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

/// A shell that collects commands and runs them when its input ends. That happens when this value
/// is dropped or the process ends.
#[derive(Debug)]
pub(crate) struct Cleanup(Mutex<Child>);

impl Cleanup {
    pub(crate) fn new() -> Self {
        // The shell reads all lines before it runs any of them.
        let shell = "all=; while read -r line; do all=\"$all$line\n\"; done; eval \"$all\"";
        let mut command = Command::new("sh");
        command.args(["-c", shell]).stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        Self(Mutex::new(command.spawn().expect("a shell")))
    }

    /// Adds a command to run at the end.
    pub(crate) fn add(&self, command: &str) {
        let mut shell = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        writeln!(shell.stdin.as_mut().expect("its input is open"), "{command}").unwrap();
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        let shell = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        drop(shell.stdin.take());
        let _ = shell.wait();
    }
}
