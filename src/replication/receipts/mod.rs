//! Lets a write be sent again without taking effect twice, as the completion records of RIFL do (Lee et
//! al., SOSP 2015). Each write leaves a receipt on its primary, which travels with its copies.
//!
//! Receipts may be lost or forgotten, so the lack of one proves nothing. What counts is the [`lineage`]
//! of the key's present version.

mod disputed;
mod lineage;
mod log;
mod retries;
mod undoable;

use crossbeam_utils::CachePadded;
use disputed::DisputedReceipts;
use lineage::{WriteFate, trace};
use log::ReceiptLog;
use retries::RetryTimes;
use ringcached_protocol::item::{Meta, Op, Outcome, Timestamp, Version};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_store::Precedent;
use ringcached_sync::Locked;
use ringcached_wire::{EncodedReceipt, Receipt, WriteAttempt, WriteTag};
use smallvec::SmallVec;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
pub(crate) use undoable::UndoableReceipts;

/// The receipts of the latest writes of which this node has got a copy, or that it has executed.
#[derive(Debug)]
pub struct Receipts {
    me: NodeId,
    shards: [CachePadded<Mutex<ReceiptLog>>; SHARDS],
    disputed: Mutex<DisputedReceipts>,
    /// Before this time, keys that this node has now may have been written without it. It is by the
    /// clock of versions, in Unix milliseconds.
    unbroken_since_ms: AtomicU64,
    retries: RetryTimes,
    /// When this node may last have become the primary of further keys, by the same clock.
    primary_since_ms: AtomicU64,
}

/// Enough for workers to meet rarely, and few enough for a hot key to have a long history.
const SHARDS: usize = 16;

/// The copy of a write that is younger than this may not have left its worker yet.
const UNSENT_MS: u64 = 100;

/// The source under which the log keeps the receipts of slot syncs. They come in bulk, and must not push out the latest
/// ones of their sender. If a node had this ID, the two would merely share a queue.
const SYNCS: NodeId = NodeId(u64::MAX);

/// The receipts that go with one copy.
pub(crate) type CopiedReceipts = SmallVec<EncodedReceipt, 1>;

/// What the primary does with an attempt at a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Execute,
    /// It has been executed, with this outcome, and has left this version.
    Replay(Outcome, Version),
    /// It cleans up after a write that has failed, and the item is none of its business.
    Spare,
    /// It may or may not have taken effect.
    GiveUp,
    /// It is a first attempt that its own retry may have overtaken.
    Refuse,
}

impl Decision {
    /// The outcome with which the store has to leave the item as it is.
    #[inline]
    pub(crate) fn veto(self) -> Option<Outcome> {
        match self {
            Self::Execute => None,
            Self::Replay(outcome, _) => Some(outcome),
            Self::Spare | Self::GiveUp | Self::Refuse => Some(Outcome::Exists),
        }
    }

    /// Whether the reply vouches for an earlier write, which the other owners may still lack.
    #[inline]
    pub(crate) fn needs_copies(self) -> bool {
        matches!(self, Self::Replay(..) | Self::Spare)
    }
}

impl Receipts {
    /// `started` is by the clock of versions.
    pub(crate) fn new(me: NodeId, started: Timestamp) -> Self {
        Self {
            me,
            shards: Default::default(),
            disputed: Mutex::default(),
            unbroken_since_ms: AtomicU64::new(started.unix_ms()),
            retries: RetryTimes::new(),
            primary_since_ms: AtomicU64::new(0),
        }
    }

    /// Records that this node gets keys whose writes it has not seen until `now`, which is by the clock of
    /// versions. Call it before the view in which it executes them is published.
    pub fn mark_gap(&self, now: Timestamp) {
        self.unbroken_since_ms.fetch_max(now.unix_ms(), Ordering::AcqRel);
    }

    /// Records that this node may become the primary of further keys. Only their former primaries know which
    /// writes were retried until `now`. Call it before the view is published.
    pub fn mark_new_primaries(&self, now: Timestamp) {
        self.primary_since_ms.fetch_max(now.unix_ms(), Ordering::AcqRel);
    }

    /// The version that a write replaces. Without an item or a tombstone, that is the highest one which
    /// the key may have had.
    #[inline]
    pub(crate) fn replaced(&self, precedent: Precedent<'_>) -> Version {
        precedent.version().unwrap_or_else(|| {
            let since = Timestamp::from_unix_ms(self.unbroken_since_ms.load(Ordering::Acquire));
            precedent.forgotten().max(Version::start_of(since))
        })
    }

    /// Decides on an attempt at a write. Its key has to stay locked until its receipt is
    /// [issued](Self::issue).
    #[inline]
    pub(crate) fn decide(
        &self,
        key: KeyHash,
        tag: WriteTag,
        op: &Op<'_>,
        precedent: Precedent<'_>,
    ) -> Decision {
        match tag.attempt {
            // If this is the original of a retry, nobody listens. Any other sender tries again.
            WriteAttempt::First { sent_ms } | WriteAttempt::Relayed { sent_ms }
                if self.retries.may_include(key, sent_ms) =>
            {
                Decision::Refuse
            }
            // It may have been held up for seconds in a connection that the proxy has stopped waiting for.
            WriteAttempt::Relayed { sent_ms }
                if sent_ms < self.primary_since_ms.load(Ordering::Acquire) =>
            {
                Decision::Refuse
            }
            WriteAttempt::First { .. } | WriteAttempt::Relayed { .. } => Decision::Execute,
            _ => self.decide_by_lineage(key, tag, op, precedent),
        }
    }

    #[cold]
    fn decide_by_lineage(
        &self,
        key: KeyHash,
        WriteTag { id, attempt }: WriteTag,
        op: &Op<'_>,
        precedent: Precedent<'_>,
    ) -> Decision {
        let mut sent = Timestamp::default();
        if let WriteAttempt::Retry { first_sent_ms } | WriteAttempt::Undo { first_sent_ms } =
            attempt
        {
            self.retries.record(key, first_sent_ms);
            sent = Timestamp::from_unix_ms(first_sent_ms);
        }
        let receipts = self.shard(key).of_key(key);
        let item = precedent.item();
        let fate = trace(receipts, self.replaced(precedent), id, sent);
        let executed = self.disputed.locked().update(key, id, fate);
        match (attempt, fate) {
            (WriteAttempt::Retry { .. }, fate) => decide_retry(op, fate, item.is_some()),
            (WriteAttempt::Undo { .. }, _) => {
                let has_left = |receipt: Receipt| {
                    is_undoable(&receipt)
                        && item.is_some_and(|item| item.version == receipt.version)
                };
                if executed.is_some_and(has_left) { Decision::Execute } else { Decision::Spare }
            }
            (_, WriteFate::Executed(receipt)) => Decision::Replay(Outcome::Exists, receipt.version),
            (WriteAttempt::Removal { created_before_ms }, _) => {
                // The margin for the clocks is needless if this node knows when the write was executed.
                let follows_write = |item: &Meta| {
                    executed.is_some_and(|receipt| {
                        item.version > receipt.version
                            && item.created().unix_ms() >= receipt.version.unix_ms()
                    })
                };
                let is_newer = item.is_some_and(|item| {
                    item.created().unix_ms() >= created_before_ms || follows_write(item)
                });
                if is_newer { Decision::Spare } else { Decision::Execute }
            }
            (WriteAttempt::First { .. } | WriteAttempt::Relayed { .. }, _) => Decision::Execute,
        }
    }

    /// Keeps the receipt of a write that this worker has executed, and returns those for its copies.
    ///
    /// Each worker has its own links, so this copy may overtake those of the key's previous writes. If the
    /// node dies then, their effects have arrived, and so their receipts have to.
    #[inline]
    pub(crate) fn issue(&self, receipt: Receipt, worker: usize) -> CopiedReceipts {
        let encoded = EncodedReceipt::new(receipt);
        let mut copied = CopiedReceipts::inline([encoded]);
        let mut log = self.shard(receipt.key);
        if receipt.replaced.unix_ms() + UNSENT_MS > receipt.version.unix_ms() {
            log.find_from_other_workers(self.me, worker, receipt.key, |earlier| {
                copied.push(earlier);
            });
        }
        log.add_own(self.me, worker, encoded);
        copied
    }

    /// Keeps a receipt that has come with a copy, or with an item of a slot sync.
    #[inline]
    pub(crate) fn keep(&self, from: NodeId, is_transfer: bool, receipt: EncodedReceipt) {
        self.shard(receipt.key()).add(if is_transfer { SYNCS } else { from }, 0, receipt);
    }

    /// Takes a snapshot for a slot sync. That takes a few milliseconds, but no lock is held for long.
    pub(crate) fn undoable(&self) -> UndoableReceipts {
        let mut all: Vec<Receipt> = self.disputed.locked().all().collect();
        for shard in &self.shards {
            let encoded: Vec<EncodedReceipt> = shard.locked().all().copied().collect();
            all.extend(encoded.iter().filter_map(EncodedReceipt::decode));
        }
        UndoableReceipts::new(all)
    }

    #[inline]
    fn shard(&self, key: KeyHash) -> MutexGuard<'_, ReceiptLog> {
        self.shards[key.0 as usize % SHARDS].locked()
    }
}

/// Whether the write has left something that its client holds: an item, or the right to recache one.
fn is_undoable(receipt: &Receipt) -> bool {
    matches!(receipt.outcome, Outcome::Stored | Outcome::Found { won: true, .. })
}

fn decide_retry(op: &Op<'_>, fate: WriteFate, has_item: bool) -> Decision {
    match (op, fate) {
        (Op::Get(_), WriteFate::Executed(_)) if !has_item => Decision::Execute,
        // Its receipt is that of the delete which has taken its place.
        (Op::Store(_), WriteFate::Executed(receipt))
            if op.outdates_item() && receipt.outcome != Outcome::Stored =>
        {
            Decision::Replay(Outcome::NoRoom, receipt.version)
        }
        (_, WriteFate::Executed(receipt)) => Decision::Replay(receipt.outcome, receipt.version),
        (_, WriteFate::NotExecuted) | (Op::Get(_), WriteFate::Unknown) => Decision::Execute,
        (_, WriteFate::Unknown) => Decision::GiveUp,
    }
}
