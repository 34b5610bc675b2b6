//! Nodes that leave for good hand over all their slots, answer their clients, and end. Stopped
//! nodes hand over only what no other node has.

use crate::world::{Delivery, World};
use ringcached_node::HandOverScope;
use std::rc::Rc;

/// How far a leaving node has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leaving {
    /// It hands over its slots.
    HandsOver,
    /// Other nodes have its slots. It takes no new clients, and answers the existing ones.
    Answers,
    /// It executes nothing more, ignores all messages, and announces by gossip that it leaves.
    Announces,
}

impl World {
    /// Tells a node to leave for good.
    pub(crate) fn drain(&mut self, number: usize) {
        self.depart(number, HandOverScope::Drain);
    }

    fn depart(&mut self, number: usize, departure: HandOverScope) {
        self.trace(&format!("node-{number} is to go: {departure:?}"));
        if let Some(up) = &mut self.nodes[number].up {
            up.controller.draining().begin(departure);
            self.nodes[number].leaves = Some(Leaving::HandsOver);
        }
    }

    /// Tells a node to stop; it keeps its slots.
    pub(crate) fn stop(&mut self, number: usize) {
        self.depart(number, HandOverScope::Stop);
    }

    /// Whether a client may use this node.
    pub(crate) fn accepts_clients(&self, number: usize) -> bool {
        let leaves = self.nodes[number].leaves;
        let is_asked = !self.minority.contains(&number);
        is_asked && self.is_up(number) && leaves.is_none_or(|leaves| leaves == Leaving::HandsOver)
    }

    /// Continues the shutdown of a leaving node, as its process would.
    pub(crate) fn continue_leaving(&mut self, number: usize) {
        let since = self.since_start();
        let node = &mut self.nodes[number];
        let (Some(leaves), Some(up)) = (node.leaves, &mut node.up) else { return };
        let is_over = match leaves {
            Leaving::HandsOver => up.controller.draining().outcome().is_some(),
            // No client waits for a reply any more.
            Leaving::Answers => Rc::strong_count(&node.busy) == 1 && up.controller.poll_shutdown(),
            Leaving::Announces => up.agent.has_left(),
        };
        if !is_over {
            return;
        }
        match leaves {
            Leaving::HandsOver => node.leaves = Some(Leaving::Answers),
            Leaving::Answers => {
                node.leaves = Some(Leaving::Announces);
                up.agent.leave(since);
                self.process_effects(number);
            }
            Leaving::Announces => self.finish_leaving(number),
        }
    }

    /// Ends a node that has left. The other nodes see its links close.
    fn finish_leaving(&mut self, number: usize) {
        self.trace(&format!("node-{number} has left"));
        let node = &mut self.nodes[number];
        node.up = None;
        node.leaves = None;
        node.phase = None;
        for other in 0..self.nodes.len() {
            let up = self.nodes[other].up.as_ref();
            if let Some(link) = up.and_then(|up| up.links.get(&number)).map(|wire| wire.number) {
                let at = other;
                let from = number;
                let number = link;
                let if_cut = false;
                self.schedule(self.now_ms() + 2, Delivery::Unlink { at, from, number, if_cut });
            }
        }
    }
}
