//! An operator's change of the namespaces.

use super::panel::NodeStatus;
use ringcached_namespace::{Copies, NamespaceError, NamespaceList};
use std::fmt;
use tracing::info;

/// What an operator wants to do with a namespace.
#[derive(Clone, Copy, Debug)]
pub enum NamespaceChange<'a> {
    /// Add or change the one with this definition.
    Set(&'a str),
    /// Remove the one with this name.
    Remove(&'a str),
}

/// Why the namespaces stay as they were.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespacesUnchanged {
    /// The change is not valid.
    Invalid(NamespaceError),
    /// This node may not know the cluster's latest namespaces, and would undo them.
    Behind,
}

impl NodeStatus {
    /// One sentence for each namespace that does without copies, and so would lose items with this node.
    #[must_use]
    pub fn accepted_losses(&self) -> Vec<String> {
        let (table, totals) = self.shared.namespaces.totals(&self.shared.store);
        let used = table.iter().filter(|(id, _)| totals[id.index()].stored.items > 0);
        let losses = used.filter_map(|(_, namespace)| {
            let copies = namespace.policy().copies;
            let items = match copies {
                Copies::All => return None,
                Copies::Hot => "cold items",
                Copies::One => "items",
            };
            let name = namespace.name();
            Some(format!("namespace {name} has copies={copies}, so its {items} on this node are lost unless you drain it"))
        });
        losses.collect()
    }

    /// Changes the namespaces of the cluster, and logs who asked for it. Returns the new ones, which the
    /// other nodes follow a moment later.
    ///
    /// # Errors
    /// See [`NamespacesUnchanged`].
    pub async fn change_namespaces(
        &self,
        change: NamespaceChange<'_>,
        by: &(dyn fmt::Display + Sync),
    ) -> Result<NamespaceList, NamespacesUnchanged> {
        let report = self.cluster_report().await;
        let nodes = || report.members.iter().filter_map(|member| member.report.as_ref());
        let changed_ms = self.shared.namespaces.version().changed_ms();
        if !self.not_ready().is_empty()
            || nodes().any(|node| node.namespaces_changed_ms > changed_ms)
        {
            return Err(NamespacesUnchanged::Behind);
        }
        let changed = self.shared.change_namespaces(|list| {
            let before = list.clone();
            match change {
                NamespaceChange::Set(definition) => list.set(definition)?,
                NamespaceChange::Remove(name) => list.remove(name)?,
            }
            for memory_bytes in nodes().map(|node| node.memory.limit_bytes) {
                // A node that is too small already must not stand in the way of the cure.
                let is_no_worse =
                    list.reserved_bytes(memory_bytes) <= before.reserved_bytes(memory_bytes);
                if !is_no_worse || before.check_fit(memory_bytes).is_ok() {
                    list.check_fit(memory_bytes)?;
                }
            }
            info!("the namespaces were changed by {by}: {}", list.changes_since(&before));
            Ok(())
        });
        changed.map_err(NamespacesUnchanged::Invalid)
    }
}
