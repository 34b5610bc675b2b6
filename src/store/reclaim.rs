//! Eviction and compaction: how a stripe makes room for new records.
//!
//! Memory is freed in whole segments, in one of two ways. If many records are dead, the segment
//! with the fewest live words is compacted: its live records are copied to the end of their queue.
//! Otherwise the oldest records are considered one by one, as in S3-FIFO (SOSP 2023):
//!
//! - The small queue, a twentieth of the memory, evicts records that were never read, and moves the
//!   others to the main queue.
//! - The main queue evicts records that were not read since it last considered them.
//! - A key that returns soon after its eviction goes directly to the main queue.
//! - Tombstones have a queue of their own. It makes room first, down to a twentieth of the memory.
//!
//! Each namespace has its own queues, and [`super::eviction_order`] chooses among them.
//!
//! Each write pays for a part of this work, so no write waits for the scan of a whole segment.
//!
//! After the limit was lowered, writes and the crawler free the excess step by step, so no request
//! waits for all of it. If another stripe has taken memory beyond the limit, the stripe frees
//! exactly as much.

use super::arena::{SEGMENT_BYTES, SEGMENT_WORDS, SMALL_SEGMENT_WORDS};
use super::config::StoreConfig;
use super::eviction_order::EvictionOrder;
use super::log::{LiveRecord, RecordLog, SEGMENTS_BYTES_MIN};
use super::queue::{Front, NumberedSegment, VICTIM_SEARCH_WORDS, Victim};
use super::queue_id::{GroupId, QueueId, QueueKind};
use super::record::Record;
use super::shared::StoreShared;
use ringcached_namespace::WhenFull;
use ringcached_protocol::item::Timestamp;
use std::mem;

/// A stripe that is mostly protected keeps this part of its share for other items (1 / 32), and lets the
/// other stripes evict instead. Otherwise the keys that hash to it could not be cached at all.
const UNPROTECTED_PART: usize = 32;

/// The part of all segments that tombstones keep when memory is full: 1 / 20. Dropping one early is
/// safe, but may cost a returning node other items of its slot.
const TOMBSTONES_PART: usize = 20;

/// Small segments that tombstones keep even if memory is full: while one is cleared, the other one
/// takes the next tombstones.
const TOMBSTONE_SEGMENTS_MIN: usize = 2;

/// Minimum reads that move a record from the small queue to the main one. With 2 the hit ratio for
/// zipf 0.99 is 1.2 points lower, with 3 another 0.8.
const USES_WANTED: u32 = 1;

/// Segments are compacted while more than this part of all words is dead (1 / 8). Only segments
/// less than three quarters live qualify: copying more would cost more than it frees.
const DEAD_PART: usize = 8;
const WORTH_COPYING: u32 = SEGMENT_WORDS as u32 / 4 * 3;

/// Dead words that a stripe may have while memory is free. Up to this number, or up to half of its
/// words if that is more, it takes new segments instead of compacting.
const DEAD_WORDS_FREE: usize = 2 * SEGMENT_WORDS;

/// Words of one queue that are scanned before the next is chosen, because a choice looks at all groups.
const RUN_WORDS: usize = 1 << 11;

/// Words scanned for each word written.
const SCANNED_PER_WRITTEN_WORD: usize = 3;

/// Words of records that one search for room may keep. After that it evicts every record, even one
/// that is read often. Otherwise a search would never end when all records are read faster than
/// they are scanned.
const KEPT_WORDS_MAX: usize = 4 * SEGMENT_WORDS;

/// Words scanned for each word written while the stripe exceeds its share.
const SCANNED_PER_WORD_OVER_LIMIT: usize = 12;

/// Words that one call of the crawler scans under the stripe's lock: a tenth of a millisecond for
/// small items.
const SHED_WORDS: usize = SEGMENT_WORDS / 4;

/// Excess above which a stripe counts as far over its share. A search for room may itself take up
/// to two segments more than the share, to copy the records that it keeps.
const FAR_OVER_BYTES: usize = 2 * SEGMENT_BYTES;

/// Decides when a stripe's log has to make room, and which records are evicted or copied for it.
#[derive(Debug)]
pub(super) struct Reclaimer {
    /// Whether items may be evicted to make room.
    evicts: bool,
    victim: Option<Victim>,
    /// Words scanned since the last search for a segment to compact.
    scanned_words: usize,
    /// Words of records that the current search for room has kept. While the stripe exceeds its
    /// share, each search continues the last one, so the words count until a segment is freed.
    /// Otherwise each search would keep all records.
    kept_words: usize,
    /// The queue that is being scanned, and the words left until the next one is chosen.
    run: Option<(QueueId, usize)>,
    debt: Option<EvictionDebt>,
}

/// What other stripes have to evict for a write to this one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EvictionDebt {
    /// Bytes taken although memory was full.
    pub(super) over_limit_bytes: usize,
    /// A group whose namespace was at its maximum, and the bytes that it took.
    pub(super) over_max: Option<(GroupId, usize)>,
}

/// The result of evicting from a namespace that is at its maximum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trimmed {
    pub(super) looked_at: u64,
    /// Whether the namespace fits now, or has given up as much as one write should pay for.
    pub(super) is_enough: bool,
}

/// How far a namespace is trimmed in one stripe.
#[derive(Clone, Copy)]
struct TrimTarget {
    group: GroupId,
    /// The size of the write that asks for it.
    bytes: usize,
    /// What the namespace may keep in the whole store.
    usage_max: usize,
    /// What it keeps in this stripe in any case, so that all stripes evict items of the same age.
    kept_here: usize,
}

/// Why a stripe has to make room.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReclaimReason {
    /// Memory is full, so items may be evicted.
    Full,
    /// Memory is free, but too many of the stripe's records are dead.
    Fragmented,
}

/// The result of one step of eviction or compaction.
#[derive(PartialEq, Eq)]
enum ReclaimStep {
    /// This many words were scanned.
    Scanned(usize),
    /// There is nothing to scan, or nothing may be evicted.
    Stuck,
}

impl Reclaimer {
    pub(super) fn new(config: &StoreConfig) -> Self {
        Self {
            evicts: config.evicts,
            victim: None,
            scanned_words: VICTIM_SEARCH_WORDS,
            kept_words: 0,
            run: None,
            debt: None,
        }
    }

    /// Returns a segment of the queue with room for a record of this length. It evicts or compacts
    /// if necessary, and returns none if nothing may be evicted.
    pub(super) fn segment_with_room(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        queue: QueueId,
        words: usize,
        now: Timestamp,
    ) -> Option<NumberedSegment> {
        if log.is_over(shared) {
            self.scan_excess(log, shared, words, now);
        } else {
            self.kept_words = 0;
            self.scan_ahead(log, shared, words, now);
        }
        log.queue(queue)
            .tail(words)
            .cloned()
            .or_else(|| self.next_segment(log, shared, queue, words, now))
    }

    /// Finds room for a record that does not fit into the last segment of its queue.
    #[inline(never)]
    fn next_segment(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        queue: QueueId,
        words: usize,
        now: Timestamp,
    ) -> Option<NumberedSegment> {
        // Far above the limit, one write frees only one segment. Later writes and the crawler free
        // the rest.
        let mut freed_segment = false;
        let claimed_before = log.claimed_bytes();
        loop {
            if let Some(tail) = log.queue(queue).tail(words) {
                return Some(tail.clone());
            }
            if should_free_segment(log, shared, freed_segment) && log.give_back_spare(shared) {
                freed_segment = true;
                continue;
            }
            if log.keep_fitting_spare(shared, queue, words) {
                log.extend_queue(shared, queue, words)?;
                continue;
            }
            // After the limit was lowered, a segment of another size may replace the freed one.
            let has_paid =
                freed_segment && log.claimed_bytes() + 2 * SEGMENT_BYTES <= claimed_before;
            if self.is_full(log, shared) && !may_add_tombstones(log, queue) && !has_paid {
                if self.step(log, shared, ReclaimReason::Full, now) != ReclaimStep::Stuck {
                    continue;
                }
                if !self.may_borrow(shared) {
                    return None;
                }
            } else if self.has_many_dead(log)
                && self.step(log, shared, ReclaimReason::Fragmented, now) != ReclaimStep::Stuck
            {
                continue;
            }
            let bytes = log.extend_queue(shared, queue, words)?;
            if shared.memory.is_over(0) {
                self.debt.get_or_insert_default().over_limit_bytes += bytes;
            }
        }
    }

    /// Whether a stripe with nothing to evict may take memory that the others then have to free.
    fn may_borrow(&self, shared: &StoreShared) -> bool {
        self.evicts && !shared.memory.is_far_over()
    }

    /// Makes room for a namespace to grow by `bytes`, here or by a debt of the other stripes. Returns
    /// whether it may. One that cannot evict may exceed its maximum by `tolerance`.
    pub(super) fn make_room_in_namespace(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        group: GroupId,
        bytes: usize,
        tolerance: usize,
        now: Timestamp,
    ) -> bool {
        let quota = *log.retention().quota(group);
        let Some(max) = quota.max else { return true };
        let target = TrimTarget {
            group,
            bytes,
            usage_max: max.saturating_sub(bytes),
            kept_here: shared.memory.per_stripe(max).saturating_sub(bytes),
        };
        let is_enough = self.trim_to(log, shared, target, now).is_enough;
        if !self.evicts || quota.when_full == WhenFull::Refuse {
            return is_enough || shared.usage.of(group) + bytes <= max + tolerance;
        }
        if !is_enough {
            self.debt.get_or_insert_default().over_max = Some((group, bytes));
        }
        true
    }

    /// Evicts from a namespace that has grown beyond its maximum by `bytes` elsewhere.
    pub(super) fn trim(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        group: GroupId,
        bytes: usize,
        now: Timestamp,
    ) -> Trimmed {
        let usage_max = log.retention().quota(group).max.unwrap_or(usize::MAX);
        let kept_here = shared.memory.per_stripe(usage_max.saturating_sub(bytes));
        self.trim_to(log, shared, TrimTarget { group, bytes, usage_max, kept_here }, now)
    }

    fn trim_to(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        target: TrimTarget,
        now: Timestamp,
    ) -> Trimmed {
        let TrimTarget { group, bytes, usage_max, kept_here } = target;
        let before = log.groups().namespace_bytes(group);
        let kept_for_store = mem::take(&mut self.kept_words);
        let mut looked_at = 0;
        let is_enough = loop {
            let here = log.groups().namespace_bytes(group);
            // Freeing twice as much reduces the excess after the maximum was lowered.
            if shared.usage.of(group) <= usage_max || here + 2 * bytes <= before {
                break true;
            }
            let may_evict =
                self.evicts && (here > kept_here || log.retention().never_evicts(group.own()));
            let oldest = || self.order(log, shared).for_namespace(group).filter(|_| may_evict);
            let Some(queue) = queue_with_garbage(log, shared, group, now).or_else(oldest) else {
                break false;
            };
            self.scan_queue(log, queue, shared, now);
            looked_at += 1;
        };
        self.kept_words = kept_for_store;
        Trimmed { looked_at, is_enough }
    }

    /// Makes room for a large value outside the segments. Returns whether the value may be stored.
    pub(super) fn make_room_for_large(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        bytes: usize,
        now: Timestamp,
    ) -> bool {
        if !log.is_over(shared) {
            self.kept_words = 0;
        }
        if bytes + SEGMENTS_BYTES_MIN > shared.memory.limit() {
            return false;
        }
        // Freeing twice the new value's size is enough: after the limit was lowered, each such
        // write reduces the excess.
        let enough = log.claimed_bytes().saturating_sub(2 * bytes);
        while shared.memory.is_over(bytes) && log.claimed_bytes() > enough {
            if log.give_back_spare(shared) {
                continue;
            }
            let is_below_share = self.may_exceed_limit(log, shared, bytes);
            if is_below_share
                || self.step(log, shared, ReclaimReason::Full, now) == ReclaimStep::Stuck
            {
                self.debt.get_or_insert_default().over_limit_bytes += bytes;
                let is_protected = log.groups().live_words() > 0;
                if !is_below_share && is_protected && !self.may_borrow(shared) {
                    return false;
                }
                break;
            }
        }
        self.evicts || !shared.memory.is_over(bytes)
    }

    /// Evicts part of the excess, looking at no more than `records_max` records. Returns the number
    /// of records it looked at.
    pub(super) fn evict_excess(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        records_max: u64,
        now: Timestamp,
    ) -> u64 {
        let mut checked = 0;
        let mut words = 0;
        while checked < records_max && words < SHED_WORDS && has_too_much(log, shared) {
            if log.give_back_spare(shared) {
                self.kept_words = 0;
                continue;
            }
            match self.step(log, shared, ReclaimReason::Full, now) {
                ReclaimStep::Scanned(scanned) => words += scanned,
                ReclaimStep::Stuck => break,
            }
            checked += 1;
        }
        checked
    }

    /// Evicts `bytes` that another stripe has taken beyond the limit. Returns the number of bytes
    /// freed.
    pub(super) fn evict_for_others(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        bytes: usize,
        now: Timestamp,
    ) -> usize {
        let before = log.claimed_bytes();
        self.kept_words = 0;
        while shared.memory.is_over(0) && log.claimed_bytes() + bytes > before {
            if !log.give_back_spare(shared)
                && self.step(log, shared, ReclaimReason::Full, now) == ReclaimStep::Stuck
            {
                break;
            }
        }
        before.saturating_sub(log.claimed_bytes())
    }

    /// Takes what other stripes have to evict for the writes since the last call.
    #[inline]
    pub(super) fn take_debt(&mut self) -> Option<EvictionDebt> {
        self.debt.take()
    }

    /// Whether a segment is being compacted, and so is in none of the log's queues.
    pub(super) fn is_compacting(&self) -> bool {
        self.victim.is_some()
    }

    /// Whether the stripe may not take another segment.
    fn is_full(&self, log: &RecordLog, shared: &StoreShared) -> bool {
        // One more segment stays free for compaction.
        shared.memory.is_over(2 * SEGMENT_BYTES)
            && log.segment_bytes() + SEGMENT_BYTES > SEGMENTS_BYTES_MIN
            && !self.may_exceed_limit(log, shared, 2 * SEGMENT_BYTES)
    }

    /// Whether the stripe may take `bytes` although memory is full, because it is below its share.
    /// Other stripes then evict as much.
    fn may_exceed_limit(&self, log: &RecordLog, shared: &StoreShared, bytes: usize) -> bool {
        self.evicts && log.claimed_bytes() + bytes <= shared.memory.share()
    }

    /// Whether the stripe has too many dead records to take more memory, even if some is free.
    fn has_many_dead(&self, log: &RecordLog) -> bool {
        let free = if log.is_small() { 2 * SMALL_SEGMENT_WORDS } else { DEAD_WORDS_FREE };
        self.dead_words(log) > log.live_words().max(free)
    }

    /// Words of dead records.
    fn dead_words(&self, log: &RecordLog) -> usize {
        let filled = log.queued_words() + self.victim.as_ref().map_or(0, Victim::words_left);
        filled.saturating_sub(log.live_words())
    }

    /// Scans ahead of need, in proportion to the words written.
    fn scan_ahead(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        words: usize,
        now: Timestamp,
    ) {
        if log.has_spare() {
            return;
        }
        let reason = if self.is_full(log, shared) {
            ReclaimReason::Full
        } else if self.has_many_dead(log) {
            ReclaimReason::Fragmented
        } else {
            return;
        };
        let mut words_due = words * SCANNED_PER_WRITTEN_WORD;
        while words_due > 0 && !log.has_spare() {
            match self.step(log, shared, reason, now) {
                ReclaimStep::Scanned(words) => words_due = words_due.saturating_sub(words.max(1)),
                ReclaimStep::Stuck => {
                    self.scanned_words += words;
                    return;
                }
            }
        }
    }

    /// Scans in proportion to the words written, and frees the segments that become empty.
    fn scan_excess(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        words: usize,
        now: Timestamp,
    ) {
        let mut words_due = words * SCANNED_PER_WORD_OVER_LIMIT;
        while words_due > 0 && log.is_over(shared) {
            if log.give_back_spare(shared) {
                self.kept_words = 0;
                continue;
            }
            match self.step(log, shared, ReclaimReason::Full, now) {
                ReclaimStep::Scanned(words) => words_due = words_due.saturating_sub(words.max(1)),
                ReclaimStep::Stuck => return,
            }
        }
    }

    /// Evicts, keeps or copies one record.
    fn step(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        reason: ReclaimReason,
        now: Timestamp,
    ) -> ReclaimStep {
        if self.victim.is_none() {
            self.choose_victim(log);
        }
        match self.victim.take() {
            Some(victim) => self.compact(log, shared, victim, now),
            None if reason == ReclaimReason::Full => self.scan_oldest(log, shared, now),
            None => ReclaimStep::Stuck,
        }
    }

    /// Searches for a segment to compact, at most once for every [`VICTIM_SEARCH_WORDS`] words
    /// scanned.
    fn choose_victim(&mut self, log: &mut RecordLog) {
        if self.evicts && self.scanned_words < VICTIM_SEARCH_WORDS.min(log.live_words() / 8) {
            return;
        }
        self.scanned_words = 0;
        if self.dead_words(log) <= log.queued_words() / DEAD_PART {
            return;
        }
        let segment = log.take_emptiest(WORTH_COPYING);
        self.victim = segment.map(|segment| Victim { segment, cursor: 0 });
    }

    fn compact(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        mut victim: Victim,
        now: Timestamp,
    ) -> ReclaimStep {
        let (number, segment) = victim.segment.clone();
        if victim.cursor >= segment.filled() || segment.live() == 0 {
            log.emptied(shared, (number, segment));
            // Search for the next one at once: others may be as empty.
            self.scanned_words = VICTIM_SEARCH_WORDS;
            return ReclaimStep::Scanned(0);
        }
        let words = Record::at(&segment, victim.cursor).words();
        if let Some(live) = LiveRecord::at(shared, number, &segment, victim.cursor) {
            if shared.is_removable(live.record, now) {
                log.remove_expired(shared, live.hash, live.place, live.record);
            } else {
                // The crawler may have passed the segment that it moves to.
                let home = if live.record.is_tombstone() {
                    segment.queue().group
                } else {
                    log.home_of(shared, live)
                };
                log.relocate(shared, live, home.queue(segment.queue().kind), live.record.uses());
            }
        }
        victim.cursor += words as u32;
        self.victim = Some(victim);
        ReclaimStep::Scanned(words)
    }

    /// Considers the oldest record for eviction, in the queue that exceeds its part.
    fn scan_oldest(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        now: Timestamp,
    ) -> ReclaimStep {
        let all = log.queued_words();
        if !self.evicts {
            // Only tombstones make room: losing one is better than refusing a write.
            return if log.queue(QueueId::TOMBSTONES).len() >= TOMBSTONE_SEGMENTS_MIN {
                self.scan_queue(log, QueueId::TOMBSTONES, shared, now)
            } else {
                ReclaimStep::Stuck
            };
        }
        let memory = all + log.large_bytes() / 4;
        if log.queue(QueueId::TOMBSTONES).words() > memory / TOMBSTONES_PART {
            match self.scan_queue(log, QueueId::TOMBSTONES, shared, now) {
                ReclaimStep::Stuck => {}
                scanned @ ReclaimStep::Scanned(_) => return scanned,
            }
        }
        let Some(queue) = self.next_queue(log, shared) else {
            shared.memory.note_protected(log.stripe());
            // Protected records are never scanned, so only compaction frees the dead ones among them.
            self.scanned_words += VICTIM_SEARCH_WORDS / 16;
            return if self.may_borrow(shared)
                && log.groups().live_words() > log.queue(QueueId::TOMBSTONES).words()
            {
                ReclaimStep::Stuck
            } else {
                self.scan_queue(log, QueueId::TOMBSTONES, shared, now)
            };
        };
        // Flushed items must not push the new ones of their namespace out of its minimum.
        let has_min = log.retention().quota(queue.group).min > 0;
        let garbage = has_min.then(|| queue_with_garbage(log, shared, queue.group, now)).flatten();
        let large_bytes = log.large_bytes();
        let step = self.scan_queue(log, garbage.unwrap_or(queue), shared, now);
        if let (Some((_, left)), ReclaimStep::Scanned(words)) = (&mut self.run, &step) {
            *left = left.saturating_sub(words + (large_bytes - log.large_bytes()) / 4);
        }
        step
    }

    /// The queue of items that has to make room for the store, if any may.
    fn next_queue(&mut self, log: &RecordLog, shared: &StoreShared) -> Option<QueueId> {
        if let Some((queue, 1..)) = self.run
            && log.queue(queue).len() > 0
            && !log.retention().protects(queue.group, &shared.usage)
        {
            return Some(queue);
        }
        let order = self.order(log, shared);
        let [evictable, protected] = order.evictable_and_protected_bytes();
        let share = shared.memory.per_stripe(shared.memory.limit());
        // That is more than namespaces can reserve, so some other stripe has less.
        let is_crowded = protected > share / 5 * 4 && evictable < share / UNPROTECTED_PART;
        let queue = order.for_store().filter(|_| !is_crowded || !self.may_borrow(shared))?;
        self.run = Some((queue, RUN_WORDS.min(log.queue(queue).words() / 4)));
        Some(queue)
    }

    fn order<'a>(&self, log: &'a RecordLog, shared: &'a StoreShared) -> EvictionOrder<'a> {
        let is_overdue = self.kept_words >= KEPT_WORDS_MAX;
        EvictionOrder {
            groups: log.groups(),
            retention: log.retention(),
            usage: &shared.usage,
            is_overdue,
        }
    }

    fn scan_queue(
        &mut self,
        log: &mut RecordLog,
        queue: QueueId,
        shared: &StoreShared,
        now: Timestamp,
    ) -> ReclaimStep {
        match log.scan(queue) {
            Front::Record((number, segment), word) => {
                let words = Record::at(&segment, word).words();
                self.scanned_words += words;
                if let Some(live) = LiveRecord::at(shared, number, &segment, word) {
                    self.evict_or_keep(log, shared, live, queue, now);
                }
                ReclaimStep::Scanned(words)
            }
            Front::Empty(segment) => {
                log.emptied(shared, segment);
                ReclaimStep::Scanned(0)
            }
            Front::Nothing => ReclaimStep::Stuck,
        }
    }

    fn evict_or_keep(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        live: LiveRecord<'_>,
        queue: QueueId,
        now: Timestamp,
    ) {
        let LiveRecord { place, record, hash, .. } = live;
        if shared.is_expired(record, now) {
            return log.remove_expired(shared, hash, place, record);
        }
        if record.is_tombstone() {
            shared.forget(hash, record);
            return log.remove(shared, hash, place);
        }
        let uses = record.uses();
        let may_keep = self.kept_words < KEPT_WORDS_MAX;
        let home = log.home_of(shared, live);
        let next = if home != queue.group {
            (may_keep || log.retention().protects(home, &shared.usage))
                .then_some((queue.kind, uses))
        } else if queue.kind == QueueKind::Main {
            (may_keep && uses > 0).then(|| (QueueKind::Main, uses - 1))
        } else {
            (may_keep && uses >= USES_WANTED).then_some((QueueKind::Main, 0))
        };
        if let Some((kind, uses)) = next {
            self.kept_words += record.words();
            if log.relocate(shared, live, home.queue(kind), uses) {
                return;
            }
        }
        log.evict(shared, live, queue);
    }
}

/// Whether a tombstone may take a segment although memory is full. Otherwise a full stripe that
/// evicts nothing could not delete anything either.
fn may_add_tombstones(log: &RecordLog, queue: QueueId) -> bool {
    queue == QueueId::TOMBSTONES && log.queue(queue).len() < TOMBSTONE_SEGMENTS_MIN
}

/// Whether a search for room should free an empty segment instead of using it. A search far
/// over the share frees only one, so that a single write does not pay for all.
fn should_free_segment(log: &RecordLog, shared: &StoreShared, freed_segment: bool) -> bool {
    let is_far_over = log.has_more_than_share(shared, FAR_OVER_BYTES);
    log.is_over(shared) && !(freed_segment && is_far_over)
}

/// Whether the stripe exceeds its share, by its segments or by large values.
fn has_too_much(log: &RecordLog, shared: &StoreShared) -> bool {
    log.is_over(shared) || log.large_bytes() > 0 && log.has_more_than_share(shared, 0)
}

/// A queue of this group's namespace whose oldest record is dead, expired or flushed.
fn queue_with_garbage(
    log: &RecordLog,
    shared: &StoreShared,
    group: GroupId,
    now: Timestamp,
) -> Option<QueueId> {
    let is_needed = |record: Record<'_>| !record.is_dead() && !shared.is_expired(record, now);
    let queues = [group.own(), group.spare()]
        .map(|it| [QueueKind::Small, QueueKind::Main].map(|kind| it.queue(kind)));
    queues.into_iter().flatten().find(|&queue| log.queue(queue).has_free_step(is_needed))
}
