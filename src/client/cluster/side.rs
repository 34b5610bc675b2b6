//! Tracks which nodes lack this client's writes, so that it never reads a value that it has replaced.
//!
//! Each side of a partition acknowledges writes without the other. Suppose that a client sets `k` through A while B is
//! cut off, and then loses A and finds B, which still has the old value. Comparing rings would not reveal that, because
//! each side soon removes the other from its ring, and then both look complete.
//!
//! So every reply comes with its node's view: who serves, since when, who is missing, and whether that is a majority.
//! The client records which nodes were missing when a write was acknowledged, and accepts no answer from a view in
//! which one of those still serves in the same *term*. A term is one uninterrupted period of service, identified by its
//! start time. Like Raft's terms, a node's terms only increase. A node catches up before each term, so B is
//! acceptable again once it has begun a new one.
//!
//! What happens until then depends on who has acknowledged the writes:
//!
//! - **A majority** is going to carry on, and the others are going to catch up with it. So the client waits for that,
//!   and doesn't have to remember keys. If it did, a single dead node would fill the list within seconds.
//! - **A side without a majority** may be lost with all that it has written. So the client also remembers the keys, and
//!   removes them on any side that it moves to. That is how two nodes and even splits keep serving, which they couldn't
//!   if clients only used majorities. "Minority" in this module includes an exact half.
//!
//! A node that is cut off goes on claiming a majority until it notices. So such a claim alone doesn't make B
//! acceptable: see `MissedWrite::is_overruled_by`.
//!
//! This module only says which views are acceptable. `peers` chooses among them, and `ledger` holds the keys.

use bincode::{Decode, Encode};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// A partitioned node may keep claiming a majority for this multiple of the detection time. Gossip notices a failure
/// within one detection time, and the margin allows for a node that loses its peers one by one.
const STALE_MAJORITY_DETECTION_TIMES: u64 = 3;

/// Identifies one uninterrupted period in which a node serves, by its start time on the cluster's clock.
type Term = u64;

/// The state of the cluster, as one node has reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct NodeView {
    /// The node that reported this view.
    pub(super) node: u64,
    /// The fingerprint of the ring and its nodes' states, as in `stats ring`.
    pub(super) fingerprint: u64,
    /// When this view was sent, on the cluster's clock.
    pub(super) clock_ms: u64,
    pub(super) has_majority: bool,
    /// Whether the node has stalled or stepped down, so that it may have missed changes.
    pub(super) is_outdated: bool,
    /// Whether the node can answer reads from its replica copies, without asking the primary.
    pub(super) reads_replicas: bool,
    /// Whether the cluster uses a strict quorum.
    pub(super) is_strict: bool,
    /// How long a node takes to notice that it is cut off.
    pub(super) detection_ms: u64,
    /// The IDs of the nodes that serve on this side of a partition, each with its current term.
    pub(super) serving: BTreeMap<u64, Term>,
    /// The nodes that don't receive this side's writes, each with the last term that it may have had.
    pub(super) missing: BTreeMap<u64, Term>,
    /// The missing nodes that were declared down. The others are running, but have stepped down or are catching up.
    pub(super) down: BTreeSet<u64>,
    /// The addresses of the missing nodes, where a client can look for the majority. Empty if this view has a majority.
    pub(super) missing_addresses: Vec<Box<str>>,
}

/// The nodes that have some acknowledged writes, and those that are known to lack them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct WriteHolders {
    /// The nodes that have the writes, with their terms. Empty if there are no such writes.
    terms: BTreeMap<u64, Term>,
    /// The nodes that lack some of the writes, by node ID.
    missed_writes: BTreeMap<u64, MissedWrite>,
}

/// The record that a node has missed a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct MissedWrite {
    /// The node's last term in which it lacks the write.
    term: Term,
    /// The node that acknowledged the write.
    acked_by: u64,
    /// The term of the `acked_by` node at that time.
    acking_node_term: Term,
    /// The time of the view with which the write was acknowledged, on the cluster's clock.
    acked_at_ms: u64,
    /// If the node that missed the write is cut off, it must have noticed by this time, on the client's clock.
    detected_by_ms: u64,
    /// The serial of the last batch that began before the write was acknowledged. Batches up to this one don't have
    /// to see the write.
    serial: u64,
}

/// Tracks which nodes have a client's writes, separately for writes acknowledged with and without a majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct PartitionSides {
    majority: WriteHolders,
    /// The nodes that have the writes which were acknowledged without a majority. The ledger remembers those keys.
    minority: WriteHolders,
}

impl NodeView {
    pub(super) fn is_reporter_serving(&self) -> bool {
        self.serving.contains_key(&self.node)
    }

    /// Whether this is a cluster of one node.
    pub(super) fn is_alone(&self) -> bool {
        self.serving.len() == 1 && self.missing.is_empty()
    }

    /// All nodes in this view, whether serving or missing.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.serving.keys().chain(self.missing.keys()).copied().map(NodeId)
    }

    /// Whether both views come from the same side of a partition.
    pub(super) fn is_on_side_of(&self, other: &Self) -> bool {
        self.has_majority == other.has_majority && self.shares_term_with(&other.serving)
    }

    /// Whether this is a majority that has declared the other view's node down, while that node believes it is serving.
    pub(super) fn has_excluded(&self, other: &Self) -> bool {
        let terms = other.serving.get(&other.node).zip(self.missing.get(&other.node));
        self.has_majority
            && !self.is_outdated
            && self.down.contains(&other.node)
            && terms.is_some_and(|(own, last)| own <= last)
    }

    fn shares_term_with(&self, terms: &BTreeMap<u64, Term>) -> bool {
        self.serving.iter().any(|(node, term)| terms.get(node) == Some(term))
    }
}

impl MissedWrite {
    /// Whether to believe a majority view in which the node that missed the write still serves in its old term.
    ///
    /// The view may be right, if the node that acknowledged the write was the one at fault, as at one end of a broken
    /// link. But it may also come from a node that has yet to notice that it is cut off.
    fn is_overruled_by(self, view: &NodeView, now: Timestamp) -> bool {
        view.has_majority
            && match view.serving.get(&self.acked_by) {
                // The acknowledging node has had to rejoin, so it was the one that was cut off.
                Some(&term) if term > self.acking_node_term => true,
                // The acknowledging node is still in the same term, so only a later view of its own can correct it.
                Some(_) => view.node == self.acked_by && view.clock_ms > self.acked_at_ms,
                // The acknowledging node isn't serving in this view. After `detected_by_ms`, a node that is cut off
                // would have stopped claiming a majority.
                None => now.unix_ms() >= self.detected_by_ms,
            }
    }
}

impl WriteHolders {
    /// Whether a view comes from a continuation of the side that has the writes. If so, any additional node in the view
    /// has joined that side, and has caught up while joining.
    fn is_continued_by(&self, view: &NodeView) -> bool {
        view.shares_term_with(&self.terms)
            || self.terms.is_empty()
            || view.serving.keys().all(|node| self.terms.contains_key(node))
    }

    /// The entries of the nodes that are serving in this view although they lack writes.
    fn stale_entries_in<'a>(
        &'a self,
        view: &'a NodeView,
    ) -> impl Iterator<Item = MissedWrite> + 'a {
        let is_behind = |&(node, entry): &(&u64, &MissedWrite)| {
            view.serving.get(node).is_some_and(|&term| term <= entry.term)
        };
        self.missed_writes.iter().filter(is_behind).map(|(_, &entry)| entry)
    }

    /// Adds the nodes of a view that is known to have the writes.
    fn add_caught_up_nodes(&mut self, view: &NodeView) {
        if !self.terms.is_empty() {
            self.terms.extend(&view.serving);
            self.missed_writes.retain(|node, _| !view.serving.contains_key(node));
        }
    }

    fn record_write(&mut self, view: &NodeView, serial: u64, now: Timestamp) {
        let detected_by_ms =
            now.unix_ms().saturating_add(STALE_MAJORITY_DETECTION_TIMES * view.detection_ms);
        for (&node, &term) in &view.missing {
            let before = self.missed_writes.get(&node);
            let entry = MissedWrite {
                term: before.map_or(term, |before| before.term.max(term)),
                acked_by: view.node,
                acking_node_term: view.serving.get(&view.node).copied().unwrap_or_default(),
                acked_at_ms: view.clock_ms,
                detected_by_ms,
                serial: before.map_or(serial, |before| before.serial),
            };
            self.missed_writes.insert(node, entry);
        }
        // An entry expires once views stop listing its node as missing. From then on, `terms` keeps the client from
        // using that node in a minority.
        self.missed_writes.retain(|_, entry| now.unix_ms() < entry.detected_by_ms);
        // Replies can arrive out of order, so skip the nodes that a later view has already reported as missing.
        let is_current = |(node, term): &(&u64, &Term)| {
            self.missed_writes.get(node).is_none_or(|out| **term > out.term)
        };
        self.terms =
            view.serving.iter().filter(is_current).map(|(&node, &term)| (node, term)).collect();
    }
}

impl PartitionSides {
    /// Whether there is nothing to save for a successor process.
    pub(super) fn has_nothing_to_save(&self) -> bool {
        self.majority.missed_writes.is_empty() && self.minority.terms.is_empty()
    }

    /// Whether any writes were acknowledged without a majority. The ledger remembers their keys.
    pub(super) fn has_minority_writes(&self) -> bool {
        !self.minority.terms.is_empty()
    }

    /// Whether a view has all writes that a majority has acknowledged. The client must not use any other view.
    pub(super) fn has_majority_writes(&self, view: &NodeView, now: Timestamp) -> bool {
        self.last_batch_given_majority_writes(view, now) == u64::MAX
    }

    /// Whether a view has the writes that were acknowledged without a majority. If not, their keys have to be removed
    /// there.
    pub(super) fn has_minority_writes_in(&self, view: &NodeView) -> bool {
        self.last_batch_given_minority_writes(view) == u64::MAX
    }

    /// Whether a view claims a majority, but has yet to notice that some of its nodes have split off and acknowledged
    /// this client's writes.
    ///
    /// The client must not move there yet: a removal would seem to cover those nodes, but would leave their values. The
    /// view may also be right, and the acknowledging node wrong about who was missing. In that case the other nodes
    /// never begin a new term, so entries for which `MissedWrite::is_overruled_by` holds are ignored.
    pub(super) fn is_unaware_of_split(&self, view: &NodeView, now: Timestamp) -> bool {
        view.has_majority
            && view.shares_term_with(&self.minority.terms)
            && self.minority.stale_entries_in(view).any(|entry| !entry.is_overruled_by(view, now))
    }

    /// The serial of the last batch that may be answered with a view, because it began before all the writes that the
    /// view lacks. That is `u64::MAX` if the view lacks none, and zero if it is unacceptable for every batch.
    pub(super) fn last_answerable_batch_for(&self, view: &NodeView, now: Timestamp) -> u64 {
        self.last_batch_given_majority_writes(view, now)
            .min(self.last_batch_given_minority_writes(view))
    }

    fn last_batch_given_majority_writes(&self, view: &NodeView, now: Timestamp) -> u64 {
        // Only a minority has to be a continuation of the side with the writes. Two majorities share a node, which has
        // passed on the writes that the second majority missed.
        if !view.has_majority && !self.majority.is_continued_by(view) {
            return 0;
        }
        let lacking = self.majority.stale_entries_in(view);
        let lacking = lacking.filter(|entry| !entry.is_overruled_by(view, now));
        lacking.map(|entry| entry.serial).min().unwrap_or(u64::MAX)
    }

    fn last_batch_given_minority_writes(&self, view: &NodeView) -> u64 {
        if !self.minority.is_continued_by(view) {
            return 0;
        }
        self.minority.stale_entries_in(view).map(|entry| entry.serial).min().unwrap_or(u64::MAX)
    }

    /// Records a write that was acknowledged with `view`. `serial` is the serial of the most recent batch.
    pub(super) fn record_write(&mut self, view: &NodeView, serial: u64, now: Timestamp) {
        let holders = if view.has_majority { &mut self.majority } else { &mut self.minority };
        holders.record_write(view, serial, now);
    }

    /// Records the nodes that have joined the side in use, whose `view` must have all writes. Once that side is a
    /// majority, the keys written without a majority no longer have to be remembered.
    pub(super) fn update_from_view(&mut self, view: &NodeView, serial: u64, now: Timestamp) {
        self.majority.add_caught_up_nodes(view);
        self.minority.add_caught_up_nodes(view);
        if view.has_majority && self.has_minority_writes() {
            self.forget_minority_writes();
            self.record_write(view, serial, now);
        }
    }

    pub(super) fn forget_minority_writes(&mut self) {
        self.minority = WriteHolders::default();
    }

    /// Adapts the state restored from a previous process. `convert` translates its times to this client's clock.
    pub(super) fn adapt_restored(&mut self, convert: impl Fn(u64) -> u64) {
        for entry in
            self.majority.missed_writes.values_mut().chain(self.minority.missed_writes.values_mut())
        {
            // Every batch of this process begins after the predecessor's writes.
            entry.serial = 0;
            entry.detected_by_ms = convert(entry.detected_by_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETECTION_MS: u64 = 1000;

    /// `b:a1b1c2/d1` is b's view, in which a and b serve in their first term, c in its second, and d is missing.
    /// It has a majority if more than half of them serve, or if it ends with `!`.
    fn view(text: &str) -> NodeView {
        let terms = |text: &str| -> BTreeMap<u64, Term> {
            let pairs = text.as_bytes().as_chunks().0.iter();
            pairs.map(|&[node, term]| (node.into(), (term - b'0').into())).collect()
        };
        let (serving, missing) = text[2..].split_once('/').unwrap_or((&text[2..], ""));
        let serving = terms(serving);
        let missing = terms(missing);
        NodeView {
            node: text.as_bytes()[0].into(),
            has_majority: serving.len() > missing.len() || text.ends_with('!'),
            detection_ms: DETECTION_MS,
            serving,
            missing,
            ..NodeView::default()
        }
    }

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    fn after_writes(views: &[&str]) -> PartitionSides {
        let mut sides = PartitionSides::default();
        for text in views {
            sides.record_write(&view(text), 7, at(0));
        }
        sides
    }

    fn usable<const N: usize>(sides: &PartitionSides, views: [&str; N], ms: u64) -> [bool; N] {
        views.map(|text| sides.has_majority_writes(&view(text), at(ms)))
    }

    #[test]
    fn a_node_that_has_missed_a_write_is_not_read_until_it_has_caught_up() {
        let sides = after_writes(&["a:a1b1/c1"]);
        let views = ["c:a1b1c1", "b:a1b1c1", "c:c1/a1b1", "c:c2/a1b1", "c:a1b1c2", "b:b1c2/a1"];
        assert_eq!(usable(&sides, views, 0), [false, false, false, false, true, true]);
    }

    #[test]
    fn a_majority_that_still_counts_a_node_with_writes_of_its_own_is_passed_over() {
        let sides = after_writes(&["c:c1/a1b1"]);
        let views = ["a:a1b1c1", "a:a1b1/c1", "a:a1b1c2", "c:a2b2c1"];
        assert_eq!(
            views.map(|text| sides.is_unaware_of_split(&view(text), at(0))),
            [true, false, false, false]
        );
    }

    /// While d rejoins, it has met a again, but not yet b. Those two were never apart.
    #[test]
    fn a_majority_is_used_once_the_node_that_missed_a_part_of_it_has_rejoined() {
        let sides = after_writes(&["d:a1/b1c1d1"]);
        assert!(!sides.is_unaware_of_split(&view("a:a1b1c2d2"), at(0)));
    }

    #[test]
    fn a_request_that_began_before_a_write_may_be_answered_without_it() {
        assert_eq!(
            after_writes(&["a:a1b1/c1"]).last_answerable_batch_for(&view("b:a1b1c1"), at(0)),
            7
        );
    }

    #[test]
    fn a_minority_is_not_read_even_if_the_majority_has_forgotten_it() {
        let sides = after_writes(&["a:a1b1"]);
        assert_eq!(usable(&sides, ["c:c1/a1b1", "d:c1d2/a1b1"], 60_000), [false, false]);
    }

    #[test]
    fn the_survivors_of_a_majority_are_read() {
        let sides = after_writes(&["a:a1b1c1d1/e1"]);
        let views = ["a:a1/b1c1d1e1", "a:a2/b1c1d1e1", "e:a1e2/b1c1d1"];
        assert_eq!(usable(&sides, views, 0), [true; 3]);
    }

    #[test]
    fn a_minority_is_read_once_it_has_dismissed_the_others() {
        let sides = after_writes(&["a:a1b1/c1"]);
        assert_eq!(usable(&sides, ["c:c1"], 2 * DETECTION_MS), [false]);
        assert_eq!(usable(&sides, ["c:c1"], STALE_MAJORITY_DETECTION_TIMES * DETECTION_MS), [true]);
    }

    #[test]
    fn a_node_is_read_again_if_the_one_that_left_it_out_has_rejoined() {
        let sides = after_writes(&["a:a1c1/b1"]);
        assert_eq!(usable(&sides, ["c:a1b1c1", "c:a2b1c1"], 60_000), [false, true]);
    }

    #[test]
    fn the_writes_of_a_minority_are_only_kept_where_the_others_have_joined_it() {
        let sides = after_writes(&["a:a1/b1"]);
        let has_them = |text| sides.has_minority_writes_in(&view(text));
        let views = ["a:a1b2", "a:a2/b1", "b:b1/a1", "b:a1b1", "b:a2b1"];
        assert_eq!(views.map(has_them), [true, true, false, false, false]);
    }

    #[test]
    fn nothing_is_left_to_remember_once_all_have_caught_up() {
        for (written, healed) in [("a:a1/b1", "a:a1b2"), ("a:a1b1/c1", "a:a1b1c2")] {
            let mut sides = after_writes(&[written]);
            assert!(!sides.has_nothing_to_save());
            sides.update_from_view(&view(healed), 8, at(0));
            assert!(sides.has_nothing_to_save(), "{sides:?}");
        }
    }
}
