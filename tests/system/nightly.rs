//! `.ci/nightly` can be run in pieces.

use crate::tools::ROOT;
use std::process::Command;

/// The exit code and the output of `.ci/nightly`. Each step runs its command through `timeout`, so
/// replacing that makes this a dry run.
fn dry_run(arguments: &[&str]) -> (Option<i32>, String) {
    let script = "timeout() { :; }; export -f timeout; exec .ci/nightly \"$@\"";
    let mut command = Command::new("bash");
    command.args(["-c", script, "bash"]).args(arguments).current_dir(ROOT);
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

fn started(arguments: &[&str]) -> Vec<String> {
    let (code, output) = dry_run(arguments);
    assert_eq!(code, Some(0), "{output}");
    let headings = output.lines().filter_map(|line| line.strip_prefix("== "));
    headings.filter(|heading| !heading.ends_with(" s")).map(str::to_owned).collect()
}

#[test]
fn only_the_chosen_steps_run_after_their_preparations() {
    assert_eq!(
        started(&["random schedules", "full*", "*assertions"]),
        ["install", "full suite with assertions", "random schedules"]
    );
    assert!(started(&["soak*"]).iter().any(|name| name == "release"));
}

#[test]
fn all_listed_steps_run_by_default() {
    let (_, list) = dry_run(&["--list"]);
    let all = started(&[]);
    assert!(list.lines().count() > 1, "{list}");
    for listed in list.lines() {
        assert!(all.iter().any(|name| name == listed), "{listed}");
    }
}

#[test]
fn an_unknown_name_fails_before_anything_runs() {
    assert_eq!(dry_run(&["semver", "saok"]), (Some(2), String::new()));
}
