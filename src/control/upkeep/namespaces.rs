//! Fetches the namespace list whose fingerprint is in the ring, and updates the store and the replicas when the
//! namespaces' numbers of copies change.

use crate::change::Change;
use crate::cluster_state::ClusterState;
use crate::cluster_state::lifecycle::Lifecycle;
use crate::effects::EffectQueue;
use crate::timing::RESEND_PERIOD;
use crate::transmit::ControlNotice;
use ringcached_cluster::Primaries;
use ringcached_namespace::NamespaceTable;
use ringcached_protocol::item::Timestamp;
use ringcached_replication::{Namespaces, ReplicationParts, SharedView};
use ringcached_ring::NodeId;
use ringcached_store::Store;
use std::sync::Arc;

/// Follows changes to the cluster's namespaces.
#[derive(Debug)]
pub(crate) struct NamespaceTracker {
    me: NodeId,
    store: Arc<Store>,
    view: SharedView,
    namespaces: Arc<Namespaces>,
    next_request_at: Timestamp,
    /// The namespace table as of the last tick, kept in order to detect changes.
    table: Arc<NamespaceTable>,
    /// The fingerprint of the view from which the store's replica slots were last set. `None` if the store doesn't
    /// need them.
    replica_slots_fingerprint: Option<u64>,
}

impl NamespaceTracker {
    pub(crate) fn new(parts: &ReplicationParts, now: Timestamp) -> Self {
        Self {
            next_request_at: now,
            table: parts.namespaces.table(),
            me: parts.me,
            store: Arc::clone(&parts.store),
            view: parts.view.clone(),
            namespaces: Arc::clone(&parts.namespaces),
            replica_slots_fingerprint: None,
        }
    }

    pub(crate) fn advance(
        &mut self,
        cluster: &ClusterState,
        others: &[NodeId],
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> Vec<Change> {
        let me = self.me;
        if let Some(wanted) = cluster.rings().map(|rings| rings.settings().namespaces)
            && !self.namespaces.follow(&self.store, wanted)
            && now >= self.next_request_at
        {
            out.notify(others.to_vec(), ControlNotice::NamespacesWanted(wanted));
            self.next_request_at = now + RESEND_PERIOD;
        }
        let table = self.namespaces.table();
        let mut reader = self.view.reader();
        let view = reader.view();
        let replica_slots_fingerprint = (!table.is_fully_replicated()
            || self.store.flash().is_some())
        .then(|| view.fingerprint());
        if replica_slots_fingerprint != self.replica_slots_fingerprint {
            let slots =
                replica_slots_fingerprint.map(|_| Primaries::of(view).replica_slots(me).collect());
            self.store.replica().set_replica_slots(slots.unwrap_or_default());
            // Until this node serves, it may not know the owners: it starts with a ring that has only itself.
            let may_have_others = view.has_several_owners() || !view.executes(me);
            self.store.replica().set_has_other_owners(may_have_others);
            self.replica_slots_fingerprint = replica_slots_fingerprint;
        }
        let mut changes = Vec::new();
        if !Arc::ptr_eq(&table, &self.table) && table.adds_copies_to(&self.table) {
            changes.push(Change::TransferSlots(
                Primaries::of(view).replicas(me).into_iter().collect(),
            ));
            // A primary that applied the change first has had its items refused here, so ask for them again. A node
            // that is still catching up leaves them to anti-entropy, because a resync would delay its return.
            if *cluster.lifecycle() == Lifecycle::Serving {
                changes.push(Change::AskForResyncs);
            }
        }
        self.table = table;
        changes
    }
}
