//! Compares namespaces with another node, until both follow the newer ones.

use crate::shared::Shared;
use ringcached_namespace::{NamespaceError, NamespaceList};
use ringcached_wire::NamespacesNotice;
use std::cmp::Ordering;
use tracing::info;

/// Handles another node's notice, and calls `respond` if that node has to hear back.
pub(super) fn compare(
    shared: &Shared,
    theirs: NamespacesNotice<'_>,
    respond: impl FnOnce(NamespacesNotice<'_>),
) -> Result<(), NamespaceError> {
    let (version, table) = shared.namespaces.versioned();
    match (theirs.version.cmp(&version), theirs.definitions) {
        (Ordering::Equal, _) => {}
        (Ordering::Less, _) => {
            respond(NamespacesNotice { version, definitions: Some(&table.list().to_string()) });
        }
        (Ordering::Greater, None) => respond(NamespacesNotice { version, definitions: None }),
        (Ordering::Greater, Some(definitions)) => {
            let list: NamespaceList = definitions.parse()?;
            let changes = list.changes_since(table.list());
            if shared.namespaces.adopt(&shared.store, theirs.version, list) {
                info!("this node now follows the cluster's namespaces: {changes}");
            }
        }
    }
    Ok(())
}
