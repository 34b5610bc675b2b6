//! The items that a node has lately dropped for safety, for `status`.

use ringcached_protocol::item::Timestamp;
use ringcached_report::DropReport;
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// How long after the last drop its reason is reported.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// The time of the last drop and the number of items, by reason. One heal causes many drops, so they add up.
#[derive(Debug, Default)]
pub(crate) struct RecentDrops(Mutex<BTreeMap<String, (Timestamp, u64)>>);

impl RecentDrops {
    /// The reason has to read well after "because".
    pub(crate) fn add(&self, items: u64, reason: &str, now: Timestamp) {
        if items > 0 {
            let mut drops = self.0.locked();
            drops.retain(|_, (at, _)| now < *at + REPORTED_FOR);
            let (at, total) = drops.entry(reason.to_owned()).or_default();
            *at = now;
            *total = total.saturating_add(items);
        }
    }

    pub(crate) fn reports(&self, now: Timestamp) -> Vec<DropReport> {
        let drops = self.0.locked();
        let recent = drops.iter().filter(|(_, (at, _))| now < *at + REPORTED_FOR);
        recent
            .map(|(reason, &(at, items))| DropReport {
                ago_s: now.since(at).as_secs_f64(),
                items,
                reason: reason.clone(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_add_up_until_ten_minutes_pass_without_one() {
        let at = |seconds: u64| Timestamp::from_unix_ms(1000 * seconds);
        let drops = RecentDrops::default();
        let items = |seconds| -> Vec<u64> {
            drops.reports(at(seconds)).iter().map(|drop| drop.items).collect()
        };
        drops.add(90, "a", at(0));
        drops.add(5, "b", at(0));
        drops.add(1, "a", at(10));
        drops.add(0, "c", at(10));
        assert_eq!(items(10), [91, 5]);
        assert_eq!(items(605), [91]);
        drops.add(2, "a", at(700));
        assert_eq!(items(700), [2]);
    }
}
