//! Replacing the secret of a cluster that serves.

use super::scaling::{SOME_WRITES, assert_unnoticed};
use crate::support::cluster::{Cluster, listed, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::http::{address, ask, bearer, token_of_file};
use crate::support::incident::{output_of, wait_for_status};
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::Node;
use crate::support::program::assert_prints;
use crate::support::transfers::{read_all, write_all};
use crate::support::wait::wait_until;
use std::fs;
use std::path::Path;

fn rotate(file: &Path, step: usize) {
    assert_prints(&format!("secret rotate {}", file.display()), 0, &format!("Step {step} of 3"));
}

#[track_caller]
fn reload(node: &Node, file: &Path, code: i32, text: &str) {
    let line = format!("reload --server {} --secret-file {}", address(node), file.display());
    assert_prints(&line, code, text);
}

#[test]
#[ignore = "full suite"]
fn a_rotation_under_load_fails_no_request_and_locks_the_old_secret_out() {
    let folder = Folder::new();
    let file = folder.secret_file();
    let old_file = folder.write("old-secret", fs::read(&file).unwrap());
    let last_file = folder.write("last-secret", fs::read(&file).unwrap());
    let mut cluster = Cluster::builder().nodes(2).profile("local").secret_file(&file).start();
    cluster.push(cluster.node_builder(2).secret_file(&last_file).start());
    wait_until_all_serve(&cluster);
    let all = cluster.addresses();
    let steps = [
        ("doesn't have the new secret yet", "step 1 of 3 of the secret rotation is done"),
        ("still uses the old secret", "step 2 of 3 of the secret rotation is done"),
        ("still accepts the old secret", "HEALTHY"),
    ];
    let report = run_under_load(&all, |load| {
        for (step, (behind, done)) in (1..).zip(steps) {
            rotate(&file, step);
            load.wait_for_writes(SOME_WRITES);
            wait_for_status(&cluster[0], "", &format!(": node-2 {behind}"));
            fs::copy(&file, &last_file).unwrap();
            for node in &cluster {
                wait_for_status(node, "", done);
            }
        }
        wait_until("it is over", || !output_of("status", &cluster[0]).contains("secret rotation"));
        load.wait_for_writes(SOME_WRITES);
    });
    assert_unnoticed("the secret is replaced", &report);

    let intruder = cluster.node_builder(4).threads(1).secret_file(&old_file).spawn();
    intruder.wait_for_log("that node has a different secret");
    for node in &cluster {
        let old_token = bearer(&token_of_file(&old_file));
        assert_eq!(ask(address(node), "POST", "/v1/drain", &old_token).status, 401);
        assert_eq!(listed(node), 3);
        assert!(!node.stderr().contains("link to node"), "{}", node.stderr());
    }
    cluster.start_node(3);
    wait_until_all_serve(&cluster);
    assert_has_all_writes(&cluster[3], &report);
}

#[test]
#[ignore = "full suite"]
fn a_reload_that_would_split_the_cluster_changes_nothing() {
    let folder = Folder::new();
    let file = folder.secret_file();
    let old_file = folder.write("old-secret", fs::read(&file).unwrap());
    let mut cluster = Cluster::builder().nodes(1).profile("local").secret_file(&file).start();
    cluster.push(cluster.node_builder(1).secret_file(old_file).start());
    wait_until_all_serve(&cluster);
    rotate(&file, 1);
    cluster[0].wait_for_log("accepts the new one as well");
    rotate(&file, 2);
    cluster[0].wait_for_log("keeps its secret for now");
    reload(&cluster[0], &file, 1, "could no longer talk to node-1");
    reload(&cluster[1], &file, 1, "missed the first step");
    assert_prints(&format!("status --server {}", address(&cluster[0])), 0, "at step 1 of 3");

    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("seed = correct", "seed = wrong")).unwrap();
    reload(&cluster[0], &file, 1, "the seed has changed");
    write_all(&cluster[0]);
    read_all(&cluster[1]);
}

#[test]
fn a_warm_file_survives_a_rotation() {
    let folder = Folder::new();
    let file = folder.secret_file();
    let mut cluster =
        Cluster::builder().nodes(1).profile("local").secret_file(&file).warm_file().start();
    write_all(&cluster[0]);
    cluster.pop().stop();
    (1..=3).for_each(|step| rotate(&file, step));
    cluster.start_node(0);
    read_all(&cluster[0]);
}

#[test]
#[ignore = "full suite"]
fn a_secret_without_a_seed_gets_a_warning() {
    let folder = Folder::new();
    let file = folder.secret_file();
    let node = Node::builder().profile("local").peer_listen("127.0.0.1:0").secret_file(&file);
    let warns = || node.start().stop().contains("without a seed");
    fs::write(&file, assert_prints("secret new", 0, "seed = ")).unwrap();
    assert!(!warns());
    fs::write(&file, "from a password generator").unwrap();
    assert!(warns());
}
