//! The options of a client.

use super::cluster::ClusterClient;
use super::commands::Backend;
use super::node::{ClientCredentials, ClientOptions, ClientTls, LoginSigner, Redacted, ServerNode};
use super::request::RELATIVE_TTL_S_MAX;
use super::topology::{DiscoveredTopology, Shards, discover};
use super::{Client, ClientError, ClientOptionError};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::ClientConfig;

/// Sets the options of a [`Client`], and connects it.
///
/// ```no_run
/// # use ringcached_client::{Client, ClientError};
/// # use std::time::Duration;
/// # async fn example() -> Result<(), ClientError> {
/// let cache = Client::builder()
///     .nodes(["cache-1:11211", "cache-2:11211"])
///     .user("shop", "secret")
///     .timeout(Duration::from_millis(250))
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    pub(super) nodes: Vec<String>,
    pub(super) options: ClientOptions,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        let options = ClientOptions {
            connections: 1,
            timeout: Duration::from_secs(1),
            credentials: None,
            tls: None,
            zone: None,
        };
        Self { nodes: Vec::new(), options }
    }
}

impl ClientBuilder {
    /// Addresses of some nodes, as `host:port`. The client finds the others of a cluster.
    #[must_use]
    pub fn nodes(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.nodes = nodes.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the timeout of a request, including all retries on other nodes. The default is one second.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        // A longer time may overflow a deadline.
        self.options.timeout = timeout.min(Duration::from_secs(RELATIVE_TTL_S_MAX));
        self
    }

    /// Reads from the nodes of this zone where it can, to save traffic between zones.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.options.zone = Some(zone.into());
        self
    }

    /// The number of connections to each memcached: one by default. More of them help a program that
    /// keeps several cores busy with requests. A node of a cluster gets one, and another for large values.
    #[must_use]
    pub fn connections(mut self, connections: usize) -> Self {
        self.options.connections = connections.max(1);
        self
    }

    /// Logs in with a name and a password. A server without authentication treats the login as a `set`, which replaces
    /// any item with the key `auth`.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let password = Redacted(password.into());
        self.options.credentials =
            Some(ClientCredentials::Password { name: name.into(), password });
        self
    }

    /// Encrypts all connections.
    ///
    /// ```no_run
    /// # use ringcached_client::{Client, ClientError};
    /// use std::sync::Arc;
    /// use ringcached_client::rustls::pki_types::{CertificateDer, pem::PemObject};
    /// use ringcached_client::rustls::{ClientConfig, RootCertStore};
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut trusted = RootCertStore::empty();
    /// for certificate in CertificateDer::pem_file_iter("/etc/ssl/certs/ca-certificates.crt")? {
    ///     trusted.add(certificate?)?;
    /// }
    /// let tls = ClientConfig::builder().with_root_certificates(trusted).with_no_client_auth();
    /// let cache = Client::builder().nodes(["cache-1:11211"]).tls(Arc::new(tls)).connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn tls(mut self, config: Arc<ClientConfig>) -> Self {
        self.options.tls = Some(ClientTls(config.into()));
        self
    }

    /// Connects to the first node that answers, and learns of the others. If that is a cluster of one node, it first
    /// asks the remaining nodes for a larger one.
    ///
    /// # Errors
    /// If no node answers in time, or the options are wrong.
    pub async fn connect(self) -> Result<Client, ClientError> {
        if self.nodes.is_empty() {
            return Err(ClientOptionError::NoNodes.into());
        }
        if self.options.timeout.is_zero() {
            return Err(ClientOptionError::ZeroTimeout.into());
        }
        let options = Arc::new(self.options);
        let seed = |address: &String| ServerNode::new(address.clone(), None, &options);
        let seeds: Vec<_> = self.nodes.iter().map(seed).collect();
        let backend = match discover(&seeds, &options).await? {
            DiscoveredTopology::Cluster(ring) => {
                Backend::Cluster(ClusterClient::spawn(self.nodes, *ring, &options).await?)
            }
            DiscoveredTopology::Servers(list) => {
                Backend::Shards(Shards::start(seeds, *list, &options))
            }
        };
        Ok(Client::new(backend, options, None))
    }
}

/// Makes the client log in with the cluster's secret instead of a password.
#[must_use]
pub fn as_operator(mut builder: ClientBuilder, signer: Arc<dyn LoginSigner>) -> ClientBuilder {
    builder.options.credentials = Some(ClientCredentials::Operator(signer));
    builder
}
