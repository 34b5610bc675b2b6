//! The crates that other projects depend on: they stay small, can be packaged, and their examples
//! work.

use crate::cargo::cargo;
use crate::support::node::Node;
use std::collections::BTreeSet;

/// The packages that a user of this crate has to build, the crate included.
fn packages(selection: &str) -> BTreeSet<String> {
    let tree = cargo(&format!("tree --locked --edges no-dev --prefix none {selection}"));
    tree.lines().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "runs cargo"]
fn the_ring_needs_at_most_five_packages() {
    let packages = packages("-p ringcached-ring");
    assert!(packages.contains("xxhash-rust") && packages.len() <= 5, "{packages:?}");
}

#[test]
#[ignore = "runs cargo"]
fn each_part_builds_only_what_it_needs() {
    let parts: [(&str, &[&str]); 3] = [
        ("-p ringcached-client", &["quinn", "foca", "axum"]),
        ("-p ringcached --no-default-features", &["axum", "clap", "ratatui"]),
        ("-p ringcached", &["ringcached-bench", "md-5", "utoipa", "criterion"]),
    ];
    for (selection, unwanted) in parts {
        let packages = packages(selection);
        assert!(packages.contains("tokio"), "{selection}: {packages:?}");
        for package in unwanted {
            assert!(!packages.contains(*package), "{selection} needs {package}");
        }
    }
}

/// Cargo builds each package from its archive, so a file that was left out is noticed.
#[test]
#[ignore = "runs cargo"]
fn the_libraries_can_be_packaged() {
    let crates = ["ring", "protocol", "cluster", "sync", "client"];
    let crates = crates.map(|name| format!("-p ringcached-{name}")).join(" ");
    cargo(&format!("package --locked --allow-dirty {crates}"));
    // The root crate needs nearly all others. Building them all again would take minutes.
    cargo(
        "package --locked --allow-dirty --no-verify --workspace --exclude ringcached-benches --exclude ringcached-simulation",
    );
}

#[test]
#[ignore = "runs cargo"]
fn the_examples_run() {
    let example = |line: &str| cargo(&format!("run --locked --example {line}"));
    assert!(example("add_node").contains("% of the keys moved"));
    for line in example("zones").lines() {
        assert!(["east", "west", "north"].iter().all(|zone| line.contains(zone)), "{line}");
    }
    let node = Node::start("examples", "");
    let output = example(&format!("cached_query {}", node.address()));
    assert_eq!(output.matches("running the query").count(), 1, "{output}");
    assert_eq!(output.matches("umbrella").count(), 10, "{output}");
    assert!(example(&format!("locked_job {}", node.address())).contains("writing the report,"));
}
