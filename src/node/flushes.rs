//! Applies flushes to this node, and words them for the others. Waiting for those is up to the caller.
//!
//! A flush takes two rounds. The first proposes a floor, and each node raises it above all
//! its own versions. The second spreads the highest of those floors. One round would not do, because
//! every flush moves the versions ahead of the time: while one application's flush is on its way, no
//! node can tell how high the versions of another application's items are elsewhere.

use crate::peers::completion::Completion;
use crate::shared::Shared;
use crate::users::KeyPrefixes;
use ringcached_protocol::item::{KEY_BYTES_MAX, Timestamp, VERSION_UNIX_MS_MAX, Version};
use ringcached_ring::NodeId;
use ringcached_store::{FullWalk, Store};
use ringcached_sync::Locked;
use ringcached_wire::{Flush, FlushProposal, KeyChange, Message, PrefixFlush, QueuedChange};
use std::sync::Arc;

/// How long a proposal is valid. It takes longer than that to declare its receiver down, and so the
/// client is still waiting for its reply.
const PROPOSAL_MS: u64 = 1000;

/// An estimate of the flushed items looks at this many regions of the store, for a few milliseconds.
const SAMPLED_SCANS: usize = 32;

/// A flush that this node has applied.
#[derive(Debug)]
pub(crate) struct FlushOrder {
    keys: KeyPrefixes,
    floor: Version,
    queued: Option<QueuedChange>,
}

impl FlushOrder {
    /// Flushes keys for a client, now or at a later time. That replaces a flush of the same keys that
    /// is still to come. Returns none if the time has not come yet.
    pub(crate) fn for_client(
        shared: &Shared,
        keys: &KeyPrefixes,
        at: Timestamp,
        now: Timestamp,
    ) -> Option<Self> {
        let store = &shared.store;
        if keys.are_all() {
            shared.remotes.queue_flush(store.version_time(at), store.version_time(now));
            return Some(Self::of_all(shared, store.flush(at, now)?));
        }
        // One that is due must not be replaced.
        run_due(shared, now);
        let mut scheduled = shared.scheduled_flushes.locked();
        scheduled.retain(|(other, _)| other != keys);
        if at > now {
            scheduled.push((keys.clone(), at));
            return None;
        }
        drop(scheduled);
        Some(Self::of_prefixes(shared, keys, KeyChange::Flush, now))
    }

    /// Flushes keys for the sake of another cluster. No region is told of it.
    pub(crate) fn for_remote(shared: &Shared, keys: &KeyPrefixes, now: Timestamp) -> Self {
        if !keys.are_all() {
            return Self::of_prefixes(shared, keys, KeyChange::FlushFromRemote, now);
        }
        let floor = shared.store.next_floor(now);
        shared.store.raise_floor(floor);
        shared.remotes.queue_drop(shared.store.version_time(now));
        Self::of_all(shared, floor)
    }

    fn of_all(shared: &Shared, floor: Version) -> Self {
        shared.cluster.journal.add_flush(&[b""]);
        Self { keys: KeyPrefixes::ALL, floor, queued: None }
    }

    fn of_prefixes(shared: &Shared, keys: &KeyPrefixes, change: KeyChange, now: Timestamp) -> Self {
        let store = &shared.store;
        let prefixes: Vec<&[u8]> = keys.iter().collect();
        let mut queued = None;
        for prefix in &prefixes {
            queued = shared.remotes.queue(prefix, change, store.version_time(now)).or(queued);
        }
        shared.cluster.journal.add_flush(&prefixes);
        let floor = store.flush_prefixes(&prefixes, store.next_floor(now));
        Self { keys: keys.clone(), floor, queued }
    }

    /// The terms of a first round that begins now.
    pub(crate) fn proposal(&self, shared: &Shared) -> FlushProposal {
        let deadline_ms = shared.cluster_time().unix_ms() + PROPOSAL_MS;
        FlushProposal { deadline_ms, queued: self.queued }
    }

    /// Takes over the floor that another node has chosen, if it is higher.
    pub(crate) fn raise(&mut self, shared: &Shared, floor: Version) {
        self.floor = self.floor.max(floor);
        apply(shared, &self.floors());
    }

    /// Calls these nodes.
    pub(crate) fn send(
        &self,
        shared: &Shared,
        proposal: Option<FlushProposal>,
        to: &[NodeId],
    ) -> Arc<Completion> {
        // A node may have gone down since the flush began.
        shared.cluster.journal.add_flush(&self.keys.iter().collect::<Vec<_>>());
        if self.keys.are_all() {
            shared.cluster.note_flush_announced(self.floor);
        }
        let floors = &self.floors();
        shared
            .cluster
            .call_all(to, shared.now(), |call| Message::Flush(Flush { call, floors, proposal }))
    }

    /// Tells the other nodes without waiting for them. Their controllers see to the second round.
    pub(crate) fn announce(&self, shared: &Shared) {
        let others: Vec<NodeId> = shared.cluster.peers.all().iter().map(|peer| peer.node).collect();
        self.send(shared, Some(self.proposal(shared)), &others);
    }

    fn floors(&self) -> Vec<u8> {
        encode(&self.keys, self.floor)
    }
}

/// Tells `status` and the metrics of a flush for another cluster, before it begins. Returns the line for the log.
pub(crate) fn report_remote_drop(shared: &Shared, keys: &KeyPrefixes, reason: &str) -> String {
    let items = estimate_items(shared, keys, shared.now());
    shared.cluster.purges.count_for_remote(items);
    shared.drops.add_estimate(items, reason, shared.now());
    format!("dropping {keys}, about {items} items, because {reason}")
}

/// About how many items the cluster has with these keys, judging by a sample of this node's.
fn estimate_items(shared: &Shared, keys: &KeyPrefixes, now: Timestamp) -> u64 {
    let mut walk = FullWalk::default();
    let mut sampled = 0;
    let mut covered = 0;
    for _ in 0..SAMPLED_SCANS {
        let has_more = shared.store.list(&mut walk, now, |_, key, item| {
            if !item.is_tombstone() {
                sampled += 1;
                covered += u64::from(keys.cover(key.bytes()));
            }
        });
        if !has_more {
            break;
        }
    }
    let here = shared.store.stats().items * covered / u64::max(sampled, 1);
    let view = shared.view.load();
    let nodes = view.roster().on_read_ring().count() as u64;
    here * nodes / nodes.min(view.settings().copies.into()).max(1)
}

/// Carries out the delayed flushes of prefixes whose time has come.
pub(crate) fn run_due(shared: &Shared, now: Timestamp) {
    for (keys, _) in shared.scheduled_flushes.locked().extract_if(.., |(_, at)| *at <= now) {
        FlushOrder::of_prefixes(shared, &keys, KeyChange::Flush, now).announce(shared);
    }
}

/// Applies another node's list of floors. Returns false, and applies nothing, if it is invalid.
pub(crate) fn apply(shared: &Shared, list: &[u8]) -> bool {
    let Some(mut floors) = decode(list) else { return false };
    for (_, floor) in floors.extract_if(.., |(prefix, _)| prefix.is_empty()) {
        shared.apply_flush(floor);
    }
    shared.store.raise_prefix_floors(&floors);
    true
}

/// Applies the first round of a flush. Returns this node's floor, unless the proposal is late or invalid.
pub(crate) fn answer_proposal(
    shared: &Shared,
    from: NodeId,
    list: &[u8],
    proposal: FlushProposal,
) -> Option<Version> {
    let time = shared.cluster_time();
    if time.unix_ms() > proposal.deadline_ms {
        apply(shared, list);
        return None;
    }
    let floors = decode(list)?;
    let prefixes: Vec<&[u8]> = floors.iter().map(|&(prefix, _)| prefix).collect();
    shared.cluster.journal.add_flush(&prefixes);
    if let Some(queued) = proposal.queued {
        for prefix in &prefixes {
            shared.remotes.keep(from, prefix, queued, time);
        }
    }
    let least = floors.first().map_or(Version::ZERO, |&(_, floor)| floor);
    if prefixes.iter().any(|prefix| prefix.is_empty()) {
        let floor = least.max(shared.store.last_version());
        // The controller spreads it if the second round never comes.
        shared.apply_flush(least);
        shared.store.raise_floor(floor);
        return Some(floor);
    }
    Some(shared.store.flush_prefixes(&prefixes, least))
}

/// The list of one floor for all these keys.
pub(crate) fn encode(keys: &KeyPrefixes, floor: Version) -> Vec<u8> {
    let mut list = Vec::new();
    keys.iter().for_each(|prefix| PrefixFlush { prefix, floor }.append_to(&mut list));
    list
}

/// The list of what [`Store::prefix_floors_since`] shows.
pub(crate) fn encode_since(store: &Store, flushes: u64) -> Vec<u8> {
    let mut list = Vec::new();
    store.prefix_floors_since(flushes, &mut |prefix, floor| {
        PrefixFlush { prefix, floor }.append_to(&mut list);
    });
    list
}

/// Reads a list of floors. Returns none if no valid clock or key can have led to one of them.
pub(crate) fn decode(list: &[u8]) -> Option<Vec<(&[u8], Version)>> {
    PrefixFlush::read_list(list)
        .map(|PrefixFlush { prefix, floor }| {
            let is_valid = floor.unix_ms() <= VERSION_UNIX_MS_MAX && prefix.len() <= KEY_BYTES_MAX;
            is_valid.then_some((prefix, floor))
        })
        .collect()
}
