//! Problems that applications meet at their proxies, of which no node may know.

use super::phrases::listed;
use crate::{ClusterReport, Problem, ProxyReport};
use std::collections::BTreeSet;

impl ClusterReport {
    pub(super) fn proxy_problems(&self) -> Vec<Problem> {
        let trusted =
            |proxy: &ProxyReport| if proxy.tenant.is_none() { proxy.dropped_removals } else { 0 };
        let dropped = self.sum_over_proxies(trusted).map(|(names, keys)| {
            Problem::critical(format!(
                "too many sets and deletes failed at the proxy on {names} to remember them all, so old \
                 values may stay for {keys} of them: run `ringcached flush`"
            ))
        });
        let failed =
            self.sum_over_proxies(|proxy| proxy.failed_reads.saturating_add(proxy.failed_writes));
        let failed = failed.map(|(names, requests)| {
            Problem::notice(format!(
                "{requests} requests of the last minute got no answer through the proxy on {names}: \
                 unless a node has failed, check the network between it and the nodes"
            ))
        });
        dropped.into_iter().chain(self.dropped_by_tenants()).chain(failed).collect()
    }

    /// Any client can forge a report. So this is only a notice, and it says nothing that the tenant has chosen,
    /// nor gives advice that would affect other keys.
    fn dropped_by_tenants(&self) -> Option<Problem> {
        let affected = self.proxies.iter().filter(|proxy| proxy.dropped_removals > 0);
        let tenants: BTreeSet<&str> =
            affected.filter_map(|proxy| proxy.tenant.as_deref()).collect();
        (!tenants.is_empty()).then(|| {
            Problem::notice(format!(
                "a proxy of {} reports that too many sets and deletes failed to remember them all, so old \
                 values may stay among that tenant's keys: it can flush its own prefixes",
                listed(&Vec::from_iter(tenants))
            ))
        })
    }

    /// The names of the proxies on which a figure is not zero, and its sum.
    fn sum_over_proxies(&self, figure: fn(&ProxyReport) -> u64) -> Option<(String, u64)> {
        let affected = self.proxies.iter().filter(|proxy| figure(proxy) > 0);
        let names: Vec<&str> = affected.map(|proxy| &*proxy.name).collect();
        let sum = self.proxies.iter().map(figure).fold(0, u64::saturating_add);
        (sum > 0).then(|| (listed(&names), sum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Severity;

    #[test]
    fn a_tenants_proxy_cannot_raise_an_alarm() {
        let problem = |tenant: Option<&str>| {
            let tenant = tenant.map(str::to_owned);
            let proxy = ProxyReport { tenant, dropped_removals: 1, ..ProxyReport::default() };
            let mut problems =
                ClusterReport { proxies: vec![proxy], ..Default::default() }.proxy_problems();
            assert_eq!(problems.len(), 1);
            problems.remove(0)
        };
        assert_eq!(problem(None).severity, Severity::Critical);
        let Problem { severity, message, .. } = problem(Some("shop"));
        assert_eq!(severity, Severity::Notice);
        assert!(
            message.contains("a proxy of shop") && !message.contains("ringcached flush"),
            "{message}"
        );
    }
}
