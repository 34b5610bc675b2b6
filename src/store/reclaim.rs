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
//! Each write pays for a part of this work, so no write waits for the scan of a whole segment.
//!
//! After the limit was lowered, writes and the crawler free the excess step by step, so no request
//! waits for all of it. If another stripe has taken memory beyond the limit, the stripe frees
//! exactly as much.

use super::arena::{QueueKind, SEGMENT_BYTES, SEGMENT_WORDS, SMALL_SEGMENT_WORDS};
use super::config::StoreConfig;
use super::log::{LiveRecord, RecordLog, SEGMENTS_BYTES_MIN};
use super::queue::{Front, NumberedSegment, Queue, VICTIM_SEARCH_WORDS, Victim};
use super::record::Record;
use super::shared::StoreShared;
use ringcached_protocol::item::Timestamp;
use std::mem;

/// The small queue's part of all segments: 1 / 20. With 1 / 10 the hit ratio for zipf 0.99 is 0.2
/// points lower, with a scan and without.
const SMALL_PART: usize = 20;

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
    /// Bytes taken although memory was full; the largest other stripe has to evict as much.
    over_limit_bytes: usize,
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
            over_limit_bytes: 0,
        }
    }

    /// Returns a segment of the queue with room for a record of this length. It evicts or compacts
    /// if necessary, and returns none if nothing may be evicted.
    pub(super) fn segment_with_room(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        queue: QueueKind,
        words: usize,
        now: Timestamp,
    ) -> Option<NumberedSegment> {
        if log.is_over(shared) {
            self.scan_excess(log, shared, words, now);
        } else {
            self.kept_words = 0;
            self.scan_ahead(log, shared, words, now);
        }
        // Far above the limit, one write frees only one segment. Later writes and the crawler free
        // the rest.
        let mut freed_segment = false;
        loop {
            if let Some(tail) = log.queue(queue).tail(words) {
                return Some(tail.clone());
            }
            if should_free_segment(log, shared, freed_segment) && log.give_back_spare(shared) {
                freed_segment = true;
                continue;
            }
            if log.has_spare() {
                log.extend_queue(shared, queue, words)?;
            } else if self.is_full(log, shared) && !may_add_tombstones(log, queue) {
                if self.step(log, shared, ReclaimReason::Full, now) == ReclaimStep::Stuck {
                    return None;
                }
            } else if !self.has_many_dead(log)
                || self.step(log, shared, ReclaimReason::Fragmented, now) == ReclaimStep::Stuck
            {
                let bytes = log.extend_queue(shared, queue, words)?;
                if shared.memory.is_over(0) {
                    self.over_limit_bytes += bytes;
                }
            }
        }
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
            if self.may_exceed_limit(log, shared, bytes)
                || self.step(log, shared, ReclaimReason::Full, now) == ReclaimStep::Stuck
            {
                self.over_limit_bytes += bytes;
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

    /// Takes the bytes that the stripe has taken beyond the limit since the last call. Other
    /// stripes have to evict as much.
    #[inline]
    pub(super) fn take_over_limit_bytes(&mut self) -> usize {
        mem::take(&mut self.over_limit_bytes)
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
            Some(victim) => self.compact(log, shared, victim),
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
        let fewest = |queue| Some((log.queue(queue).fewest_live()?, queue));
        let emptiest = QueueKind::ALL.into_iter().filter_map(fewest).min_by_key(|&(live, _)| live);
        let Some((_, queue)) = emptiest else { return };
        let segment = log.queue_mut(queue).take_emptiest(WORTH_COPYING);
        self.victim = segment.map(|segment| Victim { segment, cursor: 0 });
    }

    fn compact(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        mut victim: Victim,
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
            log.relocate(shared, live, segment.queue(), live.record.uses());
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
            return if log.queue(QueueKind::Tombstones).len() >= TOMBSTONE_SEGMENTS_MIN {
                self.scan_queue(log, QueueKind::Tombstones, shared, now)
            } else {
                ReclaimStep::Stuck
            };
        }
        let memory = all + log.large_bytes() / 4;
        if log.queue(QueueKind::Tombstones).words() > memory / TOMBSTONES_PART {
            match self.scan_queue(log, QueueKind::Tombstones, shared, now) {
                ReclaimStep::Stuck => {}
                scanned @ ReclaimStep::Scanned(_) => return scanned,
            }
        }
        // If the search has kept too many words already, the small queue has to give room.
        let small_first = log.queue(QueueKind::Small).words() > all / SMALL_PART
            || self.kept_words >= KEPT_WORDS_MAX;
        let order = if small_first {
            [QueueKind::Small, QueueKind::Main, QueueKind::Tombstones]
        } else {
            [QueueKind::Main, QueueKind::Small, QueueKind::Tombstones]
        };
        let steps = order.into_iter().map(|queue| self.scan_queue(log, queue, shared, now));
        steps.into_iter().find(|step| *step != ReclaimStep::Stuck).unwrap_or(ReclaimStep::Stuck)
    }

    fn scan_queue(
        &mut self,
        log: &mut RecordLog,
        queue: QueueKind,
        shared: &StoreShared,
        now: Timestamp,
    ) -> ReclaimStep {
        match log.queue_mut(queue).step() {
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
            Front::Nothing => clear_scanned(log.queue_mut(queue)),
        }
    }

    fn evict_or_keep(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        live: LiveRecord<'_>,
        queue: QueueKind,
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
        let main = queue == QueueKind::Main;
        let uses = record.uses();
        let wanted = if main { uses > 0 } else { uses >= USES_WANTED };
        if wanted && self.kept_words < KEPT_WORDS_MAX {
            self.kept_words += record.words();
            let uses = if main { uses - 1 } else { 0 };
            if log.relocate(shared, live, QueueKind::Main, uses) {
                return;
            }
        }
        log.evict(shared, live, queue);
    }
}

/// Whether a tombstone may take a segment although memory is full. Otherwise a full stripe that
/// evicts nothing could not delete anything either.
fn may_add_tombstones(log: &RecordLog, queue: QueueKind) -> bool {
    queue == QueueKind::Tombstones && log.queue(queue).len() < TOMBSTONE_SEGMENTS_MIN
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

/// Clears the queue's only segment if all of it was scanned.
fn clear_scanned(queue: &mut Queue) -> ReclaimStep {
    if queue.words() == 0 && queue.front().is_some_and(|(_, segment)| segment.filled() > 0) {
        queue.start_over();
        return ReclaimStep::Scanned(0);
    }
    ReclaimStep::Stuck
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;
    use crate::arena::Place;
    use ringcached_protocol::item::{Expiry, HashedKey, Key, Op, StoreMode, StoreOp as Write};
    use ringcached_ring::KeyHash;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
    const VALUE: [u8; 8000] = [7; 8000];

    fn hash(name: &str) -> KeyHash {
        KeyHash::new(1, name.as_bytes())
    }

    fn set(store: &Store, name: &str) {
        let op = Op::Store(Write {
            mode: StoreMode::Set,
            flags: 0,
            expiry: Expiry::Never,
            value: &VALUE,
            compare: None,
            cas: None,
            invalidate: false,
            vivify: None,
        });
        store.apply(
            HashedKey { hash: hash(name), key: Key::new(name.as_bytes()).unwrap() },
            NOW,
            &op,
            |_, _| (),
        );
    }

    /// The place of every item, after reading each often enough to reach the highest use count.
    fn heated(store: &Store, names: &[String]) -> Vec<(usize, Place)> {
        let place = |(at, name): (usize, &String)| {
            let key = Key::new(name.as_bytes()).unwrap();
            for _ in 0..3 {
                store.get(HashedKey { hash: hash(name), key }, NOW, |_| ());
            }
            store.shared.index.place(hash(name)).map(|place| (at, place))
        };
        names.iter().enumerate().filter_map(place).collect()
    }

    #[test]
    fn a_search_ends_where_all_is_read_again_at_once() {
        let memory = 8 << 20;
        let config = StoreConfig {
            memory,
            item_bytes_max: 1 << 20,
            seed: 1,
            slot_bits: 8,
            node: 1,
            evicts: true,
        };
        let store = Store::new(&config, NOW);
        let names: Vec<String> = (0..1400).map(|number| number.to_string()).collect();
        let mut most = 0;
        for (number, name) in names.iter().enumerate() {
            let before = heated(&store, &names[..number]);
            set(&store, name);
            let stays = |&&(at, place): &&(usize, Place)| {
                store.shared.index.place(hash(&names[at])) == Some(place)
            };
            let moved = before.iter().filter(|one| !stays(one)).count();
            most = most.max(moved);
            let taken = store.stats().memory;
            assert!(taken <= memory + 2 * SEGMENT_BYTES as u64, "{taken} bytes of {memory}");
        }
        assert!(store.stats().evicted > 300, "it was full");
        // The search keeps four segments' worth of records, and then empties at most three
        // segments.
        let bound = 7 * SEGMENT_WORDS / (VALUE.len() / 4);
        assert!(most <= bound, "{most} items were moved or evicted for one write, not {bound}");
    }
}
