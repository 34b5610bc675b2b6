//! A stripe: one part of the store, written by one thread at a time. A key always belongs to the
//! same stripe, so the stripe's lock protects all changes to the key.
//!
//! The stripe executes operations and merges copies. Its records are in [`crate::log`], and
//! eviction and compaction are in [`crate::eviction::reclaim`].

mod compose;
mod flash;
mod overwrite;
pub(crate) mod prior_state;

use crate::config::StoreConfig;
use crate::eviction::reclaim::{EvictionDebt, Reclaimer};
use crate::eviction::trim::NamespaceTrim;
use crate::log::arena::Place;
use crate::log::queue_id::{GroupId, QueueContent, QueueId, QueueKind, QueueStage};
use crate::log::record::{INLINE_VALUE_BYTES_MAX, NewRecord, Payload, Record};
use crate::log::{RecordLog, WrittenRecord};
use crate::namespaces::retention::Retention;
use crate::replica::digest::DigestEntry;
use crate::replica::merge::{CopySource, MergeOutcome, TOMBSTONE_S};
use crate::shared::StoreShared;
use crate::stats::StoreStats;
use crate::stats::misses::MissReason;
use crate::stripe::compose::{SCRATCH_CAPACITY_MAX, compose_value, parse_value_as_number};
use crate::stripe::overwrite::overwrite_in_place;
use crate::stripe::prior_state::PriorKeyState;
use crate::values::large::SharedValue;
use crate::values::stored_item::StoredItem;
use ringcached_namespace::{NamespaceId, WhenFull};
use ringcached_protocol::item::{
    Effect, ExistingItem, Expiry, HashedKey, ItemDraft, LOCK_FLAGS, Meta, NewValue, Op, OpDecision,
    Outcome, RecacheState, ReplicatedBody, ReplicatedItem, StoreMode, StoreOp, Timestamp,
    VERSION_UNIX_MS_MAX, Version, VersionClock, decide,
};
use std::cmp::Ordering;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Stripe {
    number: u32,
    item_bytes_max: usize,
    clock: VersionClock,
    log: RecordLog,
    reclaimer: Reclaimer,
    scratch: Vec<u8>,
}

/// The existing item of an operation's key.
pub(crate) struct ExistingRecord {
    pub(crate) place: Place,
    /// The item's state before the operation.
    pub(crate) old: ExistingItem,
    /// The S3-FIFO use count.
    uses: u32,
    queue: QueueId,
}

/// The parameters that all operations on a stripe have in common.
#[derive(Clone, Copy)]
pub(crate) struct StoreRequest<'a> {
    pub(crate) key: HashedKey<'a>,
    pub(crate) now: Timestamp,
    /// A large value that may be stored without a copy, if the operation writes exactly this value.
    pub(crate) large_value: Option<&'a SharedValue>,
    pub(crate) origin: WriteOrigin,
}

/// The source of a write. Unless that is a client, another node has already accepted the write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteOrigin {
    Client,
    /// A write replicated from another node.
    Copy,
    /// A copy in a bulk transfer.
    Transfer,
}

/// Whether an operation needs the existing value as a number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueParsing {
    Skipped,
    Number,
}

/// An item draft, plus the value, version, expiry and namespace that the stripe has computed for it.
struct PreparedItem<'a> {
    draft: &'a ItemDraft<'a>,
    value: &'a [u8],
    /// The draft's expiry, capped at the namespace's maximum TTL.
    expiry: Expiry,
    version: Version,
    age_ms: u32,
    namespace: NamespaceId,
}

impl Stripe {
    /// Creates an empty stripe.
    pub(crate) fn new(number: u32, config: &StoreConfig, retention: Arc<Retention>) -> Self {
        Self {
            number,
            item_bytes_max: config.item_bytes_max,
            clock: VersionClock::new(config.node),
            log: RecordLog::new(number, retention),
            reclaimer: Reclaimer::default(),
            scratch: Vec::new(),
        }
    }

    /// See [`Store::apply_unless`](crate::Store::apply_unless).
    #[inline]
    pub(crate) fn apply<R>(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        op: &Op<'_>,
        veto: impl FnOnce(PriorKeyState<'_>) -> Option<Outcome>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        let entry = shared.index.place(request.key.hash);
        let parsing = if matches!(op, Op::Arithmetic(_)) {
            ValueParsing::Number
        } else {
            ValueParsing::Skipped
        };
        let present = entry.and_then(|place| self.item_at(shared, request, place, parsing));
        let old = present.as_ref().map(|present| &present.old);
        let old_meta = old.map(|old| &old.meta);
        let vetoed = veto(PriorKeyState::new(shared, request.key, old_meta, entry));
        if let Op::Store(StoreOp { mode: StoreMode::Import, compare, .. }) = *op
            && vetoed.is_none()
            && let Some(refusal) =
                shared.import_refusal(request.key, Version(compare.unwrap_or_default()))
        {
            return visit(refusal, None);
        }
        let ruling = vetoed.map_or_else(|| decide(op, old, request.now), OpDecision::leave);
        match ruling.effect {
            Effect::Leave if present.is_some() || !op.changes_item() => {
                visit_existing(shared, present.as_ref(), request, op, ruling.outcome, visit)
            }
            Effect::Leave | Effect::Remove => {
                if op.is_read() {
                    shared.count_miss(request.key.hash, request.now);
                }
                // Write a tombstone even if the key is absent here. The client now assumes that nothing is cached, but
                // another owner may still have the item, and a retry may deliver an earlier write again.
                let version = self.clock.next_version(shared.version_time(request.now), |least| {
                    shared.grant_version_counts(least)
                });
                match self.write_tombstone(shared, request, entry, version) {
                    Some(WrittenRecord { segment, word }) => {
                        visit(ruling.outcome, Some(&shared.stored_item(Record::at(&segment, word))))
                    }
                    None => visit(Outcome::NoSpace, None),
                }
            }
            Effect::UpdateMetadata { expiry, recache } => {
                let present = present
                    .and_then(|present| self.touch(shared, request, present, expiry, recache));
                visit_existing(shared, present.as_ref(), request, op, ruling.outcome, visit)
            }
            Effect::Write(_)
                if present.is_none()
                    && self.collides_with_protected_item(shared, request.key, entry) =>
            {
                visit(Outcome::NoSpace, None)
            }
            Effect::Write(draft) => match self.write(shared, request, op, present.as_ref(), &draft)
            {
                Ok(written) => {
                    let record = Record::at(&written.segment, written.word);
                    let result = visit(ruling.outcome, Some(&shared.stored_item(record)));
                    // A read that creates the item counts as its first read.
                    if matches!(op, Op::Get(_)) && op.is_read() {
                        shared.count_read(record, request.key.hash, request.now);
                    }
                    result
                }
                Err(outcome) => visit(outcome, None),
            },
        }
    }

    /// Changes the expiry and the recache state of an item, as a client has asked.
    fn touch(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: ExistingRecord,
        mut expiry: Expiry,
        recache: RecacheState,
    ) -> Option<ExistingRecord> {
        let old = present.old.meta;
        if expiry != old.expiry {
            let retention = self.log.retention();
            let namespace = retention.namespace_of(request.key.key, old.flags);
            expiry = retention.limit_expiry(namespace, expiry, request.now);
        }
        if expiry.is_before(old.expiry) {
            self.shorten_ttl(shared, request, &present, expiry, recache)
        } else {
            self.update_metadata(shared, request, Some(present), expiry, recache)
        }
    }

    /// The item of a key. An expired or flushed one is removed.
    fn find(&mut self, shared: &StoreShared, request: StoreRequest<'_>) -> Option<ExistingRecord> {
        self.item_at(shared, request, shared.index.place(request.key.hash)?, ValueParsing::Skipped)
    }

    /// Like [`Stripe::find`], for a key whose index entry points to `place`.
    #[inline]
    fn item_at(
        &mut self,
        shared: &StoreShared,
        StoreRequest { key: HashedKey { key, hash }, now, .. }: StoreRequest<'_>,
        place: Place,
        parsing: ValueParsing,
    ) -> Option<ExistingRecord> {
        let segment = shared.arena.segment(place.segment)?;
        let record = Record::at(&segment, place.word);
        if !record.has_key(key) {
            return None;
        }
        if shared.is_expired(record, now) {
            if shared.is_removable(record, now) {
                self.log.remove_expired(shared, hash, place, record);
            } else {
                shared.misses.remember_removal(hash, MissReason::Expired);
            }
            return None;
        }
        if record.is_tombstone() {
            return None;
        }
        let number = (parsing == ValueParsing::Number)
            .then(|| parse_value_as_number(&shared.stored_item(record), &mut self.scratch));
        let old = ExistingItem {
            meta: record.meta(shared.epoch_s),
            value_len: record.value_len(),
            number: number.flatten(),
        };
        Some(ExistingRecord { place, old, uses: record.uses(), queue: segment.queue() })
    }

    /// Writes an item again with an earlier expiry, under the next version and with its old CAS token.
    ///
    /// The new version ensures that the expiry of any one version only moves later, so a replica that misses a `touch`,
    /// or receives two out of order, doesn't outlive the original. It is the successor of the old version rather than a
    /// fresh timestamp, because the old value must still lose to any later write or flush.
    #[cold]
    fn shorten_ttl(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: &ExistingRecord,
        expiry: Expiry,
        recache: RecacheState,
    ) -> Option<ExistingRecord> {
        let Meta { flags, cas, version, age_ms, .. } = present.old.meta;
        let version = version.successor();
        self.clock.observe(version);
        if present.queue.kind.has_stubs() {
            if let Some(place) =
                self.rewrite_metadata(shared, request, present, version, expiry, recache)
            {
                return Some(ExistingRecord { place, ..*present });
            }
            let present = self.find(shared, request);
            return self.update_metadata(shared, request, present, expiry, recache);
        }
        let draft = ItemDraft { flags, expiry, cas: Some(cas), recache, value: NewValue::Kept };
        let mut buffer = Vec::new();
        let value = compose_value(shared, Some(present.place), draft.value, &mut buffer);
        let namespace = self.log.retention().namespace_of(request.key.key, flags);
        let item = PreparedItem { draft: &draft, value, expiry, version, age_ms, namespace };
        if self.write_value(shared, request, Some(present), &item).is_err() {
            // There is no room for the longer record, and the search for it may have moved the old one.
            let present = self.find(shared, request);
            return self.update_metadata(shared, request, present, expiry, recache);
        }
        Some(ExistingRecord { place: shared.index.place(request.key.hash)?, ..*present })
    }

    /// Changes the expiry and the recache state in place. If the record has no expiry field, it is rewritten under the
    /// same version.
    fn update_metadata(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: Option<ExistingRecord>,
        expiry: Expiry,
        recache: RecacheState,
    ) -> Option<ExistingRecord> {
        let mut present = present?;
        let Place { segment, word } = present.place;
        let segment = shared.arena.segment(segment)?;
        let mut record = Record::at(&segment, word);
        let meta = present.old.meta;
        let entries = [meta.recache, recache].map(|recache| DigestEntry::of(meta.version, recache));
        shared.index.stamps().invalidate(request.key.hash);
        if record.set_expiry(expiry) {
            segment.lower_earliest_expiry(expiry);
            record.set_recache(recache);
            shared.digests.replace(request.key.hash, entries[0], entries[1]);
            return Some(present);
        }
        drop(segment);
        let written =
            self.rewrite_metadata(shared, request, &present, meta.version, expiry, recache);
        // If there was no room for the new record, the old one remains, unless making room has evicted it.
        present.place = written.or_else(|| shared.index.place(request.key.hash))?;
        Some(present)
    }

    /// Rewrites an item's record with new metadata. An inline value is copied, while a large value or a value on flash
    /// stays where it is.
    fn rewrite_metadata(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: &ExistingRecord,
        version: Version,
        expiry: Expiry,
        recache: RecacheState,
    ) -> Option<Place> {
        let segment = shared.arena.segment(present.place.segment)?;
        let record = Record::at(&segment, present.place.word);
        let mut value = std::mem::take(&mut self.scratch);
        value.clear();
        let payload = match (record.large_value(), record.extent()) {
            (Some(number), _) => Payload::Large { number, len: record.value_len() },
            (_, Some(extent)) => Payload::Flash(extent),
            (None, None) => {
                record.append_value(&mut value);
                Payload::Inline(&value)
            }
        };
        let old = present.old.meta;
        let new = NewRecord {
            version,
            cas: (old.cas != version.0).then_some(old.cas),
            expiry,
            recache,
            accessed_second: shared.seconds_since_start(request.now),
            ..record.with_payload(request.key.key, payload)
        };
        drop(segment);
        let written = self.rewrite(shared, request, present.queue.kind.stage(), &new);
        if written.is_some() {
            let old = DigestEntry::of(old.version, old.recache);
            shared.digests.replace(request.key.hash, old, DigestEntry::of(version, recache));
        }
        self.scratch = value;
        written
    }

    /// Appends a new record of an existing item to a queue. Returns none if there is no room, or the search
    /// for it has evicted the item.
    fn rewrite(
        &mut self,
        shared: &StoreShared,
        StoreRequest { key: HashedKey { key, hash }, now, .. }: StoreRequest<'_>,
        stage: QueueStage,
        new: &NewRecord<'_>,
    ) -> Option<Place> {
        shared.count_move(self.number);
        let retention = self.log.retention();
        let (content, bytes_in_memory) = match new.payload {
            Payload::Flash(_) => (QueueContent::Stubs, 0),
            _ => (retention.queue_content_for(new.value_len()), new.value_len()),
        };
        let namespace = retention.namespace_of(key, new.flags);
        let group = retention.group_of(namespace, shared.digests.slot(hash), bytes_in_memory);
        // The new record may refer to the old one's large value, which must not go to flash meanwhile.
        self.log.pin(hash);
        let space = self.reclaimer.segment_with_space(
            &mut self.log,
            shared,
            group.queue(QueueKind::of(stage, content)),
            new.words(),
            now,
        );
        self.log.unpin(hash);
        self.log.rewrite(shared, hash, space?, new)
    }

    fn write(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        op: &Op<'_>,
        present: Option<&ExistingRecord>,
        draft: &ItemDraft<'_>,
    ) -> Result<WrittenRecord, Outcome> {
        let old_len = present.map_or(0, |present| present.old.value_len);
        let value_len = draft.value.len(old_len);
        if item_bytes(request.key.bytes().len(), value_len) > self.item_bytes_max {
            return Err(Outcome::TooLarge);
        }
        let time = shared.version_time(request.now);
        let version = self.clock.next_version(time, |least| shared.grant_version_counts(least));
        let inherited = op.inherited_creation_time(present.map(|old| &old.old.meta));
        let age_ms = value_age_ms(version, inherited, time);
        let namespace = self.log.retention().namespace_of(request.key.key, draft.flags);
        let expiry = self.log.retention().limit_expiry(namespace, draft.expiry, request.now);
        let item = |value| PreparedItem { draft, value, expiry, version, age_ms, namespace };
        if let NewValue::Bytes(value) = draft.value {
            return self.write_value(shared, request, present, &item(value));
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let place = present.map(|present| present.place);
        let value = compose_value(shared, place, draft.value, &mut scratch);
        let written = self.write_value(shared, request, present, &item(value));
        self.scratch = scratch;
        // Free a large buffer: later values may be small.
        if self.scratch.capacity() > SCRATCH_CAPACITY_MAX {
            self.scratch = Vec::new();
        }
        written
    }

    fn write_value(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: Option<&ExistingRecord>,
        item: &PreparedItem<'_>,
    ) -> Result<WrittenRecord, Outcome> {
        let PreparedItem { draft, value, expiry, version, age_ms, namespace } = *item;
        let StoreRequest { key: HashedKey { key, hash }, now, large_value: received, .. } = request;
        let is_large = value.len() > INLINE_VALUE_BYTES_MAX;
        let len = value.len();
        let same = present.filter(|present| is_same_item(present, draft, value));
        let mut new = NewRecord {
            key,
            version,
            expiry,
            flags: draft.flags,
            cas: draft.cas,
            age_ms,
            recache: draft.recache,
            payload: if is_large {
                Payload::Large { number: 0, len }
            } else {
                Payload::Inline(value)
            },
            tombstone: false,
            accessed_second: shared.seconds_since_start(now),
            uses: present.map_or(0, |present| present.uses),
            fetched: same.is_some_and(|present| present.old.meta.fetched),
        };
        // Overwrite in place only if the item stays in its namespace. For a given key, the namespace depends only on
        // whether the flags mark the item as a lock.
        let is_lock = draft.flags == LOCK_FLAGS;
        let in_place = present.filter(|present| (present.old.meta.flags == LOCK_FLAGS) == is_lock);
        if let Some(written) = overwrite_in_place(shared, hash, in_place, &new) {
            self.log.counts_mut().total_items += u64::from(same.is_none());
            return Ok(written);
        }
        let group = self.log.retention().group_of(namespace, shared.digests.slot(hash), len);
        let words = new.words();
        let bytes = new.charged_bytes();
        if let Some(max) = self.log.retention().quota(group).max
            && shared.usage.bytes_of(group) + bytes > max
            && !self.admit_to_namespace(shared, request, present, group, bytes)
        {
            return Err(Outcome::NoSpace);
        }
        if let Payload::Large { number, .. } = &mut new.payload {
            *number =
                self.store_large_value(shared, value, received, now).ok_or(Outcome::NoSpace)?;
        }
        let stage = match present.map(|present| present.queue.kind) {
            Some(kind) if kind.has_stubs() => QueueStage::Small,
            Some(kind) => kind.stage(),
            None => self.log.stage_for_new_key(group, hash),
        };
        let queue = group.queue(QueueKind::of(stage, self.log.retention().queue_content_for(len)));
        let Some(segment) =
            self.reclaimer.segment_with_space(&mut self.log, shared, queue, words, now)
        else {
            if let Payload::Large { number, .. } = new.payload {
                self.log.free_large_value(shared, number);
            }
            return Err(Outcome::NoSpace);
        };
        self.log.counts_mut().total_items += u64::from(same.is_none());
        let present = present.map(|present| present.place);
        Ok(self.log.insert_item(shared, hash, present, segment, &new))
    }

    /// Makes room for an item of `bytes` within the maximum of its namespace, and returns whether the item fits. Making
    /// room may move or evict the item that is being replaced.
    #[inline(never)]
    fn admit_to_namespace(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: Option<&ExistingRecord>,
        group: GroupId,
        bytes: usize,
    ) -> bool {
        let replaced = present
            .filter(|present| present.queue.group.non_spare() == group.non_spare())
            .and_then(|present| {
                Some(
                    Record::at(&*shared.arena.segment(present.place.segment)?, present.place.word)
                        .charged_bytes(),
                )
            });
        let growth = bytes.saturating_sub(replaced.unwrap_or(0));
        if growth == 0 {
            return true;
        }
        let can_fit = self.log.retention().quota(group).max.is_none_or(|max| bytes <= max);
        let mut has_capacity =
            can_fit && self.make_room_in_namespace(shared, request, group, growth);
        if has_capacity && replaced.is_some() && shared.index.place(request.key.hash).is_none() {
            // Making room evicted the old item, so replacing it frees nothing and the full size is needed.
            has_capacity = self.make_room_in_namespace(shared, request, group, bytes);
        }
        if !has_capacity {
            self.log.count_refusal(group);
        }
        has_capacity
    }

    /// Makes room for a namespace to grow by `bytes`, by evicting in this stripe or by leaving the eviction to other
    /// stripes. Returns whether the namespace may grow.
    fn make_room_in_namespace(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        group: GroupId,
        bytes: usize,
    ) -> bool {
        if NamespaceTrim::before_write(group, bytes)
            .run(&mut self.log, shared, request.now)
            .has_freed_enough
        {
            return true;
        }
        let quota = self.log.retention().quota(group);
        if !shared.evicts || quota.when_full == WhenFull::Refuse {
            return request.origin != WriteOrigin::Client
                && shared.usage.bytes_of(group) + bytes <= quota.max_for_replicated_writes();
        }
        self.reclaimer.add_debt_to_namespace(group, bytes);
        true
    }

    /// Whether a record for this key would take over an index entry that points to another key's protected item.
    #[inline]
    fn collides_with_protected_item(
        &self,
        shared: &StoreShared,
        key: HashedKey<'_>,
        entry: Option<Place>,
    ) -> bool {
        entry.is_some_and(|place| {
            shared.arena.segment(place.segment).is_some_and(|segment| {
                let record = Record::at(&segment, place.word);
                !record.is_tombstone()
                    && self.log.retention().protects(segment.queue().group, &shared.usage)
                    && !record.has_key(key.key)
            })
        })
    }

    /// Makes room for a large value and keeps it. Returns its number, or none if there is no room.
    #[cold]
    fn store_large_value(
        &mut self,
        shared: &StoreShared,
        value: &[u8],
        received: Option<&SharedValue>,
        now: Timestamp,
    ) -> Option<u32> {
        let value = SharedValue::of(value, received, shared.pool_of(self.number as usize));
        let has_capacity =
            self.reclaimer.make_room_for_large_value(&mut self.log, shared, value.memory(), now);
        has_capacity.then(|| self.log.store_large_value(shared, value))
    }

    /// Replaces the entry of a key, if there is one, by a tombstone.
    fn write_tombstone(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        entry: Option<Place>,
        version: Version,
    ) -> Option<WrittenRecord> {
        if self.collides_with_protected_item(shared, request.key, entry) {
            return None;
        }
        let new = NewRecord {
            key: request.key.key,
            version,
            expiry: Expiry::after(TOMBSTONE_S, request.now),
            flags: 0,
            cas: None,
            age_ms: 0,
            recache: RecacheState::default(),
            payload: Payload::Inline(b""),
            tombstone: true,
            accessed_second: shared.seconds_since_start(request.now),
            uses: 0,
            fetched: false,
        };
        let segment = self.reclaimer.segment_with_space(
            &mut self.log,
            shared,
            QueueId::TOMBSTONES,
            new.words(),
            request.now,
        )?;
        shared.misses.remember_removal(request.key.hash, MissReason::Absent);
        Some(self.log.insert_tombstone(shared, request.key.hash, segment, &new))
    }

    /// Merges an item or a delete from another node, unless the local version is newer.
    pub(crate) fn merge(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        copied: &ReplicatedItem<'_>,
        source: CopySource,
    ) -> MergeOutcome {
        let version = copied.version;
        let slot = shared.digests.slot(request.key.hash) as u32;
        let is_retired = shared.retired.may_affect_version(version)
            && shared.retired.retired_by(slot as usize, request.key, version).is_some();
        let age_ms = || copied.body.map_or(0, |body| body.age_ms);
        if shared.is_item_flushed(request.key.key, version, age_ms) || is_retired {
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
        let may_be_replaced = || {
            let known_until = version.max(source.current_until);
            // An old item comes from a slot sync, which retries after a rejection, so track its key's forgotten version
            // separately from the slot's.
            let is_old = version < source.current_until;
            shared.forgotten.highest(slot) >= known_until
                && (!is_old || shared.forgotten.watch(request.key.hash, slot) >= known_until)
        };
        let outcome = match (version.cmp(&local), copied.body) {
            // A local tombstone is treated like an absent key, because it may predate writes that this store has
            // missed.
            (_, Some(_)) if (local == Version::ZERO || tombstone) && may_be_replaced() => {
                MergeOutcome::Late
            }
            (Ordering::Equal, Some(body)) if !tombstone => {
                // The local copy has expired, but a `touch` may have extended the other one.
                let Some(present) = self.find(shared, request) else {
                    if !source.has_current_expiry {
                        return MergeOutcome::Outdated;
                    }
                    return self.store_replicated_item(shared, request, copied, &body);
                };
                match self.compare_value(shared, &present, body.value) {
                    // During a network partition both sides may give one version to two writes.
                    // Every node keeps the greater value, so all copies end up equal.
                    Ordering::Less => self.store_replicated_item(shared, request, copied, &body),
                    Ordering::Greater => MergeOutcome::Outdated,
                    Ordering::Equal if !source.has_current_expiry => MergeOutcome::Outdated,
                    Ordering::Equal => {
                        self.merge_metadata(shared, request, present, copied, source)
                    }
                }
            }
            // Both sides of a partition may also give one version to a write and to a delete: the
            // delete wins on every node.
            (Ordering::Equal, None) if !tombstone => self.merge_delete(shared, request, version),
            (Ordering::Less | Ordering::Equal, _) => MergeOutcome::Outdated,
            (Ordering::Greater, None) => self.merge_delete(shared, request, version),
            (Ordering::Greater, Some(body)) => {
                self.store_replicated_item(shared, request, copied, &body)
            }
        };
        if outcome == MergeOutcome::NoSpace && version > local {
            self.forget_refused_write(shared, request, version);
        }
        outcome
    }

    /// Merges a copy that [lacks its value](CopySource::lacks_value).
    pub(crate) fn merge_touch(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        copied: &ReplicatedItem<'_>,
        source: CopySource,
    ) -> MergeOutcome {
        let present = self.find(shared, request);
        let present = present.filter(|present| has_same_value(&present.old.meta, copied));
        let outcome = match present.zip(copied.body) {
            Some((present, body)) if present.old.meta.version < copied.version => {
                self.apply_remote_touch(shared, request, &present, copied, &body)
            }
            Some((present, _)) if source.has_current_expiry => {
                Some(self.merge_metadata(shared, request, present, copied, source))
            }
            Some(_) => Some(MergeOutcome::Outdated),
            None => None,
        };
        outcome.unwrap_or_else(|| {
            let removal =
                ReplicatedItem { version: copied.version.predecessor(), body: None, ..*copied };
            self.merge(shared, request, &removal, source)
        })
    }

    /// Applies the version and the expiry that resulted from [shortening the item's TTL](Self::shorten_ttl) on another
    /// node.
    fn apply_remote_touch(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: &ExistingRecord,
        &ReplicatedItem { version, expiry, .. }: &ReplicatedItem<'_>,
        body: &ReplicatedBody<'_>,
    ) -> Option<MergeOutcome> {
        self.clock.observe(version);
        self.rewrite_metadata(shared, request, present, version, expiry, body.recache)?;
        Some(MergeOutcome::Stored)
    }

    /// Merges expiry and recache state of two copies of one write: these change without a new
    /// version.
    fn merge_metadata(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: ExistingRecord,
        copied: &ReplicatedItem<'_>,
        source: CopySource,
    ) -> MergeOutcome {
        let own = present.old.meta;
        // The copy of a `touch` can overtake a transfer that has read the item before it, and must not be undone.
        let is_overtaken = source.is_transfer && copied.expiry.is_before(own.expiry);
        let expiry = if is_overtaken { own.expiry } else { copied.expiry };
        // `won` stays set until the next write, because an older copy may arrive after a newer one.
        let recache = copied.body.map_or_default(|body| body.recache);
        let recache = RecacheState { won: recache.won || own.recache.won, ..recache };
        match self.update_metadata(shared, request, Some(present), expiry, recache) {
            Some(_) => MergeOutcome::Stored,
            None => MergeOutcome::NoSpace,
        }
    }

    fn merge_delete(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        version: Version,
    ) -> MergeOutcome {
        match self.write_tombstone(shared, request, shared.index.place(request.key.hash), version) {
            Some(_) => MergeOutcome::Stored,
            None => MergeOutcome::NoSpace,
        }
    }

    /// Compares the local value with another value of the same version. Conflicting writes are only compared while
    /// their copies are in flight, so a value that has since moved to flash is assumed to be equal.
    fn compare_value(
        &mut self,
        shared: &StoreShared,
        present: &ExistingRecord,
        value: &[u8],
    ) -> Ordering {
        if present.queue.kind.has_stubs() {
            return Ordering::Equal;
        }
        compose_value(shared, Some(present.place), NewValue::Kept, &mut self.scratch).cmp(value)
    }

    /// Stores the copied item in place of the local one.
    fn store_replicated_item(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        copied: &ReplicatedItem<'_>,
        body: &ReplicatedBody<'_>,
    ) -> MergeOutcome {
        if item_bytes(request.key.bytes().len(), body.value.len()) > self.item_bytes_max {
            return MergeOutcome::NoSpace;
        }
        let entry = shared.index.place(request.key.hash);
        let present =
            entry.and_then(|place| self.item_at(shared, request, place, ValueParsing::Skipped));
        if present.is_none() && self.collides_with_protected_item(shared, request.key, entry) {
            return MergeOutcome::NoSpace;
        }
        if shared.flash.is_some()
            && let Some(outcome) =
                self.store_on_flash(shared, request, present.as_ref(), copied, body)
        {
            return outcome;
        }
        let draft = ItemDraft {
            flags: body.flags,
            expiry: copied.expiry,
            cas: (body.cas != copied.version.0).then_some(body.cas),
            recache: body.recache,
            value: NewValue::Bytes(body.value),
        };
        let item = PreparedItem {
            draft: &draft,
            value: body.value,
            expiry: copied.expiry,
            version: copied.version,
            age_ms: body.age_ms,
            namespace: self.log.retention().namespace_of(request.key.key, body.flags),
        };
        match self.write_value(shared, request, present.as_ref(), &item) {
            Ok(_) => MergeOutcome::Stored,
            Err(_) => MergeOutcome::NoSpace,
        }
    }

    /// Handles a replicated write that didn't fit: records its version as forgotten, and removes the older item that it
    /// would have replaced.
    #[cold]
    fn forget_refused_write(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        version: Version,
    ) {
        let hash = request.key.hash;
        shared.forgotten.raise_for_key(hash, shared.digests.slot(hash) as u32, version);
        let (local, _) = shared.version_of(request.key);
        if local != Version::ZERO
            && let Some(place) = shared.index.place(hash)
        {
            self.log.remove(shared, hash, place);
        }
    }

    /// Removes the item that a reader found expired or flushed, unless it has changed since.
    pub(crate) fn clear_expired(&mut self, shared: &StoreShared, request: StoreRequest<'_>) {
        let before = *self.log.counts_mut();
        if self.find(shared, request).is_none() {
            let (version, is_tombstone) = shared.version_of(request.key);
            // If the expired item is still there, it was too recent to be removed, but the read still counts as
            // expired.
            self.log.counts_mut().reads_expired +=
                u64::from(version != Version::ZERO && !is_tombstone);
        }
        let counts = self.log.counts_mut();
        let flushed = counts.flushed - before.flushed;
        counts.reads_flushed += flushed;
        counts.reads_expired += counts.expired - before.expired - flushed;
    }

    /// Evicts part of what exceeds the stripe's share: see [`Reclaimer::evict_excess`].
    pub(crate) fn evict_excess(
        &mut self,
        shared: &StoreShared,
        records_max: u64,
        now: Timestamp,
    ) -> u64 {
        self.reclaimer.evict_excess(&mut self.log, shared, records_max, now)
    }

    /// Evicts what another stripe has taken beyond the limit: see [`Reclaimer::evict_for_other_stripes`].
    pub(crate) fn evict_for_other_stripes(
        &mut self,
        shared: &StoreShared,
        bytes: usize,
        now: Timestamp,
    ) -> usize {
        self.reclaimer.evict_for_other_stripes(&mut self.log, shared, bytes, now)
    }

    /// Takes the amount that other stripes have to evict to compensate for this stripe's writes.
    #[inline]
    pub(crate) fn take_eviction_debt(&mut self) -> Option<EvictionDebt> {
        self.reclaimer.take_eviction_debt()
    }

    #[inline]
    pub(crate) fn number(&self) -> u32 {
        self.number
    }

    /// The greatest version that the stripe has assigned or seen.
    pub(crate) fn last_version(&self) -> Version {
        self.clock.last()
    }

    /// Gives all later writes greater versions than this one.
    pub(crate) fn advance_clock(&mut self, past: Version) {
        self.clock.observe(past);
    }

    /// The stripe's record log, for maintenance work such as crawling and purging.
    pub(crate) fn log_mut(&mut self) -> &mut RecordLog {
        &mut self.log
    }

    /// Adds the stripe's sizes and counters to the statistics of the store.
    pub(crate) fn add_to_stats(&self, stats: &mut StoreStats) {
        self.log.add_to_stats(stats);
        stats.segments += u64::from(self.reclaimer.is_compacting());
    }
}

/// The size of an item as memcached counts it against its item size limit, including memcached's
/// header and line ends.
pub(crate) fn item_bytes(key_len: usize, value_len: usize) -> usize {
    const MEMCACHED_OVERHEAD_BYTES: usize = 48 + 8 + 1 + 2;
    MEMCACHED_OVERHEAD_BYTES + key_len + value_len
}

/// Whether a copy has the same value as `item`: it comes from the same write, and is at most a few touches ahead. A
/// touch preserves the CAS token.
fn has_same_value(item: &Meta, copied: &ReplicatedItem<'_>) -> bool {
    copied.version >= item.version
        && copied.version.may_differ_by_touches(item.version)
        && copied.body.is_some_and(|body| body.cas == item.cas && body.flags == item.flags)
}

/// The [age](Meta::age_ms) of a value that is written at `time` under this version.
#[inline]
fn value_age_ms(version: Version, inherited: Option<Timestamp>, time: Timestamp) -> u32 {
    /// Versions often run slightly ahead of the clock. A lead up to this size is ignored, because storing an age makes
    /// the record longer. After a flush, the lead is about a second.
    const IGNORED_VERSION_LEAD_MS: u64 = 10;
    let age_ms = version.unix_ms().saturating_sub(inherited.unwrap_or(time).unix_ms());
    if inherited.is_none() && age_ms <= IGNORED_VERSION_LEAD_MS {
        return 0;
    }
    age_ms.try_into().unwrap_or(u32::MAX)
}

/// Calls `visit` with the existing item, if any, after an operation that wrote no new value. Counts the hit or miss if
/// the operation is a read.
fn visit_existing<R>(
    shared: &StoreShared,
    present: Option<&ExistingRecord>,
    request: StoreRequest<'_>,
    op: &Op<'_>,
    outcome: Outcome,
    visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
) -> R {
    let place = present.map(|present| present.place);
    let location = place.and_then(|place| Some((shared.arena.segment(place.segment)?, place.word)));
    let Some((segment, word)) = location else {
        if op.is_read() {
            shared.count_miss(request.key.hash, request.now);
        }
        return visit(outcome, None);
    };
    let record = Record::at(&segment, word);
    let result = visit(outcome, Some(&shared.stored_item(record)));
    if op.is_read() {
        shared.count_read(record, request.key.hash, request.now);
    }
    result
}

/// Whether the write keeps the item's identity for statistics, as in memcached: an unchanged value,
/// or a number of the same length.
fn is_same_item(present: &ExistingRecord, draft: &ItemDraft<'_>, value: &[u8]) -> bool {
    match draft.value {
        NewValue::Number { .. } => present.old.value_len == value.len(),
        NewValue::Kept => true,
        _ => false,
    }
}
