//! The crates that other projects depend on: they stay small, can be packaged, and their examples
//! work.

use crate::cargo::{cargo, cargo_in, target_folder};
use crate::support::node::Node;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The packages that a user of this crate has to build, the crate included.
fn packages(selection: &str) -> BTreeSet<String> {
    let tree = cargo(&format!("tree --locked --edges no-dev --prefix none {selection}"));
    tree.lines().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn the_ring_needs_at_most_five_packages() {
    let packages = packages("-p ringcached-ring");
    assert!(packages.contains("xxhash-rust") && packages.len() <= 5, "{packages:?}");
}

#[test]
fn each_part_builds_only_what_it_needs() {
    let parts: [(&str, &[&str]); 3] = [
        ("-p ringcached-client", &["quinn", "foca", "axum"]),
        ("-p ringcached --no-default-features", &["axum", "clap", "crossterm"]),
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

/// The libraries are built from their archives, so a file that was left out is noticed.
///
/// Cargo can do that too, but it treats the other libraries as published. It then keeps their sources
/// until the version changes, and builds today's client against yesterday's ring.
#[test]
fn the_libraries_can_be_packaged() {
    cargo(
        "package --locked --allow-dirty --no-verify --workspace --exclude ringcached-benches --exclude ringcached-fuzz --exclude ringcached-history --exclude ringcached-simulation",
    );
    let workspace = Path::new(env!("CARGO_TARGET_TMPDIR")).join("packaged");
    let _ = fs::remove_dir_all(&workspace);
    fs::create_dir_all(&workspace).unwrap();
    let mut manifest = "[workspace]\nresolver = \"3\"\nmembers = [\"ringcached-*\"]\n".to_owned();
    for library in ["ring", "protocol", "cluster", "sync", "delivery", "client"] {
        let folder = format!("ringcached-{library}-{}", env!("CARGO_PKG_VERSION"));
        let archive = target_folder().join(format!("package/{folder}.crate"));
        // Without `-m`, the files would have the archive's fixed date, and never be built again.
        let tar = Command::new("tar").arg("-xmf").arg(archive).arg("-C").arg(&workspace).status();
        assert!(tar.unwrap().success());
        writeln!(manifest, "[patch.crates-io.ringcached-{library}]\npath = \"{folder}\"").unwrap();
    }
    fs::write(workspace.join("Cargo.toml"), manifest).unwrap();
    let lock = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.lock");
    fs::copy(lock, workspace.join("Cargo.lock")).unwrap();
    cargo_in(&workspace, "check --offline --workspace");
}

#[test]
fn the_examples_run() {
    let example = |line: &str| cargo(&format!("run --locked --example {line}"));
    assert!(example("add_node").contains("% of the keys moved"));
    for line in example("zones").lines() {
        assert!(["east", "west", "north"].iter().all(|zone| line.contains(zone)), "{line}");
    }
    let node = Node::builder().start();
    let output = example(&format!("cached_query {}", node.address()));
    assert_eq!(output.matches("running the query").count(), 1, "{output}");
    assert_eq!(output.matches("umbrella").count(), 10, "{output}");
    assert!(example(&format!("locked_job {}", node.address())).contains("writing the report,"));
}
