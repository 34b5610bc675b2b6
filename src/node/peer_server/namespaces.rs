//! Passes the definitions of namespaces to a node that lacks them, and takes them from others.

use crate::shared::Shared;
use ringcached_namespace::NamespaceError;
use ringcached_wire::NamespacesNotice;

/// Handles another node's notice, and calls `respond` if there is an answer.
pub(super) fn exchange(
    shared: &Shared,
    theirs: NamespacesNotice<'_>,
    respond: impl FnOnce(NamespacesNotice<'_>),
) -> Result<(), NamespaceError> {
    match theirs {
        NamespacesNotice::Wanted(fingerprint) => {
            if let Some(list) = shared.namespaces.find(fingerprint) {
                respond(NamespacesNotice::Definitions(&list.to_string()));
            }
        }
        NamespacesNotice::Definitions(text) => {
            shared.namespaces.offer(&shared.store, text.parse()?);
        }
    }
    Ok(())
}
