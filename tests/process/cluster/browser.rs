//! The console in a real browser, with nodes that die and join.

use crate::support::cluster::{nodes, start_another};
use crate::support::http::address;
use crate::support::node::{Node, path, wait_until};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// The script that drives the browser.
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/console/check.mjs");

/// A browser that shows the console of a node.
pub(crate) struct Browser {
    child: Child,
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Browser {
    /// None if this machine has no browser, or nothing to drive it.
    pub(crate) fn open(node: &Node) -> Option<Self> {
        let can_run = |program: &str, arguments: &[&str]| {
            let output = Command::new(program).args(arguments).output();
            output.is_ok_and(|output| output.status.success())
        };
        if !can_run("chromium", &["--version"])
            || !can_run("node", &["-e", "require('playwright-core')"])
        {
            println!("skipped: chromium or the npm package playwright-core is not installed");
            return None;
        }
        let url = format!("http://{}/", address(node));
        let mut script = Command::new("node");
        script.args([SCRIPT, &url]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().unwrap();
        let commands = child.stdin.take().unwrap();
        let answers = child.stdout.take().unwrap();
        Some(Self { child, commands, answers: BufReader::new(answers) })
    }

    /// Gives the script a command, and waits until it holds.
    #[track_caller]
    pub(crate) fn expect(&mut self, command: &str) {
        writeln!(self.commands, "{command}").unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        assert_eq!(answer, "ok\n", "{command}");
    }

    #[track_caller]
    pub(crate) fn take_picture(&mut self, name: &str, scheme: &str, width: u32) {
        let picture = path(&format!("console-{name}.png"));
        self.expect(&format!("screenshot {} {scheme} {width}", picture.display()));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn the_console_shows_the_ring_a_key_a_death_and_a_join() {
    // The key has all its copies again only after the grace period of the dead node.
    let options = "--profile local --grace 10s";
    let mut nodes = nodes("console", 3, options);
    let Some(mut browser) = Browser::open(&nodes[0]) else { return };
    nodes[0].connect().ask("set user:7 0 0 5\r\nvalue\r\n", "STORED\r\n");
    browser.expect("expect-ring");
    browser.expect("expect-verdict HEALTHY");
    browser.expect("expect-members 3");
    browser.expect("find user:7");
    for (scheme, width) in [("LIGHT", 1440), ("DARK", 1440), ("LIGHT", 390)] {
        browser.take_picture(&format!("{scheme}-{width}"), scheme, width);
    }
    drop(nodes.remove(2));
    browser.expect("expect-health cluster-console-2 suspect down");
    browser.expect("expect-verdict DEGRADED");
    nodes.push(start_another(&nodes, "console", 3, options));
    browser.expect("expect-share cluster-console-3");
    wait_until("the new node serves", || super::listed(&nodes[0]) == 3);
    browser.expect("find user:7");
    drop(nodes);
    browser.expect("expect-no-answer");
}

#[test]
fn a_hundred_members_keep_the_console_smooth() {
    let nodes = nodes("console-many", 3, "--profile local");
    let Some(mut browser) = Browser::open(&nodes[0]) else { return };
    browser.expect("multiply-members 100");
    browser.expect("expect-in-sight Nodes: 100 serving");
    browser.expect("expect-smooth");
    browser.expect("expect-ring");
    browser.take_picture("many", "LIGHT", 1440);
}
