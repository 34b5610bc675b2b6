//! Applies flushes to this node, and encodes them for the others. Waiting for those is up to the caller.
//!
//! A flush takes two rounds. The first proposes a floor, and each node raises it above all
//! its own versions. The second spreads the highest of those floors. One round would not do, because
//! every flush moves the versions ahead of the time: while one application's flush is on its way, no
//! node can tell how high the versions of another application's items are elsewhere.
//!
//! A proxy repeats a flush that has failed, and applications go on writing meanwhile. Such a *late* flush takes
//! the same two rounds, but below its floor it spares the items that were created after the proxy accepted it.
//! So it removes nothing new however often it is sent.

use crate::cluster_clock::ClusterClock;
use crate::copies::journal_wait::JournalWait;
use crate::mirrors::Mirrors;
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

/// A proxy's estimate of the time at which it has accepted a flush varies by less than this between attempts.
const SAME_FLUSH_MS: u64 = 1000;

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
    mirrors: Arc<Mirrors>,
}

impl Flushes {
    #[expect(clippy::too_many_arguments, reason = "it keeps a handle of each")]
    pub(crate) fn new(
        store: &Arc<Store>,
        view: &SharedView,
        clock: &Arc<Clock>,
        peers: &Arc<Peers>,
        journal: &Arc<JournalQueue<JournalWait>>,
        remotes: &Arc<Remotes>,
        repairs: &Arc<Repairs>,
        mirrors: &Arc<Mirrors>,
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
            mirrors: Arc::clone(mirrors),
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

    /// Whether a [late flush](Self::late) of these keys is news to this node.
    pub fn is_new(&self, keys: &KeyPrefixes, created_before: Timestamp) -> bool {
        let known = |prefix| self.store.flushes().late_flush_of(prefix);
        keys.iter().any(|prefix| known(prefix).after_ms(SAME_FLUSH_MS) < created_before)
    }

    /// Flushes the items that were created before a past time of the clock of versions, and those that have
    /// been derived from them.
    pub fn late(
        &self,
        keys: &KeyPrefixes,
        created_before: Timestamp,
        now: Timestamp,
    ) -> FlushOrder {
        let prefixes: Vec<&[u8]> = keys.iter().collect();
        let mut queued = None;
        // Remotes know no late flush, so each one that they get empties them.
        if self.is_new(keys, created_before) {
            let time = self.store.versions().version_time(now);
            if keys.are_all() {
                self.remotes.queue_flush(time, time);
            } else {
                queued = self.queue_for_remotes(&prefixes, KeyChange::Flush, now);
            }
        }
        let floor = self.apply_late(&prefixes, created_before, Version::ZERO);
        FlushOrder { keys: keys.clone(), floor, queued, created_before: Some(created_before) }
    }

    /// Returns a floor above all versions of this node, and above `least`.
    fn apply_late(&self, prefixes: &[&[u8]], created_before: Timestamp, least: Version) -> Version {
        self.journal.add_flush(prefixes);
        // Most of the items lie below an ordinary floor, which gossip spreads and warm files keep.
        let written_before = Version::start_of(created_before).predecessor();
        self.raise_floors(prefixes.iter().map(|&prefix| (prefix, written_before)).collect());
        let floor = self.store.flushes().flush_late(prefixes, created_before, least);
        // A mirror doesn't know when its item was created.
        self.mirrors.invalidate_all();
        floor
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
        FlushOrder { keys: KeyPrefixes::ALL, floor, queued: None, created_before: None }
    }

    fn of_prefixes(&self, keys: &KeyPrefixes, change: KeyChange, now: Timestamp) -> FlushOrder {
        let store = &self.store;
        let prefixes: Vec<&[u8]> = keys.iter().collect();
        let queued = self.queue_for_remotes(&prefixes, change, now);
        self.journal.add_flush(&prefixes);
        let floor = store.flushes().flush_prefixes(&prefixes, store.flushes().next_floor(now));
        FlushOrder { keys: keys.clone(), floor, queued, created_before: None }
    }

    /// Returns the last entry.
    fn queue_for_remotes(
        &self,
        prefixes: &[&[u8]],
        change: KeyChange,
        now: Timestamp,
    ) -> Option<QueuedChange> {
        let time = self.store.versions().version_time(now);
        prefixes.iter().fold(None, |last, prefix| self.remotes.queue(prefix, change, time).or(last))
    }

    /// The terms of a first round that begins now.
    pub fn proposal(&self, order: &FlushOrder) -> FlushProposal {
        let deadline_ms = self.cluster_clock.unix_ms() + PROPOSAL_MS;
        FlushProposal { deadline_ms, queued: order.queued }
    }

    /// Takes over the floor that another node has chosen, if it is higher.
    pub fn raise(&self, order: &mut FlushOrder, floor: Version) {
        order.floor = order.floor.max(floor);
        if let Some(created_before) = order.created_before {
            self.apply_late(&order.keys.iter().collect::<Vec<_>>(), created_before, order.floor);
        } else {
            self.apply(&order.floors());
        }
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
        if order.created_before.is_some() {
            // It may have filled a mirror from a primary that was still to hear of the first round.
            self.mirrors.invalidate_all();
        } else if order.keys.are_all() {
            self.mark_announced(order.floor);
        }
        let floors = &order.floors();
        let created_before_ms = order.created_before.map(Timestamp::unix_ms);
        self.peers.call_all(to, self.clock.now(), |call| {
            Message::Flush(Flush { call, floors, proposal, created_before_ms })
        })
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
        decode_floors(list).map(|floors| self.raise_floors(floors)).is_some()
    }

    fn raise_floors(&self, mut floors: Vec<(&[u8], Version)>) {
        for (_, floor) in floors.extract_if(.., |(prefix, _)| prefix.is_empty()) {
            self.apply_floor(floor);
        }
        self.store.flushes().raise_prefix_floors(&floors);
    }

    /// Applies a round of another node's flush. Returns this node's floor, unless the flush is invalid, or a
    /// proposal that has expired.
    pub(crate) fn receive(&self, from: NodeId, flush: Flush<'_>) -> Option<Version> {
        let floors = decode_floors(flush.floors)?;
        let least = floors.first().map_or(Version::ZERO, |&(_, floor)| floor);
        let time = self.cluster_clock.now();
        let proposal = flush.proposal.filter(|proposal| time.unix_ms() <= proposal.deadline_ms);
        if proposal.is_none() && flush.created_before_ms.is_none() {
            self.raise_floors(floors);
            return flush.proposal.is_none().then_some(least);
        }
        let prefixes: Vec<&[u8]> = floors.iter().map(|&(prefix, _)| prefix).collect();
        if let Some(queued) = proposal.and_then(|proposal| proposal.queued) {
            for prefix in &prefixes {
                self.remotes.keep(from, prefix, queued, time);
            }
        }
        if let Some(ms) = flush.created_before_ms {
            let apply = || self.apply_late(&prefixes, Timestamp::from_unix_ms(ms), least);
            return (ms <= VERSION_UNIX_MS_MAX).then(apply);
        }
        self.journal.add_flush(&prefixes);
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
    /// Set if it is [late](Flushes::late).
    created_before: Option<Timestamp>,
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
