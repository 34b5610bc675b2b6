//! Lists the keys and versions in some slots, for this node or for others that ask. The scan of the
//! memory runs in small steps on the control thread.

use super::merge_plan::{KeyList, KeyVersion};
use crate::router::Router;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_store::FullWalk;
use ringcached_wire::KeyListState;
use std::collections::BTreeMap;
use std::mem;

/// Maximum slots in one key list request.
pub(crate) const LIST_SLOTS_MAX: usize = 64;

/// Maximum items in one key list: 16 bytes each, 64 KiB.
pub(crate) const LIST_ITEMS_MAX: usize = 4096;

/// Maximum key lists that a node makes at a time, for itself and for others.
pub(super) const LISTINGS_MAX: usize = 3;

/// Milliseconds that a node waits for a key list without a sign of progress. The other node reports
/// progress four times in that period.
pub(super) const LIST_MS: u64 = 60_000;

/// The lists that this node makes, by the node that asked.
#[derive(Debug, Default)]
pub(crate) struct KeyListings(BTreeMap<NodeId, KeyListing>);

/// A scan of the memory for the keys in some slots.
#[derive(Debug)]
struct KeyListing {
    number: u64,
    /// Sorted.
    slots: Vec<u32>,
    walk: FullWalk,
    list: KeyList,
    /// The time of the last progress message, or of the request.
    reported_at: Timestamp,
}

impl KeyListing {
    /// Continues the scan by at most this many steps.
    fn step(&mut self, router: &Router, steps: usize, now: Timestamp) -> KeyListState {
        let Self { slots, walk, list, .. } = self;
        for _ in 0..steps {
            let has_more = router.list(walk, now, slots, |hash, version, is_tombstone| {
                let found = KeyVersion::of(version, is_tombstone);
                let known = list.entry(hash).or_insert(found);
                *known = found.max(*known);
            });
            if list.len() > LIST_ITEMS_MAX {
                return KeyListState::TooLarge;
            }
            if !has_more {
                return KeyListState::Complete;
            }
        }
        KeyListState::InProgress
    }
}

impl KeyListings {
    /// Starts a list. Returns false if too many are in progress.
    pub(crate) fn begin(
        &mut self,
        from: NodeId,
        number: u64,
        mut slots: Vec<u32>,
        now: Timestamp,
    ) -> bool {
        let has_room = self.0.len() < LISTINGS_MAX || self.0.contains_key(&from);
        if has_room {
            slots.sort_unstable();
            let walk = FullWalk::default();
            let list = KeyList::new();
            self.0.insert(from, KeyListing { number, slots, walk, list, reported_at: now });
        }
        has_room
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Continues all lists, which share this many steps. Returns the messages that are due, for the
    /// nodes that asked: the number of the list, its state, and the keys once it is complete.
    pub(crate) fn step(
        &mut self,
        router: &Router,
        steps: usize,
        now: Timestamp,
    ) -> Vec<(NodeId, u64, KeyListState, KeyList)> {
        let steps = steps.div_ceil(self.0.len().max(1));
        let mut answers = Vec::new();
        self.0.retain(|&node, listing| {
            let state = match listing.step(router, steps, now) {
                KeyListState::Complete if router.has_evicted_lately(now) => {
                    KeyListState::HasEvictedLately
                }
                state => state,
            };
            let is_in_progress = state == KeyListState::InProgress;
            if !is_in_progress || now >= listing.reported_at.after_ms(LIST_MS / 4) {
                listing.reported_at = now;
                let is_complete = state == KeyListState::Complete;
                let list = if is_complete { mem::take(&mut listing.list) } else { KeyList::new() };
                answers.push((node, listing.number, state, list));
            }
            is_in_progress
        });
        answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_protocol::item::{
        Expiry, Key, RecacheState, ReplicatedBody, ReplicatedItem, Version,
    };
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    const OTHER: NodeId = NodeId(2);

    /// A node with some thousand items, more than a few steps of a scan cover.
    fn router() -> Router {
        let shared = node_of(&[NodeId(1)], &Arc::new(AtomicU64::new(START_MS)));
        let router = Router::new(&shared, 0);
        let body = ReplicatedBody { flags: 0, cas: 9, lease: RecacheState::default(), value: b"" };
        let version = Version(START_MS << 21);
        let copied = ReplicatedItem { version, expiry: Expiry::Never, body: Some(body) };
        for number in 0..5000 {
            let key = format!("key-{number}");
            router.merge(
                router.hashed(Key::new(key.as_bytes()).unwrap()),
                &copied,
                false,
                Timestamp::from_unix_ms(START_MS),
            );
        }
        router
    }

    /// The other node gives up after [`LIST_MS`] without a message.
    #[test]
    fn progress_is_reported_regularly() {
        let router = router();
        let mut listings = KeyListings::default();
        assert!(listings.begin(OTHER, 7, vec![0], Timestamp::from_unix_ms(START_MS)));
        let mut messages = |ms| -> Vec<(NodeId, u64, KeyListState)> {
            let answers = listings.step(&router, 1, Timestamp::from_unix_ms(START_MS + ms));
            answers.into_iter().map(|(node, number, state, _)| (node, number, state)).collect()
        };
        let in_progress = (OTHER, 7, KeyListState::InProgress);
        assert_eq!(messages(LIST_MS / 4 - 1), []);
        assert_eq!(messages(LIST_MS / 4), [in_progress]);
        assert_eq!(messages(LIST_MS / 2 - 1), []);
        assert_eq!(messages(LIST_MS / 2), [in_progress]);
        let rest: Vec<_> = (0..1000).flat_map(|_| messages(LIST_MS / 2)).collect();
        assert_eq!(rest, [(OTHER, 7, KeyListState::Complete)]);
    }
}
