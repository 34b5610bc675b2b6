//! Hedged reads. Every owner that serves has each acknowledged write of a key, or nothing for it.
//! So when the primary is late, refuses or cannot load the value, the other owners are asked, and the first answer counts.

use super::call::{Attempt, Attempts, CallTarget, ExecuteCall, Patience};
use super::clock::LATE_CHECK_MS;
use super::dispatcher::Dispatcher;
use super::requests::{KeyRequests, State};
use ringcached_calls::HEDGE_MS;
use ringcached_cluster::PlacedKey;
use ringcached_replication::Primary;
use ringcached_ring::NodeId;
use ringcached_wire::Role;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// The reads for one key, and the nodes that are being asked.
pub(super) struct HedgedRead<'a> {
    dispatcher: &'a Dispatcher,
    key: KeyRequests,
    attempts: Attempts,
    /// The owners whose disks cannot return the value. They are not asked again.
    unreadable: Vec<NodeId>,
}

impl<'a> HedgedRead<'a> {
    pub(super) fn new(dispatcher: &'a Dispatcher, key: KeyRequests, attempts: Attempts) -> Self {
        Self { dispatcher, key, attempts, unreadable: Vec::new() }
    }

    /// Makes the first attempts, which usually go to the primary alone.
    pub(super) fn begin(mut self, placed: &PlacedKey, primary: Primary) -> Attempts {
        let Self { dispatcher, key, .. } = self;
        let worker = dispatcher.worker();
        if let Some(replica) = worker.replica_in_zone(placed)
            && !dispatcher.requests().needs_primary(key)
        {
            self.attempts.push(dispatcher.ask(key, replica, Role::ReplicaRead));
        } else if !self.skip_silent_primary(primary) {
            self.attempts.extend(dispatcher.ask_primary(key, primary));
        }
        self.attempts
    }

    /// Asks the other owners at once if an earlier request has already waited for the primary in vain. Returns
    /// whether it did.
    fn skip_silent_primary(&mut self, primary: Primary) -> bool {
        let Primary::Other(node) = primary else { return false };
        self.dispatcher.worker().rpc().is_timing_out(node) && self.ask_owners_except(Some(node))
    }

    /// Goes on asking until the reads are answered. A late node may still be the one to answer.
    pub(super) async fn finish(mut self) {
        if !self.is_asking_primary() {
            if self.is_answered().await {
                return;
            }
            self.ask_primary();
        }
        loop {
            if self.is_answered().await {
                return;
            }
            self.ask_owners_except(None);
            if self.is_answered().await {
                return;
            }
            if self.has_unreadable_primary() && self.attempts.is_empty() {
                return self.miss();
            }
            self.dispatcher.clock().pause().await;
            self.ask_primary();
        }
    }

    /// Waits until the reads are answered, or every node that was asked has refused or is late.
    async fn is_answered(&mut self) -> bool {
        let Self { dispatcher, key, attempts, unreadable } = self;
        poll_fn(|context| {
            attempts.retain(|attempt| {
                let has_ended = dispatcher.has_ended(attempt, context.waker());
                if has_ended && attempt.is_unreadable() {
                    unreadable.push(attempt.call.target().node);
                }
                !has_ended
            });
            if !dispatcher.requests().has_open(*key) {
                return Poll::Ready(true);
            }
            let punctual =
                attempts.iter().filter(|attempt| !is_late(dispatcher, &attempt.call)).count();
            if punctual == 0 { Poll::Ready(false) } else { Poll::Pending }
        })
        .await
    }

    fn has_unreadable_primary(&self) -> bool {
        let router = self.dispatcher.worker().router();
        let primary = router.view(|view| view.primary(self.key.hash()));
        primary.is_some_and(|primary| self.unreadable.contains(&primary))
    }

    fn miss(&self) {
        let requests = self.dispatcher.requests();
        requests.open_of(self.key).for_each(|number| _ = requests.set_state(number, State::Hidden));
    }

    fn is_asking_primary(&self) -> bool {
        self.attempts.iter().any(|attempt| attempt.call.target().role == Role::Primary)
    }

    fn is_asking(&self, node: NodeId) -> bool {
        self.attempts.iter().any(|Attempt { call, .. }| call.target().node == node)
    }

    fn ask_primary(&mut self) {
        let primary = self.dispatcher.worker().router().primary(self.key.hash());
        if !matches!(primary, Primary::Other(node) if self.is_asking(node))
            && !self.has_unreadable_primary()
        {
            self.attempts.extend(self.dispatcher.ask_primary(self.key, primary));
        }
    }

    /// Asks the owners that are not being asked already, or only this node if it is one of them.
    /// Returns whether there were any.
    fn ask_owners_except(&mut self, skipped: Option<NodeId>) -> bool {
        let Self { dispatcher, key, .. } = *self;
        let worker = dispatcher.worker();
        let me = dispatcher.me();
        let mut owners = dispatcher.serving_owners(key.hash());
        owners.retain(|&mut node| {
            Some(node) != skipped && !self.is_asking(node) && !self.unreadable.contains(&node)
        });
        let may_use_own = owners.contains(&me)
            && worker.router().is_up_to_date(worker.now())
            && worker.router().may_read_copy(key.hash());
        owners.retain(|&mut node| (node == me) == may_use_own);
        if owners.is_empty() {
            return false;
        }
        worker.counters().reads_hedged.add(dispatcher.requests().open_of(key).count() as u64);
        let attempts = owners.into_iter().map(|node| dispatcher.ask(key, node, Role::HedgedRead));
        self.attempts.extend(attempts);
        true
    }
}

/// Whether the reads in a call should no longer count on its node. If not, the batch is polled again
/// when that may have changed. A node that answers other calls is only busy, and asking further
/// nodes would just add load.
pub(super) fn is_late(dispatcher: &Dispatcher, call: &ExecuteCall) -> bool {
    let clock = dispatcher.clock();
    let worker = dispatcher.worker();
    let CallTarget { node, only_reads, .. } = call.target();
    let due = match call.patience() {
        Patience::Since(sent) if only_reads => sent.after_ms(worker.rpc().hedge_after_ms(node)),
        Patience::Until(due) => due,
        patience => return patience == Patience::Over,
    };
    call.set_patience(Patience::Until(due));
    if !clock.has_reached(due) {
        return false;
    }
    let now = clock.now();
    let hedge_ms = worker.rpc().hedge_after_ms(node);
    let allowance_ms = if now > due.after_ms(LATE_CHECK_MS) { 3 * HEDGE_MS.start() } else { 0 };
    if worker.rpc().is_silent_for(node, hedge_ms + allowance_ms, now) {
        worker.rpc().record_timeout(node, now - Duration::from_millis(hedge_ms));
        call.set_patience(Patience::Over);
        return true;
    }
    call.set_patience(Patience::Until(now.after_ms(hedge_ms)));
    clock.has_reached(now.after_ms(hedge_ms))
}
