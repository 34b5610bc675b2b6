//! Holds back the acknowledgement of writes that some node misses, until their keys are in both copies
//! of the journal of an active epoch.

use crate::effects::EffectQueue;
use crate::transmit::{Answers, ControlCall};
use ringcached_cluster::epochs::{Epochs, JOURNAL_KEYS_MAX};
use ringcached_protocol::item::Timestamp;
use ringcached_replication::JournalWait;
use ringcached_ring::KeyHash;
use ringcached_store::IN_FLIGHT_MS;
use std::collections::{BTreeSet, VecDeque};

/// The most keys in one message to the witness. An empty journal always has room for them.
const KEPT_KEYS_MAX: usize = JOURNAL_KEYS_MAX / 4;

/// The writes on their way into the journal, in order.
#[derive(Debug, Default)]
pub(crate) struct Journaling {
    batches: VecDeque<JournalBatch>,
    /// The prefixes that were flushed since the last release. They may belong into the next epoch too.
    flushes: BTreeSet<Box<[u8]>>,
}

#[derive(Debug)]
struct JournalBatch {
    keys: Vec<KeyHash>,
    calls: Vec<JournalWait>,
    since: Timestamp,
    /// Set once they are in this node's journal: the call to the witness, which counts as accepted if there is none.
    entered: Option<Answers>,
}

impl Journaling {
    pub(crate) fn is_idle(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn add(&mut self, keys: &[KeyHash], calls: Vec<JournalWait>, now: Timestamp) {
        for keys in keys.chunks(KEPT_KEYS_MAX) {
            self.batches.push_back(JournalBatch {
                keys: keys.to_vec(),
                calls: Vec::new(),
                since: now,
                entered: None,
            });
        }
        if let Some(last) = self.batches.back_mut() {
            last.calls.extend(calls);
        }
    }

    pub(crate) fn add_flushes(&mut self, mut prefixes: BTreeSet<Box<[u8]>>) {
        self.flushes.append(&mut prefixes);
    }

    /// Makes the waiting writes enter the next epoch too, because another node may have missed them.
    pub(crate) fn start_over(&mut self) {
        self.batches.iter_mut().for_each(|batch| batch.entered = None);
    }

    /// Enters the new keys in the open epoch. If its journal is full, another one follows on the same terms.
    pub(crate) fn enter(&mut self, epochs: &mut Epochs, now: Timestamp, out: &mut EffectQueue) {
        for prefix in &self.flushes {
            epochs.journal_flush(prefix, now);
        }
        for batch in self.batches.iter_mut().filter(|batch| batch.entered.is_none()) {
            while !epochs.journal(&batch.keys) {
                let Some(full) = epochs.own_epoch() else { return };
                epochs.open(full.terms.clone(), now);
            }
            let Some(epoch) = epochs.own_epoch() else { return };
            let call = epoch.terms.witness.map(|witness| {
                let hashes = batch.keys.iter().flat_map(|key| key.0.to_le_bytes()).collect();
                out.call(
                    vec![witness.node],
                    ControlCall::WitnessJournal { epoch: epoch.id, witness, hashes },
                    now,
                )
            });
            batch.entered = Some(call.unwrap_or_else(Answers::accepted));
        }
    }

    /// Whether the witness has failed to take some keys.
    pub(crate) fn needs_new_epoch(&self) -> bool {
        let call = self.batches.front().and_then(|batch| batch.entered.as_ref());
        call.is_some_and(|call| call.is_complete() && !call.is_accepted())
    }

    /// Lets the writes be acknowledged that are safe now, and fails those that have waited for too long.
    pub(crate) fn release(&mut self, epochs: &Epochs, now: Timestamp) {
        self.flushes.clear();
        while let Some(JournalBatch { entered: Some(call), since, calls, .. }) =
            self.batches.front_mut()
        {
            if epochs.is_active() && call.is_accepted() {
                calls.drain(..).for_each(JournalWait::finish);
            } else if now >= since.after_ms(IN_FLIGHT_MS) {
                calls.drain(..).for_each(JournalWait::fail);
            } else {
                return;
            }
            self.batches.pop_front();
        }
    }
}
