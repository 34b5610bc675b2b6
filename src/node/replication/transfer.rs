//! Slot transfers: scans the memory, and sends other nodes the items that they lack. The receiver
//! keeps anything newer. One pass serves all nodes that wait when it begins. The total rate adapts
//! so that clients do not notice.
//!
//! A pass is as slow as its slowest receiver. A node that missed a few writes must not wait for a
//! node that is being filled, so several passes may run at once.
//!
//! Tombstones are sent first and without a rate limit. They expire after a while, and a node that
//! missed one would bring the deleted item back.
//!
//! Bulk data would delay the requests on a shared link. So transfers use a link of their own if the
//! other node has an address for it.

use super::in_flight::InFlight;
use super::transfer_rate::TransferRate;
use crate::peers::batch::OutgoingBatch;
use crate::peers::transfers::{RecordKind, TransferOutcome, TransferProgress, TransferScope};
use crate::router::Router;
use crate::shared::Shared;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_store::FullWalk;
use ringcached_transport::peers::LaneLinks;
use ringcached_wire::BULK_LANE;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// Maximum store regions that one step of a slot transfer scans to find something to send: some
/// milliseconds.
const TRANSFER_SCANS_MAX: usize = 32;

/// Maximum transfer passes over the memory at a time.
const PASSES_MAX: usize = 4;

/// Milliseconds that a transfer waits for a link of its own. After that it shares the main link.
const BULK_LINK_MS: u64 = 1000;

/// Milliseconds that an idle transfer link is kept.
const BULK_LINK_PAUSE_MS: u64 = 10_000;

/// When to call [`SlotTransfer::step`] again. Earlier times are less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NextStep {
    /// At once, after other tasks have run.
    AtOnce,
    /// After this time, or when the waker is woken.
    After(Duration),
    /// When the waker is woken.
    WhenWoken,
}

/// The interval at which open and awaited links are checked. A new link also wakes the thread.
const LINK_CHECK: Duration = Duration::from_millis(100);

/// Sends other nodes the items that they lack. Belongs to the transfer thread.
pub struct SlotTransfer {
    router: Router,
    /// The links for slot transfers. Without them, all messages use the first link to a node.
    links: Option<Arc<LaneLinks>>,
    rate: TransferRate,
    /// Transfers that wait for their link, and the time of their request.
    waiting: BTreeMap<NodeId, (TransferScope, Timestamp)>,
    passes: Vec<TransferPass>,
    /// Nodes with an open link, and the time of its last use.
    open_links: BTreeMap<NodeId, Timestamp>,
}

/// One scan of this node's memory for some receivers.
struct TransferPass {
    scopes: BTreeMap<NodeId, TransferScope>,
    /// Receivers that have refused or not answered a message.
    failures: BTreeMap<NodeId, TransferOutcome>,
    walk: FullWalk,
    /// The kind of records that the current scan looks for.
    kind: RecordKind,
    /// The scan has covered the whole memory.
    is_scanned: bool,
    sent: InFlight,
    began: Duration,
}

impl SlotTransfer {
    /// Creates the sender of a node's slot transfers. Without `links` it uses those of the
    /// controller.
    #[must_use]
    pub fn new(shared: &Arc<Shared>, links: Option<Arc<LaneLinks>>) -> Self {
        Self {
            router: Router::new(shared, shared.transfer_worker()),
            links,
            rate: TransferRate::new(shared.settings.move_limit),
            waiting: BTreeMap::new(),
            passes: Vec::new(),
            open_links: BTreeMap::new(),
        }
    }

    /// Continues all transfers. Returns when to call it again.
    pub fn step(&mut self, now: Timestamp, waker: &Waker) -> NextStep {
        self.update_links(now);
        self.begin(now);
        let has_links = !self.waiting.is_empty() || !self.open_links.is_empty();
        let mut next_step =
            if has_links { NextStep::After(LINK_CHECK) } else { NextStep::WhenWoken };
        if self.passes.is_empty() {
            return next_step;
        }
        self.rate.adapt(&self.router.cluster().wait_times, self.router.shared().elapsed());
        self.router.cluster().transfers.set_bytes_per_s(self.rate.bytes_per_s());
        let mut passes = std::mem::take(&mut self.passes);
        passes.retain_mut(|pass| {
            self.reap(pass, now, waker);
            next_step = next_step.min(self.send_next(pass, now, waker));
            let is_over = pass.is_scanned && pass.sent.is_empty() || pass.scopes.is_empty();
            if is_over {
                self.end(pass, now);
                next_step = NextStep::AtOnce;
            }
            !is_over
        });
        if !passes.is_empty() {
            // Each pass comes first once, and may then send as much as the rate allows.
            passes.rotate_left(1);
        }
        self.passes = passes;
        if self.passes.is_empty() {
            self.router.cluster().transfers.set_bytes_per_s(None);
        }
        next_step
    }

    /// Reports the results of a pass whose messages were all answered.
    fn end(&mut self, pass: &TransferPass, now: Timestamp) {
        for &to in pass.scopes.keys() {
            self.open_links.entry(to).and_modify(|last| *last = now);
            let failure = pass.failures.get(&to).copied();
            let outcome = failure.unwrap_or(TransferOutcome::Done);
            self.report(to, outcome, now);
        }
    }

    fn report(&self, to: NodeId, outcome: TransferOutcome, now: Timestamp) {
        self.router.cluster().transfers.end(to);
        self.router.cluster().stale.end_transfer(to, outcome, now);
    }

    /// Opens links for new transfers, and closes links that were idle for long.
    fn update_links(&mut self, now: Timestamp) {
        for (to, scope) in self.router.cluster().transfers.take_requested() {
            let address =
                self.router.cluster().bulk_address(to).filter(|_| self.router.has_items());
            if let (Some(links), Some((address, generation))) = (&self.links, address) {
                links.add_peer(to, BULK_LANE, address, generation);
                self.open_links.insert(to, now);
            }
            self.waiting.insert(to, (scope, now));
        }
        let is_in_use = |node: &NodeId| {
            self.waiting.contains_key(node)
                || self.passes.iter().any(|pass| pass.scopes.contains_key(node))
        };
        self.open_links.retain(|node, last| {
            let stays = is_in_use(node) || !is_past(*last, BULK_LINK_PAUSE_MS, now);
            if let Some(links) = self.links.as_ref().filter(|_| !stays) {
                links.disconnect_lane(*node, BULK_LANE);
            }
            stays
        });
    }

    /// Begins a pass for all receivers whose link is ready or has timed out.
    fn begin(&mut self, now: Timestamp) {
        if self.passes.len() >= PASSES_MAX {
            return;
        }
        let cluster = self.router.cluster();
        let open_links = &self.open_links;
        let is_ready = |&(node, (_, since)): &(&NodeId, &(TransferScope, Timestamp))| {
            let is_link_pending =
                open_links.contains_key(node) && !is_past(*since, BULK_LINK_MS, now);
            !is_link_pending || cluster.has_bulk_link(*node)
        };
        let ready = self.waiting.iter().filter(is_ready).map(|(&node, _)| node);
        let ready: Vec<NodeId> = ready.collect();
        let slots = |node| Some((node, self.waiting.remove(&node)?.0));
        let scopes: BTreeMap<NodeId, TransferScope> = ready.into_iter().filter_map(slots).collect();
        if !scopes.is_empty() {
            let began = self.router.shared().elapsed();
            if self.passes.is_empty() {
                self.rate.begin(&self.router.cluster().wait_times, began);
            }
            let progress =
                scopes.iter().map(|(&to, scope)| TransferProgress::new(to, scope.stale.len()));
            self.router.cluster().transfers.begin(progress);
            self.passes.push(TransferPass {
                scopes,
                failures: BTreeMap::new(),
                walk: FullWalk::default(),
                kind: RecordKind::Tombstones,
                is_scanned: false,
                sent: InFlight::default(),
                began,
            });
        }
    }

    /// Handles the outcomes of sent messages.
    fn reap(&self, pass: &mut TransferPass, now: Timestamp, waker: &Waker) {
        for (to, outcome) in pass.sent.reap(waker) {
            let worst = pass.failures.entry(to).or_insert(outcome);
            *worst = outcome.max(*worst);
        }
        pass.scopes.retain(|&to, _| {
            let is_lost = pass.failures.get(&to) == Some(&TransferOutcome::Lost);
            let stays = !is_lost && self.router.is_live(to);
            if !stays {
                self.report(to, TransferOutcome::Lost, now);
            }
            stays
        });
    }

    /// Sends one message, if the window and the rate allow it.
    fn send_next(&mut self, pass: &mut TransferPass, now: Timestamp, waker: &Waker) -> NextStep {
        let at = self.router.shared().elapsed();
        // If few items match, large parts of the memory must be scanned for one message.
        for _ in 0..TRANSFER_SCANS_MAX {
            if pass.is_scanned || pass.sent.are_full() {
                return NextStep::WhenWoken;
            }
            if pass.kind == RecordKind::Items {
                if self.router.cluster().transfers.is_paused() {
                    return NextStep::WhenWoken;
                }
                let wait = self.rate.wait(at);
                if !wait.is_zero() {
                    return NextStep::After(wait);
                }
            }
            let batch = self.gather(pass, now, at);
            if batch.is_empty() {
                continue;
            }
            let bytes = batch.bytes;
            self.rate.take(bytes, at);
            self.router.cluster().transfers.count(&batch.calls);
            let sent = self.router.send(batch, now);
            // This registers the waker for the end of the call. If the call is already over, it
            // could not be sent.
            let is_over = sent.completion.is_over(waker);
            pass.sent.push(sent, if is_over { 0 } else { bytes });
            // One message for each step: it leaves while it is still in the cache.
            return NextStep::AtOnce;
        }
        NextStep::AtOnce
    }

    /// Scans the next part of the memory, and gathers one message for each receiver.
    fn gather(&self, pass: &mut TransferPass, now: Timestamp, at: Duration) -> OutgoingBatch {
        let mut batch = OutgoingBatch::for_transfer();
        let is_over = !self.router.gather(&mut pass.walk, pass.kind, now, &pass.scopes, &mut batch);
        match (pass.kind, is_over) {
            (RecordKind::Tombstones, false) => {}
            (RecordKind::Tombstones, true) => {
                pass.walk = FullWalk::default();
                pass.kind = RecordKind::Items;
            }
            (RecordKind::Items, _) => {
                pass.is_scanned = is_over;
                let done =
                    if is_over { 1.0 } else { self.router.shared().store.walked(&pass.walk) };
                self.router.cluster().transfers.update_progress(
                    pass.scopes.keys(),
                    done,
                    at.saturating_sub(pass.began),
                );
            }
        }
        batch.wait_for_all();
        batch
    }
}

fn is_past(since: Timestamp, ms: u64, now: Timestamp) -> bool {
    now.unix_ms() >= since.unix_ms() + ms
}
