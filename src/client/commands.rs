//! The commands of the client.

use super::embedded::EmbeddedNode;
use super::near::NearCache;
use super::node::{RequestFailure, ServerNode};
use super::reply::{MetaReply, ReplyStatus};
use super::request::{WireKey, ttl_s};
use super::topology::{RoutedNodes, Topology};
use super::{ClientBuilder, ClientError};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_ok};
use ringcached_protocol::item::Key;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout_at};

/// The pause after all nodes have failed once.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// A node that does not answer gets this part of a request's time, before another one is asked.
const TRIES: u32 = 4;

/// The nodes among which a late write looks for one that answers.
const PROBED_NODES: usize = 3;

/// A client of a cluster. Clones share its connections.
#[derive(Clone, Debug)]
pub struct Client {
    topology: Arc<Topology>,
    /// Reads items in place if a node in this process is their primary.
    embedded: Option<Arc<dyn EmbeddedNode>>,
}

/// A value with its version, for [`Client::compare_and_set`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionedValue {
    /// The value.
    pub value: Bytes,
    /// The version of the item, which every change replaces.
    pub version: u64,
}

/// Whether a request may be sent again if a node may have executed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// A read. Its first attempt may still answer while other nodes are asked.
    Hedged,
    /// A write. It does not return before its last attempt, which might replace the next write.
    Always,
    IfNotSent,
}

impl Client {
    /// Connects to a cluster, or to several memcacheds, with the default options.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn connect(
        nodes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ClientError> {
        Self::builder().nodes(nodes).connect().await
    }

    /// Options for a new client.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(super) fn new(topology: Arc<Topology>, embedded: Option<Arc<dyn EmbeddedNode>>) -> Self {
        Self { topology, embedded }
    }

    /// Whether the servers are one cluster, and not several memcacheds.
    pub(super) fn is_cluster(&self) -> bool {
        self.topology.nodes().is_cluster
    }

    /// The near cache, if the client has one.
    pub(super) fn near(&self) -> Option<&NearCache> {
        self.topology.options.near.as_deref()
    }

    /// Reads an item without a request, if the client keeps it, or a node in this process owns it. A
    /// kept one must not expire within `margin_s`, if that is given.
    pub(super) fn read_in_memory(
        &self,
        key: WireKey<'_>,
        margin_s: Option<u64>,
    ) -> ControlFlow<Option<Bytes>> {
        let margin = Duration::from_secs(margin_s.unwrap_or(0));
        match self.near().and_then(|near| near.get(key.key, margin)) {
            Some(value) => ControlFlow::Break(Some(value)),
            None => self.read_in_place(key, margin_s),
        }
    }

    /// Reads an item by `mg` with these flags, and keeps it in the near cache.
    pub(super) async fn read(
        &self,
        key: WireKey<'_>,
        flags: &str,
    ) -> Result<MetaReply, ClientError> {
        let flags = self.read_flags(flags);
        let read = self.near().map(|near| near.begin_read(key.key));
        let write = |out: &mut Vec<u8>| key.command("mg", &flags, out);
        let reply = self.send(key, Repeat::Hedged, write).await?;
        if let Some(read) = read {
            read.keep(&reply);
        }
        Ok(reply)
    }

    /// The flags of a read. With a near cache, the node also has to tell the time that the item has
    /// left, and to announce its next change.
    pub(super) fn read_flags<'f>(&self, flags: &'f str) -> Cow<'f, str> {
        match self.near() {
            Some(_) => Cow::Owned(format!("{flags} t A")),
            None => Cow::Borrowed(flags),
        }
    }

    fn read_in_place(
        &self,
        key: WireKey<'_>,
        recache_s: Option<u64>,
    ) -> ControlFlow<Option<Bytes>> {
        match (&self.embedded, Key::new(key.key)) {
            (Some(node), Ok(key)) => node.read(key, recache_s.map(|seconds| seconds as i64)),
            _ => ControlFlow::Continue(()),
        }
    }

    /// The value of an item.
    ///
    /// # Errors
    /// See [`ClientError`], here and for all other commands.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        let key = WireKey::new(key.as_ref())?;
        if let ControlFlow::Break(found) = self.read_in_memory(key, None) {
            // Other tasks of this thread get their turn after many such reads.
            consume_budget().await;
            return Ok(found);
        }
        Ok(self.read(key, " v").await?.into_value())
    }

    /// The value of an item with its version.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_versioned(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<VersionedValue>, ClientError> {
        let key = WireKey::new(key.as_ref())?;
        let reply = self.send(key, Repeat::Hedged, |out| key.command("mg", " v c", out)).await?;
        let version = reply.version;
        Ok(reply.into_value().map(|value| VersionedValue { value, version }))
    }

    /// The values of several items. Each node gets one request for all its keys. Keys without an item
    /// are missing in the result.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_many<K: AsRef<[u8]> + Ord>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<BTreeMap<K, Bytes>, ClientError> {
        let nodes = &*self.topology.nodes();
        let mut shares: Vec<Vec<K>> = (0..nodes.owners()).map(|_| Vec::new()).collect();
        let mut found = BTreeMap::new();
        for key in keys {
            let wire_key = WireKey::new(key.as_ref())?;
            match self.read_in_memory(wire_key, None) {
                ControlFlow::Break(value) => found.extend(value.map(|value| (key, value))),
                ControlFlow::Continue(()) => shares[nodes.owner(wire_key.key)].push(key),
            }
        }
        let shares = shares.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty());
        let requests = shares.map(|(owner, keys)| async move {
            let flags = self.read_flags(" v");
            let write = |out: &mut Vec<u8>| {
                for key in keys.iter().filter_map(|key| WireKey::new(key.as_ref()).ok()) {
                    key.command("mg", &flags, out);
                }
            };
            let begin =
                |near| keys.iter().map(move |key| NearCache::begin_read(near, key.as_ref()));
            let kept: Vec<_> = self.near().into_iter().flat_map(begin).collect();
            let count = keys.len() as u32;
            let replies = self.send_to(nodes, owner, count, Repeat::Hedged, write).await?;
            replies.iter().zip(kept).for_each(|(reply, read)| read.keep(reply));
            Ok::<_, ClientError>(keys.into_iter().zip(replies))
        });
        for pairs in join_all(requests).await {
            for (key, reply) in pairs? {
                let value = reply.accepted()?.into_value();
                found.extend(value.map(|value| (key, value)));
            }
        }
        Ok(found)
    }

    /// Stores an item. Without a time to live it stays until it is evicted.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: impl Into<Option<Duration>>,
    ) -> Result<(), ClientError> {
        let key = WireKey::new(key.as_ref())?;
        let flags = time_to_live(ttl.into());
        let write = |out: &mut Vec<u8>| key.store(&flags, value.as_ref(), out);
        self.change(key, Repeat::Always, write).await.map(drop)
    }

    /// Stores an item if there is none. Returns whether it did.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: impl Into<Option<Duration>>,
    ) -> Result<bool, ClientError> {
        self.store_if(" ME", key.as_ref(), value.as_ref(), ttl.into()).await
    }

    /// Stores an item if it still has this version. Returns whether it did.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        version: u64,
        ttl: impl Into<Option<Duration>>,
    ) -> Result<bool, ClientError> {
        self.store_if(&format!(" C{version}"), key.as_ref(), value.as_ref(), ttl.into()).await
    }

    /// Adds to a number, or subtracts if `by` is negative. An item that does not exist begins with
    /// `by`. Returns the new number, which is never below zero.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<u64, ClientError> {
        let key = WireKey::new(key.as_ref())?;
        let mode = if by < 0 { "MD" } else { "MI" };
        let flags = format!(" v {mode} D{} N0 J{}", by.unsigned_abs(), by.max(0));
        let write = |out: &mut Vec<u8>| key.command("ma", &flags, out);
        let reply = self.change(key, Repeat::IfNotSent, write).await?;
        let number = reply.value.as_deref().and_then(|text| std::str::from_utf8(text).ok());
        let number = number.and_then(|text| text.trim_end().parse().ok());
        number.ok_or_else(|| ClientError::InvalidReply(reply.value.unwrap_or_default()))
    }

    /// Gives an item a new time to live. Returns whether there is one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn touch(
        &self,
        key: impl AsRef<[u8]>,
        ttl: impl Into<Option<Duration>>,
    ) -> Result<bool, ClientError> {
        let key = WireKey::new(key.as_ref())?;
        let flags = format!(" T{}", ttl_s(ttl.into()));
        let reply = self.change(key, Repeat::Always, |out| key.command("mg", &flags, out)).await?;
        Ok(reply.status == ReplyStatus::Done)
    }

    /// Deletes an item. Returns whether there was one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        let key = WireKey::new(key.as_ref())?;
        let reply = self.change(key, Repeat::Always, |out| key.command("md", "", out)).await?;
        Ok(reply.status == ReplyStatus::Done)
    }

    /// Stores an item on a condition, given as flags of `ms`. Returns whether it did.
    async fn store_if(
        &self,
        condition: &str,
        key: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<bool, ClientError> {
        let key = WireKey::new(key)?;
        let flags = format!("{condition}{}", time_to_live(ttl));
        let write = |out: &mut Vec<u8>| key.store(&flags, value, out);
        let reply = self.change(key, Repeat::IfNotSent, write).await?;
        Ok(reply.status == ReplyStatus::Done)
    }

    /// Sends a request that changes an item.
    pub(super) async fn change(
        &self,
        key: WireKey<'_>,
        repeat: Repeat,
        write: impl Fn(&mut Vec<u8>),
    ) -> Result<MetaReply, ClientError> {
        let reply = self.send(key, repeat, write).await;
        // The notice of the change may arrive after the reply.
        if let Some(near) = self.near() {
            near.forget(key.key);
        }
        reply
    }

    /// Sends a request for one key to its owner, and to other nodes if that fails.
    pub(super) async fn send(
        &self,
        key: WireKey<'_>,
        repeat: Repeat,
        write: impl Fn(&mut Vec<u8>),
    ) -> Result<MetaReply, ClientError> {
        let nodes = self.topology.nodes();
        let reply = self.send_to(&nodes, nodes.owner(key.key), 1, repeat, write).await?.pop();
        reply.ok_or(ClientError::UnmatchedReply)?.accepted()
    }

    /// Sends requests to the node that has the index `owner` in `routed`, and to others if that fails.
    async fn send_to(
        &self,
        routed: &RoutedNodes,
        owner: usize,
        count: u32,
        repeat: Repeat,
        write: impl Fn(&mut Vec<u8>),
    ) -> Result<Vec<MetaReply>, ClientError> {
        let timeout = self.topology.options.timeout;
        let until = Instant::now() + timeout;
        let mut first = pin!(attempt(routed.server(owner, 0), 0, count, &write).fuse());
        let mut attempts = 0;
        let mut silent = 0;
        let mut latest = None::<Arc<RoutedNodes>>;
        let mut probe = None::<JoinSet<_>>;
        loop {
            let nodes = latest.as_deref().unwrap_or(routed);
            let now = Instant::now();
            let is_late = now + timeout / 2 >= until;
            if repeat == Repeat::Always
                && silent > 0
                && nodes.is_cluster
                && !nodes.were_all_asked(silent + 1)
            {
                // A write may only be waiting for a stalled replica, so its last attempt must not go there.
                let next = (attempts..attempts + PROBED_NODES).map(|at| nodes.server(owner, at));
                probe.get_or_insert_with(|| {
                    JoinSet::from_iter([first_to_answer(next.cloned().collect())])
                });
            }
            let patience = match repeat {
                Repeat::Hedged => timeout / TRIES,
                // The last attempt of a write gets at least half of the time, in case all nodes are
                // slow. So does one at the only node that has not been silent.
                Repeat::Always if !nodes.were_all_asked(silent + 1) && !is_late => timeout / TRIES,
                Repeat::Always | Repeat::IfNotSent => timeout,
            };
            let request = async {
                if attempts == 0 {
                    return first.as_mut().await;
                }
                let responsive = if is_late && let Some(mut probe) = probe.take() {
                    probe.join_next().await.and_then(Result::ok).flatten()
                } else {
                    None
                };
                let server = responsive.as_ref().unwrap_or(nodes.server(owner, attempts));
                tokio::select! {
                    Ok(replies) = &mut first, if repeat == Repeat::Hedged => Ok(replies),
                    outcome = Box::pin(attempt(server, attempts, count, &write)) => outcome,
                }
            };
            let limit = (now + patience).min(until);
            let failure = match timeout_at(limit.into(), request).await {
                Ok(Ok(replies)) => return Ok(replies),
                Ok(Err(failure)) => failure,
                Err(_) => {
                    silent += 1;
                    RequestFailure { why: ClientError::TimedOut, was_sent: true }
                }
            };
            self.topology.mark_outdated();
            if repeat == Repeat::IfNotSent && failure.was_sent {
                return Err(ClientError::Unconfirmed(Box::new(failure.why)));
            }
            attempts += 1;
            if nodes.were_all_asked(attempts) {
                // A read that asks for the right to recache can do without it.
                if repeat == Repeat::Hedged && failure.why.is_write_refused() {
                    return Err(failure.why);
                }
                sleep(ROUND_PAUSE).await;
            }
            // Without time for its reply, another attempt would turn "not executed" into "unconfirmed".
            let needed = if repeat == Repeat::IfNotSent { timeout / TRIES } else { Duration::ZERO };
            if Instant::now() + needed >= until {
                return Err(failure.why);
            }
            // In a newer ring the index may be that of another node. Only a cluster forwards from there.
            latest = routed.is_cluster.then(|| self.topology.nodes());
        }
    }
}

/// Sends requests to a node, after `failed` attempts.
async fn attempt(
    server: &Arc<ServerNode>,
    failed: usize,
    count: u32,
    write: impl FnOnce(&mut Vec<u8>),
) -> Result<Vec<MetaReply>, RequestFailure> {
    let replies = server.request(count, failed > 0, write).await?;
    match replies.iter().find_map(MetaReply::transient_refusal) {
        None => Ok(replies),
        Some(why) => Err(RequestFailure { was_sent: !why.is_write_refused(), why }),
    }
}

async fn first_to_answer(servers: Vec<Arc<ServerNode>>) -> Option<Arc<ServerNode>> {
    let pings = servers.into_iter().map(|server| {
        async move {
            let reply = server.request(1, true, |out| out.extend_from_slice(b"mn\r\n")).await;
            reply.map(|_| server)
        }
        .boxed()
    });
    select_ok(pings).await.ok().map(|(server, _)| server)
}

fn time_to_live(ttl: Option<Duration>) -> String {
    let mut flags = String::new();
    if let seconds @ 1.. = ttl_s(ttl) {
        // Writing to memory does not fail.
        let _ = write!(flags, " T{seconds}");
    }
    flags
}
