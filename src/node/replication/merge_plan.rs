//! The plan that makes the copies of some slots equal: which node sends which key to which other
//! node. It is computed from the key lists of all owners, without I/O.
//!
//! The newest version of each key wins, whether it is an item or a delete. A copy with an older
//! version gets the newest. That cannot bring back a deleted item. If any owner knows of the
//! delete, the delete is newer and wins. If none does, the older copy had the key before too.
//!
//! Some copies have neither an item nor a tombstone for a key. They get an item only while it is
//! younger than tombstones live. One of the owners would then still know of a delete, because all
//! were asked and none has been short of memory since. An older item may have been deleted, and
//! every owner may have forgotten it. It stays as it is.
//!
//! Keys that the primary itself lacks are also left alone. Clients already read them as missing,
//! and deleting a missing key leaves no tombstone.

use crate::router::read_routing::STALE_COPY_GRACE_MS;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::TOMBSTONE_S;
use std::collections::{BTreeMap, BTreeSet};

/// The version of a key on one node. The greater one wins. Of equal versions the delete wins, as it
/// does when copies are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyVersion(pub(crate) u64);

impl KeyVersion {
    pub(crate) fn of(version: Version, is_tombstone: bool) -> Self {
        Self(version.0 << 1 | u64::from(is_tombstone))
    }

    fn is_tombstone(self) -> bool {
        self.0 & 1 == 1
    }

    fn unix_ms(self) -> u64 {
        Version(self.0 >> 1).unix_ms()
    }
}

/// The keys of a node in some slots.
pub(crate) type KeyList = BTreeMap<KeyHash, KeyVersion>;

/// The keys to send, and the keys that are too new to judge.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MergePlan {
    /// Keys to send, by sender and receiver.
    pub(crate) transfers: BTreeMap<(NodeId, NodeId), Vec<KeyHash>>,
    /// Keys with a copy that may still be in flight.
    pub(crate) young: BTreeSet<KeyHash>,
}

/// The margin between the age of an item and the lifetime of a tombstone. Clocks differ, and the
/// plan takes time to carry out.
const MARGIN_MS: u64 = 60_000;

impl MergePlan {
    /// Makes a plan from the lists of all owners of some slots. `began` is the start of the lists:
    /// later writes may be in only some of them. Both times come from the clock that stamps
    /// versions.
    pub(crate) fn of(
        lists: &BTreeMap<NodeId, KeyList>,
        primary: NodeId,
        began: Timestamp,
        now: Timestamp,
    ) -> Self {
        let mut plan = Self::default();
        let hashes: BTreeSet<KeyHash> = lists.values().flat_map(KeyList::keys).copied().collect();
        let first = lists.get(&primary);
        for hash in hashes {
            let primary_has = first.is_some_and(|list| list.contains_key(&hash));
            let versions = lists.iter().filter_map(|(&node, list)| Some((*list.get(&hash)?, node)));
            if let Some((newest, from)) = versions.max() {
                plan.add_key(lists, hash, primary_has, newest, from, [began, now]);
            }
        }
        plan
    }

    fn add_key(
        &mut self,
        lists: &BTreeMap<NodeId, KeyList>,
        hash: KeyHash,
        primary_has: bool,
        newest: KeyVersion,
        from: NodeId,
        [began, now]: [Timestamp; 2],
    ) {
        let [age_then_ms, age_ms] =
            [began, now].map(|at| at.unix_ms().saturating_sub(newest.unix_ms()));
        let is_delete_known = age_ms + MARGIN_MS < u64::from(TOMBSTONE_S) * 1000;
        let lacks = |list: &KeyList| match list.get(&hash) {
            Some(&version) => version < newest,
            None => primary_has && is_delete_known && !newest.is_tombstone(),
        };
        let outdated = lists.iter().filter(|(_, list)| lacks(list)).map(|(&node, _)| node);
        for to in outdated {
            if age_then_ms < STALE_COPY_GRACE_MS {
                self.young.insert(hash);
            } else {
                self.transfers.entry((from, to)).or_default().push(hash);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
    const HASH: KeyHash = KeyHash(7);
    const TOMBSTONE_MS: u64 = TOMBSTONE_S as u64 * 1000;

    #[allow(clippy::unnecessary_wraps)] // Tests list the versions next to `None`.
    fn aged(ms: u64, is_tombstone: bool) -> Option<KeyVersion> {
        Some(KeyVersion::of(
            Version::end_of(Timestamp::from_unix_ms(NOW.unix_ms() - ms)),
            is_tombstone,
        ))
    }

    fn plan_for(versions: &[Option<KeyVersion>]) -> MergePlan {
        let list = |version: &Option<KeyVersion>| {
            version.map(|version| (HASH, version)).into_iter().collect()
        };
        let lists = (1..).map(NodeId).zip(versions.iter().map(list)).collect();
        MergePlan::of(&lists, NodeId(1), NOW, NOW)
    }

    /// Sender and receiver of each transfer.
    fn transfers(versions: &[Option<KeyVersion>]) -> Vec<(u64, u64)> {
        let plan = plan_for(versions);
        assert!(plan.young.is_empty());
        plan.transfers.keys().map(|(from, to)| (from.0, to.0)).collect()
    }

    #[test]
    fn older_copies_get_the_newest_version() {
        let old = aged(2 * TOMBSTONE_MS, false);
        let new = aged(TOMBSTONE_MS + 1, false);
        assert_eq!(transfers(&[old, new]), [(2, 1)]);
        assert_eq!(transfers(&[new, old, old]), [(1, 2), (1, 3)]);
        assert_eq!(transfers(&[new, new]), []);
    }

    #[test]
    fn a_delete_wins_and_is_not_sent_to_nodes_without_the_key() {
        let item = aged(30_000, false);
        let deleted = aged(20_000, true);
        assert_eq!(transfers(&[item, deleted]), [(2, 1)]);
        // The first node lacks the key, so it needs neither the item nor the delete.
        assert_eq!(transfers(&[None, item, deleted]), [(3, 2)]);
        assert_eq!(transfers(&[None, deleted]), []);
        assert_eq!(transfers(&[aged(20_000, false), aged(20_000, true)]), [(2, 1)]);
    }

    #[test]
    fn old_items_are_not_sent_to_nodes_without_the_key() {
        assert_eq!(transfers(&[aged(20_000, false), None]), [(1, 2)]);
        assert_eq!(transfers(&[aged(TOMBSTONE_MS - MARGIN_MS - 1, false), None]), [(1, 2)]);
        assert_eq!(transfers(&[aged(TOMBSTONE_MS - MARGIN_MS, false), None]), []);
    }

    #[test]
    fn keys_that_the_primary_lacks_are_left_alone() {
        let item = aged(20_000, false);
        assert_eq!(transfers(&[None, item, None]), []);
        assert_eq!(transfers(&[aged(30_000, false), item, None]), [(2, 1), (2, 3)]);
        assert_eq!(transfers(&[aged(30_000, true), item, None]), [(2, 1), (2, 3)]);
    }

    #[test]
    fn keys_written_during_the_listing_are_left_for_later() {
        let item = aged(STALE_COPY_GRACE_MS, false).unwrap();
        let lists = [(NodeId(1), [(HASH, item)].into()), (NodeId(2), KeyList::new())].into();
        let began = Timestamp::from_unix_ms(NOW.unix_ms() - 1);
        let plan = MergePlan::of(&lists, NodeId(1), began, NOW);
        assert!(plan.transfers.is_empty() && plan.young.contains(&HASH));
    }

    #[test]
    fn keys_with_copies_in_flight_are_left_for_later() {
        let plan = plan_for(&[aged(STALE_COPY_GRACE_MS - 1, false), None]);
        assert!(plan.transfers.is_empty() && plan.young.contains(&HASH));
        assert_eq!(transfers(&[aged(STALE_COPY_GRACE_MS, false), None]), [(1, 2)]);
    }
}
