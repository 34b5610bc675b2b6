//! Lists the items and tombstones, to compare copies between nodes.

use crate::log::RecordLog;
use crate::log::arena::{Place, Segment};
use crate::log::record::{KeyRoom, Record};
use crate::state::{Store, WalkPosition};
use crate::values::found::StoredItem;
use crate::walk::{FullWalk, WALK_ITEMS};
use ringcached_protocol::item::{Key, Timestamp};
use ringcached_ring::KeyHash;

impl Store {
    /// Shows some items and tombstones, continuing where the
    /// last call with this walk stopped. Returns whether there are more to look at.
    ///
    /// Every item that exists from the beginning to the end of the walk is shown. Expired and
    /// flushed items are removed, so that [`Store::forgotten`] covers every write that
    /// is not shown. An expired item that is too young to be removed is shown.
    ///
    /// `visit` runs under the lock of the item's stripe. It must not block and
    /// must not call the store.
    pub fn list(
        &self,
        walk: &mut FullWalk,
        now: Timestamp,
        visit: impl FnMut(KeyHash, Key<'_>, &StoredItem<'_>),
    ) -> bool {
        self.advance_walk(walk, |from| {
            let listed = self.with_locked_segment(from.segment, |log, segment| {
                let from = from.within(segment);
                let place = Place::new(from.segment, from.word);
                let word = self.list_records(log, segment, place, now, visit);
                let reached = WalkPosition { word, ..from };
                (reached, (word < segment.filled()).then_some(reached))
            });
            listed.unwrap_or((from, None))
        })
    }

    /// Shows some records of one segment, starting at `place`. Returns the word that it reached.
    fn list_records(
        &self,
        log: &mut RecordLog,
        segment: &Segment,
        mut place: Place,
        now: Timestamp,
        mut visit: impl FnMut(KeyHash, Key<'_>, &StoredItem<'_>),
    ) -> u32 {
        let shared = &self.shared;
        for _ in 0..WALK_ITEMS {
            if place.word >= segment.filled() {
                break;
            }
            let record = Record::at(segment, place.word);
            if !record.is_dead() {
                let hash = shared.hash(record);
                if shared.is_removable(record, now) {
                    log.counts_mut().crawled += 1;
                    log.remove_expired(shared, hash, place, record);
                } else {
                    visit(hash, record.key(&mut KeyRoom::new()), &shared.stored_item(record));
                }
            }
            place.word += record.words() as u32;
        }
        place.word
    }
}
