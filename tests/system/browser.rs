//! Drives a real browser through `console/check.mjs`.

use crate::support::http::address;
use crate::support::node::Node;
use crate::tools::{missing, require};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// The script that drives the browser.
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/console/check.mjs");

/// A browser that shows the console of a node.
pub(crate) struct Browser {
    child: Child,
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Browser {
    pub(crate) fn open(node: &Node) -> Self {
        require("chromium");
        require("node");
        let import = Command::new("node").args(["-e", "require('playwright-core')"]).output();
        if !import.unwrap().status.success() {
            missing("the npm package playwright-core (on NODE_PATH)");
        }
        let url = format!("http://{}/", address(node));
        let mut script = Command::new("node");
        script.args([SCRIPT, &url]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().unwrap();
        let commands = child.stdin.take().unwrap();
        let answers = child.stdout.take().unwrap();
        Self { child, commands, answers: BufReader::new(answers) }
    }

    /// Sends the script a command, and waits until it succeeds.
    #[track_caller]
    pub(crate) fn expect(&mut self, command: &str) {
        writeln!(self.commands, "{command}").unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        assert_eq!(answer, "ok\n", "{command}");
    }

    #[track_caller]
    pub(crate) fn take_picture(&mut self, name: &str, scheme: &str, width: u32) {
        // Pictures are for people to look at, so they outlive the test.
        let picture = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("console-{name}.png"));
        self.expect(&format!("screenshot {} {scheme} {width}", picture.display()));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
