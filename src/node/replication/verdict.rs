//! The receiver's part in a slot sync: it says which of the listed items it wants, and takes note of
//! what the sender has forgotten.

use crate::command::EXPIRY_SLACK_S;
use crate::peers::stale_slots::Doubts;
use crate::router::Router;
use ringcached_cluster::Primaries;
use ringcached_namespace::NamespaceTable;
use ringcached_protocol::item::{Timestamp, VERSION_UNIX_MS_MAX, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{PREFETCH_MAX, Store, StoredItem};
use ringcached_wire::{CompareItems, Confirm, DecodeError, ForgottenSlot, ListedItem, Verdict};
use std::sync::atomic::Ordering;

/// The entry for an item or a tombstone of this node.
pub(super) fn listed(hash: KeyHash, item: &StoredItem<'_>, now: Timestamp) -> ListedItem {
    let meta = item.meta();
    ListedItem {
        hash,
        version: meta.version,
        left_s: meta.expiry.to_left(now),
        is_tombstone: item.is_tombstone(),
        is_won: meta.recache.won,
    }
}

/// Answers a list of items with one [`Verdict`] for each.
///
/// # Errors
/// If the list is invalid.
pub(crate) fn judge_list(
    router: &Router,
    from: NodeId,
    message: &CompareItems<'_>,
    now: Timestamp,
) -> Result<Vec<u8>, DecodeError> {
    let items: Vec<ListedItem> = ListedItem::read_list(message.items)?.collect();
    let store = &router.shared().store;
    let me = router.cluster().me;
    let has_spared_items = !router.namespaces().table(NamespaceTable::is_fully_replicated);
    let is_taking_over = |hash| {
        has_spared_items
            && router.view(|view| {
                view.is_changing()
                    && view.primary(hash) != Some(me)
                    && Primaries::of(view).includes(hash, me)
            })
    };
    let copies_added_at = router.shared().namespaces.copies_added_at();
    let is_about_to_serve = router.cluster().is_about_to_serve.load(Ordering::SeqCst);
    let is_ahead_of_sender = is_about_to_serve && !router.replica().executes(from);
    let is_catching_up = !is_about_to_serve && !router.replica().executes(me);
    let is_former_owner = router.view(|view| view.roster().index_on_read_ring(from).is_none());
    let doubts = router.replica().doubts(from);
    let dropped_up_to = |slot| {
        let discarded = store.forgotten().highest_discarded(slot);
        if is_catching_up {
            discarded.max(doubts.lost_until(slot, store.forgotten()))
        } else {
            discarded
        }
    };
    let judge = Judge {
        was_spared: &|item| item.version <= copies_added_at || is_taking_over(item.hash),
        is_sender_behind: &|slot| is_ahead_of_sender || router.replica().catches_up_on(from, slot),
        leaves_to_owner: &|slot| {
            is_catching_up && is_former_owner && router.replica().catches_up_on(from, slot)
        },
        store,
        sender: from,
        doubts: &doubts,
        dropped_up_to: &dropped_up_to,
        is_periodic: message.is_periodic,
        is_nearly_full: store.is_nearly_full(),
        is_sender_current: !router.replica().is_syncing(from),
        floor: store.flush_floor(now),
        now,
    };
    let mut verdicts = Vec::with_capacity(items.len());
    for items in items.chunks(PREFETCH_MAX) {
        let hashes: Vec<KeyHash> = items.iter().map(|item| item.hash).collect();
        store.prefetch(&hashes);
        verdicts.extend(items.iter().map(|item| judge.verdict(item) as u8));
    }
    Ok(verdicts)
}

/// Takes note of what another node has forgotten. Returns whether this node has confirmed or dropped
/// all items that the other one doubts.
///
/// # Errors
/// If the list is invalid.
pub(crate) fn note_forgotten(
    router: &Router,
    from: NodeId,
    message: &Confirm<'_>,
    now: Timestamp,
) -> Result<bool, DecodeError> {
    let store = &router.shared().store;
    let slots: Vec<ForgottenSlot> = ForgottenSlot::read_list(message.slots)?.collect();
    let is_valid = |slot: &ForgottenSlot| {
        slot.slot < store.slots() && slot.forgotten.unix_ms() <= VERSION_UNIX_MS_MAX
    };
    if !slots.iter().all(is_valid) {
        return Err(DecodeError::LimitExceeded);
    }
    for slot in &slots {
        store.forgotten().inherit(slot.slot, slot.forgotten, slot.known_to);
    }
    let cluster = router.cluster();
    cluster.unconfirmed.add(from, slots.iter().map(|slot| (slot.slot, slot.doubted)));
    let is_settled = message.is_last && cluster.unconfirmed.complete(from, now);
    if !is_settled {
        cluster.transfers.wake();
    }
    Ok(is_settled)
}

/// What this node knows when it judges one list.
struct Judge<'a> {
    store: &'a Store,
    sender: NodeId,
    doubts: &'a Doubts,
    /// The version up to which this node has just dropped items that a witness doubted, or that had no witness.
    dropped_up_to: &'a dyn Fn(u32) -> Version,
    is_periodic: bool,
    is_nearly_full: bool,
    /// Whether this node may have done without an item because of its namespace, and needs it now.
    was_spared: &'a dyn Fn(&ListedItem) -> bool,
    /// Whether the sender is catching up on a slot that an owner serves, or is about to.
    is_sender_behind: &'a dyn Fn(u32) -> bool,
    /// Whether only an owner that serves the slot can tell if the sender's items are current. It passes on
    /// those that are.
    leaves_to_owner: &'a dyn Fn(u32) -> bool,
    /// Whether the sender has seen all changes of expiry.
    is_sender_current: bool,
    floor: Version,
    now: Timestamp,
}

impl Judge<'_> {
    fn verdict(&self, theirs: &ListedItem) -> Verdict {
        if theirs.version <= self.floor {
            return Verdict::Held;
        }
        let hash = theirs.hash;
        let mine = self.store.find(hash, self.now, |_, item| listed(hash, item, self.now));
        // A returning node has its items confirmed, but not its tombstones. So an older one doesn't prove that
        // nothing has been written since.
        let proves_nothing = |mine: &ListedItem| {
            mine.is_tombstone && !theirs.is_tombstone && mine.version < theirs.version
        };
        match mine.filter(|mine| !proves_nothing(mine)) {
            Some(mine) if self.is_older(&mine, theirs) => Verdict::Newer,
            Some(_) => Verdict::Held,
            None if (self.leaves_to_owner)(self.store.slot(hash)) => Verdict::Held,
            None if self.has_never_had(theirs) => Verdict::Newer,
            None => self.verdict_without_copy(theirs),
        }
    }

    fn verdict_without_copy(&self, theirs: &ListedItem) -> Verdict {
        let &ListedItem { hash, version, .. } = theirs;
        let slot = self.store.slot(hash);
        let is_wanted = version > self.unwanted_up_to(theirs);
        if self.store.hints().is_some_and(|it| it.vouch_for(self.sender, slot, hash, version)) {
            if is_wanted { Verdict::Newer } else { Verdict::Held }
        } else if is_wanted && version > self.doubted_up_to(slot) {
            Verdict::Missing
        } else {
            Verdict::Forgotten
        }
    }

    fn doubted_up_to(&self, slot: u32) -> Version {
        let forgotten = self.store.forgotten();
        if !self.doubts.has_served(slot) && (self.is_sender_behind)(slot) {
            // The sender expects a judgement, because it has heard that this node serves.
            forgotten.highest(slot)
        } else {
            // The sender may be from the same side of a partition, and still have what this node has just dropped.
            self.doubts.up_to(slot, forgotten).max((self.dropped_up_to)(slot))
        }
    }

    fn is_older(&self, mine: &ListedItem, theirs: &ListedItem) -> bool {
        if mine.version != theirs.version || mine.is_tombstone || theirs.is_tombstone {
            // Of equal versions the delete wins, as it does when copies are merged.
            return (mine.version, mine.is_tombstone) < (theirs.version, theirs.is_tombstone);
        }
        let has_other_expiry = (mine.left_s == 0) != (theirs.left_s == 0)
            || mine.left_s.abs_diff(theirs.left_s) > EXPIRY_SLACK_S;
        // A periodic check runs both ways, and neither node knows which expiry is the newer one.
        let takes_expiry = has_other_expiry && !self.is_periodic;
        self.is_sender_current && (takes_expiry || theirs.is_won && !mine.is_won)
    }

    fn has_never_had(&self, theirs: &ListedItem) -> bool {
        let slot = self.store.slot(theirs.hash);
        let forgotten = self.store.forgotten();
        !self.is_periodic
            && forgotten.rules_out(theirs.hash, slot, theirs.version)
            && theirs.version > self.doubts.lost_until(slot, forgotten)
    }

    /// The version up to which this node does not want an item for whose key it has nothing.
    fn unwanted_up_to(&self, theirs: &ListedItem) -> Version {
        let slot = self.store.slot(theirs.hash);
        let forgotten = self.store.forgotten();
        if self.is_periodic || theirs.is_tombstone && self.doubts.has_served(slot) {
            forgotten.highest(slot)
        } else if self.is_nearly_full && self.doubts.has_served(slot) && !(self.was_spared)(theirs)
        {
            // This node has probably evicted the item, and would evict others to take it back.
            forgotten.highest_served(slot)
        } else {
            Version::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::Shared;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_protocol::item::{Expiry, Key, RecacheState, ReplicatedBody, ReplicatedItem};
    use ringcached_store::{CopySource, MergeOutcome};
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    const OTHER: NodeId = NodeId(2);
    const NOW: Timestamp = Timestamp::from_unix_ms(START_MS);

    /// A node that serves all slots, and its only item, which has version 20 and 100 s to live.
    fn node_with_item() -> (Arc<Shared>, Router, ListedItem) {
        let shared = node_of(&[NodeId(1), OTHER], &Arc::new(AtomicU64::new(START_MS)));
        shared.cluster.stale.note_served(0..shared.store.slots());
        let router = Router::new(&shared, 0);
        let key = router.hashed(Key::new(b"key").unwrap());
        let body = ReplicatedBody { flags: 0, cas: 1, lease: RecacheState::default(), value: b"v" };
        let expiry = Expiry::after(100, NOW);
        let copied = ReplicatedItem { version: Version(20), expiry, body: Some(body) };
        shared.store.merge(key, NOW, &copied);
        let item = shared.store.find(key.hash, NOW, |_, item| listed(key.hash, item, NOW));
        (shared, router, item.unwrap())
    }

    fn verdict(router: &Router, item: ListedItem, is_periodic: bool) -> Verdict {
        let mut items = Vec::new();
        item.append_to(&mut items);
        let message = CompareItems { call: 0, is_periodic, items: &items };
        Verdict::from_byte(judge_list(router, OTHER, &message, NOW).unwrap()[0]).unwrap()
    }

    #[test]
    fn a_node_wants_only_what_is_newer_than_its_copy() {
        let (_, router, item) = node_with_item();
        let cases = [
            (item, Verdict::Held),
            (ListedItem { version: Version(19), ..item }, Verdict::Held),
            (ListedItem { version: Version(21), ..item }, Verdict::Newer),
            (ListedItem { is_tombstone: true, ..item }, Verdict::Newer),
            (ListedItem { is_won: true, ..item }, Verdict::Newer),
            (ListedItem { left_s: item.left_s - 1, ..item }, Verdict::Held),
            (ListedItem { left_s: 10, ..item }, Verdict::Newer),
            (ListedItem { left_s: 0, ..item }, Verdict::Newer),
        ];
        for (theirs, expected) in cases {
            assert_eq!(verdict(&router, theirs, false), expected, "{theirs:?}");
        }
    }

    #[test]
    fn a_node_declines_what_a_forgotten_write_may_have_replaced() {
        let (shared, router, item) = node_with_item();
        assert!(shared.store.discard(item.hash, item.version));
        shared.store.forgotten().raise(shared.store.slot(item.hash), Version(30));
        assert_eq!(verdict(&router, item, false), Verdict::Missing, "the sender missed nothing");
        assert_eq!(verdict(&router, item, true), Verdict::Forgotten, "a check pushes nothing back");
        shared.cluster.stale.begin_absence(OTHER, Version(25));
        assert_eq!(verdict(&router, item, false), Verdict::Forgotten);
        let later = ListedItem { version: Version(31), ..item };
        assert_eq!(verdict(&router, later, false), Verdict::Missing);
    }

    #[test]
    fn a_node_declines_what_an_item_that_it_has_dropped_as_unconfirmed_replaced() {
        let (shared, router, item) = node_with_item();
        shared.cluster.stale.begin_absence(OTHER, Version(15));
        assert!(shared.store.discard(item.hash, item.version));
        let older = ListedItem { version: Version(10), ..item };
        assert_eq!(verdict(&router, older, false), Verdict::Forgotten);
    }

    #[test]
    fn a_returning_node_takes_missed_writes_but_nothing_as_old_as_it_has_dropped() {
        let (shared, router, item) = node_with_item();
        let forgotten = shared.store.forgotten();
        forgotten.freeze(item.version);
        forgotten.inherit(shared.store.slot(item.hash), Version(30), None);
        assert!(shared.store.discard(item.hash, item.version));
        assert_eq!(verdict(&router, item, false), Verdict::Forgotten);
        let missed = ListedItem { version: Version(25), ..item };
        assert_eq!(verdict(&router, missed, false), Verdict::Missing);
    }

    #[test]
    fn an_older_tombstone_does_not_vouch_for_an_item() {
        let (shared, router, item) = node_with_item();
        let key = router.hashed(Key::new(b"key").unwrap());
        let tombstone = ReplicatedItem { version: Version(24), expiry: Expiry::Never, body: None };
        shared.store.merge(key, NOW, &tombstone);
        shared.store.forgotten().inherit(shared.store.slot(item.hash), Version(30), None);
        shared.cluster.stale.begin_absence(OTHER, Version(26));
        let version = Version(25);
        assert_eq!(verdict(&router, ListedItem { version, ..item }, false), Verdict::Forgotten);

        let body = ReplicatedBody { flags: 0, cas: 1, lease: RecacheState::default(), value: b"v" };
        let copied = ReplicatedItem { version, body: Some(body), ..tombstone };
        let source = CopySource { current_until: Version(26), has_current_expiry: true };
        assert_eq!(shared.store.merge_from(key, NOW, &copied, source), MergeOutcome::Outdated);
    }

    #[test]
    fn a_slot_that_does_not_exist_is_refused() {
        let (shared, router, _) = node_with_item();
        let mut slots = Vec::new();
        let slot = shared.store.slots();
        ForgottenSlot { slot, forgotten: Version(1), doubted: Version(1), known_to: None }
            .append_to(&mut slots);
        let message = Confirm { call: 0, is_last: true, slots: &slots };
        assert_eq!(note_forgotten(&router, OTHER, &message, NOW), Err(DecodeError::LimitExceeded));
    }
}
