//! The metrics that only a node of a cluster has: slots, transfers and the other nodes.

use super::metrics::{count, set};
use super::slots::{SlotSummary, fair_share};
use crate::statistics::Statistics;
use metrics::{Label, counter, describe_counter, describe_gauge, gauge};
use ringcached_cluster::{Member, NodeInfo, RingPhase};
use ringcached_ring::NodeId;
use ringcached_store::DropReason;
use ringcached_sync::Locked;

/// Records these metrics for one scrape.
pub(super) fn record(statistics: &Statistics) {
    slots(statistics);
    reads(statistics);
    writes(statistics);
    traffic(statistics);
    failovers(statistics);
    ring_change(statistics);
    transfers(statistics);
    members(statistics);
    count(
        "ringcached_peers_refused_total",
        "Connections and gossip packets refused, for example from nodes with the wrong secret",
        statistics.refusals.count(),
    );
}

fn slots(statistics: &Statistics) {
    let mut reader = statistics.view.reader();
    let view = reader.view();
    let summary = SlotSummary::of(view);
    set("ringcached_slots", "Slots in the hash ring", summary.slots.into());
    set(
        "ringcached_slots_with_too_few_copies",
        "Under-replicated slots, which one more failure could lose",
        summary.too_few_copies.into(),
    );
    set(
        "ringcached_slots_without_copy",
        "Slots with no live copy, whose keys miss",
        summary.without_copy.into(),
    );
    let me = view.roster().index_of(statistics.me);
    let (primary, all) = me.map_or((0, 0), |me| summary.owned[usize::from(me)]);
    let name = "ringcached_slots_owned";
    describe_gauge!(name, "Slots that this node owns, by role");
    gauge!(name, "role" => "primary").set(primary);
    gauge!(name, "role" => "any").set(all);
    let fair = fair_share(statistics.me, view, &statistics.overviews.last());
    let name = "ringcached_slots_fair";
    describe_gauge!(name, "This node's fair share of the slots according to its weight, by role");
    gauge!(name, "role" => "primary").set(fair.primaries * f64::from(summary.slots));
    gauge!(name, "role" => "any").set(fair.copies * f64::from(summary.slots));
}

fn writes(statistics: &Statistics) {
    let [clients, _] = statistics.requests.totals();
    count(
        "ringcached_writes_retried_total",
        "Times that a write was sent again, because a node did not answer or acknowledge it",
        clients.writes_retried,
    );
    set(
        "ringcached_removals_pending",
        "Keys whose set or delete has failed on this node, and that it has yet to remove",
        statistics.removals.len() as f64,
    );
    count(
        "ringcached_removals_dropped_total",
        "Failed sets and deletes that may have left an old value, because too many were pending",
        statistics.removals.dropped(),
    );
}

fn reads(statistics: &Statistics) {
    let [clients, _] = statistics.requests.totals();
    let name = "ringcached_reads_from_copies_total";
    describe_counter!(name, "Reads that this node answered although it is not their primary");
    counter!(name, "copy" => "replica").absolute(clients.reads_from_replica);
    counter!(name, "copy" => "mirror").absolute(clients.reads_from_mirror);
    count(
        "ringcached_reads_forwarded_total",
        "Reads from this node's clients that were forwarded to another node",
        clients.reads_forwarded,
    );
    count(
        "ringcached_reads_revalidated_total",
        "Forwarded reads whose value was not sent again, because a mirror had it",
        clients.reads_revalidated,
    );
    count(
        "ringcached_mirror_invalidations_total",
        "Invalidations that writes on this node sent to mirrors on other nodes",
        clients.mirror_invalidations,
    );
    set(
        "ringcached_mirrors",
        "Hot items that this node mirrors",
        statistics.mirrors.count() as f64,
    );
    set(
        "ringcached_mirror_bytes",
        "Memory used for mirrors, which counts towards the memory limit",
        statistics.memory.mirror_bytes() as f64,
    );
}

fn traffic(statistics: &Statistics) {
    let sent = statistics.peers.sent_bytes();
    let name = "ringcached_link_sent_bytes_total";
    describe_counter!(name, "Bytes sent to other nodes, by whether they are in this node's zone");
    counter!(name, "to" => "same_zone").absolute(sent.in_zone);
    counter!(name, "to" => "other_zone").absolute(sent.across_zones);
}

fn failovers(statistics: &Statistics) {
    let (failovers, last_wait) = statistics.failovers.counts();
    count(
        "ringcached_failovers_total",
        "Failovers in which this node took over slots from a failed or stopped node",
        failovers,
    );
    set(
        "ringcached_last_failover_duration_seconds",
        "Time from detecting a failed node to serving its keys, in the most recent failover",
        last_wait.as_secs_f64(),
    );
    set(
        "ringcached_slots_in_failover",
        "Slots that this node is still taking over from failed nodes, whose requests are waiting",
        statistics.authority.held_back().len().into(),
    );
}

fn ring_change(statistics: &Statistics) {
    let current = statistics.overviews.last().ring_phase();
    set(
        "ringcached_ring_changing",
        "Whether a ring change is in progress",
        u8::from(current.is_some_and(|phase| phase != RingPhase::Settled)).into(),
    );
    let name = "ringcached_ring_phase";
    describe_gauge!(name, "Phase of the ring change: 1 for the current one, 0 for the others");
    for phase in RingPhase::ALL {
        gauge!(name, "phase" => phase.to_string()).set(u8::from(current == Some(phase)));
    }
    let shares_done =
        statistics.repairs.transfers.progress().into_iter().map(|transfer| transfer.share_done);
    set(
        "ringcached_transfer_progress_ratio",
        "Progress of this node's slowest outgoing transfer, from 0 to 1; 1 if there is none",
        shares_done.fold(1.0, f64::min),
    );
}

fn transfers(statistics: &Statistics) {
    let (items, bytes) = statistics.repairs.transfers.counts();
    count(
        "ringcached_transferred_items_total",
        "Items sent to other nodes for rebalancing and repair",
        items,
    );
    count(
        "ringcached_transferred_bytes_total",
        "Bytes sent to other nodes for rebalancing and repair",
        bytes,
    );
    let (opened, _) = statistics.peers.breakers().counts();
    count(
        "ringcached_breakers_opened_total",
        "Times a circuit breaker opened because another node did not answer reads",
        opened,
    );
    let is_paused = u8::from(statistics.repairs.transfers.is_paused());
    set("ringcached_transfers_paused", "Whether transfers are paused", is_paused.into());
    let syncs = statistics.repairs.sync_counters.counts();
    let compared = syncs.slots_compared;
    let differing = syncs.slots_differing;
    count("ringcached_slots_compared_total", "Slots compared with other owners", compared);
    count("ringcached_slots_differing_total", "Compared slots that differed", differing);
    count(
        "ringcached_items_repaired_total",
        "Items that anti-entropy sent to owners that were missing them",
        syncs.items_repaired,
    );
    let name = "ringcached_items_dropped_total";
    describe_counter!(
        name,
        "Items dropped because they may have been overwritten while this node was away, or in a remote"
    );
    for reason in DropReason::ALL {
        counter!(name, "reason" => reason.name())
            .absolute(statistics.store.retirement().dropped(reason));
    }
    counter!(name, "reason" => "remote").absolute(statistics.repairs.purges.dropped_for_remotes());
    set(
        "ringcached_slots_hidden",
        "Slots whose older items miss until a node that is down returns",
        statistics.repairs.purges.hidden_slots() as f64,
    );
}

fn members(statistics: &Statistics) {
    describe_gauge!(
        "ringcached_member_up",
        "Whether this node can reach a member, including itself; a dead one stays at 0 until it is \
         replaced or dismissed"
    );
    describe_gauge!("ringcached_member_info", "Health and state of a member; always 1");
    describe_gauge!(
        "ringcached_member_clock_ahead_seconds",
        "How far a member's clock is ahead of most others"
    );
    describe_gauge!("ringcached_peer_round_trip_seconds", "Round-trip time to another node");
    describe_gauge!("ringcached_peer_calls", "Requests in flight to another node");
    describe_counter!(
        "ringcached_peer_calls_failed_total",
        "Messages that another node refused or did not answer"
    );
    describe_gauge!(
        "ringcached_peer_stale_slots",
        "Slots in which another node has missed a write"
    );
    describe_gauge!(
        "ringcached_peer_breaker_open",
        "Whether the circuit breaker for another node is open, so that reads skip it"
    );
    let overview = statistics.overviews.last();
    let Some(me) = &overview.info else { return };
    member(me, "alive", true);
    for (node, other) in overview.members.iter().filter(|&(node, _)| node != me.node) {
        let name = overview.members.name(node);
        peer(node, &name, other, statistics);
    }
    for dead in
        statistics.departures.locked().dead().filter(|dead| !overview.is_up(NodeId(dead.node_id)))
    {
        gauge!("ringcached_member_up", "member" => dead.name.clone()).set(0);
    }
    for (node, ahead_ms) in statistics.peers.wall_clocks().ahead_ms(me.node) {
        gauge!("ringcached_member_clock_ahead_seconds", "member" => overview.name(node))
            .set(ahead_ms as f64 / 1000.0);
    }
}

fn member(info: &NodeInfo, health: &'static str, is_up: bool) {
    let name = info.name.to_string();
    gauge!("ringcached_member_up", "member" => name.clone()).set(u8::from(is_up));
    let labels = vec![
        Label::new("member", name),
        Label::new("health", health),
        Label::new("state", info.state.to_string()),
        Label::new("zone", info.zone.to_string()),
        Label::new("address", info.client.to_string()),
    ];
    gauge!("ringcached_member_info", labels).set(1.0);
}

fn peer(node: NodeId, name: &str, other: &Member, statistics: &Statistics) {
    let health = other.liveness.name();
    let peer = statistics.peers.get(node);
    let is_linked = peer.as_ref().is_some_and(|peer| peer.is_linked());
    if let Some(info) = &other.info {
        member(info, health, other.is_live() && is_linked);
    }
    let labels = || vec![Label::new("peer", name.to_owned())];
    if let Some(peer) = &peer {
        counter!("ringcached_peer_calls_failed_total", labels()).absolute(peer.failed_calls());
    }
    if is_linked && let Some(peer) = peer {
        gauge!("ringcached_peer_round_trip_seconds", labels()).set(peer.round_trip());
        gauge!("ringcached_peer_calls", labels()).set(peer.calls() as f64);
    }
    gauge!("ringcached_peer_stale_slots", labels()).set(statistics.repairs.stale.count(node));
    let is_open = statistics.peers.breakers().is_open(node);
    gauge!("ringcached_peer_breaker_open", labels()).set(u8::from(is_open));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statistics::metrics::render;
    use crate::tests::node_of;
    use ringcached_calls::ClusterOverview;
    use ringcached_cluster::{Fitness, HeldSecrets, MemberEvent, NodeState};
    use ringcached_protocol::item::Version;
    use ringcached_replication::TransferProgress;
    use ringcached_replication::testing::START_MS;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::time::Duration;

    fn info(node: NodeId) -> NodeInfo {
        NodeInfo {
            node,
            name: format!("cache-{}", node.0).into(),
            generation: 1,
            sequence: 1,
            client: "10.0.0.1:11211".into(),
            peer: "10.0.0.1:7946".parse().unwrap(),
            rpc_port: 7947,
            admin: None,
            zone: "eu-1a".into(),
            weight: 1,
            state: NodeState::Serving,
            serves_since: START_MS,
            is_warm: false,
            saved_ring: 0,
            keeps_items: false,
            has_leftovers: false,
            flush_floor: Version::ZERO,
            build: "0.1.0".into(),
            fitness: Fitness::Fit,
            secrets: HeldSecrets::default(),
            configured: ringcached_cluster::ClusterSettings::with_copies(2),
            newer_fields: Box::default(),
        }
    }

    #[test]
    fn a_scrape_among_a_hundred_nodes_is_small() {
        let me = NodeId(0);
        let node = node_of(&[me, NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        let parts = &node.replication;
        let mut overview = ClusterOverview { info: Some(info(me)), ..ClusterOverview::default() };
        for node in 1..100 {
            let event = MemberEvent::NodeInfo(info(NodeId(node)));
            drop(overview.members.apply(&event, Duration::ZERO));
        }
        parts.overviews.set(overview);
        let text = render(&node.statistics, parts.clock.now());
        assert_eq!(text.matches("ringcached_member_info{").count(), 100);
        assert!(text.len() < 1_000_000, "{} bytes", text.len());
    }

    /// The value of one series, named with its labels.
    fn value(text: &str, series: &str) -> String {
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {series} in {text}")).to_owned()
    }

    #[test]
    fn a_ring_change_shows_its_phase_and_progress() {
        let me = NodeId(0);
        let node = node_of(&[me, NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        let parts = &node.replication;
        let show = |phase| {
            parts.overviews.set(ClusterOverview { phase, ..ClusterOverview::default() });
            let text = render(&node.statistics, parts.clock.now());
            let phases =
                RingPhase::ALL.map(|phase| format!("ringcached_ring_phase{{phase=\"{phase}\"}}"));
            let progress = value(&text, "ringcached_transfer_progress_ratio");
            [phases.map(|series| value(&text, &series)).join(" "), progress]
        };
        assert_eq!(show(Some(RingPhase::Settled)), ["1 0 0 0 0", "1"]);
        let progress = |to, share_done| TransferProgress {
            share_done,
            ..TransferProgress::new(NodeId(to), 9)
        };
        parts.repairs.transfers.begin([progress(1, 0.25), progress(2, 0.5)].into_iter());
        assert_eq!(show(Some(RingPhase::Fill)), ["0 0 1 0 0", "0.25"]);
    }

    #[test]
    fn the_fair_number_of_slots_follows_the_weights() {
        let me = NodeId(0);
        let other = NodeId(1);
        let node = node_of(&[me, other], &Arc::new(AtomicU64::new(START_MS)));
        let parts = &node.replication;
        let mut overview = ClusterOverview { info: Some(info(me)), ..ClusterOverview::default() };
        // The last node is on no ring yet.
        for info in [NodeInfo { weight: 3, ..info(other) }, info(NodeId(2))] {
            drop(overview.members.apply(&MemberEvent::NodeInfo(info), Duration::ZERO));
        }
        parts.overviews.set(overview);
        let text = render(&node.statistics, parts.clock.now());
        let slots: u32 = value(&text, "ringcached_slots").parse().unwrap();
        let fair =
            ["primary", "any"].map(|role| format!("ringcached_slots_fair{{role=\"{role}\"}}"));
        // With two copies on two nodes, each node has all slots.
        assert_eq!(
            fair.map(|series| value(&text, &series)),
            [slots / 4, slots].map(|count| count.to_string())
        );
    }
}
