//! The `stats` commands, with memcached's names in memcached's order. A feature that this node
//! lacks is reported as memcached reports it when unused.

pub(crate) mod classes;
pub(crate) mod cluster;
pub(crate) mod cluster_metrics;
mod forecast_metrics;
pub(crate) mod general;
pub(crate) mod metrics;
mod namespaces;
pub(crate) mod node_report;
mod remote_metrics;
pub(crate) mod report;
pub(crate) mod ring;
pub(crate) mod settings;
pub(crate) mod slots;
pub(crate) mod usage;

use crate::observe::hot_keys::heaviest;
use crate::observe::latency::{COMMANDS, LatencySum, RequestPath};
use crate::shared::Shared;
use report::StatsWriter;
use ringcached_protocol::item::Timestamp;

/// Keys in `stats hotkeys`, by each order.
const HOT_KEYS_SHOWN: usize = 20;

/// Reports a topic of `stats`; an empty topic gives the general statistics. Returns false if there
/// is no such topic.
pub(crate) fn report(
    shared: &Shared,
    own_connection: u64,
    topic: &[u8],
    now: Timestamp,
    report: &mut StatsWriter<'_>,
) -> bool {
    match topic {
        b"" => general::report(shared, now, report),
        b"settings" => settings::report(shared, report),
        b"items" => classes::items(shared, now, report),
        b"slabs" => classes::slabs(shared, report),
        b"sizes" => report.stat("sizes_status", "disabled"),
        b"cluster" => cluster::report(shared, now, report),
        b"hotkeys" => hot_keys(shared, now, report),
        b"latency" => latencies(shared, report),
        b"ring" => ring::report(shared, report),
        b"conns" => connections(shared, own_connection, report),
        // Values are in memory only, and there is no proxy.
        b"extstore" | b"proxy" | b"proxyfuncs" | b"proxybe" => {}
        _ => return false,
    }
    true
}

/// Reports all connections; `own_connection` is the one that sent the request.
fn connections(shared: &Shared, own_connection: u64, report: &mut StatsWriter<'_>) {
    let Some(connections) = &shared.connections else { return };
    connections.each(|line| {
        let id = line.id;
        report.stat(format_args!("{id}:addr"), line.address);
        if let Some(address) = line.listen_address {
            report.stat(format_args!("{id}:listen_addr"), address);
        }
        let state = if id == own_connection { "conn_parse_cmd" } else { line.state };
        report.stat(format_args!("{id}:state"), state);
        report.stat(format_args!("{id}:secs_since_last_cmd"), line.idle_s);
    });
}

/// Reports the keys with the most requests and the most traffic that this node executed in the last
/// five seconds.
fn hot_keys(shared: &Shared, now: Timestamp, report: &mut StatsWriter<'_>) {
    for hot in heaviest(&shared.hot_keys, HOT_KEYS_SHOWN, now).keys {
        let key = &hot.key;
        report
            .stat(format_args!("{key}:requests_per_s"), format_args!("{:.1}", hot.requests_per_s));
        report.stat(format_args!("{key}:bytes_per_s"), format_args!("{:.0}", hot.bytes_per_s));
    }
}

/// Reports how long the requests of this node's clients took since the start: each group of commands
/// that was used, apart for requests that waited for other nodes.
fn latencies(shared: &Shared, report: &mut StatsWriter<'_>) {
    for (number, command) in COMMANDS.iter().enumerate() {
        for path in RequestPath::ALL {
            let sum = LatencySum::of(&shared.latencies, path, number);
            let count = sum.count();
            let path = path.name();
            if count == 0 {
                continue;
            }
            report.stat(format_args!("{command}:{path}:count"), count);
            let mean_us = sum.total.as_micros() as f64 / count as f64;
            report.stat(format_args!("{command}:{path}:mean_us"), format_args!("{mean_us:.1}"));
            for (name, share) in [("p50_us", 0.5), ("p99_us", 0.99), ("p999_us", 0.999)] {
                let us = sum.quantile(share).as_secs_f64() * 1e6;
                report.stat(format_args!("{command}:{path}:{name}"), format_args!("{us:.1}"));
            }
        }
    }
}
