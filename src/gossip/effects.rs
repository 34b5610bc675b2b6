//! The actions that the failure detector requests: datagrams to send, timers to set, and members
//! whose state has changed.

use crate::config::GossipConfig;
use crate::health::LocalHealth;
use crate::timers::Timers;
use foca::{Notification, Timer};
use rand::RngExt;
use rand::rngs::SmallRng;
use ringcached_ring::NodeId;
use ringcached_wire::gossip::{GossipMessage, Identity, encode_gossip};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// Datagrams that may wait to be sent. More are dropped, as on the network. All information is sent
/// repeatedly.
pub(crate) const TRANSMITS_MAX: usize = 8192;

/// An action planned for a certain time.
#[derive(Debug)]
pub(crate) enum Task {
    /// A timer of the failure detector.
    Swim(Timer<Identity>),
    /// Declare a suspect down. The number is the factor by which its time was extended.
    DeclareDown(Timer<Identity>, u32),
    /// Warn a suspect.
    WarnSuspect(Identity, u16),
    /// Compare node infos with a random member.
    Exchange,
    /// Request missing node infos.
    CatchUp,
    /// Search for members.
    Search,
    /// Check whether this node has heard from any other lately.
    CheckSilence,
    /// Rejoin with a new generation.
    Rejoin,
    /// Announce once more that this node leaves.
    RepeatLeave(u8),
}

/// The pending actions of an agent, and the time and the randomness that all its parts share.
#[derive(Debug)]
pub(crate) struct Effects {
    pub(crate) now: Duration,
    pub(crate) health: LocalHealth,
    pub(crate) timers: Timers<Task>,
    pub(crate) transmits: VecDeque<(SocketAddr, Vec<u8>)>,
    /// Members whose state has changed.
    pub(crate) changed: Vec<NodeId>,
    /// Whether this node learned that the others have declared it down.
    pub(crate) is_declared_down: bool,
    rng: SmallRng,
}

impl Effects {
    pub(crate) fn new(now: Duration, rng: SmallRng) -> Self {
        Self {
            now,
            health: LocalHealth::default(),
            timers: Timers::new(),
            transmits: VecDeque::new(),
            changed: Vec::new(),
            is_declared_down: false,
            rng,
        }
    }

    /// Queues a message. If the queue is full the message is dropped, like a packet lost on the
    /// network.
    pub(crate) fn send(&mut self, to: SocketAddr, message: &GossipMessage<'_>) {
        if self.transmits.len() < TRANSMITS_MAX {
            self.transmits.push_back((to, encode_gossip(message)));
        }
    }

    pub(crate) fn plan(&mut self, after: Duration, task: Task) {
        self.timers.plan(self.now + after, task);
    }

    /// A random number below `end`, which must not be zero.
    pub(crate) fn random_below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    /// Extends the time of a suspect if this node's own health is worse than when the suspicion
    /// began. Otherwise returns the timer that declares the suspect down.
    pub(crate) fn extend_suspicion(
        &mut self,
        timer: Timer<Identity>,
        granted: u32,
        config: &GossipConfig,
    ) -> Option<Timer<Identity>> {
        let stretch = self.health.stretch();
        if stretch <= granted {
            return Some(timer);
        }
        self.plan(config.suspicion * (stretch - granted), Task::DeclareDown(timer, stretch));
        None
    }
}

impl foca::Runtime<Identity> for Effects {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(member)
            | Notification::MemberDown(member)
            | Notification::Rename(_, member) => self.changed.push(member.node()),
            Notification::Defunct => self.is_declared_down = true,
            Notification::Active | Notification::Idle | Notification::Rejoin(_) => {}
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.send(to.address, &GossipMessage::Swim(data));
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        let stretch = self.health.stretch();
        match timer {
            Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                self.changed.push(member_id.node());
                self.plan(Duration::ZERO, Task::WarnSuspect(member_id, incarnation));
                self.plan(after * stretch, Task::DeclareDown(timer, stretch));
            }
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                self.plan(after * stretch, Task::Swim(timer));
            }
            _ => self.plan(after, Task::Swim(timer)),
        }
    }
}
