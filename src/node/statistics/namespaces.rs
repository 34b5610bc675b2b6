//! The figures of each namespace, for reports and as metrics.

use crate::statistics::Statistics;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use ringcached_namespace::{Namespace, NamespaceId};
use ringcached_report::NamespaceReport;
use ringcached_telemetry::NamespaceTotals;

/// The report of each namespace, given what was counted under each number in the last `seconds`.
pub(super) fn reports(
    statistics: &Statistics,
    recent: &[NamespaceTotals],
    seconds: f64,
) -> Vec<NamespaceReport> {
    let table = statistics.namespaces.table();
    let owners = statistics.configuration.settings_in_force().copies;
    let memory_bytes = statistics.store.memory_limit();
    let rate = |count: u64| count as f64 / seconds;
    let report = |(id, namespace): (NamespaceId, &Namespace)| {
        let NamespaceTotals { hits, misses, writes, errors, stored } = recent[id.index()];
        let bounds = table.bounds(id, memory_bytes);
        let policy = namespace.policy();
        NamespaceReport {
            name: namespace.name().to_owned(),
            definition: namespace.to_string(),
            prefix: namespace.prefix().map(str::to_owned),
            copies: policy.copies.among(owners),
            when_full: policy.when_full.to_string(),
            max_ttl_s: policy.ttl_s_max,
            min_bytes: bounds.min,
            max_bytes: bounds.max,
            shortfall_bytes: policy.reserved_bytes(memory_bytes) - bounds.min,
            items: stored.items,
            used_bytes: stored.bytes,
            flash_bytes: stored.flash_bytes,
            requests_per_s: rate(hits + misses + writes + errors),
            reads_per_s: rate(hits + misses),
            hits_per_s: rate(hits),
            evictions_per_s: rate(stored.evicted),
            refusals_per_s: rate(stored.refused),
        }
    };
    table.iter().map(report).collect()
}

/// Records the metrics for one scrape. Their label is not `namespace`, because Kubernetes adds that one.
pub(super) fn record(statistics: &Statistics) {
    describe();
    let (table, totals) = statistics.namespaces.totals(&statistics.store);
    for (id, namespace) in table.iter() {
        let NamespaceTotals { hits, misses, writes, errors, stored } = totals[id.index()];
        let name = || namespace.name().to_owned();
        for (result, count) in
            [("hit", hits), ("miss", misses), ("write", writes), ("error", errors)]
        {
            counter!("ringcached_namespace_requests_total", "cache_namespace" => name(), "result" => result).absolute(count);
        }
        for (metric, count) in [
            ("ringcached_namespace_evictions_total", stored.evicted),
            ("ringcached_namespace_refusals_total", stored.refused),
        ] {
            counter!(metric, "cache_namespace" => name()).absolute(count);
        }
        let bounds = table.bounds(id, statistics.store.memory_limit());
        let sizes = [
            ("ringcached_namespace_items", stored.items),
            ("ringcached_namespace_used_bytes", stored.bytes),
            ("ringcached_namespace_min_bytes", bounds.min),
        ];
        let max = bounds.max.map(|max| ("ringcached_namespace_max_bytes", max));
        let flash = statistics
            .store
            .flash()
            .map(|_| ("ringcached_namespace_flash_bytes", stored.flash_bytes));
        for (metric, size) in sizes.into_iter().chain(max).chain(flash) {
            gauge!(metric, "cache_namespace" => name()).set(size as f64);
        }
    }
    counter!("ringcached_replicas_refilled_total")
        .absolute(statistics.requests.totals()[0].replicas_refilled);
}

fn describe() {
    describe_counter!(
        "ringcached_namespace_requests_total",
        "Requests of this node's clients, by the namespace of their key"
    );
    describe_counter!(
        "ringcached_namespace_evictions_total",
        "Items of a namespace that were evicted to make room"
    );
    describe_counter!(
        "ringcached_namespace_refusals_total",
        "Writes and copies that did not fit into a namespace's maximum"
    );
    describe_gauge!(
        "ringcached_namespace_items",
        "Items of a namespace on this node, replicas included"
    );
    describe_gauge!(
        "ringcached_namespace_used_bytes",
        "Memory that a namespace takes on this node"
    );
    describe_gauge!(
        "ringcached_namespace_flash_bytes",
        "Size of a namespace's values on this node's flash"
    );
    describe_gauge!(
        "ringcached_namespace_min_bytes",
        "Memory that this node guarantees a namespace"
    );
    describe_gauge!(
        "ringcached_namespace_max_bytes",
        "Memory that a namespace may take on this node, if it is limited"
    );
    describe_counter!(
        "ringcached_replicas_refilled_total",
        "Items sent to a replica again because they have become hot"
    );
}
