//! `/metrics`, as Prometheus reads it. `tests/system/promtool.rs` checks the format.

use crate::support::cluster::Cluster;
use crate::support::http::address;
use crate::support::metrics::{scrape, value};
use crate::support::program::program;
use crate::support::wait::wait_until;
use std::thread;

#[test]
#[ignore = "full suite"]
fn metrics_cover_requests_and_members() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").start();
    let mut client = cluster[0].connect();
    for key in 0..50 {
        client.ask(&format!("set key-{key} 0 0 1\r\nx\r\n"), "STORED\r\n");
        client.ask(&format!("get key-{key}\r\n"), &format!("VALUE key-{key} 0 1\r\nx\r\nEND\r\n"));
    }
    client.ask("get absent\r\n", "END\r\n");
    let text = scrape(&cluster[0]);
    let requests = |command, outcome| {
        format!(r#"ringcached_requests_total{{command="{command}",outcome="{outcome}"}}"#)
    };
    assert_eq!(value(&text, &requests("get", "hit")), Some(50.0), "{text}");
    assert_eq!(value(&text, &requests("get", "miss")), Some(1.0));
    assert_eq!(value(&text, &requests("set", "done")), Some(50.0));
    assert_eq!(value(&text, &requests("set", "error")), Some(0.0));
    let invalid = |text: &str| value(text, r#"ringcached_requests_failed_total{reason="invalid"}"#);
    assert_eq!(invalid(&text), Some(0.0));
    // Of ten keys, some belong to this node and some to the others.
    for key in 0..10 {
        let refusal = "CLIENT_ERROR cannot increment or decrement non-numeric value\r\n";
        client.ask(&format!("incr key-{key} 1\r\n"), refusal);
    }
    client.ask("nonsense\r\n", "ERROR\r\n");
    assert_eq!(invalid(&scrape(&cluster[0])), Some(11.0));
    let timed = |command: &str, path: &str| {
        let labels = format!(r#"{{command="{command}",path="{path}"}}"#);
        let series = |part| format!("ringcached_request_duration_seconds_{part}{labels}");
        let count = value(&text, &series("count")).unwrap();
        assert_eq!(value(&text, &series("sum")).unwrap() > 0.0, count > 0.0, "{labels}");
        count as u64
    };
    assert_eq!(timed("get", "local") + timed("get", "remote"), 51, "{text}");
    assert!(timed("get", "local") > 0 && timed("get", "remote") > 0, "{text}");
    assert_eq!(timed("set", "remote"), 50, "each write waits for another copy");
    let latencies = client.lines("stats latency\r\n");
    assert!(latencies.contains(&"STAT set:remote:count 50".to_owned()), "{latencies:?}");
    for node in 0..3 {
        let up = format!(r#"ringcached_member_up{{member="node-{node}"}}"#);
        assert_eq!(value(&text, &up), Some(1.0), "{text}");
    }
    assert_eq!(value(&text, "ringcached_slots_with_too_few_copies"), Some(0.0));
    let joined = thread::scope(|scope| {
        let joins = scope.spawn(|| cluster.node_builder(3).start());
        while !joins.is_finished() {
            for node in &cluster {
                scrape(node);
            }
        }
        joins.join().unwrap()
    });
    cluster.push(joined);
    drop(cluster.remove(2));
    let up = r#"ringcached_member_up{member="node-2"}"#;
    wait_until("the node is marked down", || value(&scrape(&cluster[0]), up) == Some(0.0));
    for node in &cluster {
        scrape(node);
    }
    let text = scrape(&cluster[0]);
    assert!(value(&text, "ringcached_slots_with_too_few_copies").unwrap() > 0.0, "{text}");
    wait_until("its slots are taken over", || {
        let text = scrape(&cluster[0]);
        value(&text, "ringcached_slots_in_failover") == Some(0.0)
            && value(&text, "ringcached_failovers_total") > Some(0.0)
            && value(&text, "ringcached_last_failover_duration_seconds") > Some(0.0)
    });
}

#[test]
fn only_successful_flushes_are_counted() {
    let cluster = Cluster::builder().nodes(1).start();
    let node = &cluster[0];
    let mut client = node.connect();
    let flushes = || value(&scrape(node), "ringcached_flushes_total");
    client.ask("flush_all x\r\n", "CLIENT_ERROR invalid exptime argument\r\n");
    assert_eq!(flushes(), Some(0.0));
    client.ask("flush_all\r\n", "OK\r\n");
    assert_eq!(flushes(), Some(1.0));
}

#[test]
fn memory_of_unfinished_requests_is_shown() {
    let cluster = Cluster::builder().nodes(1).profile("local").start();
    let mut client = cluster[0].connect();
    let part = format!("set large 0 0 500000\r\n{}", "x".repeat(400_000));
    client.send(part);
    let buffers = |metric| {
        let series = format!(r#"ringcached_memory_{metric}_bytes{{use="buffers"}}"#);
        value(&scrape(&cluster[0]), &series).unwrap()
    };
    wait_until("the value is counted", || buffers("used") > 300_000.0);
    assert!(buffers("used") <= buffers("limit"));
}

#[test]
#[ignore = "full suite"]
fn the_hottest_keys_of_the_cluster_are_found_through_any_node() {
    let cluster = Cluster::builder().nodes(3).profile("local").start();
    let mut client = cluster[0].connect();
    for key in 0..100 {
        client.ask(&format!("set cold-{key} 0 0 1\r\nx\r\n"), "STORED\r\n");
    }
    client.ask("set hot:1 0 0 1\r\nx\r\n", "STORED\r\n");
    client.ask(&format!("set large 0 0 10000\r\n{}\r\n", "x".repeat(10_000)), "STORED\r\n");
    let request = |key: usize| {
        let large = if key.is_multiple_of(10) { "mg large\r\n" } else { "" };
        format!("mg hot:1\r\nmg cold-{key}\r\n{large}")
    };
    let batch = (0..100).map(request).collect::<Vec<_>>().concat();
    let replies = "HD\r\n".repeat(210);
    for _ in 0..100 {
        client.ask(&batch, &replies);
    }
    for (order, expected) in [("requests", "hot%3A1"), ("bytes", "large")] {
        let command = format!("hotkeys -n 1 -o csv --by {order} --server {}", address(&cluster[2]));
        let output = program(&command).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && text.lines().count() == 2, "{text}");
        assert!(text.lines().nth(1).unwrap().ends_with(expected), "{text}");
    }
    let lists: Vec<String> =
        cluster.iter().flat_map(|node| node.connect().lines("stats hotkeys\r\n")).collect();
    assert!(lists.iter().any(|line| line.starts_with("STAT hot%3A1:requests_per_s ")), "{lists:?}");
}
