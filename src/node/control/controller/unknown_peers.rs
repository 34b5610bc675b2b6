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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::controller::transitions::tests::{
        controller_in, message, serving_controller,
    };
    use crate::shared::Shared;
    use crate::test_nodes::{START_MS, info, node_of};
    use ringcached_cluster::{Cause, LivenessNotice, MemberEvent};
    use ringcached_protocol::item::Timestamp;
    use ringcached_ring::NodeId;
    use ringcached_transport::peers::Link;
    use ringcached_wire::{Ack, Frames, Message, ReplicaBody, ReplicaItem, Replicate};
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const NOW: Timestamp = Timestamp::from_unix_ms(START_MS);

    fn shared() -> Arc<Shared> {
        node_of(&[ME], &Arc::new(AtomicU64::new(START_MS)))
    }

    fn linked(controller: &mut Controller, node: NodeId) -> Arc<Link> {
        let link = Arc::new(Link::detached(node, 1, 1 << 20, || {}));
        controller.handle_linked(&link).unwrap();
        link
    }

    fn joining() -> (Controller, Arc<Link>) {
        let mut controller = controller_in(&shared(), NodeState::Joining);
        let link = linked(&mut controller, OTHER);
        (controller, link)
    }

    /// Whether the node accepts a copy that this link sends.
    fn accepts_copy(controller: &mut Controller, link: &Arc<Link>) -> bool {
        drop(link.take_outgoing());
        let body = ReplicaBody { cas: 9, flags: 0, stale: false, won: false, value: b"v" };
        let version = START_MS << 21;
        let item = ReplicaItem { key: b"k", version, left_s: 0, body: Some(body) };
        let copy = message(&Message::Replicate(Replicate {
            call: 7,
            floor: 0,
            current_until: 0,
            items: vec![item],
        }));
        assert!(controller.handle_frame(link, &copy, NOW).unwrap());
        let mut frames = Frames::new(1 << 20);
        frames.push(&link.take_outgoing());
        while let Some(frame) = frames.next_frame().unwrap() {
            if let Message::Ack(Ack { call: 7, accepted }) = Message::decode(frame).unwrap() {
                assert!(!accepted || controller.shared.store.stats().items == 1);
                return accepted;
            }
        }
        panic!("no answer");
    }

    fn down(node: NodeId) -> MemberEvent {
        MemberEvent::Down(LivenessNotice {
            node,
            generation: 1,
            incarnation: 0,
            cause: Cause::NoAnswer,
        })
    }

    /// Reports the other node as down, and links it again. Its former link has ended.
    fn relinked_after_death(controller: &mut Controller) -> Arc<Link> {
        controller.handle_event(&down(OTHER), NOW).unwrap();
        linked(controller, OTHER)
    }

    #[test]
    fn a_joining_node_accepts_copies_from_unknown_nodes() {
        let (mut controller, link) = joining();
        assert!(accepts_copy(&mut controller, &link));
        controller.handle_event(&MemberEvent::NodeInfo(info(OTHER)), NOW).unwrap();
        assert!(accepts_copy(&mut controller, &link));
        let link = relinked_after_death(&mut controller);
        assert!(!accepts_copy(&mut controller, &link), "other nodes have taken over its slots");
    }

    #[test]
    fn a_joining_node_accepts_copies_from_nodes_without_info() {
        let (mut controller, link) = joining();
        let cause = Cause::Itself;
        let notice = LivenessNotice { node: OTHER, generation: 1, incarnation: 0, cause };
        controller.handle_event(&MemberEvent::Alive(notice), NOW).unwrap();
        assert!(accepts_copy(&mut controller, &link), "its info has not arrived yet");
    }

    #[test]
    fn a_serving_node_refuses_copies_from_unknown_nodes() {
        let mut controller = serving_controller(&shared());
        let link = linked(&mut controller, OTHER);
        assert!(!accepts_copy(&mut controller, &link));
    }

    #[test]
    fn copies_from_a_down_node_are_refused() {
        let (mut controller, _) = joining();
        let link = relinked_after_death(&mut controller);
        assert!(!accepts_copy(&mut controller, &link));
    }

    #[test]
    fn copies_are_refused_once_a_node_was_forgotten() {
        let (mut controller, _) = joining();
        controller.handle_event(&MemberEvent::NodeInfo(info(OTHER)), NOW).unwrap();
        controller.handle_event(&down(OTHER), NOW).unwrap();
        controller.handle_tick(NOW.after_ms(61_000)).unwrap();
        let link = linked(&mut controller, OTHER);
        assert!(controller.members().find(OTHER).is_none());
        assert!(!accepts_copy(&mut controller, &link));
    }
}
