//! The items of this node that other nodes doubt, until this node has confirmed or dropped them.

use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Mutex;

/// For some slots, the version up to which their items must be confirmed.
#[derive(Debug, Default)]
pub(crate) struct DoubtedVersions(Vec<Version>);

impl DoubtedVersions {
    /// The version of a slot; zero if nothing in it is doubted.
    pub(crate) fn of_slot(&self, slot: u32) -> Version {
        self.0.get(slot as usize).copied().unwrap_or_default()
    }

    /// The slots in which anything is doubted.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> {
        (0..self.0.len() as u32).filter(|&slot| self.of_slot(slot) > Version::ZERO)
    }

    fn raise(&mut self, slot: u32, version: Version) {
        if version > self.of_slot(slot) {
            self.0.resize(self.0.len().max(slot as usize + 1), Version::ZERO);
            self.0[slot as usize] = version;
        }
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The doubts of other nodes. Any thread adds them, and the transfer thread settles them.
#[derive(Debug, Default)]
pub(crate) struct Unconfirmed(Mutex<BTreeMap<NodeId, DoubtsOfPeer>>);

#[derive(Debug, Default)]
struct DoubtsOfPeer {
    waiting: DoubtedVersions,
    /// When the waiting ones are due. None while the node has not sent them all.
    due_at: Option<Timestamp>,
    is_running: bool,
}

impl Unconfirmed {
    /// Adds a node's doubts, for slots that exist.
    pub(crate) fn add(&self, from: NodeId, doubts: impl Iterator<Item = (u32, Version)>) {
        let mut all = self.0.locked();
        let waiting = &mut all.entry(from).or_default().waiting;
        doubts.for_each(|(slot, version)| waiting.raise(slot, version));
    }

    /// Notes that a node has sent all its doubts. Returns whether they are settled.
    pub(crate) fn complete(&self, from: NodeId, now: Timestamp) -> bool {
        let mut all = self.0.locked();
        let Some(doubts) = all.get_mut(&from) else { return true };
        if !doubts.waiting.is_empty() {
            doubts.due_at.get_or_insert(now);
            return false;
        }
        !doubts.is_running && all.remove(&from).is_some()
    }

    /// Takes the doubts that are due, of the nodes that can be asked.
    pub(crate) fn begin(
        &self,
        now: Timestamp,
        can_ask: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, DoubtedVersions)> {
        let mut begun = Vec::new();
        for (&node, doubts) in &mut *self.0.locked() {
            if !doubts.is_running && doubts.due_at.is_some_and(|at| now >= at) && can_ask(node) {
                doubts.due_at = None;
                doubts.is_running = true;
                begun.push((node, mem::take(&mut doubts.waiting)));
            }
        }
        begun
    }

    /// Notes that the doubts which were taken for a node are settled.
    pub(crate) fn end(&self, node: NodeId) {
        self.0.locked().entry(node).and_modify(|doubts| doubts.is_running = false);
    }

    /// Puts back doubts that could not be settled, for another attempt at this time.
    pub(crate) fn put_back(&self, node: NodeId, versions: &DoubtedVersions, due_at: Timestamp) {
        if let Some(doubts) = self.0.locked().get_mut(&node) {
            (0..).zip(&versions.0).for_each(|(slot, &version)| doubts.waiting.raise(slot, version));
            doubts.due_at = Some(due_at);
            doubts.is_running = false;
        }
    }

    /// Drops the doubts of a node that is down. It repeats them when it returns.
    pub(crate) fn forget(&self, node: NodeId) {
        self.0.locked().remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);
    const NOW: Timestamp = Timestamp::from_unix_ms(1000);

    #[test]
    fn doubts_are_settled_only_by_a_pass_that_has_ended() {
        let unconfirmed = Unconfirmed::default();
        let begin = |now| unconfirmed.begin(now, |_| true).pop().map(|(_, versions)| versions);
        unconfirmed.add(NODE, [(1, Version::ZERO)].into_iter());
        assert!(unconfirmed.complete(NODE, NOW), "nothing is doubted");
        unconfirmed.add(NODE, [(3, Version(7))].into_iter());
        assert!(begin(NOW).is_none(), "more slots may follow");
        assert!(!unconfirmed.complete(NODE, NOW));
        let versions = begin(NOW).unwrap();
        assert_eq!([2, 3, 4].map(|slot| versions.of_slot(slot).0), [0, 7, 0]);
        assert!(!unconfirmed.complete(NODE, NOW));
        unconfirmed.put_back(NODE, &versions, NOW.after_ms(5));
        assert!(!unconfirmed.complete(NODE, NOW) && begin(NOW).is_none());
        assert_eq!(begin(NOW.after_ms(5)).unwrap().of_slot(3), Version(7));
        unconfirmed.end(NODE);
        assert!(unconfirmed.complete(NODE, NOW));
    }
}
