//! Takes a write to the other owners and the mirrors of its key, and keeps account of those that it
//! does not reach.

pub(crate) mod batch;
pub(crate) mod journal_queue;
pub(crate) mod readers;
#[cfg(test)]
mod tests;
pub(crate) mod trust;

use crate::copies::batch::{CopiedWrite, CopyBatch, CopyContent, CopyPayload, SentCopies};
use crate::copies::journal_queue::JournalQueue;
use crate::copies::readers::Readers;
use crate::mirrors::holders::MirrorHolders;
use crate::repair::Repairs;
use ringcached_calls::{
    Call, CallObserver, CallOutcome, FailedCall, HeldCall, Holding, Rpc, send_message,
};
use ringcached_cluster::{ClusterView, OnRing, PlacedKey};
use ringcached_namespace::Copies;
use ringcached_protocol::item::{Key, Timestamp};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::{Store, StoredItem};
use ringcached_wire::{EncodedReceipt, Invalidate, Message, MirrorTerms, Replicate};
use std::sync::Arc;

/// Decides who has to hear of a write, sends that, and settles the calls that fail.
#[derive(Clone, Debug)]
pub(crate) struct Replicator {
    me: NodeId,
    repairs: Arc<Repairs>,
    journal: Arc<JournalQueue>,
    readers: Arc<Readers>,
    holders: Arc<MirrorHolders>,
}

/// An item that a request has just written, and that is still locked.
pub(crate) struct WrittenItem<'a> {
    pub(crate) key: Key<'a>,
    pub(crate) item: &'a StoredItem<'a>,
    pub(crate) write: CopiedWrite,
    pub(crate) receipts: &'a [EncodedReceipt],
    /// Which owners are meant to keep it.
    pub(crate) copies: Copies,
    /// Whether its value has to stay on this node, which may yet have to drop it as a bridge.
    pub(crate) is_withheld: bool,
}

impl Replicator {
    pub(crate) fn new(
        me: NodeId,
        repairs: &Arc<Repairs>,
        journal: &Arc<JournalQueue>,
        readers: &Arc<Readers>,
        holders: &Arc<MirrorHolders>,
    ) -> Self {
        Self {
            me,
            repairs: Arc::clone(repairs),
            journal: Arc::clone(journal),
            readers: Arc::clone(readers),
            holders: Arc::clone(holders),
        }
    }

    /// Adds copies of an item that was written here for all other live owners.
    pub(crate) fn add_copies(
        &self,
        batch: &mut CopyBatch,
        view: &ClusterView,
        placed: &PlacedKey,
        written: &WrittenItem<'_>,
    ) {
        let WrittenItem { copies, is_withheld, .. } = *written;
        let hash = placed.hash();
        let needs_all = view.needs_all(placed);
        let (owners, write_only) = view.owners_for_write(placed);
        let others = write_only.iter().filter(|&owner| !owners.contains(owner));
        // While fallback nodes serve the key, an owner that is about to lose it may be catching up.
        let on_ring = if view.is_changing() { placed.owners_in(view.read_table()) } else { owners };
        let bypassed =
            on_ring.iter().filter(|&owner| !owners.contains(owner) && !write_only.contains(owner));
        let others = others.chain(bypassed).map(|owner| (owner, needs_all));
        for (owner, is_required) in owners.iter().map(|owner| (owner, true)).chain(others) {
            let node = view.node(owner);
            if node == self.me {
                continue;
            }
            let mut content = CopyContent::for_owner(node, self.me, copies, view, hash);
            if is_withheld && content == CopyContent::Whole {
                content = CopyContent::Withheld;
                self.repairs.stale.mark_withheld(node, view.slot(hash));
            }
            if !view.roster().keeps_copies(owner) {
                self.repairs.stale.mark_missed(node, [view.slot(hash)]);
                if is_required {
                    batch.leave_out(node);
                }
            } else if is_required {
                batch.add_required_copy(node, written, content);
            } else {
                batch.add_copy(node, written, content);
            }
        }
        for &index in view.returning() {
            let node = view.node(index);
            let is_owner = owners.contains(index) || write_only.contains(index);
            if !is_owner && node != self.me && view.roster().keeps_copies(index) {
                batch.add_copy(node, written, CopyContent::Withheld);
            }
        }
    }

    /// Adds invalidations for the mirrors of a key that has just changed, except on the node that
    /// `knows` of it. Returns their number.
    #[inline]
    pub(crate) fn invalidate_mirrors(
        &self,
        batch: &mut CopyBatch,
        hash: KeyHash,
        knows: Option<NodeId>,
        now: Timestamp,
    ) -> u64 {
        let mut count = 0;
        self.holders.of(hash, now, |node, lease, holding| {
            if Some(node) != knows && self.readers.may_use_mirrors(node, lease) {
                batch.add_invalidation(node, holding);
                count += 1;
            }
        });
        count
    }

    /// Promises a node to tell it of the changes of a key. The caller adds the item's version.
    pub(crate) fn add_holder(&self, hash: KeyHash, node: NodeId, now: Timestamp) -> MirrorTerms {
        let Some(lease) = self.readers.renew_mirror_lease(node, now) else {
            return MirrorTerms::default();
        };
        MirrorTerms { version: 0, term_ms: self.holders.add(hash, node, lease.number, now), lease }
    }

    /// Journals a write, if an absent node may have an older value.
    #[inline]
    pub(crate) fn journal(&self, batch: &mut CopyBatch, view: &ClusterView, hash: KeyHash) {
        if self.journal.slots().contains(view.slot(hash)) {
            batch.add_to_journal(self.me, hash);
        }
    }

    /// Journals a write on a node that knows no other, and so has no keeper to wait for.
    #[inline]
    pub(crate) fn journal_alone(&self, hash: KeyHash) {
        if !self.journal.slots().is_empty() {
            self.journal.add(&[hash], None, None);
        }
    }

    /// Sends copies of items to their other owners, and invalidates their mirrors. They were read
    /// after the report on epochs with this `sequence`.
    pub(crate) fn send(
        &self,
        rpc: &Rpc,
        store: &Store,
        batch: &CopyBatch,
        sequence: u64,
        now: Timestamp,
    ) -> SentCopies {
        let sent = SentCopies::new(batch, now);
        for (number, copies) in (0..).zip(batch.calls()) {
            let to = copies.receiver();
            let call = Call::awaited_by(&sent.completion, number, now);
            match copies.payload() {
                CopyPayload::Items => {
                    let call = Call {
                        keys: copies.keys(),
                        counted: rpc.copy_memory().count(copies.size().1),
                        is_optional: copies.is_optional(),
                        ..call
                    };
                    rpc.begin(to, call, |call, link| {
                        let (items, large_values) = copies.items(now);
                        let floor = store.flushes().flush_floor(now).0;
                        let current_until = batch
                            .current_until()
                            .unwrap_or_else(|| store.versions().delivered_until(now))
                            .0;
                        let receipts = copies.receipts();
                        let copies =
                            Replicate { call, floor, current_until, sequence, items, receipts };
                        send_message(link, &Message::Replicate(copies), &large_values)
                    });
                }
                CopyPayload::Invalidations => invalidate(rpc, to, copies.holdings(), call),
                CopyPayload::Journal => {
                    let (completion, number) = call.waiter;
                    let call = HeldCall::new(completion, number, CallOutcome::Accepted);
                    self.journal.add(copies.journaled(), None, Some((to, call)));
                }
                CopyPayload::Nothing => {
                    let (completion, number) = call.waiter;
                    let call = HeldCall::new(completion, number, CallOutcome::PeerDown);
                    self.readers.end_with_lease(to, call);
                }
            }
        }
        sent
    }
}

impl CallObserver for Replicator {
    /// Marks the slots of copies that did not reach a node as stale, and has their writes wait until
    /// they are journaled and the node answers no reads.
    fn failed(&self, node: NodeId, failed: FailedCall) {
        self.repairs.stale.mark_keys_missed(node, &failed.keys);
        if failed.is_missed {
            self.journal.add(&failed.keys, Some(node), failed.held.map(|call| (node, call)));
        } else if let Some(call) = failed.held {
            self.readers.end_with_lease(node, call);
        }
    }

    fn invalidated(&self, holdings: &[Holding]) {
        for &holding in holdings {
            self.holders.remove(holding);
        }
    }

    fn bulk_link_opened(&self) {
        self.repairs.transfers.wake();
    }
}

fn invalidate(rpc: &Rpc, to: NodeId, holdings: &[Holding], call: Call) {
    let hashes: Vec<u8> =
        holdings.iter().flat_map(|holding| holding.hash.0.to_le_bytes()).collect();
    rpc.begin(to, Call { holdings: holdings.to_vec(), ..call }, |call, link| {
        send_message(link, &Message::Invalidate(Invalidate { call, hashes: &hashes }), &[])
    });
}
