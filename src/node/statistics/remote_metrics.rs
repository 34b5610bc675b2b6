//! The metrics that only a node with remotes has.

use super::metrics::count;
use crate::statistics::Statistics;
use metrics::{Label, counter, describe_counter, describe_gauge, gauge};
use ringcached_report::RemoteReport;

/// Records these metrics for one scrape.
pub(super) fn record(statistics: &Statistics) {
    if !statistics.remotes.has_targets() {
        return;
    }
    describe();
    statistics.remotes.reports(statistics.cluster_clock.now()).iter().for_each(remote);
    let [clients, _] = statistics.requests.totals();
    count(
        "ringcached_remote_lookups_total",
        "Keys without an item that were looked up in the old fleet",
        clients.lookups,
    );
    count(
        "ringcached_remote_lookups_imported_total",
        "Lookups that brought an item over from the old fleet",
        clients.lookups_imported,
    );
}

fn describe() {
    describe_gauge!(
        "ringcached_remote_up",
        "Whether this node can deliver invalidations to a remote"
    );
    describe_gauge!("ringcached_remote_backlog", "Invalidations that this node has yet to deliver");
    describe_gauge!(
        "ringcached_remote_lag_seconds",
        "Age of the oldest invalidation that this node has yet to deliver"
    );
    describe_counter!(
        "ringcached_remote_invalidations_total",
        "Invalidations delivered to a remote"
    );
    describe_counter!(
        "ringcached_remote_flushes_total",
        "Flushes sent to a remote, after a flush_all or because invalidations were lost"
    );
    describe_gauge!(
        "ringcached_remote_inbound_lag_seconds",
        "How far behind the invalidations from another region may be"
    );
    describe_counter!(
        "ringcached_remote_drops_total",
        "Times this node dropped the keys shared with a region whose invalidations were overdue"
    );
}

fn remote(report: &RemoteReport) {
    let labels = || {
        let server = report.server.clone().map(|server| Label::new("server", server));
        [Label::new("remote", report.name.clone())].into_iter().chain(server).collect::<Vec<_>>()
    };
    gauge!("ringcached_remote_up", labels()).set(u8::from(report.error.is_none()));
    gauge!("ringcached_remote_backlog", labels()).set(report.backlog as f64);
    gauge!("ringcached_remote_lag_seconds", labels()).set(report.lag_s);
    counter!("ringcached_remote_invalidations_total", labels()).absolute(report.delivered);
    counter!("ringcached_remote_flushes_total", labels()).absolute(report.flushes);
    if let Some(lag_s) = report.inbound_lag_s {
        gauge!("ringcached_remote_inbound_lag_seconds", labels()).set(lag_s);
        counter!("ringcached_remote_drops_total", labels()).absolute(report.drops);
    }
}
