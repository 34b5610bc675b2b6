//! Iterates over all items while other threads write.

mod crawl;
mod key_pages;
mod largest;

use crate::log::record::{KeyRoom, Record};
use crate::state::{Store, WalkPosition};
use crate::values::found::StoredItem;
use ringcached_protocol::item::{Key, Timestamp};

/// Maximum items that one step of a walk visits, with their stripe locked.
pub(crate) const WALK_ITEMS: usize = 500;

/// The state of a walk that misses no item which exists from its beginning to its end, even if
/// items move meanwhile.
///
/// A moving item is appended to some segment, perhaps to one that the walk has already passed. The
/// walk therefore remembers its position in each segment, and makes further rounds until no item
/// has moved during one. From the second round on it sees only newly written records.
#[derive(Debug, Default)]
pub struct FullWalk {
    /// The position reached in each segment, by segment number.
    positions: Vec<WalkPosition>,
    /// The numbers of the segments in the order of the walk, unless that is their own.
    order: Vec<u32>,
    /// The segments that this round has passed.
    segment: u32,
    /// The store's count of moves when this round began.
    moved_before: u64,
    round: u32,
}

/// Most rounds of one walk. To be missed, an item would have to move behind the walk in each of
/// them.
const ROUNDS_MAX: u32 = 8;

impl Store {
    /// Shows some of the items, without tombstones. Returns the position to continue from, or none
    /// at the end.
    ///
    /// Items that do not move during the walk are shown once. An item that moves may be shown twice
    /// or not at all; [`Store::walk_all`] misses none.
    pub fn walk(
        &self,
        from: WalkPosition,
        now: Timestamp,
        mut visit: impl FnMut(Key<'_>, &StoredItem<'_>),
    ) -> Option<WalkPosition> {
        if from.segment >= self.shared.arena.numbers() {
            return None;
        }
        let visit = |key: Key<'_>, found: &StoredItem<'_>| {
            if !found.is_tombstone() {
                visit(key, found);
            }
            true
        };
        let from = self.walk_segment(from, now, visit);
        Some(from.1.unwrap_or(from.0.next()))
    }

    /// Shows some items and tombstones, continuing where the last call with this walk stopped.
    /// `visit` returns whether the step should continue. Returns whether there are more to look at.
    pub fn walk_all(
        &self,
        walk: &mut FullWalk,
        now: Timestamp,
        visit: impl FnMut(Key<'_>, &StoredItem<'_>) -> bool,
    ) -> bool {
        self.advance_walk(walk, |from| self.walk_segment(from, now, visit))
    }

    /// Progress of a full walk, from 0 to 1. Further rounds for moved items do not count.
    #[must_use]
    pub fn walked(&self, walk: &FullWalk) -> f64 {
        match walk.round {
            0 => (f64::from(walk.segment) / f64::from(self.shared.arena.numbers().max(1))).min(1.0),
            _ => 1.0,
        }
    }

    /// Advances a full walk by one step. `scan` returns the position it reached, and where to
    /// continue in the same segment. Returns whether there are more to look at.
    pub(crate) fn advance_walk(
        &self,
        walk: &mut FullWalk,
        scan: impl FnOnce(WalkPosition) -> (WalkPosition, Option<WalkPosition>),
    ) -> bool {
        if walk.segment >= self.shared.arena.numbers() {
            let moved = self.shared.moved();
            walk.round += 1;
            walk.segment = 0;
            return std::mem::replace(&mut walk.moved_before, moved) != moved
                && walk.round < ROUNDS_MAX;
        }
        if walk.round == 0 && walk.positions.is_empty() {
            walk.moved_before = self.shared.moved();
            walk.order = self.order_for_flash();
        }
        let segment = walk.order.get(walk.segment as usize).copied().unwrap_or(walk.segment);
        let number = segment as usize;
        if walk.positions.len() <= number {
            walk.positions.resize(number + 1, WalkPosition::default());
        }
        let from = WalkPosition { segment, ..walk.positions[number] };
        let (reached, next) = scan(from);
        walk.positions[number] = reached;
        walk.segment += u32::from(next.is_none());
        true
    }

    /// Puts the items in memory first, because they are the hot ones, and the others in the order of the file.
    fn order_for_flash(&self) -> Vec<u32> {
        let segments = if self.shared.flash.is_some() { self.shared.arena.numbers() } else { 0 };
        let mut order: Vec<u32> = (0..segments).collect();
        order.sort_by_cached_key(|&number| {
            let first = self.with_locked_segment(number, |_, segment| {
                (segment.filled() > 0).then(|| Record::at(segment, 0).extent())?
            });
            first.flatten().map(|extent| extent.position)
        });
        order
    }

    /// Shows some items of a segment. Returns the position it reached, and where to continue in the
    /// segment.
    fn walk_segment(
        &self,
        from: WalkPosition,
        now: Timestamp,
        mut visit: impl FnMut(Key<'_>, &StoredItem<'_>) -> bool,
    ) -> (WalkPosition, Option<WalkPosition>) {
        let walked = self.with_locked_segment(from.segment, |_, segment| {
            let mut from = from.within(segment);
            for _ in 0..WALK_ITEMS {
                if from.word >= segment.filled() {
                    return (from, None);
                }
                let record = Record::at(segment, from.word);
                from.word += record.words() as u32;
                if !record.is_dead()
                    && !self.shared.is_expired(record, now)
                    && !visit(record.key(&mut KeyRoom::new()), &self.shared.stored_item(record))
                {
                    break;
                }
            }
            (from, Some(from))
        });
        walked.unwrap_or((from, None))
    }
}
