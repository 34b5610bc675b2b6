//! Namespaces as an operator meets them.

use crate::support::client::run;
use crate::support::cluster::{Cluster, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::http::{address, get};
use crate::support::incident::wait_for_status;
use crate::support::metrics::{scrape, value};
use crate::support::node::Node;
use crate::support::program::{assert_prints, program};
use std::time::Duration;

#[track_caller]
fn order(node: &Node, command: &str, code: i32, text: &str) -> String {
    assert_prints(&format!("namespace {command} --admin {}", address(node)), code, text)
}

/// Writes and reads these many items, in batches.
fn write(node: &Node, prefix: &str, items: usize, value_len: usize) {
    let mut client = node.connect();
    let value = "v".repeat(value_len);
    for batch in 0..items / 10 {
        let keys = (0..10).map(|number| format!("{prefix}{}", 10 * batch + number));
        let requests: Vec<_> =
            keys.map(|key| format!("ms {key} {value_len} q\r\n{value}\r\nmg {key}\r\n")).collect();
        let replies = client.lines(&format!("{}get none\r\n", requests.concat()));
        assert!(!replies.concat().contains("ERROR"), "{replies:?}");
    }
}

fn sum(nodes: &[Node], metric: &str, labels: &str) -> u64 {
    let series = format!("ringcached_namespace_{metric}{{cache_namespace={labels}}}");
    nodes.iter().map(|node| value(&scrape(node), &series).expect(&series) as u64).sum()
}

#[test]
#[ignore = "full suite"]
fn a_bulk_writer_evicts_neither_a_minimum_nor_a_lock() {
    let cluster = Cluster::builder().nodes(3).profile("local").memory_mb(8).start();
    order(
        &cluster[1],
        "set sessions prefix=sess: min=40%",
        0,
        "now has sessions,prefix=sess:,min=40%",
    );
    write(&cluster[0], "sess:", 1000, 4000);
    run(async {
        let client = ringcached_client::Client::connect([cluster[0].address().to_string()]).await?;
        let lock = client.try_lock("job", Duration::from_secs(600)).await?.unwrap();
        // This blocks the runtime, so the lock is not renewed meanwhile.
        write(&cluster[2], "bulk:", 1500, 20_000);
        write(&cluster[2], "large:", 60, 300_000);
        assert_eq!(sum(&cluster, "items", "\"locks\""), 2);
        lock.release().await
    });
    assert!(sum(&cluster, "evictions_total", "\"default\"") > 2000);
    assert_eq!(sum(&cluster, "items", "\"sessions\""), 2000);
    for (result, count) in [("hit", 1000), ("write", 1000), ("miss", 0)] {
        assert_eq!(
            sum(&cluster, "requests_total", &format!("\"sessions\",result=\"{result}\"")),
            count
        );
    }
    order(&cluster[2], "list -o csv", 0, "sessions,sess:,all,evict,,2000,");

    order(&cluster[2], "remove sessions", 0, "now in the default namespace");
    order(&cluster[0], "set other prefix=o:", 0, "");
    assert_eq!(
        sum(&cluster, "requests_total", "\"other\",result=\"hit\""),
        0,
        "it inherits no counts"
    );
}

#[test]
fn namespaces_belong_to_the_cluster_and_a_refused_change_leaves_them_alone() {
    let folder = Folder::new();
    let mut cluster = Cluster::builder().profile("local").start();
    cluster.start_node_with(0, "--replicate hot --namespace shop,prefix=shop:,min=2m");
    cluster.start_node_with(1, "-m 8");
    wait_until_all_serve(&cluster);
    let status =
        wait_for_status(&cluster[0], "HEALTHY", "node-1 was started with other namespaces");
    assert!(status.contains("copies=hot in default: cold items are lost"), "{status}");
    cluster[1].connect().ask("set key 0 0 1\r\nv\r\n", "STORED\r\n");
    let loss = get(&cluster[1], "/safe-to-stop").body["accepted_losses"].to_string();
    assert!(loss.contains("its cold items on this node are lost"), "{loss}");

    order(&cluster[0], "set cart prefix=shop:cart:", 1, "overlap");
    order(
        &cluster[0],
        "set big prefix=a/b%: min=4m",
        1,
        "a node with 8 MiB can guarantee only 5.6 MiB",
    );
    order(&cluster[0], "remove default", 1, "cannot be removed. Nothing has changed");
    let exported = program(&format!("namespace export --admin {}", address(&cluster[1])))
        .output()
        .unwrap()
        .stdout;
    let expected =
        "namespace = [\n    \"default,copies=hot\",\n    \"shop,prefix=shop:,min=2m\",\n]\n";
    assert_eq!(String::from_utf8_lossy(&exported), expected);
    let file = folder.write("options.toml", exported);
    assert_prints(&format!("config check {}", file.display()), 0, "is valid");
    assert_prints(
        "-p 0 --namespace big,prefix=b,min=1g",
        2,
        "--namespace: the namespaces would reserve",
    );

    order(&cluster[1], "set jobs prefix=job/ max=1k when-full=refuse", 0, "");
    let write = format!("set job/1 0 0 2000\r\n{}\r\n", "v".repeat(2000));
    cluster[0].connect().ask(&write, "SERVER_ERROR out of memory storing object\r\n");
    wait_for_status(&cluster[0], "", "namespace jobs is refusing writes");
}
