//! Computes the data that nodes have to transfer after a ring change, with the ring's own code.

use ringcached_cluster::{
    AppliedRings, ClusterId, ClusterSettings, ClusterView, Members, NodeInfo, RingState, RingTables,
};
use ringcached_ring::analysis::{Moved, Movement};
use ringcached_ring::{Diff, Layout, Node, NodeId, Ring, RingError};
use std::collections::BTreeMap;

/// The data that a ring change has to move.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ToMove {
    /// Number of slots of the ring.
    pub slots: u32,
    /// Slot copies that move, and the minimum for this change.
    pub copies: Moved,
    /// Primaries that move, and the minimum for this change.
    pub primaries: Moved,
    /// Total number of slot copies before the change.
    pub all_copies: u64,
    /// Number of contiguous slot ranges that one node transfers to another.
    pub runs: usize,
    /// Slot copies received by the node that receives most.
    pub received_most: u64,
    /// Slot copies sent by the node that sends most.
    pub sent_most: u64,
}

impl ToMove {
    /// Compares the rings of the old and the new nodes.
    pub(super) fn new(layout: &Layout, old: &[Node], new: &[Node]) -> Result<Self, RingError> {
        let old = Ring::new(layout, old)?;
        let new = Ring::new(layout, new)?;
        let movement = Movement::new(&old, &new)?;
        let moves = Diff::new(&old, &new)?.moves;
        let mut received = BTreeMap::new();
        let mut sent = BTreeMap::new();
        for transfer in &moves {
            *received.entry(transfer.target).or_default() += transfer.slots.len() as u64;
            *sent.entry(transfer.source).or_default() += transfer.slots.len() as u64;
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
        })
    }
}

/// The nodes of the ring that a node will build once down nodes have lost their slots.
pub(super) fn ring_nodes(own: &NodeInfo, members: &Members) -> Vec<Node> {
    let others = members.iter().filter(|&(node, member)| node != own.node && member.is_live());
    let others = others.filter_map(|(_, member)| Some(member.current_info()?.ring_node()));
    let mut nodes: Vec<Node> = others.chain([own.ring_node()]).collect();
    nodes.sort_unstable_by_key(|node| node.id);
    nodes
}

/// Whether all witnesses derive the same view.
pub(super) fn have_one_view(layout: &Layout, witnesses: &[(NodeInfo, &Members)]) -> bool {
    let view = |(own, members): &(NodeInfo, &Members)| {
        // The ring of all known nodes, including those that are down.
        let known = members.iter().filter_map(|(_, member)| member.info.as_ref());
        let nodes = known.chain([own]).map(NodeInfo::ring_node).collect();
        let founded = ClusterId { generation: 0, founder: own.node };
        let agreed = AppliedRings::new(
            layout,
            RingState::bootstrap(founded, nodes, ClusterSettings::with_copies(layout.copies)),
        )?;
        ClusterView::of_rings(&agreed, own, members, |_| true, &mut RingTables::default())
            .map(|view| view.fingerprint())
    };
    let views: Vec<_> = witnesses.iter().map(view).collect();
    views.iter().all(|view| view.is_ok() && *view == views[0])
}
