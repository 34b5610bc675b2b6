//! `advise`, `status` and the metrics say what more memory would gain.

use crate::support::cluster::Cluster;
use crate::support::incident::output_of;
use crate::support::metrics::{self, scrape};
use crate::support::wait::wait_until;
use serde_json::Value;

#[test]
fn a_full_cluster_says_what_more_memory_would_gain() {
    let config = "namespaces.quiet.prefix = 'no'";
    let cluster = Cluster::builder().config(config).nodes(3).memory_mb(8).threads(1).start();
    assert!(output_of("advise", &cluster[0]).starts_with("No forecast yet: too few keys"));

    // The cluster holds about 500 of these items, and would hold all with twice the memory.
    let mut client = cluster[0].connect();
    let value = "x".repeat(20_000);
    for key in 0..750 {
        client.ask(&format!("ms {key} {}\r\n{value}\r\n", value.len()), "HD\r\n");
    }
    let reads = (0..750).map(|key| format!("mg {key}\r\n")).collect::<Vec<_>>().concat();
    wait_until("twice the memory is predicted to end the misses", || {
        client.lines(&format!("{reads}get none\r\n"));
        let json: Value = serde_json::from_str(&output_of("advise -o json", &cluster[1])).unwrap();
        let predictions = json["cluster"]["predictions"].as_array().unwrap();
        let twice =
            predictions.iter().find(|prediction| prediction["scenario"] == "twice_the_memory");
        json["cluster"]["hit_ratio"].as_f64() < Some(0.8)
            && twice.is_some_and(|prediction| prediction["hit_ratio"].as_f64() > Some(0.9))
    });
    let table = output_of("advise", &cluster[2]);
    assert!(table.contains("\n--copies hot  ") && !table.contains("full copies"), "{table}");
    assert!(table.contains("Namespace default\nWHAT IF"), "{table}");
    assert!(table.contains("Namespace quiet\nNo forecast yet"), "{table}");
    let status = output_of("status", &cluster[2]);
    assert!(status.contains("% with one more node"), "{status}");
    wait_until("the metric for autoscalers asks for more nodes", || {
        client.lines(&format!("{reads}get none\r\n"));
        // The metric is absent while a node is slow, as on a busy machine. Ask for a new report each time, because the
        // node would only make one every ten seconds by itself.
        output_of("advise", &cluster[2]);
        let needed = r#"ringcached_forecast_nodes_needed{hit_percent="90"}"#;
        metrics::value(&scrape(&cluster[2]), needed)
            .is_some_and(|nodes| (4.0..=6.0).contains(&nodes))
    });
    // The other nodes' samples are enough for the cluster's forecast.
    wait_until("this node has a forecast of its own", || {
        scrape(&cluster[2]).contains(r#"scenario="one_more_node"}"#)
    });
}
