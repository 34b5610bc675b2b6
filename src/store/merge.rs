//! Merges items and deletes that other nodes send. The newer version wins, so copies may arrive
//! late, twice or in any order.

use super::arena::QueueKind;
use super::misses::MissReason;
use super::record::{NewRecord, Payload, Record};
use super::shared::StoreShared;
use super::stripe::{ExistingRecord, StoreRequest, Stripe, Written, item_bytes};
use ringcached_protocol::item::{
    Expiry, ItemDraft, NewValue, RecacheState, ReplicatedBody, ReplicatedItem, VERSION_UNIX_MS_MAX,
    Version,
};
use std::cmp::Ordering;

/// Seconds that a tombstone is kept. It only has to outlast the copies in flight. After that it saves
/// misses: a node that returns within this time loses the deleted item, and no other of its slot.
pub const TOMBSTONE_S: u32 = 60;

/// The longest time in milliseconds between a write and the acknowledgement of its copies.
pub const IN_FLIGHT_MS: u64 = 5000;

/// What the sender of a copy knew when it sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopySource {
    /// No acknowledged write below this version has replaced the item.
    pub current_until: Version,
    /// Whether the sender has seen all changes of expiry, which have no version of their own. If
    /// not, the local expiry stays for equal versions.
    pub has_current_expiry: bool,
}

impl CopySource {
    pub(super) const CURRENT: Self =
        Self { current_until: Version(u64::MAX), has_current_expiry: true };
}

/// What happened to an item that another node sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeOutcome {
    /// The store has it now.
    Stored,
    /// The local version is as new or newer, or a newer one may have been forgotten.
    Outdated,
    /// There is no room for the item. An older version of it was removed.
    NoRoom,
    /// Its version is too far in the future: no clock produces it.
    InvalidVersion,
}

impl Stripe {
    /// Merges an item or a delete from another node, unless the local version is newer.
    pub(super) fn merge(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        copied: &ReplicatedItem<'_>,
        source: CopySource,
    ) -> MergeOutcome {
        let version = copied.version;
        let slot = shared.digests.slot(request.key.hash) as u32;
        let is_retired =
            shared.retired.may_cover(version) && shared.retired.covers(slot as usize, version);
        if shared.is_flushed(version) || is_retired {
            return MergeOutcome::Outdated;
        }
        // No clock produces such a version, and accepting it would leave no versions for later
        // writes.
        if version.unix_ms() > VERSION_UNIX_MS_MAX {
            return MergeOutcome::InvalidVersion;
        }
        shared.observe_version(version, request.now);
        // Later writes on this node get greater versions.
        self.clock.observe(version);
        let (local, tombstone) = shared.version_of(request.key);
        let may_be_replaced =
            || shared.forgotten.highest(slot) >= version.max(source.current_until);
        let outcome = match (version.cmp(&local), copied.body) {
            (_, Some(_)) if local == Version::ZERO && may_be_replaced() => MergeOutcome::Outdated,
            (Ordering::Equal, Some(body)) if !tombstone => {
                // The local copy has expired, but a `touch` may have extended the other one.
                let Some(present) = self.find(shared, request, false) else {
                    return self.store_copied(shared, request, copied, &body);
                };
                match self.compare_value(shared, &present, body.value) {
                    // During a network partition both sides may give one version to two writes.
                    // Every node keeps the greater value, so all copies end up equal.
                    Ordering::Less => self.store_copied(shared, request, copied, &body),
                    Ordering::Greater => MergeOutcome::Outdated,
                    Ordering::Equal if !source.has_current_expiry => MergeOutcome::Outdated,
                    Ordering::Equal => {
                        self.merge_metadata(shared, request, present, copied.expiry, body.lease)
                    }
                }
            }
            // Both sides of a partition may also give one version to a write and to a delete: the
            // delete wins on every node.
            (Ordering::Equal, None) if !tombstone => self.delete(shared, request, version),
            (Ordering::Less | Ordering::Equal, _) => MergeOutcome::Outdated,
            (Ordering::Greater, None) => self.delete(shared, request, version),
            (Ordering::Greater, Some(body)) => self.store_copied(shared, request, copied, &body),
        };
        if outcome == MergeOutcome::NoRoom && version > local {
            self.forget_refused(shared, request, version);
        }
        outcome
    }

    /// Merges expiry and recache state of two copies of one write: these change without a new
    /// version.
    fn merge_metadata(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: ExistingRecord,
        expiry: Expiry,
        lease: RecacheState,
    ) -> MergeOutcome {
        // The flag stays set until the next write, because an older copy may arrive after a newer
        // one.
        let won = present.old.meta.recache.won;
        let lease = RecacheState { won: lease.won || won, ..lease };
        match self.amend(shared, request, Some(present), expiry, lease) {
            Some(_) => MergeOutcome::Stored,
            None => MergeOutcome::NoRoom,
        }
    }

    fn delete(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        version: Version,
    ) -> MergeOutcome {
        match self.write_tombstone(shared, request, version) {
            Some(_) => MergeOutcome::Stored,
            None => MergeOutcome::NoRoom,
        }
    }

    /// Compares the local value with another one.
    fn compare_value(
        &mut self,
        shared: &StoreShared,
        present: &ExistingRecord,
        value: &[u8],
    ) -> Ordering {
        let place = present.place;
        let Some(segment) = shared.arena.segment(place.segment) else { return Ordering::Equal };
        let mut local_value = std::mem::take(&mut self.scratch);
        local_value.clear();
        shared.stored_item(Record::at(&segment, place.word)).append_value(&mut local_value);
        let order = local_value.as_slice().cmp(value);
        self.scratch = local_value;
        order
    }

    /// Stores the copied item in place of the local one.
    fn store_copied(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        copied: &ReplicatedItem<'_>,
        body: &ReplicatedBody<'_>,
    ) -> MergeOutcome {
        if item_bytes(request.key.bytes().len(), body.value.len()) > self.item_bytes_max {
            return MergeOutcome::NoRoom;
        }
        let present = self.find(shared, request, false);
        let draft = ItemDraft {
            flags: body.flags,
            expiry: copied.expiry,
            cas: (body.cas != copied.version.0).then_some(body.cas),
            lease: body.lease,
            value: NewValue::Bytes(body.value),
        };
        let present = present.as_ref();
        let version = copied.version;
        match self.write_value(shared, request, present, &draft, body.value, version) {
            Ok(_) => MergeOutcome::Stored,
            Err(_) => MergeOutcome::NoRoom,
        }
    }

    /// Removes what a write that found no room would have replaced.
    #[cold]
    fn forget_refused(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        version: Version,
    ) {
        let hash = request.key.hash;
        shared.forgotten.raise(shared.digests.slot(hash) as u32, version);
        let (local, _) = shared.version_of(request.key);
        if let Some(place) = shared.index.place(hash).filter(|_| local != Version::ZERO) {
            self.remove(shared, hash, place);
        }
    }

    /// Replaces the entry of a key, if there is one, by a tombstone.
    pub(super) fn write_tombstone(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        version: Version,
    ) -> Option<Written> {
        let new = NewRecord {
            key: request.key.key,
            version,
            expiry: Expiry::after(TOMBSTONE_S, request.now),
            flags: 0,
            cas: None,
            recache: RecacheState::default(),
            payload: Payload::Inline(b""),
            tombstone: true,
            second: shared.second(request.now),
            uses: 0,
            fetched: false,
        };
        let segment =
            self.segment_with_room(shared, QueueKind::Tombstones, new.words(), request.now)?;
        shared.misses.note_removal(request.key.hash, MissReason::Absent);
        let (written, old) = self.append(shared, request.key.hash, segment, &new);
        // An entry of another key may have been replaced, if both share an index entry.
        let replaced_hash = old.and_then(|place| shared.hash_of_replaced(place, request.key.hash));
        if let Some(old) = old.and_then(|place| self.retire(shared, place)) {
            shared.digests.toggle(replaced_hash.unwrap_or(request.key.hash), old);
            self.items -= 1;
        }
        Some(written)
    }
}
