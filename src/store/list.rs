//! Lists the items of chosen slots, to compare copies between nodes.

use super::arena::{Place, Segment};
use super::found::StoredItem;
use super::record::Record;
use super::shared::StoreShared;
use super::state::{Store, WalkPosition};
use super::stripe::Stripe;
use super::walk::{FullWalk, WALK_ITEMS};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::KeyHash;

impl Store {
    /// Shows some items and tombstones of the slots that `is_wanted` selects, continuing where the
    /// last call with this walk stopped. Returns whether there are more to look at.
    ///
    /// Every item that exists from the beginning to the end of the walk is shown. Expired and
    /// flushed items of these slots are removed: until then they are part of the digest, and equal
    /// copies would seem to differ.
    ///
    /// `is_wanted` and `visit` run under the lock of the item's stripe. They must not block and
    /// must not call the store.
    pub fn list(
        &self,
        walk: &mut FullWalk,
        now: Timestamp,
        is_wanted: impl Fn(u32) -> bool,
        visit: impl FnMut(KeyHash, &StoredItem<'_>),
    ) -> bool {
        self.advance_walk(walk, |from| {
            let listed = self.with_locked_segment(from.segment, |stripe, segment| {
                let from = from.within(segment);
                let place = Place::new(from.segment, from.word);
                let word = stripe.list(&self.shared, segment, place, now, is_wanted, visit);
                let reached = WalkPosition { word, ..from };
                (reached, (word < segment.filled()).then_some(reached))
            });
            listed.unwrap_or((from, None))
        })
    }
}

impl Stripe {
    /// Shows some records of one segment, starting at `place`. Returns the word that it reached.
    fn list(
        &mut self,
        shared: &StoreShared,
        segment: &Segment,
        mut place: Place,
        now: Timestamp,
        is_wanted: impl Fn(u32) -> bool,
        mut visit: impl FnMut(KeyHash, &StoredItem<'_>),
    ) -> u32 {
        for _ in 0..WALK_ITEMS {
            if place.word >= segment.filled() {
                break;
            }
            let record = Record::at(segment, place.word);
            if !record.is_dead() {
                let hash = shared.hash(record);
                if is_wanted(shared.digests.slot(hash) as u32) {
                    if shared.is_expired(record, now) {
                        self.counts.crawled += 1;
                        self.remove_expired(shared, hash, place, record);
                    } else {
                        visit(hash, &shared.stored_item(record));
                    }
                }
            }
            place.word += record.words() as u32;
        }
        place.word
    }
}
