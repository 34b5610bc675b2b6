//! How a node routes requests: the rings that it follows, and what each node can do.

use super::fallback::FallbackOwners;
use super::{
    AppliedRings, Capability, ClusterSettings, ClusterSide, Members, NodeInfo, RingPhase,
    RingTables, Roster,
};
use crate::placed_key::{PlacedKey, RoutableKey};
use ringcached_ring::{KeyHash, NodeId, Owners, Ring, RingError, Table, ZoneId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What one node knows of the cluster. A view never changes; a new one replaces it.
///
/// While nothing changes, one ring answers for reads and writes. During a ring change keys are read
/// from their present owners, and written to the present and the future ones. Both rings index one
/// list of nodes, the [`Roster`], so the owners that they name can be compared directly.
#[derive(Clone, Debug)]
pub struct ClusterView {
    roster: Roster,
    fingerprint: u64,
    read_ring: Ring,
    /// The table of `read_ring`, with owners given as indexes into the roster.
    read: Table,
    /// The ring that only gets writes: the future owners, or the former ones in `commit`.
    write_only: Option<Table>,
    /// The phase of the ring change.
    phase: RingPhase,
    settings: ClusterSettings,
    /// The nodes that serve keys whose owners are all down: see [`ClusterView::with_fallback`].
    fallback: FallbackOwners,
    /// See [`ClusterView::returning_nodes`].
    returning: Box<[u16]>,
    /// The side of a possible partition that is reported to proxies. `None` until the controller has added it.
    side: Option<Arc<ClusterSide>>,
}

impl ClusterView {
    /// A view without a ring change.
    #[must_use]
    pub fn settled(ring: &Ring) -> Self {
        let zones = ring.nodes().iter().map(|node| (node.id, node.zone)).collect();
        Self::with_all_live(zones, ring.fingerprint(), ring, ring.table().clone(), None)
    }

    /// A view in which keys move from their owners on the ring `read` to those on `write`.
    ///
    /// # Errors
    /// Refuses rings that differ in seed or slot count.
    pub fn during_change(read: &Ring, write: &Ring) -> Result<Self, RingError> {
        if !read.layout().has_same_slots_as(write.layout()) {
            return Err(RingError::SlotMappingMismatch);
        }
        let all = read.nodes().iter().chain(write.nodes());
        let zones: BTreeMap<NodeId, ZoneId> = all.map(|node| (node.id, node.zone)).collect();
        let nodes: Vec<NodeId> = zones.keys().copied().collect();
        let fingerprint = read.fingerprint() ^ write.fingerprint().rotate_left(32);
        let table = read.table_for(&nodes)?;
        let write = write.table_for(&nodes)?;
        Ok(Self::with_all_live(zones, fingerprint, read, table, Some(write)))
    }

    /// A view of these nodes, which all execute.
    fn with_all_live(
        zones: BTreeMap<NodeId, ZoneId>,
        fingerprint: u64,
        ring: &Ring,
        read: Table,
        write_only: Option<Table>,
    ) -> Self {
        Self {
            roster: Roster::all_executing(zones),
            fingerprint,
            read_ring: ring.clone(),
            read,
            phase: if write_only.is_some() { RingPhase::Write } else { RingPhase::Settled },
            write_only,
            settings: ClusterSettings::with_copies(ring.layout().copies),
            fallback: FallbackOwners::none(),
            returning: Box::default(),
            side: None,
        }
    }

    /// Builds the view of the node `me` from the `applied` rings and the `members` that it knows. A node on a ring owns
    /// its slots whether it is live or not. An incompatible node counts as down. Known nodes that are on neither ring
    /// are listed too, and own nothing.
    ///
    /// # Errors
    /// Refuses more nodes than a ring can have.
    pub fn of_rings(
        applied: &AppliedRings,
        me: &NodeInfo,
        members: &Members,
        is_linked: impl Fn(NodeId) -> bool,
        tables: &mut RingTables,
    ) -> Result<Self, RingError> {
        let rings = applied.rings();
        let roster = Roster::of_members(rings, me, members, is_linked);
        let (read, write_only) = tables.tables(rings, roster.nodes())?;
        // All nodes share the same settled ring, but they may know different nodes outside it. So only the nodes on
        // the ring enter the fingerprint.
        let read_ring = rings.read_ring().clone();
        let mut fingerprint =
            roster.fingerprint_with(read_ring.fingerprint(), |node| rings.is_on_read_ring(node));
        if rings.phase != RingPhase::Settled {
            fingerprint ^= rings.revision.rotate_left(32);
        }
        let fallback = FallbackOwners::none();
        let settings = rings.settings();
        let info = |node| if node == me.node { Some(me) } else { members.current_info(node) };
        let returns = |&node: &NodeId| {
            info(node).is_some_and(|info| {
                info.has_leftovers || !rings.is_on_old_ring(node) && info.may_have_unique_items()
            })
        };
        let returning = rings.new.nodes().iter().map(|node| node.id).filter(returns);
        let returning = returning.filter_map(|node| roster.index_of(node)).collect();
        let phase = rings.phase;
        Ok(Self {
            roster,
            fingerprint,
            read_ring,
            read,
            write_only,
            phase,
            settings,
            fallback,
            returning,
            side: None,
        })
    }

    /// A view of the same rings in which each node has the capability that `capability` returns.
    #[must_use]
    pub fn with_capabilities(mut self, capability: impl Fn(NodeId) -> Capability) -> Self {
        self.roster.set_capabilities(capability);
        self.fingerprint = self.roster.fingerprint_with(self.fingerprint, |_| true);
        self
    }

    /// Accepts writes from every node, except nodes that are down or have another ring layout.
    /// Nodes that are still unknown are accepted too.
    #[must_use]
    pub fn accept_unknown_nodes(mut self, members: &Members) -> Self {
        self.roster.accept_unknown_nodes(members);
        self
    }

    /// Lets live nodes serve the keys whose owners are all down: a sloppy quorum, where a strict
    /// one would refuse requests.
    ///
    /// The fallback owners are the nodes that have served longest. So all nodes with the same cluster state agree on
    /// them, and a node that joins or returns never replaces one that already has data.
    #[must_use]
    pub fn with_fallback(mut self, me: &NodeInfo, members: &Members) -> Self {
        let copies = self.copies_per_key();
        if let Some(fallback) = FallbackOwners::choose(&self.roster, copies, me, members) {
            self.fallback = fallback;
        }
        self
    }

    /// Attaches the side of a possible partition that is reported to proxies.
    #[must_use]
    pub fn with_side(mut self, side: ClusterSide) -> Self {
        self.side = Some(Arc::new(side));
        self
    }

    /// The side of a possible partition that is reported to proxies. `None` if the node has never had a peer.
    #[inline]
    #[must_use]
    pub fn side(&self) -> Option<&ClusterSide> {
        self.side.as_deref()
    }

    /// The cluster's settings that are in force.
    #[must_use]
    pub fn settings(&self) -> ClusterSettings {
        self.settings
    }

    /// What each node can do, where it runs and whether it is on the ring.
    #[inline]
    #[must_use]
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// All nodes that the view knows. An owner is an index into this list.
    #[inline]
    #[must_use]
    pub fn nodes(&self) -> &[NodeId] {
        self.roster.nodes()
    }

    /// The ring that answers reads.
    #[must_use]
    pub fn read_ring(&self) -> &Ring {
        &self.read_ring
    }

    /// The table of the ring that is read, for callers that look up many keys.
    #[must_use]
    pub fn read_table(&self) -> &Table {
        &self.read
    }

    /// The number of copies of each key on the ring that answers reads.
    #[must_use]
    pub fn copies_per_key(&self) -> usize {
        self.read.owners(KeyHash(0)).len()
    }

    /// Whether keys have more than one owner, on the ring that answers reads or on the next one.
    #[must_use]
    pub fn has_several_owners(&self) -> bool {
        let mut tables = std::iter::once(&self.read).chain(&self.write_only);
        tables.any(|table| table.owners(KeyHash(0)).len() > 1)
    }

    /// Whether this node is the only node, and executes requests. False for a joining node, even before it has met
    /// other nodes.
    #[inline]
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.nodes().len() == 1 && self.roster.executes(0)
    }

    /// The node at an index.
    #[inline]
    #[must_use]
    pub fn node(&self, index: u16) -> NodeId {
        self.nodes()[index as usize]
    }

    /// Whether a ring change is under way, so that writes go to the owners on both rings.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.write_only.is_some()
    }

    /// Whether `node` executes requests according to this view.
    #[must_use]
    pub fn executes(&self, node: NodeId) -> bool {
        self.roster.index_of(node).is_some_and(|index| self.roster.executes(index))
    }

    /// Looks a key up in the ring and caches its owners, so that further queries to this view skip the lookup.
    #[inline]
    #[must_use]
    pub fn place(&self, hash: KeyHash) -> PlacedKey {
        PlacedKey::new(hash, &self.read)
    }

    /// The primary of a key: the first of its owners that executes.
    ///
    /// Returns `None` while the key's slot is being handed over. Also returns `None` while all live owners are catching
    /// up, because they may be missing acknowledged writes.
    #[expect(clippy::inline_always, reason = "every request of a cluster looks it up")]
    #[inline(always)]
    #[must_use]
    pub fn primary(&self, key: impl RoutableKey) -> Option<NodeId> {
        let owners = self.read_owners(key);
        if self.phase == RingPhase::HandOver && self.changes_owners(key.hash(), owners) {
            return None;
        }
        owners.iter().find(|&owner| self.roster.executes(owner)).map(|owner| self.node(owner))
    }

    /// Whether some keys have a new primary that other nodes may not know yet.
    #[must_use]
    pub fn has_new_primaries(&self) -> bool {
        self.phase == RingPhase::Commit
    }

    /// Whether a ring change replaces or reorders the present owners of a key.
    #[inline]
    fn changes_owners(&self, hash: KeyHash, owners: Owners) -> bool {
        self.write_only.as_ref().is_some_and(|write| write.owners(hash) != owners)
    }

    /// Whether a write of `key` must be acknowledged by every node that it is sent to. This is required in the `commit`
    /// phase if the key moves, because some nodes may still read from the old owners.
    #[must_use]
    pub fn needs_all_acks(&self, key: impl RoutableKey) -> bool {
        self.phase == RingPhase::Commit && self.changes_owners(key.hash(), self.read_owners(key))
    }

    /// Whether `node` gets the writes of `key`, as a current, future or former owner, or as a [returning
    /// node](Self::returning_nodes).
    #[must_use]
    pub fn receives_writes(&self, key: impl RoutableKey, node: NodeId) -> bool {
        let (owners, write_only) = self.owners_for_write(key);
        owners.iter().chain(write_only).any(|owner| self.node(owner) == node)
            || self.receives_slot_writes(self.slot(key.hash()), node)
    }

    /// Whether `node` gets the writes of `slot`, as a current, future or former owner, or as a [returning
    /// node](Self::returning_nodes).
    #[must_use]
    pub fn receives_slot_writes(&self, slot: u32, node: NodeId) -> bool {
        let rings = [Some(&self.read), self.write_only.as_ref()].into_iter().flatten();
        let mut owners = rings.filter_map(|ring| ring.slot_owners(slot)).flat_map(Owners::iter);
        owners.any(|owner| self.node(owner) == node) || self.is_returning(node)
    }

    /// The roster indexes of the nodes that return with items of slots which they no longer own, because they had been
    /// removed or come from another ring. Some of those items may be the only copies. These nodes are notified of every
    /// write, so that they don't transfer stale items.
    #[inline]
    #[must_use]
    pub fn returning_nodes(&self) -> &[u16] {
        &self.returning
    }

    /// Whether `node` is one of the [returning nodes](Self::returning_nodes).
    #[must_use]
    pub fn is_returning(&self, node: NodeId) -> bool {
        self.returning.iter().any(|&index| self.node(index) == node)
    }

    /// Whether `node` may answer reads of `key`. Former owners may still do so in the `commit` phase, because they
    /// still get every write.
    #[must_use]
    pub fn may_answer_reads(&self, key: impl RoutableKey, node: NodeId) -> bool {
        let has_node = |owners: Owners| owners.iter().any(|owner| self.node(owner) == node);
        let (owners, write_only) = self.owners_for_write(key);
        has_node(owners) || self.phase == RingPhase::Commit && has_node(write_only)
    }

    /// The owners of `key`, or `None` if other nodes may execute its requests. That is the case while the key is being
    /// handed over, and if none of its owners executes.
    #[inline]
    #[must_use]
    pub fn stable_owners(&self, key: impl RoutableKey) -> Option<Owners> {
        let owners = key.owners_in(&self.read);
        let is_moving = self.phase.moves_primaries() && self.changes_owners(key.hash(), owners);
        (!is_moving && owners.iter().any(|owner| self.roster.executes(owner))).then_some(owners)
    }

    /// The other executing owners of `key` that are in the same zone as `me`. Empty if the key's primary is in that
    /// zone.
    pub fn replicas_in_zone(
        &self,
        key: impl RoutableKey,
        me: NodeId,
    ) -> impl Iterator<Item = NodeId> {
        let zone = self.roster.index_of(me).map(|me| self.roster.zone(me));
        let is_in_zone = move |&owner: &u16| Some(self.roster.zone(owner)) == zone;
        let mut owners = self.read_owners(key).iter().filter(|&owner| self.roster.executes(owner));
        let is_primary_far = owners.next().is_some_and(|primary| !is_in_zone(&primary));
        let near = owners.filter(move |owner| is_primary_far && is_in_zone(owner));
        near.map(|owner| self.node(owner)).filter(move |&node| node != me)
    }

    /// Whether all owners of a key are down. No node may answer for the key until an owner is back
    /// or the slot has new owners.
    #[must_use]
    pub fn are_all_owners_down(&self, key: impl RoutableKey) -> bool {
        self.read_owners(key).iter().all(|owner| self.roster.is_down(owner))
    }

    /// Hashes a key. The old and the new ring use the same hash function and seed.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        self.read.hash(key)
    }

    /// The slots that a node owns.
    #[must_use]
    pub fn slots_of(&self, node: NodeId) -> Vec<u32> {
        self.slots_in(&self.read, node)
    }

    /// The slots that a node owns on either ring, or serves as a fallback.
    #[must_use]
    pub fn slots_kept_by(&self, node: NodeId) -> Vec<u32> {
        let tables = std::iter::once(&self.read).chain(&self.write_only);
        let owned = tables.flat_map(|table| self.slots_in(table, node));
        owned.chain(self.fallback_slots(node)).collect()
    }

    /// The slots that are owned, on either ring, by a node for which `is_given` returns true. A slot may appear
    /// twice.
    pub fn slots_owned_by_any(&self, is_given: impl Fn(NodeId) -> bool) -> Vec<u32> {
        let given: Vec<bool> = self.nodes().iter().copied().map(is_given).collect();
        let mut slots = Vec::new();
        if !given.contains(&true) {
            return slots;
        }
        for table in std::iter::once(&self.read).chain(&self.write_only) {
            let mut count = slots.len();
            slots.resize(count + table.slots().len(), 0);
            // This loop is branch-free because writes wait for it after a failure, and a branch on the owners would
            // be unpredictable.
            for (slot, owners) in table.slots().enumerate() {
                let mut is_owned = false;
                for owner in owners {
                    is_owned |= given[usize::from(owner)];
                }
                slots[count] = slot as u32;
                count += usize::from(is_owned);
            }
            slots.truncate(count);
        }
        slots
    }

    fn slots_in(&self, table: &Table, node: NodeId) -> Vec<u32> {
        let Some(index) = self.roster.index_of(node) else { return Vec::new() };
        let slots = (0..).zip(table.slots());
        slots.filter(|(_, owners)| owners.contains(index)).map(|(slot, _)| slot).collect()
    }

    /// The slots that `me` becomes the primary of if the nodes in `dead` fail.
    #[must_use]
    pub fn slots_taken_over(&self, dead: &BTreeSet<NodeId>, me: NodeId) -> Vec<u32> {
        let is_taken_over = |owners: &Owners| {
            let executing = owners.iter().filter(|&owner| self.roster.executes(owner));
            let mut executing = executing.map(|owner| self.node(owner));
            executing.next().is_some_and(|primary| dead.contains(&primary))
                && executing.find(|node| !dead.contains(node)) == Some(me)
        };
        let slots = (0..).zip(self.read.slots());
        slots.filter(|(_, owners)| is_taken_over(owners)).map(|(slot, _)| slot).collect()
    }

    /// The slot of a key: the top bits of its hash.
    #[inline]
    #[must_use]
    pub fn slot(&self, hash: KeyHash) -> u32 {
        self.read.slot(hash)
    }

    /// A hash that is equal for views with the same rings and node capabilities.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// The slots whose owners are all down.
    pub fn slots_without_live_owner(&self) -> impl Iterator<Item = u32> {
        let is_lost = |owners: &Owners| owners.iter().all(|owner| self.roster.is_down(owner));
        (0..)
            .zip(self.read.slots())
            .filter(move |(_, owners)| is_lost(owners))
            .map(|(slot, _)| slot)
    }

    /// The nodes that answer reads of a key.
    #[inline]
    #[must_use]
    pub fn read_owners(&self, key: impl RoutableKey) -> Owners {
        self.fallback.effective_owners(key.owners_in(&self.read))
    }

    /// The nodes that a write of `key` is sent to: the owners that serve the key, and the write-only owners. The latter
    /// are the future owners, or the former owners in the `commit` phase. Outside a ring change, the two lists are
    /// equal, unless fallback owners serve the key.
    #[inline]
    #[must_use]
    pub fn owners_for_write(&self, key: impl RoutableKey) -> (Owners, Owners) {
        let owners = key.owners_in(&self.read);
        let write_only = self.write_only.as_ref().map_or(owners, |write| write.owners(key.hash()));
        (self.fallback.effective_owners(owners), write_only)
    }

    /// What [`ClusterView::owners_for_write`] returns, for each slot.
    pub(super) fn slot_owners_for_write(&self) -> impl Iterator<Item = [Owners; 2]> {
        let both = self.read.slots().zip(self.write_only.as_ref().unwrap_or(&self.read).slots());
        both.map(|(owners, write_only)| [self.fallback.effective_owners(owners), write_only])
    }

    /// The nodes that may become the primary of a key if `me` is down. A primary lease needs the
    /// consent of all of them.
    #[must_use]
    pub fn successors(&self, key: impl RoutableKey, me: NodeId) -> Vec<NodeId> {
        let executes = |&owner: &u16| self.roster.executes(owner) && self.node(owner) != me;
        let (owners, write_only) = self.owners_for_write(key);
        let mut successors: Vec<NodeId> =
            owners.iter().filter(executes).map(|owner| self.node(owner)).collect();
        // While some nodes follow the previous phase, the former owners may also take over.
        if self.needs_all_acks(key) {
            successors.extend(write_only.iter().filter(executes).map(|owner| self.node(owner)));
        }
        let is_last = !key.owners_in(&self.read).iter().any(|owner| executes(&owner));
        if is_last {
            successors.extend(self.fallback.primary_without(me));
        }
        successors
    }

    /// The live nodes that own a slot after the ring change.
    #[must_use]
    pub fn live_future_owners(&self, slot: u32) -> Vec<NodeId> {
        let owners = self.write_only.as_ref().and_then(|write| write.slot_owners(slot));
        let live = owners
            .into_iter()
            .flat_map(Owners::iter)
            .filter(|&owner| self.roster.keeps_copies(owner));
        live.map(|owner| self.node(owner)).collect()
    }

    /// Whether `node` is a future owner of `slot` that already receives the slot's writes, although the writes don't
    /// wait for its acknowledgement yet.
    #[must_use]
    pub fn is_being_filled(&self, slot: u32, node: NodeId) -> bool {
        let Some(node) = self.roster.index_of(node) else { return false };
        let has_node =
            |table: &Table| table.slot_owners(slot).is_some_and(|all| all.contains(node));
        self.write_only.as_ref().is_some_and(has_node)
            && !has_node(&self.read)
            && !self.has_new_primaries()
    }

    /// Whether each slot that `me` owns has another owner for which `matches` returns true.
    #[must_use]
    pub fn each_slot_has_other_owner(&self, me: NodeId, matches: impl Fn(NodeId) -> bool) -> bool {
        let Some(me) = self.roster.index_of(me) else { return true };
        let matching: Vec<bool> = self.nodes().iter().map(|&node| matches(node)).collect();
        self.read
            .slots()
            .filter(|owners| owners.contains(me))
            .all(|owners| owners.iter().any(|owner| owner != me && matching[usize::from(owner)]))
    }

    /// The slots that fallback owners serve.
    pub fn slots_with_fallback(&self) -> impl Iterator<Item = u32> {
        self.fallback.slots(&self.read)
    }

    /// The slots that a node serves in place of owners that are down.
    #[must_use]
    pub fn fallback_slots(&self, node: NodeId) -> Vec<u32> {
        if self.fallback.owners().iter().any(|owner| self.node(owner) == node) {
            self.slots_with_fallback().collect()
        } else {
            Vec::new()
        }
    }

    /// Whether a node is the primary of all slots that fallback owners serve.
    #[must_use]
    pub fn is_fallback_primary(&self, node: NodeId) -> bool {
        self.fallback.primary() == Some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cause, LivenessNotice, MemberEvent};
    use ringcached_ring::{Layout, Node};
    use std::time::Duration;

    fn ring(ids: std::ops::Range<u64>) -> Ring {
        let nodes: Vec<Node> = ids.map(|id| Node::new(NodeId(id))).collect();
        Ring::new(&Layout::default(), &nodes).unwrap()
    }

    fn node_ids(view: &ClusterView, owners: Owners) -> Vec<NodeId> {
        owners.iter().map(|owner| view.nodes()[owner as usize]).collect()
    }

    fn ids(ring: &Ring, owners: Owners) -> Vec<NodeId> {
        owners.iter().map(|owner| ring.nodes()[owner as usize].id).collect()
    }

    #[test]
    fn during_a_change_writes_go_to_the_owners_on_both_rings() {
        let old = ring(1..5);
        let new = ring(0..4);
        let view = ClusterView::during_change(&old, &new).unwrap();
        assert_eq!(view.nodes().len(), 5);
        for key in 0..2000_u32 {
            let hash = view.hash(&key.to_le_bytes());
            let (owners, write_only) = view.owners_for_write(hash);
            assert_eq!(owners, view.read_owners(hash));
            assert_eq!(node_ids(&view, owners), ids(&old, old.table().owners(hash)));
            assert_eq!(node_ids(&view, write_only), ids(&new, new.table().owners(hash)));
        }
    }

    #[test]
    fn a_settled_ring_has_one_set_of_owners() {
        let view = ClusterView::settled(&ring(0..3));
        let hash = view.hash(b"key");
        assert_eq!(view.owners_for_write(hash), (view.read_owners(hash), view.read_owners(hash)));
    }

    #[test]
    fn a_node_that_catches_up_is_no_primary() {
        let view = ClusterView::settled(&ring(0..2));
        let hash = view.hash(b"key");
        let first = view.primary(hash).unwrap();
        let view = view.with_capabilities(|node| {
            if node == first { Capability::ReplicaOnly } else { Capability::Executes }
        });
        let second = view.primary(hash).unwrap();
        assert_ne!(second, first);
        let view = view.with_capabilities(|node| {
            if node == first { Capability::ReplicaOnly } else { Capability::Unavailable }
        });
        assert_eq!(view.primary(hash), None);
    }

    #[test]
    fn writes_are_accepted_from_live_nodes_and_optionally_from_unknown_ones() {
        let notice =
            |node| LivenessNotice { node, generation: 1, incarnation: 0, cause: Cause::NoAnswer };
        let mut members = Members::new();
        for live in [NodeId(1), NodeId(7)] {
            members.apply(&MemberEvent::Alive(notice(live)), Duration::ZERO);
        }
        for dead in [NodeId(2), NodeId(8)] {
            members.apply(&MemberEvent::Down(notice(dead)), Duration::ZERO);
        }
        // Nothing is known of nodes 3 and 9. Node 7 is live and has sent no node info.
        let owners = ClusterView::settled(&ring(1..4));
        let view = owners.with_capabilities(|node| match members.find(node) {
            Some(member) if member.is_live() => Capability::Executes,
            _ => Capability::Unavailable,
        });
        let accepts = |view: &ClusterView| {
            [1, 2, 3, 7, 8, 9].map(|node| view.roster().accepts_writes_from(NodeId(node)))
        };
        assert_eq!(accepts(&view), [true, false, false, false, false, false]);
        let view = view.accept_unknown_nodes(&members);
        assert_eq!(accepts(&view), [true, false, true, true, false, true]);
    }

    /// Compares the slots that a node takes over with a view that knows of the failures.
    fn check_slots_after(view: &ClusterView, dead: &[NodeId], me: NodeId) {
        let dead: BTreeSet<NodeId> = dead.iter().copied().collect();
        let taken_over = view.slots_taken_over(&dead, me);
        let after = view.clone().with_capabilities(|node| {
            if dead.contains(&node) { Capability::Unavailable } else { Capability::Executes }
        });
        assert!(!taken_over.is_empty());
        for key in 0..2000_u32 {
            let hash = view.hash(&key.to_le_bytes());
            let was_dead = view.primary(hash).is_some_and(|primary| dead.contains(&primary));
            let is_next = was_dead && after.primary(hash) == Some(me);
            assert_eq!(taken_over.contains(&view.slot(hash)), is_next);
        }
    }

    #[test]
    fn the_next_primary_after_a_failure_knows_its_slots() {
        check_slots_after(&ClusterView::settled(&ring(0..5)), &[NodeId(0)], NodeId(1));
    }

    /// Also for slots in which one failed node was next after the other.
    #[test]
    fn the_next_primary_after_two_failures_knows_its_slots() {
        let nodes: Vec<Node> = (0..5).map(|id| Node::new(NodeId(id))).collect();
        let layout = Layout { copies: 3, ..Layout::default() };
        let view = ClusterView::settled(&Ring::new(&layout, &nodes).unwrap());
        check_slots_after(&view, &[NodeId(0), NodeId(3)], NodeId(1));
    }

    #[test]
    fn rings_with_another_slot_count_are_refused() {
        let other = Layout { slot_bits: 12, ..Layout::default() };
        let small = Ring::new(&other, &[Node::new(NodeId(1))]).unwrap();
        assert_eq!(
            ClusterView::during_change(&ring(0..3), &small).unwrap_err(),
            RingError::SlotMappingMismatch
        );
    }
}
