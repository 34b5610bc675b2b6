//! The last step of a slot sync: the sender says what it has forgotten, and waits until the receiver
//! has confirmed or dropped the items that a forgotten write may have replaced.
//!
//! It follows the sender's pass over its memory. A write that the pass did not list was forgotten
//! before, so each write that the receiver has missed is either sent to it, or covered here.

use crate::peers::completion::Completion;
use crate::peers::transfers::{SyncScope, TransferOutcome};
use crate::router::Router;
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_wire::{Confirm, ForgottenSlot, Message, SYNC_ENTRIES_MAX};
use std::sync::Arc;
use std::task::Waker;

/// Milliseconds between two questions whether the receiver has finished.
pub(super) const CONFIRM_POLL_MS: u64 = 20;

/// Waits until one node has confirmed its items.
pub(super) struct Confirmation {
    to: NodeId,
    /// The slots that are still to be sent.
    slots: Vec<ForgottenSlot>,
    call: Option<Arc<Completion>>,
    next_call_at: Timestamp,
    /// The outcome of the pass before.
    outcome: TransferOutcome,
}

impl Confirmation {
    /// Returns none if this node has forgotten nothing in the slots.
    pub(super) fn begin(
        router: &Router,
        to: NodeId,
        scope: &SyncScope,
        outcome: TransferOutcome,
    ) -> Option<Self> {
        let doubts = router.replica().doubts(to);
        let store = &router.shared().store;
        let forgotten = store.forgotten();
        let describe = |slot: u32| {
            let highest = forgotten.highest(slot);
            let known_to = store.hints().and_then(|hints| hints.known_to(slot));
            let may_be_stale = scope.differing.contains(slot)
                && !scope.empty.contains(slot)
                && known_to != Some(to);
            let doubted = if may_be_stale { doubts.up_to(slot, forgotten) } else { Version::ZERO };
            ForgottenSlot { slot, forgotten: highest, doubted, known_to }
        };
        let served = scope.slots.iter().filter(|&slot| doubts.has_served(slot));
        let slots: Vec<_> =
            served.map(describe).filter(|it| it.forgotten > Version::ZERO).collect();
        let next_call_at = Timestamp::default();
        (!slots.is_empty()).then_some(Self { to, slots, call: None, next_call_at, outcome })
    }

    pub(super) fn receiver(&self) -> NodeId {
        self.to
    }

    /// Continues, and returns the outcome of the whole sync once it is over.
    pub(super) fn step(
        &mut self,
        router: &Router,
        now: Timestamp,
        waker: &Waker,
    ) -> Option<TransferOutcome> {
        if !router.replica().is_live(self.to) {
            return Some(TransferOutcome::Lost);
        }
        if let Some(call) = self.call.take_if(|call| call.is_over(waker)) {
            match call.take_answer().as_deref() {
                Some([1]) => return Some(self.outcome),
                Some([0]) if self.slots.is_empty() => {
                    self.next_call_at = now.after_ms(CONFIRM_POLL_MS);
                }
                Some([0]) => {}
                _ => return Some(TransferOutcome::Lost),
            }
        }
        if self.call.is_none() && now >= self.next_call_at {
            let mut slots = Vec::new();
            let from = self.slots.len().saturating_sub(SYNC_ENTRIES_MAX);
            self.slots.drain(from..).for_each(|slot| slot.append_to(&mut slots));
            let is_last = self.slots.is_empty();
            let message = |call| Message::Confirm(Confirm { call, is_last, slots: &slots });
            let call = router.rpc().call(self.to, now, message);
            // This registers the waker. A call that could not be sent is found by the next step.
            call.is_over(waker);
            self.call = Some(call);
        }
        None
    }
}
