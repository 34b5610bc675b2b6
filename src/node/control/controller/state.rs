//! The state of the controller, and the effects that its caller carries out.

use super::catching_up::IdlePeer;
use super::coordinator::{Coordinator, PhaseWait};
use super::fallback::Fallback;
use super::lifecycle::Lifecycle;
use super::purging::Purging;
use super::reachability::UnlinkedPeers;
use super::ring_follower::RingFollower;
use super::withdrawal::SelfCheck;
use super::witnesses::Witnesses;
use crate::control::rediscovery::Rediscovery;
use crate::peer_server::executor::PeerExecutor;
use crate::peers::ClusterPeers;
use crate::peers::barrier::Barrier;
use crate::peers::completion::Completion;
use crate::peers::leases::PrimaryLeases;
use crate::replication::failover::Failover;
use crate::replication::sync::SlotSync;
use crate::router::Router;
use crate::shared::Shared;
use ringcached_cluster::{
    Fitness, MemberChange, Members, NodeInfo, PartitionClaim, PlanFlaw, RingPhase, Seeds,
};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{Layout, NodeId};
use ringcached_transport::peers::Link;
use ringcached_wire::NodeGeneration;
use ringcached_wire::gossip::Identity;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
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

/// An action that the controller's caller has to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlEffect {
    /// Keep a link to this node.
    Link {
        /// The node.
        node: NodeId,
        /// The address of its QUIC endpoint.
        address: SocketAddr,
        /// The node's generation. Links to an older one are useless.
        generation: u64,
    },
    /// Drop all links to a node that was forgotten.
    Forget(NodeId),
    /// Gossip this node info to the cluster.
    GossipInfo(NodeInfo),
    /// Tell gossip that the process of this generation has ended.
    Ended(NodeGeneration),
    /// Show this partition claim to nodes that consider this one down.
    Claim(PartitionClaim),
    /// Send a gossip announce to this lost node, which may have restarted and know no other node.
    Greet(Identity),
    /// Log a membership change, with the node's name.
    LogMember(MemberChange, Box<str>),
    /// Log the phase and the ring epoch that this node now applies.
    LogRingPhase(RingPhase, u64),
    /// Log why the transfer plan of the ring with this epoch was refused.
    LogRefusedPlan(u64, PlanFlaw),
    /// Log that a phase of a ring change waits too long, and for which nodes.
    LogPhaseWait(PhaseWait),
    /// Log whether writes are accepted, and how many serving nodes are visible.
    LogWritesAccepted(bool, usize),
    /// Log which percentage of the keys has no live copy any more.
    LogLostKeys(usize),
    /// Log for which percentage of the keys this node drops its old items, because no other owner
    /// can confirm them.
    LogUnconfirmed(usize),
    /// Log that gossip reaches another node but calls do not.
    LogUnlinked(NodeId),
    /// Log that this node stepped down because it cannot call most of the serving nodes.
    LogSteppedDown,
    /// Log that the fitness of this node has changed.
    LogFitness(Fitness),
    /// Log by how many milliseconds this machine's clock is ahead of most others, or that it agrees
    /// again.
    LogClock(Option<i64>),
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
    pub(super) effects: VecDeque<ControlEffect>,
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
    pub(super) probe: Arc<Completion>,
    /// The probe fails at this time.
    pub(super) until: Timestamp,
}

/// A node info that was announced by calls.
#[derive(Debug)]
pub(super) struct Announcement {
    pub(super) info: NodeInfo,
    pub(super) answers: Arc<Completion>,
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
