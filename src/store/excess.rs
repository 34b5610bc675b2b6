//! Eviction in a stripe that exceeds its share of the memory.
//!
//! After the limit was lowered, writes and the crawler free the excess step by step, so no request
//! waits for all of it. If another stripe has taken memory beyond the limit, the stripe frees
//! exactly as much.

use super::arena::{SEGMENT_BYTES, SEGMENT_WORDS};
use super::reclaim::{ReclaimReason, ReclaimStep, SEGMENTS_BYTES_MIN};
use super::shared::StoreShared;
use super::stripe::Stripe;
use ringcached_protocol::item::Timestamp;

/// Words scanned for each word written while the stripe exceeds its share.
const SCANNED_PER_WORD_OVER_LIMIT: usize = 12;

/// Words that one call of the crawler scans under the stripe's lock: a tenth of a millisecond for
/// small items.
const SHED_WORDS: usize = SEGMENT_WORDS / 4;

/// Excess above which a stripe counts as far over its share. A search for room may itself take up
/// to two segments more than the share, to copy the records that it keeps.
const FAR_OVER_BYTES: usize = 2 * SEGMENT_BYTES;

impl Stripe {
    /// Starts a search for room. While the stripe exceeds its share, the search continues the last
    /// one: kept words count until a segment is freed. Otherwise each search would keep all
    /// records.
    pub(super) fn begin_search(&mut self, shared: &StoreShared) {
        if !self.is_over(shared) {
            self.kept_words = 0;
        }
    }

    /// Whether the stripe's segments exceed its share, as happens after the limit was lowered.
    pub(super) fn is_over(&self, shared: &StoreShared) -> bool {
        self.has_more_than_share(shared, 0) && self.segment_bytes > SEGMENTS_BYTES_MIN
    }

    /// Whether memory is over its limit, and this stripe more than `bytes` above its share.
    fn has_more_than_share(&self, shared: &StoreShared, bytes: usize) -> bool {
        shared.memory.is_over(0) && self.claimed_bytes() > shared.memory.share() + bytes
    }

    /// Whether a search for room should free an empty segment instead of using it. A search far
    /// over the share frees only one, so that a single write does not pay for all.
    pub(super) fn should_free_segment(&self, shared: &StoreShared, freed_segment: bool) -> bool {
        let is_far_over = self.has_more_than_share(shared, FAR_OVER_BYTES);
        self.is_over(shared) && !(freed_segment && is_far_over)
    }

    /// Evicts part of the excess, looking at no more than `records_max` records. Returns the number
    /// of records it looked at.
    pub(super) fn evict_excess(
        &mut self,
        shared: &StoreShared,
        records_max: u64,
        now: Timestamp,
    ) -> u64 {
        let mut checked = 0;
        let mut words = 0;
        while checked < records_max && words < SHED_WORDS && self.has_too_much(shared) {
            if self.give_back_spare(shared) {
                self.kept_words = 0;
                continue;
            }
            match self.step(shared, ReclaimReason::Full, now) {
                ReclaimStep::Scanned(scanned) => words += scanned,
                ReclaimStep::Stuck => break,
            }
            checked += 1;
        }
        checked
    }

    /// Whether the stripe exceeds its share, by its segments or by large values.
    fn has_too_much(&self, shared: &StoreShared) -> bool {
        self.is_over(shared) || self.large_bytes > 0 && self.has_more_than_share(shared, 0)
    }

    /// Evicts `bytes` that another stripe has taken beyond the limit. Returns the number of bytes
    /// freed.
    pub(super) fn evict_for_others(
        &mut self,
        shared: &StoreShared,
        bytes: usize,
        now: Timestamp,
    ) -> usize {
        let before = self.claimed_bytes();
        self.kept_words = 0;
        while shared.memory.is_over(0) && self.claimed_bytes() + bytes > before {
            if !self.give_back_spare(shared)
                && self.step(shared, ReclaimReason::Full, now) == ReclaimStep::Stuck
            {
                break;
            }
        }
        before.saturating_sub(self.claimed_bytes())
    }

    /// Scans in proportion to the words written, and frees the segments that become empty.
    pub(super) fn scan_excess(&mut self, shared: &StoreShared, words: usize, now: Timestamp) {
        let mut words_due = words * SCANNED_PER_WORD_OVER_LIMIT;
        while words_due > 0 && self.is_over(shared) {
            if self.give_back_spare(shared) {
                self.kept_words = 0;
                continue;
            }
            match self.step(shared, ReclaimReason::Full, now) {
                ReclaimStep::Scanned(words) => words_due = words_due.saturating_sub(words.max(1)),
                ReclaimStep::Stuck => return,
            }
        }
    }
}
