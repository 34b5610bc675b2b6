//! The ring that this node follows, and its work for a ring change.

use crate::peers::barrier::Barrier;
use ringcached_cluster::{
    AppliedRings, BuiltRings, ClusterId, NodeInfo, RingBuild, RingPhase, RingState, RingTables,
    RingVersion,
};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{Layout, NodeId, RingError};
use ringcached_transport::peers::Link;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fmt, mem};

/// The ring that this node applies, and the one that it will apply next.
#[derive(Default)]
pub(super) struct RingFollower {
    pub(super) applied: Option<AppliedRings>,
    /// A ring of this node alone, used until it knows another one.
    pub(super) alone: Option<AppliedRings>,
    /// The slot tables of the ring, as the view uses them.
    pub(super) tables: RingTables,
    pub(super) pending: Option<PendingPhase>,
    /// Others continued without this node during a partition, and have sent it no ring since.
    pub(super) may_be_outdated: bool,
    pub(super) build: BackgroundBuild,
    /// Coordinators that wait for the message that this node has finished a phase.
    pub(super) waiting_coordinators: BTreeMap<NodeId, WaitingCoordinator>,
    /// When this node applied its ring.
    pub(super) applied_at: Timestamp,
    /// Work that began by the previous ring.
    pub(super) barrier: Option<Barrier>,
    /// The transfer plan of this change is invalid: nothing is transferred, and the change stops
    /// here.
    pub(super) is_refused: bool,
    /// The nodes to which this one must transfer slots in this change.
    pub(super) receivers: BTreeSet<NodeId>,
}

/// Builds the tables of the next ring on another thread, one ring at a time.
#[derive(Default)]
pub(super) enum BackgroundBuild {
    /// Nothing to build.
    #[default]
    Idle,
    /// A build that waits for a thread.
    Waits(Box<RingBuild>),
    /// A thread builds it.
    UnderWay,
}

impl BackgroundBuild {
    pub(super) fn take(&mut self) -> Option<RingBuild> {
        match mem::replace(self, Self::UnderWay) {
            Self::Waits(build) => Some(*build),
            other => {
                *self = other;
                None
            }
        }
    }
}

impl fmt::Debug for RingFollower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingFollower")
            .field("rings", &self.rings())
            .field("pending", &self.pending)
            .field("barrier", &self.barrier)
            .finish_non_exhaustive()
    }
}

/// A ring that this node applies as soon as it may.
#[derive(Debug)]
pub(super) struct PendingPhase {
    pub(super) rings: RingState,
    /// This node missed phases in between. It has to join again before it executes.
    pub(super) has_missed_phases: bool,
    /// The tables of the ring, once they are built.
    pub(super) built: Option<BuiltRings>,
}

#[derive(Debug)]
pub(super) struct WaitingCoordinator {
    pub(super) link: Arc<Link>,
    /// The call to answer. None after this node has answered "not yet".
    pub(super) call: Option<u32>,
    pub(super) version: RingVersion,
    pub(super) asked_at: Timestamp,
}

impl RingFollower {
    pub(super) fn rings(&self) -> Option<&RingState> {
        self.applied.as_ref().map(AppliedRings::rings)
    }

    /// The ring and its tables for the view. Without a known ring, that is a ring of this node
    /// alone.
    pub(super) fn for_view(
        &mut self,
        layout: &Layout,
        info: &NodeInfo,
    ) -> Result<(&AppliedRings, &mut RingTables), RingError> {
        let applied = match &self.applied {
            Some(applied) => applied,
            None => {
                let cluster = ClusterId { generation: info.generation, founder: info.node };
                let rings = RingState::bootstrap(cluster, vec![info.ring_node()]);
                let alone = AppliedRings::after(self.alone.as_ref(), layout, rings)?;
                self.alone.insert(alone)
            }
        };
        Ok((applied, &mut self.tables))
    }

    /// The fingerprint of the ring that is read, or zero without a ring.
    pub(super) fn fingerprint(&self) -> u64 {
        self.applied.as_ref().map_or(0, AppliedRings::read_fingerprint)
    }

    /// Whether this node has applied the last ring that it received.
    pub(super) fn is_up_to_date(&self) -> bool {
        self.pending.is_none()
    }

    /// Whether no ring change and no work for one is under way.
    pub(super) fn is_idle(&self) -> bool {
        let is_settled = self.rings().is_none_or(|rings| rings.phase == RingPhase::Settled);
        is_settled
            && self.pending.is_none()
            && self.waiting_coordinators.is_empty()
            && self.barrier.is_none()
    }

    /// Keeps a ring to apply as soon as that is safe.
    pub(super) fn set_pending(&mut self, rings: RingState, has_missed_phases: bool) {
        // A newer ring does not make up for the missed phases.
        let has_missed_phases =
            has_missed_phases || self.pending.as_ref().is_some_and(|it| it.has_missed_phases);
        let built = self.pending.take().and_then(|pending| pending.built);
        let built = built.filter(|built| built.rings.is_equivalent(&rings));
        self.pending = Some(PendingPhase { rings, has_missed_phases, built });
    }

    /// Records that another coordinator sends the ring that this node already applies.
    pub(super) fn set_coordinator(&mut self, epoch: u64, coordinator: NodeId) {
        self.applied = self.applied.take().map(|it| it.with_coordinator(epoch, coordinator));
    }
}
