//! Copies the metrics of an embedded node to the recorder of its host, the program that embeds it.
//!
//! A scrape begins with nothing, but the host's recorder outlives peers and nodes, and cannot be told
//! to forget a series. So each report is compared with the one before. Counters grow by the
//! difference, because a recorder ignores an absolute value that is lower than the one it has, as after
//! a restart. Gauges that have disappeared are cleared.

#![allow(clippy::mutable_key_type, reason = "a key only caches its labels, and its hash is fixed")]

use super::metrics::{LATENCY_HELP, record_node};
use crate::statistics::Statistics;
use metrics::atomics::AtomicU64;
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Label, Level, Metadata, Recorder, SharedString, Unit,
    counter, describe_counter, describe_gauge, gauge, with_local_recorder,
};
use ringcached_report::LATENCY_BOUNDS_US;
use ringcached_telemetry::CommandLatencies;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{mem, ptr};

const METADATA: Metadata<'static> = Metadata::new("ringcached", Level::INFO, Some(module_path!()));

const LATENCY_BUCKET: &str = "ringcached_request_duration_seconds_bucket";
const LATENCY_COUNT: &str = "ringcached_request_duration_seconds_count";
/// This only grows, but has to be a gauge, because counters are whole numbers.
const LATENCY_SUM: &str = "ringcached_request_duration_seconds_sum";

/// The endings of the gauges for which zero would be a false statement, such as that a member is down.
/// They are cleared with NaN. All others are amounts, whose sums NaN would spoil.
const UNKNOWN_WHEN_GONE: [&str; 4] = ["_up", "_seconds", "_ratio", "_max_bytes"];

/// The values that one node has reported to the host.
pub(crate) struct HostMetrics {
    /// They tell the nodes of a process apart. Kubernetes and Prometheus often add `cluster` and `node`.
    labels: Vec<Label>,
    /// The address of the recorder that has these values. It changes when the host installs one.
    recorder: usize,
    counters: HashMap<Key, u64>,
    gauges: HashMap<Key, f64>,
}

impl HostMetrics {
    pub(crate) fn new(cluster: &str, node: &str) -> Self {
        let labels = vec![
            Label::new("cache_cluster", cluster.to_owned()),
            Label::new("cache_node", node.to_owned()),
        ];
        Self { labels, recorder: 0, counters: HashMap::new(), gauges: HashMap::new() }
    }

    /// Brings the host's recorder up to date.
    pub(crate) fn report(&mut self, host: &dyn Recorder, statistics: &Statistics) {
        self.update(host, || {
            record_node(statistics, statistics.clock.now());
            latencies(statistics);
        });
    }

    /// Clears the gauges of a node that has stopped.
    pub(crate) fn finish(mut self, host: &dyn Recorder) {
        self.update(host, || ());
    }

    fn update(&mut self, host: &dyn Recorder, record: impl FnOnce()) {
        let address = ptr::from_ref(host).addr();
        if mem::replace(&mut self.recorder, address) != address {
            self.counters.clear();
            self.gauges.clear();
        }
        let collector = SeriesCollector {
            host,
            counters: CollectedSeries::default(),
            gauges: CollectedSeries::default(),
        };
        with_local_recorder(&collector, record);
        self.update_counters(host, collector.counters);
        self.update_gauges(host, collector.gauges);
    }

    fn update_counters(&mut self, host: &dyn Recorder, counters: CollectedSeries) {
        let earlier = mem::take(&mut self.counters);
        for (key, value) in counters.with_labels(&self.labels) {
            let before = earlier.get(&key).copied().unwrap_or_default();
            // A counter that has fallen has begun again at zero.
            let growth = value.checked_sub(before).unwrap_or(value);
            host.register_counter(&key, &METADATA).increment(growth);
            self.counters.insert(key, value);
        }
    }

    fn update_gauges(&mut self, host: &dyn Recorder, gauges: CollectedSeries) {
        let mut earlier = mem::take(&mut self.gauges);
        for (key, bits) in gauges.with_labels(&self.labels) {
            let value = f64::from_bits(bits);
            let before = earlier.remove(&key).unwrap_or_default();
            let gauge = host.register_gauge(&key, &METADATA);
            if key.name() == LATENCY_SUM {
                gauge.increment(value - before);
            } else {
                gauge.set(value);
            }
            self.gauges.insert(key, value);
        }
        for gone in earlier.keys().filter(|key| key.name() != LATENCY_SUM) {
            let is_unknown = UNKNOWN_WHEN_GONE.iter().any(|ending| gone.name().ends_with(ending));
            host.register_gauge(gone, &METADATA).set(if is_unknown { f64::NAN } else { 0.0 });
        }
    }
}

/// Records the series that make up a Prometheus histogram, for the commands that have been used. A
/// recorder's own histogram would do work for each request, even with `record_many`.
fn latencies(statistics: &Statistics) {
    describe_counter!(LATENCY_BUCKET, LATENCY_HELP);
    describe_counter!(LATENCY_COUNT, LATENCY_HELP);
    describe_gauge!(LATENCY_SUM, LATENCY_HELP);
    let groups = CommandLatencies::all(&statistics.requests.latencies);
    for CommandLatencies { command, path, sum } in groups.filter(|group| group.sum.count() > 0) {
        let path = path.name();
        let bounds = LATENCY_BOUNDS_US.iter().map(|&us| (us as f64 / 1e6).to_string());
        let mut below = 0;
        for (bound, requests) in bounds.chain(["+Inf".to_owned()]).zip(sum.buckets.0) {
            below += requests;
            counter!(LATENCY_BUCKET, "command" => command, "path" => path, "le" => bound)
                .absolute(below);
        }
        counter!(LATENCY_COUNT, "command" => command, "path" => path).absolute(below);
        gauge!(LATENCY_SUM, "command" => command, "path" => path).set(sum.total);
    }
}

/// The values of counters, or the bits of gauges.
#[derive(Default)]
struct CollectedSeries(RefCell<HashMap<Key, Arc<AtomicU64>>>);

impl CollectedSeries {
    fn value(&self, key: &Key) -> Arc<AtomicU64> {
        Arc::clone(self.0.borrow_mut().entry(key.clone()).or_default())
    }

    fn with_labels(self, labels: &[Label]) -> impl Iterator<Item = (Key, u64)> {
        self.0.into_inner().into_iter().map(move |(key, value)| {
            (key.with_extra_labels(labels.to_vec()), value.load(Ordering::Relaxed))
        })
    }
}

/// Keeps the values of one report, and passes descriptions on to the host.
struct SeriesCollector<'a> {
    host: &'a dyn Recorder,
    counters: CollectedSeries,
    gauges: CollectedSeries,
}

impl Recorder for SeriesCollector<'_> {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.host.describe_counter(name, unit, help);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.host.describe_gauge(name, unit, help);
    }

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        self.counters.value(key).into()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        self.gauges.value(key).into()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statistics::metrics::render;
    use crate::tests::node_of;
    use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
    use ringcached_replication::testing::START_MS;
    use ringcached_ring::NodeId;
    use ringcached_telemetry::{Counters, RequestCounts, RequestPath};
    use std::collections::BTreeSet;
    use std::time::Duration;

    const LABELS: &str = r#"cache_cluster="test",cache_node="a""#;

    fn recorder() -> PrometheusRecorder {
        PrometheusBuilder::new().build_recorder()
    }

    fn value(host: &PrometheusRecorder, name: &str) -> String {
        let text = host.handle().render();
        let series = format!("{name}{{{LABELS}}} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&series));
        value.unwrap_or_else(|| panic!("no {series} in {text}")).to_owned()
    }

    fn samples(text: &str) -> BTreeSet<&str> {
        text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
    }

    #[test]
    fn the_host_gets_a_scrape_without_the_figures_of_the_process() {
        let node = node_of(&[NodeId(0), NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        let statistics = &node.statistics;
        let counters = Counters::default();
        counters.cmd_get.add(3);
        let took = Duration::from_millis(3);
        statistics.requests.latencies[0].record(
            RequestPath::Local,
            RequestCounts::of(&counters),
            took,
        );
        let host = recorder();
        HostMetrics::new("test", "a").report(&host, statistics);
        let reported = host.handle().render();
        let reported = reported.replace(LABELS, "").replace(",}", "}").replace("{}", "");

        let scrape = render(statistics, statistics.clock.now());
        let mut expected = samples(&scrape);
        expected.retain(|line| !line.starts_with("process_"));
        expected.retain(|line| {
            !line.starts_with("ringcached_request_duration_")
                || line.contains(r#"command="get",path="local""#)
        });
        assert_eq!(samples(&reported), expected);
    }

    #[test]
    fn a_late_recorder_gets_the_counts_since_the_start() {
        let hosts = [recorder(), recorder()];
        let mut node = HostMetrics::new("test", "a");
        node.update(&hosts[0], || counter!("hits_total").absolute(5));
        node.update(&hosts[1], || counter!("hits_total").absolute(7));
        assert_eq!(value(&hosts[1], "hits_total"), "7");
    }

    #[test]
    fn counters_go_on_after_a_reset_and_after_a_restart() {
        let host = recorder();
        for expected in [["9", "0.25"], ["18", "0.5"]] {
            let mut node = HostMetrics::new("test", "a");
            for hits in [5, 7, 2] {
                node.update(&host, || {
                    counter!("hits_total").absolute(hits);
                    gauge!(LATENCY_SUM).set(0.25);
                });
            }
            node.finish(&host);
            assert_eq!(["hits_total", LATENCY_SUM].map(|name| value(&host, name)), expected);
        }
    }

    #[test]
    fn gauges_that_disappear_are_cleared() {
        let host = recorder();
        let names = ["items", "member_info", "member_up", "peer_round_trip_seconds"];
        let mut node = HostMetrics::new("test", "a");
        node.update(&host, || {
            for name in names {
                gauge!(name).set(1);
            }
        });
        node.update(&host, || gauge!("items").set(2));
        assert_eq!(names.map(|name| value(&host, name)), ["2", "0", "NaN", "NaN"]);
        node.finish(&host);
        assert_eq!(value(&host, "items"), "0");
    }
}
