//! The client of a cluster, which the proxy is built on too. It speaks the
//! [multiplexed protocol](ringcached_protocol::mux) with every node.
//!
//! | concern | module |
//! |---|---|
//! | a caller's requests and their answers | `requests` |
//! | retries, deadlines and failed writes | `dispatch` |
//! | which node gets a request | `peers`, `hot` |
//! | which nodes to trust in a partition | `side` |
//! | one node's links, clock and silence | `peer` |
//! | the keys that have yet to be removed | `removals` |
//! | sockets and timers | `link`, `tasks` |
//! | the commands of [`Client`](crate::Client) | `running` |
//!
//! All state is behind one lock, which is never held while anything waits.

mod dispatch;
mod hot;
mod link;
mod peer;
mod peers;
mod removals;
mod requests;
mod running;
mod side;
mod tasks;

pub use dispatch::{BatchPace, DispatchCounts};
pub use requests::{AnsweredValue, ReplyRoom, RequestAnswer, RequestSet};
pub(crate) use running::RunningCluster;

use crate::node::{ByteStream, Options, ServerNode};
use crate::reply::ReplyStatus;
use crate::request::random;
use crate::ring::ClusterRing;
use crate::{ClientBuilder, ClientError};
use bincode::{Decode, Encode};
use dispatch::{Dispatch, DispatchPolicy, OwedWrites};
use peer::NodePeer;
use ringcached_protocol::item::{Timestamp, UriEncoded};
use ringcached_protocol::mux::{MuxRequest, NodeLimits};
use ringcached_ring::{Ring, ZoneId};
use ringcached_sync::Locked;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Once one node can be used, the start waits this long for the others.
const START_PATIENCE: Duration = Duration::from_millis(200);

/// Sends requests to the nodes of a cluster. Clones share everything.
///
/// Nothing is sent unless [`run`](Self::run) is being polled.
#[derive(Clone, Debug)]
pub struct ClusterClient(Arc<SharedClient>);

#[derive(Debug)]
struct SharedClient {
    dispatch: Mutex<Dispatch>,
    options: Arc<Options>,
    /// As the user has given them.
    seeds: Vec<String>,
    /// The moment at which the wall clock was read, and what it showed.
    started: (Instant, Timestamp),
    /// Whether the ticks have slowed down, so that a new batch has to wake their task.
    is_idle: AtomicBool,
    has_batches: Notify,
    /// Wakes the task that keeps a link to each peer.
    has_new_peers: Notify,
    /// Wakes the task that reads the ring.
    has_new_view: Notify,
    /// Why the last attempt to reach a node has failed. One that will not go away by itself is kept.
    last_error: Mutex<Option<ClientError>>,
    /// The frame that goes with the pings of idle times, if this is a proxy.
    report: Mutex<Arc<[u8]>>,
    /// The last answer to `stats ring` or `stats ring nodes`.
    ring_text: Mutex<String>,
}

/// How a client stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The nodes that it knows of.
    pub nodes: usize,
    /// Those that it sends requests to.
    pub nodes_in_use: usize,
    /// The keys and prefixes that it has yet to remove.
    pub pending_removals: usize,
    /// The removals that it has had no room for.
    pub dropped_removals: u64,
    /// Whether a read that gets no answer has to be an error.
    pub is_strict: bool,
    /// None until a node has answered.
    pub limits: Option<NodeLimits>,
    /// What has happened to its requests.
    pub counts: DispatchCounts,
}

/// What has become of a flush.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlushOutcome {
    /// All live nodes have it.
    Done,
    /// A node has refused it with this line. Nothing was flushed.
    Refused(String),
    /// It has failed, and is carried out as soon as possible. Its keys miss until then.
    Owed,
}

/// What a client's successor needs to take its place.
#[derive(Clone, Debug, Encode, Decode)]
pub struct SavedClient {
    owed: OwedWrites,
    /// The client's clock when this was saved.
    now_ms: u64,
    ring_text: String,
    /// The ring that the text is about, which it need not contain.
    ring_bytes: Vec<u8>,
}

/// A batch whose requests are under way. If this is dropped, they are finished all the same.
#[derive(Debug)]
#[must_use]
pub struct PendingBatch {
    client: ClusterClient,
    /// None once the requests have come back.
    slot: Option<usize>,
}

impl ClusterClient {
    /// Creates the client of a proxy, whose requests fail at once while no node can be reached. The
    /// builder's timeout is their deadline.
    #[must_use]
    pub fn for_proxy(builder: ClientBuilder) -> Self {
        Self::new(builder.nodes, &Arc::new(builder.options), true)
    }

    fn new(seeds: Vec<String>, options: &Arc<Options>, fails_fast: bool) -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = Timestamp::default() + wall;
        let policy = DispatchPolicy {
            deadline_ms: options.timeout.as_millis().max(1) as u64,
            fails_fast,
            zone: options.zone.as_deref().map(ZoneId::from_name),
        };
        let client = Self(Arc::new(SharedClient {
            dispatch: Mutex::new(Dispatch::new(policy, random(), now)),
            options: Arc::clone(options),
            seeds,
            started: (Instant::now(), now),
            is_idle: AtomicBool::new(false),
            has_batches: Notify::new(),
            has_new_peers: Notify::new(),
            has_new_view: Notify::new(),
            last_error: Mutex::default(),
            report: Mutex::default(),
            ring_text: Mutex::default(),
        }));
        client.set_seeds(client.0.seeds.clone());
        client
    }

    /// The client's clock, from which the expiries of its requests count. It never jumps.
    #[inline]
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let (at, wall) = self.0.started;
        wall + at.elapsed()
    }

    #[inline]
    fn dispatch(&self) -> MutexGuard<'_, Dispatch> {
        self.0.dispatch.locked()
    }

    /// Sends requests, whose deadline begins now.
    pub fn submit(&self, requests: RequestSet, pace: BatchPace) -> PendingBatch {
        let slot = self.dispatch().submit(requests, pace, self.now());
        self.wake_ticks();
        PendingBatch { client: self.clone(), slot: Some(slot) }
    }

    /// Has a key removed whose `set` or `delete` is never going to be sent.
    pub fn remove_later(&self, key: &[u8]) {
        self.dispatch().remove_later(key, self.now());
        self.wake_ticks();
    }

    #[inline]
    fn wake_ticks(&self) {
        if self.0.is_idle.load(Ordering::Relaxed) && self.0.is_idle.swap(false, Ordering::Relaxed) {
            self.0.has_batches.notify_one();
        }
    }

    /// Flushes the keys with a prefix, which may be empty, at this time of the client's clock.
    pub async fn flush(&self, prefix: &[u8], due: Timestamp) -> FlushOutcome {
        let outcome = self.try_flush(prefix, due).await;
        if outcome == FlushOutcome::Owed {
            self.dispatch().removals_mut().add_flush(prefix, due);
            self.wake_ticks();
        }
        outcome
    }

    async fn try_flush(&self, prefix: &[u8], due: Timestamp) -> FlushOutcome {
        let command = if prefix.is_empty() {
            // The delay ends at the start of its last second.
            let left_s = due.since(self.now()).as_millis().div_ceil(1000) as u64;
            let absolute = u64::from(due.unix_s()) + 1;
            match left_s {
                0 => "flush_all".to_owned(),
                1..crate::request::RELATIVE_S_MAX => format!("flush_all {}", left_s + 1),
                _ => format!("flush_all {absolute}"),
            }
        } else {
            format!("flush_prefix {}", UriEncoded(prefix))
        };
        let until = Instant::now() + self.0.options.timeout;
        loop {
            let (spokesman, may_answer) = {
                let dispatch = self.dispatch();
                let spokesman = dispatch.peers().spokesman();
                let spokesman = spokesman.map(|(server, open)| (Arc::clone(server), open.node()));
                (
                    spokesman,
                    dispatch.peers().may_answer_within(self.0.options.timeout.as_millis() as u64),
                )
            };
            let left = until.saturating_duration_since(Instant::now());
            if !may_answer || left.is_zero() {
                return FlushOutcome::Owed;
            }
            if let Some((server, node)) = spokesman {
                match timeout(left, server.command(&command))
                    .await
                    .map(|reply| Ok::<_, ClientError>(reply?.status))
                {
                    Ok(Ok(ReplyStatus::Refused(line)))
                        if !line.starts_with("SERVER_ERROR") || line.contains("too many") =>
                    {
                        return FlushOutcome::Refused(line);
                    }
                    Ok(Ok(ReplyStatus::Refused(_))) | Err(_) => return FlushOutcome::Owed,
                    Ok(Ok(_)) => {
                        self.dispatch().record_flush(node, prefix, due);
                        return FlushOutcome::Done;
                    }
                    Ok(Err(_)) => {}
                }
            }
            sleep(Duration::from_millis(dispatch::TICK_MS)).await;
        }
    }

    /// Opens a plain connection to one of the nodes in use, and logs in.
    ///
    /// # Errors
    /// If no node can be reached within the deadline.
    pub async fn open_stream(&self) -> Result<Box<dyn ByteStream>, ClientError> {
        let spokesman =
            || self.dispatch().peers().spokesman().map(|(server, _)| Arc::clone(server));
        let opened = async {
            // The links are still being opened just after a start or an upgrade.
            while spokesman().is_none() && self.dispatch().peers().may_answer_within(0) {
                sleep(Duration::from_millis(1)).await;
            }
            spokesman().ok_or_else(|| self.last_error())?.open_stream().await
        };
        timeout(self.0.options.timeout, opened).await.map_err(|_| ClientError::TimedOut)?
    }

    /// Waits until requests can go to their owners, but not for long if some nodes don't answer.
    ///
    /// # Errors
    /// If no node can be used within `patience`, or all have refused.
    pub async fn wait_until_linked(&self, patience: Duration) -> Result<(), ClientError> {
        let until = Instant::now() + patience;
        let mut usable_since = None;
        loop {
            let (is_usable, is_pending, lacks_ring) = {
                let dispatch = self.dispatch();
                let peers = dispatch.peers();
                let is_pending = peers.iter().any(|(_, peer)| peer.is_pending());
                let lacks_ring = peers.ring().is_none() && self.0.options.ring_seed.get().is_some();
                (peers.usable().next().is_some(), is_pending, lacks_ring)
            };
            if is_usable {
                let waited = usable_since.get_or_insert_with(Instant::now).elapsed();
                if !is_pending && !lacks_ring || waited >= START_PATIENCE {
                    return Ok(());
                }
            } else if Instant::now() >= until || !is_pending && self.last_error().is_lasting() {
                return Err(self.last_error());
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Why the last attempt to reach a node has failed.
    #[must_use]
    pub fn last_error(&self) -> ClientError {
        self.0.last_error.locked().clone().unwrap_or(ClientError::TimedOut)
    }

    /// How the client stands.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        let dispatch = self.dispatch();
        let peers = dispatch.peers();
        let nodes_in_use = peers.usable().count();
        ClusterStatus {
            nodes: peers.ring().map_or(0, |ring| ring.view().nodes().len()).max(nodes_in_use),
            nodes_in_use,
            pending_removals: dispatch.removals().len(),
            dropped_removals: dispatch.removals().dropped(),
            is_strict: dispatch.is_strict(),
            limits: dispatch.limits(),
            counts: dispatch.counts(),
        }
    }

    /// What the nodes accept; none until one has answered.
    #[must_use]
    pub fn limits(&self) -> Option<NodeLimits> {
        self.dispatch().limits()
    }

    /// Whether a read that gets no answer has to be an error.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.dispatch().is_strict()
    }

    /// Whether any request or removal is unfinished.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.dispatch().has_work()
    }

    /// Sends this frame to every node, with the next ping.
    pub fn tell_nodes(&self, report: MuxRequest<'_>) {
        let mut frame = Vec::new();
        report.write_head(0, &mut frame);
        *self.0.report.locked() = frame.into();
    }

    /// Fails the requests that are under way, and returns what a successor needs. If there turns out to be
    /// none, this client can go on.
    #[must_use]
    pub fn save(&self) -> SavedClient {
        let now = self.now();
        let owed = self.dispatch().hand_over(now);
        let ring_text = self.0.ring_text.locked().clone();
        let ring_bytes = self.ring().map(|ring| ring.to_bytes()).unwrap_or_default();
        SavedClient { owed, now_ms: now.unix_ms(), ring_text, ring_bytes }
    }

    /// Takes over what a predecessor has just [saved](Self::save). Its ring counts if this client has found none.
    pub fn restore(&self, saved: SavedClient) {
        let shift_ms = self.now().unix_ms().wrapping_sub(saved.now_ms) as i64;
        self.dispatch().inherit(saved.owed, shift_ms);
        if self.ring().is_none()
            && let Ok(ring) = Ring::from_bytes(&saved.ring_bytes)
            && let Some(ring) = ClusterRing::read_nodes(&saved.ring_text, &ring)
        {
            self.set_ring(ring, saved.ring_text);
        }
    }

    fn ring(&self) -> Option<Ring> {
        self.dispatch().peers().ring().map(|known| known.ring().clone())
    }

    /// Uses a ring from now on, unless it is that of another cluster.
    fn set_ring(&self, ring: ClusterRing, text: String) {
        let seed = ring.ring().layout().seed;
        if *self.0.options.ring_seed.get_or_init(|| seed) == seed {
            *self.0.ring_text.locked() = text;
            self.change_addresses(|peers| peers.set_ring(ring));
        }
    }

    fn set_seeds(&self, seeds: Vec<String>) {
        self.change_addresses(|peers| peers.set_seeds(seeds));
    }

    fn change_addresses(&self, change: impl FnOnce(&mut peers::NodePeers)) {
        // The ring has IP addresses, for which there may be no certificates.
        let tls_name = self.0.seeds.first().map(|seed| crate::node::host_of(seed));
        let tls_name = tls_name.filter(|name| name.parse::<std::net::IpAddr>().is_err());
        let server_at = |address: &str| {
            let is_seed = self.0.seeds.iter().any(|seed| seed == address);
            ServerNode::new(
                address.to_owned(),
                if is_seed { None } else { tls_name },
                &self.0.options,
            )
        };
        let change = |peers: &mut peers::NodePeers| {
            change(peers);
            peers.want_addresses(server_at);
        };
        self.dispatch().change_peers(change, self.now());
        self.0.has_new_peers.notify_one();
    }

    fn with_peer<R>(&self, peer: usize, read: impl FnOnce(&mut NodePeer) -> R) -> R {
        read(self.dispatch().peer_mut(peer))
    }
}

impl Future for PendingBatch {
    type Output = RequestSet;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<RequestSet> {
        let slot = self.slot.expect("a batch is not polled once it is over");
        let answered = self.client.dispatch().poll_batch(slot, context.waker());
        if answered.is_ready() {
            self.slot = None;
        }
        answered
    }
}

impl Drop for PendingBatch {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.client.dispatch().abandon(slot);
        }
    }
}
