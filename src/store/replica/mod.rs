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

use crate::index::PREFETCH_KEYS_MAX;
use crate::log::arena::Place;
use crate::log::record::{KeyBuffer, Record};
use crate::log::{LiveRecord, RecordLog};
use crate::replica::forgotten::ForgottenVersions;
use crate::replica::merge::{CopySource, MergeOutcome};
use crate::state::Store;
use crate::stripe::{StoreRequest, WriteOrigin};
use crate::values::stored_item::StoredItem;
use crate::walk::FullWalk;
use ringcached_protocol::item::{HashedKey, Key, ReplicatedItem, Timestamp, Version};
use ringcached_ring::KeyHash;
use ringcached_sync::Locked;
use std::sync::Arc;

/// The replication interface of a store, which lists, compares and merges items.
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
            if source.lacks_value {
                stripe.merge_touch(&self.store.shared, request, copied, source)
            } else {
                stripe.merge(&self.store.shared, request, copied, source)
            }
        })
    }

    /// Calls `visit` with the item or tombstone that has this hash, whatever its key. The item may have just expired.
    pub fn find<R>(
        self,
        hash: KeyHash,
        now: Timestamp,
        visit: impl FnOnce(Key<'_>, &StoredItem<'_>) -> R,
    ) -> Option<R> {
        let guard = self.store.shared.index.lock_shared(hash)?;
        let record = self.store.shared.record(&guard)?;
        if self.store.shared.hash(record) != hash {
            return None;
        }
        if self.store.shared.is_hidden(record) {
            return None;
        }
        if self.store.shared.is_removable(record, now) {
            self.store.shared.record_forgotten(hash, record);
            return None;
        }
        Some(visit(record.key(&mut KeyBuffer::new()), &self.store.shared.stored_item(record)))
    }

    /// When the item with this hash was created, if it is [hidden](crate::StoreRetirement::set_hidden).
    #[must_use]
    pub fn hidden_item_created_at(self, hash: KeyHash) -> Option<Timestamp> {
        let shared = &self.store.shared;
        let guard = shared.index.lock_shared(hash)?;
        let record = shared.record(&guard)?;
        (shared.is_hidden(record) && !record.is_tombstone())
            .then(|| shared.stored_item(record).meta().created())
    }

    /// Removes the item with this hash as an eviction would, if it has this version. Returns whether it did.
    #[expect(clippy::must_use_candidate, reason = "it changes the store")]
    pub fn discard(self, hash: KeyHash, version: Version) -> bool {
        let mut stripe = self.store.lock_stripe(hash);
        let has_version = |place: &Place| {
            let segment = self.store.shared.arena.segment(place.segment);
            segment.is_some_and(|segment| Record::at(&segment, place.word).version() == version)
        };
        let Some(place) = self.store.shared.index.place(hash).filter(has_version) else {
            return false;
        };
        self.store.shared.forgotten.raise_for_key(hash, self.slot(hash), version);
        stripe.log_mut().remove(&self.store.shared, hash, place);
        true
    }

    /// The highest version that this store has forgotten in each slot.
    #[must_use]
    pub fn forgotten(self) -> &'a ForgottenVersions {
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
    pub fn slot_count(self) -> u32 {
        self.store.shared.digests.slot_count()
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
        shared.memory.is_nearly_full() && shared.flash.iter().all(|flash| flash.is_nearly_full())
    }

    /// Records that all nodes with a copy of these slots have failed. For ten minutes, a miss in one of the slots
    /// counts as [lost](crate::MissCounts::lost) unless another reason is known.
    pub fn mark_slots_lost(self, slots: impl Iterator<Item = u32>, now: Timestamp) {
        self.store.shared.misses.mark_slots_lost(slots, self.slot_count(), now);
    }

    /// Sets, for each slot, whether this node is a replica rather than the primary. This only affects the eviction
    /// order, and only with flash or in namespaces that don't require all copies.
    pub fn set_replica_slots(self, slots: Arc<[bool]>) {
        if slots != self.store.retention.load().settings().replica_slots {
            self.store.change_retention(|settings| settings.replica_slots = slots);
            self.store.crawler.locked().regroup_all();
        }
    }

    /// Sets whether each slot may have several owners. If so, an item stays when the disk loses its value, so
    /// that the value can be fetched again. Owners that are down count too: they return with their copies, and no sync
    /// restores an item that is evicted after it has been compared.
    pub fn set_has_other_owners(self, has_other_owners: bool) {
        if has_other_owners != self.store.retention.load().settings().has_other_owners {
            self.store.change_retention(|settings| settings.has_other_owners = has_other_owners);
        }
    }

    /// Calls `visit` with the next batch of items and tombstones, continuing where the last call with this walk
    /// stopped. Returns whether there are more.
    ///
    /// Every item that exists throughout the walk is visited. Expired and flushed items are removed, so that
    /// [`Self::forgotten`] covers every write that is not visited. An expired item that is too recent to be removed is
    /// visited.
    ///
    /// `visit` runs under the lock of the item's stripe. It must not block and
    /// must not call the store.
    pub fn list(
        self,
        walk: &mut FullWalk,
        now: Timestamp,
        mut visit: impl FnMut(KeyHash, Key<'_>, &StoredItem<'_>),
    ) -> bool {
        let shared = &self.store.shared;
        if let Some(flash) = self.store.flash()
            && let Some(values) = walk.next_flash_values(flash.log())
        {
            for values in values.chunks(PREFETCH_KEYS_MAX) {
                flash.prefetch(values);
                for &value in values {
                    flash.with_stub(value, |log, live, _| {
                        // Visit a value that spans pages only on its first page.
                        if live
                            .record
                            .extent()
                            .is_some_and(|extent| extent.position == value.position)
                        {
                            self.list_record(log, live, now, &mut visit);
                        }
                    });
                }
            }
            return true;
        }
        let shown = walk.visited_in_file_order();
        let was_visited = |record: Record<'_>| {
            shown.zip(record.extent()).is_some_and(|(heads, extent)| {
                heads.are_past_extent(extent)
                    && shared.flash.iter().all(|flash| flash.contains(extent))
            })
        };
        self.store.advance_walk(walk, |log, segment, place, record| {
            if !was_visited(record)
                && let Some(live) = LiveRecord::at(shared, place.segment, segment, place.word)
            {
                self.list_record(log, live, now, &mut visit);
            }
            true
        })
    }

    #[inline]
    fn list_record(
        self,
        log: &mut RecordLog,
        LiveRecord { place, record, hash, .. }: LiveRecord<'_>,
        now: Timestamp,
        visit: &mut impl FnMut(KeyHash, Key<'_>, &StoredItem<'_>),
    ) {
        let shared = &self.store.shared;
        if shared.is_removable(record, now) {
            log.counts_mut().crawler_reclaimed += 1;
            log.remove_expired(shared, hash, place, record);
        } else {
            visit(hash, record.key(&mut KeyBuffer::new()), &shared.stored_item(record));
        }
    }
}
