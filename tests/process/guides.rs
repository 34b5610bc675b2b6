//! Checks that some test runs each command of the guides. `tests/system/guides.rs` runs most.

use crate::support::guides::{DelegatedBlock, Guide};
use std::fs;
use std::path::Path;

#[test]
fn blocks_that_are_left_to_another_test_appear_in_it() {
    let mut untested = Vec::new();
    for guide in Guide::all() {
        for block in &guide.delegated {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(&block.test);
            let test = fs::read_to_string(path)
                .unwrap_or_else(|error| panic!("{} names {}: {error}", guide.name, block.test));
            for command in commands_missing_from(&test, &guide.name, &block.commands) {
                untested.push(format!("{}: {} does not run `{command}`", guide.name, block.test));
            }
        }
    }
    assert!(untested.is_empty(), "{}", untested.join("\n"));
}

#[test]
fn a_test_must_contain_a_command_or_read_its_page() {
    let block = "# Start it\nstart a\nstop a # later\n";
    let missing = |test| commands_missing_from(test, "guides/a.md", block);
    assert_eq!(missing("start a\n# stop a, as in guides/a.md"), ["stop a"]);
    assert!(missing("start a; stop a").is_empty());
    assert!(missing("run_blocks docs/guides/a.md").is_empty());
}

#[test]
fn a_block_is_run_unless_a_comment_right_before_it_names_another_test() {
    let page = "<!-- test: hidden -->\n\
                <!-- tested by other -->\n```sh\ndelegated\n```\n\
                <!-- tested by other -->\nProse.\n  ```sh\n  first \\\n    second\n  ```\n\
                ```text\noutput\n```\n";
    let guide = Guide::parse("a.md", page);
    assert_eq!(guide.script, "hidden\nfirst \\\n  second\n");
    let delegated = DelegatedBlock { test: "other".to_owned(), commands: "delegated\n".to_owned() };
    assert_eq!(guide.delegated, [delegated]);
}

/// The lines of a block that the source of a test lacks. A test that reads the page lacks none.
fn commands_missing_from<'a>(test: &str, page: &str, block: &'a str) -> Vec<&'a str> {
    let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
    let code: Vec<&str> = test.lines().map(str::trim).filter(|line| !is_comment(line)).collect();
    let contains = |text: &str| code.iter().any(|line| line.contains(text));
    if contains(page) {
        return Vec::new();
    }
    let commands = block.lines().map(|line| line.split_once(" #").map_or(line, |(code, _)| code));
    commands.map(str::trim).filter(|command| !is_comment(command) && !contains(command)).collect()
}
