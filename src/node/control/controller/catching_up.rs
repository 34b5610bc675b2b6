//! Keeps track of who may have missed which writes: this node while it catches up, and other nodes
//! while they do not serve.

use super::effects::{ControlEffect, EffectQueue};
use super::knowledge::Knowledge;
use super::peer_syncs::SyncInput;
use super::witnesses::{OwnerMemory, Witnesses};
use crate::peer_server::executor::SyncedBy;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{ClusterView, Member, Members};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_wire::NodeGeneration;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// Decides which of its old items this node may keep when it returns.
pub(super) struct CatchUp {
    shared: Arc<Shared>,
    router: Rc<Router>,
    /// None while this node executes.
    witnesses: Option<Witnesses>,
    /// The nodes that did not execute when this one last did, each with its generation and the time at
    /// which it had last begun to serve.
    idle_peers: BTreeMap<NodeId, IdlePeer>,
    /// Peers that have told the present generation of this node that they have never served, each
    /// with its own generation.
    never_served: BTreeMap<NodeId, u64>,
    /// Peers that have served in a minority together with this node, and so have missed the same writes.
    fellows: BTreeSet<NodeId>,
}

impl CatchUp {
    pub(super) fn new(shared: &Arc<Shared>, router: &Rc<Router>) -> Self {
        Self {
            shared: Arc::clone(shared),
            router: Rc::clone(router),
            witnesses: None,
            idle_peers: BTreeMap::new(),
            never_served: BTreeMap::new(),
            fellows: BTreeSet::new(),
        }
    }

    /// Notes what this node has when it starts to join, or stops executing.
    pub(super) fn begin(&mut self, known: &Knowledge) {
        if self.witnesses.is_some() {
            return;
        }
        let store = &self.shared.store;
        let now = self.shared.now();
        let newest = store.last_version();
        store.forgotten().freeze(newest);
        self.witnesses = Some(if known.own().has_served() {
            Witnesses::at_step_down(newest, now)
        } else {
            // A warm file says what was forgotten in the slots that its node served.
            let has_forgotten = |&slot: &u32| store.forgotten().highest(slot) > Version::ZERO;
            self.shared.cluster.stale.note_served((0..store.slots()).filter(has_forgotten));
            Witnesses::at_start(newest, now)
        });
    }

    /// Notes that other nodes may have continued without this one.
    pub(super) fn note_own_absence(&mut self, known: &Knowledge) {
        self.begin(known);
        self.shared.cluster.transfers.note_absence();
        if let Some(witnesses) = &mut self.witnesses {
            witnesses.note_absence(self.shared.now());
        }
    }

    /// Notes that this node executes for the slots of the present view, if it does.
    pub(super) fn note_serving(&mut self, known: &Knowledge) {
        if known.lifecycle().executes() {
            if let Some(witnesses) = self.witnesses.take() {
                witnesses.finish(&self.shared.store);
                self.shared.store.forgotten().thaw();
                // A node that was in sync with this one has missed whatever this one had missed.
                self.shared
                    .cluster
                    .stale
                    .backdate_absences(|node| self.router.replica().executes(node));
            }
            self.shared.cluster.stale.note_served(self.router.replica().slots_of(known.me()));
        }
    }

    /// Notes that the present view has the first ring of this process. If no node executes in it, the
    /// whole cluster starts.
    pub(super) fn note_first_ring(&mut self) {
        if let Some(witnesses) = &mut self.witnesses
            && !self.router.replica().has_executor()
        {
            witnesses.note_cold_start();
        }
    }

    /// Notes the absence of each node that does not execute in the view that is about to be published.
    pub(super) fn note_absences(&mut self, view: &ClusterView, known: &Knowledge) {
        let cluster = &self.shared.cluster;
        let in_sync_until = cluster.in_sync_until();
        for (index, &node) in (0..).zip(view.nodes()) {
            if node != known.me() && !view.roster().executes(index) {
                // A node that this one has not seen serving may have been away for any time.
                let since = if self.router.replica().executes(node) {
                    in_sync_until
                } else {
                    Version::ZERO
                };
                cluster.stale.begin_absence(node, since);
            }
        }
        // After a stall, news is about the time in which this node was away.
        if known.lifecycle().executes() && cluster.may_execute(self.shared.now()) {
            // In a minority, the nodes that seem down are those that have continued.
            let has_majority = known.has_majority(|member| known.is_on_own_side(member));
            if has_majority {
                self.fellows.clear();
            } else if !known.has_majority(Member::is_live) {
                self.fellows
                    .retain(|&node| known.members().find(node).is_some_and(Member::is_live));
                self.fellows.extend(known.membership().serving_others());
            }
            let idle_peer = |(index, &node): (u16, &NodeId)| {
                let peer = if has_majority || view.roster().keeps_copies(index) {
                    let last = LastService::of(known.members(), node);
                    IdlePeer { last, is_out_of_sight: false }
                } else {
                    IdlePeer { is_out_of_sight: true, ..*self.idle_peers.get(&node)? }
                };
                Some((node, peer))
            };
            let idle = (0..).zip(view.nodes()).filter(|&(index, _)| !view.roster().executes(index));
            self.idle_peers = idle.filter_map(idle_peer).collect();
            let behind = self.idle_peers.iter().filter(|&(&node, peer)| {
                !peer.is_out_of_sight && !known.membership().is_live(node)
            });
            cluster.stale.set_left_behind(behind.map(|(&node, _)| node).collect());
        }
    }

    /// Counts a peer that has synced this node as a witness, if it has kept its memory.
    pub(super) fn note_synced_by(&mut self, node: NodeId, by: &SyncedBy, known: &Knowledge) {
        let has_served = known.members().current_info(node).is_some_and(|it| it.serves_since > 0);
        if let Some(witnesses) = &mut self.witnesses
            && has_served
            && by.ring == known.ring_fingerprint()
        {
            witnesses.add(node);
        }
    }

    pub(super) fn note_never_served(&mut self, peer: NodeGeneration) {
        self.never_served.insert(peer.node, peer.generation);
    }

    /// Drops what peers have told the previous generation of this node.
    pub(super) fn note_new_generation(&mut self) {
        self.never_served.clear();
    }

    /// Forgets a node that is no longer a member.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.never_served.remove(&node);
        self.fellows.remove(&node);
    }

    /// What another node knows of the writes that this one has missed. Gossip is no proof that a node
    /// is empty: after a stall, it may be from before the node was filled.
    fn memory_of(&self, node: NodeId, members: &Members) -> OwnerMemory {
        let member = members.find(node).filter(|member| member.is_live());
        let is_idle = |peer: &IdlePeer| peer.is_still_idle(members, node);
        match member.and_then(Member::current_info) {
            Some(info) if info.serves_since > 0 => OwnerMemory::Kept,
            _ if self.idle_peers.get(&node).is_some_and(is_idle) => OwnerMemory::Idle,
            Some(info) if self.never_served.get(&node) == Some(&info.generation) => {
                OwnerMemory::Gone
            }
            _ => OwnerMemory::Unknown,
        }
    }

    /// Returns whether this node may sync others. A node that has lost its memory takes every item
    /// that it is offered, so this one must first have decided which of its own it drops.
    pub(super) fn judge_items_before_sync(
        &mut self,
        input: SyncInput,
        known: &Knowledge,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> bool {
        let has_doubts = self.witnesses.as_ref().is_some_and(Witnesses::may_have_old_items);
        let is_catching_up = has_doubts && known.lifecycle().join().is_some();
        let Some(rings) = known.rings().filter(|_| is_catching_up) else { return true };
        let peers = known.required_syncs(now);
        let memory_of = |node| self.memory_of(node, known.members());
        if peers.iter().any(|&node| memory_of(node) == OwnerMemory::Unknown) {
            return false;
        }
        let has_empty_peer = peers.iter().any(|&node| memory_of(node) != OwnerMemory::Kept);
        let mut owners = rings.read_nodes().iter().filter(|node| node.id != known.me());
        if has_empty_peer && owners.any(|node| memory_of(node.id) == OwnerMemory::Unknown) {
            if !has_heard_of_all_live_nodes(known) || input.is_in_doubt {
                return false;
            }
            self.give_up_on_silent_witnesses(known, out);
        }
        true
    }

    /// Looks for slots without a witness, while nodes that seem down may still answer.
    pub(super) fn check_witnesses(&mut self, known: &Knowledge, out: &mut EffectQueue) {
        self.find_lost_slots(|_| SyncOutlook::MayArrive, known, out);
    }

    /// Looks for slots without a witness, and no longer counts on nodes that have not answered. A
    /// peer whose sync this node still waits for will answer before this node serves.
    pub(super) fn give_up_on_silent_witnesses(&mut self, known: &Knowledge, out: &mut EffectQueue) {
        let reachable = known.required_syncs(self.shared.now());
        let outlook = |node| match (reachable.contains(&node), known.is_synced_by(node)) {
            (false, _) => SyncOutlook::Unreachable,
            (true, false) => SyncOutlook::MayArrive,
            (true, true) => SyncOutlook::Arrived,
        };
        self.find_lost_slots(outlook, known, out);
    }

    fn find_lost_slots(
        &mut self,
        outlook: impl Fn(NodeId) -> SyncOutlook,
        known: &Knowledge,
        out: &mut EffectQueue,
    ) {
        let is_joining = known.lifecycle().join().is_some();
        let Some(mut witnesses) = self.witnesses.take_if(|_| is_joining) else { return };
        let doubted = self.doubted_fellows(known);
        for &node in &doubted {
            witnesses.remove(node);
        }
        let is_surely_idle = |node| {
            let peer = self.idle_peers.get(&node);
            peer.is_some_and(|it| !it.is_out_of_sight && it.is_still_idle(known.members(), node))
        };
        let memory = |node| match self.memory_of(node, known.members()) {
            OwnerMemory::Unknown if outlook(node) != SyncOutlook::MayArrive => OwnerMemory::Gone,
            OwnerMemory::Kept if doubted.contains(&node) => OwnerMemory::Idle,
            // This node is going to serve without having heard what that one knows.
            OwnerMemory::Kept if outlook(node) == SyncOutlook::Unreachable => {
                if is_surely_idle(node) { OwnerMemory::Idle } else { OwnerMemory::Gone }
            }
            memory => memory,
        };
        let store = &self.shared.store;
        let mut reader = self.shared.view.reader();
        let slots = witnesses.find_lost_slots(reader.view(), known.me(), store, memory);
        self.witnesses = Some(witnesses);
        if slots > 0 {
            let percent = (slots as usize * 100).div_ceil(store.slots() as usize);
            out.push(ControlEffect::LogUnconfirmed(percent));
        }
    }

    /// The fellows, if there turns out to be another side. Without one, the other nodes have simply died.
    fn doubted_fellows(&self, known: &Knowledge) -> BTreeSet<NodeId> {
        let has_other_side = known.membership().live_others().into_iter().any(|node| {
            !self.fellows.contains(&node)
                && self.memory_of(node, known.members()) == OwnerMemory::Kept
        });
        if has_other_side { self.fellows.clone() } else { BTreeSet::new() }
    }

    /// Continues to drop the items that no witness can confirm.
    pub(super) fn drop_unconfirmed(&mut self) {
        if let Some(witnesses) = &mut self.witnesses {
            self.shared.cluster.sync_counters.count_dropped(
                witnesses.step(&self.shared.store, self.shared.cluster.in_sync_until()),
            );
        }
    }

    pub(super) fn has_unconfirmed_items(&self) -> bool {
        self.witnesses.as_ref().is_some_and(Witnesses::is_dropping)
    }
}

/// A peer that serves lists the live nodes at the end of its sync. Without such a peer, they have a
/// while to answer.
fn has_heard_of_all_live_nodes(known: &Knowledge) -> bool {
    let serving = known.membership().serving_others();
    let has_list = if serving.is_empty() {
        !known.may_hear_from_lost_nodes()
    } else {
        serving.iter().any(|&node| known.synced_by(node).is_some())
    };
    has_list && !known.has_unknown_owners()
}

/// Whether a peer's sync reaches this node before it serves again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncOutlook {
    Arrived,
    MayArrive,
    Unreachable,
}

/// A peer that did not execute when this node last knew of it for certain.
#[derive(Clone, Copy, Debug)]
struct IdlePeer {
    last: LastService,
    /// This node has since been in a minority without it, so it may have served on the other side.
    is_out_of_sight: bool,
}

impl IdlePeer {
    /// A live peer reports its own service before this node serves again. One that has died out of
    /// sight may never have been heard.
    fn is_still_idle(self, members: &Members, node: NodeId) -> bool {
        let is_live = members.find(node).is_some_and(Member::is_live);
        (is_live || !self.is_out_of_sight)
            && LastService::of(members, node).is_unchanged_since(self.last)
    }
}

/// A node's generation, and when it last began to serve. Neither changes while the node stays idle.
#[derive(Clone, Copy, Debug, Default)]
struct LastService {
    generation: u64,
    since: u64,
}

impl LastService {
    fn of(members: &Members, node: NodeId) -> Self {
        members.find(node).map_or_else(Self::default, |member| Self {
            generation: member.generation,
            since: member.info.as_ref().map_or(0, |info| info.serves_since),
        })
    }

    fn is_unchanged_since(self, earlier: Self) -> bool {
        // A rejoin lowers the generations of members that are down, until gossip repeats them.
        self.generation <= earlier.generation && self.since == earlier.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_idle_until_it_serves_again_or_gets_a_newer_generation() {
        let idle = LastService { generation: 5, since: 100 };
        assert!(idle.is_unchanged_since(idle));
        assert!(LastService { generation: 4, ..idle }.is_unchanged_since(idle));
        assert!(!LastService { generation: 6, ..idle }.is_unchanged_since(idle));
        assert!(!LastService { since: 200, ..idle }.is_unchanged_since(idle));
    }
}
