//! The queue between the network and the controller. Links and gossip add events, and the control
//! thread takes them out.

use crate::threads::link_log::log_failed_connection;
use crate::wiring::NodeParts;
use ringcached_cluster::{BuiltRings, Incompatibility, MemberEvent};
use ringcached_gossip::IdInUse;
use ringcached_links::{Link, LinkRefusal, PeerHandler};
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use ringcached_telemetry::{REFUSED_CONNECTION, now};
use ringcached_wire::NodeGeneration;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// Maximum bytes of received frames that wait to be handled. A link that exceeds it is closed.
const FRAMES_WAITING_BYTES_MAX: usize = 256 << 20;

/// An event for the controller.
pub(crate) enum ControlEvent {
    Linked(Arc<Link>),
    Frame(Arc<Link>, Vec<u8>),
    Unlinked(Arc<Link>),
    Member(Box<MemberEvent>),
    /// The process of this generation has ended.
    Ended(NodeGeneration),
    /// A node that cannot be in one cluster with this one.
    Incompatible(NodeGeneration, Incompatibility),
    /// Another process serves with this node's ID.
    IdInUse(IdInUse),
    /// A seed at this address belongs to another cluster.
    Rejected(SocketAddr),
    /// The ring tables that another thread has built.
    RingsBuilt(Box<BuiltRings>),
}

/// The queue of events for the controller.
pub(crate) struct EventQueue {
    queue: Mutex<QueuedEvents>,
    added: Notify,
    node: Arc<NodeParts>,
}

#[derive(Default)]
struct QueuedEvents {
    events: VecDeque<ControlEvent>,
    frame_bytes: usize,
}

impl EventQueue {
    pub(crate) fn new(node: &Arc<NodeParts>) -> Self {
        Self { queue: Mutex::default(), added: Notify::new(), node: Arc::clone(node) }
    }

    /// Reports a node that cannot be in one cluster with this one.
    fn check_compatibility(&self, why: &LinkRefusal) {
        if let LinkRefusal::Hello(refusal) = why
            && let Some((instance, why)) = refusal.incompatible_node()
        {
            self.put(ControlEvent::Incompatible(instance, why));
        }
    }

    pub(crate) fn put(&self, event: ControlEvent) {
        let mut queue = self.queue.locked();
        if let ControlEvent::Frame(link, frame) = &event {
            queue.frame_bytes += frame.len();
            if queue.frame_bytes > FRAMES_WAITING_BYTES_MAX {
                link.end("too many messages are waiting");
            }
        }
        queue.events.push_back(event);
        drop(queue);
        self.added.notify_one();
    }

    /// Waits until there is an event.
    pub(crate) async fn wait(&self) {
        self.added.notified().await;
    }

    pub(crate) fn take(&self) -> VecDeque<ControlEvent> {
        let mut queue = self.queue.locked();
        queue.frame_bytes = 0;
        std::mem::take(&mut queue.events)
    }
}

impl PeerHandler for EventQueue {
    fn linked(&self, link: Arc<Link>) {
        self.put(ControlEvent::Linked(link));
    }

    fn frame(&self, link: &Arc<Link>, frame: &[u8]) {
        self.put(ControlEvent::Frame(Arc::clone(link), frame.to_vec()));
    }

    fn unlinked(&self, link: &Arc<Link>) {
        self.put(ControlEvent::Unlinked(Arc::clone(link)));
    }

    fn refused(&self, addr: SocketAddr, why: &LinkRefusal) {
        self.node.refusals.reject(REFUSED_CONNECTION, addr, &why.to_string(), now());
        self.check_compatibility(why);
    }

    fn cannot_connect(&self, node: NodeId, addr: SocketAddr, why: &LinkRefusal) -> bool {
        self.check_compatibility(why);
        log_failed_connection(&self.node, node, addr, why)
    }
}
