//! Flushes of key prefixes. Like a flush of all items, one takes constant time: it sets a floor, and
//! the items below it count as gone until the crawler removes them.

use ringcached_protocol::item::Version;
use ringcached_sync::Published;
use std::sync::atomic::{AtomicU64, Ordering};

/// The most prefixes whose floors are kept. Each node that returns is sent all of them.
pub const PREFIX_FLOORS_MAX: usize = 1024;

/// For each flushed prefix, the version up to which its items are gone.
#[derive(Debug, Default)]
pub(super) struct PrefixFloors {
    list: Published<FloorList>,
    /// The greatest of them, so that reads of newer items need not look further.
    highest: AtomicU64,
}

impl PrefixFloors {
    /// Whether an item of this version is flushed under any prefix.
    #[inline]
    pub(super) fn may_cover(&self, version: Version) -> bool {
        version <= self.highest()
    }

    #[inline]
    pub(super) fn highest(&self) -> Version {
        Version(self.highest.load(Ordering::Acquire))
    }

    /// The highest floor of a key's prefixes.
    pub(super) fn of(&self, key: &[u8]) -> Version {
        self.list.load().floor_of(key)
    }

    /// Raises the floor of a prefix. Floors up to `common`, the floor of all items, are dropped. If
    /// there are too many others, this returns the version that `common` has to be raised to.
    pub(super) fn raise(&self, prefix: &[u8], floor: Version, common: Version) -> Option<Version> {
        self.highest.fetch_max(floor.0, Ordering::AcqRel);
        self.list.update(|list| {
            list.raise(prefix, floor, common);
            let lowest = list.0.iter().map(|entry| entry.floor).min();
            lowest.filter(|_| list.0.len() > PREFIX_FLOORS_MAX)
        })
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(&[u8], Version)) {
        self.list.load().0.iter().for_each(|entry| visit(&entry.prefix, entry.floor));
    }
}

/// Sorted by prefix. An entry's floor is higher than those of its own prefixes.
#[derive(Clone, Debug, Default)]
struct FloorList(Vec<FloorEntry>);

#[derive(Clone, Debug)]
struct FloorEntry {
    prefix: Box<[u8]>,
    floor: Version,
}

impl FloorList {
    fn floor_of(&self, mut key: &[u8]) -> Version {
        // Whatever lies between a prefix and a key that has it has this prefix too.
        loop {
            let after = self.0.partition_point(|entry| *entry.prefix <= *key);
            let Some(entry) = self.0[..after].last() else { return Version::ZERO };
            let common =
                entry.prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
            if common == entry.prefix.len() {
                return entry.floor;
            }
            key = &key[..common];
        }
    }

    fn raise(&mut self, prefix: &[u8], floor: Version, common: Version) {
        if floor <= self.floor_of(prefix) {
            return;
        }
        let is_covered = |entry: &FloorEntry| {
            entry.floor <= common || entry.floor <= floor && entry.prefix.starts_with(prefix)
        };
        self.0.retain(|entry| !is_covered(entry));
        let at = self.0.partition_point(|entry| *entry.prefix < *prefix);
        self.0.insert(at, FloorEntry { prefix: prefix.into(), floor });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_key_has_the_highest_floor_of_its_prefixes(
            flushes in prop::collection::vec(("[a-c]{1,3}", 1..20_u64), 0..12),
            key in "[a-c]{1,4}",
        ) {
            let floors = PrefixFloors::default();
            for (prefix, floor) in &flushes {
                floors.raise(prefix.as_bytes(), Version(*floor), Version::ZERO);
            }
            let covering = flushes.iter().filter(|(prefix, _)| key.starts_with(prefix));
            let expected = covering.map(|&(_, floor)| floor).max().unwrap_or(0);
            prop_assert_eq!(floors.of(key.as_bytes()), Version(expected));
        }
    }

    #[test]
    fn the_oldest_of_too_many_flushes_has_to_apply_to_all_items() {
        let floors = PrefixFloors::default();
        let raise = |floor: u64, common| floors.raise(&floor.to_be_bytes(), Version(floor), common);
        let max = PREFIX_FLOORS_MAX as u64;
        assert!((1..=max).all(|floor| raise(floor, Version::ZERO).is_none()));
        assert_eq!(raise(max + 1, Version::ZERO), Some(Version(1)));
        assert_eq!(raise(max + 2, Version(1)), Some(Version(2)));
    }
}
