//! Replacing the secret of a cluster that serves.

use super::scaling::{SOME_WRITES, assert_unnoticed};
use crate::support::cluster::{listed, nodes, start_another, wait_until_all_serve};
use crate::support::http::{address, ask, bearer, token_of_file};
use crate::support::incident::{output_of, wait_for_status};
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::{Node, assert_prints, path, secret_file, wait_until};
use crate::support::transfers::{read_all, write_all};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

fn rotate(file: &Path, step: usize) {
    assert_prints(&format!("secret rotate {}", file.display()), 0, &format!("Step {step} of 3"));
}

#[track_caller]
fn reload(node: &Node, file: &Path, code: i32, text: &str) {
    let line = format!("reload --admin {} --secret-file {}", address(node), file.display());
    assert_prints(&line, code, text);
}

fn flags(file: &Path) -> String {
    format!("--profile local --secret-file {}", file.display())
}

#[test]
fn a_rotation_under_load_fails_no_request_and_locks_the_old_secret_out() {
    let file = secret_file("rotation");
    let old_file = secret_file("rotation-old");
    let mut nodes = nodes("rotation", 3, &flags(&file));
    let all: Vec<SocketAddr> = nodes.iter().map(Node::address).collect();
    let steps = [
        ("doesn't have the new secret yet", "step 1 of 3 of the secret rotation is done"),
        ("still uses the old secret", "step 2 of 3 of the secret rotation is done"),
        ("still accepts the old secret", "HEALTHY"),
    ];
    let report = run_under_load(&all, |load| {
        for (step, (behind, done)) in (1..).zip(steps) {
            rotate(&file, step);
            for node in &nodes[..2] {
                reload(node, &file, 0, "this node uses ");
                load.wait_for_writes(SOME_WRITES);
            }
            wait_for_status(&nodes[0], "", &format!(": cluster-rotation-2 {behind}"));
            nodes[2].signal("HUP");
            for node in &nodes {
                wait_for_status(node, "", done);
            }
        }
        wait_until("it is over", || !output_of("status", &nodes[0]).contains("secret rotation"));
        load.wait_for_writes(SOME_WRITES);
    });
    assert_unnoticed("the secret is replaced", &report);

    let peer = nodes[0].ready["peer"].as_str().unwrap();
    let join = format!("-p 0 -t 1 --peer-listen 127.0.0.1:0 --join {peer} {}", flags(&old_file));
    let intruder = Node::begin_as("cluster-rotation-intruder", &join);
    intruder.wait_for_log("that node has a different secret");
    for node in &nodes {
        let old_token = bearer(&token_of_file(&old_file));
        assert_eq!(ask(address(node), "POST", "/v1/drain", &old_token).status, 401);
        assert_eq!(listed(node), 3);
        assert!(!node.stderr().contains("link to node"), "{}", node.stderr());
    }
    nodes.push(start_another(&nodes, "rotation", 3, &flags(&file)));
    wait_until_all_serve(&nodes);
    assert_has_all_writes(&nodes[3], &report);
}

#[test]
fn a_reload_that_would_split_the_cluster_changes_nothing() {
    let file = secret_file("rotation-hasty");
    let nodes = nodes("hasty", 2, &flags(&file));
    rotate(&file, 1);
    reload(&nodes[0], &file, 0, "accepts the new one as well");
    rotate(&file, 2);
    reload(&nodes[0], &file, 1, "could no longer talk to cluster-hasty-1");
    reload(&nodes[1], &file, 1, "missed the first step");
    assert_prints(&format!("status --admin {}", address(&nodes[0])), 0, "at step 1 of 3");

    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("seed = correct", "seed = wrong")).unwrap();
    reload(&nodes[0], &file, 1, "the seed has changed");
    write_all(&nodes[0]);
    read_all(&nodes[1]);
}

#[test]
fn a_warm_file_survives_a_rotation() {
    let file = secret_file("rotation-warm");
    let warm_file = path("rotation.warm");
    let _ = fs::remove_file(&warm_file);
    let flags = format!("{} --warm-file {}", flags(&file), warm_file.display());
    let node = start_another(&[], "rotation-warm", 0, &flags);
    write_all(&node);
    node.stop();
    (1..=3).for_each(|step| rotate(&file, step));
    read_all(&start_another(&[], "rotation-warm", 0, &flags));
}

#[test]
fn a_secret_without_a_seed_gets_a_warning() {
    let file = secret_file("seedless");
    let warns =
        || start_another(&[], "seedless", 0, &flags(&file)).stop().contains("without a seed");
    fs::write(&file, assert_prints("secret new", 0, "seed = ")).unwrap();
    assert!(!warns());
    fs::write(&file, "from a password generator").unwrap();
    assert!(warns());
}
