//! Namespaces as an operator meets them.

use crate::support::client::run;
use crate::support::cluster::Cluster;
use crate::support::http::{address, get};
use crate::support::incident::wait_for_status;
use crate::support::metrics::{scrape, value};
use crate::support::node::Node;
use crate::support::program::assert_prints;
use crate::support::wait::wait_until;
use std::time::Duration;

#[track_caller]
fn order(node: &Node, command: &str, code: i32, text: &str) -> String {
    assert_prints(&format!("{command} --server {}", address(node)), code, text)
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
    let config = "[namespaces.sessions]\nprefix = 'sess:'\nmin = '40%'";
    let mut cluster =
        Cluster::builder().nodes(3).profile("local").memory_mb(8).config(config).start();
    write(&cluster[0], "sess:", 1000, 4000);
    run(async {
        let client = ringcached_client::Client::connect([cluster[0].address().to_string()]).await?;
        let lock = client.try_lock("job", Duration::from_secs(600)).await?.unwrap();
        // This blocks the runtime, so the lock is not renewed meanwhile.
        write(&cluster[2], "bulk:", 1500, 20_000);
        write(&cluster[2], "large:", 60, 300_000);
        assert!(client.get("job").await?.is_some());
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
    order(&cluster[2], "namespaces -o csv", 0, "sessions,sess:,2,evict,,2000,");

    cluster.reload("[namespaces.other]\nprefix = 'o:'");
    wait_until("all follow", || {
        cluster.iter().all(|node| scrape(node).contains("namespace=\"other\""))
    });
    assert_eq!(
        sum(&cluster, "requests_total", "\"other\",result=\"hit\""),
        0,
        "it inherits no counts"
    );
}

#[test]
#[ignore = "full suite"]
fn a_file_with_a_mistake_leaves_the_namespaces_alone() {
    let config = "copies = 'hot'\n[namespaces.jobs]\nprefix = 'job/'\nmax = '1k'\nwhen-full = 'refuse'\ncopies = 2";
    let cluster = Cluster::builder().nodes(2).profile("local").memory_mb(8).config(config).start();
    for (text, why) in [
        ("[namespaces.big]\nprefix = 'b'\nmin = '6m'", ":1: the namespaces would reserve 6.0 MiB"),
        ("[namespace.s]", ":1: unknown option `namespace`; did you mean `namespaces`?"),
    ] {
        let printed = cluster[0].reload(text);
        assert!(printed.contains(why), "{printed}");
    }
    let status =
        wait_for_status(&cluster[0], "HEALTHY", "copies hot in default: cold items are lost");
    assert!(!status.contains("pending"), "{status}");
    cluster[1].connect().ask("set key 0 0 1\r\nv\r\n", "STORED\r\n");
    let loss = get(&cluster[1], "/safe-to-stop").body["accepted_losses"].to_string();
    assert!(loss.contains("its cold items on this node are lost"), "{loss}");

    let write = format!("set job/1 0 0 2000\r\n{}\r\n", "v".repeat(2000));
    cluster[0].connect().ask(&write, "SERVER_ERROR out of memory storing object\r\n");
    wait_for_status(&cluster[0], "", "namespace jobs is refusing writes");
}

#[test]
fn a_namespace_is_listed_and_flushed_by_its_name() {
    let node = Node::builder().config("[namespaces.shop]\nprefix = 's:'").start();
    node.connect().ask("ms s:1 0\r\n\r\nms t:1 0\r\n\r\n", "HD\r\nHD\r\n");
    order(&node, "flush --yes --namespace shops", 2, "did you mean `shop`?");
    order(&node, "flush --yes --namespace default", 2, "has no prefix");
    order(&node, "flush --yes --prefix s:*", 2, "no wildcards; write `s:`");
    assert_eq!(order(&node, "keys --namespace shop", 0, ""), "s:1\n");
    order(&node, "flush --yes --namespace shop", 0, "begins with `s:`");
    assert_eq!(order(&node, "keys", 0, ""), "t:1\n");
}
