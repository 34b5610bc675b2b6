//! Tells the other nodes which namespaces this one follows, and keeps the store and the replicas in line
//! with the copies that they ask for.

use super::effects::EffectQueue;
use super::reconciler::Reconciler;
use super::transmit::ControlNotice;
use crate::shared::Shared;
use ringcached_cluster::Primaries;
use ringcached_namespace::NamespaceTable;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::NamespacesVersion;
use std::sync::Arc;

/// Milliseconds between two reminders of the version. Changes and new links are told at once, so these
/// only make up for lost messages.
const REMINDER_MS: u64 = 10_000;

/// What this node has last done about its namespaces.
#[derive(Debug)]
pub(super) struct NamespaceWatch {
    told: NamespacesVersion,
    next_reminder_at: Timestamp,
    table: Arc<NamespaceTable>,
    /// The fingerprint of the view from which the store knows its replica slots, if it needs them.
    roles_from: Option<u64>,
}

impl NamespaceWatch {
    pub(super) fn new(shared: &Shared, now: Timestamp) -> Self {
        let (told, table) = shared.namespaces.versioned();
        Self { told, next_reminder_at: now, table, roles_from: None }
    }

    pub(super) fn advance(
        &mut self,
        shared: &Shared,
        reconciler: &mut Reconciler,
        others: &[NodeId],
        now: Timestamp,
        out: &mut EffectQueue,
    ) {
        let me = shared.cluster.me;
        if reconciler.known().own().has_served() {
            let options = &shared.settings.namespaces;
            shared.namespaces.found(&shared.store, options, me, shared.cluster_time());
        }
        let (version, table) = shared.namespaces.versioned();
        if version != self.told || now >= self.next_reminder_at {
            out.tell(others.to_vec(), ControlNotice::Namespaces(version));
            self.told = version;
        }
        if now >= self.next_reminder_at {
            // In step with the clocks, so that both share a packet.
            self.next_reminder_at = now.after_ms(REMINDER_MS);
        }
        let mut reader = shared.view.reader();
        let view = reader.view();
        let roles_from = (!table.is_fully_replicated()).then(|| view.fingerprint());
        if roles_from != self.roles_from {
            let slots = roles_from.map(|_| Primaries::of(view).replica_slots(me).collect());
            shared.store.set_replica_slots(slots.unwrap_or_default());
            self.roles_from = roles_from;
        }
        if !Arc::ptr_eq(&table, &self.table) && table.adds_copies_to(&self.table) {
            reconciler.transfer(Primaries::of(view).replicas(me));
        }
        self.table = table;
    }
}
