//! The state of the controller, and the effects that its caller carries out.

use super::catching_up::IdlePeer;
use super::coordinator::Coordinator;
use super::effects::EffectQueue;
use super::fallback::Fallback;
use super::lifecycle::Lifecycle;
use super::purging::Purging;
use super::reachability::UnlinkedPeers;
use super::ring_follower::RingFollower;
use super::transmit::Answers;
use super::withdrawal::SelfCheck;
use super::witnesses::Witnesses;
use crate::control::rediscovery::Rediscovery;
use crate::peer_server::executor::PeerExecutor;
use crate::peers::ClusterPeers;
use crate::peers::barrier::Barrier;
use crate::peers::leases::PrimaryLeases;
use crate::replication::failover::Failover;
use crate::replication::sync::SlotSync;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{Members, NodeInfo, PartitionClaim, Seeds};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{Layout, NodeId};
use ringcached_transport::peers::Link;
use ringcached_wire::NodeGeneration;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How a [`Controller`] takes part in its cluster.
#[derive(Clone, Debug)]
pub struct ControllerConfig {
    /// The cluster's layout, equal on all nodes.
    pub layout: Layout,
    /// How long a node may be down before its slots get new owners.
    pub grace: Duration,
    /// The nodes to join. This node bootstraps no cluster without them.
    pub seeds: Seeds,
    /// How long a node waits before it bootstraps a cluster, if it has met all its seeds and none
    /// of them serves.
    pub bootstrap_wait_all_met: Duration,
    /// How long a node waits before it bootstraps a cluster, if it has met only most of its seeds.
    pub bootstrap_wait_most_met: Duration,
    /// How often nodes that went down are contacted again.
    pub rediscovery_period: Duration,
    /// How long the failure detector usually takes to report a dead node as down.
    pub detection_time: Duration,
}

/// The state machine of a clustered node. It belongs to one thread.
pub struct Controller {
    pub(super) shared: Arc<Shared>,
    pub(super) cluster: Arc<ClusterPeers>,
    pub(super) router: Rc<Router>,
    pub(super) executor: PeerExecutor,
    pub(super) sync: SlotSync,
    pub(super) failover: Failover,
    /// None while this node executes.
    pub(super) witnesses: Option<Witnesses>,
    /// The nodes that did not execute when this one last did, each with its generation and the time at
    /// which it had last begun to serve.
    pub(super) idle_peers: BTreeMap<NodeId, IdlePeer>,
    /// Peers that have told the present generation of this node that they have never served, each
    /// with its own generation.
    pub(super) never_served: BTreeMap<NodeId, u64>,
    pub(super) leases: PrimaryLeases,
    pub(super) rediscovery: Rediscovery,
    pub(super) config: ControllerConfig,
    pub(super) lifecycle: Lifecycle,
    /// Work that must end before the lifecycle goes on.
    pub(super) begun_work: Option<Barrier>,
    pub(super) announcement: Option<Announcement>,
    pub(super) info: NodeInfo,
    pub(super) members: Members,
    pub(super) claim: PartitionClaim,
    pub(super) ring: RingFollower,
    pub(super) coordinator: Coordinator,
    pub(super) started: Timestamp,
    /// Why this process must end, as a sentence for operators.
    pub(super) end_reason: Option<Box<str>>,
    /// Announces that this node applies, each with the work that must end before the announce is
    /// acknowledged.
    pub(super) pending_announces: Vec<(Arc<Link>, u32, Barrier)>,
    /// Work that must end before the slots of down nodes get a new primary. A worker may still
    /// store copies that they sent, although the view already shows them as down.
    pub(super) failure_barriers: Vec<Barrier>,
    pub(super) unlinked: UnlinkedPeers,
    pub(super) self_check: SelfCheck,
    pub(super) clocks: ClockWatch,
    pub(super) possible_exits: Vec<PossibleExit>,
    /// Whether the last tick reported so many reads to other owners that a long one would lose some.
    pub(super) has_many_reads: bool,
    /// Nodes that announced their shutdown, with their generations.
    pub(super) shut_down: BTreeMap<NodeId, u64>,
    /// When this node was asked to stop or to leave.
    pub(super) hand_over_since: Option<Timestamp>,
    /// While this node joins, it accepts copies from peers that gossip has not reported yet.
    pub(super) accepts_unknown_peers: bool,
    pub(super) fallback: Fallback,
    pub(super) purging: Purging,
    /// Peers that this node has begun to sync, with their generations.
    pub(super) begun_syncs: BTreeMap<NodeId, u64>,
    pub(super) effects: EffectQueue,
}

/// The clocks that the controller watches.
#[derive(Debug)]
pub(super) struct ClockWatch {
    /// When this node next sends its peers the time of its machine's clock.
    pub(super) next_report_at: Timestamp,
    /// How many checks in a row found this machine's clock wrong.
    pub(super) wrong_checks: u8,
}

impl ClockWatch {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { next_report_at: now, wrong_checks: 0 }
    }
}

/// A process that may have ended, and the probe that decides it.
#[derive(Debug)]
pub(super) struct PossibleExit {
    pub(super) ended: NodeGeneration,
    pub(super) probe: Answers,
    /// The probe fails at this time.
    pub(super) until: Timestamp,
}

/// A node info that was announced by calls.
#[derive(Debug)]
pub(super) struct Announcement {
    pub(super) info: NodeInfo,
    pub(super) answers: Answers,
    /// Peers that were called, with their generations. A peer that joins later must be called too.
    pub(super) called: BTreeMap<NodeId, u64>,
}

impl fmt::Debug for Controller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Controller")
            .field("lifecycle", &self.lifecycle)
            .field("ring", &self.ring)
            .field("coordinator", &self.coordinator)
            .field("announcement", &self.announcement)
            .field("sync", &self.sync)
            .finish_non_exhaustive()
    }
}
