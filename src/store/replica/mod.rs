//! The parts of a store that only replication needs. They compare and merge copies, but know nothing of
//! the nodes that these come from.

pub(crate) mod digest;
pub(crate) mod fingerprints;
pub(crate) mod forgotten;
pub(crate) mod merge;
pub(crate) mod purge;
pub(crate) mod read_reports;
pub(crate) mod recent_reads;
pub(crate) mod retired;

use crate::log::RecordLog;
use crate::log::arena::{Place, Segment};
use crate::log::record::{KeyRoom, Record};
use crate::namespaces::RetentionChange;
use crate::replica::forgotten::Forgotten;
use crate::replica::merge::{CopySource, MergeOutcome};
use crate::state::{Store, WalkPosition};
use crate::stripe::{StoreRequest, WriteOrigin};
use crate::values::found::StoredItem;
use crate::walk::{FullWalk, WALK_ITEMS};
use ringcached_flash::Flash;
use ringcached_protocol::item::{HashedKey, Key, ReplicatedItem, Timestamp, Version};
use ringcached_ring::KeyHash;
use ringcached_sync::Locked;
use std::sync::Arc;

/// A store as one copy among several: it lists, compares and merges items.
#[derive(Clone, Copy, Debug)]
pub struct StoreReplica<'a> {
    store: &'a Store,
}

impl Store {
    /// The operations that keep this store's items equal to those of other owners.
    #[inline]
    #[must_use]
    pub fn replica(&self) -> StoreReplica<'_> {
        StoreReplica { store: self }
    }
}

impl<'a> StoreReplica<'a> {
    /// Merges an item or a delete that is known to be current, unless the local version is newer.
    #[expect(clippy::must_use_candidate, reason = "it changes the store")]
    pub fn merge(
        self,
        key: HashedKey<'_>,
        now: Timestamp,
        copied: &ReplicatedItem<'_>,
    ) -> MergeOutcome {
        self.merge_from(key, now, copied, CopySource::CURRENT)
    }

    /// Merges an item or a delete from another node, unless this store has a newer version, or may
    /// have forgotten one that the sender did not know of.
    #[expect(clippy::must_use_candidate, reason = "it changes the store")]
    pub fn merge_from(
        self,
        key: HashedKey<'_>,
        now: Timestamp,
        copied: &ReplicatedItem<'_>,
        source: CopySource,
    ) -> MergeOutcome {
        self.store.flushes().flush_if_due(now);
        let origin = if source.is_transfer { WriteOrigin::Transfer } else { WriteOrigin::Copy };
        let request = StoreRequest { key, now, large_value: None, origin };
        self.store.write(key.hash, now, |stripe| {
            stripe.merge(&self.store.shared, request, copied, source)
        })
    }

    /// Shows the item or tombstone with this hash, whatever its key. It may have expired a moment ago.
    pub fn find<R>(
        self,
        hash: KeyHash,
        now: Timestamp,
        visit: impl FnOnce(Key<'_>, &StoredItem<'_>) -> R,
    ) -> Option<R> {
        let guard = self.store.shared.index.hold(hash)?;
        let record = self.store.shared.record(&guard)?;
        if self.store.shared.hash(record) != hash {
            return None;
        }
        if self.store.shared.is_hidden(record) {
            return None;
        }
        if self.store.shared.is_removable(record, now) {
            self.store.shared.forget(hash, record);
            return None;
        }
        Some(visit(record.key(&mut KeyRoom::new()), &self.store.shared.stored_item(record)))
    }

    /// When the item with this hash was created, if it is [hidden](crate::StoreRetirement::set_hidden).
    #[must_use]
    pub fn hidden_item_created(self, hash: KeyHash) -> Option<Timestamp> {
        let shared = &self.store.shared;
        let guard = shared.index.hold(hash)?;
        let record = shared.record(&guard)?;
        (shared.is_hidden(record) && !record.is_tombstone())
            .then(|| shared.stored_item(record).meta().created())
    }

    /// Removes the item with this hash as an eviction would, if it has this version. Returns whether it did.
    #[expect(clippy::must_use_candidate, reason = "it changes the store")]
    pub fn discard(self, hash: KeyHash, version: Version) -> bool {
        let mut stripe = self.store.stripe(hash);
        let has_version = |place: &Place| {
            let segment = self.store.shared.arena.segment(place.segment);
            segment.is_some_and(|segment| Record::at(&segment, place.word).version() == version)
        };
        let Some(place) = self.store.shared.index.place(hash).filter(has_version) else {
            return false;
        };
        self.store.shared.forgotten.raise_for(hash, self.slot(hash), version);
        stripe.log_mut().remove(&self.store.shared, hash, place);
        true
    }

    /// The highest version that this store has forgotten in each slot.
    #[must_use]
    pub fn forgotten(self) -> &'a Forgotten {
        &self.store.shared.forgotten
    }

    /// The slot of a hash.
    #[must_use]
    #[inline]
    pub fn slot(self, hash: KeyHash) -> u32 {
        self.store.shared.digests.slot(hash) as u32
    }

    /// Number of slots that have a digest.
    #[must_use]
    #[inline]
    pub fn slots(self) -> u32 {
        self.store.shared.digests.slots()
    }

    /// The digest of a slot. It is equal on two nodes that have equal items in the slot.
    #[must_use]
    pub fn digest(self, slot: usize) -> Option<u64> {
        self.store.shared.digests.of_slot(slot)
    }

    /// Whether the store is so full that more items would soon cause evictions.
    #[must_use]
    pub fn is_nearly_full(self) -> bool {
        let shared = &self.store.shared;
        let has_room = |flash: &Arc<Flash>| flash.head() < flash.capacity() / 4 * 3;
        shared.memory.is_nearly_full() && !shared.flash.as_ref().is_some_and(has_room)
    }

    /// Learns that all nodes with a copy of these slots have failed. For ten minutes, a miss in one
    /// of them counts as [lost](crate::MissCounts::lost) unless another reason is known.
    pub fn mark_slots_lost(self, slots: impl Iterator<Item = u32>, now: Timestamp) {
        self.store.shared.misses.mark_slots_lost(slots, self.slots(), now);
    }

    /// Sets, for each slot, whether this node only holds its replicas. That matters with flash and for the
    /// namespaces that do not ask for all copies, and only for the order of eviction.
    pub fn set_replica_slots(self, slots: Arc<[bool]>) {
        if slots != self.store.retention.load().replica_slots() {
            self.store.change_retention(RetentionChange::ReplicaSlots(slots));
            self.store.crawler.locked().regroup_all();
        }
    }

    /// Shows some items and tombstones, continuing where the
    /// last call with this walk stopped. Returns whether there are more to look at.
    ///
    /// Every item that exists from the beginning to the end of the walk is shown. Expired and
    /// flushed items are removed, so that [`Self::forgotten`] covers every write that
    /// is not shown. An expired item that is too young to be removed is shown.
    ///
    /// `visit` runs under the lock of the item's stripe. It must not block and
    /// must not call the store.
    pub fn list(
        self,
        walk: &mut FullWalk,
        now: Timestamp,
        visit: impl FnMut(KeyHash, Key<'_>, &StoredItem<'_>),
    ) -> bool {
        self.store.advance_walk(walk, |from| {
            let listed = self.store.with_locked_segment(from.segment, |log, segment| {
                let from = from.within(segment);
                let place = Place::new(from.segment, from.word);
                let word = self.list_records(log, segment, place, now, visit);
                let reached = WalkPosition { word, ..from };
                (reached, (word < segment.filled()).then_some(reached))
            });
            listed.unwrap_or((from, None))
        })
    }

    /// Shows some records of one segment, starting at `place`. Returns the word that it reached.
    fn list_records(
        self,
        log: &mut RecordLog,
        segment: &Segment,
        mut place: Place,
        now: Timestamp,
        mut visit: impl FnMut(KeyHash, Key<'_>, &StoredItem<'_>),
    ) -> u32 {
        let shared = &self.store.shared;
        for _ in 0..WALK_ITEMS {
            if place.word >= segment.filled() {
                break;
            }
            let record = Record::at(segment, place.word);
            if !record.is_dead() {
                let hash = shared.hash(record);
                if shared.is_removable(record, now) {
                    log.counts_mut().crawled += 1;
                    log.remove_expired(shared, hash, place, record);
                } else {
                    visit(hash, record.key(&mut KeyRoom::new()), &shared.stored_item(record));
                }
            }
            place.word += record.words() as u32;
        }
        place.word
    }
}
