//! Reads the cluster's secret again while a node runs, which is how it takes a step of a rotation.

use crate::secret::describe;
use ringcached_node::NodeStatus;
use ringcached_terminal::CliError;
use ringcached_transport::{Keyring, KeyringText};
use std::path::PathBuf;

/// The file with the secret, and the keyring that the node has made of it.
#[derive(Debug)]
pub(super) struct SecretFile {
    path: PathBuf,
    keyring: Keyring,
}

impl SecretFile {
    /// None for a pipe, which can only be read once.
    pub(super) fn new(path: PathBuf, keyring: Keyring) -> Option<Self> {
        path.is_file().then_some(Self { path, keyring })
    }

    /// Reads the file again. If it has changed, returns a function that puts the new secrets into use,
    /// and tells what they are. A change that would split the cluster is refused.
    pub(super) fn renewal(
        &self,
        node: &NodeStatus,
    ) -> Result<Option<impl FnOnce() -> String + use<'_>>, CliError> {
        let path = self.path.display();
        let new = Keyring::new(&KeyringText::read(&self.path).map_err(CliError::usage)?);
        if new.ring_seed("") != self.keyring.ring_seed("") {
            return Err(CliError::usage(format!(
                "{path}: the seed has changed, which would move every key. To replace the secret, \
                 restore the file and use `ringcached secret rotate`"
            )));
        }
        let secrets = new.secret_ids();
        if secrets == self.keyring.secret_ids() {
            return Ok(None);
        }
        let cut_off = node.nodes_cut_off_by(&secrets);
        if !cut_off.is_empty() {
            return Err(CliError::usage(format!(
                "{path}: with these secrets, this node could no longer talk to {}. Finish each step \
                 of `ringcached secret rotate` on all nodes before you take the next; `ringcached \
                 status` shows how far they are",
                cut_off.join(", ")
            )));
        }
        Ok(Some(move || {
            self.keyring.replace_secrets(&new);
            format!("this node {}", describe(&secrets))
        }))
    }
}
