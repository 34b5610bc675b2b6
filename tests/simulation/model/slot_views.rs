//! What each node of the model does for its slots, by the views that the production code builds.

use crate::model::node::{Health, ModelNode, NODES, NodeSet, id, ring_node, set_of};
use ringcached_cluster::{AppliedRings, ClusterView, Participant, RingState, RingTables};
use ringcached_ring::{KeyHash, Layout, Node, NodeId, Ring};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

/// Some of the slots, one bit for each.
pub(crate) type SlotSet = u32;

/// What one node does for each slot.
#[derive(Debug)]
pub(crate) struct SlotView {
    /// The node is the primary.
    pub(crate) primary: SlotSet,
    /// The primary needs a lease from the other node.
    pub(crate) leases: [SlotSet; NODES],
    /// A write is acknowledged only if the other node has it.
    pub(crate) required: [SlotSet; NODES],
    /// The other node is on the ring that is read.
    pub(crate) owned: [SlotSet; NODES],
    /// The other node gets every write.
    pub(crate) written: [SlotSet; NODES],
    /// The nodes that keep copies at all.
    pub(crate) keeps: NodeSet,
}

/// The views of all nodes so far, and the transfers that they plan, by all that they depend on.
pub(crate) struct SlotViews {
    layout: Layout,
    /// One slot for each way in which slots have owners.
    slots: Vec<KeyHash>,
    views: RefCell<HashMap<u64, Rc<SlotView>>>,
    targets: RefCell<HashMap<u64, NodeSet>>,
}

/// Packs numbers below eight into one.
fn pack<const COUNT: usize>(numbers: [u8; COUNT]) -> u64 {
    numbers.into_iter().fold(0, |packed, number| packed << 3 | u64::from(number))
}

impl SlotViews {
    pub(crate) fn new() -> Self {
        let layout = Layout { slot_bits: 8, vnodes: 64, copies: 2, ..Layout::default() };
        let rings: Vec<Ring> = (1..1 << NODES)
            .map(|set: NodeSet| {
                let nodes = (0..NODES).filter(|node| set >> node & 1 == 1);
                let nodes: Vec<Node> = nodes.map(ring_node).collect();
                Ring::new(&layout, &nodes).unwrap()
            })
            .collect();
        let owners = |ring: &Ring, slot| -> Vec<NodeId> {
            ring.slot_owners(slot).iter().map(|owner| ring.node(owner).id).collect()
        };
        let mut kinds = BTreeMap::new();
        for slot in 0..layout.slots() {
            let kind: Vec<Vec<NodeId>> = rings.iter().map(|ring| owners(ring, slot)).collect();
            kinds.entry(kind).or_insert(KeyHash(u64::from(slot) << 56));
        }
        let slots: Vec<KeyHash> = kinds.into_values().collect();
        assert!((6..SlotSet::BITS as usize).contains(&slots.len()), "{slots:?}");
        Self { layout, slots, views: RefCell::default(), targets: RefCell::default() }
    }

    /// The view of a node that reaches the nodes in `linked`.
    pub(crate) fn of(&self, me: usize, node: &ModelNode, linked: NodeSet) -> Option<Rc<SlotView>> {
        let ring = node.applied.as_ref()?;
        let states = node.known.map(|peer| {
            let live = peer.filter(|peer| peer.health == Health::Live);
            live.map_or(7, |peer| peer.state as u8)
        });
        let old = set_of(&ring.old);
        let new = set_of(&ring.new);
        let own = [ring.phase as u8, old, new, linked, me as u8, node.state as u8];
        let key = pack(own) << 9 | pack(states);
        let known = self.views.borrow().get(&key).cloned();
        Some(known.unwrap_or_else(|| {
            let view = Rc::new(self.build(me, node, linked, ring));
            self.views.borrow_mut().insert(key, Rc::clone(&view));
            view
        }))
    }

    fn build(&self, me: usize, node: &ModelNode, linked: NodeSet, ring: &RingState) -> SlotView {
        let applied = AppliedRings::new(&self.layout, ring.clone()).unwrap();
        let is_linked = |node: NodeId| linked >> (node.0 - 1) & 1 == 1;
        let info = node.info(me);
        let members = node.members();
        let mut tables = RingTables::default();
        let view =
            ClusterView::of_rings(&applied, &info, &members, is_linked, &mut tables).unwrap();
        let slots = |is_in: &dyn Fn(KeyHash) -> bool| -> SlotSet {
            let slots = self.slots.iter().enumerate().filter(|&(_, &slot)| is_in(slot));
            slots.map(|(number, _)| 1 << number).sum()
        };
        let of_each = |is_in: &dyn Fn(NodeId, KeyHash) -> bool| {
            std::array::from_fn(|node| slots(&|slot| is_in(id(node), slot)))
        };
        let keeps = |node: NodeId| view.roster().is_available(node);
        let reads = |node: NodeId, slot| {
            view.read_owners(slot).iter().any(|owner| view.node(owner) == node)
        };
        SlotView {
            primary: slots(&|slot| view.primary(slot) == Some(id(me))),
            leases: of_each(&|node, slot| view.successors(slot, id(me)).contains(&node)),
            required: of_each(&|node, slot| {
                let must_have = view.needs_all(slot) && view.receives_writes(slot, node);
                node != id(me) && keeps(node) && (must_have || reads(node, slot))
            }),
            owned: of_each(&reads),
            written: of_each(&|node, slot| view.receives_writes(slot, node)),
            keeps: (0..NODES).filter(|&node| keeps(id(node))).map(|node| 1 << node).sum(),
        }
    }

    /// The nodes that a node must send slots in phase `fill`, by the production transfer plan.
    pub(crate) fn targets(&self, node: usize, ring: &RingState) -> NodeSet {
        let set = |is_in: fn(&Participant) -> bool| -> NodeSet {
            let nodes = ring.participants.iter().filter(|participant| is_in(participant));
            nodes.map(|participant| 1 << (participant.node.0 - 1)).sum()
        };
        let live = set(|_| true);
        let complete = set(|participant| participant.is_complete);
        let key = pack([node as u8, set_of(&ring.old), set_of(&ring.new), live, complete]);
        *self.targets.borrow_mut().entry(key).or_insert_with(|| {
            let applied = AppliedRings::new(&self.layout, ring.clone()).unwrap();
            let plan = applied.plan().and_then(|plan| applied.check(plan)).expect("a valid plan");
            plan.transfers_from(id(node)).into_iter().map(|(to, _)| 1 << (to.0 - 1)).sum()
        })
    }
}
