//! The rings and views that simulated nodes derive from their members, with the server's own code.

use ringcached_cluster::{
    AppliedRings, ClusterId, ClusterSettings, ClusterView, Members, NodeInfo, RingState, RingTables,
};
use ringcached_ring::{Node, Ring};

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
