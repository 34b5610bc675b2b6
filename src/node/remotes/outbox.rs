//! The invalidations that this node has to deliver, and what it knows of those of the other nodes.
//! Nothing here reads a clock or sends anything. All times are by the cluster's clock of versions.
//!
//! A primary queues each change, and its replicas keep the entry until the primary reports that it is
//! delivered. If the reports stop, the replicas deliver it. So an entry is on as many nodes as its
//! item, and is only lost if all of them fail. Where that cannot be ruled out, the target is flushed.

use super::backlog::{Backlog, Invalidation};
use super::config::{RemoteTarget, RemotesConfig};
use super::peer_outbox::{PeerOutbox, flush_from};
use ringcached_protocol::item::Timestamp;
use ringcached_report::RemoteReport;
use ringcached_ring::NodeId;
use ringcached_wire::{KeyChange, OutboxReport, QueuedChange, TargetProgress};
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

/// A node that has not reported for this long has its entries delivered by its replicas. If it was only
/// slow, some keys are invalidated twice.
const ADOPT_AFTER: Duration = Duration::from_secs(3);

/// By then, a node that has failed together with it has been noticed too.
const JUDGE_AFTER: Duration = Duration::from_secs(5);

/// How long a region has to be overdue. A node that has just woken up must first hear the others.
const OVERDUE_MIN: Duration = Duration::from_secs(2);

/// This node's queues.
#[derive(Debug)]
pub(super) struct RemoteOutbox {
    started: Timestamp,
    queue_bytes: usize,
    last_number: u64,
    queues: Vec<TargetQueue>,
    peers: BTreeMap<NodeId, PeerOutbox>,
    cluster: ClusterFacts,
    /// Entries from before this time are on fewer nodes than the cluster has copies.
    copies_raised_at: Timestamp,
}

/// What the outbox has to know of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterFacts {
    /// The other nodes that own keys.
    pub(crate) owners: Vec<NodeId>,
    /// The other nodes that execute writes.
    pub(crate) executing: Vec<NodeId>,
    pub(crate) copies: usize,
    /// Whether this node serves, and is in touch with a majority. If not, silence proves nothing.
    pub(crate) is_in_touch: bool,
}

#[derive(Debug)]
struct TargetQueue {
    target: RemoteTarget,
    backlog: Backlog,
    /// When this node was given the target.
    since: Timestamp,
    inbound: Inbound,
    /// Why the last connection failed, until the next one works.
    error: Option<String>,
    delivered: u64,
    flushes: u64,
}

/// How far the invalidations of another region have reached this cluster.
#[derive(Debug, Default)]
struct Inbound {
    heard_until: Timestamp,
    dropped_at: Timestamp,
    overdue_since: Option<Timestamp>,
    /// All nodes of the region have started since it was last current.
    has_gap: bool,
    drops: u64,
}

/// Something that the caller has to do, or to tell the operator.
#[derive(Debug)]
pub(crate) enum OutboxEvent {
    /// The keys of a region may be stale here, and have to be dropped.
    DropStale(RemoteTarget, StaleReason),
    /// A target is going to be flushed, because invalidations for it may have been lost.
    Lost(RemoteTarget, NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StaleReason {
    Lag(Duration),
    Restart,
}

/// How far all nodes of the cluster have got with a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterProgress {
    /// The target has all changes from before this time.
    pub(crate) current_until: Timestamp,
    /// When the oldest node started. None unless this node has heard all others.
    pub(crate) oldest_start: Option<Timestamp>,
}

impl RemoteOutbox {
    pub(super) fn new(started: Timestamp) -> Self {
        Self {
            started,
            queue_bytes: 0,
            last_number: 0,
            queues: Vec::new(),
            peers: BTreeMap::new(),
            cluster: ClusterFacts::default(),
            copies_raised_at: started,
        }
    }

    /// Replaces the targets. Those that stay keep their backlog.
    pub(super) fn configure(&mut self, config: &RemotesConfig, now: Timestamp) {
        let mut before = mem::take(&mut self.queues);
        for target in config.targets() {
            let kept = before.iter().position(|queue| queue.target.id() == target.id());
            self.queues.push(match kept {
                Some(at) => TargetQueue { target, error: None, ..before.swap_remove(at) },
                None => TargetQueue::new(target, now),
            });
        }
        self.queue_bytes = config.queue_bytes;
        if self.queues.is_empty() {
            self.peers.clear();
        }
    }

    /// Queues a change for the targets that want it. No key means all of them.
    pub(super) fn push(
        &mut self,
        key: Option<&[u8]>,
        change: KeyChange,
        now: Timestamp,
    ) -> Option<QueuedChange> {
        let mut queues =
            self.queues.iter_mut().filter(|it| it.target.wants(key, change)).peekable();
        queues.peek()?;
        self.last_number += 1;
        let number = self.last_number;
        let entry = Invalidation { number, made: now, change, key: key.map(Arc::from) };
        for queue in queues {
            queue.backlog.push(entry.clone(), self.queue_bytes);
        }
        Some(QueuedChange { number, change })
    }

    /// Keeps an entry of another node's outbox.
    pub(super) fn keep(&mut self, from: NodeId, key: &[u8], queued: QueuedChange, now: Timestamp) {
        let QueuedChange { number, change } = queued;
        let entry = Invalidation { number, made: now, change, key: Some(key.into()) };
        let peer = self.peers.entry(from).or_insert_with(|| PeerOutbox::new(now));
        for queue in self.queues.iter().filter(|it| it.target.wants(Some(key), change)) {
            peer.keep(queue.target.id(), entry.clone(), self.queue_bytes);
        }
    }

    // Delivery.

    /// See [`Backlog::batch_after`].
    pub(super) fn batch_after(&self, target: u64, sent: u64, keys_max: usize) -> Vec<Invalidation> {
        self.queue(target).map(|it| it.backlog.batch_after(sent, keys_max)).unwrap_or_default()
    }

    /// Notes that a target has executed a batch, and all before it.
    pub(super) fn acknowledge(&mut self, target: u64, last: &Invalidation) {
        if let Some(queue) = self.queue_mut(target) {
            queue.delivered += queue.backlog.acknowledge(last.number) as u64;
            queue.flushes += u64::from(last.key.is_none());
        }
    }

    /// Notes why a target cannot be reached, or that it can. Returns the previous reason.
    pub(super) fn set_error(&mut self, target: u64, error: Option<String>) -> Option<String> {
        mem::replace(&mut self.queue_mut(target)?.error, error)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.iter().all(|queue| queue.backlog.len() == 0)
    }

    // The other nodes.

    pub(super) fn report(&self, now: Timestamp) -> OutboxReport {
        let progress = |queue: &TargetQueue| TargetProgress {
            target: queue.target.id(),
            settled: queue.backlog.settled(self.last_number),
            owes_flush: queue.backlog.owes_flush(),
            current_until_ms: queue.current_until(now).unix_ms(),
            heard_until_ms: queue.inbound.heard_until.unix_ms(),
            dropped_at_ms: queue.inbound.dropped_at.unix_ms(),
        };
        let targets = self.queues.iter().map(progress).collect();
        OutboxReport { started_ms: self.started.unix_ms(), is_closed: false, targets }
    }

    pub(super) fn note_report(
        &mut self,
        from: NodeId,
        report: &OutboxReport,
        now: Timestamp,
    ) -> Vec<OutboxEvent> {
        let mut events = Vec::new();
        if self.peers.get(&from).is_some_and(|peer| peer.has_restarted(report)) {
            self.adopt(from);
            self.judge(from, Ending::Certain, now, &mut events);
        }
        self.peers.entry(from).or_insert_with(|| PeerOutbox::new(now)).note_report(report, now);
        for progress in &report.targets {
            if let Some(TargetQueue { inbound, .. }) = self.queue_mut(progress.target) {
                let time = |ms| Timestamp::from_unix_ms(ms).min(now);
                inbound.heard_until = inbound.heard_until.max(time(progress.heard_until_ms));
                inbound.dropped_at = inbound.dropped_at.max(time(progress.dropped_at_ms));
            }
        }
        events
    }

    /// Deals with the nodes and regions that have fallen silent. Call it about as often as nodes report.
    pub(super) fn tick(&mut self, cluster: ClusterFacts, now: Timestamp) -> Vec<OutboxEvent> {
        if cluster.copies > self.cluster.copies {
            self.copies_raised_at = now;
        }
        self.cluster = cluster;
        for &owner in &self.cluster.owners {
            let peer = self.peers.entry(owner).or_insert_with(|| PeerOutbox::new(now));
            if peer.silence(now) >= ADOPT_AFTER {
                peer.note_absence(now);
            }
        }
        let mut events = Vec::new();
        let silences: Vec<_> =
            self.peers.iter().map(|(&node, it)| (node, it.silence(now))).collect();
        for (node, silence) in silences {
            if silence >= ADOPT_AFTER {
                self.adopt(node);
            }
            if silence >= JUDGE_AFTER {
                let is_gone = self.cluster.is_in_touch && !self.cluster.owners.contains(&node);
                let ending = if is_gone { Ending::Certain } else { Ending::Possible };
                self.judge(node, ending, now, &mut events);
            }
        }
        self.forget_old_peers(now);
        let is_in_touch = self.cluster.is_in_touch;
        for TargetQueue { target, inbound, .. } in self.queues.iter_mut().filter(|_| is_in_touch) {
            if let Some(reason) = inbound.take_stale_reason(target.max_lag(), now) {
                events.push(OutboxEvent::DropStale(target.clone(), reason));
            }
        }
        events
    }

    /// Moves the entries that this node has kept for another one into its own queues.
    fn adopt(&mut self, node: NodeId) {
        let entries = self.peers.get_mut(&node).map(PeerOutbox::take_standby).unwrap_or_default();
        for (target, entry) in entries {
            self.enqueue_adopted(target, entry);
        }
    }

    fn enqueue_adopted(&mut self, target: u64, entry: Invalidation) {
        self.last_number += 1;
        let entry = Invalidation { number: self.last_number, ..entry };
        let bytes_max = self.queue_bytes;
        if let Some(queue) = self.queue_mut(target) {
            queue.backlog.adopt(entry, bytes_max);
        }
    }

    /// Decides, for each target, whether all entries of a node that is silent were on another one.
    fn judge(
        &mut self,
        node: NodeId,
        ending: Ending,
        now: Timestamp,
        events: &mut Vec<OutboxEvent>,
    ) {
        let targets: Vec<RemoteTarget> =
            self.queues.iter().map(|queue| queue.target.clone()).collect();
        for target in targets {
            let oldest = self.peers.get(&node).and_then(|peer| peer.current_until(target.id()));
            let Some(oldest) = oldest else { continue };
            let is_new_here = self.queue(target.id()).is_some_and(|queue| queue.since >= oldest);
            let absent = 1 + self.peers_absent_since(oldest, node) + usize::from(is_new_here);
            let may_have_lost = absent >= self.cluster.copies || self.copies_raised_at >= oldest;
            if may_have_lost && ending == Ending::Possible {
                continue;
            }
            if let Some(peer) = self.peers.get_mut(&node) {
                peer.release(target.id());
                peer.note_absence(now);
            }
            if may_have_lost {
                self.enqueue_adopted(target.id(), flush_from(oldest));
                events.push(OutboxEvent::Lost(target, node));
            }
        }
    }

    /// The number of other nodes that may lack an entry from this time on.
    fn peers_absent_since(&self, time: Timestamp, except: NodeId) -> usize {
        self.peers.iter().filter(|&(&node, it)| node != except && it.absent_at() >= time).count()
    }

    /// Forgets the nodes that are gone, once no entry is as old as their absence.
    fn forget_old_peers(&mut self, now: Timestamp) {
        let targets = self.queues.iter().map(|queue| queue.target.id());
        let oldest =
            targets.filter_map(|target| self.progress(target, now)).map(|it| it.current_until);
        let oldest = oldest.min().unwrap_or(now);
        self.peers.retain(|node, peer| {
            self.cluster.owners.contains(node)
                || peer.silence(now) < JUDGE_AFTER
                || peer.has_reports()
                || peer.absent_at() >= oldest
        });
    }

    /// A node that executes writes and does not report on the target may pass none of them on.
    pub(super) fn progress(&self, target: u64, now: Timestamp) -> Option<ClusterProgress> {
        let queue = self.queue(target)?;
        let has_reported =
            |node| self.peers.get(node).is_some_and(|peer| peer.current_until(target).is_some());
        let has_heard_all =
            self.cluster.is_in_touch && self.cluster.executing.iter().all(has_reported);
        let own = queue.current_until(now);
        let own = if has_heard_all { own } else { own.min(queue.since) };
        let reporting = || self.peers.values().filter(|peer| peer.current_until(target).is_some());
        let current_until =
            reporting().filter_map(|it| it.current_until(target)).fold(own, Ord::min);
        let oldest_start = reporting().filter_map(PeerOutbox::started).fold(self.started, Ord::min);
        Some(ClusterProgress { current_until, oldest_start: has_heard_all.then_some(oldest_start) })
    }

    // The other regions.

    /// Notes how far a region has got with its invalidations for this cluster.
    pub(super) fn note_heartbeat(
        &mut self,
        region: u64,
        current_until: Timestamp,
        oldest_start: Timestamp,
    ) {
        if let Some(TargetQueue { inbound, .. }) = self.queue_mut(region) {
            let known_until = inbound.heard_until.max(inbound.dropped_at);
            inbound.has_gap |= inbound.was_heard() && oldest_start > known_until;
            inbound.heard_until = inbound.heard_until.max(current_until);
        }
    }

    // Reports for operators.

    pub(super) fn targets(&self) -> impl Iterator<Item = &RemoteTarget> {
        self.queues.iter().map(|queue| &queue.target)
    }

    pub(super) fn reports(&self, now: Timestamp) -> Vec<RemoteReport> {
        let report = |queue: &TargetQueue| RemoteReport {
            name: queue.target.remote().name.clone(),
            server: queue.target.fleet_server().map(str::to_owned),
            error: queue.error.clone(),
            backlog: queue.backlog.len() as u64,
            lag_s: now.since(queue.current_until(now)).as_secs_f64(),
            owes_flush: queue.backlog.owes_flush(),
            delivered: queue.delivered,
            flushes: queue.flushes,
            inbound_lag_s: (queue.inbound.was_heard())
                .then(|| now.since(queue.inbound.heard_until).as_secs_f64()),
            drops: queue.inbound.drops,
        };
        self.queues.iter().map(report).collect()
    }

    fn queue(&self, target: u64) -> Option<&TargetQueue> {
        self.queues.iter().find(|queue| queue.target.id() == target)
    }

    fn queue_mut(&mut self, target: u64) -> Option<&mut TargetQueue> {
        self.queues.iter_mut().find(|queue| queue.target.id() == target)
    }
}

/// Whether the process of a silent node has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Certain,
    /// It may be stalled or cut off, and deliver its entries later.
    Possible,
}

impl TargetQueue {
    fn new(target: RemoteTarget, since: Timestamp) -> Self {
        Self {
            target,
            backlog: Backlog::default(),
            since,
            inbound: Inbound::default(),
            error: None,
            delivered: 0,
            flushes: 0,
        }
    }

    fn current_until(&self, now: Timestamp) -> Timestamp {
        self.backlog.oldest().map_or(now, |oldest| oldest.min(now))
    }
}

impl Inbound {
    /// A region that has never been heard may not pass anything on to this one.
    fn was_heard(&self) -> bool {
        self.heard_until > Timestamp::default()
    }

    /// Why the region's keys have to be dropped now, if they have to.
    fn take_stale_reason(
        &mut self,
        max_lag: Option<Duration>,
        now: Timestamp,
    ) -> Option<StaleReason> {
        let unsure_for = now.since(self.heard_until.max(self.dropped_at));
        let is_overdue = self.was_heard() && max_lag.is_some_and(|max_lag| unsure_for > max_lag);
        self.overdue_since = is_overdue.then(|| self.overdue_since.unwrap_or(now));
        let reason = if mem::take(&mut self.has_gap) {
            StaleReason::Restart
        } else {
            self.overdue_since.take_if(|since| now.since(*since) >= OVERDUE_MIN)?;
            StaleReason::Lag(now.since(self.heard_until))
        };
        self.dropped_at = now;
        self.drops += 1;
        Some(reason)
    }
}
