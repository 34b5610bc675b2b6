//! The client's background tasks, which keep the links open, drive the timers, refresh the ring and resolve the seeds'
//! host names.

use super::ClusterClient;
use super::dispatch::TICK_MS;
use super::link::OpenLink;
use super::peer::{LinkKind, PING_PERIOD_MS};
use crate::ClientError;
use crate::dial::ADDRESSES_PER_HOST_MAX;
use crate::node::ServerNode;
use crate::ring::ClusterRing;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringcached_sync::Locked;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::net::lookup_host;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

const TICK_PERIOD: Duration = Duration::from_millis(TICK_MS);

/// The tick rate drops after this many consecutive idle ticks.
const TICKS_UNTIL_IDLE: u32 = 10;

/// The initial and the maximum reconnect backoff. The maximum is short, so that a restarted node is found soon.
const RECONNECT_BACKOFF: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(250)];

/// The pause after a node has refused the login or the certificate.
const RECONNECT_DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(2);

/// The minimum timeout for connecting and logging in. It allows for the kernel's first retransmission of a lost SYN;
/// later ones come after increasingly long pauses.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// How often the ring is reread while a node is unreachable. It also paces DNS lookups and repeated error logs.
const REFRESH_PERIOD: Duration = Duration::from_secs(5);
/// How often the client checks the ring and resolves the seeds' host names while it is searching for nodes.
const NODE_SEARCH_PERIOD: Duration = Duration::from_millis(500);

/// How often the client tries to rewrite the journal after a write to it has failed.
const JOURNAL_REPAIR_PERIOD: Duration = Duration::from_secs(2);

/// The minimum interval between two reads of the ring.
const RING_READ_INTERVAL_MIN: Duration = Duration::from_millis(20);

impl ClusterClient {
    /// Runs the client's background tasks, and never returns. Dropping the future closes the links, after which this
    /// can be called again on any runtime.
    pub async fn run(&self) {
        self.dispatch().reset_links(self.now());
        tokio::join!(
            self.maintain_links(),
            self.run_ticks(),
            self.keep_ring_up_to_date(),
            self.resolve_seeds(),
            self.keep_journal_complete()
        );
    }

    async fn keep_journal_complete(&self) {
        loop {
            sleep(JOURNAL_REPAIR_PERIOD).await;
            self.repair_journal();
        }
    }

    /// Runs one task per peer, which maintains the peer's links until the peer is no longer wanted.
    async fn maintain_links(&self) {
        let mut tasks = JoinSet::new();
        let mut linked = BTreeSet::new();
        loop {
            for (peer, address) in self.dispatch().addresses() {
                if linked.insert(peer) {
                    tasks.spawn(self.clone().maintain_link(peer, self.server_at(address)));
                }
            }
            tokio::select! {
                () = self.0.peers_changed.notified() => {}
                Some(ended) = tasks.join_next() => {
                    let Ok(peer) = ended else { continue };
                    linked.remove(&peer);
                    self.dispatch().forget_unless_wanted(peer);
                }
            }
        }
    }

    /// Keeps reconnecting to a peer until it is no longer wanted.
    async fn maintain_link(self, peer: usize, server: Arc<ServerNode>) -> usize {
        let [mut pause, longest] = RECONNECT_BACKOFF;
        // The last error that was logged during this outage.
        let mut reported = None;
        let address = &server.address;
        while self.with_peer(peer, |node| node.is_wanted) {
            let why = match self.connect(&server, peer, LinkKind::Main).await {
                Ok(link) => {
                    if reported.take().is_some() {
                        info!("connected to {address} again");
                    }
                    pause = RECONNECT_BACKOFF[0];
                    // `FuturesUnordered` has its own waker, so traffic on the main link doesn't poll the bulk link.
                    let mut bulk =
                        FuturesUnordered::from_iter([self.serve_bulk_link(peer, &server)]);
                    tokio::select! {
                        biased;
                        why = link.run(&self, peer, LinkKind::Main) => why,
                        Some(why) = bulk.next() => why,
                    }
                }
                Err(why) => why,
            };
            let is_foreign = self.with_peer(peer, |node| node.is_foreign);
            let why = if is_foreign { ClientError::OtherCluster } else { why };
            self.dispatch().link_ended(peer, LinkKind::Main, self.now());
            let is_permanent = why.is_permanent();
            // An outage usually begins with a closed connection. If the node comes back and refuses this client, the
            // operator has to hear of that too.
            let message = why.to_string();
            let is_refusal = is_permanent || matches!(why, ClientError::OtherCluster);
            let is_news = reported.as_ref().is_none_or(|last| is_refusal && *last != message);
            if is_news && self.with_peer(peer, |node| node.is_wanted) {
                warn!("cannot use the node at {address}: {message}");
                reported = Some(message);
            }
            self.record_error(why);
            sleep(if is_permanent { RECONNECT_DELAY_AFTER_REFUSAL } else { pause }).await;
            pause = (2 * pause).min(longest);
        }
        peer
    }

    async fn connect(
        &self,
        server: &ServerNode,
        peer: usize,
        kind: LinkKind,
    ) -> Result<OpenLink, ClientError> {
        let limit = self.0.options.timeout.max(CONNECT_TIMEOUT_MIN);
        let link = timeout(limit, OpenLink::open(server)).await;
        let (link, cluster) = link.unwrap_or(Err(ClientError::TimedOut))?;
        if cluster.is_some_and(|cluster| !self.dispatch().admit_link(peer, kind, cluster)) {
            return Err(ClientError::OtherCluster);
        }
        self.0.last_error.locked().take();
        Ok(link)
    }

    fn record_error(&self, why: ClientError) {
        let mut last = self.0.last_error.locked();
        if why.is_permanent() || !last.as_ref().is_some_and(ClientError::is_permanent) {
            *last = Some(why);
        }
    }

    /// Opens the bulk link whenever it has something to send. Returns if the main link has to be closed.
    async fn serve_bulk_link(&self, peer: usize, server: &ServerNode) -> ClientError {
        let bulk = async {
            loop {
                poll_fn(|context| {
                    self.with_peer(peer, |node| {
                        let link = node.link(LinkKind::Bulk);
                        link.set_writer_waker(context.waker());
                        if link.has_unsent() { Poll::Ready(()) } else { Poll::Pending }
                    })
                })
                .await;
                if let Ok(link) = self.connect(server, peer, LinkKind::Bulk).await {
                    tokio::select! {
                        biased;
                        _ = link.run(self, peer, LinkKind::Bulk) => {}
                        () = self.wait_until_should_close(peer, LinkKind::Bulk) => {}
                    }
                }
                self.dispatch().link_ended(peer, LinkKind::Bulk, self.now());
                sleep(TICK_PERIOD).await;
            }
        };
        tokio::select! {
            biased;
            () = bulk => ClientError::TimedOut,
            () = self.wait_until_should_close(peer, LinkKind::Main) => ClientError::TimedOut,
        }
    }

    /// Returns once a link has had no answer for too long, or is idle and no longer wanted.
    async fn wait_until_should_close(&self, peer: usize, kind: LinkKind) {
        loop {
            sleep(Duration::from_millis(PING_PERIOD_MS)).await;
            if self.dispatch().should_close(peer, kind, self.now()) {
                return;
            }
        }
    }

    async fn run_ticks(&self) {
        let mut idle_ticks = 0;
        let mut dropped = (self.dispatch().pending().dropped(), None::<Instant>);
        loop {
            let has_dropped;
            {
                let mut dispatch = self.dispatch();
                idle_ticks = if dispatch.tick(self.now()) { 0 } else { idle_ticks + 1 };
                // Set under the lock, so that a concurrent `submit` can't be missed.
                self.0.is_idle.store(idle_ticks >= TICKS_UNTIL_IDLE, Ordering::Relaxed);
                has_dropped = dispatch.pending().dropped();
            }
            if has_dropped > dropped.0 && dropped.1.is_none_or(|at| at.elapsed() > REFRESH_PERIOD) {
                error!(
                    "too many sets and deletes failed, and the removal queue overflowed, so old values may be \
                     served for {} of them. Once the nodes answer again, run `ringcached flush`",
                    has_dropped - dropped.0
                );
                dropped = (has_dropped, Some(Instant::now()));
            }
            if idle_ticks >= TICKS_UNTIL_IDLE {
                let period = Duration::from_millis(PING_PERIOD_MS / 4);
                if timeout(period, self.0.work_submitted.notified()).await.is_err() {
                    continue;
                }
                idle_ticks = 0;
            }
            sleep(TICK_PERIOD).await;
        }
    }

    /// Reads the ring whenever the nodes' view has changed. While a node is unreachable, the ring is also read
    /// periodically, because the node may have come back at another address without changing the view.
    async fn keep_ring_up_to_date(&self) {
        let mut read_at = Instant::now();
        // A ring change causes several reads in a row, so the connection is kept for reuse.
        let mut last: Option<Arc<ServerNode>> = None;
        loop {
            let source = {
                let dispatch = self.dispatch();
                let peers = dispatch.peers();
                let is_missing_one = peers.iter().any(|(_, node)| node.connected().is_none());
                let is_due = is_missing_one && read_at.elapsed() >= REFRESH_PERIOD;
                let again = if is_due { peers.metadata_peer() } else { None };
                let source = dispatch.ring_source().or(again.map(|node| &node.address));
                // Without a seed, the node is standalone or doesn't reveal its ring.
                if peers.ring_seed().is_some() { source.cloned() } else { None }
            };
            let Some(address) = source else {
                let _ = timeout(NODE_SEARCH_PERIOD, self.0.view_changed.notified()).await;
                if read_at.elapsed() >= REFRESH_PERIOD / 2 {
                    last = None;
                }
                continue;
            };
            read_at = Instant::now();
            last.take_if(|server| server.address != *address);
            let server = last.get_or_insert_with(|| self.server_at(&address));
            let has_ring = self.read_ring(server).await.is_some();
            if !has_ring {
                // Behind a name or a load balancer, the next connection may lead to a better node.
                last = None;
            }
            sleep(if has_ring { RING_READ_INTERVAL_MIN } else { NODE_SEARCH_PERIOD }).await;
        }
    }

    /// Reads the nodes' states, and the ring itself only if it has changed.
    async fn read_ring(&self, server: &Arc<ServerNode>) -> Option<()> {
        let ask = async |command| server.command(command).await.ok()?.into_statistics().ok();
        // A node recognises a proxy's connection by this command, and doesn't count it against the limit for clients.
        ask("stats ring seed").await?;
        let mut read = None;
        if let Some(known) = self.ring() {
            let text = ask("stats ring nodes").await?;
            read = ClusterRing::parse_nodes(&text, &known).map(|ring| (ring, text));
        }
        if read.is_none() {
            let text = ask("stats ring").await?;
            // Parse on a blocking thread, because validating a large ring takes a while.
            let loaded = spawn_blocking(move || Some((ClusterRing::parse(&text).ok()?, text)));
            read = loaded.await.ok()?;
        }
        let (ring, text) = read?;
        ring.servers().next()?;
        self.set_ring(ring, text).then_some(())
    }

    /// While no majority is usable, resolves the seeds' host names and tries all their addresses. Connecting by name
    /// only reaches one of them, which may be in a minority or in another cluster.
    async fn resolve_seeds(&self) {
        let seeds = &self.0.seeds;
        // An earlier call of `run` may have left some addresses.
        let mut has_added = true;
        loop {
            _ = timeout(NODE_SEARCH_PERIOD, self.0.lookup_needed.notified()).await;
            let is_searching = !self.dispatch().peers().uses_majority();
            if !is_searching && !has_added {
                continue;
            }
            let mut addresses = seeds.clone();
            if is_searching {
                for name in self.seed_names() {
                    if let Ok(Ok(found)) = timeout(REFRESH_PERIOD, lookup_host(name)).await {
                        addresses.extend(
                            found.take(ADDRESSES_PER_HOST_MAX).map(|address| address.to_string()),
                        );
                    }
                }
            }
            let has_more = addresses.len() > seeds.len();
            if has_more || has_added {
                self.set_seeds(addresses);
            }
            has_added = has_more;
            self.dispatch().set_has_unresolved_name(false, self.now());
            if is_searching && self.dispatch().peers().usable().next().is_some() {
                sleep(REFRESH_PERIOD).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;
    use crate::ring::sample_answer;
    use ringcached_cluster::ClusterView;
    use ringcached_ring::{Layout, Node, NodeId, Ring};
    use std::sync::Mutex;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    /// A node with a ring, and how often it has sent that.
    type FakeNode = Arc<Mutex<(Ring, usize)>>;

    fn answer(node: &FakeNode, command: &str) -> String {
        let (ring, times_sent) = &mut *node.locked();
        let lines = ["1:client a:1", "1:capability executes"].map(str::to_owned);
        let answer = sample_answer(&ClusterView::settled(ring), lines.into());
        if command == "stats ring" {
            *times_sent += 1;
            return answer;
        }
        answer.split_inclusive('\n').filter(|line| !line.contains("data_")).collect()
    }

    async fn serve(listener: TcpListener, node: FakeNode) {
        while let Ok((stream, _)) = listener.accept().await {
            let node = Arc::clone(&node);
            tokio::spawn(async move {
                let mut lines = BufReader::new(stream).lines();
                while let Ok(Some(command)) = lines.next_line().await {
                    lines.get_mut().write_all(answer(&node, &command).as_bytes()).await.unwrap();
                }
            });
        }
    }

    #[tokio::test]
    async fn a_ring_is_fetched_once_and_passed_on_to_a_successor() {
        let layout = Layout { slot_bits: 8, ..Layout::default() };
        let first = Ring::new(&layout, &[Node::new(NodeId(1))]).unwrap();
        let (second, _) = first.add(Node::new(NodeId(2))).unwrap();
        let node = Arc::new(Mutex::new((first.clone(), 0)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(serve(listener, Arc::clone(&node)));
        let builder = || Client::builder().timeout(Duration::from_secs(60));
        let client = ClusterClient::for_proxy(builder());
        let server = client.server_at(&address);

        for (ring, times_sent) in [(&first, 1), (&first, 1), (&second, 2), (&second, 2)] {
            node.locked().0 = ring.clone();
            client.read_ring(&server).await.unwrap();
            assert_eq!((client.ring().as_ref(), node.locked().1), (Some(ring), times_sent));
        }

        let successor = ClusterClient::for_proxy(builder());
        successor.restore(client.save());
        assert_eq!(successor.ring(), Some(second));
    }
}
