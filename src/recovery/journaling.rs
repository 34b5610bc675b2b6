//! Holds back the acknowledgement of writes that some node misses, until their keys are in both copies
//! of the journal of an active epoch.

use crate::command::{RecoveryCommand, RecoveryCommands};
use crate::epochs::{Epochs, JOURNAL_KEYS_MAX};
use ringcached_calls::{CallOutcome, Completion};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::KeyHash;
use ringcached_store::IN_FLIGHT_MS;
use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

/// The most keys in one message to the witness. An empty journal always has room for them.
const WITNESSED_KEYS_MAX: usize = JOURNAL_KEYS_MAX / 4;

/// The writes on their way into the journal, in order.
#[derive(Debug)]
pub(crate) struct Journaling<W> {
    batches: VecDeque<JournalBatch<W>>,
    /// The prefixes that were flushed since the last release. They may belong into the next epoch too.
    flushes: BTreeSet<Box<[u8]>>,
}

#[derive(Debug)]
struct JournalBatch<W> {
    keys: Vec<KeyHash>,
    waits: Vec<W>,
    since: Timestamp,
    /// Set once they are in this node's journal: the call to the witness, which counts as accepted if there is none.
    entered: Option<Arc<Completion>>,
}

impl<W> Journaling<W> {
    pub(crate) fn new() -> Self {
        Self { batches: VecDeque::new(), flushes: BTreeSet::new() }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn add(&mut self, keys: &[KeyHash], waits: Vec<W>, now: Timestamp) {
        for keys in keys.chunks(WITNESSED_KEYS_MAX) {
            self.batches.push_back(JournalBatch {
                keys: keys.to_vec(),
                waits: Vec::new(),
                since: now,
                entered: None,
            });
        }
        if let Some(last) = self.batches.back_mut() {
            last.waits.extend(waits);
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
    pub(crate) fn enter(
        &mut self,
        epochs: &mut Epochs,
        now: Timestamp,
        out: &mut RecoveryCommands<W>,
    ) {
        for prefix in &self.flushes {
            epochs.journal_flush(prefix, now);
        }
        for batch in self.batches.iter_mut().filter(|batch| batch.entered.is_none()) {
            while !epochs.journal(&batch.keys) {
                let Some(full) = epochs.own_epoch() else { return };
                epochs.open(full.terms.clone(), now);
            }
            let Some(epoch) = epochs.own_epoch() else { return };
            let answer = Arc::new(Completion::for_all(1));
            batch.entered = Some(Arc::clone(&answer));
            match epoch.terms.witness {
                Some(witness) => {
                    let keys = batch.keys.clone();
                    out.push(RecoveryCommand::Witness { epoch: epoch.id, witness, keys, answer });
                }
                None => answer.answer(0, CallOutcome::Accepted),
            }
        }
    }

    /// Whether the witness has failed to take some keys.
    pub(crate) fn needs_new_epoch(&self) -> bool {
        let call = self.batches.front().and_then(|batch| batch.entered.as_ref());
        call.is_some_and(|call| call.is_complete() && !call.succeeded(0))
    }

    /// Lets the writes be acknowledged that are safe now, and fails those that have waited for too long.
    pub(crate) fn release(
        &mut self,
        epochs: &Epochs,
        now: Timestamp,
        out: &mut RecoveryCommands<W>,
    ) {
        self.flushes.clear();
        while let Some(JournalBatch { entered: Some(call), since, waits, .. }) =
            self.batches.front_mut()
        {
            if epochs.is_active() && call.succeeded(0) {
                out.push(RecoveryCommand::Acknowledge(mem::take(waits)));
            } else if now >= since.after_ms(IN_FLIGHT_MS) {
                out.push(RecoveryCommand::Fail(mem::take(waits)));
            } else {
                return;
            }
            self.batches.pop_front();
        }
    }
}
