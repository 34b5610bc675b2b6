//! Anti-entropy: compares the copies of this node's slots in the background, and repairs
//! differences.
//!
//! The primary of each slot compares digests with the other owners. One round over all slots takes
//! some minutes. Copies are always in flight, so differing slots are compared again after some
//! seconds ([`DifferingSlots`]). If a slot still differs in the same way, all owners list its keys.
//! [`MergePlan`] decides what to repair, and the owner with the newest version sends it. Listing a
//! slot also clears its expired items, which count in the digest until then.
//!
//! Anti-entropy must not fight eviction. A node that was short of memory lately reports that with
//! its digests, and is skipped. Some differences are permanent, for example items that are too old
//! to transfer. Their digests are remembered, and the slot is not listed again before they change.
//!
//! Repairs are not marked in the stale slots. If one is lost, the next round finds the difference
//! again.

#[cfg(test)]
mod tests;

use super::differing::{DifferingSlots, SuspectSlots};
use super::key_lists::KeyListings;
use super::merge_plan::{KeyList, MergePlan};
use crate::peers::batch::OutgoingBatch;
use crate::peers::digests::{ComparisonState, DigestComparison, DigestDifferences};
use crate::replication::differing::ANTI_ENTROPY_SETTLE_MS;
use crate::replication::key_lists::{LIST_MS, LIST_SLOTS_MAX};
use crate::router::Router;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::{KeyListState, ListKeys, ListedKeys, Message, TransferKeys};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Milliseconds of one anti-entropy round, in which a primary compares each of its slots with each
/// other owner. It is well below the lifetime of tombstones.
const ANTI_ENTROPY_ROUND_MS: u64 = 240_000;

/// Maximum slots that anti-entropy compares at a time.
const ANTI_ENTROPY_SLOTS_MAX: usize = 256;

/// Shortest and longest pause in milliseconds before a node requests key lists from other owners
/// again. Each list costs them a walk over their memory. The pause doubles after a list that
/// repaired nothing, and halves with each round.
///
/// The longest pause keeps the time to a repair below 540 s, the greatest age of an item that an
/// empty copy may be sent. That time is at most 425 s: a round of 240 s, 5 s until the second
/// comparison, this pause, and 60 s for a list.
const ANTI_ENTROPY_PAUSE_MS: std::ops::RangeInclusive<u64> = 1000..=120_000;

/// Maximum slots whose other owners one step of anti-entropy looks up: less than a millisecond.
const ANTI_ENTROPY_GATHER_SLOTS: u32 = 8192;

/// Maximum store regions that one step of all key lists scans together: about a millisecond.
const LIST_GATHERS_MAX: usize = 64;

/// Milliseconds before a key list is requested again from a node that was busy with others.
const LIST_BUSY_MS: u64 = 1000;

/// A message between the owners of a slot about anti-entropy.
#[derive(Debug)]
pub(crate) enum AntiEntropyMessage {
    /// A request for the keys and versions in these slots, with the number of the request.
    List(u64, Vec<u32>),
    /// The keys and versions of the sender, complete only in state [`KeyListState::Complete`].
    Listed(u64, KeyListState, KeyList),
    /// A request to send the items with these hashes to a node.
    Transfer(NodeId, Vec<KeyHash>),
}

/// Compares and repairs the copies of this node's slots. Belongs to the control thread.
pub(crate) struct AntiEntropy {
    router: Rc<Router>,
    /// The first slot that this round has not looked at yet.
    next_slot: u32,
    /// Slots to compare next, and the time of the next comparison.
    remaining: Vec<(NodeId, Vec<u32>)>,
    next_at: Timestamp,
    interval_ms: u64,
    running: Option<RunningComparison>,
    differing: DifferingSlots,
    exchange: Option<Exchange>,
    /// The number of the last exchange.
    number: u64,
    next_exchange_at: Timestamp,
    pause_ms: u64,
    /// The number of slots in one exchange. It shrinks when slots hold too many items.
    slots_at_once: usize,
    /// Lists that this node makes for itself and for other nodes.
    listings: KeyListings,
}

struct RunningComparison {
    node: NodeId,
    comparison: DigestComparison,
    /// The result of the first comparison, if this is the second.
    before: Option<SuspectSlots>,
}

/// An exchange of key lists between all owners of some slots.
struct Exchange {
    slots: BTreeSet<u32>,
    /// This node is one of them.
    owners: BTreeSet<NodeId>,
    lists: BTreeMap<NodeId, KeyList>,
    /// Owners that are busy with lists for others, and the time to ask them again.
    busy: BTreeMap<NodeId, Timestamp>,
    began: Timestamp,
    until: Timestamp,
}

impl AntiEntropy {
    pub(crate) fn new(router: Rc<Router>, now: Timestamp) -> Self {
        Self {
            router,
            next_slot: 0,
            remaining: Vec::new(),
            next_at: now,
            interval_ms: ANTI_ENTROPY_ROUND_MS,
            running: None,
            differing: DifferingSlots::default(),
            exchange: None,
            number: now.unix_ms(),
            next_exchange_at: now,
            pause_ms: *ANTI_ENTROPY_PAUSE_MS.start(),
            slots_at_once: LIST_SLOTS_MAX,
            listings: KeyListings::default(),
        }
    }

    /// Continues the comparison, or resets it during a ring change or while this node does not
    /// serve.
    pub(crate) fn step(&mut self, is_settled: bool, now: Timestamp) {
        if !is_settled {
            self.reset(now);
            return;
        }
        for (node, number, state, list) in self.listings.step(&self.router, LIST_GATHERS_MAX, now) {
            self.send(node, AntiEntropyMessage::Listed(number, state, list), now);
        }
        self.compare(now);
        self.continue_exchange(now);
    }

    /// Drops all results before the owners change.
    fn reset(&mut self, now: Timestamp) {
        self.remaining.clear();
        self.differing.clear();
        self.listings.clear();
        self.running = None;
        self.exchange = None;
        // Nodes that have just caught up may still have copies in flight.
        self.next_at = now.after_ms(ANTI_ENTROPY_SETTLE_MS);
    }

    /// Whether no list is in progress. Lists are made in small steps, one for each tick, and other
    /// nodes wait for them.
    pub(crate) fn is_idle(&self) -> bool {
        self.listings.is_empty()
    }

    /// Sends a message to an owner, which may be this node.
    fn send(&mut self, to: NodeId, message: AntiEntropyMessage, now: Timestamp) {
        if to == self.router.cluster().me {
            return self.handle_message(to, message, now);
        }
        match message {
            AntiEntropyMessage::List(number, slots) => {
                let slots: Vec<u8> = slots.into_iter().flat_map(u32::to_le_bytes).collect();
                self.router
                    .cluster()
                    .tell(to, &Message::ListKeys(ListKeys { number, slots: &slots }));
            }
            AntiEntropyMessage::Listed(number, state, list) => {
                let words = list.iter().flat_map(|(hash, version)| [hash.0, version.0]);
                let items: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
                let listed = ListedKeys { number, state, items: &items };
                self.router.cluster().tell(to, &Message::ListedKeys(listed));
            }
            AntiEntropyMessage::Transfer(node, hashes) => {
                let hashes: Vec<u8> = hashes.iter().flat_map(|hash| hash.0.to_le_bytes()).collect();
                let transfer = TransferKeys { node: node.0, hashes: &hashes };
                self.router.cluster().tell(to, &Message::TransferKeys(transfer));
            }
        }
    }

    /// Handles a message from an owner.
    pub(crate) fn handle_message(
        &mut self,
        from: NodeId,
        message: AntiEntropyMessage,
        now: Timestamp,
    ) {
        match message {
            AntiEntropyMessage::List(number, slots) => {
                let state = if self.router.has_evicted_lately(now) {
                    KeyListState::HasEvictedLately
                } else if !self.listings.begin(from, number, slots, now) {
                    KeyListState::Busy
                } else {
                    return;
                };
                self.send(from, AntiEntropyMessage::Listed(number, state, KeyList::new()), now);
            }
            AntiEntropyMessage::Listed(number, state, list) if number == self.number => {
                let exchange = self.exchange.as_mut().filter(|it| it.owners.contains(&from));
                let Some(exchange) = exchange else { return };
                match state {
                    KeyListState::Complete => {
                        exchange.lists.insert(from, list);
                        exchange.until = now.after_ms(LIST_MS);
                    }
                    KeyListState::InProgress => exchange.until = now.after_ms(LIST_MS),
                    KeyListState::Busy => {
                        exchange.busy.insert(from, now.after_ms(LIST_BUSY_MS));
                    }
                    KeyListState::TooLarge => self.retry_with_fewer_slots(now),
                    // Smaller lists would not help: the node is skipped in any case.
                    KeyListState::HasEvictedLately => self.give_up(now),
                }
            }
            AntiEntropyMessage::Listed(..) => {}
            AntiEntropyMessage::Transfer(to, hashes) => self.send_items(to, &hashes, now),
        }
    }

    /// Compares digests with one node at a time, for a limited number of slots.
    fn compare(&mut self, now: Timestamp) {
        if let Some(RunningComparison { node, mut comparison, before }) = self.running.take() {
            match comparison.step(self.router.cluster(), now, |slot| self.router.digest(slot)) {
                ComparisonState::UnderWay => {
                    self.running = Some(RunningComparison { node, comparison, before });
                }
                ComparisonState::Over(differences) => {
                    self.record_comparison(node, differences, before.as_ref(), now);
                }
                ComparisonState::Lost => {}
            }
            return;
        }
        if let Some((node, before)) = self.differing.take_due(now) {
            self.begin_comparison(node, before.keys().copied().collect(), Some(before), now);
        } else if now >= self.next_at {
            if self.remaining.is_empty() {
                self.gather_slots();
            }
            self.next_at = now.after_ms(self.interval_ms);
            if let Some((node, slots)) = self.remaining.pop() {
                self.begin_comparison(node, slots, None, now);
            }
        }
    }

    fn begin_comparison(
        &mut self,
        node: NodeId,
        slots: Vec<u32>,
        before: Option<SuspectSlots>,
        now: Timestamp,
    ) {
        // Stale slots are transferred anyway.
        let is_clean =
            self.router.cluster().is_linked(node) && self.router.cluster().stale.count(node) == 0;
        if is_clean && !self.router.has_evicted_lately(now) {
            let comparison = DigestComparison::begin(node, slots, now);
            self.running = Some(RunningComparison { node, comparison, before });
        }
    }

    /// Collects the next slots of this round, by their other owners.
    fn gather_slots(&mut self) {
        let from = self.next_slot;
        let all = self.router.shared().store.slots();
        let to = all.min(from.saturating_add(ANTI_ENTROPY_GATHER_SLOTS));
        let mut gathered: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        for slot in from..to {
            for node in self.router.anti_entropy_peers(slot).into_iter().flatten() {
                gathered.entry(node).or_default().push(slot);
            }
        }
        let pieces = gathered.iter().flat_map(|(&node, slots)| {
            slots.chunks(ANTI_ENTROPY_SLOTS_MAX).map(move |slots| (node, slots.to_vec()))
        });
        self.remaining = pieces.collect();
        let share_ms = ANTI_ENTROPY_ROUND_MS * u64::from(to - from) / u64::from(all);
        self.interval_ms = share_ms / (self.remaining.len() as u64).max(1);
        self.next_slot = to % all;
        if to == all {
            // A new round may find differences that can be repaired.
            self.pause_ms = (self.pause_ms / 2).max(*ANTI_ENTROPY_PAUSE_MS.start());
        }
    }

    fn record_comparison(
        &mut self,
        node: NodeId,
        differences: DigestDifferences,
        before: Option<&SuspectSlots>,
        now: Timestamp,
    ) {
        if !differences.evicts {
            let differing = differences.differing.into_iter();
            let differing = differing.filter_map(|(slot, difference)| Some((slot, difference?)));
            self.differing.record(node, differing, before, now);
        }
    }

    fn continue_exchange(&mut self, now: Timestamp) {
        let Some(exchange) = &mut self.exchange else {
            if now >= self.next_exchange_at && !self.differing.is_empty() {
                self.begin_exchange(now);
            }
            return;
        };
        let is_complete = exchange.lists.len() == exchange.owners.len();
        let is_late = now >= exchange.until;
        let is_busy = !exchange.busy.is_empty();
        let due = exchange.busy.iter().find(|&(_, &at)| now >= at).map(|(&node, _)| node);
        if is_complete && !self.router.has_evicted_lately(now) {
            if let Some(exchange) = self.exchange.take() {
                self.repair(exchange, now);
            }
        } else if is_late && is_busy {
            // The slots keep their place in the queue.
            self.exchange = None;
            self.next_exchange_at = now.after_ms(self.pause_ms);
        } else if is_late || is_complete {
            self.give_up(now);
        } else if let Some(node) = due {
            exchange.busy.remove(&node);
            self.ask_list(node, now);
        }
    }

    /// Starts an exchange: all owners of some differing slots list their keys.
    fn begin_exchange(&mut self, now: Timestamp) {
        let candidates = self.differing.oldest_first();
        let Some(&first) = candidates.first() else { return };
        let owners = self.router.anti_entropy_peers(first);
        let is_linked = |node: &NodeId| self.router.cluster().is_linked(*node);
        let Some(others) = owners.filter(|owners| owners.iter().all(is_linked)) else {
            self.differing.drop(&BTreeSet::from([first]));
            return;
        };
        let has_same_owners =
            |slot: &u32| self.router.anti_entropy_peers(*slot).as_ref() == Some(&others);
        let slots: BTreeSet<u32> =
            candidates.into_iter().filter(has_same_owners).take(self.slots_at_once).collect();
        self.number += 1;
        let owners: BTreeSet<NodeId> =
            others.into_iter().chain([self.router.cluster().me]).collect();
        self.exchange = Some(Exchange {
            slots,
            owners: owners.clone(),
            lists: BTreeMap::new(),
            busy: BTreeMap::new(),
            began: now,
            until: now.after_ms(LIST_MS),
        });
        for node in owners {
            self.ask_list(node, now);
        }
    }

    fn ask_list(&mut self, node: NodeId, now: Timestamp) {
        if let Some(exchange) = &self.exchange {
            let slots = exchange.slots.iter().copied().collect();
            self.send(node, AntiEntropyMessage::List(self.number, slots), now);
        }
    }

    /// Restarts with fewer slots, because the keys of an owner did not fit into a list.
    fn retry_with_fewer_slots(&mut self, now: Timestamp) {
        if self.slots_at_once == 1 {
            return self.give_up(now);
        }
        self.slots_at_once /= 2;
        self.exchange = None;
        self.next_exchange_at = now.after_ms(*ANTI_ENTROPY_PAUSE_MS.start());
    }

    /// Ends the exchange without a repair. The next round finds the difference again.
    fn give_up(&mut self, now: Timestamp) {
        if let Some(exchange) = self.exchange.take() {
            self.differing.drop(&exchange.slots);
            self.pause(false, now);
        }
    }

    fn repair(&mut self, exchange: Exchange, now: Timestamp) {
        let Exchange { slots, owners, lists, began, .. } = exchange;
        let me = self.router.cluster().me;
        let [began_at, at] =
            [began, now].map(|moment| self.router.shared().store.version_time(moment));
        let MergePlan { transfers, young } = MergePlan::of(&lists, me, began_at, at);
        let repaired_slots: BTreeSet<u32> =
            transfers.values().flatten().map(|hash| self.router.slot(*hash)).collect();
        let young_slots: BTreeSet<u32> = young.iter().map(|hash| self.router.slot(*hash)).collect();
        for ((from, to), hashes) in transfers {
            self.send(from, AntiEntropyMessage::Transfer(to, hashes), now);
        }
        for node in owners.into_iter().filter(|&node| node != me) {
            for &slot in slots.iter().filter(|slot| !young_slots.contains(slot)) {
                self.differing.listed((slot, node), repaired_slots.contains(&slot));
            }
            // The new difference is not known yet.
            let again = repaired_slots.iter().map(|&slot| (slot, None)).collect();
            self.differing.suspect(node, again, now);
        }
        self.differing.drop(&slots);
        self.slots_at_once = (2 * self.slots_at_once).min(LIST_SLOTS_MAX);
        self.pause(!repaired_slots.is_empty(), now);
    }

    /// Sets the pause before the next exchange. Each one costs a scan of the memory, so the pause
    /// doubles when nothing was repaired.
    fn pause(&mut self, has_repaired: bool, now: Timestamp) {
        self.pause_ms = if has_repaired {
            *ANTI_ENTROPY_PAUSE_MS.start()
        } else {
            (2 * self.pause_ms).min(*ANTI_ENTROPY_PAUSE_MS.end())
        };
        self.next_exchange_at = now.after_ms(self.pause_ms);
    }

    /// Sends a node the items with these hashes, as many as fit into one batch. The next round
    /// finds the rest.
    fn send_items(&self, to: NodeId, hashes: &[KeyHash], now: Timestamp) {
        let mut batch = OutgoingBatch::default();
        for &hash in hashes {
            if batch.is_full() {
                break;
            }
            self.router.offer(to, hash, 0, now, &mut batch);
        }
        self.router.cluster().digest_counters.repaired.add(batch.parts as u64);
        drop(self.router.send(batch, now));
    }
}
