//! Builds what the controller shares with other threads.

use crate::configuration::NodeConfiguration;
use crate::decisions::stop_risk::RiskAssessor;
use crate::departures::Departures;
use crate::draining::DrainHandle;
use crate::failover::held_back::FailoverCounters;
use crate::inspection::Inspection;
use crate::roster::ClientRoster;
use ringcached_cluster::ClusterSettings;
use ringcached_links::AddressBook;
use ringcached_recovery::RecoveryHandles;
use ringcached_replication::{JournalWait, ReplicationParts};
use ringcached_sync::Published;
use std::sync::{Arc, Mutex};

/// The parts that exist before the controller does, and after it has ended. This list is for wiring
/// only: a constructor takes what it uses from it, and only `node` keeps the list.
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
            configuration: Arc::new(NodeConfiguration::new(parts, configured)),
            drain: DrainHandle::default(),
            roster: Published::default(),
            failovers: Arc::default(),
            addresses: AddressBook::default(),
            risks: RiskAssessor::new(parts),
            inspection: Inspection::new(&parts.peers),
            departures: Arc::default(),
        }
    }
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
