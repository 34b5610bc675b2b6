//! Builds what the controller shares with other threads.

use crate::configuration::NodeConfiguration;
use crate::decisions::stop_risk::RiskAssessor;
use crate::departures::Departures;
use crate::draining::DrainHandle;
use crate::failover::held_back::FailoverCounters;
use crate::inspection::Inspection;
use crate::roster::ClientRoster;
use ringcached_cluster::ClusterSettings;
use ringcached_replication::ReplicationParts;
use ringcached_sync::Published;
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
    pub risks: RiskAssessor,
    pub inspection: Inspection,
}

impl ControlParts {
    /// Builds them for a node that is `configured` like this.
    #[must_use]
    pub fn new(parts: &ReplicationParts, configured: ClusterSettings) -> Self {
        let departures = Arc::default();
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
            risks: RiskAssessor::new(
                parts.me,
                &parts.view,
                &parts.store,
                &parts.overviews,
                &parts.peers,
                &parts.repairs,
            ),
            inspection: Inspection::new(
                &parts.peers,
                &parts.overviews,
                &departures,
                &parts.cluster_clock,
            ),
            departures,
        }
    }
}
