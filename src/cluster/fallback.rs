//! Fallback owners: nodes that serve keys whose owners are all down, until an owner returns or the
//! slots have new owners.

use super::{ClusterView, Members, NodeInfo};
use ringcached_ring::{KeyHash, NodeId, Owners};

/// The nodes that serve in place of owners that are down.
#[derive(Clone, Debug)]
pub(super) struct FallbackOwners {
    owners: Owners,
    /// The two nodes that have served longest. Both are equal if there is only one.
    oldest: [NodeId; 2],
    /// Whether each node is live, has served before and catches up now, by index.
    returning: Box<[bool]>,
}

impl ClusterView {
    /// Lets live nodes serve the keys whose owners are all down: a sloppy quorum, where a strict
    /// one would refuse requests.
    ///
    /// The fallback owners are the nodes that have served longest. So all nodes with the same
    /// knowledge agree on them, and a node that joins or returns never replaces one that already
    /// has data.
    #[must_use]
    pub fn with_fallback(mut self, me: &NodeInfo, members: &Members) -> Self {
        let indexes = || 0..self.nodes().len() as u16;
        let since = |index: u16| match self.node(index) {
            node if node == me.node => me.serves_since,
            node => members.current_info(node).map_or(0, |info| info.serves_since),
        };
        let executing = indexes().filter(|&node| self.is_on_read_ring(node) && self.executes(node));
        let mut oldest: Vec<(u64, u16)> = executing.map(|node| (since(node), node)).collect();
        oldest.sort_unstable();
        let Some(&(_, first)) = oldest.first() else { return self };
        let second = oldest.get(1).map_or(first, |&(_, second)| second);
        let copies = self.read.owners(KeyHash(0)).len();
        let fallback = FallbackOwners {
            oldest: [first, second].map(|node| self.node(node)),
            owners: Owners::of(oldest.into_iter().map(|(_, node)| node).take(copies)),
            returning: indexes()
                .map(|node| self.keeps_copies(node) && !self.executes(node) && since(node) > 0)
                .collect(),
        };
        self.may_need_fallback = self.has_dead();
        self.fallback_owners = fallback.owners;
        self.fallback = Some(fallback);
        self
    }

    /// Whether a node on the ring that is read is down.
    #[must_use]
    pub fn has_dead(&self) -> bool {
        (0..self.nodes().len() as u16)
            .any(|node| self.is_on_read_ring(node) && self.down[usize::from(node)])
    }

    /// The nodes that serve a key with these owners: the owners themselves, or the fallback owners
    /// if no owner executes and at least one is down. Requests wait for an owner that has served
    /// before and catches up. They also wait if no owner is down, because the owners then have all
    /// acknowledged writes.
    #[inline]
    pub(super) fn effective_owners(&self, owners: Owners) -> Owners {
        if self.may_need_fallback && self.need_fallback(owners) {
            self.fallback_owners
        } else {
            owners
        }
    }

    #[cold]
    #[inline(never)]
    fn need_fallback(&self, owners: Owners) -> bool {
        self.fallback.as_ref().is_some_and(|fallback| self.is_unserved(fallback, owners))
    }

    fn is_unserved(&self, fallback: &FallbackOwners, owners: Owners) -> bool {
        let serves = |owner| self.executes(owner) || fallback.returning[usize::from(owner)];
        !owners.iter().any(serves) && owners.iter().any(|owner| self.down[usize::from(owner)])
    }

    /// The slots that fallback owners serve.
    pub fn slots_with_fallback(&self) -> impl Iterator<Item = u32> {
        let fallback = self.fallback.iter().filter(|_| self.may_need_fallback);
        fallback.flat_map(move |fallback| {
            let slots = (0..).zip(self.read.slots());
            slots
                .filter(move |&(_, owners)| self.is_unserved(fallback, owners))
                .map(|(slot, _)| slot)
        })
    }

    /// The slots that a node serves in place of owners that are down.
    #[must_use]
    pub fn fallback_slots(&self, node: NodeId) -> Vec<u32> {
        let is_among =
            |fallback: &FallbackOwners| fallback.owners.iter().any(|it| self.node(it) == node);
        if self.fallback.as_ref().is_some_and(is_among) {
            self.slots_with_fallback().collect()
        } else {
            Vec::new()
        }
    }

    /// Whether a node is the primary of all slots that fallback owners serve.
    #[must_use]
    pub fn is_fallback_primary(&self, node: NodeId) -> bool {
        self.fallback.as_ref().is_some_and(|fallback| fallback.oldest[0] == node)
    }

    /// Whether an owner of a slot is not down.
    #[must_use]
    pub fn has_live_owner(&self, slot: u32) -> bool {
        let mut owners = self.read.slot_owners(slot).into_iter().flat_map(Owners::iter);
        owners.any(|owner| !self.down[usize::from(owner)])
    }

    /// The live nodes that own a slot after the ring change.
    #[must_use]
    pub fn live_future_owners(&self, slot: u32) -> Vec<NodeId> {
        let owners = self.write_only.as_ref().and_then(|write| write.slot_owners(slot));
        let live =
            owners.into_iter().flat_map(Owners::iter).filter(|&owner| self.keeps_copies(owner));
        live.map(|owner| self.node(owner)).collect()
    }

    /// Whether an owner of a slot executes for it.
    #[must_use]
    pub fn has_executing_owner(&self, slot: u32) -> bool {
        let mut owners = self.read.slot_owners(slot).into_iter().flat_map(Owners::iter);
        owners.any(|owner| self.executes(owner))
    }

    /// The nodes that may become the primary of a key if `me` is down. A primary lease needs the
    /// consent of all of them.
    #[must_use]
    pub fn successors(&self, hash: KeyHash, me: NodeId) -> Vec<NodeId> {
        let executes = |&owner: &u16| self.executes(owner) && self.node(owner) != me;
        let (owners, write_only) = self.owners_for_write(hash);
        // While some nodes follow the previous phase, the former owners may also take over.
        let former = write_only.iter().filter(|_| self.needs_all(hash));
        let executing = owners.iter().chain(former).filter(executes);
        let mut successors: Vec<NodeId> = executing.map(|owner| self.node(owner)).collect();
        let is_last = !self.read.owners(hash).iter().any(|owner| executes(&owner));
        if let Some(fallback) = self.fallback.as_ref().filter(|_| is_last) {
            successors.extend(fallback.oldest.into_iter().find(|&node| node != me));
        }
        successors
    }
}
