//! Chooses the side of the cluster that a client uses, and the node on that side that gets each request.
//!
//! The choice of a side has two steps. First, views that lack writes which a majority has acknowledged are ruled out
//! (see `side`), and so are those that have yet to notice a split which this client knows of.
//! Then `best_side` ranks the rest. It prefers, in this order, a view that is not outdated, a majority,
//! the side that has the writes which were acknowledged without a majority, the larger side, and the side that is
//! already in use.
//!
//! Suppose that a client can reach both A and B, but they can't reach each other. Routing each key to its primary would
//! spread its writes over both sides, so that neither has them all. So only the nodes of the chosen side are *usable*,
//! and `route` picks among those. The client keeps its links to the others, and pings them to notice when their views
//! change.
//!
//! The first side that is chosen also determines the client's cluster, for as long as it runs. That can't be left to
//! the first node that answers. Suppose that C was restarted with the wrong secret, so that it never joins A and B, or
//! serves alone. A client that adopted C's cluster would refuse A and B even after C has been repaired, and its deletes
//! would never reach them.

use super::hot::{HotReads, LikelyReplicaHits};
use super::peer::{
    ConnectedNode, LinkJob, LinkKind, MainLinkState, MuxLink, NodeCluster, NodePeer,
};
use super::side::{NodeView, PartitionSides};
use crate::ring::ClusterRing;
use ringcached_delivery::PeerId;
use ringcached_protocol::item::{HashedKey, Timestamp};
use ringcached_ring::{NodeId, ZoneId};
use slab::Slab;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that a client connects to. Each peer has a number, which stays the same until the peer is removed.
#[derive(Debug, Default)]
pub(super) struct NodePeers {
    by_number: Slab<NodePeer>,
    seeds: Vec<String>,
    /// The ring seed of the client's cluster, once that has been chosen.
    ring_seed: Option<u64>,
    /// Whether a seed is a host name whose addresses have yet to be looked up.
    has_unresolved_name: bool,
    /// `None` until a node has sent the ring, which may never happen.
    ring: Option<ClusterRing>,
    /// A view from the side of the cluster that is in use, or was last in use if none is usable now.
    side: Option<NodeView>,
    /// For each node of the ring, by index, the number of its peer if that is usable.
    peer_by_owner: Vec<Option<usize>>,
    /// The numbers of the peers that may get requests. A node with several addresses is listed once.
    usable: Vec<usize>,
    zone: Option<ZoneId>,
    hot_reads: HotReads,
    likely_replica_hits: LikelyReplicaHits,
    round_robin_index: usize,
    /// The peer that was given the most recent request.
    last_used_peer: usize,
    /// The slots in `Dispatch::batches` of the batches with reads whose routing was postponed by `defer_read`.
    deferred_batch_slots: Vec<usize>,
    /// The serial of the newest batch when a packet was last sent. Only later batches may have reads deferred.
    serial_at_last_send: u64,
}

/// Which nodes can serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteKind {
    /// A read that the primary or a replica can answer.
    Read,
    /// A read of metadata that only the primary has.
    PrimaryRead,
    Write,
}

impl NodePeers {
    pub(super) fn new(zone: Option<ZoneId>) -> Self {
        Self { zone, ..Self::default() }
    }

    #[inline]
    pub(super) fn get(&self, peer: usize) -> &NodePeer {
        &self.by_number[peer]
    }

    #[inline]
    pub(super) fn get_mut(&mut self, peer: usize) -> &mut NodePeer {
        &mut self.by_number[peer]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &NodePeer)> {
        self.by_number.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut NodePeer> {
        self.by_number.iter_mut().map(|(_, peer)| peer)
    }

    /// Whether the client is using nodes that have a majority. If not, it may find a majority at another address.
    pub(super) fn uses_majority(&self) -> bool {
        !self.usable.is_empty() && self.side.as_ref().is_some_and(|side| side.has_majority)
    }

    /// Whether nodes answer, but all of them lack writes that a majority has acknowledged.
    pub(super) fn are_all_stale(&self, sides: &PartitionSides, now: Timestamp) -> bool {
        let views = self.views();
        !views.is_empty() && views.iter().all(|view| !sides.has_majority_writes(view, now))
    }

    pub(super) fn ring(&self) -> Option<&ClusterRing> {
        self.ring.as_ref()
    }

    pub(super) fn usable(&self) -> impl Iterator<Item = &NodePeer> {
        self.usable.iter().map(|&peer| &self.by_number[peer])
    }

    /// Whether a usable node has been silent for less than `ms`, or the client is still connecting to some node.
    pub(super) fn may_answer_within(&self, ms: u64) -> bool {
        self.usable().filter_map(NodePeer::connected).any(|open| open.silence_ms() < ms)
            || self.is_connecting()
    }

    /// Whether the first attempt to reach some node is under way, or is about to begin after a lookup.
    pub(super) fn is_connecting(&self) -> bool {
        self.by_number.iter().any(|(_, peer)| peer.is_connecting()) || self.awaits_lookup()
    }

    /// The peer to ask for the ring, or to pass a command on to. It prefers responsive peers, and among them one that
    /// has the same ring as the side in use.
    pub(super) fn metadata_peer(&self) -> Option<&NodePeer> {
        let fingerprint = |view: &NodeView| view.fingerprint;
        let agrees =
            |peer: &NodePeer| peer.view().map(fingerprint) == self.side.as_ref().map(fingerprint);
        self.usable().min_by_key(|peer| (!peer.is_responsive(), !agrees(peer)))
    }

    pub(super) fn set_seeds(&mut self, seeds: Vec<String>) {
        self.seeds = seeds;
    }

    pub(super) fn ring_seed(&self) -> Option<u64> {
        self.ring_seed
    }

    pub(super) fn set_has_unresolved_name(&mut self, has_unresolved_name: bool) {
        self.has_unresolved_name = has_unresolved_name;
    }

    /// Whether the choice of a cluster is waiting for the addresses behind a seed's name.
    pub(super) fn awaits_lookup(&self) -> bool {
        self.has_unresolved_name && self.views().into_iter().any(|view| self.needs_lookup(view))
    }

    /// The peer that has reported this view.
    pub(super) fn reporter_of(&self, view: &NodeView) -> Option<&NodePeer> {
        self.iter().map(|(_, peer)| peer).find(|peer| peer.view() == Some(view))
    }

    /// Whether this view has a single node, which may be a misconfigured member of a cluster that the client has yet to
    /// find.
    fn may_be_stray(&self, view: &NodeView) -> bool {
        self.ring_seed.is_none() && view.is_alone()
    }

    /// Whether the seeds' names have to be resolved before this view is used. A standalone node doesn't need that,
    /// because it doesn't tie the client to a cluster.
    fn needs_lookup(&self, view: &NodeView) -> bool {
        let has_seed = |peer: &NodePeer| peer.cluster.and_then(NodeCluster::seed).is_some();
        self.has_unresolved_name
            && self.may_be_stray(view)
            && self.reporter_of(view).is_some_and(has_seed)
    }

    /// Makes this the client's cluster, and stops using the nodes of any other.
    pub(super) fn set_ring_seed(&mut self, seed: u64) {
        self.ring_seed = Some(seed);
        for peer in self.iter_mut() {
            peer.is_foreign = peer.cluster.is_some_and(|other| other != NodeCluster::Seed(seed));
        }
    }

    /// Records which cluster a new link leads to. Returns false if that isn't the client's.
    pub(super) fn admit_link(&mut self, peer: usize, kind: LinkKind, cluster: NodeCluster) -> bool {
        let is_admitted = self.ring_seed.is_none_or(|own| cluster == NodeCluster::Seed(own));
        if is_admitted && kind == LinkKind::Main {
            self.by_number[peer].cluster = Some(cluster);
        }
        is_admitted
    }

    pub(super) fn set_ring(&mut self, ring: ClusterRing) {
        self.ring = Some(ring);
    }

    /// Adds a peer for each address of the ring and the seeds, and marks all other peers as unwanted.
    ///
    /// The nodes that a minority reports as missing are wanted too. The minority may have removed them from its ring,
    /// and the client would then never find the majority.
    pub(super) fn update_wanted_peers(&mut self, now: Timestamp) {
        let views = self.by_number.iter().filter_map(|(_, peer)| peer.view());
        let elsewhere = views.chain(&self.side).flat_map(|view| &view.missing_addresses);
        let known = self.ring.iter().flat_map(ClusterRing::addresses);
        let known = known.chain(self.seeds.iter().map(|seed| &**seed));
        let mut missing: BTreeSet<Box<str>> =
            elsewhere.cloned().chain(known.map(Box::from)).collect();
        for (_, peer) in &mut self.by_number {
            peer.is_wanted = missing.remove(&*peer.address);
        }
        for address in missing {
            self.by_number.insert(NodePeer::new(&address, now));
        }
    }

    /// Removes a peer whose links have been closed, unless it is wanted again. Returns whether it was removed.
    pub(super) fn forget_unless_wanted(&mut self, peer: usize) -> bool {
        debug_assert!(!matches!(self.by_number[peer].main_link_state, MainLinkState::Open(_)));
        let is_wanted = self.by_number[peer].is_wanted;
        if !is_wanted {
            self.by_number.remove(peer);
        }
        !is_wanted
    }

    /// The views of the nodes that can be reached.
    ///
    /// Two clusters may have the same ring seed. So a view that mentions no known node only counts if no other node
    /// answers, as happens when all nodes have been replaced.
    fn views(&self) -> Vec<&NodeView> {
        let all = self.by_number.iter().filter_map(|(_, peer)| peer.view());
        let mut views: Vec<_> = all.filter(|view| !view.serving.is_empty()).collect();
        let members = self.ring.iter().flat_map(|ring| ring.view().nodes()).copied();
        let known: BTreeSet<NodeId> =
            members.chain(self.side.iter().flat_map(NodeView::nodes)).collect();
        let is_familiar = |view: &&NodeView| view.nodes().any(|node| known.contains(&node));
        let may_answer = |(_, peer): (_, &NodePeer)| peer.is_connecting();
        if views.iter().any(is_familiar)
            || !known.is_empty() && self.by_number.iter().any(may_answer)
        {
            views.retain(is_familiar);
        }
        views
    }

    /// A view of the best acceptable side, or `None` if there is none yet.
    ///
    /// The client doesn't move to a minority while it is still trying an address for the first time, for up to
    /// `search_ms`, because a majority may turn up there. The same goes for a node that
    /// [may be a stray](Self::may_be_stray).
    pub(super) fn best_side(
        &self,
        sides: &PartitionSides,
        search_ms: u64,
        now: Timestamp,
    ) -> Option<NodeView> {
        let mut views = self.views();
        views.retain(|view| {
            sides.has_majority_writes(view, now) && !sides.is_unaware_of_split(view, now)
        });
        let best = views.into_iter().max_by_key(|&view| {
            let is_in_use = self.side.as_ref().is_some_and(|side| side.is_on_side_of(view));
            (
                !view.is_outdated,
                view.has_majority,
                sides.has_minority_writes_in(view),
                view.serving.len(),
                is_in_use,
                // Break ties by the lowest node ID, so that all clients choose the same side.
                Reverse(view.serving.keys().next()),
            )
        })?;
        let is_new = |(_, peer): (_, &NodePeer)| {
            peer.is_connecting() && now < peer.connecting_since.after_ms(search_ms)
        };
        let is_settled = self.side.as_ref().is_some_and(|side| side.is_on_side_of(best));
        let is_doubtful = !is_settled && (!best.has_majority || self.may_be_stray(best));
        let must_wait = is_doubtful && self.by_number.iter().any(is_new) || self.needs_lookup(best);
        (!must_wait).then(|| best.clone())
    }

    /// Switches to `side`: marks the peers that may get requests, and sets for each link which batches may accept its
    /// replies.
    pub(super) fn use_side(
        &mut self,
        side: Option<NodeView>,
        sides: &PartitionSides,
        now: Timestamp,
    ) {
        let last_answerable_batch_for = |view: &NodeView| {
            // The ledger has only one list of keys written without a majority, so those writes must all go to the same
            // minority.
            let is_known = view.has_majority
                || side
                    .as_ref()
                    .or(self.side.as_ref())
                    .is_some_and(|side| side.is_on_side_of(view));
            if is_known && !view.serving.is_empty() {
                sides.last_answerable_batch_for(view, now)
            } else {
                0
            }
        };
        let is_fit = |view: &NodeView| {
            side.as_ref().is_some_and(|side| side.is_on_side_of(view))
                && last_answerable_batch_for(view) == u64::MAX
        };
        // A node that does not serve can only forward requests, and the others may refuse those.
        let is_active = |view: &NodeView| view.is_reporter_serving() && !view.is_outdated;
        let has_active = self
            .by_number
            .iter()
            .filter_map(|(_, peer)| peer.view())
            .any(|view| is_fit(view) && is_active(view));
        let mut by_node = BTreeMap::new();
        for (number, peer) in &mut self.by_number {
            for link in &mut peer.links {
                link.last_answerable_batch = last_answerable_batch_for(&link.view);
                link.is_view_recorded = false;
            }
            peer.is_usable =
                peer.view().is_some_and(|view| is_fit(view) && (is_active(view) || !has_active));
            if let Some(node) = peer.connected().map(ConnectedNode::node)
                && peer.is_usable
            {
                // Prefer the node's own address. Any other may be a load balancer or a name with several addresses,
                // whose next connection goes to another node, or to a dead one.
                let chosen = by_node.entry(node).or_insert(number);
                if self.ring.as_ref().is_some_and(|ring| ring.has_address(&peer.address)) {
                    *chosen = number;
                }
            }
        }
        let owners = self.ring.as_ref().map_or(&[][..], |ring| ring.view().nodes());
        let peer_by_owner = |node: &NodeId| by_node.get(node).copied();
        self.peer_by_owner = owners.iter().map(peer_by_owner).collect();
        self.usable = by_node.into_values().collect();
        // If no side is usable, remember the last one, so that it is recognized when it comes back.
        self.side = side.or(self.side.take());
    }

    /// If most nodes keep pausing, raises the silence that is tolerated before a node is avoided, up to `limit_ms`.
    ///
    /// Nodes pause when they are overloaded or at a CPU limit. Another node would be no quicker then, and would have to
    /// forward the request to the silent node, so each hedge would add to the overload. A single pausing node has no
    /// effect on the median, and pauses above `limit_ms`, as in an outage, are ignored.
    pub(super) fn adapt_to_pauses(&mut self, limit_ms: u64, now: Timestamp) {
        let pauses =
            self.usable().filter_map(NodePeer::connected).map(|open| open.longest_pause_ms(now));
        let mut pauses: SmallVec<u64, 32> =
            pauses.map(|ms| if ms > limit_ms { 0 } else { ms }).collect();
        let middle = pauses.len().saturating_sub(1) / 2;
        let median_ms = if pauses.is_empty() { 0 } else { *pauses.select_nth_unstable(middle).1 };
        for open in self.iter_mut().filter_map(NodePeer::connected_mut) {
            open.tolerate_silence((2 * median_ms).min(limit_ms));
        }
    }

    /// The best responsive peer for a request, apart from the `avoided` ones. Any node forwards what it cannot execute,
    /// so the choice only affects performance.
    ///
    /// Sending a packet costs several times as much as adding a request to one. So a read that is likely to hit goes to
    /// a replica if requests are already queued for that replica, and none for the primary.
    #[inline]
    pub(super) fn route(
        &mut self,
        key: HashedKey<'_>,
        kind: RouteKind,
        avoided: &[PeerId],
    ) -> Option<usize> {
        let is_fit = |peer: &usize| {
            !avoided.contains(&(*peer as PeerId)) && self.by_number[*peer].is_responsive()
        };
        let mut is_hot = false;
        let mut in_zone = None;
        let mut first = None;
        if let Some(view) = self.ring.as_ref().map(ClusterRing::view) {
            let hash = view.hash(key.bytes());
            match kind {
                RouteKind::Read => is_hot = self.hot_reads.count_read(hash, self.usable.len()),
                RouteKind::Write => self.hot_reads.count_write(hash),
                RouteKind::PrimaryRead => {}
            }
            let zone = if kind == RouteKind::Read { self.zone } else { None };
            let serves = |&owner: &u16| view.roster().executes(owner);
            let may_share = kind == RouteKind::Read && self.likely_replica_hits.contains(key.hash);
            for owner in view.read_owners(hash).iter().filter(serves) {
                let Some(peer) = self.peer_by_owner[usize::from(owner)].filter(is_fit) else {
                    continue;
                };
                first = first.or(Some(peer));
                if zone.is_none_or(|zone| view.roster().zone(owner) == zone) {
                    in_zone = in_zone.or(Some(peer));
                    let link = &self.by_number[peer].links[LinkKind::Main as usize];
                    if !may_share || link.has_unsent() && link.view.reads_replicas {
                        in_zone = Some(peer);
                        break;
                    }
                }
            }
            if is_hot && let Some(zone) = zone {
                let is_near = |&(owner, _): &(u16, _)| view.roster().zone(owner) == zone;
                let near =
                    (0..).zip(&self.peer_by_owner).filter(is_near).filter_map(|(_, peer)| *peer);
                let near: Vec<_> = near.filter(is_fit).collect();
                if !near.is_empty() {
                    self.round_robin_index = self.round_robin_index.wrapping_add(1);
                    return Some(near[self.round_robin_index % near.len()]);
                }
            }
        }
        if !is_hot && first.is_some() {
            return in_zone.or(first);
        }
        self.round_robin_index = self.round_robin_index.wrapping_add(1);
        let (before, after) =
            self.usable.split_at(self.round_robin_index % self.usable.len().max(1));
        after.iter().chain(before).copied().find(is_fit)
    }

    /// Queues a request for a peer.
    #[inline]
    pub(super) fn enqueue(&mut self, peer: usize, kind: LinkKind, job: LinkJob) {
        self.by_number[peer].link(kind).enqueue(job);
        self.last_used_peer = peer;
    }

    /// Records whether the next read of a key is likely to hit, with a small value.
    #[inline]
    pub(super) fn set_hit_expected(&mut self, key: HashedKey<'_>, is_likely: bool) {
        self.likely_replica_hits.record(key.hash, is_likely);
    }

    /// Postpones the routing of a read that is likely to hit until the next packet leaves. Returns whether it was
    /// deferred.
    ///
    /// By then, the requests that have only one possible node have been queued, and the read can share their packet.
    #[inline]
    pub(super) fn defer_read(&mut self, key: HashedKey<'_>, slot: usize, serial: u64) -> bool {
        let link = self
            .by_number
            .get(self.last_used_peer)
            .map(|peer| &peer.links[LinkKind::Main as usize]);
        let offers_choice = |link: &MuxLink| link.has_unsent() && link.view.reads_replicas;
        let may_wait = serial > self.serial_at_last_send && link.is_some_and(offers_choice);
        let is_deferred = may_wait && self.likely_replica_hits.contains(key.hash);
        self.deferred_batch_slots.extend(
            (is_deferred && self.deferred_batch_slots.last() != Some(&slot)).then_some(slot),
        );
        is_deferred
    }

    /// Takes the slot of the next batch with deferred reads. From now on, reads of batches up to `serial` are no longer
    /// deferred.
    pub(super) fn pop_deferred_batch(&mut self, serial: u64) -> Option<usize> {
        self.serial_at_last_send = serial;
        self.deferred_batch_slots.pop()
    }

    /// Picks a responsive peer in round-robin order, for a request that any node can serve.
    pub(super) fn any_responsive(&self, round_robin_index: usize) -> Option<usize> {
        let (before, after) = self.usable.split_at(round_robin_index % self.usable.len().max(1));
        after.iter().chain(before).copied().find(|&peer| self.by_number[peer].is_responsive())
    }

    /// The peers whose requests will never be answered, because a majority has excluded them.
    ///
    /// This leaves out a peer that has been silent for so long that its view is ignored. A fence, which proves that a
    /// node has stopped, would have come sooner. Without one, the node may be serving on the other side of a partition,
    /// and would execute a request that reaches it late.
    pub(super) fn excluded_peers(&self) -> Vec<usize> {
        let others =
            || self.usable().filter(|peer| peer.is_responsive()).filter_map(NodePeer::view);
        let is_left = |view| others().any(|other| other.has_excluded(view));
        let stalling = self.by_number.iter().filter(|(_, peer)| peer.is_stalling());
        stalling
            .filter(|(_, peer)| peer.view().is_some_and(is_left))
            .map(|(peer, _)| peer)
            .collect()
    }

    /// The usable peer with the shortest silence, as a fallback when none is responsive.
    pub(super) fn least_silent(&self) -> Option<usize> {
        let silence_ms =
            |&peer: &usize| self.by_number[peer].connected().map(ConnectedNode::silence_ms);
        self.usable.iter().copied().min_by_key(silence_ms)
    }
}
