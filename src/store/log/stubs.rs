//! Moves values from a stripe's log to flash, and drops the stubs whose values are gone.

use super::{LiveRecord, RecordLog};
use crate::flash::checksum_seed;
use crate::log::queue_id::{GroupId, QueueKind};
use crate::log::record::{KeyRoom, Payload, Record};
use crate::shared::StoreShared;
use bytes::Bytes;
use ringcached_flash::Extent;
use ringcached_namespace::NamespaceId;
use ringcached_ring::KeyHash;

/// A value comes back to memory if it is read twice before this part of the memory (1 / 16) has been read
/// from flash. With uniform reads of five times the memory, that is one read in a hundred.
const REREAD_PART: usize = 16;

impl RecordLog {
    /// Moves the value of an item to flash, and leaves a stub. Returns false if it stays in memory.
    pub(crate) fn demote(&mut self, shared: &StoreShared, live: LiveRecord<'_>) -> bool {
        self.retention.suits_flash(live.record.value_len())
            && self.try_to_demote(shared, live).is_some()
    }

    fn try_to_demote(&mut self, shared: &StoreShared, live: LiveRecord<'_>) -> Option<()> {
        let LiveRecord { record, hash, .. } = live;
        if record.is_stub() || self.is_pinned(hash) {
            return None;
        }
        let mut room = KeyRoom::new();
        let key = record.key(&mut room);
        let group =
            self.group_for_stub(shared, self.retention.namespace_of(key, record.flags()), hash)?;
        let item = shared.stored_item(record);
        let value = item.large_value().map_or_else(
            || {
                let mut value = Vec::new();
                item.append_value(&mut value);
                Bytes::from(value)
            },
            Bytes::from_owner,
        );
        let extent =
            self.append_to_flash(shared, group, value, checksum_seed(key, record.version()))?;
        let stub = record.with_payload(key, Payload::Flash(extent));
        let queue = group.queue(QueueKind::Stubs);
        if self.queue(queue).tail(stub.words()).is_none() {
            self.extend_queue(shared, queue, stub.words())?;
        }
        let segment = self.queue(queue).tail(stub.words())?.clone();
        shared.count_moved(self.stripe);
        self.rewrite(shared, hash, segment, &stub)?;
        if let Some(number) = record.large_value() {
            self.free_large_value(shared, number);
        }
        Some(())
    }

    /// The group for one more stub. There is none for a replica that its namespace doesn't ask for, for a
    /// protected item, or for a namespace that has used up its share of the flash.
    pub(crate) fn group_for_stub(
        &self,
        shared: &StoreShared,
        namespace: NamespaceId,
        hash: KeyHash,
    ) -> Option<GroupId> {
        let group = self.retention.group_of(namespace, shared.digests.slot(hash), 0);
        if group.is_spare() || self.retention.never_evicts(group) {
            return None;
        }
        let flash = shared.flash.as_ref()?;
        let (Some(share), Some(own)) = (self.flash_share(shared, group), self.groups.get(group))
        else {
            return Some(group);
        };
        // Values that have died since count too, because writing them has overwritten others.
        let is_flooding = own.flash_debt(flash.head()) >= flash.capacity()
            && self.groups.iter().any(|(id, other)| id != group && other.stats().flash_items > 0);
        (own.stats().flash_bytes < share && !is_flooding).then_some(group)
    }

    /// The bytes of flash that a group may have in this stripe, if it has a limit.
    fn flash_share(&self, shared: &StoreShared, group: GroupId) -> Option<u64> {
        let part = self.retention.quota(group).max? as f64 / shared.memory.limit() as f64;
        let bytes = part * shared.flash.as_ref()?.capacity() as f64;
        Some(shared.memory.per_stripe(bytes as usize).max(1) as u64)
    }

    /// Appends a value to the flash log, and charges that to the group of its stub.
    pub(crate) fn append_to_flash(
        &mut self,
        shared: &StoreShared,
        group: GroupId,
        value: Bytes,
        seed: u64,
    ) -> Option<Extent> {
        let flash = shared.flash.as_ref()?;
        let extent = flash.append(value, seed)?;
        if let Some(share) = self.flash_share(shared, group) {
            let debt = (extent.len as f64 / share as f64 * flash.capacity() as f64) as u64;
            let group = self.groups.get_mut(group);
            // A group that has had the file to itself owes no more than one round.
            if group.flash_debt(extent.position) < flash.capacity() {
                group.add_flash_debt(extent.position, debt);
            }
        }
        Some(extent)
    }

    /// Evicts the oldest stubs for as long as their values have been overwritten, and looks at no more than
    /// `records_max` of them. Returns whether there may be more.
    pub(crate) fn drop_overwritten(
        &mut self,
        shared: &StoreShared,
        mut records_max: usize,
    ) -> bool {
        let Some(flash) = &shared.flash else { return false };
        for queue in self.groups.ids().map(|group| group.queue(QueueKind::Stubs)) {
            while let Some(((number, segment), mut word)) = self.queue(queue).front() {
                while word < segment.filled() && records_max > 0 {
                    let record = Record::at(&segment, word);
                    if !record.is_dead() && record.extent().is_some_and(|extent| flash.has(extent))
                    {
                        break;
                    }
                    if let Some(live) = LiveRecord::at(shared, number, &segment, word) {
                        self.evict(shared, live, queue);
                    }
                    word += record.words() as u32;
                    records_max -= 1;
                }
                let has_stopped = word < segment.filled();
                self.advance_scan(shared, queue, word);
                if has_stopped {
                    break;
                }
            }
        }
        records_max == 0
    }

    /// Remembers that a value of this length was read from flash. Returns whether that has happened a
    /// short while ago too.
    pub(crate) fn is_reread(&mut self, shared: &StoreShared, hash: KeyHash, len: usize) -> bool {
        if self.loaded.recall(hash) {
            return true;
        }
        let on_flash = self.groups.iter().map(|(_, group)| group.stats());
        let (items, bytes) = on_flash.fold((1, len as u64), |sum, stats| {
            (sum.0 + stats.flash_items, sum.1 + stats.flash_bytes)
        });
        let window_bytes = shared.memory.per_stripe(shared.memory.limit()) / REREAD_PART;
        self.loaded.fit(window_bytes / (bytes / items).max(1) as usize);
        self.loaded.remember(hash);
        false
    }

    /// Keeps the value of a key from going to flash, until it is [unpinned](Self::unpin).
    pub(crate) fn pin(&mut self, hash: KeyHash) {
        self.pinned.push(hash);
    }

    pub(crate) fn unpin(&mut self, hash: KeyHash) {
        if let Some(at) = self.pinned.iter().position(|&pinned| pinned == hash) {
            self.pinned.swap_remove(at);
        }
    }

    #[inline]
    pub(crate) fn is_pinned(&self, hash: KeyHash) -> bool {
        self.pinned.contains(&hash)
    }
}
