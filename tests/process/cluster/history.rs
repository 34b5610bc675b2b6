//! The history that each node keeps of its cluster.

use crate::support::cluster::Cluster;
use crate::support::http::get;
use crate::support::node::Node;
use crate::support::wait::wait_until;
use serde_json::Value;

/// The entries of a list in the node's history.
fn recorded(node: &Node, range: &str, list: &str) -> Vec<Value> {
    get(node, &format!("/v1/history/{range}")).body[list].as_array().unwrap().clone()
}

#[test]
#[ignore = "full suite"]
fn a_node_records_its_cluster_while_nobody_is_looking() {
    let cluster = Cluster::builder().nodes(2).profile("local").start();
    cluster[1].connect().ask("set key 0 0 1\r\nx\r\n", "STORED\r\n");
    wait_until("a point has both copies of the item", || {
        let points = recorded(&cluster[0], "hour", "points");
        points.iter().any(|point| point["nodes_up"] == 2 && point["items"].as_f64() > Some(1.0))
    });
}

#[test]
fn a_death_is_recorded_once_and_the_dead_nodes_events_stay() {
    let mut cluster = Cluster::builder().nodes(3).profile("local").start();
    cluster[2].connect().ask("flush_all\r\n", "OK\r\n");
    // Each request for the cluster adds to the history, so there is no need to wait for the next point.
    let events_with = |node: &Node, text: &str| -> Vec<Value> {
        get(node, "/v1/cluster");
        let events = recorded(node, "day", "events").into_iter();
        events.filter(|event| event["message"].as_str().unwrap().contains(text)).collect()
    };
    wait_until("the flush is recorded", || !events_with(&cluster[0], "flush_all").is_empty());
    drop(cluster.remove(2));
    wait_until("both survivors have logged the death", || {
        let deaths = events_with(&cluster[0], "node node-2 is down");
        matches!(&deaths[..], [death] if death["logged_by"].as_array().unwrap().len() == 2)
    });
    assert_eq!(events_with(&cluster[0], "flush_all")[0]["logged_by"][0], "node-2");
    let changes = recorded(&cluster[0], "hour", "changes");
    let deaths = changes.iter().filter(|change| change["kind"] == "down");
    let dead: Vec<&Value> = deaths.map(|change| &change["node"]).collect();
    assert_eq!(dead, ["node-2"]);
}
