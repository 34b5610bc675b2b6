//! The files of secrets that a node reads at its start and again on SIGHUP: the cluster's secret,
//! users, and the certificates for clients, operators and other nodes.

use super::secret_file::SecretFile;
use super::users_file;
use ringcached_node::{NodeStatus, User, Users};
use ringcached_terminal::CliError;
use ringcached_transport::peers::PeerCertificates;
use ringcached_transport::{SECRETS_FILE_BYTES_MAX, Tls};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The users file of `-Y`, and its users.
#[derive(Debug)]
pub(super) struct UsersFile {
    path: PathBuf,
    users: Users,
    /// Whether clients can log in by a certificate.
    has_certificates: bool,
}

impl UsersFile {
    pub(super) fn open(path: &Path, has_certificates: bool) -> Result<Self, CliError> {
        Ok(Self { path: path.to_owned(), users: Users::new(read(path)?), has_certificates })
    }

    pub(super) fn users(&self) -> Users {
        self.users.clone()
    }

    /// Warnings about what the file may not be meant to do. memcached reads public files too.
    pub(super) fn warnings(&self) -> Vec<String> {
        let path = self.path.display();
        let is_public = fs::metadata(&self.path)
            .is_ok_and(|it| ringcached_transport::is_public(&self.path, &it));
        let public = is_public.then(|| {
            format!(
                "warning: -Y {path}: everyone on this machine can read it; run `chmod o= {path}`"
            )
        });
        let idle = self.users.needs_certificate().filter(|_| !self.has_certificates);
        let idle = idle.map(|name| {
            format!("warning: -Y {path}: nobody can log in as {name}; add a password, or --tls-ca")
        });
        public.into_iter().chain(idle).collect()
    }

    /// Reads the file again, and returns a function that puts the new users into use.
    fn renewal(&self) -> Result<impl FnOnce() + use<'_>, CliError> {
        let users = read(&self.path)?;
        Ok(move || self.users.replace(users))
    }
}

fn read(path: &Path) -> Result<Vec<User>, CliError> {
    let text = bytes(path).map_err(|why| format!("{}: {why}", path.display()));
    let users = text.and_then(|text| users_file::parse(&text).map_err(|fault| fault.in_file(path)));
    users.map_err(|why| CliError::usage(format!("-Y {why}")))
}

/// Reads a file, up to a maximum size.
pub(super) fn bytes(path: &Path) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    let file = File::open(path).map_err(|why| why.to_string())?;
    let read = file.take(SECRETS_FILE_BYTES_MAX).read_to_end(&mut text);
    read.map_err(|why| why.to_string())?;
    Ok(text)
}

/// The files of secrets that can be read again while a node runs.
#[derive(Debug)]
pub(super) struct Secrets {
    pub(super) secret_file: Option<SecretFile>,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) admin_tls: Option<Tls>,
    pub(super) users: Option<UsersFile>,
    pub(super) peers: Option<Arc<PeerCertificates>>,
}

impl Secrets {
    /// Reads all files again, and returns a function that puts them into use. It tells what it
    /// renewed.
    pub(super) fn renewal(
        &self,
        node: &NodeStatus,
    ) -> Result<impl FnOnce() -> Vec<String> + use<'_>, CliError> {
        let secret = self.secret_file.as_ref().map(|file| file.renewal(node)).transpose()?;
        let admin =
            self.admin_tls.as_ref().map(Tls::renewal).transpose().map_err(CliError::usage)?;
        let tls = self.tls.as_deref().map(Tls::renewal).transpose().map_err(CliError::usage)?;
        let peers = self.peers.as_deref().map(PeerCertificates::renewal).transpose();
        let peers =
            peers.map_err(|why| CliError::usage(format!("certificates for other nodes: {why}")))?;
        let users = self.users.as_ref().map(UsersFile::renewal).transpose()?;
        Ok(|| {
            let secret = secret.flatten().map(|renew| renew());
            let admin = admin.map(|renew| {
                renew();
                "the admin port will use the new certificates".to_owned()
            });
            let tls = tls.map(|renew| {
                renew();
                "new connections will use the new certificates".to_owned()
            });
            let peers = peers.map(|renew| {
                renew();
                "new links to other nodes will use the new certificates".to_owned()
            });
            let users = users.zip(self.users.as_ref()).map(|(renew, file)| {
                renew();
                format!("{} users", file.users.count())
            });
            let warnings = self.users.iter().flat_map(UsersFile::warnings);
            [secret, tls, admin, peers, users].into_iter().flatten().chain(warnings).collect()
        })
    }
}
