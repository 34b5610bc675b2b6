//! The only excuse that one faulty disk gives for a miss: it has had the last copy of the item.
//!
//! The excuse ends as soon as the disk can return the value again, or a node on its side turns out to have it. So a disk that
//! is slow or hangs is none, and neither is one that fails for a while, or an owner that stalls.

use super::ledger::{owners_in, version_at};
use super::player::Check;
use crate::harness::world::World;
use ringcached_protocol::item::Version;
use ringcached_store::FullWalk;
use std::collections::{BTreeMap, BTreeSet};

/// The node whose disk may be the only faulty one.
const FAULTY: usize = 0;

#[derive(Default)]
pub(super) struct UnreadableKeys {
    /// The items that had no sound copy when that node was last seen to have them.
    present: BTreeMap<String, Version>,
    ever: BTreeSet<String>,
}

impl UnreadableKeys {
    /// Call it every millisecond. It looks just before each tick of the flash, which may evict what has been lost.
    pub(super) fn step(&mut self, world: &World) {
        if world.now_ms() % 50 == 49 {
            self.follow(world);
        }
    }

    /// Looks at all items of the node.
    pub(super) fn follow(&mut self, world: &World) {
        let Some(up) = world.nodes[FAULTY].up.as_ref().filter(|up| up.disk.is_some()) else {
            return;
        };
        let mut items = Vec::new();
        let mut walk = FullWalk::default();
        while up.parts.store.replica().list(&mut walk, up.parts.clock.now(), |_, key, item| {
            let key = String::from_utf8_lossy(key.bytes());
            let can_read = up.can_read(item);
            if !item.is_tombstone() && (!can_read || self.present.contains_key(&*key)) {
                items.push((key.into_owned(), item.meta().version, can_read));
            }
        }) {}

        let view = up.parts.view.load();
        for (key, version, can_read) in items {
            let has_it = |node| {
                node != FAULTY
                    && !world.is_cut(FAULTY, node)
                    && version_at(world, node, &key) >= Some(version)
            };
            let is_elsewhere = (0..world.nodes.len()).any(has_it);
            // A ring change doesn't wait for a disk that fails, even if that recovers before the change is over.
            let stays_here = !view.is_changing() && owners_in(&view, &key, world).contains(&FAULTY);
            // A counter that has been lost and created again lacks its earlier increments for good.
            let is_whole = self.present.get(&key) == Some(&version) || !key.starts_with("counter");
            if !can_read && !is_elsewhere {
                self.ever.insert(key.clone());
                self.present.insert(key, version);
            } else if (is_elsewhere || stays_here) && is_whole {
                self.present.remove(&key);
            }
        }
    }

    /// Whether the disk has ever had a last copy that it could not return.
    pub(super) fn have_existed(&self) -> bool {
        !self.ever.is_empty()
    }

    /// Takes out the keys that may be missing now, and the locks that may have been missing when they were taken.
    pub(super) fn excuse(&self, violations: &mut BTreeMap<Check, BTreeSet<String>>) {
        violations.entry(Check::NoLoss).or_default().retain(|key| !self.present.contains_key(key));
        let was_unreadable =
            |lock: &String| lock.split_once(' ').is_some_and(|(key, _)| self.ever.contains(key));
        violations.entry(Check::OneHolder).or_default().retain(|lock| !was_unreadable(lock));
    }
}
