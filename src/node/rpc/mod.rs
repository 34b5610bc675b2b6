//! The calls that one thread makes to other nodes, with their timers and the memory for their
//! replies.
//!
//! Nothing here takes a lock that another worker takes. Each thread has its own copy of the list of
//! peers, and its own link to each of them. The calls on a link are behind a lock only because the
//! control thread has to end them when their node dies.

pub(crate) mod reply_memory;
pub(crate) mod timers;

use crate::peers::ClusterPeers;
use crate::peers::calls::Call;
use crate::peers::completion::{CallOutcome, Completion};
use crate::peers::copies::{Cargo, CopyBatch, SentCopies};
use crate::peers::directory::PeerMap;
use crate::peers::latency::HEDGE_MS;
use crate::peers::mirror_holders::Holding;
use crate::peers::peer::{Peer, failed};
use crate::peers::readers::HeldCall;
use crate::shared::Shared;
use bytes::Bytes;
use reply_memory::ReplyMemory;
use ringcached_links::{CALL_MS, Link, SendRefused};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_store::IN_FLIGHT_MS;
use ringcached_sync::Subscriber;
use ringcached_wire::{Execute, Invalidate, Message, Replicate};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use timers::WorkerTimers;

// An acknowledged write has reached all owners within the time of one call.
const _: () = assert!(CALL_MS <= IN_FLIGHT_MS);

/// One thread's calls to other nodes.
pub(crate) struct Rpc {
    shared: Arc<Shared>,
    lane: usize,
    peers: RefCell<Subscriber<PeerMap>>,
    timers: Rc<WorkerTimers>,
    reply_memory: ReplyMemory,
    /// Nodes that have let a deadline pass, each with a time since which it has been silent.
    timed_out: RefCell<BTreeMap<NodeId, Timestamp>>,
}

impl Rpc {
    pub(crate) fn new(shared: &Arc<Shared>, worker: usize) -> Self {
        Self {
            shared: Arc::clone(shared),
            lane: shared.lane(worker),
            peers: RefCell::new(shared.cluster.peers.subscribe()),
            timers: Rc::default(),
            reply_memory: ReplyMemory::new(&shared.buffers),
            timed_out: RefCell::default(),
        }
    }

    pub(crate) fn timers(&self) -> &Rc<WorkerTimers> {
        &self.timers
    }

    pub(crate) fn reply_memory(&self) -> &ReplyMemory {
        &self.reply_memory
    }

    /// Calls a node. `message` makes the message for a call number.
    pub(crate) fn call<'m>(
        &self,
        to: NodeId,
        now: Timestamp,
        message: impl FnOnce(u32) -> Message<'m>,
    ) -> Arc<Completion> {
        let completion = Arc::new(Completion::for_all(1));
        let call = Call::awaited_by(&completion, 0, now);
        self.send(to, call, |number, link| send(link, &message(number), &[]));
        completion
    }

    /// Asks a node to execute requests. `large_values` are those in the requests that need not be
    /// copied.
    pub(crate) fn execute(
        &self,
        to: NodeId,
        now: Timestamp,
        requests: Execute<'_>,
        large_values: &[Bytes],
    ) -> Arc<Completion> {
        let completion = Arc::new(Completion::for_all(1));
        let call = Call { has_requests: true, ..Call::awaited_by(&completion, 0, now) };
        // After a partition, the node may not have heard yet of what this one's clients have written.
        if !self.cluster().trust.includes(to) {
            call.end(CallOutcome::Unsent);
            return completion;
        }
        self.send(to, call, |call, link| {
            send(link, &Message::Execute(Execute { call, ..requests }), large_values)
        });
        completion
    }

    /// Sends copies of items to their other owners, and invalidates their mirrors. They were read
    /// after the report on epochs with this `sequence`.
    pub(crate) fn replicate(&self, batch: &CopyBatch, sequence: u64, now: Timestamp) -> SentCopies {
        let sent = SentCopies::new(batch, now);
        let is_awaited = !sent.completion.is_complete();
        for (number, copies) in (0..).zip(batch.calls()) {
            let to = copies.receiver();
            let call = Call::awaited_by(&sent.completion, number, now);
            match copies.cargo() {
                Cargo::Items => {
                    let call =
                        Call { keys: copies.keys(), is_optional: copies.is_optional(), ..call };
                    self.send(to, call, |call, link| {
                        let (items, large_values) = copies.items(now);
                        let floor = self.shared.store.flush_floor(now).0;
                        let current_until = batch
                            .current_until()
                            .unwrap_or_else(|| self.shared.store.delivered_until(now))
                            .0;
                        let message = Message::Replicate(Replicate {
                            call,
                            floor,
                            current_until,
                            sequence,
                            items,
                        });
                        if is_awaited || !large_values.is_empty() {
                            send(link, &message, &large_values)
                        } else {
                            // Copies that no client waits for can share a packet with later messages.
                            link.send_deferred(|frame| message.encode(frame))
                        }
                    });
                }
                Cargo::Invalidations => self.invalidate(to, copies.holdings(), call),
                Cargo::Journal => {
                    let (completion, number) = call.waiter;
                    let call = HeldCall::new(completion, number, CallOutcome::Accepted);
                    self.cluster().journal.add(copies.journaled(), None, Some((to, call)));
                }
                Cargo::Nothing => {
                    let (completion, number) = call.waiter;
                    let call = HeldCall::new(completion, number, CallOutcome::PeerDown);
                    self.cluster().readers.end_with_lease(to, call);
                }
            }
        }
        sent
    }

    fn invalidate(&self, to: NodeId, holdings: &[Holding], call: Call) {
        let hashes: Vec<u8> = holdings.iter().flat_map(|it| it.hash().0.to_le_bytes()).collect();
        self.send(to, Call { holdings: holdings.to_vec(), ..call }, |call, link| {
            send(link, &Message::Invalidate(Invalidate { call, hashes: &hashes }), &[])
        });
    }

    /// Handles the reply to a call.
    pub(crate) fn answered(&self, link: &Link, call: u32, outcome: CallOutcome, now: Timestamp) {
        let answered = self.with_peer(link.node(), |peer| peer.answered(link, call, outcome, now));
        self.cluster().close_breaker(link.node());
        match answered.unwrap_or(Ok(Vec::new())) {
            Ok(invalidated) => {
                for holding in invalidated {
                    self.cluster().mirror_holders.remove(holding);
                }
            }
            Err(failed) => self.cluster().settle(link.node(), failed),
        }
    }

    /// Notes that a part of a reply has arrived, so the peer is neither slow nor silent.
    pub(crate) fn note_progress(&self, link: &Link, now: Timestamp) {
        self.with_peer(link.node(), |peer| peer.note_progress(link, now));
    }

    /// How long a read waits for a node before it asks another owner.
    pub(crate) fn hedge_after_ms(&self, node: NodeId) -> u64 {
        self.with_peer(node, Peer::hedge_after_ms).unwrap_or(*HEDGE_MS.start())
    }

    /// Whether a node has sent this thread nothing for this long.
    pub(crate) fn is_silent_for(&self, node: NodeId, ms: u64, now: Timestamp) -> bool {
        self.with_peer(node, |peer| peer.is_slow(self.lane, now, ms)).unwrap_or(true)
    }

    /// Notes that a wait for a node has ended at its deadline. That counts as long as the node has
    /// sent nothing since this time.
    pub(crate) fn note_timeout(&self, node: NodeId, since: Timestamp) {
        let mut timed_out = self.timed_out.borrow_mut();
        timed_out.retain(|&node, &mut since| self.has_waited_since(node, since));
        timed_out.entry(node).or_insert(since);
    }

    /// Whether a node has let a deadline pass, and has still not answered anything. The calls in
    /// flight show when it does.
    pub(crate) fn is_timing_out(&self, node: NodeId) -> bool {
        let since = self.timed_out.borrow().get(&node).copied();
        since.is_some_and(|since| self.has_waited_since(node, since))
    }

    fn has_waited_since(&self, node: NodeId, since: Timestamp) -> bool {
        self.with_peer(node, |peer| peer.has_waited_since(self.lane, since)).unwrap_or(false)
    }

    /// Looks at a peer, if this thread has a link to it.
    pub(crate) fn with_linked_peer<R>(
        &self,
        node: NodeId,
        visit: impl FnOnce(&Peer) -> R,
    ) -> Option<R> {
        self.with_peer(node, |peer| peer.is_linked_on(self.lane).then(|| visit(peer)))?
    }

    fn with_peer<R>(&self, node: NodeId, visit: impl FnOnce(&Peer) -> R) -> Option<R> {
        self.peers.borrow_mut().view().get(&node).map(|peer| visit(peer))
    }

    fn send(
        &self,
        to: NodeId,
        call: Call,
        send: impl FnOnce(u32, &Link) -> Result<(), SendRefused>,
    ) {
        let result = match self.peers.borrow_mut().view().get(&to) {
            Some(peer) => peer.call(self.lane, call, send),
            None => Err(failed(call, CallOutcome::Unsent)),
        };
        if let Err(failed) = result {
            self.cluster().settle(to, failed);
        }
    }

    fn cluster(&self) -> &ClusterPeers {
        &self.shared.cluster
    }
}

/// Sends a message at once. One with `large_values` shares their memory, and later messages may
/// overtake it.
pub(crate) fn send(
    link: &Link,
    message: &Message<'_>,
    large_values: &[Bytes],
) -> Result<(), SendRefused> {
    if large_values.is_empty() {
        link.send(|frame| message.encode(frame))
    } else {
        link.send_large(message.encode_sharing(large_values))
    }
}
