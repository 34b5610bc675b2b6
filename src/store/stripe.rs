//! A stripe: one part of the store, written by one thread at a time. A key always belongs to the
//! same stripe, so the stripe's lock protects all changes to the key.
//!
//! Eviction and compaction are in [`super::reclaim`].

use super::arena::{Place, QueueKind, Segment};
use super::compose::{SCRATCH_BYTES_KEPT, compose, number_of};
use super::config::StoreConfig;
use super::digest::DigestEntry;
use super::figures::StripeCounters;
use super::found::StoredItem;
use super::ghost::GhostKeys;
use super::index::{BYTES_PER_ITEM, ENTRY_BYTES};
use super::large_values::SharedValue;
use super::misses::MissReason;
use super::queue::{NumberedSegment, Queue, VICTIM_SEARCH_WORDS, Victim};
use super::record::{INLINE_VALUE_BYTES_MAX, NewRecord, Payload, Record};
use super::shared::StoreShared;
use ringcached_protocol::item::{
    Effect, ExistingItem, Expiry, HashedKey, ItemDraft, NewValue, Op, Outcome, RecacheState,
    Timestamp, Version, VersionClock, decide,
};
use ringcached_ring::KeyHash;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Part of its segments' size that a stripe reserves in addition (1 / 64): from time to time it
/// takes one more segment for compaction.
const COPYING_PART: usize = 64;

#[derive(Debug)]
pub(super) struct Stripe {
    pub(super) number: u32,
    /// Whether items may be evicted to make room.
    pub(super) evicts: bool,
    pub(super) item_bytes_max: usize,
    pub(super) clock: VersionClock,
    /// One queue for each [`QueueKind`].
    queues: [Queue; QueueKind::ALL.len()],
    pub(super) victim: Option<Victim>,
    /// Empty segments for later writes.
    pub(super) spare: Vec<NumberedSegment>,
    /// Bytes of all the stripe's segments.
    pub(super) segment_bytes: usize,
    pub(super) ghost: GhostKeys,
    /// Bytes of its large values.
    pub(super) large_bytes: usize,
    pub(super) items: usize,
    /// Index entries of this stripe: items and tombstones.
    entries: usize,
    /// Words of live records.
    pub(super) live_words: usize,
    /// Words scanned since the last search for a segment to compact.
    pub(super) scanned_words: usize,
    /// Words of records that the current search for room has kept.
    pub(super) kept_words: usize,
    /// Bytes taken although memory was full; the largest other stripe has to evict as much.
    pub(super) over_limit_bytes: usize,
    pub(super) counts: StripeCounters,
    pub(super) scratch: Vec<u8>,
}

/// The existing item of an operation's key.
pub(super) struct ExistingRecord {
    pub(super) place: Place,
    pub(super) old: ExistingItem,
    uses: u32,
    queue: QueueKind,
}

/// The record that an operation has written.
pub(super) struct Written {
    pub(super) segment: Arc<Segment>,
    pub(super) word: u32,
}

/// The key and time of an operation.
#[derive(Clone, Copy)]
pub(super) struct StoreRequest<'a> {
    pub(super) key: HashedKey<'a>,
    pub(super) now: Timestamp,
    /// A large value that may be stored without a copy, if the operation writes exactly this value.
    pub(super) large_value: Option<&'a SharedValue>,
}

impl Stripe {
    /// Creates an empty stripe.
    pub(super) fn new(number: u32, config: &StoreConfig) -> Self {
        Self {
            number,
            evicts: config.evicts,
            item_bytes_max: config.item_bytes_max,
            clock: VersionClock::new(config.node),
            queues: Default::default(),
            victim: None,
            spare: Vec::new(),
            segment_bytes: 0,
            ghost: GhostKeys::default(),
            large_bytes: 0,
            items: 0,
            entries: 0,
            live_words: 0,
            scanned_words: VICTIM_SEARCH_WORDS,
            kept_words: 0,
            over_limit_bytes: 0,
            counts: StripeCounters::default(),
            scratch: Vec::new(),
        }
    }

    /// Executes `op`, and calls `visit` with the outcome and the resulting item.
    pub(super) fn apply<R>(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        op: &Op<'_>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        let present = self.find(shared, request, matches!(op, Op::Arithmetic(_)));
        let ruling = decide(op, present.as_ref().map(|present| &present.old), request.now);
        match ruling.effect {
            Effect::Leave | Effect::Remove
                if shared.keeps_tombstones()
                    && (ruling.effect == Effect::Remove
                        || present.is_none() && op.changes_item()) =>
            {
                if op.is_read() {
                    shared.note_miss(request.key.hash, request.now);
                }
                // The client now believes that nothing is cached, but another owner may still have
                // an item that was evicted here.
                let version = self.clock.next_version(shared.version_time(request.now), |least| {
                    shared.grant_counts(least)
                });
                match self.write_tombstone(shared, request, version) {
                    Some(Written { segment, word }) => {
                        visit(ruling.outcome, Some(&shared.stored_item(Record::at(&segment, word))))
                    }
                    None => visit(Outcome::NoRoom, None),
                }
            }
            Effect::Leave => show(shared, present.as_ref(), request, op, ruling.outcome, visit),
            Effect::Remove => {
                if let Some(present) = present {
                    shared.misses.note_removal(request.key.hash, MissReason::Absent);
                    self.remove(shared, request.key.hash, present.place);
                }
                visit(ruling.outcome, None)
            }
            Effect::Amend { expiry, recache: lease } => {
                let present = self.amend(shared, request, present, expiry, lease);
                show(shared, present.as_ref(), request, op, ruling.outcome, visit)
            }
            Effect::Write(draft) => match self.write(shared, request, present.as_ref(), &draft) {
                Ok(written) => {
                    let record = Record::at(&written.segment, written.word);
                    let result = visit(ruling.outcome, Some(&shared.stored_item(record)));
                    // A read that creates the item counts as its first read.
                    if matches!(op, Op::Get(_)) && op.is_read() {
                        shared.note_read(record, request.key.hash, request.now);
                    }
                    result
                }
                Err(outcome) => visit(outcome, None),
            },
        }
    }

    /// The item of a key. An expired or flushed one is removed.
    pub(super) fn find(
        &mut self,
        shared: &StoreShared,
        StoreRequest { key: HashedKey { key, hash }, now, .. }: StoreRequest<'_>,
        numeric: bool,
    ) -> Option<ExistingRecord> {
        let place = shared.index.place(hash)?;
        let segment = shared.arena.segment(place.segment)?;
        let record = Record::at(&segment, place.word);
        if !record.has_key(key) {
            return None;
        }
        if shared.is_expired(record, now) {
            if shared.is_removable(record, now) {
                self.remove_expired(shared, hash, place, record);
            } else {
                shared.misses.note_removal(hash, MissReason::Expired);
            }
            return None;
        }
        if record.is_tombstone() {
            return None;
        }
        let number = numeric.then(|| number_of(&shared.stored_item(record), &mut self.scratch));
        let old = ExistingItem {
            meta: record.meta(shared.epoch_s),
            value_len: record.value_len(),
            number: number.flatten(),
        };
        Some(ExistingRecord { place, old, uses: record.uses(), queue: segment.queue() })
    }

    /// Changes expiry and lease state in place. A record without a word for the expiry is written
    /// again, with its old version.
    pub(super) fn amend(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: Option<ExistingRecord>,
        expiry: Expiry,
        lease: RecacheState,
    ) -> Option<ExistingRecord> {
        let mut present = present?;
        let Place { segment, word } = present.place;
        let segment = shared.arena.segment(segment)?;
        let mut record = Record::at(&segment, word);
        let meta = present.old.meta;
        let entries = [meta.recache, lease].map(|lease| DigestEntry::of(meta.version, lease));
        if record.set_expiry(expiry) {
            segment.note_expiry(expiry);
            record.set_lease(lease);
            shared.digests.replace(request.key.hash, entries[0], entries[1]);
            return Some(present);
        }
        let large_value = record.large_value();
        let mut value = std::mem::take(&mut self.scratch);
        value.clear();
        if large_value.is_none() {
            record.append_value(&mut value);
        }
        let len = record.value_len();
        let payload =
            large_value.map_or(Payload::Inline(&value), |number| Payload::Large { number, len });
        let new = NewRecord {
            key: request.key.key,
            version: meta.version,
            expiry,
            flags: meta.flags,
            cas: record.own_cas(),
            recache: lease,
            payload,
            tombstone: false,
            second: shared.second(request.now),
            uses: present.uses,
            fetched: meta.fetched,
        };
        drop(segment);
        shared.count_moved();
        let written = self.put(shared, request, present.queue, &new);
        if written.is_some() {
            shared.digests.replace(request.key.hash, entries[0], entries[1]);
        }
        self.scratch = value;
        // Without room for a copy the old record stays, unless it was evicted by the search for
        // room.
        present.place = written.or_else(|| shared.index.place(request.key.hash))?;
        Some(present)
    }

    fn write(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: Option<&ExistingRecord>,
        draft: &ItemDraft<'_>,
    ) -> Result<Written, Outcome> {
        let old_len = present.map_or(0, |present| present.old.value_len);
        let value_len = draft.value.len(old_len);
        if item_bytes(request.key.bytes().len(), value_len) > self.item_bytes_max {
            return Err(Outcome::TooLarge);
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let place = present.map(|present| present.place);
        let value = compose(shared, place, draft.value, &mut scratch);
        let version = self
            .clock
            .next_version(shared.version_time(request.now), |least| shared.grant_counts(least));
        let written = self.write_value(shared, request, present, draft, value, version);
        self.scratch = scratch;
        // Free a large buffer: later values may be small.
        if self.scratch.capacity() > SCRATCH_BYTES_KEPT {
            self.scratch = Vec::new();
        }
        written
    }

    pub(super) fn write_value(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        present: Option<&ExistingRecord>,
        draft: &ItemDraft<'_>,
        value: &[u8],
        version: Version,
    ) -> Result<Written, Outcome> {
        let StoreRequest { key: HashedKey { key, hash }, now, large_value: received } = request;
        let large_value = (value.len() > INLINE_VALUE_BYTES_MAX)
            .then(|| SharedValue::of(value, received, &shared.pool));
        let value_memory = large_value.as_ref().map_or(0, SharedValue::memory);
        if !self.make_room_for_large(shared, value_memory, now) {
            return Err(Outcome::NoRoom);
        }
        let number = large_value.map(|value| shared.large_values.keep(value));
        let len = value.len();
        if value_memory > 0 {
            self.large_bytes += value_memory;
            shared.memory.set_claimed(self.number, self.claimed_bytes());
        }
        let same = present.filter(|present| is_same_item(present, draft, value));
        let new = NewRecord {
            key,
            version,
            expiry: draft.expiry,
            flags: draft.flags,
            cas: draft.cas,
            recache: draft.lease,
            payload: number.map_or(Payload::Inline(value), |number| Payload::Large { number, len }),
            tombstone: false,
            second: shared.second(now),
            uses: present.map_or(0, |present| present.uses),
            fetched: same.is_some_and(|present| present.old.meta.fetched),
        };
        let queue = match present {
            Some(present) => present.queue,
            None if self.ghost.recall(hash) => QueueKind::Main,
            None => QueueKind::Small,
        };
        if let Some(written) = Self::overwrite(shared, hash, present, &new) {
            self.counts.total += u64::from(same.is_none());
            return Ok(written);
        }
        let Some(segment) = self.segment_with_room(shared, queue, new.words(), now) else {
            if let Some(number) = number {
                self.free_large_value(shared, number);
            }
            return Err(Outcome::NoRoom);
        };
        // The index knows the present place of the old record: the search for room may have moved
        // or evicted it. An entry of another key with the same index hash is replaced too.
        let (written, old) = self.append(shared, hash, segment, &new);
        self.counts.total += u64::from(same.is_none());
        let entry = DigestEntry::of(version, draft.lease);
        // The replaced entry may belong to another key, and so to another slot.
        let other = old
            .filter(|_| present.is_none())
            .and_then(|place| shared.hash_of_replaced(place, hash));
        match old.and_then(|place| self.retire(shared, place)) {
            Some(old) => match other.filter(|&other| other != hash) {
                None => shared.digests.replace(hash, old, entry),
                Some(other) => {
                    shared.digests.toggle(other, old);
                    shared.digests.toggle(hash, entry);
                }
            },
            None => {
                shared.digests.toggle(hash, entry);
                self.items += 1;
            }
        }
        Ok(written)
    }

    /// Writes a copy of an item's record, and marks the old one as dead.
    fn put(
        &mut self,
        shared: &StoreShared,
        request: StoreRequest<'_>,
        queue: QueueKind,
        new: &NewRecord<'_>,
    ) -> Option<Place> {
        let segment = self.segment_with_room(shared, queue, new.words(), request.now)?;
        // The search for room may have evicted the item itself.
        shared.index.place(request.key.hash)?;
        let number = segment.0;
        let (Written { word, .. }, old) = self.append(shared, request.key.hash, segment, new);
        if let Some((old, segment)) =
            old.and_then(|old| Some((old, shared.arena.segment(old.segment)?)))
        {
            self.kill(&segment, Record::at(&segment, old.word));
        }
        Some(Place::new(number, word))
    }

    /// Appends a record to a segment that has room for it, and points the index to it. Returns the
    /// new record, and the previous place of the hash.
    pub(super) fn append(
        &mut self,
        shared: &StoreShared,
        hash: KeyHash,
        numbered: NumberedSegment,
        new: &NewRecord<'_>,
    ) -> (Written, Option<Place>) {
        let (number, segment) = numbered;
        let word = segment.filled();
        let words = new.words();
        new.write(&segment.words[word as usize..][..words]);
        segment.filled.store(word + words as u32, Ordering::Relaxed);
        segment.count_live(words as i64);
        self.live_words += words;
        segment.note_expiry(new.expiry);
        segment.note_value_len(new.value_len());
        let old = shared.index.put(hash, Place::new(number, word));
        self.entries += usize::from(old.is_none());
        (Written { segment, word }, old)
    }

    /// Removes an item or a tombstone.
    pub(super) fn remove(&mut self, shared: &StoreShared, hash: KeyHash, place: Place) {
        shared.index.remove(hash);
        self.entries -= 1;
        if let Some(entry) = self.retire(shared, place) {
            shared.digests.toggle(hash, entry);
            self.items -= 1;
        }
    }

    /// Marks a record as dead that is no longer in the index, and frees its large value. Returns
    /// the digest state of the record, unless it was a tombstone.
    pub(super) fn retire(&mut self, shared: &StoreShared, place: Place) -> Option<DigestEntry> {
        let segment = shared.arena.segment(place.segment)?;
        let record = Record::at(&segment, place.word);
        self.kill(&segment, record);
        if let Some(number) = record.large_value() {
            self.free_large_value(shared, number);
        }
        (!record.is_tombstone()).then(|| DigestEntry::of(record.version(), record.lease()))
    }

    /// Marks a record as dead. Its large value stays, because a copy of the record may refer to it.
    pub(super) fn kill(&mut self, segment: &Segment, record: Record<'_>) {
        record.mark_dead();
        segment.count_live(-(record.words() as i64));
        self.live_words -= record.words();
    }

    fn free_large_value(&mut self, shared: &StoreShared, number: u32) {
        if let Some(value) = shared.large_values.remove(number) {
            self.large_bytes -= value.memory();
            shared.memory.set_claimed(self.number, self.claimed_bytes());
        }
    }

    /// Removes an expired or flushed record, and counts it.
    pub(super) fn remove_expired(
        &mut self,
        shared: &StoreShared,
        hash: KeyHash,
        place: Place,
        record: Record<'_>,
    ) {
        shared.forget(hash, record);
        if record.is_tombstone() || shared.is_retired(record) {
            return self.remove(shared, hash, place);
        }
        let is_flushed = shared.is_flushed(record.version());
        let reason = if is_flushed { MissReason::Flushed } else { MissReason::Expired };
        shared.misses.note_removal(hash, reason);
        self.counts.expired += 1;
        self.counts.flushed += u64::from(is_flushed);
        self.counts.expired_unfetched += u64::from(!record.is_fetched());
        self.remove(shared, hash, place);
    }

    /// Removes the item that a reader found expired or flushed, unless it has changed since.
    pub(super) fn clear_expired(&mut self, shared: &StoreShared, request: StoreRequest<'_>) {
        let expired = self.counts.expired;
        let flushed = self.counts.flushed;
        if self.find(shared, request, false).is_none() {
            let (version, is_tombstone) = shared.version_of(request.key);
            // The item is too young to be removed.
            self.counts.reads_expired += u64::from(version != Version::ZERO && !is_tombstone);
        }
        self.counts.reads_flushed += self.counts.flushed - flushed;
        self.counts.reads_expired +=
            self.counts.expired - expired - (self.counts.flushed - flushed);
    }

    /// Bytes of the stripe's segments, large values and remembered keys.
    pub(super) fn memory(&self) -> usize {
        self.segment_bytes + self.large_bytes + self.ghost.bytes()
    }

    /// Bytes of the store's memory that count as this stripe's: its own, its entries in the index,
    /// and a reserve for compaction.
    pub(super) fn claimed_bytes(&self) -> usize {
        self.memory() + self.segment_bytes / COPYING_PART + self.entries * ENTRY_BYTES
    }

    /// Bytes of the items, with their overhead.
    pub(super) fn item_memory(&self) -> usize {
        self.live_words * 4 + self.large_bytes + self.items * BYTES_PER_ITEM
    }

    #[inline]
    pub(super) fn queue(&mut self, queue: QueueKind) -> &mut Queue {
        &mut self.queues[queue as usize]
    }

    /// Words in all queues that the eviction scan has not reached.
    pub(super) fn queued_words(&self) -> usize {
        self.queues.iter().map(Queue::words).sum()
    }

    /// Number of the stripe's segments.
    pub(super) fn owned(&self) -> usize {
        let queued: usize = self.queues.iter().map(Queue::len).sum();
        queued + self.spare.len() + self.victim.is_some() as usize
    }

    /// Words of dead records.
    pub(super) fn dead_words(&self) -> usize {
        let filled = self.queued_words() + self.victim.as_ref().map_or(0, Victim::words_left);
        filled.saturating_sub(self.live_words)
    }
}

/// The size of an item as memcached counts it against its item size limit, including memcached's
/// header and line ends.
pub(super) fn item_bytes(key_len: usize, value_len: usize) -> usize {
    const HEADER: usize = 48 + 8 + 1 + 2;
    HEADER + key_len + value_len
}

/// Calls `visit` with an item that the operation did not write anew.
fn show<R>(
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
            shared.note_miss(request.key.hash, request.now);
        }
        return visit(outcome, None);
    };
    let record = Record::at(&segment, word);
    let result = visit(outcome, Some(&shared.stored_item(record)));
    if op.is_read() {
        shared.note_read(record, request.key.hash, request.now);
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
