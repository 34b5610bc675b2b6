//! The last moment at which the other nodes had all that this one had for them. A later sync only has to fill the
//! [gaps](ringcached_recovery::KeyGaps) that have opened since.

use ringcached_protocol::item::Timestamp;
use ringcached_recovery::KeyGaps;
use ringcached_ring::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Decides from when on a node is asked for its gaps. Times are by the clock of versions.
#[derive(Debug)]
pub(crate) struct SyncBaseline {
    /// A node's request for a sync may be under way for this long, while this one takes it for complete.
    margin: Duration,
    /// The moment, and the fingerprint of the ring at the time.
    in_sync: Option<(Timestamp, u64)>,
    /// The generation in which each node has first had to catch up since then.
    catch_ups: BTreeMap<NodeId, u64>,
    /// Whether this node has been away since then, so that others may have restarted unseen.
    has_rejoined: bool,
}

/// See [`KeyGaps::since`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GapQuestion {
    pub(crate) since: Timestamp,
    pub(crate) had_caught_up: bool,
}

impl SyncBaseline {
    pub(crate) fn new(margin: Duration) -> Self {
        Self { margin, in_sync: None, catch_ups: BTreeMap::new(), has_rejoined: false }
    }

    /// Records that all owners serve, and that none is known to lack anything.
    pub(crate) fn set(&mut self, time: Timestamp, ring: u64) {
        *self = Self { in_sync: Some((time, ring)), ..Self::new(self.margin) };
    }

    /// Makes the next syncs compare everything, because they have a reason that the receivers don't know.
    pub(crate) fn clear(&mut self) {
        self.in_sync = None;
    }

    pub(crate) fn record_catch_up(&mut self, node: NodeId, generation: u64) {
        self.catch_ups.entry(node).or_insert(generation);
    }

    pub(crate) fn record_rejoin(&mut self) {
        self.has_rejoined = true;
    }

    /// What to ask this generation of a node, unless everything has to be compared. If this node has got whole
    /// slots itself, it may have items that the other has never heard of.
    pub(crate) fn question(
        &self,
        node: NodeId,
        generation: u64,
        ring: u64,
        own_gaps: &KeyGaps,
    ) -> Option<GapQuestion> {
        let (time, _) =
            self.in_sync.filter(|&(time, then)| then == ring && own_gaps.are_known_since(time))?;
        let is_first = self.catch_ups.get(&node).is_none_or(|&first| first == generation);
        Some(GapQuestion {
            since: time - self.margin,
            had_caught_up: is_first && !self.has_rejoined,
        })
    }
}
