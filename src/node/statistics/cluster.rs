//! `stats cluster`: the cluster as this node sees it.

use super::slots::SlotSummary;
use crate::statistics::Statistics;
use ringcached_cluster::{ClusterView, Member, NodeInfo};
use ringcached_frontend::StatsWriter;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_store::DropReason;

pub(super) fn report(statistics: &Statistics, now: Timestamp, report: &mut StatsWriter<'_>) {
    report.yes_no("cluster", statistics.is_joinable);
    if !statistics.is_joinable {
        return;
    }
    let overview = statistics.overviews.last();
    let Some(me) = &overview.info else { return };
    let mut reader = statistics.view.reader();
    let view = reader.view();
    report.stat("cluster_name", &statistics.settings.cluster_name);
    report.stat("copies", view.settings().copies);
    report.yes_no("strict_quorum", view.settings().strict_quorum);
    report.stat("read_from", statistics.settings.read_from);
    report.stat("min_nodes_for_writes", statistics.settings.min_nodes_for_writes);
    report.yes_no("takes_writes", !statistics.authority.lacks_write_quorum());
    report.stat("name", &me.name);
    report.stat("node_id", me.node);
    report.stat("admin", me.admin.map_or_else(String::new, |admin| admin.to_string()));
    report.stat("phase", me.state);
    report.stat("generation", me.generation);
    report.stat("ring_phase", overview.phase.map_or_else(String::new, |phase| phase.to_string()));
    report.stat("ring_phase_waits_for", overview.phase_waits_for.join(","));
    report.stat("waits_for", overview.waits_for.join(","));
    report.stat("join_troubles", overview.join_troubles.join("; "));
    report.stat("flush_floor", statistics.store.flushes().flush_floor(now).0);
    report.stat("view", view.fingerprint());
    reads(statistics, report);
    slots(view, report);
    let (opened, skipped_reads) = statistics.peers.breakers().counts();
    report.stat("breakers_opened", opened);
    report.stat("reads_past_breakers", skipped_reads);
    let sent = statistics.peers.sent_bytes();
    report.stat("bytes_sent_in_zone", sent.in_zone);
    report.stat("bytes_sent_across_zones", sent.across_zones);
    let (items, bytes) = statistics.repairs.transfers.counts();
    report.stat("moved_items", items);
    report.stat("moved_bytes", bytes);
    report.stat("move_limit", statistics.settings.move_limit);
    report.stat("move_bytes_per_s", statistics.repairs.transfers.bytes_per_s().unwrap_or(0));
    report.yes_no("moves_paused", statistics.repairs.transfers.is_paused());
    let syncs = statistics.repairs.sync_counters.counts();
    report.stat("slots_compared", syncs.slots_compared);
    report.stat("slots_differing", syncs.slots_differing);
    report.stat("items_repaired", syncs.items_repaired);
    for reason in DropReason::ALL {
        report.stat(
            format_args!("items_dropped_{}", reason.name()),
            statistics.store.retirement().dropped(reason),
        );
    }
    report.stat("slots_hidden", statistics.repairs.purges.hidden_slots());
    let others = || overview.members.iter().filter(|&(node, _)| node != me.node);
    report.stat("members", others().count() + 1);
    node_info(me, report);
    report.stat(format_args!("{}:health", me.node), "alive");
    for (node, member) in others() {
        peer_stats(node, member, statistics, report);
    }
    for (node, ahead_ms) in statistics.peers.wall_clocks().ahead_ms(me.node) {
        report.stat(format_args!("{node}:clock_ahead_ms"), ahead_ms);
    }
}

/// Reports where requests were executed, and reads that the primary did not answer alone.
fn reads(statistics: &Statistics, report: &mut StatsWriter<'_>) {
    let sums = statistics.requests.sums();
    let for_peers = statistics.requests.sums_for_peers();
    let own = sums.requests().saturating_sub(sums.requests_forwarded);
    report.stat("requests_executed_for_clients", own);
    report.stat("requests_executed_for_nodes", for_peers.requests());
    report.stat("requests_forwarded", sums.requests_forwarded);
    report.stat("reads_from_replica", sums.reads_from_replica);
    report.stat("reads_from_mirror", sums.reads_from_mirror);
    report.stat("reads_forwarded", sums.reads_forwarded);
    report.stat("reads_revalidated", sums.reads_revalidated);
    report.stat("reads_past_primary", sums.reads_past_primary);
    report.stat("mirrors", statistics.mirrors.count());
    report.stat("mirror_bytes", statistics.memory.mirror_bytes());
    report.stat("mirror_invalidations", sums.mirror_invalidations);
    report.stat("reads_hedged", sums.reads_hedged);
    report.stat("requests_without_owner", sums.requests_without_owner);
    report.stat("requests_unreachable", sums.requests_unreachable);
    report.stat("requests_timed_out", sums.requests_timed_out);
    report.stat("writes_unacknowledged", sums.writes_unacknowledged);
    report.stat("writes_refused", sums.writes_refused + for_peers.writes_refused);
    report.stat("writes_retried", sums.writes_retried);
    report.stat("removals_pending", statistics.removals.len());
    report.stat("removals_dropped", statistics.removals.dropped());
}

/// Reports how many slots lack copies, and how many slots each node owns.
fn slots(view: &ClusterView, report: &mut StatsWriter<'_>) {
    let summary = SlotSummary::of(view);
    report.stat("slots", summary.slots);
    report.stat("slots_with_too_few_copies", summary.too_few_copies);
    report.stat("slots_without_any_copy", summary.without_copy);
    for (node, (first, all)) in view.nodes().iter().zip(summary.owned) {
        report.stat(format_args!("{node}:slots_primary"), first);
        report.stat(format_args!("{node}:slots"), all);
    }
}

fn peer_stats(
    node: NodeId,
    member: &Member,
    statistics: &Statistics,
    report: &mut StatsWriter<'_>,
) {
    match member.info.as_ref() {
        Some(info) => node_info(info, report),
        None => report.stat(format_args!("{node}:generation"), member.generation),
    }
    let health = member.liveness.name();
    let peer = statistics.peers.get(node);
    report.stat(format_args!("{node}:health"), health);
    let linked = peer.as_ref().is_some_and(|peer| peer.is_linked());
    report.yes_no(format_args!("{node}:linked"), linked);
    let lanes = peer.as_ref().map_or(0, |peer| peer.linked_lanes());
    report.stat(format_args!("{node}:lanes"), lanes);
    let bulk = peer.as_ref().is_some_and(|peer| peer.has_bulk_link());
    report.yes_no(format_args!("{node}:bulk"), bulk);
    report.stat(format_args!("{node}:calls"), peer.map_or(0, |peer| peer.calls()));
    let breaker = if statistics.peers.breakers().is_open(node) { "open" } else { "closed" };
    report.stat(format_args!("{node}:breaker"), breaker);
    report.stat(format_args!("{node}:stale_slots"), statistics.repairs.stale.count(node));
}

/// Reports the info that a node has announced.
fn node_info(info: &NodeInfo, report: &mut StatsWriter<'_>) {
    let node = info.node;
    report.stat(format_args!("{node}:name"), &info.name);
    report.stat(format_args!("{node}:phase"), info.state);
    report.stat(format_args!("{node}:zone"), &info.zone);
    report.stat(format_args!("{node}:weight"), info.weight);
    report.stat(format_args!("{node}:generation"), info.generation);
    report.stat(format_args!("{node}:client"), &info.client);
    report.stat(format_args!("{node}:peer"), info.peer);
    report.stat(format_args!("{node}:build"), &info.build);
}
