//! Which nodes are present in this node's epochs, and in which slots the absent ones may have items.
//!
//! The first is a promise that they get every write. The second only saves misses: a slot that isn't
//! journaled counts as overwritten.

use crate::epochs::{EpochTerms, Epochs, ProcessId, RETENTION};
use crate::outage::CUT_OFF_RETENTION;
use crate::owned_slots::OwnedSlots;
use crate::situation::{Situation, WritesEnded};
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_sync::SlotSet;
use std::collections::BTreeMap;

/// The present and the absent nodes.
#[derive(Default)]
pub(crate) struct Presence {
    present: BTreeMap<NodeId, ProcessId>,
    /// Nodes that get all new writes, and are present once the earlier ones have ended.
    arriving: BTreeMap<NodeId, WritesEnded>,
    absent: BTreeMap<NodeId, Absence>,
    /// Until another node is present, or until this time, there may be a cluster that this one hasn't met.
    unmet_until: Option<Timestamp>,
    last_absence_at: Timestamp,
    owned_by_absent: OwnedSlots,
}

#[derive(Debug)]
enum Absence {
    /// The node had these slots when it was last present, or in one of its epochs since.
    Since(Timestamp, SlotSet),
    /// The node isn't expected back.
    ForGood,
}

impl Presence {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self { unmet_until: Some(now + RETENTION), last_absence_at: now, ..Self::default() }
    }

    pub(crate) fn present(&self) -> Vec<ProcessId> {
        self.present.values().copied().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.present.len()
    }

    pub(crate) fn is_present(&self, node: NodeId) -> bool {
        self.present.contains_key(&node)
    }

    pub(crate) fn is_any_present(&self, is_meant: impl Fn(NodeId) -> bool) -> bool {
        self.present.keys().copied().any(is_meant)
    }

    /// Whether no node has been absent for so long that old records are of no use.
    pub(crate) fn has_long_been_full(&self, now: Timestamp) -> bool {
        now >= self.last_absence_at + RETENTION
    }

    /// Counts some nodes as absent, with their slots in the view that they were present in.
    pub(crate) fn mark_absent(
        &mut self,
        is_gone: impl Fn(NodeId) -> bool,
        view: &ClusterView,
        known: &Situation<'_>,
        now: Timestamp,
    ) {
        self.arriving.retain(|&node, _| !is_gone(node));
        for node in self.present.keys().copied().filter(|&node| is_gone(node)).collect::<Vec<_>>() {
            let absence = if known.has_drained(node) {
                Absence::ForGood
            } else {
                Absence::Since(now, view.slots_of_any(|other| other == node).into_iter().collect())
            };
            self.present.remove(&node);
            self.absent.insert(node, absence);
        }
    }

    /// Admits the nodes that follow the same ring, and so have dropped the slots whose writes they don't
    /// get. Returns whether there were any.
    pub(crate) fn admit(
        &mut self,
        candidates: &[NodeId],
        epochs: &Epochs,
        known: &Situation<'_>,
        watch_writes: &dyn Fn() -> WritesEnded,
    ) -> bool {
        let before = self.present.len();
        for &node in candidates {
            let Some(process) = epochs.process_of(node) else { continue };
            if epochs.terms_of(node).ring != known.ring_id(node) {
                continue;
            }
            if self.arriving.entry(node).or_insert_with(watch_writes)() {
                self.arriving.remove(&node);
                self.absent.remove(&node);
                self.present.insert(node, process);
                self.unmet_until = None;
            }
        }
        self.present.len() > before
    }

    /// Adds the absent nodes that only the records tell of, and stops expecting those that have been away
    /// for too long. Returns whether that changes anything.
    pub(crate) fn review(
        &mut self,
        epochs: &Epochs,
        known: &Situation<'_>,
        now: Timestamp,
    ) -> bool {
        let mut has_changed = self.unmet_until.take_if(|until| now >= *until).is_some();
        let latest = epochs.latest_epochs();
        for (&node, epoch) in &latest {
            let has_slots =
                !(epoch.terms.journaled.is_empty() && epoch.terms.unjournaled.is_empty());
            if has_slots
                && node != known.me.node
                && !self.is_present(node)
                && !self.absent.contains_key(&node)
            {
                self.absent.insert(node, Absence::Since(now, SlotSet::default()));
                has_changed = true;
            }
        }
        let expected =
            self.absent.values().filter(|absence| matches!(absence, Absence::Since(..))).count();
        if expected > 0 {
            self.last_absence_at = now;
        }
        let limit = if expected > self.present.len() { CUT_OFF_RETENTION } else { RETENTION };
        self.absent.retain(|&node, absence| {
            let Absence::Since(since, _) = *absence else { return latest.contains_key(&node) };
            let is_overdue = now >= since + limit || known.membership.dismissed().contains(&node);
            if is_overdue && !known.is_on_ring(node) {
                *absence = Absence::ForGood;
                has_changed = true;
            }
            true
        });
        has_changed
    }

    /// The slots in which absent nodes may have items.
    pub(crate) fn slots_of_absent(
        &mut self,
        view: &ClusterView,
        epochs: &Epochs,
        known: &Situation<'_>,
    ) -> SlotSet {
        let is_absent = |&node: &NodeId| {
            known.is_on_ring(node)
                && (self.unmet_until.is_some() || node != known.me.node && !self.is_present(node))
        };
        let owners = view.nodes().iter().copied().filter(is_absent).collect();
        let mut slots = self.owned_by_absent.of(owners, view, known.rings);
        let latest = epochs.latest_epochs();
        for (node, absence) in &mut self.absent {
            if let Absence::Since(_, known_slots) = absence {
                // They add up, because the epoch of a node that takes no writes leaves its slots out.
                if let Some(EpochTerms { journaled, unjournaled, .. }) =
                    latest.get(node).map(|epoch| &epoch.terms)
                {
                    known_slots.extend(journaled.iter().chain(unjournaled.iter()));
                }
                slots.insert_all(known_slots);
            }
        }
        slots
    }
}
