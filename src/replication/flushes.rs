//! Applies flushes to this node, and encodes them for the others. Waiting for those is up to the caller.
//!
//! A flush takes two rounds. The first proposes a floor, and each node raises it above all
//! its own versions. The second spreads the highest of those floors. One round would not do, because
//! every flush moves the versions ahead of the time: while one application's flush is on its way, no
//! node can tell how high the versions of another application's items are elsewhere.

use crate::cluster_clock::ClusterClock;
use crate::copies::journal_wait::JournalWait;
use crate::repair::Repairs;
use crate::router::SharedView;
use ringcached_access::KeyPrefixes;
use ringcached_calls::{Completion, Peers};
use ringcached_protocol::item::{KEY_BYTES_MAX, Timestamp, VERSION_UNIX_MS_MAX, Version};
use ringcached_recovery::JournalQueue;
use ringcached_remotes::Remotes;
use ringcached_ring::NodeId;
use ringcached_store::{FullWalk, Store};
use ringcached_sync::Locked;
use ringcached_telemetry::Clock;
use ringcached_wire::{Flush, FlushProposal, KeyChange, Message, PrefixFlush, QueuedChange};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// How long a proposal is valid. It takes longer than that to declare its receiver down, and so the
/// client is still waiting for its reply.
const PROPOSAL_MS: u64 = 1000;

/// An estimate of the flushed items looks at this many regions of the store, for a few milliseconds.
const SAMPLED_SCANS: usize = 32;

/// Carries out the flushes of this node's clients, of other nodes and of other clusters.
pub struct Flushes {
    /// The delayed flushes of prefixes: at most one for each set of them that rights are limited to.
    scheduled: Mutex<Vec<(KeyPrefixes, Timestamp)>>,
    /// The highest floor for all items that was announced to the other nodes, or is being announced.
    announced_floor: AtomicU64,
    /// When the last `flush_all` of a client takes or took effect, and the address of that client.
    last_by_client: Mutex<Option<(Timestamp, Option<SocketAddr>)>>,
    store: Arc<Store>,
    view: SharedView,
    clock: Arc<Clock>,
    cluster_clock: ClusterClock,
    peers: Arc<Peers>,
    journal: Arc<JournalQueue<JournalWait>>,
    remotes: Arc<Remotes>,
    repairs: Arc<Repairs>,
}

impl Flushes {
    pub(crate) fn new(
        store: &Arc<Store>,
        view: &SharedView,
        clock: &Arc<Clock>,
        peers: &Arc<Peers>,
        journal: &Arc<JournalQueue<JournalWait>>,
        remotes: &Arc<Remotes>,
        repairs: &Arc<Repairs>,
    ) -> Self {
        Self {
            scheduled: Mutex::default(),
            announced_floor: AtomicU64::new(0),
            last_by_client: Mutex::default(),
            store: Arc::clone(store),
            view: view.clone(),
            clock: Arc::clone(clock),
            cluster_clock: ClusterClock::new(clock, store),
            peers: Arc::clone(peers),
            journal: Arc::clone(journal),
            remotes: Arc::clone(remotes),
            repairs: Arc::clone(repairs),
        }
    }

    /// Flushes keys for a client, now or at a later time. That replaces a flush of the same keys that
    /// is still to come. Returns none if the time has not come yet.
    pub fn for_client(
        &self,
        keys: &KeyPrefixes,
        at: Timestamp,
        now: Timestamp,
    ) -> Option<FlushOrder> {
        let store = &self.store;
        if keys.are_all() {
            self.remotes
                .queue_flush(store.versions().version_time(at), store.versions().version_time(now));
            return Some(self.of_all(store.flushes().flush(at, now)?));
        }
        // One that is due must not be replaced.
        self.run_due(now);
        let mut scheduled = self.scheduled.locked();
        scheduled.retain(|(other, _)| other != keys);
        if at > now {
            scheduled.push((keys.clone(), at));
            return None;
        }
        drop(scheduled);
        Some(self.of_prefixes(keys, KeyChange::Flush, now))
    }

    /// Flushes keys for the sake of another cluster. No region is told of it.
    pub fn for_remote(&self, keys: &KeyPrefixes, now: Timestamp) -> FlushOrder {
        if !keys.are_all() {
            return self.of_prefixes(keys, KeyChange::FlushFromRemote, now);
        }
        let floor = self.store.flushes().next_floor(now);
        self.store.flushes().raise_floor(floor);
        self.remotes.queue_drop(self.store.versions().version_time(now));
        self.of_all(floor)
    }

    fn of_all(&self, floor: Version) -> FlushOrder {
        self.journal.add_flush(&[b""]);
        FlushOrder { keys: KeyPrefixes::ALL, floor, queued: None }
    }

    fn of_prefixes(&self, keys: &KeyPrefixes, change: KeyChange, now: Timestamp) -> FlushOrder {
        let store = &self.store;
        let prefixes: Vec<&[u8]> = keys.iter().collect();
        let mut queued = None;
        for prefix in &prefixes {
            queued =
                self.remotes.queue(prefix, change, store.versions().version_time(now)).or(queued);
        }
        self.journal.add_flush(&prefixes);
        let floor = store.flushes().flush_prefixes(&prefixes, store.flushes().next_floor(now));
        FlushOrder { keys: keys.clone(), floor, queued }
    }

    /// The terms of a first round that begins now.
    pub fn proposal(&self, order: &FlushOrder) -> FlushProposal {
        let deadline_ms = self.cluster_clock.unix_ms() + PROPOSAL_MS;
        FlushProposal { deadline_ms, queued: order.queued }
    }

    /// Takes over the floor that another node has chosen, if it is higher.
    pub fn raise(&self, order: &mut FlushOrder, floor: Version) {
        order.floor = order.floor.max(floor);
        self.apply(&order.floors());
    }

    /// Sends a flush to these nodes: its first round with a `proposal`, and its second without.
    pub fn send(
        &self,
        order: &FlushOrder,
        proposal: Option<FlushProposal>,
        to: &[NodeId],
    ) -> Arc<Completion> {
        // A node may have gone down since the flush began.
        self.journal.add_flush(&order.keys.iter().collect::<Vec<_>>());
        if order.keys.are_all() {
            self.mark_announced(order.floor);
        }
        let floors = &order.floors();
        self.peers
            .call_all(to, self.clock.now(), |call| Message::Flush(Flush { call, floors, proposal }))
    }

    /// Tells the other nodes without waiting for them. Their controllers see to the second round.
    pub fn announce(&self, order: &FlushOrder) {
        let others: Vec<NodeId> = self.peers.all().iter().map(|peer| peer.node).collect();
        self.send(order, Some(self.proposal(order)), &others);
    }

    /// Tells `status` and the metrics of a flush for another cluster, before it begins. Returns the line for the log.
    pub fn report_remote_drop(&self, keys: &KeyPrefixes, reason: &str) -> String {
        let items = self.estimate_items(keys, self.clock.now());
        self.repairs.purges.count_for_remote(items);
        self.repairs.drops.add_estimate(items, reason, self.clock.now());
        format!("dropping {keys}, about {items} items, because {reason}")
    }

    /// About how many items the cluster has with these keys, judging by a sample of this node's.
    fn estimate_items(&self, keys: &KeyPrefixes, now: Timestamp) -> u64 {
        let mut walk = FullWalk::default();
        let mut sampled = 0;
        let mut covered = 0;
        for _ in 0..SAMPLED_SCANS {
            let has_more = self.store.replica().list(&mut walk, now, |_, key, item| {
                if !item.is_tombstone() {
                    sampled += 1;
                    covered += u64::from(keys.cover(key.bytes()));
                }
            });
            if !has_more {
                break;
            }
        }
        let here = self.store.stats().items * covered / u64::max(sampled, 1);
        let view = self.view.load();
        let nodes = view.roster().on_read_ring().count() as u64;
        here * nodes / nodes.min(view.settings().copies.into()).max(1)
    }

    /// Carries out the delayed flushes of prefixes whose time has come.
    pub fn run_due(&self, now: Timestamp) {
        for (keys, _) in self.scheduled.locked().extract_if(.., |(_, at)| *at <= now) {
            self.announce(&self.of_prefixes(&keys, KeyChange::Flush, now));
        }
    }

    /// Applies another node's list of floors. Returns false, and applies nothing, if it is invalid.
    pub fn apply(&self, list: &[u8]) -> bool {
        let Some(mut floors) = decode_floors(list) else { return false };
        for (_, floor) in floors.extract_if(.., |(prefix, _)| prefix.is_empty()) {
            self.apply_floor(floor);
        }
        self.store.flushes().raise_prefix_floors(&floors);
        true
    }

    /// Applies the first round of a flush. Returns this node's floor, unless the proposal is late or invalid.
    pub(crate) fn answer_proposal(
        &self,
        from: NodeId,
        list: &[u8],
        proposal: FlushProposal,
    ) -> Option<Version> {
        let time = self.cluster_clock.now();
        if time.unix_ms() > proposal.deadline_ms {
            self.apply(list);
            return None;
        }
        let floors = decode_floors(list)?;
        let prefixes: Vec<&[u8]> = floors.iter().map(|&(prefix, _)| prefix).collect();
        self.journal.add_flush(&prefixes);
        if let Some(queued) = proposal.queued {
            for prefix in &prefixes {
                self.remotes.keep(from, prefix, queued, time);
            }
        }
        let least = floors.first().map_or(Version::ZERO, |&(_, floor)| floor);
        if prefixes.iter().any(|prefix| prefix.is_empty()) {
            let floor = least.max(self.store.versions().last_version());
            // The controller spreads it if the second round never comes.
            self.apply_floor(least);
            self.store.flushes().raise_floor(floor);
            return Some(floor);
        }
        Some(self.store.flushes().flush_prefixes(&prefixes, least))
    }

    /// Applies a flush of all items that another node announced, unless no valid clock can have made
    /// its version.
    pub fn apply_floor(&self, floor: Version) {
        if floor.unix_ms() <= VERSION_UNIX_MS_MAX {
            self.mark_announced(floor);
            self.store.flushes().raise_floor(floor);
        }
    }

    /// The list that tells the other nodes of this floor for all items, unless they have been told.
    pub fn take_announcement(&self, floor: Version) -> Option<Vec<u8>> {
        (floor > self.mark_announced(floor)).then(|| {
            self.journal.add_flush(&[b""]);
            encode(&KeyPrefixes::ALL, floor)
        })
    }

    /// Returns the highest floor that was announced before.
    fn mark_announced(&self, floor: Version) -> Version {
        Version(self.announced_floor.fetch_max(floor.0, Ordering::AcqRel))
    }

    /// Remembers who has flushed all items, for `status`.
    pub fn set_last_by_client(&self, at: Timestamp, client: Option<SocketAddr>) {
        *self.last_by_client.locked() = Some((at, client));
    }

    /// What was [set](Self::set_last_by_client) last.
    pub fn last_by_client(&self) -> Option<(Timestamp, Option<SocketAddr>)> {
        *self.last_by_client.locked()
    }
}

/// A flush that this node has applied.
#[derive(Debug)]
pub struct FlushOrder {
    keys: KeyPrefixes,
    floor: Version,
    queued: Option<QueuedChange>,
}

impl FlushOrder {
    fn floors(&self) -> Vec<u8> {
        encode(&self.keys, self.floor)
    }
}

/// The list of one floor for all these keys.
fn encode(keys: &KeyPrefixes, floor: Version) -> Vec<u8> {
    let mut list = Vec::new();
    keys.iter().for_each(|prefix| PrefixFlush { prefix, floor }.append_to(&mut list));
    list
}

/// Encodes the floors of prefixes that were raised since the store had counted this many `flushes`.
pub fn encode_floors_since(store: &Store, flushes: u64) -> Vec<u8> {
    let mut list = Vec::new();
    store.flushes().prefix_floors_since(flushes, &mut |prefix, floor| {
        PrefixFlush { prefix, floor }.append_to(&mut list);
    });
    list
}

/// Reads a list of floors. Returns none if no valid clock or key can have led to one of them.
#[must_use]
pub fn decode_floors(list: &[u8]) -> Option<Vec<(&[u8], Version)>> {
    PrefixFlush::read_list(list)
        .map(|PrefixFlush { prefix, floor }| {
            let is_valid = floor.unix_ms() <= VERSION_UNIX_MS_MAX && prefix.len() <= KEY_BYTES_MAX;
            is_valid.then_some((prefix, floor))
        })
        .collect()
}
