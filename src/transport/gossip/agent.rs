//! One node's part in gossip, as a state machine without sockets and without a clock.

use super::admission::Admission;
use super::config::GossipConfig;
use super::duplicate_id::IdInUse;
use super::effects::{Effects, Task};
use super::infos::packed;
use super::ledger::{Codec, GossipLedger, NodeInfoHandler, bytes_of};
use super::reported::ReportedMembers;
use super::seeds::SEEDS_MAX;
use foca::{Foca, State, Timer};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ringcached_cluster::{Cause, ClusterId, MemberEvent, NodeInfo, PartitionClaim};
use ringcached_ring::NodeId;
use ringcached_wire::gossip::{GOSSIP_BYTES_MAX, GossipMessage, Identity, Recipient};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

/// Events that may wait for the caller. Beyond this limit packets are dropped until events are
/// taken. A packet causes some tens of events.
const EVENTS_MAX: usize = 4096;

/// Bytes of a packet of the failure detector: a gossip message without its tag and length.
const SWIM_BYTES_MAX: usize = GOSSIP_BYTES_MAX - 4;

/// Repetitions of the message that this node leaves, and the pause between them.
const LEAVE_REPEATS: u8 = 3;
const LEAVE_PAUSE: Duration = Duration::from_millis(40);

/// The longest and the shortest delay before this node rejoins after it was declared down.
const REJOIN_DELAY_MAX: Duration = Duration::from_secs(5);
const REJOIN_DELAY_MIN: Duration = Duration::from_millis(100);

/// One node's part in gossip: SWIM membership and the exchange of node infos.
///
/// The agent is a state machine without I/O and without a clock. The caller passes received packets
/// to [`handle_packet`](Self::handle_packet) and calls [`handle_timeout`](Self::handle_timeout) at
/// [`next_timeout`](Self::next_timeout). After each call it takes the results of
/// [`poll_transmit`](Self::poll_transmit) and [`poll_event`](Self::poll_event). All times count
/// from one moment of the caller's choice. Received packets have to be handled before a timeout: an
/// answer that waits in the socket is not late.
///
/// The failure detector is `foca`. The agent adds the search for lost members, the spread of node
/// infos, warnings to suspects, and longer timeouts while this node itself is slow.
pub struct Agent {
    pub(super) config: GossipConfig,
    pub(super) swim: Foca<Identity, Codec, SmallRng, NodeInfoHandler>,
    pub(super) ledger: GossipLedger,
    pub(super) effects: Effects,
    pub(super) reported: ReportedMembers,
    pub(super) events: VecDeque<MemberEvent>,
    pub(super) rng: SmallRng,
    pub(super) gossiped_at: Duration,
    /// How many more times missing node infos are requested.
    pub(super) catch_up_rounds: u8,
    pub(super) partition_claim: PartitionClaim,
    /// Set after a stall of this node. Until this time its partition claim may be outdated, because
    /// others may have taken over its slots.
    pub(super) claim_uncertain_until: Duration,
    pub(super) state: AgentState,
    pub(super) admission: Admission,
    /// The addresses of the seeds, and whom each may introduce.
    seeds: BTreeMap<SocketAddr, Recipient>,
    rejoined_at: Duration,
    rejoin_delay: Duration,
    rejoin_cause: Cause,
    /// Newcomers that use the id of a live node, and since when.
    pub(super) id_claims: BTreeMap<NodeId, (Identity, Duration)>,
    pub(super) id_in_use: Option<IdInUse>,
    /// When this node, as a newcomer, was last told that its id is in use.
    pub(super) refused_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AgentState {
    Running,
    /// The node was declared down and waits to rejoin with a new generation.
    Rejoining,
    Leaving,
    Left,
}

impl Agent {
    /// Creates an agent that knows no other node. `seed` determines its random choices.
    #[must_use]
    pub fn new(config: GossipConfig, me: NodeInfo, seed: u64, now: Duration) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let ledger = GossipLedger::new(me.node);
        let swim = Foca::with_custom_broadcast(
            Identity::new(me.node, me.generation, me.peer),
            config.swim(0, SWIM_BYTES_MAX),
            SmallRng::from_rng(&mut rng),
            Codec(ledger.clone()),
            NodeInfoHandler(ledger.clone()),
        );
        let mut agent = Self {
            config,
            swim,
            ledger,
            effects: Effects::new(now),
            reported: ReportedMembers::default(),
            events: VecDeque::new(),
            rng,
            gossiped_at: now,
            catch_up_rounds: 0,
            partition_claim: PartitionClaim::NEWCOMER,
            claim_uncertain_until: Duration::ZERO,
            state: AgentState::Running,
            admission: Admission::new(me.node, me.generation),
            seeds: BTreeMap::new(),
            rejoined_at: now,
            rejoin_delay: REJOIN_DELAY_MIN,
            rejoin_cause: Cause::Itself,
            id_claims: BTreeMap::new(),
            id_in_use: None,
            refused_at: None,
        };
        agent.put_info(me);
        agent.effects.plan(agent.config.exchange_period, Task::Exchange);
        agent.effects.plan(agent.config.search_alone_period, Task::Search);
        agent
    }

    /// The current generation of this node.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.swim.identity().generation
    }

    /// The number of other members that are alive or suspect.
    #[must_use]
    pub fn live(&self) -> usize {
        self.swim.num_members()
    }

    /// Introduces this node to another one, which may have restarted since. A node of another cluster
    /// that has the address now ignores it, unless the address is a seed.
    pub fn greet(&mut self, to: Identity, now: Duration) {
        self.effects.now = now;
        self.greet_member(to);
    }

    /// Sends a packet whose only use is that its seal tells the cluster's time.
    pub fn send_time(&mut self, to: SocketAddr) {
        self.effects.send(to, &GossipMessage::Time);
    }

    /// Notes that this node has seeds, whose addresses may not be known yet. They get a head start
    /// over nodes that knew an earlier process at this address, which may be of another cluster.
    pub(super) fn expect_seeds(&mut self, now: Duration) {
        self.admission.wait_for_seeds(now + self.config.suspicion);
    }

    /// Sets the addresses of possible members. Each address is contacted at once, and again until a
    /// member is known there.
    pub fn set_seeds(&mut self, seeds: &[SocketAddr], now: Duration) {
        self.effects.now = now;
        let me = self.swim.identity().address;
        let others = seeds.iter().copied().filter(|&seed| seed != me);
        let had_seeds = !self.seeds.is_empty();
        let recipient = |seed| self.seeds.get(&seed).copied().unwrap_or(Recipient::Anyone);
        self.seeds = others.take(SEEDS_MAX).map(|seed| (seed, recipient(seed))).collect();
        if !had_seeds && !self.seeds.is_empty() {
            self.expect_seeds(now);
        }
        for (seed, to) in self.unknown_seeds() {
            self.send_hello(seed, to);
        }
    }

    /// Publishes a new node info. The agent sets its generation and sequence.
    ///
    /// An info that ends a withdrawal needs a new generation, so it is not published. The agent
    /// reports [`MemberEvent::Renewed`] instead.
    pub fn set_info(&mut self, info: NodeInfo, now: Duration) {
        self.effects.now = now;
        if self.has_withdrawn(self.swim.identity()) && !info.fitness.is_withdrawn() {
            return self.plan_rejoin(Cause::Itself);
        }
        self.put_info(info);
        let _ = self.swim.broadcast(&mut self.effects);
        self.settle();
    }

    /// Announces that this node leaves. The message is repeated a few times; then
    /// [`has_left`](Self::has_left) returns true.
    pub fn leave(&mut self, now: Duration) {
        self.effects.now = now;
        if matches!(self.state, AgentState::Leaving | AgentState::Left) {
            return;
        }
        self.state = AgentState::Leaving;
        let _ = self.swim.leave_cluster(&mut self.effects);
        self.effects.plan(LEAVE_PAUSE, Task::RepeatLeave(LEAVE_REPEATS));
    }

    /// Whether the announcement that this node leaves has been repeated often enough.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.state == AgentState::Left
    }

    /// Handles a packet that was received from an address.
    pub fn handle_packet(&mut self, from: SocketAddr, plain: &[u8], now: Duration) {
        // The stall check comes before new timers are planned, because only old timers can be late.
        self.detect_stall(now);
        if self.events.len() < EVENTS_MAX {
            self.handle_message(from, plain);
            self.settle();
            if self.live() > 0 {
                self.admission.note_member();
            }
        }
    }

    /// Runs all timers that are due.
    pub fn handle_timeout(&mut self, now: Duration) {
        self.detect_stall(now);
        while let Some(task) = self.effects.timers.due(now) {
            self.run_task(task);
            self.settle();
        }
    }

    /// Detects a stall of this node by a timer that is late. All timers are then postponed by the
    /// delay, so that no member is blamed for it.
    fn detect_stall(&mut self, now: Duration) {
        self.effects.now = now;
        let late = self.next_timeout().map_or(Duration::ZERO, |due| now.saturating_sub(due));
        if late > self.config.lag_max {
            self.effects.timers.postpone(late);
            self.effects.health.missed();
            self.claim_uncertain_until = now + self.config.detection_time();
        }
    }

    /// When to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Duration> {
        self.effects.timers.next()
    }

    /// The next packet to send, with its destination.
    pub fn poll_transmit(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.effects.transmits.pop_front()
    }

    /// The next membership event.
    pub fn poll_event(&mut self) -> Option<MemberEvent> {
        self.events.pop_front()
    }

    fn run_task(&mut self, task: Task) {
        match task {
            Task::Swim(timer) => {
                if matches!(timer, Timer::ProbeRandomMember(_)) {
                    self.update_health();
                }
                let _ = self.swim.handle_timer(timer, &mut self.effects);
            }
            Task::DeclareDown(timer, granted) => {
                if self.is_still_suspect(&timer)
                    && let Some(timer) = self.effects.extend_suspicion(timer, granted, &self.config)
                {
                    let _ = self.swim.handle_timer(timer, &mut self.effects);
                }
            }
            Task::WarnSuspect(of, incarnation) => self.warn_suspect(of, incarnation),
            Task::Exchange => self.exchange(),
            Task::CatchUp => self.catch_up(),
            Task::Search => self.search(),
            Task::Rejoin => self.rejoin(),
            Task::RepeatLeave(left) => self.repeat_leave(left),
        }
    }

    /// Whether the suspicion behind this timer still holds. After a refutation the failure detector
    /// would keep the member alive here, but still tell the member that it is down.
    fn is_still_suspect(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return true };
        self.swim.iter_membership_state().any(|member| {
            member.id() == member_id
                && member.incarnation() == *incarnation
                && member.state() == State::Suspect
        })
    }

    /// Updates this node's health from the probe that ends. A missing answer counts only if the
    /// probed member was alive, because a suspect is expected to be silent.
    fn update_health(&mut self) {
        let Some(probe) = self.ledger.lock().probe.take() else {
            return;
        };
        if probe.answered {
            self.effects.health.answered();
        } else if self.reported.is_alive(probe.node) {
            self.effects.health.missed();
        }
    }

    /// Warns a suspect, again and again until it refutes the suspicion or is declared down. A
    /// member that stalled finds the warning when it resumes, and its refutation comes straight to
    /// this node.
    fn warn_suspect(&mut self, of: Identity, incarnation: u16) {
        if !self.reported.is_suspect(&of, incarnation) {
            return;
        }
        let from = *self.swim.identity();
        self.effects.send(of.address, &GossipMessage::SuspectNotice { from, of, incarnation });
        self.effects.plan(self.config.suspicion / 4, Task::WarnSuspect(of, incarnation));
    }

    fn exchange(&mut self) {
        self.effects.plan(self.config.exchange_period, Task::Exchange);
        self.forget_long_down();
        self.note_members_at_seeds();
        self.check_own_generation();
        let members = self.swim.num_members();
        let config = self.config.swim(members, SWIM_BYTES_MAX);
        let _ = self.swim.set_config(config);
        if let Some(with) = self.random_member(|state| state != State::Down) {
            self.compare_infos(with);
        }
    }

    /// Asks another node to compare node infos.
    pub(super) fn compare_infos(&mut self, with: Identity) {
        let from = *self.swim.identity();
        let (infos, checksum) = self.ledger.lock().infos.summary();
        let summary = GossipMessage::InfoSummary { from, to: with.into(), infos, checksum };
        self.effects.send(with.address, &summary);
    }

    /// Looks for members at unanswered seeds and at the addresses of down members, so that both
    /// sides of a network partition find each other. Also asks a random member for members that
    /// this node does not know.
    fn search(&mut self) {
        let alone = self.swim.num_members() == 0;
        let config = &self.config;
        let period = if alone { config.search_alone_period } else { config.search_period };
        self.effects.plan(period, Task::Search);
        if matches!(self.state, AgentState::Leaving | AgentState::Left) {
            return;
        }
        let seeds = self.unknown_seeds();
        if alone {
            for (seed, to) in seeds {
                self.send_hello(seed, to);
            }
        } else if !seeds.is_empty() {
            let (seed, to) = seeds[self.rng.random_range(0..seeds.len())];
            self.send_hello(seed, to);
        }
        for _ in 0..2 {
            if let Some(down) = self.random_member(|state| state == State::Down) {
                self.greet_member(down);
            }
        }
        if let Some(member) = self.random_member(|state| state != State::Down) {
            let _ = self.swim.announce(member, &mut self.effects);
        }
    }

    pub(super) fn greet_member(&mut self, member: Identity) {
        let to = self.seeds.get(&member.address).copied().unwrap_or_else(|| member.into());
        self.send_hello(member.address, to);
    }

    /// Ties the address of each seed to the member that has it, because it may be reused later.
    fn note_members_at_seeds(&mut self) {
        for member in self.swim.iter_members().map(foca::Member::id) {
            if let Some(to) = self.seeds.get_mut(&member.address) {
                *to = Recipient::any_process_of(member.node());
            }
        }
    }

    fn send_hello(&mut self, address: SocketAddr, to: Recipient) {
        if self.is_backing_off() {
            return;
        }
        let from = *self.swim.identity();
        let founded = self.cluster().map(|cluster| (cluster.generation, cluster.founder.0));
        // A later incarnation number is not needed here: the first packet of the failure detector
        // carries it.
        self.effects.send(address, &GossipMessage::Hello { from, to, founded, incarnation: 0 });
    }

    /// The cluster whose ring this node follows, if any.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        let cluster = self.partition_claim.cluster;
        (cluster != PartitionClaim::NEWCOMER.cluster).then_some(cluster)
    }

    /// Seeds at whose address no member is known.
    fn unknown_seeds(&self) -> Vec<(SocketAddr, Recipient)> {
        let known = |seed| self.swim.iter_members().any(|member| member.id().address == seed);
        self.seeds.iter().map(|(&seed, &to)| (seed, to)).filter(|&(seed, _)| !known(seed)).collect()
    }

    pub(super) fn random_member(&mut self, filter: impl Fn(State) -> bool) -> Option<Identity> {
        let matching = || self.swim.iter_membership_state().filter(|member| filter(member.state()));
        let count = matching().count();
        (count > 0)
            .then(|| self.rng.random_range(0..count))
            .and_then(|nth| matching().nth(nth).map(|member| *member.id()))
    }

    /// Plans to rejoin if this node's id is known with a greater generation. That generation
    /// belongs to another process with the same id, or to this node before its clock was set back.
    /// The others would ignore this node for ever.
    fn check_own_generation(&mut self) {
        let me = *self.swim.identity();
        let mut greatest = self.ledger.lock().infos.other_generation_with_my_id;
        for member in self.swim.iter_membership_state() {
            if member.id().node() == me.node() {
                greatest = greatest.max(member.id().generation);
            }
        }
        self.ledger.lock().infos.other_generation_with_my_id = greatest;
        if greatest > me.generation {
            self.plan_rejoin(Cause::DuplicateName);
        }
    }

    /// Plans to rejoin with a new generation, after a delay. Two processes with one node id replace
    /// each other in turns, which must not happen at the speed of the network.
    pub(super) fn plan_rejoin(&mut self, cause: Cause) {
        if self.state != AgentState::Running {
            return;
        }
        self.state = AgentState::Rejoining;
        self.rejoin_cause = cause;
        let is_rare = self.effects.now.saturating_sub(self.rejoined_at) > 2 * REJOIN_DELAY_MAX;
        self.rejoin_delay =
            if is_rare { REJOIN_DELAY_MIN } else { (2 * self.rejoin_delay).min(REJOIN_DELAY_MAX) };
        // A node that lost a dispute rejoins at once. It must not serve any longer, because the
        // other side kept serving.
        let is_due = is_rare || matches!(cause, Cause::ReportedBy(_));
        let delay = if is_due { Duration::ZERO } else { self.rejoin_delay };
        self.effects.plan(delay, Task::Rejoin);
    }

    fn rejoin(&mut self) {
        if self.state != AgentState::Rejoining {
            return;
        }
        self.state = AgentState::Running;
        self.rejoined_at = self.effects.now;
        let me = *self.swim.identity();
        let generation = me
            .generation
            .max(self.ledger.lock().infos.other_generation_with_my_id)
            .saturating_add(1);
        let renewed = Identity::new(me.node(), generation, me.address);
        let _ = self.swim.change_identity(renewed, &mut self.effects);
        self.events.push_back(MemberEvent::Renewed { generation, cause: self.rejoin_cause });
        self.retry_down_members(match self.rejoin_cause {
            Cause::ReportedBy(by) => Some(by),
            _ => None,
        });
    }

    fn repeat_leave(&mut self, left: u8) {
        if left == 0 {
            self.state = AgentState::Left;
            return;
        }
        let _ = self.swim.gossip(&mut self.effects);
        self.effects.plan(LEAVE_PAUSE, Task::RepeatLeave(left - 1));
    }

    fn put_info(&mut self, mut info: NodeInfo) {
        info.generation = self.generation();
        {
            let infos = &mut self.ledger.lock().infos;
            let before = infos.own().filter(|own| own.generation == info.generation);
            let sequence_min = before.map_or(0, |own| own.sequence + 1);
            info.sequence = info.sequence.max(sequence_min);
            infos.set_own(info.clone());
        }
        if let Some(bytes) = bytes_of(&info) {
            let _ = self.swim.add_broadcast(&bytes);
        }
    }

    /// Sends node infos to another node, as many as one answer may hold.
    pub(super) fn send_infos(&mut self, to: Identity, infos: &[&NodeInfo]) {
        let from = *self.swim.identity();
        let start = self.rng.random_range(0..infos.len().max(1));
        for group in packed(infos, start) {
            let infos = group.iter().map(Vec::as_slice).collect();
            self.effects
                .send(to.address, &GossipMessage::InfoUpdate { from, to: to.into(), infos });
        }
    }

    /// Forgets members that have been down for `down_kept`, with their node infos.
    fn forget_long_down(&mut self) {
        let now = self.effects.now;
        let kept = self.config.down_kept;
        for (identity, down_for) in self.reported.down(now) {
            if down_for > kept {
                let _ = self.swim.handle_timer(Timer::RemoveDown(identity), &mut self.effects);
                self.ledger.lock().infos.forget(identity.node());
                self.reported.forget(identity.node());
            }
        }
    }

    /// Whether this node takes part in gossip. It stops when it leaves.
    pub(super) fn takes_part(&self) -> bool {
        !matches!(self.state, AgentState::Leaving | AgentState::Left)
    }

    /// The generation and sequence of the node info that is known of a node.
    #[cfg(test)]
    pub(super) fn info_of(&self, node: NodeId) -> Option<(u64, u64)> {
        let ledger = self.ledger.lock();
        ledger.infos.of(&[node.0]).first().map(|info| (info.generation, info.sequence))
    }
}

impl std::fmt::Debug for Agent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agent")
            .field("identity", self.swim.identity())
            .field("state", &self.state)
            .field("live", &self.live())
            .finish_non_exhaustive()
    }
}
