//! The registry of known peers and the links to them. Its one lock is held only for short accesses.

use crate::link::Link;
use crate::refusal::{LinkRefusal, STOPPING_REASON};
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use ringcached_wire::LinkId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, watch};

const RESTARTED_REASON: &str = "the node has restarted";
const ADDRESS_CHANGED_REASON: &str = "the node's address has changed";

/// Wakes the task that dials a node. The `Arc` also identifies the task.
pub(crate) type DialWakeup = Arc<Notify>;

/// Which end of a link opens the connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialledBy {
    ThisNode,
    Peer,
}

#[derive(Default)]
pub(crate) struct PeerRegistry(Mutex<PeerTable>);

#[derive(Default)]
struct PeerTable {
    by_lane: BTreeMap<(NodeId, u16), PeerLane>,
    /// Whether the lane is closing and accepts no more peers.
    is_closed: bool,
}

/// One lane of a node.
struct PeerLane {
    /// The address to dial, if the node was announced by [`PeerRegistry::add_peer`].
    addr: Option<SocketAddr>,
    /// The greatest generation known of the node.
    generation: u64,
    link_entry: Option<RegisteredLink>,
    /// The task that dials the node.
    dialler: Option<DialWakeup>,
}

/// A link in use, with a way to wait for its end.
#[derive(Clone)]
pub(crate) struct RegisteredLink {
    pub(crate) link: Arc<Link>,
    pub(crate) id: LinkId,
    /// Closed when the link's task has finished.
    pub(crate) finished: watch::Receiver<()>,
}

impl RegisteredLink {
    /// Waits until the handler has been told that the link ended.
    pub(crate) async fn until_finished(mut self) {
        while self.finished.changed().await.is_ok() {}
    }
}

/// The address of one lane of a node.
#[derive(Clone, Copy)]
pub(crate) struct DialTarget {
    pub(crate) node: NodeId,
    pub(crate) lane: u16,
    pub(crate) addr: SocketAddr,
}

impl PeerTable {
    /// Assigns `addr` to `node`, and stops dialling other nodes at that address, because such a connection would
    /// replace the link to `node`. Returns false if a node that started later already has the address.
    fn claim_address(
        &mut self,
        DialTarget { node, addr, .. }: DialTarget,
        generation: u64,
    ) -> bool {
        let others = self.by_lane.iter_mut().filter(|((other, _), _)| *other != node);
        for (_, lane) in others.filter(|(_, lane)| lane.addr == Some(addr)) {
            // Generations are based on start times, so they can be compared across nodes.
            if lane.generation > generation {
                return false;
            }
            lane.addr = None;
            if let Some(dialler) = lane.dialler.take() {
                dialler.notify_one();
            }
        }
        true
    }
}

impl PeerRegistry {
    /// Stores the address and generation of a node's lane, and ends the link to an earlier
    /// generation. If the lane has to be dialled and no task does so yet, returns the notification
    /// for a new task.
    pub(crate) fn add_peer(
        &self,
        target: DialTarget,
        generation: u64,
        dialled_by: DialledBy,
    ) -> Option<DialWakeup> {
        let mut nodes = self.0.locked();
        if nodes.is_closed || !nodes.claim_address(target, generation) {
            return None;
        }
        let addr = Some(target.addr);
        let new_lane = PeerLane { addr, generation, link_entry: None, dialler: None };
        let node = nodes.by_lane.entry((target.node, target.lane)).or_insert(new_lane);
        if generation < node.generation {
            return None;
        }
        let has_changed = generation > node.generation || node.addr != addr;
        // The old address may belong to another lane of the node by now.
        let has_moved = node.addr.is_some() && node.addr != addr;
        node.addr = addr;
        node.generation = generation;
        let is_old = |entry: &RegisteredLink| has_moved || entry.link.generation() < generation;
        let old = node.link_entry.clone().filter(is_old);
        let dialler = match &node.dialler {
            Some(dialler) if has_changed => {
                dialler.notify_one();
                None
            }
            None if dialled_by == DialledBy::ThisNode => {
                node.dialler = Some(DialWakeup::default());
                node.dialler.clone()
            }
            Some(_) | None => None,
        };
        drop(nodes);
        if let Some(old) = old {
            old.link.end(if has_moved { ADDRESS_CHANGED_REASON } else { RESTARTED_REASON });
        }
        dialler
    }

    /// Ends the links to generations of `node` older than `generation`, and cancels any attempts to dial them.
    pub(crate) fn end_older_links(&self, node: NodeId, generation: u64) {
        let mut old = Vec::new();
        for lane in self.0.locked().by_lane.range_mut(lanes_of(node)).map(|(_, lane)| lane) {
            if generation > lane.generation {
                lane.generation = generation;
                lane.dialler.iter().for_each(|dialler| dialler.notify_one());
            }
            old.extend(
                lane.link_entry.clone().filter(|entry| entry.link.generation() < generation),
            );
        }
        for old in old {
            old.link.end(RESTARTED_REASON);
        }
    }

    /// Ends the link to one lane of a node and stops dialling that lane.
    pub(crate) fn disconnect_lane(&self, node: NodeId, lane: u16) {
        let lane = self.0.locked().by_lane.remove(&(node, lane));
        if let Some(lane) = lane {
            lane.close("transfer finished");
        }
    }

    /// Ends the links to all lanes of a node from this number on, and stops dialling them.
    pub(crate) fn forget_lanes_from(&self, node: NodeId, lane: u16) {
        let range = (node, lane)..=(node, u16::MAX);
        let lanes: Vec<_> = self.0.locked().by_lane.extract_if(range, |_, _| true).collect();
        for (_, lane) in lanes {
            lane.close("the node is no longer a member");
        }
    }

    /// Ends all links and accepts no new ones. Returns the links that were in use.
    pub(crate) fn close(&self) -> Vec<RegisteredLink> {
        let mut nodes = self.0.locked();
        nodes.is_closed = true;
        let nodes = std::mem::take(&mut nodes.by_lane);
        let links = nodes.values().filter_map(|node| node.link_entry.clone()).collect();
        for node in nodes.into_values() {
            node.close(STOPPING_REASON);
        }
        links
    }

    /// The address to dial, and the generation to expect there, for the dial task that `wakeup` identifies. `None` if
    /// that task has to stop.
    pub(crate) fn target(
        &self,
        node: NodeId,
        lane: u16,
        wakeup: &DialWakeup,
    ) -> Option<(DialTarget, u64)> {
        let nodes = self.0.locked();
        let known = nodes.by_lane.get(&(node, lane))?;
        known.dialler.as_ref().filter(|dialler| Arc::ptr_eq(dialler, wakeup))?;
        known.addr.map(|addr| (DialTarget { node, lane, addr }, known.generation))
    }

    /// Whether there is a link to `node` whose link ID is `id`.
    pub(crate) fn has_link(&self, node: NodeId, id: LinkId) -> bool {
        let nodes = self.0.locked();
        let mut links = nodes.by_lane.range(lanes_of(node)).flat_map(|(_, lane)| &lane.link_entry);
        links.any(|entry| entry.id == id)
    }

    /// How many links come before this one, and how many there are. The order of node IDs is cyclic and starts after
    /// `me`, so when all nodes go through their links at the same time, each is at a different peer.
    pub(crate) fn position_of(&self, link: &Link, me: NodeId) -> (usize, usize) {
        let order = |(node, lane): (NodeId, u16)| (node.0.wrapping_sub(me.0), lane);
        let nodes = self.0.locked();
        let linked = nodes.by_lane.iter().filter(|(_, peer)| peer.link_entry.is_some());
        let before = linked.clone().filter(|&(&other, _)| order(other) < order(lane_of(link)));
        (before.count(), linked.count())
    }

    /// Registers a new link. An earlier link of the same lane is ended and returned: a node that
    /// connects again has lost its last connection.
    pub(crate) fn register(
        &self,
        entry: RegisteredLink,
    ) -> Result<Option<RegisteredLink>, LinkRefusal> {
        let generation = entry.link.generation();
        let mut nodes = self.0.locked();
        if nodes.is_closed {
            return Err(LinkRefusal::Unreachable(STOPPING_REASON.into()));
        }
        let new_lane = PeerLane { addr: None, generation, link_entry: None, dialler: None };
        let node = nodes.by_lane.entry(lane_of(&entry.link)).or_insert(new_lane);
        if generation < node.generation {
            return Err(LinkRefusal::OutdatedGeneration { generation, known: node.generation });
        }
        node.generation = generation;
        let before = node.link_entry.replace(entry);
        drop(nodes);
        if let Some(before) = &before {
            before.link.end("replaced by a newer connection");
        }
        Ok(before)
    }

    /// Removes a link that has ended. A node without a known address is removed with it.
    pub(crate) fn unregister(&self, link: &Arc<Link>) {
        let mut nodes = self.0.locked();
        let Some(node) = nodes.by_lane.get_mut(&lane_of(link)) else { return };
        if node.link_entry.as_ref().is_some_and(|entry| Arc::ptr_eq(&entry.link, link)) {
            node.link_entry = None;
        }
        if node.link_entry.is_none() && node.addr.is_none() {
            nodes.by_lane.remove(&lane_of(link));
        }
    }
}

fn lane_of(link: &Link) -> (NodeId, u16) {
    (link.node(), link.lane())
}

fn lanes_of(node: NodeId) -> RangeInclusive<(NodeId, u16)> {
    (node, 0)..=(node, u16::MAX)
}

impl PeerLane {
    fn close(self, why: &str) {
        if let Some(dialler) = self.dialler {
            dialler.notify_one();
        }
        if let Some(entry) = self.link_entry {
            entry.link.end(why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;

    #[test]
    fn a_node_is_not_dialled_at_an_address_that_another_one_has_taken() {
        let registry = PeerRegistry::default();
        let at = |node, port| DialTarget {
            node: NodeId(node),
            lane: 0,
            addr: SocketAddr::from(([127, 0, 0, 1], port)),
        };
        let is_dialled =
            |node, wakeup: &DialWakeup| registry.target(NodeId(node), 0, wakeup).is_some();
        let [before, beside, now] = [at(1, 70), at(2, 80), at(3, 70)]
            .map(|one| registry.add_peer(one, 1, DialledBy::ThisNode).unwrap());
        assert!(
            registry.add_peer(at(4, 70), 0, DialledBy::ThisNode).is_none(),
            "a newer node is there"
        );
        assert!(!is_dialled(1, &before) && is_dialled(2, &beside) && is_dialled(3, &now));
        let returned = registry.add_peer(at(1, 90), 2, DialledBy::ThisNode).unwrap();
        assert!(is_dialled(1, &returned) && is_dialled(3, &now));
    }

    /// The dial in progress names the old process, so the new one would refuse it.
    #[test]
    fn a_restart_interrupts_the_dial_to_the_old_process() {
        let registry = PeerRegistry::default();
        let node = NodeId(1);
        let target = DialTarget { node, lane: 1, addr: SocketAddr::from(([127, 0, 0, 1], 70)) };
        let wakeup = registry.add_peer(target, 1, DialledBy::ThisNode).unwrap();
        let is_interrupted = || pin!(wakeup.notified()).enable();
        registry.end_older_links(node, 1);
        assert!(!is_interrupted());
        registry.end_older_links(node, 2);
        assert!(is_interrupted());
        assert_eq!(registry.target(node, 1, &wakeup).map(|(_, generation)| generation), Some(2));
    }
}
