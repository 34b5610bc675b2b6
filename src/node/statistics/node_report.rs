//! Makes the report of this node for operators, and for other nodes on their behalf.

use super::failures::FailureTotals;
use super::recent::CounterSample;
use super::{flash, namespaces};
use crate::statistics::Statistics;
use ringcached_cluster::ClusterSettings;
use ringcached_os::ResidentMemory;
use ringcached_protocol::item::{HashedKey, Key, Timestamp, UriEncoded};
use ringcached_replication::TransferProgress;
use ringcached_report::{
    ActivityLists, FlushReport, ItemReport, LargeKey, Latency, MemoryReport, Misses, NodeAnswer,
    NodeReport, SettingsReport, Traffic, TransferReport,
};
use ringcached_ring::NodeId;
use ringcached_store::StoreStats;
use ringcached_sync::Locked;
use ringcached_telemetry::{CommandLatencies, NamespaceTotals, Sums, heaviest};
use serde::Serialize;
use std::time::Duration;

/// The entries of each list.
const LIST_LEN: usize = 20;

/// Encodes a report for another node.
pub(crate) fn encode(report: &impl Serialize) -> Vec<u8> {
    // Serialization fails only for maps whose keys are no strings, and there are none.
    serde_json::to_vec(report).unwrap_or_default()
}

/// Keeps the counters of this moment, if it is time for it.
pub(crate) fn sample_counters(statistics: &Statistics) {
    let at = statistics.clock.elapsed();
    if statistics.recent.is_due(at) {
        statistics.recent.add(sample(statistics, statistics.store.stats(), at));
    }
}

fn sample(statistics: &Statistics, store: StoreStats, at: Duration) -> CounterSample {
    let [clients, peers] = statistics.requests.totals();
    let (items_sent, _) = statistics.repairs.transfers.counts();
    let rebalance_steps = items_sent + progress_steps(statistics);
    let latencies = CommandLatencies::all(&statistics.requests.latencies).collect();
    let namespaces = statistics.namespaces.totals_by_number(&statistics.store);
    let failures = FailureTotals::new(&clients, &statistics.connection_count(), at);
    CounterSample { at, clients, peers, rebalance_steps, failures, store, namespaces, latencies }
}

fn progress_steps(statistics: &Statistics) -> u64 {
    statistics.repairs.transfers.advances() + statistics.repairs.purges.steps()
}

/// Finds the largest values again, which may take a while.
pub(crate) fn find_large_keys(statistics: &Statistics, now: Timestamp) {
    let large = statistics.store.largest(LIST_LEN, now).into_iter();
    let large = large.map(|(key, bytes)| LargeKey { key: UriEncoded(&key).to_string(), bytes });
    *statistics.large_keys.locked() = large.collect();
}

/// Everything that this node tells another one about itself.
pub(crate) fn of_node(statistics: &Statistics, now: Timestamp) -> NodeAnswer {
    let store = statistics.store.stats();
    let counters = sample(statistics, store, statistics.clock.elapsed());
    let recent = Recent::of(statistics, &counters);
    let connections = statistics.connection_count();
    let heavy = heaviest(&statistics.requests.hot_keys, LIST_LEN, now);
    let latencies = recent.latencies();
    let report = NodeReport {
        uptime_s: statistics.clock.uptime_s(now).into(),
        items: store.items,
        memory: MemoryReport {
            used_bytes: store.memory,
            limit_bytes: statistics.memory.limit_bytes(),
            process_bytes: ResidentMemory::own().bytes(),
        },
        flash: flash::report(statistics, &store.flash, now),
        connections: connections.current,
        connections_max: statistics.settings.connections_max as u64,
        traffic: recent.traffic().with_latencies(&latencies),
        latencies,
        failed: statistics.recent.failures_until(&counters),
        misses: recent.misses(),
        moves_keys: recent.rebalance_steps > 0,
        executed_per_s: recent.executed_per_s(),
        executed_hit_ratio: recent.executed_hit_ratio(),
        stalled_share: statistics.delays.stalled_share(now),
        last_flush: last_flush(statistics, now),
        drops: statistics.repairs.drops.reports(now),
        lost_keys: statistics.repairs.losses.report(now),
        hidden_slots: statistics.repairs.purges.hidden_slots(),
        removals_pending: statistics.removals.len() as u64,
        removals_dropped: statistics.removals.dropped_unflushed(),
        remotes: statistics.remotes.reports(statistics.store.versions().version_time(now)),
        namespaces: namespaces::reports(statistics, &recent.namespaces, recent.seconds),
        pending_changes: statistics.configuration.pending_changes(),
        members_seen: statistics.configuration.members_seen() as u64,
        rejected_peers: statistics.refusals.rejected_peers(now),
        certificate_expires_s: connections.tls.and_then(|tls| tls.certificate_expires_s),
        peer_certificate_expires_s: connections.peer_certificate_expires_s,
        ..NodeReport::default()
    };
    let sampled = statistics.forecast.results();
    let lists = ActivityLists {
        hot_keys: heavy.keys,
        large_keys: statistics.large_keys.locked().clone(),
        prefixes: heavy.prefixes,
        prefix_loads: sampled.prefix_loads,
        slow_requests: statistics.requests.slow_log.latest(LIST_LEN),
        events: statistics.log.as_ref().map(|log| log.events(2 * LIST_LEN)).unwrap_or_default(),
    };
    let forecast = sampled.inputs;
    if !statistics.is_joinable {
        return NodeAnswer { report, lists, forecast, ..NodeAnswer::default() };
    }
    let overview = statistics.overviews.last();
    let awaited = statistics.departures.locked().awaited().to_vec();
    NodeAnswer {
        report: in_cluster(report, statistics),
        lists,
        transfers: transfers(statistics),
        delays: statistics
            .delays
            .latest(now, statistics.clock.wall_ms(), |node| overview.name(node)),
        awaited,
        forecast,
    }
}

pub(crate) fn settings(settings: ClusterSettings) -> SettingsReport {
    let ClusterSettings { copies, strict_quorum, .. } = settings;
    SettingsReport { copies, strict_quorum }
}

fn in_cluster(report: NodeReport, statistics: &Statistics) -> NodeReport {
    let overview = statistics.overviews.last();
    let live =
        overview.members.iter().filter(|(node, member)| *node != statistics.me && member.is_live());
    let silent = live.filter(|&(node, _)| statistics.peers.breakers().is_open(node));
    NodeReport {
        silent_peers: silent.map(|(node, _)| overview.name(node)).collect(),
        nearest_round_trip_s: nearest_round_trip(statistics).map(|time| time.as_secs_f64()),
        join_troubles: overview.join_troubles.iter().map(ToString::to_string).collect(),
        wait_reason: overview.wait_reason.map(Into::into),
        waits_for: overview.waits_for.iter().map(ToString::to_string).collect(),
        refuses_writes: statistics.authority.lacks_write_quorum(),
        progress_steps: progress_steps(statistics),
        transfers_paused: statistics.repairs.transfers.is_paused(),
        ..report
    }
}

/// The shortest round trip to a node in the same zone. Other zones may well be far away.
fn nearest_round_trip(statistics: &Statistics) -> Option<Duration> {
    let overview = statistics.overviews.last();
    let zone = &overview.info.as_ref()?.zone;
    let is_near =
        |node: NodeId| overview.members.current_info(node).is_some_and(|info| info.zone == *zone);
    let near =
        statistics.peers.all().into_iter().filter(|peer| peer.is_linked() && is_near(peer.node));
    near.map(|peer| peer.round_trip()).filter(|time| !time.is_zero()).min()
}

fn last_flush(statistics: &Statistics, now: Timestamp) -> Option<FlushReport> {
    let (at, client) = statistics.flushes.last_by_client()?;
    let client = client.map_or_else(|| "a local client".to_owned(), |address| address.to_string());
    Some(FlushReport { ago_s: (now.unix_ms() as f64 - at.unix_ms() as f64) / 1000.0, client })
}

/// The running slot transfers to other nodes.
pub(crate) fn transfers(statistics: &Statistics) -> Vec<TransferReport> {
    let overview = statistics.overviews.last();
    let report = |progress| {
        let TransferProgress { to, slots, share_done, items, bytes, bytes_per_s, left_s } =
            progress;
        let from = overview.name(statistics.me);
        let to = overview.name(to);
        let slots = slots.into();
        TransferReport { from, to, slots, share_done, items, bytes, bytes_per_s, left_s }
    };
    statistics.repairs.transfers.progress().into_iter().map(report).collect()
}

/// The item of this node under a key.
pub(crate) fn of_item(statistics: &Statistics, key: &[u8], now: Timestamp) -> Option<ItemReport> {
    let key = Key::new(key).ok()?;
    let hash = statistics.view.reader().view().hash(key.bytes());
    let version_ms = statistics.store.versions().version_time(now).unix_ms();
    statistics.store.peek(HashedKey { key, hash }, now, |found| {
        let meta = found.meta();
        ItemReport {
            version: format!("{:016x}", meta.version.0),
            age_s: version_ms.saturating_sub(meta.version.unix_ms()) as f64 / 1000.0,
            expires_in_s: meta.expiry.left_s(now).map(f64::from),
            value_bytes: found.value_len() as u64,
        }
    })
}

/// The difference between two samples.
struct Recent {
    seconds: f64,
    clients: Sums,
    peers: Sums,
    rebalance_steps: u64,
    before: StoreStats,
    after: StoreStats,
    namespaces: Vec<NamespaceTotals>,
    latencies: Vec<CommandLatencies>,
}

impl Recent {
    /// The change since the oldest sample that is kept. A node that has just started counts as one
    /// without requests.
    fn of(statistics: &Statistics, after: &CounterSample) -> Self {
        let before = statistics.recent.before(after.at).unwrap_or_else(|| after.clone());
        let pairs = after.latencies.iter().zip(&before.latencies);
        let latencies = pairs.map(|(after, before)| CommandLatencies {
            sum: after.sum.since(&before.sum),
            ..*after
        });
        Self {
            seconds: after.at.saturating_sub(before.at).as_secs_f64().max(0.1),
            clients: after.clients.since(&before.clients),
            peers: after.peers.since(&before.peers),
            rebalance_steps: after.rebalance_steps.saturating_sub(before.rebalance_steps),
            before: before.store,
            after: after.store,
            namespaces: after
                .namespaces
                .iter()
                .zip(&before.namespaces)
                .map(|(after, before)| after.since(before))
                .collect(),
            latencies: latencies.collect(),
        }
    }

    fn rate(&self, count: u64) -> f64 {
        count as f64 / self.seconds
    }

    fn store_rate(&self, count: impl Fn(&StoreStats) -> u64) -> f64 {
        self.rate(count(&self.after).saturating_sub(count(&self.before)))
    }

    /// What the node executed for its own clients and for those of other nodes.
    fn executed(&self, count: impl Fn(&Sums) -> u64, forwarded: u64) -> u64 {
        count(&self.clients).saturating_sub(forwarded) + count(&self.peers)
    }

    fn executed_per_s(&self) -> f64 {
        self.rate(self.executed(Sums::requests, self.clients.requests_forwarded))
    }

    fn executed_hit_ratio(&self) -> Option<f64> {
        let forwarded = self.clients.reads_forwarded + self.clients.touches_forwarded;
        let reads = self.executed(|sums| sums.cmd_get + sums.cmd_touch, forwarded);
        let hits =
            self.executed(|sums| sums.get_hits + sums.touch_hits, self.clients.hits_forwarded);
        (reads > 0).then(|| (hits as f64 / reads as f64).min(1.0))
    }

    fn latencies(&self) -> Vec<Latency> {
        let used = self.latencies.iter().filter(|group| group.sum.count() > 0);
        let latencies = used.map(|CommandLatencies { command, path, sum }| {
            Latency::new(command, path.name(), self.rate(sum.count()), sum.buckets.0.to_vec())
        });
        latencies.collect()
    }

    fn traffic(&self) -> Traffic {
        let sums = &self.clients;
        Traffic {
            requests_per_s: self.rate(sums.requests()),
            errors_per_s: self.rate(sums.errors()),
            reads_per_s: self.rate(sums.cmd_get + sums.get_errors),
            hits_per_s: self.rate(sums.get_hits),
            replica_reads_per_s: self.rate(sums.reads_from_replica),
            mirror_reads_per_s: self.rate(sums.reads_from_mirror),
            forwarded_reads_per_s: self.rate(sums.reads_forwarded + sums.get_errors),
            revalidated_reads_per_s: self.rate(sums.reads_revalidated),
            evictions_per_s: self.store_rate(|store| store.evicted),
            bytes_per_s: self.rate(sums.bytes_read + sums.bytes_written),
            ..Traffic::default()
        }
    }

    fn misses(&self) -> Misses {
        Misses {
            absent_per_s: self.store_rate(|store| store.misses.absent),
            expired_per_s: self.store_rate(|store| store.misses.expired),
            evicted_per_s: self.store_rate(|store| store.misses.evicted),
            flushed_per_s: self.store_rate(|store| store.misses.flushed),
            // No node executes reads whose owners are all down.
            lost_per_s: self.store_rate(|store| store.misses.lost)
                + self.rate(self.clients.failures_as_misses),
            unknown_per_s: 0.0,
        }
    }
}
