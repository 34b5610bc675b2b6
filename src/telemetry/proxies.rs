//! The proxies that have lately told this node how they are doing.

use ringcached_protocol::item::Timestamp;
use ringcached_protocol::mux::ProxyFigures;
use ringcached_report::ProxyReport;
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// A proxy reports every second. One that has been silent for this long has stopped.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Any client can claim to be a proxy, so their number and the length of their names are limited. Tenants
/// have a table of their own, so that they cannot crowd out or replace the other reports.
const PROXIES_MAX: usize = 4096;
const TEXT_CHARS_MAX: usize = 100;

/// Dropped removals are reported for this long, as those of a node are.
const DROPS_REPORTED: Duration = Duration::from_secs(3600);

/// The latest report of each proxy, by its ID. All times are by the clock of versions.
#[derive(Debug, Default)]
pub struct KnownProxies {
    of_all_keys: Mutex<BTreeMap<u64, HeardProxy>>,
    of_tenants: Mutex<BTreeMap<u64, HeardProxy>>,
}

#[derive(Debug)]
struct HeardProxy {
    at: Timestamp,
    dropped_at: Timestamp,
    report: ProxyReport,
}

impl KnownProxies {
    /// Keeps what a proxy has said about itself. It has a [`tenant`](ProxyReport::tenant) if its rights are
    /// limited.
    pub fn record(
        &self,
        name: &str,
        version: &str,
        tenant: Option<&str>,
        figures: ProxyFigures,
        now: Timestamp,
    ) {
        let shown =
            |text: &str| text.chars().filter(char::is_ascii_graphic).take(TEXT_CHARS_MAX).collect();
        let report = ProxyReport {
            name: shown(name),
            version: shown(version),
            tenant: tenant.map(shown),
            connections: figures.connections,
            requests: figures.requests,
            failed_reads: figures.failed_reads,
            failed_writes: figures.failed_writes,
            pending_removals: figures.pending_removals,
            dropped_removals: figures.dropped_removals,
        };
        let mut proxies =
            if tenant.is_some() { &self.of_tenants } else { &self.of_all_keys }.locked();
        if proxies.len() < PROXIES_MAX || proxies.contains_key(&figures.id) {
            let dropped_at = now - Duration::from_millis(figures.dropped_ago_ms);
            proxies.insert(figures.id, HeardProxy { at: now, dropped_at, report });
        }
    }

    /// The proxies that are running, by name. This also forgets the others. The last flush of all items has
    /// made up for the removals that they dropped before it.
    pub fn running(&self, now: Timestamp, flushed_at: Timestamp) -> Vec<ProxyReport> {
        let report = |proxy: &HeardProxy| {
            let is_over =
                proxy.dropped_at < flushed_at || now.since(proxy.dropped_at) >= DROPS_REPORTED;
            let dropped_removals = if is_over { 0 } else { proxy.report.dropped_removals };
            ProxyReport { dropped_removals, ..proxy.report.clone() }
        };
        let mut reports = Vec::new();
        for table in [&self.of_all_keys, &self.of_tenants] {
            let mut proxies = table.locked();
            proxies.retain(|_, proxy| now.since(proxy.at) < SILENCE_MAX);
            reports.extend(proxies.values().map(report));
        }
        reports.sort_by(|one, other| one.name.cmp(&other.name));
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_listed_until_it_falls_silent() {
        let proxies = KnownProxies::default();
        let start = Timestamp::default();
        proxies.record("app-1:\x1b11211", "1", None, ProxyFigures::default(), start);
        assert_eq!(proxies.running(start + SILENCE_MAX / 2, start)[0].name, "app-1:11211");
        assert_eq!(proxies.running(start + SILENCE_MAX, start), []);
    }

    #[test]
    fn a_tenant_can_neither_crowd_out_nor_replace_another_report() {
        let proxies = KnownProxies::default();
        let now = Timestamp::default();
        let figures = |id| ProxyFigures { id, ..Default::default() };
        let flood = || {
            for id in 0..=PROXIES_MAX as u64 {
                proxies.record("forged", "1", Some("shop"), figures(id), now);
            }
        };
        flood();
        proxies.record("app", "1", None, figures(0), now);
        flood();
        let running = proxies.running(now, now);
        assert_eq!((&*running[0].name, running.len()), ("app", 1 + PROXIES_MAX));
    }

    #[test]
    fn a_flush_makes_up_for_the_removals_dropped_before_it() {
        let proxies = KnownProxies::default();
        let figures =
            ProxyFigures { dropped_removals: 3, dropped_ago_ms: 50, ..Default::default() };
        let now = Timestamp::from_unix_ms(100);
        proxies.record("app", "1", None, figures, now);
        let dropped = |ms| proxies.running(now, Timestamp::from_unix_ms(ms))[0].dropped_removals;
        assert_eq!([49, 51].map(dropped), [3, 0]);
    }
}
