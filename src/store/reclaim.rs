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

use super::arena::{
    Place, QueueKind, SEGMENT_BYTES, SEGMENT_WORDS, SMALL_SEGMENT_WORDS, Segment, segment_words,
};
use super::evictions::Evicted;
use super::misses::MissReason;
use super::queue::{Front, NumberedSegment, VICTIM_SEARCH_WORDS, Victim};
use super::record::{KeyRoom, Record};
use super::shared::StoreShared;
use super::stripe::Stripe;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::KeyHash;
use std::sync::atomic::Ordering;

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

/// A stripe with fewer live words than this (64 KiB) uses small segments, of which two may be dead.
/// They take at most a fiftieth of the smallest share, because the allocator may keep their memory
/// after they are freed.
const SMALL_STRIPE_WORDS: usize = 1 << 14;

/// Words scanned for each word written.
const SCANNED_PER_WRITTEN_WORD: usize = 3;

/// Words of records that one search for room may keep. After that it evicts every record, even one
/// that is read often. Otherwise a search would never end when all records are read faster than
/// they are scanned.
const KEPT_WORDS_MAX: usize = 4 * SEGMENT_WORDS;

/// Bytes of the fewest segments that a stripe works with.
pub(super) const SEGMENTS_BYTES_MIN: usize = 3 * SEGMENT_BYTES;

/// Empty segments kept for later writes; further ones are freed.
const SPARE_KEPT: usize = 2;

/// Why a stripe has to make room.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReclaimReason {
    /// Memory is full, so items may be evicted.
    Full,
    /// Memory is free, but too many of the stripe's records are dead.
    Fragmented,
}

/// A live record and its place.
#[derive(Clone, Copy)]
struct LiveRecord<'a> {
    segment: &'a Segment,
    place: Place,
    record: Record<'a>,
    hash: KeyHash,
}

impl<'a> LiveRecord<'a> {
    /// The record at this word, unless it is dead.
    fn at(shared: &StoreShared, number: u32, segment: &'a Segment, word: u32) -> Option<Self> {
        let record = Record::at(segment, word);
        let place = Place::new(number, word);
        (!record.is_dead()).then(|| Self { segment, place, record, hash: shared.hash(record) })
    }
}

/// The result of one step of eviction or compaction.
#[derive(PartialEq, Eq)]
pub(super) enum ReclaimStep {
    /// This many words were scanned.
    Scanned(usize),
    /// There is nothing to scan, or nothing may be evicted.
    Stuck,
}

impl Stripe {
    /// Whether the stripe may not take another segment.
    fn is_full(&self, shared: &StoreShared) -> bool {
        // One more segment stays free for compaction.
        shared.memory.is_over(2 * SEGMENT_BYTES)
            && self.segment_bytes + SEGMENT_BYTES > SEGMENTS_BYTES_MIN
            && !self.may_exceed_limit(shared, 2 * SEGMENT_BYTES)
    }

    /// Whether the stripe may take `bytes` although memory is full, because it is below its share.
    /// Other stripes then evict as much.
    fn may_exceed_limit(&self, shared: &StoreShared, bytes: usize) -> bool {
        self.evicts && self.claimed_bytes() + bytes <= shared.memory.share()
    }

    /// Whether a tombstone may take a segment although memory is full. Otherwise a full stripe that
    /// evicts nothing could not delete anything either.
    fn may_add_tombstones(&mut self, queue: QueueKind) -> bool {
        queue == QueueKind::Tombstones && self.queue(queue).len() < TOMBSTONE_SEGMENTS_MIN
    }

    /// Whether the stripe has so few items that it uses small segments.
    fn is_small(&self) -> bool {
        self.live_words < SMALL_STRIPE_WORDS
    }

    /// Whether the queue gets small segments. A few tombstones should not take a large one.
    fn has_small_segments(&mut self, queue: QueueKind) -> bool {
        self.is_small()
            || queue == QueueKind::Tombstones && self.queue(queue).words() < SEGMENT_WORDS
    }

    /// Returns an empty segment with room for a record of this length.
    fn take_segment(
        &mut self,
        shared: &StoreShared,
        queue: QueueKind,
        words: usize,
    ) -> Option<NumberedSegment> {
        while let Some((_, segment)) = self.spare.last() {
            if segment.has_room(words) {
                return self.spare.pop();
            }
            self.give_back_spare(shared);
        }
        // A segment has to hold several records.
        let small = self.has_small_segments(queue) && words <= SMALL_SEGMENT_WORDS / 3;
        let size = if small { SMALL_SEGMENT_WORDS } else { segment_words(words) };
        let segment = shared.arena.take(self.number, size)?;
        self.segment_bytes += segment.1.bytes();
        shared.memory.set_claimed(self.number, self.claimed_bytes());
        Some(segment)
    }

    /// Returns a segment of the queue with room for a record of this length. It evicts or compacts
    /// if necessary, and returns none if nothing may be evicted.
    pub(super) fn segment_with_room(
        &mut self,
        shared: &StoreShared,
        queue: QueueKind,
        words: usize,
        now: Timestamp,
    ) -> Option<NumberedSegment> {
        self.begin_search(shared);
        self.scan_ahead(shared, words, now);
        // Far above the limit, one write frees only one segment. Later writes and the crawler free
        // the rest.
        let mut freed_segment = false;
        loop {
            if let Some(tail) = self.queue(queue).tail(words) {
                return Some(tail.clone());
            }
            if self.should_free_segment(shared, freed_segment) && self.give_back_spare(shared) {
                freed_segment = true;
                continue;
            }
            if !self.spare.is_empty() {
                let segment = self.take_segment(shared, queue, words)?;
                self.queue_up(queue, segment);
            } else if self.is_full(shared) && !self.may_add_tombstones(queue) {
                if self.step(shared, ReclaimReason::Full, now) == ReclaimStep::Stuck {
                    return None;
                }
            } else if !self.has_many_dead()
                || self.step(shared, ReclaimReason::Fragmented, now) == ReclaimStep::Stuck
            {
                let segment = self.take_segment(shared, queue, words)?;
                if shared.memory.is_over(0) {
                    self.over_limit_bytes += segment.1.bytes();
                }
                self.queue_up(queue, segment);
            }
        }
    }

    /// Makes room for a large value outside the segments. Returns whether the value may be stored.
    pub(super) fn make_room_for_large(
        &mut self,
        shared: &StoreShared,
        bytes: usize,
        now: Timestamp,
    ) -> bool {
        if bytes == 0 {
            return true;
        }
        self.begin_search(shared);
        if bytes + SEGMENTS_BYTES_MIN > shared.memory.limit() {
            return false;
        }
        // Freeing twice the new value's size is enough: after the limit was lowered, each such
        // write reduces the excess.
        let enough = self.claimed_bytes().saturating_sub(2 * bytes);
        while shared.memory.is_over(bytes) && self.claimed_bytes() > enough {
            if self.give_back_spare(shared) {
                continue;
            }
            if self.may_exceed_limit(shared, bytes)
                || self.step(shared, ReclaimReason::Full, now) == ReclaimStep::Stuck
            {
                self.over_limit_bytes += bytes;
                break;
            }
        }
        self.evicts || !shared.memory.is_over(bytes)
    }

    /// Scans ahead of need, in proportion to the words written.
    fn scan_ahead(&mut self, shared: &StoreShared, words: usize, now: Timestamp) {
        if self.is_over(shared) {
            return self.scan_excess(shared, words, now);
        }
        if !self.spare.is_empty() {
            return;
        }
        let reason = if self.is_full(shared) {
            ReclaimReason::Full
        } else if self.has_many_dead() {
            ReclaimReason::Fragmented
        } else {
            return;
        };
        let mut words_due = words * SCANNED_PER_WRITTEN_WORD;
        while words_due > 0 && self.spare.is_empty() {
            match self.step(shared, reason, now) {
                ReclaimStep::Scanned(words) => words_due = words_due.saturating_sub(words.max(1)),
                ReclaimStep::Stuck => {
                    self.scanned_words += words;
                    return;
                }
            }
        }
    }

    /// Whether the stripe has too many dead records to take more memory, even if some is free.
    fn has_many_dead(&self) -> bool {
        let free = if self.is_small() { 2 * SMALL_SEGMENT_WORDS } else { DEAD_WORDS_FREE };
        self.dead_words() > self.live_words.max(free)
    }

    fn queue_up(&mut self, queue: QueueKind, numbered: NumberedSegment) {
        let (number, segment) = numbered;
        segment.set_queue(queue);
        self.queue(queue).extend((number, segment));
    }

    /// Frees one empty segment. Returns whether there was one.
    pub(super) fn give_back_spare(&mut self, shared: &StoreShared) -> bool {
        match self.spare.pop() {
            Some((number, segment)) => {
                self.segment_bytes -= segment.bytes();
                shared.memory.set_claimed(self.number, self.claimed_bytes());
                drop(segment);
                shared.arena.give_back(number);
                true
            }
            None => false,
        }
    }

    /// Frees the empty segments that will not be needed soon.
    pub(super) fn trim(&mut self, shared: &StoreShared) {
        while self.spare.len() > SPARE_KEPT || self.is_over(shared) {
            if !self.give_back_spare(shared) {
                return;
            }
        }
    }

    /// Keeps an emptied segment for later writes, unless they need segments of the other size.
    pub(super) fn emptied(&mut self, shared: &StoreShared, numbered: NumberedSegment) {
        let (number, segment) = numbered;
        segment.clear();
        let small = segment.words.len() == SMALL_SEGMENT_WORDS;
        self.spare.push((number, segment));
        if small != self.is_small() {
            self.give_back_spare(shared);
        }
    }

    /// Evicts, keeps or copies one record.
    pub(super) fn step(
        &mut self,
        shared: &StoreShared,
        reason: ReclaimReason,
        now: Timestamp,
    ) -> ReclaimStep {
        if self.victim.is_none() {
            self.choose_victim();
        }
        match self.victim.take() {
            Some(victim) => self.compact(shared, victim),
            None if reason == ReclaimReason::Full => self.scan_oldest(shared, now),
            None => ReclaimStep::Stuck,
        }
    }

    /// Searches for a segment to compact, at most once for every [`VICTIM_SEARCH_WORDS`] words
    /// scanned.
    fn choose_victim(&mut self) {
        if self.evicts && self.scanned_words < VICTIM_SEARCH_WORDS.min(self.live_words / 8) {
            return;
        }
        self.scanned_words = 0;
        if self.dead_words() <= self.queued_words() / DEAD_PART {
            return;
        }
        let fewest = |queue| Some((self.queue(queue).fewest_live()?, queue));
        let emptiest = QueueKind::ALL.into_iter().filter_map(fewest).min_by_key(|&(live, _)| live);
        let Some((_, queue)) = emptiest else { return };
        let segment = self.queue(queue).take_emptiest(WORTH_COPYING);
        self.victim = segment.map(|segment| Victim { segment, cursor: 0 });
    }

    fn compact(&mut self, shared: &StoreShared, mut victim: Victim) -> ReclaimStep {
        let (number, segment) = victim.segment.clone();
        if victim.cursor >= segment.filled() || segment.live() == 0 {
            self.emptied(shared, (number, segment));
            // Search for the next one at once: others may be as empty.
            self.scanned_words = VICTIM_SEARCH_WORDS;
            return ReclaimStep::Scanned(0);
        }
        let words = Record::at(&segment, victim.cursor).words();
        if let Some(live) = LiveRecord::at(shared, number, &segment, victim.cursor) {
            self.relocate(shared, live, segment.queue(), live.record.uses());
        }
        victim.cursor += words as u32;
        self.victim = Some(victim);
        ReclaimStep::Scanned(words)
    }

    /// Considers the oldest record for eviction, in the queue that exceeds its part.
    fn scan_oldest(&mut self, shared: &StoreShared, now: Timestamp) -> ReclaimStep {
        let all = self.queued_words();
        if !self.evicts {
            // Only tombstones make room: losing one is better than refusing a write.
            return if self.queue(QueueKind::Tombstones).len() >= TOMBSTONE_SEGMENTS_MIN {
                self.scan_queue(QueueKind::Tombstones, shared, now)
            } else {
                ReclaimStep::Stuck
            };
        }
        let memory = all + self.large_bytes / 4;
        if self.queue(QueueKind::Tombstones).words() > memory / TOMBSTONES_PART {
            match self.scan_queue(QueueKind::Tombstones, shared, now) {
                ReclaimStep::Stuck => {}
                scanned @ ReclaimStep::Scanned(_) => return scanned,
            }
        }
        // If the search has kept too many words already, the small queue has to give room.
        let small_first = self.queue(QueueKind::Small).words() > all / SMALL_PART
            || self.kept_words >= KEPT_WORDS_MAX;
        let order = if small_first {
            [QueueKind::Small, QueueKind::Main, QueueKind::Tombstones]
        } else {
            [QueueKind::Main, QueueKind::Small, QueueKind::Tombstones]
        };
        let steps = order.into_iter().map(|queue| self.scan_queue(queue, shared, now));
        steps.into_iter().find(|step| *step != ReclaimStep::Stuck).unwrap_or(ReclaimStep::Stuck)
    }

    fn scan_queue(
        &mut self,
        queue: QueueKind,
        shared: &StoreShared,
        now: Timestamp,
    ) -> ReclaimStep {
        match self.queue(queue).step() {
            Front::Record((number, segment), word) => {
                let words = Record::at(&segment, word).words();
                self.scanned_words += words;
                if let Some(live) = LiveRecord::at(shared, number, &segment, word) {
                    self.evict_or_keep(shared, live, queue, now);
                }
                ReclaimStep::Scanned(words)
            }
            Front::Empty(segment) => {
                self.emptied(shared, segment);
                ReclaimStep::Scanned(0)
            }
            Front::Nothing => self.clear_scanned(queue),
        }
    }

    /// Clears the queue's only segment if all of it was scanned.
    fn clear_scanned(&mut self, queue: QueueKind) -> ReclaimStep {
        let queue = self.queue(queue);
        if queue.words() == 0 && queue.front().is_some_and(|(_, segment)| segment.filled() > 0) {
            queue.start_over();
            return ReclaimStep::Scanned(0);
        }
        ReclaimStep::Stuck
    }

    fn evict_or_keep(
        &mut self,
        shared: &StoreShared,
        live: LiveRecord<'_>,
        queue: QueueKind,
        now: Timestamp,
    ) {
        let LiveRecord { place, record, hash, .. } = live;
        if shared.is_expired(record, now) {
            return self.remove_expired(shared, hash, place, record);
        }
        if record.is_tombstone() {
            shared.forget(hash, record);
            return self.remove(shared, hash, place);
        }
        let main = queue == QueueKind::Main;
        let uses = record.uses();
        let wanted = if main { uses > 0 } else { uses >= USES_WANTED };
        if wanted && self.kept_words < KEPT_WORDS_MAX {
            self.kept_words += record.words();
            let uses = if main { uses - 1 } else { 0 };
            if self.relocate(shared, live, QueueKind::Main, uses) {
                return;
            }
        }
        if !main {
            self.ghost.reach(self.items);
            self.ghost.remember(hash);
        }
        if shared.evictions.is_recording() {
            let item = shared.stored_item(record);
            let key = record.key(&mut KeyRoom::new()).bytes().into();
            let meta = item.meta();
            let memory = item.memory();
            shared.evictions.keep(Evicted { key, meta, memory });
        }
        shared.forget(hash, record);
        shared.misses.note_removal(hash, MissReason::Evicted);
        self.counts.evicted += 1;
        self.counts.evicted_unfetched += u64::from(!record.is_fetched());
        self.remove(shared, hash, place);
    }

    /// Copies a record to the end of a queue. The stripe may exceed its share by one segment for
    /// this: the segment that the record comes from will soon be free.
    fn relocate(
        &mut self,
        shared: &StoreShared,
        live: LiveRecord<'_>,
        queue: QueueKind,
        uses: u32,
    ) -> bool {
        let LiveRecord { segment, place, record, hash } = live;
        let words = record.words();
        if self.queue(queue).tail(words).is_none() {
            let Some(segment) = self.take_segment(shared, queue, words) else { return false };
            self.queue_up(queue, segment);
        }
        let Some((to_number, to)) = self.queue(queue).tail(words).cloned() else { return false };
        let to_word = to.filled();
        record.copy_to(&to.words[to_word as usize..][..words], uses);
        to.filled.store(to_word + words as u32, Ordering::Relaxed);
        to.count_live(words as i64);
        self.live_words += words;
        to.note_expiry(record.expiry());
        to.note_value_len(record.value_len());
        shared.count_moved();
        let old = shared.index.put(hash, Place::new(to_number, to_word));
        debug_assert_eq!(old, Some(place), "a live record is in the index");
        self.kill(segment, record);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Store, StoreConfig};
    use ringcached_protocol::item::{Expiry, HashedKey, Key, Op, StoreMode, StoreOp as Write};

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
