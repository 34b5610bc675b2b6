//! Computes the data that nodes have to transfer after a ring change, with the ring's own code.

use ringcached_cluster::{
    AppliedRings, ClusterId, ClusterSettings, ClusterView, Members, NodeInfo, RingState, RingTables,
};
use ringcached_ring::analysis::{Moved, Movement};
use ringcached_ring::{Diff, Node, NodeId, Ring, RingError};
use std::collections::BTreeMap;

/// The data that a ring change has to move.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ToMove {
    /// Number of slots of the ring.
    pub(crate) slots: u32,
    /// Slot copies that move, and the minimum for this change.
    pub(crate) copies: Moved,
    /// Primaries that move, and the minimum for this change.
    pub(crate) primaries: Moved,
    /// Total number of slot copies before the change.
    pub(crate) all_copies: u64,
    /// Number of contiguous slot ranges that one node transfers to another.
    pub(crate) runs: usize,
    /// Slot copies received by the node that receives most.
    pub(crate) received_most: u64,
    /// Slot copies sent by the node that sends most.
    pub(crate) sent_most: u64,
    /// Size of the new ring, which every node has to receive.
    pub(crate) ring_bytes: usize,
}

impl ToMove {
    /// Compares a ring with the one that follows it.
    pub(crate) fn new(old: &Ring, new: &Ring) -> Result<Self, RingError> {
        let layout = old.layout();
        let movement = Movement::new(old, new)?;
        let diff = Diff::new(old, new)?;
        let moves = diff.moves();
        let mut received = BTreeMap::new();
        let mut sent = BTreeMap::new();
        for transfer in moves {
            *received.entry(transfer.target.id).or_default() += transfer.slots.len() as u64;
            *sent.entry(transfer.source.id).or_default() += transfer.slots.len() as u64;
        }
        let most = |of: BTreeMap<NodeId, u64>| of.into_values().max().unwrap_or(0);
        Ok(Self {
            slots: layout.slots(),
            copies: movement.copies,
            primaries: movement.primaries,
            all_copies: u64::from(layout.slots()) * u64::from(old.copies()),
            runs: moves.len(),
            received_most: most(received),
            sent_most: most(sent),
            ring_bytes: new.to_bytes().len(),
        })
    }
}

/// The nodes of the ring that a coordinator will derive once down nodes have lost their slots.
pub(crate) fn ring_nodes(own: &NodeInfo, members: &Members) -> Vec<Node> {
    let others = members.iter().filter(|&(node, member)| node != own.node && member.is_live());
    let others = others.filter_map(|(_, member)| Some(member.current_info()?.ring_node()));
    let mut nodes: Vec<Node> = others.chain([own.ring_node()]).collect();
    nodes.sort_unstable_by_key(|node| node.id);
    nodes
}

/// Whether all witnesses derive the same view from a ring that they have agreed on.
pub(crate) fn have_one_view(ring: &Ring, witnesses: &[(NodeInfo, &Members)]) -> bool {
    let view = |(own, members): &(NodeInfo, &Members)| {
        let founded = ClusterId { generation: 0, founder: own.node };
        let settings = ClusterSettings::with_copies(ring.layout().copies);
        let agreed = AppliedRings::new(RingState::bootstrap(founded, ring.clone(), settings));
        ClusterView::of_rings(&agreed, own, members, |_| true, &mut RingTables::default())
            .map(|view| view.fingerprint())
    };
    let views: Vec<_> = witnesses.iter().map(view).collect();
    views.iter().all(|view| view.is_ok() && *view == views[0])
}
