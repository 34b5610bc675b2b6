//! Copies from nodes that a joining node does not know yet.
//!
//! An unknown node may know this one already. Then it counts this node among the owners as soon as
//! both are linked, and sends it copies.

use super::state::Controller;
use ringcached_cluster::{ClusterView, NodeState};

impl Controller {
    /// Extends the view of a joining node, so that it accepts copies from all nodes not known to be
    /// down.
    ///
    /// The senders already count this node as an owner. If it refused a copy, the client's write
    /// would fail. If they did not count it yet, fewer nodes would have the writes that are
    /// acknowledged until then. Accepting is safe: a joining node is not a primary, and it still
    /// has the copies when it serves. Nodes that gossip has reported are judged by that report.
    pub(super) fn with_unknown_peers(&self, view: ClusterView) -> ClusterView {
        if self.accepts_unknown_peers && self.info.state == NodeState::Joining {
            view.accept_unknown_nodes(&self.members)
        } else {
            view
        }
    }
}
