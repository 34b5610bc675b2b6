//! Builds what the controller shares with other threads, and those of its parts that are made of
//! several others.

use crate::config::ControllerConfig;
use crate::configuration::NodeConfiguration;
use crate::decisions::stop_risk::RiskAssessor;
use crate::decisions::symptoms::Symptoms;
use crate::decisions::withdrawal::Withdrawal;
use crate::departures::Departures;
use crate::draining::DrainHandle;
use crate::failover::Takeover;
use crate::failover::held_back::{FailoverCounters, HeldBackSlots};
use crate::failover::leases::PrimaryLeases;
use crate::failover::read_leases::ReadLeases;
use crate::inspection::Inspection;
use crate::roster::ClientRoster;
use crate::syncs::PeerSyncs;
use crate::syncs::baseline::SyncBaseline;
use crate::syncs::slot_sync::SlotSync;
use ringcached_cluster::{ClusterSettings, NodeInfo};
use ringcached_links::AddressBook;
use ringcached_protocol::item::Timestamp;
use ringcached_recovery::RecoveryHandles;
use ringcached_replication::{JournalWait, ReplicationParts, Router};
use ringcached_sync::Published;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

/// The parts that exist before the controller does, and after it has ended. This list is for wiring
/// only: a constructor takes what it uses from it, and no part keeps the list.
#[expect(missing_docs, reason = "the type of each part says what it is")]
pub struct ControlParts {
    pub configuration: Arc<NodeConfiguration>,
    pub drain: DrainHandle,
    pub departures: Arc<Mutex<Departures>>,
    pub roster: Published<ClientRoster>,
    pub failovers: Arc<FailoverCounters>,
    pub addresses: AddressBook,
    pub risks: RiskAssessor,
    pub inspection: Inspection,
}

impl ControlParts {
    /// Builds the parts of a node that is `configured` like this.
    #[must_use]
    pub fn new(parts: &ReplicationParts, configured: ClusterSettings) -> Self {
        Self {
            configuration: Arc::new(NodeConfiguration::new(
                configured,
                &parts.store,
                &parts.namespaces,
                &parts.overviews,
            )),
            drain: DrainHandle::default(),
            roster: Published::default(),
            failovers: Arc::default(),
            addresses: AddressBook::default(),
            risks: RiskAssessor::new(
                parts.me,
                &parts.view,
                &parts.store,
                &parts.overviews,
                &parts.peers,
                &parts.repairs,
            ),
            inspection: Inspection::new(&parts.peers),
            departures: Arc::default(),
        }
    }
}

pub(crate) fn takeover(
    parts: &ReplicationParts,
    control: &ControlParts,
    router: &Rc<Router>,
    config: &ControllerConfig,
) -> Takeover {
    let leases = PrimaryLeases::new(
        &parts.authority,
        &parts.mirrors,
        &parts.clock,
        parts.config.read_from,
        config.detection_time,
    );
    let read_leases = ReadLeases::new(&parts.readers, &parts.repairs, config.detection_time);
    let held_back = HeldBackSlots::new(
        router,
        &parts.authority,
        &parts.store,
        &parts.clock,
        &control.failovers,
    );
    Takeover::new(leases, read_leases, held_back, router, &parts.peers, &parts.work, &parts.clock)
}

pub(crate) fn peer_syncs(
    parts: &ReplicationParts,
    router: &Rc<Router>,
    config: &ControllerConfig,
    info: &NodeInfo,
    started: Timestamp,
) -> PeerSyncs {
    let mut baseline = SyncBaseline::new(config.detection_time);
    // A node only stops once the others have caught up with it, which was after its newest item.
    if info.is_warm {
        let newest_ms = parts.store.versions().last_version().unix_ms();
        baseline.set(Timestamp::from_unix_ms(newest_ms), info.saved_ring);
    }
    let sync = SlotSync::new(
        router,
        &parts.store,
        &parts.peers,
        &parts.repairs,
        &parts.overviews,
        &parts.clock,
        started,
    );
    PeerSyncs::new(&parts.repairs, router, sync, baseline)
}

pub(crate) fn withdrawal(
    parts: &ReplicationParts,
    control: &ControlParts,
    config: &ControllerConfig,
) -> Withdrawal {
    let symptoms = Symptoms::new(&parts.telemetry.heartbeats, parts.threads, config.detection_time);
    Withdrawal::new(
        &parts.view,
        &control.drain,
        &parts.peers,
        config.min_nodes_for_writes,
        symptoms,
        config.detection_time,
    )
}

pub(crate) fn recovery_handles(parts: &ReplicationParts) -> RecoveryHandles<JournalWait> {
    let work = parts.work.clone();
    RecoveryHandles {
        store: Arc::clone(&parts.store),
        view: parts.view.clone(),
        clock: Arc::clone(&parts.clock),
        journal: Arc::clone(&parts.journal),
        trust: Arc::clone(&parts.trust),
        purges: Arc::clone(&parts.repairs.purges),
        gaps: Arc::clone(&parts.repairs.gaps),
        hold: Arc::clone(&parts.hold),
        watch_writes: Box::new(move || {
            let mut barrier = work.barrier(None);
            Box::new(move || barrier.is_over())
        }),
    }
}
