//! The metrics of a node, in Prometheus' text format.
//!
//! Nothing is recorded for metrics while requests are served. Each scrape reads the node's counters
//! and its view of the cluster, so a node that has left the cluster leaves no series behind.

use super::cluster_metrics;
use super::failures::failed_requests;
use super::flash;
use super::forecast_metrics;
use super::namespaces;
use super::remote_metrics;
use crate::settings::BUILD;
use crate::statistics::Statistics;
use metrics::{counter, describe_counter, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;
use metrics_exporter_prometheus::formatting::{
    sanitize_label_value, write_help_line, write_type_line,
};
use ringcached_frontend::VERSION;
use ringcached_os::{CpuTime, ResidentMemory};
use ringcached_protocol::item::Timestamp;
use ringcached_report::LATENCY_BOUNDS_US;
use ringcached_store::StoreStats;
use ringcached_telemetry::{CommandLatencies, ConnectionCount, Sums, heaviest};
use std::fmt::Write;

pub(super) const LATENCY_HELP: &str = "Time from the arrival of a client's request to its reply, \
                                       by command, and by whether other nodes took part";

/// Renders all metrics.
pub(crate) fn render(statistics: &Statistics, now: Timestamp) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        process();
        record_node(statistics, now);
    });
    let mut text = recorder.handle().render();
    latencies(statistics, &mut text);
    text
}

/// Records all metrics except the latencies and those of the process.
pub(super) fn record_node(statistics: &Statistics, now: Timestamp) {
    general(statistics, now);
    requests(statistics, now);
    let open = statistics.connection_count();
    let stored = statistics.store.stats();
    forecast_metrics::record(statistics);
    connections(statistics, &open);
    items(&stored);
    memory(statistics, &open, &stored);
    flash::record(statistics, &stored.flash);
    namespaces::record(statistics);
    remote_metrics::record(statistics);
    if statistics.is_joinable {
        cluster_metrics::record(statistics);
    }
}

/// Sets a counter without labels.
pub(super) fn count(name: &'static str, help: &'static str, value: u64) {
    describe_counter!(name, help);
    counter!(name).absolute(value);
}

/// Sets a gauge without labels.
pub(super) fn set(name: &'static str, help: &'static str, value: f64) {
    describe_gauge!(name, help);
    gauge!(name).set(value);
}

fn general(statistics: &Statistics, now: Timestamp) {
    describe_gauge!("ringcached_build_info", "Version of the node; always 1");
    gauge!(
        "ringcached_build_info",
        "version" => BUILD,
        "memcached_version" => VERSION
    )
    .set(1.0);
    set(
        "ringcached_uptime_seconds",
        "Time since the node started",
        statistics.clock.uptime_s(now) as f64,
    );
    set(
        "ringcached_stalled_ratio",
        "Share of the last ten seconds in which the process did not get to run",
        statistics.delays.stalled_share(now),
    );
}

fn process() {
    describe_counter!("process_cpu_seconds_total", "CPU time used by the process");
    // The exporter's counters are whole numbers.
    counter!("process_cpu_seconds_total").absolute(CpuTime::so_far().total().as_secs());
    if let Some(bytes) = ResidentMemory::own().bytes() {
        set("process_resident_memory_bytes", "Resident memory of the process", bytes as f64);
    }
}

fn requests(statistics: &Statistics, now: Timestamp) {
    let [clients, peers] = statistics.requests.totals();
    let name = "ringcached_requests_total";
    describe_counter!(
        name,
        "Requests from this node's clients, by outcome, counting each key. The path label of \
         ringcached_request_duration_seconds_count shows which ones involved other nodes"
    );
    for (command, outcome, value) in [
        ("get", "hit", clients.get_hits),
        ("get", "miss", clients.get_misses),
        ("get", "error", clients.get_errors),
        ("touch", "hit", clients.touch_hits),
        ("touch", "miss", clients.touch_misses),
        ("touch", "error", clients.touch_errors),
        ("delete", "hit", clients.delete_hits),
        ("delete", "miss", clients.delete_misses),
        ("delete", "error", clients.delete_errors),
        ("incr", "hit", clients.incr_hits),
        ("incr", "miss", clients.incr_misses),
        ("incr", "error", clients.incr_errors),
        ("decr", "hit", clients.decr_hits),
        ("decr", "miss", clients.decr_misses),
        ("decr", "error", clients.decr_errors),
        ("set", "done", clients.cmd_set),
        ("set", "error", clients.failed_writes()),
    ] {
        counter!(name, "command" => command, "outcome" => outcome).absolute(value);
    }
    failures(&clients);
    count(
        "ringcached_requests_forwarded_total",
        "Requests from this node's clients that were forwarded to another node",
        clients.requests_forwarded,
    );
    count(
        "ringcached_requests_executed_for_nodes_total",
        "Requests that other nodes forwarded to this one",
        peers.requests(),
    );
    count(
        "ringcached_reads_hedged_total",
        "Hedged reads, which also went to other owners because the primary was slow",
        clients.reads_hedged,
    );
    count("ringcached_flushes_total", "Times a client flushed the cache", clients.flushes);
    let hottest = heaviest(&statistics.requests.hot_keys, 1, now).keys.into_iter().next();
    set(
        "ringcached_hottest_key_requests_per_second",
        "Request rate of the hottest key on this node; `ringcached hotkeys` names it",
        hottest.map_or(0.0, |key| key.requests_per_s),
    );
    let name = "ringcached_client_bytes_total";
    describe_counter!(name, "Bytes exchanged with clients");
    counter!(name, "direction" => "received").absolute(clients.bytes_read);
    counter!(name, "direction" => "sent").absolute(clients.bytes_written);
}

fn failures(clients: &Sums) {
    let name = "ringcached_requests_failed_total";
    describe_counter!(name, "Failed requests from this node's clients, by reason");
    for (reason, value) in failed_requests(clients) {
        counter!(name, "reason" => reason.name()).absolute(value);
    }
}

fn connections(statistics: &Statistics, open: &ConnectionCount) {
    set("ringcached_connections", "Open client connections", open.current as f64);
    let max = statistics.settings.connections_max as f64;
    set("ringcached_connections_max", "Maximum number of client connections", max);
    count("ringcached_connections_accepted_total", "Accepted client connections", open.total);
    count(
        "ringcached_connections_rejected_total",
        "Client connections rejected because of the limit",
        open.rejected,
    );
    count(
        "ringcached_connections_out_of_memory_total",
        "Client connections closed because they stalled while others waited for their memory",
        open.out_of_memory,
    );
    count(
        "ringcached_connections_paused_total",
        "Times that a client connection queued for the memory for a large request",
        open.pauses,
    );
    count(
        "ringcached_connections_moved_total",
        "Times that a client connection moved to another worker thread",
        open.moves,
    );
    let threads = statistics.settings.threads as f64;
    set("ringcached_workers_max", "Maximum number of worker threads (`-t`)", threads);
    let in_use = open.workers_in_use as f64;
    set("ringcached_workers_in_use", "Worker threads that the clients' load needs now", in_use);
    let name = "ringcached_certificate_expiry_timestamp_seconds";
    describe_gauge!(
        name,
        "Expiry time of the certificate for clients or for other nodes, as a Unix timestamp"
    );
    let for_clients = open.tls.and_then(|tls| tls.certificate_expires_s);
    for (purpose, expires_s) in
        [("clients", for_clients), ("nodes", open.peer_certificate_expires_s)]
    {
        if let Some(expires_s) = expires_s {
            gauge!(name, "use" => purpose).set(expires_s as f64);
        }
    }
}

fn memory(statistics: &Statistics, open: &ConnectionCount, stored: &StoreStats) {
    let items = (stored.memory, statistics.memory.limit_bytes());
    let buffers = (open.buffer_bytes, statistics.settings.buffers_bytes as u64);
    let used = "ringcached_memory_used_bytes";
    let limit = "ringcached_memory_limit_bytes";
    describe_gauge!(
        used,
        "Memory used by items, including overhead, and by requests and replies in flight"
    );
    describe_gauge!(limit, "Memory limit for items, and for requests and replies in flight");
    for (purpose, (used_bytes, limit_bytes)) in [("items", items), ("buffers", buffers)] {
        gauge!(used, "use" => purpose).set(used_bytes as f64);
        gauge!(limit, "use" => purpose).set(limit_bytes as f64);
    }
}

fn items(stats: &StoreStats) {
    set("ringcached_items", "Items on this node, in memory or on flash", stats.items as f64);
    let name = "ringcached_items_removed_total";
    describe_counter!(name, "Items removed by the node itself, by reason");
    counter!(name, "reason" => "evicted").absolute(stats.evicted);
    counter!(name, "reason" => "expired").absolute(stats.expired);
    let name = "ringcached_misses_total";
    describe_counter!(name, "Reads that found nothing on this node, by reason");
    for (reason, value) in [
        ("absent", stats.misses.absent),
        ("expired", stats.misses.expired),
        ("evicted", stats.misses.evicted),
        ("flushed", stats.misses.flushed),
        ("lost", stats.misses.lost),
    ] {
        counter!(name, "reason" => reason).absolute(value);
    }
}

/// Appends the latencies. The exporter can only count single observations, and these are counted
/// already.
fn latencies(statistics: &Statistics, text: &mut String) {
    let name = "ringcached_request_duration_seconds";
    write_help_line(text, name, None, None, LATENCY_HELP);
    write_type_line(text, name, None, None, "histogram");
    for CommandLatencies { command, path, sum } in
        CommandLatencies::all(&statistics.requests.latencies)
    {
        let command = sanitize_label_value(command);
        let path = path.name();
        let labels = format!("command=\"{command}\",path=\"{path}\"");
        let mut below = 0;
        for (bound_us, requests) in LATENCY_BOUNDS_US.iter().zip(&sum.buckets.0) {
            below += requests;
            let bound = *bound_us as f64 / 1e6;
            // Writing to memory does not fail.
            let _ = writeln!(text, "{name}_bucket{{{labels},le=\"{bound}\"}} {below}");
        }
        let all = sum.count();
        let total = sum.total.as_secs_f64();
        let _ = writeln!(text, "{name}_bucket{{{labels},le=\"+Inf\"}} {all}");
        let _ = writeln!(text, "{name}_sum{{{labels}}} {total}");
        let _ = writeln!(text, "{name}_count{{{labels}}} {all}");
    }
}
