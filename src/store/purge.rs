//! Removes the items of retired slots, and others that the caller selects.
//!
//! Without the purge, a node that loses a slot and later owns it again would bring deleted items
//! back. The slot's owners still have the purged items, so a purge leaves no tombstones and counts
//! in no statistics.

use super::arena::{Place, Segment};
use super::log::RecordLog;
use super::record::Record;
use super::state::{Store, WalkPosition};
use super::walk::{FullWalk, WALK_ITEMS};
use ringcached_protocol::item::Version;

/// What a purge does with an item or a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeAction {
    /// Keep it, unless it is retired.
    Keep,
    /// Remove it without a trace.
    Remove,
    /// Remove it, and count it as forgotten.
    Forget,
}

/// The result of one step of a purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// Whether the walk has not ended yet.
    pub more: bool,
    /// Number of removed items, including tombstones.
    pub items: usize,
}

/// Bytes of large values that one step frees: 4 MiB, or one value more. Returning them to the
/// system takes about 0.2 milliseconds, as long as the rest of the step, and their stripe is locked
/// meanwhile.
const LARGE_BYTES_PER_STEP: usize = 4 << 20;

impl Store {
    /// Hides all present items of these slots, from readers and from other nodes, until a purge
    /// removes them. The slots start anew: nothing counts as forgotten in them, and they take no
    /// copies that are as old as the hidden ones.
    pub fn retire(&self, slots: impl Iterator<Item = u32>) {
        let last = self.last_version();
        self.advance_clocks(last);
        for slot in slots {
            self.shared.retired.add(slot, last);
            self.shared.forgotten.clear(slot);
        }
    }

    /// Whether a slot may still have retired items.
    #[must_use]
    pub fn is_retired(&self, slot: u32) -> bool {
        self.shared.retired.has_slot(slot)
    }

    /// Lets all slots take copies of any age again. Call it from the thread that retires slots, after
    /// a whole purge: retired items that are still there would reappear.
    pub fn end_retirement(&self) {
        self.shared.retired.clear();
    }

    /// Removes some items and tombstones that are retired or not kept, continuing
    /// where the last call with this walk stopped. Writes reuse their memory, and
    /// [`Store::crawl`] frees empty segments.
    ///
    /// The walk reaches every item that exists from its beginning to its end. Items written
    /// meanwhile need another walk, and so do slots that `decide` gives up only during the walk. A
    /// [`Store::digest`] of zero means that a slot has no items left.
    ///
    /// `decide` runs under the lock of the item's stripe. It must not block and must not call the
    /// store. If it reflects the present owners, a slot that is owned again loses none of its new
    /// writes.
    pub fn purge(
        &self,
        walk: &mut FullWalk,
        decide: impl Fn(u32, Version) -> PurgeAction,
    ) -> Purged {
        let mut items = 0;
        let more = self.advance_walk(walk, |from| {
            let (reached, next, removed) = self.purge_segment(from, decide);
            items = removed;
            (reached, next)
        });
        Purged { more, items }
    }

    /// Purges part of a segment. Returns the position it reached, where to continue in the segment,
    /// and how many items it removed.
    fn purge_segment(
        &self,
        from: WalkPosition,
        decide: impl Fn(u32, Version) -> PurgeAction,
    ) -> (WalkPosition, Option<WalkPosition>, usize) {
        let purged = self.with_locked_segment(from.segment, |log, segment| {
            let from = from.within(segment);
            let place = Place::new(from.segment, from.word);
            let (word, removed) = self.purge_records(log, segment, place, decide);
            let reached = WalkPosition { word, ..from };
            (reached, (word < segment.filled()).then_some(reached), removed)
        });
        purged.unwrap_or((from, None, 0))
    }

    /// Removes the items that are not kept among some records of a segment, starting at `from`.
    /// Returns the word it reached, and how many items it removed.
    fn purge_records(
        &self,
        log: &mut RecordLog,
        segment: &Segment,
        from: Place,
        decide: impl Fn(u32, Version) -> PurgeAction,
    ) -> (u32, usize) {
        let shared = &self.shared;
        let mut place = from;
        let mut removed = 0;
        let large_bytes_min = log.large_bytes().saturating_sub(LARGE_BYTES_PER_STEP);
        for _ in 0..WALK_ITEMS {
            if place.word >= segment.filled() || log.large_bytes() < large_bytes_min {
                break;
            }
            let record = Record::at(segment, place.word);
            if !record.is_dead() {
                let hash = shared.hash(record);
                let slot = shared.digests.slot(hash);
                let version = record.version();
                let action = decide(slot as u32, version);
                if action == PurgeAction::Forget {
                    shared.forgotten.add(hash, slot as u32, version);
                }
                if action != PurgeAction::Keep || shared.retired.covers(slot, version) {
                    log.remove(shared, hash, place);
                    removed += 1;
                }
            }
            place.word += record.words() as u32;
        }
        (place.word, removed)
    }
}
