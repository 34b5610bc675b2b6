//! Carries out the transitions of the [`Lifecycle`], and announces them to the other nodes.
//!
//! For a shutdown, gossip alone would cost availability. Nodes that learn of it from others cannot
//! know whether the node still executes. They would wait for its leases to expire, which takes
//! seconds. Requests that were already sent to the node would fail, although it could still refuse
//! them.
//!
//! So the node first announces its shutdown to each peer by a call. The peer applies it at once,
//! and acknowledges the call when all its requests to the node have ended. Then no request depends
//! on the node, and it may stop.

use super::effects::ControlEffect;
use super::lifecycle::{Join, Lifecycle, LifecycleEffect, LifecycleInput};
use super::purging::Receivers;
use super::state::{Announcement, Controller};
use super::transmit::ControlCall;
use crate::peers::barrier::Barrier;
use crate::peers::overview::InfoVersion;
use ringcached_cluster::{NodeInfo, NodeState};
use ringcached_ring::{NodeId, RingError};
use std::mem;

impl Controller {
    /// Lets the lifecycle react to an input, and carries out the effects.
    pub(super) fn transition(&mut self, input: LifecycleInput) -> Result<(), RingError> {
        let rejoin = Join::begin(self.shared.now(), InfoVersion::of(&self.info));
        let before = mem::replace(&mut self.lifecycle, Lifecycle::Ended);
        let (state, effects) = before.next(input, rejoin);
        self.lifecycle = state;
        // A view that cannot be published must not stop the transition halfway.
        let results = effects.iter().map(|&effect| self.carry_out(effect));
        results.reduce(Result::and).unwrap_or(Ok(()))
    }

    fn carry_out(&mut self, effect: LifecycleEffect) -> Result<(), RingError> {
        match effect {
            LifecycleEffect::StopExecuting => {
                self.cluster.step_down();
                self.begin_catching_up();
                self.begun_work = Some(Barrier::begin(&self.cluster, None));
            }
            LifecycleEffect::Resume => self.cluster.resume(),
            LifecycleEffect::Announce => {
                self.info.state = self.lifecycle.announced();
                self.announce_info();
            }
            LifecycleEffect::CallPeers => self.call_peers(self.lifecycle.announced()),
            LifecycleEffect::Adopt => {
                if let Some(Announcement { info, .. }) = &self.announcement {
                    self.info = info.clone();
                    self.effects.push(ControlEffect::GossipInfo(info.clone()));
                }
            }
            LifecycleEffect::Publish => return self.publish(),
            LifecycleEffect::SyncPeers => self.sync_all_peers(),
            LifecycleEffect::TakeSlots => {
                self.note_serving();
                self.purge(Receivers::Live);
            }
        }
        Ok(())
    }

    fn call_peers(&mut self, state: NodeState) {
        let now = self.shared.now();
        self.info.sequence += 1;
        let mut info = NodeInfo { state, ..self.info.clone() };
        let peers = match (self.info.state, state) {
            (_, NodeState::Synced | NodeState::Serving) => {
                info.serves_since = self.shared.store.version_time(now).unix_ms();
                self.required_syncs(now)
            }
            // A joining node executes nothing that others could take over. A node that was adding or
            // draining slots must not look like one that comes back.
            (NodeState::Joining | NodeState::Synced | NodeState::Leaving, NodeState::Joining) => {
                Vec::new()
            }
            _ => self.live_others(),
        };
        // An earlier announce of this info had a valid length, so this one has too.
        let bytes = ringcached_wire::encode_info(&info).unwrap_or_default();
        let called = self.generations(&peers);
        let answers = self.effects.call(peers, ControlCall::Announce(bytes), now);
        self.announcement = Some(Announcement { info, answers, called });
    }

    /// The last announcement by calls, once all peers have answered it.
    pub(super) fn answered_announcement(&self) -> Option<&Announcement> {
        self.announcement.as_ref().filter(|it| it.answers.is_complete())
    }

    /// Continues a step-down, a join or a shutdown once the work that was begun has ended.
    pub(super) fn check_begun_work(&mut self) -> Result<(), RingError> {
        let cluster = &self.cluster;
        match self.begun_work.take_if(|work| work.is_over(cluster)) {
            Some(_) => self.transition(LifecycleInput::WorkEnded),
            None => Ok(()),
        }
    }

    /// Stops executing at once, and announces the shutdown. Returns true once all work has ended
    /// and the other nodes have taken over. Call it again until then.
    #[must_use]
    pub fn poll_shutdown(&mut self) -> bool {
        // A shutdown publishes no view, so nothing can fail.
        let _ = self.transition(LifecycleInput::ShutDown);
        let _ = self.check_begun_work();
        self.send_messages();
        self.lifecycle == Lifecycle::Ended && self.answered_announcement().is_some()
    }

    /// Whether a node has announced its shutdown in its present generation.
    pub(super) fn has_shut_down(&self, node: NodeId) -> bool {
        let generation = self.members.find(node).map(|member| member.generation);
        generation.is_some() && self.shut_down.get(&node).copied() == generation
    }
}
