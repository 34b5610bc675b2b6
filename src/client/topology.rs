//! Discovers whether a client's servers form a cluster. If they don't, it shards the keys over them.

use super::node::{ClientOptions, ServerNode};
use super::reply::{MetaReply, invalid_reply};
use super::ring::{ClusterRing, parse_ring_seed, parse_server_list};
use super::{ClientBuilder, ClientError, ClientOptionError};
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// How often the server list is refreshed.
const REFRESH_PERIOD: Duration = Duration::from_secs(5);

/// The minimum interval between two refreshes, when failing requests trigger them early.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The result of discovery: a ringcached cluster, or a list of independent servers.
#[derive(Debug)]
pub(super) enum DiscoveredTopology {
    Cluster(Box<ClusterRing>),
    Servers(Box<ServerList>),
}

/// Independent servers, such as memcacheds, over which the client shards its keys. A task refreshes their list.
#[derive(Debug)]
pub(super) struct Shards {
    seeds: Vec<Arc<ServerNode>>,
    current: RwLock<Arc<ServerList>>,
    /// Notified when requests fail, because the server list may have changed.
    refresh_requested: Arc<Notify>,
}

/// A list of independent servers, and the hash ring that assigns each key to one of them.
#[derive(Debug)]
pub(super) struct ServerList {
    ring: ClusterRing,
    servers: Vec<Arc<ServerNode>>,
}

/// Queries the seeds in turn, until one reveals whether they are a cluster or independent servers.
///
/// A cluster of one node is only chosen if no other seed has a larger one, because it may be a misconfigured member of
/// that.
pub(super) async fn discover(
    seeds: &[Arc<ServerNode>],
    options: &Arc<ClientOptions>,
) -> Result<DiscoveredTopology, ClientError> {
    let mut failure = ClientError::TimedOut;
    let until = Instant::now() + options.timeout;
    while Instant::now() < until && !failure.is_permanent() {
        let mut lone_node = None;
        for seed in seeds {
            match discover_through(seed, seeds, options).await {
                Ok(Some(DiscoveredTopology::Cluster(ring))) if ring.ring().nodes().len() == 1 => {
                    lone_node = lone_node.or(Some(ring));
                }
                Ok(Some(DiscoveredTopology::Servers(_))) if lone_node.is_some() => {}
                Ok(Some(found)) => return Ok(found),
                Err(why) if !failure.is_permanent() => failure = why,
                Ok(None) | Err(_) => {}
            }
        }
        if let Some(ring) = lone_node {
            return Ok(DiscoveredTopology::Cluster(ring));
        }
        sleep(REFRESH_INTERVAL_MIN).await;
    }
    Err(failure)
}

/// Asks one seed for the topology. Returns `None` if the seed is in a cluster, but has no ring yet.
async fn discover_through(
    seed: &Arc<ServerNode>,
    seeds: &[Arc<ServerNode>],
    options: &Arc<ClientOptions>,
) -> Result<Option<DiscoveredTopology>, ClientError> {
    let answer = seed.command("stats ring").await?.into_statistics()?;
    let list = match ClusterRing::parse(&answer) {
        Ok(ring) if ring.servers().next().is_none() => return Ok(None),
        Ok(ring) => return Ok(Some(DiscoveredTopology::Cluster(Box::new(ring)))),
        Err(why) if parse_ring_seed(&answer).is_some() => {
            return Err(invalid_reply(why.as_bytes()));
        }
        Err(_) if answer.is_empty() => {
            ServerList::from_config_endpoint(seed, seeds, options).await?
        }
        // Don't ask a standalone ringcached node for `config get cluster`, because it would list only itself.
        Err(_) => ServerList::from_servers(seeds)?,
    };
    Ok(Some(DiscoveredTopology::Servers(Box::new(list))))
}

impl Shards {
    /// Starts with the server list `first`, and spawns the task that refreshes it through `seeds`.
    pub(super) fn start(
        seeds: Vec<Arc<ServerNode>>,
        first: ServerList,
        options: &Arc<ClientOptions>,
    ) -> Arc<Self> {
        let current = RwLock::new(Arc::new(first));
        let shards = Arc::new(Self { seeds, current, refresh_requested: Arc::default() });
        let refresh_requested = Arc::clone(&shards.refresh_requested);
        tokio::spawn(keep_up_to_date(
            Arc::downgrade(&shards),
            refresh_requested,
            Arc::clone(options),
        ));
        shards
    }

    /// Sends all keys to the server at `address`, without discovering any others.
    pub(super) fn single_server(
        address: String,
        options: &Arc<ClientOptions>,
    ) -> Result<Arc<Self>, ClientError> {
        let seeds = vec![ServerNode::new(address, None, options)];
        let current = RwLock::new(Arc::new(ServerList::from_servers(&seeds)?));
        Ok(Arc::new(Self { seeds, current, refresh_requested: Arc::default() }))
    }

    /// The current server list.
    pub(super) fn server_list(&self) -> Arc<ServerList> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Triggers an early refresh of the server list, because a server has failed.
    pub(super) fn mark_outdated(&self) {
        self.refresh_requested.notify_one();
    }

    /// Reads the server list again. If no seed answers, the current list is kept.
    async fn refresh(&self, options: &Arc<ClientOptions>) {
        for seed in &self.seeds {
            if let Ok(Some(DiscoveredTopology::Servers(fresh))) =
                discover_through(seed, &self.server_list().servers, options).await
            {
                *self.current.write().unwrap_or_else(PoisonError::into_inner) = fresh.into();
                return;
            }
        }
    }
}

impl ServerList {
    fn from_servers(servers: &[Arc<ServerNode>]) -> Result<Self, ClientError> {
        let addresses: Vec<_> = servers.iter().map(|server| server.address.clone()).collect();
        let ring = ClusterRing::from_addresses(&addresses).map_err(ClientOptionError::Servers)?;
        Ok(Self { ring, servers: servers.to_vec() })
    }

    /// The servers that a seed lists in `config get cluster`, or the `known` ones if it lists none.
    async fn from_config_endpoint(
        seed: &Arc<ServerNode>,
        known: &[Arc<ServerNode>],
        options: &Arc<ClientOptions>,
    ) -> Result<Self, ClientError> {
        let answer = seed.command("config get cluster").await?;
        let Some(addresses) = parse_server_list(&answer.into_text()) else {
            return Self::from_servers(known);
        };
        let server = |address: String| {
            let known = known.iter().find(|node| node.address == address);
            known.cloned().unwrap_or_else(|| ServerNode::new(address, None, options))
        };
        Self::from_servers(&addresses.into_iter().map(server).collect::<Vec<_>>())
    }

    /// The index of the server that stores `key`.
    pub(super) fn owner(&self, key: &[u8]) -> usize {
        self.ring.primary(key).unwrap_or(0)
    }

    pub(super) fn servers(&self) -> &[Arc<ServerNode>] {
        &self.servers
    }
}

/// Sends a command such as `stats` or `flush_all` to one server, on a connection of its own. Returns
/// the lines of statistics, or nothing if the reply is `OK`.
///
/// # Errors
/// If the server doesn't answer, or refuses the command.
pub async fn send_command(
    builder: &ClientBuilder,
    address: &str,
    command: &str,
) -> Result<String, ClientError> {
    let options = Arc::new(builder.options.clone());
    let node = ServerNode::new(address.to_owned(), None, &options);
    node.command(command).await?.into_result().map(MetaReply::into_text)
}

/// Refreshes the list until its client is dropped.
async fn keep_up_to_date(
    shards: Weak<Shards>,
    refresh_requested: Arc<Notify>,
    options: Arc<ClientOptions>,
) {
    loop {
        let _ = timeout(REFRESH_PERIOD, refresh_requested.notified()).await;
        let Some(current) = shards.upgrade() else { return };
        current.refresh(&options).await;
        drop(current);
        sleep(REFRESH_INTERVAL_MIN).await;
    }
}
