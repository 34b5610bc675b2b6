//! What `status` and its relatives say about nodes that die, stop or stall, and about hot keys.

use crate::support::cluster::Cluster;
use crate::support::http::get;
use crate::support::incident::{Repeating, output_of, problems, wait_for_status};
use crate::support::metrics::{scrape, value};
use crate::support::node::Node;
use crate::support::program::program;
use crate::support::wait::wait_until;
use serde_json::Value;

fn member(node: &Node, name: &str) -> Value {
    let members = get(node, "/v1/cluster").body["members"].take();
    let mut members = members.as_array().unwrap().iter();
    members.find(|member| member["name"] == name).cloned().unwrap_or_default()
}

fn member_up(node: &Node, name: &str) -> Option<f64> {
    value(&scrape(node), &format!(r#"ringcached_member_up{{member="{name}"}}"#))
}

/// The exit code and the message of `dismiss`.
fn dismiss(node: &Node, name: &str) -> (i32, String) {
    let output = program(&format!("dismiss {name} --server {}", node.address())).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
#[ignore = "full suite"]
fn a_dead_node_stays_listed_until_it_is_dismissed() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").grace("1s").start();
    let dead = "node-2";
    drop(cluster.pop());
    for node in &cluster {
        wait_for_status(node, "DEGRADED", &format!("run `ringcached dismiss {dead}`"));
        assert_eq!(member(node, dead)["state"], "down");
        assert_eq!(member_up(node, dead), Some(0.0));
    }
    for (name, advice) in [("node-1", "ringcached drain"), ("nobody", dead)] {
        let (code, message) = dismiss(&cluster[0], name);
        assert!(code == 2 && message.contains(advice), "{message}");
    }
    let (code, message) = dismiss(&cluster[0], dead);
    assert!(code == 0 && message.starts_with(&format!("Dismissed {dead}\n")), "{message}");
    assert!(message.contains("may have older values"), "{message}");
    wait_until("the other node learns of it by itself", || member_up(&cluster[1], dead).is_none());
    for node in &cluster {
        wait_for_status(node, "HEALTHY", " 2 members ");
    }
}

#[test]
#[ignore = "full suite"]
fn a_dismissal_ends_the_grace_period() {
    let mut cluster = Cluster::builder().nodes(2).profile("local").grace("1h").start();
    drop(cluster.pop());
    wait_for_status(&cluster[0], "DEGRADED", "restart it if you can");
    assert_eq!(dismiss(&cluster[0], "node-1").0, 0);
    wait_for_status(&cluster[0], "HEALTHY", " 1 member ");
}

#[test]
#[ignore = "full suite"]
fn a_node_that_only_warm_files_know_of_is_named_and_can_be_dismissed() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").warm_file().start();
    cluster[0].connect().ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    (0..3).for_each(|_| drop(cluster.remove(0).stop()));
    (0..2).for_each(|number| cluster.start_node(number));
    wait_for_status(&cluster[0], "DEGRADED", "run `ringcached dismiss node-2`");
    cluster[1].connect().ask("get k\r\n", "END\r\n");
    assert_eq!(dismiss(&cluster[0], "node-2").0, 0);
    wait_for_status(&cluster[0], "HEALTHY", " 2 members ");
    cluster[1].connect().ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
}

/// The metrics are read last, because unlike `status` they ask no other node.
#[test]
#[ignore = "full suite"]
fn a_dead_node_stays_listed_through_a_rolling_restart() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").grace("1s").start();
    drop(cluster.pop());
    wait_for_status(&cluster[0], "DEGRADED", "ringcached dismiss");
    for number in 0..2 {
        cluster.remove(0).stop();
        cluster.start_node(number);
    }
    assert_eq!(member_up(&cluster[1], "node-2"), Some(0.0));
}

#[test]
#[ignore = "full suite"]
fn a_new_node_replaces_a_dead_one() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").grace("1s").start();
    drop(cluster.pop());
    wait_for_status(&cluster[0], "DEGRADED", "ringcached dismiss");
    cluster.start_node(3);
    for node in &cluster {
        wait_for_status(node, "HEALTHY", " 3 members ");
        assert_eq!(member_up(node, "node-2"), None);
    }
}

#[test]
fn a_dead_node_is_not_catching_up() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").start();
    drop(cluster.pop());
    wait_for_status(&cluster[0], "DEGRADED", "node-2 is down");
    wait_for_status(&cluster[0], "DEGRADED", "Its keys move to other nodes in ");
    let mut client = cluster[0].connect();
    for key in 0..50 {
        client.ask(&format!("set key-{key} 0 0 1\r\nx\r\n"), "STORED\r\n");
    }
    assert_eq!(member(&cluster[0], "node-2")["stale_slots"], 0);
}

#[test]
#[ignore = "full suite"]
fn a_planned_scale_in_is_no_failure() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").grace("3s").start();
    assert_eq!(problems(&wait_for_status(&cluster[0], "HEALTHY", "")), [""; 0]);
    cluster.pop().stop();
    wait_for_status(&cluster[0], "REBALANCING", "node-2 was stopped");
    wait_until("the smaller cluster is healthy", || {
        let status = output_of("status", &cluster[0]);
        assert!(!status.contains("is down") && !status.contains("too few copies"), "{status}");
        status.starts_with("HEALTHY") && status.contains(" 2 members ")
    });
}

#[test]
#[ignore = "full suite"]
fn a_node_that_is_frozen_a_third_of_the_time_is_the_only_one_blamed() {
    let cluster = Cluster::builder().nodes(4).flags("--slow-request 200ms").start();
    let frozen = "node-3";
    let writes =
        || (0..50).map(|key| format!("ms key-{key} 1\r\nx\r\nmg key-{key}0\r\n")).collect();
    let _load = [0, 1, 3].map(|node| Repeating::requests(&cluster[node], writes()));
    let _freezes = Repeating::freezes(&cluster[3]);
    for node in [&cluster[0], &cluster[3]] {
        let status = wait_for_status(node, "DEGRADED", &format!("{frozen} is slow: stalled for"));
        assert!(problems(&status).iter().all(|problem| problem.contains(frozen)), "{status}");
    }
    cluster[0].wait_for_log("WARN the cluster is now DEGRADED: node-3 ");
    let slowlog = output_of("slowlog", &cluster[0]);
    let mut requests = slowlog.lines().skip(1).peekable();
    assert!(requests.peek().is_some(), "no request was slow");
    assert!(requests.all(|request| request.contains(&format!("{frozen} ("))), "{slowlog}");
}

#[test]
#[ignore = "full suite"]
fn a_hot_key_and_the_work_for_it_show_where_it_is_executed() {
    let cluster = Cluster::builder().nodes(3).profile("local").flags("--read-from primary").start();
    cluster[0].connect().ask("set celebrity 0 0 1\r\nx\r\n", "STORED\r\n");
    let copies = get(&cluster[0], "/v1/keys/celebrity").body["copies"].take();
    let primary = copies[0]["node"].as_str().unwrap();
    let other = &cluster[usize::from(primary == "node-0")];
    let load = Repeating::requests(other, vec!["mg celebrity\r\n".repeat(300)]);
    wait_for_status(other, "HEALTHY", "the key celebrity gets");
    other.wait_for_log("the key celebrity gets");
    wait_until("the key shows its 3,000 requests per second", || {
        let per_s = get(other, "/v1/cluster").body["hot_keys"][0]["requests_per_s"].as_f64();
        per_s.is_some_and(|per_s| (2850.0..3150.0).contains(&per_s))
    });
    let report = &member(other, primary)["report"];
    let executed_per_s = report["executed_per_s"].as_f64().unwrap();
    let received_per_s = report["traffic"]["requests_per_s"].as_f64().unwrap();
    assert!(executed_per_s > 1000.0 && received_per_s < 1.0, "{report}");
    assert_eq!(report["executed_hit_ratio"], 1.0);
    drop(load);
}
