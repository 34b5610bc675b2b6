//! Nodes with flash files.

use crate::support::cluster::{Cluster, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::http::get;
use crate::support::metrics;
use crate::support::node::Node;
use crate::support::program::{assert_prints, program};
use crate::support::wait::{holds_in_time, wait_until};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

const VALUE_BYTES: usize = 20_000;

fn value(number: usize, round: usize) -> String {
    format!("{number:08}.{round}").repeat(VALUE_BYTES / 10)
}

fn write(node: &Node, keys: impl Iterator<Item = usize>, round: usize) {
    let mut client = node.connect();
    for number in keys {
        client.ask(
            &format!("ms key-{number} {VALUE_BYTES}\r\n{}\r\n", value(number, round)),
            "HD\r\n",
        );
    }
}

/// The number of these keys that hit. Each hit must have the value of its `round`.
fn hits(node: &Node, keys: usize, round: impl Fn(usize) -> usize) -> usize {
    let mut client = node.connect();
    let is_hit = |&number: &usize| {
        let reply = client.request(&format!("get key-{number}\r\n")).unwrap();
        let hit = format!(
            "VALUE key-{number} 0 {VALUE_BYTES}\r\n{}\r\nEND\r\n",
            value(number, round(number))
        );
        assert!(reply == hit || reply == "END\r\n", "key-{number}: {reply:.80}");
        reply == hit
    };
    (0..keys).filter(is_hit).count()
}

fn status(node: &Node) -> String {
    let output = program(&format!("status --server {}", node.address())).output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_node_with_the_flags_of_extstore_keeps_its_flash_over_a_restart() {
    const KEYS: usize = 1500;
    let folder = Folder::new();
    let file = folder.join("file");
    let flags = |size| format!("-o ext_path={}:{size},ext_wbuf_size=16", file.display());
    let builder = Node::builder().standalone().memory_mb(8).warm_file(folder.join("warm"));
    let node = builder.clone().flags(&flags("64M")).start();
    write(&node, 0..KEYS, 0);
    assert_eq!(hits(&node, KEYS, |_| 0), KEYS);
    assert!(
        node.count("stats", "extstore_objects_used") > 1000
            && node.count("stats", "get_extstore") > 1000
    );
    assert_prints(
        &format!("-p 0 --peer-listen off {}", flags("64M")),
        1,
        "another process is using it",
    );
    node.stop();
    assert!(fs::metadata(folder.join("warm")).unwrap().len() < 10 << 20);
    fs::copy(folder.join("warm"), folder.join("old")).unwrap();

    let node = builder.clone().flags(&flags("64M")).start();
    assert_eq!(hits(&node, KEYS, |_| 0), KEYS);
    node.stop();

    fs::rename(folder.join("warm"), folder.join("new")).unwrap();
    fs::rename(folder.join("old"), folder.join("warm")).unwrap();
    let node = builder.clone().flags(&flags("64M")).start();
    node.wait_for_log("one of the two files is an old copy");
    assert_eq!(node.count("stats", "curr_items"), 0);
    node.stop();
    fs::rename(folder.join("new"), folder.join("warm")).unwrap();

    let node = builder.flags(&flags("32M")).start();
    node.wait_for_log("left out because the flash file");
    assert_eq!(hits(&node, KEYS, |_| 0), node.count("stats", "curr_items"));
}

#[test]
#[ignore = "full suite"]
fn a_node_that_restarts_warm_without_its_flash_file_is_refilled() {
    const KEYS: usize = 1000;
    let builder = Cluster::builder().nodes(2).memory_mb(8).flash_mb(64).warm_file();
    let mut cluster = builder.profile("local").start();
    write(&cluster[0], 0..KEYS, 0);
    let file = cluster.flash_file(1);
    cluster.pop().stop();
    fs::remove_file(file).unwrap();
    cluster.start_node(1);
    cluster[1].wait_for_log("values left out because the flash file");
    wait_until_all_serve(&cluster);
    wait_until("the refill is over", || status(&cluster[0]).starts_with("HEALTHY"));
    wait_until("the other node knows", || get(&cluster[0], "/safe-to-stop").body["safe"] == true);
    let series = r#"ringcached_flash_values_total{event="refilled"}"#;
    let refilled = metrics::value(&metrics::scrape(&cluster[1]), series);
    assert!(refilled > Some(500.0), "{refilled:?}");
    drop(cluster.remove(0));
    assert_eq!(hits(&cluster[0], KEYS, |_| 0), KEYS);
}

#[test]
#[ignore = "full suite"]
fn status_names_a_disk_that_is_corrupt_or_gone() {
    const KEYS: usize = 1000;
    let cluster = Cluster::builder().nodes(2).memory_mb(8).flash_mb(64).start();
    write(&cluster[0], 0..KEYS, 0);
    assert!(status(&cluster[0]).contains("FLASH"));
    let file = File::options().write(true).open(cluster.flash_file(1)).unwrap();
    file.write_all_at(&vec![0; 8 << 20], 4096).unwrap();
    assert_eq!(hits(&cluster[1], KEYS, |_| 0), KEYS, "the other node has them too");
    let problem =
        format!("node-1 has trouble with its flash file {}", cluster.flash_file(1).display());
    assert!(status(&cluster[0]).contains(&format!("{problem}: the disk returns corrupt data")));
    fs::remove_file(cluster.flash_file(1)).unwrap();
    wait_until("status names the file", || status(&cluster[0]).contains("the file was removed"));
    assert_prints(
        &format!("advise --server {}", cluster[0].address()),
        0,
        "enlarge the flash files",
    );
}

#[test]
#[ignore = "full suite"]
fn ten_times_the_memory_survives_a_kill_a_join_a_drain_and_a_rolling_restart() {
    const KEYS: usize = 10 * 5 * (8 << 20) / 2 / VALUE_BYTES;
    let builder = Cluster::builder().nodes(5).memory_mb(8).flash_mb(256).warm_file();
    let mut cluster = builder.profile("local").start();
    let is_whole = |cluster: &Cluster| {
        wait_until_all_serve(cluster);
        let is_healthy = holds_in_time(|| {
            let status = status(&cluster[0]);
            status.starts_with("HEALTHY") && status.matches(" serving ").count() == cluster.len()
        });
        assert!(is_healthy, "{}", status(&cluster[0]));
    };
    // Each step overwrites some keys of its own.
    let change = |cluster: &Cluster, step: usize| {
        write(&cluster[0], (step..KEYS).step_by(1000), 1);
        assert_eq!(
            hits(&cluster[0], KEYS, |number| usize::from(number % 1000 <= step)),
            KEYS,
            "step {step}"
        );
    };
    write(&cluster[0], 0..KEYS, 0);

    drop(cluster.pop());
    change(&cluster, 0);
    cluster.start_node(4);
    is_whole(&cluster);
    cluster.start_node(5);
    change(&cluster, 1);
    is_whole(&cluster);
    assert_prints(&format!("drain node-5 --wait --server {}", cluster[0].address()), 0, "");
    cluster.pop().end();
    change(&cluster, 2);

    for number in 0..5 {
        is_whole(&cluster);
        cluster.remove(0).stop();
        write(&cluster[0], (3..KEYS).step_by(1000), 1);
        let moved = |cluster: &Cluster| -> usize {
            cluster.iter().map(|node| node.count("stats cluster", "moved_bytes")).sum()
        };
        let before = moved(&cluster);
        cluster.start_node(number);
        is_whole(&cluster);
        let stored = cluster[4].count("stats", "extstore_bytes_used");
        assert!(
            moved(&cluster) - before < stored / 100,
            "{} of {stored}",
            moved(&cluster) - before
        );
    }
    change(&cluster, 3);
}
