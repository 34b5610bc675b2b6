//! Lets the cluster go on without a silent node after a fifth of a second, instead of waiting for gossip.
//!
//! Suppose that A freezes. Its replica B could take over at once, and journal what A misses. But A may wake up
//! at any moment and answer a read from its own memory, so B has to know that A won't. Gossip and the
//! [peer leases](super::leases) take seconds to establish that, and cannot be much faster, because every node
//! exchanges them with every other one.
//!
//! So each node also holds a short lease from two **watchers**, and answers nothing without it. A lease from
//! *either* watcher is enough, and a **fence** takes *both*:
//!
//! 1. A's lease from its watcher V is about to expire. V holds a roll call, to see whether only A is silent.
//! 2. The lease expires. V promises never to renew it, and tells the other watcher, W.
//! 3. Any lease from W has expired too. W makes the same promise, and sends the fence to all nodes.
//!
//! A fence proves the same as the exit of a process: this generation of A answers nothing any more. So the nodes
//! treat it alike. They report A to gossip as down and end its peer leases, and A rejoins when it wakes up.
//!
//! With a single watcher, its failure would stop A. And if any two nodes could fence A, a lease would need nearly
//! all of them. [`holder`] explains how A replaces its watchers, and [`watcher`] when a fence is worth having.
//! Nothing here does I/O or reads a clock.

mod duration;
mod holder;
#[cfg(test)]
mod model;
mod watcher;

use holder::HeldWatcherLease;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::{FencingMessage, NodeGeneration};
use std::time::Duration;
use watcher::{LeaseWatcher, RollCallReply};

/// The two nodes that may fence a third. A watcher that restarts has a new generation and counts as a different
/// watcher, so it need not remember what it has granted.
pub(crate) type WatcherPair = [NodeGeneration; 2];

/// What fencing has to know about the cluster.
pub(crate) trait FencingContext {
    fn me(&self) -> NodeGeneration;

    /// The generation of another node, unless it is down.
    fn live_generation(&self, node: NodeId) -> Option<u64>;

    /// The generation of another node, even if it is down.
    fn generation(&self, node: NodeId) -> Option<u64>;

    fn live_peers(&self) -> Vec<NodeId>;

    /// Whether the nodes for which `is_present` returns true can take over all the work of `node`.
    fn can_take_over_from(&self, node: NodeId, is_present: &dyn Fn(NodeId) -> bool) -> bool;
}

/// The messages to send and the fences to apply after a step of the protocol.
#[derive(Debug, Default)]
pub(crate) struct FencingOutput {
    pub(crate) messages: Vec<(NodeId, FencingMessage)>,
    /// The nodes that have been fenced, and can no longer answer requests.
    pub(crate) fenced: Vec<NodeGeneration>,
}

/// One node's part in fencing: as the holder of its own lease, and as a watcher of others.
#[derive(Debug)]
pub(crate) struct Fencing {
    lease: HeldWatcherLease,
    watcher: LeaseWatcher,
}

impl Fencing {
    /// `peer_lease_max` is the longest that a [peer lease](super::leases) lasts.
    pub(crate) fn new(peer_lease_max: Duration) -> Self {
        Self {
            lease: HeldWatcherLease::new(peer_lease_max),
            watcher: LeaseWatcher::new(peer_lease_max),
        }
    }

    pub(crate) fn lease(&self) -> &HeldWatcherLease {
        &self.lease
    }

    pub(crate) fn lease_mut(&mut self) -> &mut HeldWatcherLease {
        &mut self.lease
    }

    /// When [`Self::advance`] is next needed.
    pub(crate) fn next_timeout(&self) -> Option<Timestamp> {
        self.lease.next_timeout().into_iter().chain(self.watcher.next_timeout()).min()
    }

    /// Sends the renewals, roll calls and fences that are due.
    pub(crate) fn advance(
        &mut self,
        facts: &impl FencingContext,
        now: Timestamp,
        out: &mut FencingOutput,
    ) {
        self.lease.advance(facts, now, out);
        self.watcher.advance(facts, self.roll_call_reply(now), now, out);
    }

    /// This node's own answer to a roll call.
    fn roll_call_reply(&self, now: Timestamp) -> RollCallReply {
        RollCallReply {
            requested_at: now,
            has_lease: now < self.lease.expires_at(),
            duration: self.lease.duration(),
        }
    }

    /// Handles a message from another node. `now` must not be earlier than its arrival, because a watcher counts
    /// the lease that it grants from `now`.
    pub(crate) fn handle_message(
        &mut self,
        from: NodeId,
        message: FencingMessage,
        facts: &impl FencingContext,
        now: Timestamp,
        out: &mut FencingOutput,
    ) {
        let Some(generation) = facts.live_generation(from) else { return };
        self.lease.record_message();
        match message {
            FencingMessage::Renew(renewal) if renewal.generation == generation => {
                self.watcher.handle_renewal(from, renewal, facts, now, out);
            }
            FencingMessage::Renew(_) => {}
            FencingMessage::Renewed(answer) => self.lease.handle_answer(from, answer, now),
            FencingMessage::RollCall { request_sent_ms } => {
                let RollCallReply { has_lease, duration, .. } = self.roll_call_reply(now);
                let duration_ms = duration.as_millis() as u32;
                out.messages.push((
                    from,
                    FencingMessage::Present { request_sent_ms, has_lease, duration_ms },
                ));
            }
            FencingMessage::Present { request_sent_ms, has_lease, duration_ms } => {
                let requested_at = Timestamp::from_unix_ms(request_sent_ms);
                let duration = Duration::from_millis(duration_ms.into());
                self.watcher.handle_roll_call_reply(
                    from,
                    RollCallReply { requested_at, has_lease, duration },
                );
            }
            FencingMessage::Promise { lease, watcher_generation } => {
                // Ignore a promise that was addressed to an earlier generation of this node, because the current
                // generation may not know which leases that one granted.
                if watcher_generation == facts.me().generation {
                    self.watcher.handle_promise(lease, facts, now, out);
                }
            }
            FencingMessage::Fence(lease) => {
                if self.watcher.accepts_fence(lease) {
                    out.fenced.push(lease.holder.into());
                }
            }
        }
        self.advance(facts, now, out);
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.watcher.forget(node);
    }
}
