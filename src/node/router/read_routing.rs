//! Reads that need not go to the primary: by `read_from`, the nearest copy or more than half of the
//! owners answer them.

use super::{Route, Router};
use crate::peers::ClusterPeers;
use crate::settings::write_ack::WriteAck;
use ringcached_cluster::{ClusterView, ReadCandidate, ReadFrom, majority, nearest};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::{Message, StaleCopy};
use std::time::Duration;

/// Milliseconds for which a stale copy found by a read may still have its write in flight. An older
/// write was acknowledged by all owners, or its slot is marked stale.
pub(crate) const STALE_COPY_GRACE_MS: u64 = 10_000;

/// The owners of a key other than its primary.
pub(crate) struct OtherOwners {
    /// Owners that have caught up and can answer reads.
    pub(crate) owners: Vec<NodeId>,
    /// How many of them have to answer a read.
    pub(crate) required: u8,
    /// Live owners that acknowledge writes but are still catching up.
    pub(crate) joining: u8,
}

impl Router {
    /// The route of a read that changes nothing and follows no write of its batch.
    pub(crate) fn route_read(&self, hash: KeyHash, only_reads: bool) -> Route {
        let route = self.route(hash, only_reads);
        match self.shared().settings.read_from {
            ReadFrom::Primary => route,
            // No copy is newer than the primary's.
            ReadFrom::Nearest if route == Route::Local => route,
            ReadFrom::Nearest => match self.nearest(hash) {
                Some(node) if self.is_me(node) => Route::LocalReplica,
                Some(node) if route != Route::Primary(node) => Route::RemoteReplica(node),
                Some(_) | None => route,
            },
            ReadFrom::Quorum => {
                let mut reader = self.view.borrow_mut();
                // A single live owner is the primary.
                if count_live_owners(reader.view(), hash) > 1 { Route::Quorum } else { route }
            }
        }
    }

    /// The owner whose copy is nearest to this node.
    fn nearest(&self, hash: KeyHash) -> Option<NodeId> {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let cluster = &self.shared.cluster;
        let is_held_back = cluster.held_back.has(view.slot(hash));
        let owners = read_candidates(cluster, view, hash, self.now());
        // The copy on this node may lack writes that are still to be recovered from other owners.
        let owners = owners.filter(|owner| !(owner.is_local && is_held_back));
        nearest(owners, 1).first().copied()
    }

    /// The nearest live owners, as many as form a majority. None if too few of them have caught up
    /// and can be asked.
    pub(crate) fn majority(&self, hash: KeyHash) -> Option<Vec<NodeId>> {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let needed = majority(count_live_owners(view, hash));
        let owners = nearest(read_candidates(&self.shared.cluster, view, hash, self.now()), needed);
        (owners.len() == needed).then_some(owners)
    }

    /// The owners that can answer a read in place of the primary, and how many of them have to
    /// answer. With that many answers, at least one has every acknowledged write.
    pub(super) fn live_owners_except(&self, hash: KeyHash, primary: Option<NodeId>) -> OtherOwners {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let is_other = |&owner: &u16| Some(view.node(owner)) != primary && view.keeps_copies(owner);
        let others: Vec<u16> = view.read_owners(hash).iter().filter(is_other).collect();
        let caught_up = others.iter().filter(|&&owner| view.executes(owner));
        let owners: Vec<NodeId> = caught_up.map(|&owner| view.node(owner)).collect();
        let joining = (others.len() - owners.len()) as u8;
        OtherOwners {
            owners,
            required: self.write_ack().required_read_answers(others.len()),
            joining,
        }
    }

    pub(crate) fn write_ack(&self) -> WriteAck {
        self.shared.cluster.write_ack
    }

    /// The owners that can answer a read in place of the primary at this moment, and how many of
    /// them have to. Leaves this node out unless it is up to date: after a stall it may have been
    /// declared down without knowing it.
    pub(crate) fn readable_owners_except(
        &self,
        hash: KeyHash,
        primary: Option<NodeId>,
    ) -> OtherOwners {
        let mut others = self.live_owners_except(hash, primary);
        others.owners.retain(|&owner| !self.is_me(owner) || self.is_up_to_date(self.now()));
        others
    }

    /// Whether the view lets this node answer reads of a key.
    pub(crate) fn answers(&self, hash: KeyHash) -> bool {
        self.view.borrow_mut().view().may_answer_reads(hash, self.me())
    }

    /// How many owners may have acknowledged writes that this node lacks. Besides the owners that
    /// serve, it counts dead ones whose last writes may still arrive here.
    pub(crate) fn possible_owners(&self, hash: KeyHash) -> u8 {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let owners = view.read_owners(hash);
        let count = if self.shared.cluster.slots_missing_writes_here.has(view.slot(hash)) {
            owners.iter().count()
        } else {
            owners.iter().filter(|&owner| view.executes(owner)).count()
        };
        count as u8
    }

    pub(crate) fn slot(&self, hash: KeyHash) -> u32 {
        self.view.borrow_mut().view().slot(hash)
    }

    /// Starts read repair after a read found one owner behind another.
    ///
    /// Young versions are skipped: their copies are on the way, or the writer marks the slot
    /// itself. An owner without any version is skipped too. It may have evicted the item for want
    /// of memory, and would evict it again after each repair.
    pub(crate) fn start_read_repair(
        &self,
        slot: u32,
        newest_owner: NodeId,
        newest_version: u64,
        stale_owner: NodeId,
        stale_version: u64,
    ) {
        let now = self.now();
        let cluster = &self.shared.cluster;
        let written_ms = Version(newest_version).unix_ms();
        let is_young =
            written_ms + STALE_COPY_GRACE_MS > self.shared.store.version_time(now).unix_ms();
        let has_nothing = stale_version <= self.shared.store.flush_floor(now).0;
        if is_young || has_nothing || !cluster.stale.is_first_report(slot, now) {
            return;
        }
        if self.is_me(newest_owner) {
            self.mark_stale(slot, stale_owner);
        } else {
            let notice = StaleCopy { slot, node: stale_owner.0 };
            cluster.tell(newest_owner, &Message::StaleCopy(notice));
        }
    }

    /// Marks a slot as stale on another owner, which is then sent the slot's items. Does nothing
    /// unless both nodes own the slot.
    pub(crate) fn mark_stale(&self, slot: u32, stale_owner: NodeId) {
        let mut reader = self.view.borrow_mut();
        let view = reader.view();
        let cluster = &self.shared.cluster;
        let Some(owners) = view.readers_of_slot(slot) else { return };
        let owns = |node| owners.iter().any(|owner| view.node(owner) == node);
        if stale_owner != cluster.me && owns(cluster.me) && owns(stale_owner) {
            cluster.stale.mark_reported_stale(stale_owner, slot);
            self.counters().read_repairs.add(1);
        }
    }
}

/// The number of live owners of a key.
fn count_live_owners(view: &ClusterView, hash: KeyHash) -> usize {
    view.read_owners(hash).iter().filter(|&owner| view.keeps_copies(owner)).count()
}

/// The owners of a key that have caught up and can be asked.
fn read_candidates<'a>(
    cluster: &'a ClusterPeers,
    view: &'a ClusterView,
    hash: KeyHash,
    now: Timestamp,
) -> impl Iterator<Item = ReadCandidate> + 'a {
    let zone = view.index_of(cluster.me).map(|me| view.zone(me));
    let owners = view.read_owners(hash).into_iter().filter(|&owner| view.executes(owner));
    owners.filter_map(move |owner| {
        let node = view.node(owner);
        let is_in_zone = zone == Some(view.zone(owner));
        let candidate = ReadCandidate {
            node,
            is_local: node == cluster.me,
            is_in_zone,
            is_unresponsive: false,
            round_trip: Duration::ZERO,
        };
        if candidate.is_local {
            return cluster.may_execute(now).then_some(candidate);
        }
        let peer = cluster.peer(node).filter(|peer| peer.is_linked())?;
        let is_silent = peer.is_silent(now);
        let round_trip = peer.round_trip();
        Some(ReadCandidate { is_unresponsive: is_silent, round_trip, ..candidate })
    })
}
