//! The metrics of the simulated caches. They are counters, so that a query can choose its own window.

use super::metrics::set;
use crate::statistics::Statistics;
use metrics::{counter, describe_counter};
use ringcached_report::SizingScenario;

const MISSES: &str = "ringcached_forecast_misses_total";
const UNKNOWN_HITS: &str = "ringcached_forecast_unknown_hits_total";

pub(super) fn record(statistics: &Statistics) {
    let results = statistics.forecast.results();
    set(
        "ringcached_forecast_sampled_ratio",
        "Share of this node's keys that the forecast simulates",
        1.0 / results.rate.one_in() as f64,
    );
    describe_counter!(
        MISSES,
        "Estimated misses of this node's keys in a simulated cluster. Sum over all nodes, and \
         compare each scenario with the one named current"
    );
    describe_counter!(
        UNKNOWN_HITS,
        "Estimated hits of items that the simulation had not seen; high while it warms up"
    );
    for (name, counts) in results.counts {
        for (scenario, misses) in SizingScenario::ALL.into_iter().zip(counts.misses) {
            counter!(MISSES, "cache_namespace" => name.clone(), "scenario" => scenario.name())
                .absolute(misses);
        }
        counter!(UNKNOWN_HITS, "cache_namespace" => name).absolute(counts.unknown_hits);
    }
}
