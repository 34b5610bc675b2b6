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

#[cfg(test)]
pub(super) mod tests {
    use super::super::state::ControllerConfig;
    use super::*;
    use crate::peers::batch::OutgoingBatch;
    use crate::peers::cluster_peers::VersionState;
    use crate::router::Router;
    use crate::shared::Shared;
    use crate::test_nodes::{START_MS, info, node_of};
    use ringcached_cluster::{MemberEvent, Seeds};
    use ringcached_protocol::item::Timestamp;
    use ringcached_protocol::memcache::Protocol;
    use ringcached_ring::Layout;
    use ringcached_transport::peers::Link;
    use ringcached_wire::{Ack, Announce, ExecuteAs, Frames, Message};
    use std::rc::Rc;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::time::Duration;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const NOW: Timestamp = Timestamp::from_unix_ms(START_MS);

    /// The controller of a node that serves.
    pub(in crate::control::controller) fn serving_controller(shared: &Arc<Shared>) -> Controller {
        controller_in(shared, NodeState::Serving)
    }

    /// The controller of a node in this state.
    pub(in crate::control::controller) fn controller_in(
        shared: &Arc<Shared>,
        state: NodeState,
    ) -> Controller {
        let config = ControllerConfig {
            layout: Layout::default(),
            grace: Duration::from_secs(60),
            seeds: Seeds::default(),
            bootstrap_wait_all_met: Duration::ZERO,
            bootstrap_wait_most_met: Duration::ZERO,
            rediscovery_period: Duration::from_secs(1),
            detection_time: Duration::from_secs(1),
        };
        Controller::new(config, NodeInfo { state, ..info(ME) }, shared, 0)
    }

    #[test]
    fn nothing_executes_by_the_old_view_after_a_step_down() {
        let shared = node_of(&[ME], &Arc::new(AtomicU64::new(START_MS)));
        let cluster = Arc::clone(&shared.cluster);
        let mut controller = serving_controller(&shared);
        let router = Rc::new(Router::new(&shared, 0));
        cluster.tick(NOW);
        assert!(router.is_up_to_date(NOW));
        controller.transition(LifecycleInput::StepDown).unwrap();
        assert!(!router.is_up_to_date(NOW), "others may have written newer data");
        // This batch begins after the step-down, and before the other nodes know of it.
        let batch = Router::begin_batch(&router);
        for _ in 0..3 {
            controller.check_begun_work().unwrap();
            assert_eq!(controller.info().state, NodeState::Joining);
            assert!(!cluster.is_in_service());
        }
        drop(batch);
        controller.check_begun_work().unwrap();
        assert!(cluster.is_in_service());
    }

    /// A node that serves, its link to another serving node, and their shared state.
    fn with_peer() -> (Controller, Arc<Link>, Arc<Shared>) {
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let mut controller = serving_controller(&shared);
        controller.handle_event(&MemberEvent::NodeInfo(info(OTHER)), NOW).unwrap();
        let link = Arc::new(Link::detached(OTHER, 1, 1 << 20, || {}));
        controller.handle_linked(&link).unwrap();
        drop(link.take_outgoing());
        (controller, link, shared)
    }

    pub(in crate::control::controller) fn message(message: &Message<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let mut frames = Frames::new(1 << 20);
        frames.push(&bytes);
        frames.next_frame().unwrap().unwrap().to_vec()
    }

    /// The messages that were sent over a link.
    #[derive(Default)]
    struct SentBytes {
        /// Announced node infos, each with its call.
        infos: Vec<(u32, NodeInfo)>,
        /// Calls that ask for execution.
        executes: Vec<u32>,
        /// Calls that were acknowledged.
        acknowledged: Vec<u32>,
    }

    fn sent(link: &Link) -> SentBytes {
        let mut sent = SentBytes::default();
        let mut frames = Frames::new(1 << 20);
        frames.push(&link.take_outgoing());
        while let Some(frame) = frames.next_frame().unwrap() {
            match Message::decode(frame).unwrap() {
                Message::Announce(Announce { call, info }) => {
                    sent.infos.push((call, ringcached_wire::decode_info(info).unwrap()));
                }
                Message::Execute(ask) => sent.executes.push(ask.call),
                Message::Ack(Ack { call, accepted: true }) => sent.acknowledged.push(call),
                _ => {}
            }
        }
        sent
    }

    #[test]
    fn a_shutdown_waits_until_the_peers_acknowledge_it() {
        let (mut controller, link, shared) = with_peer();
        let router = Rc::new(Router::new(&shared, 0));
        let batch = Router::begin_batch(&router);
        assert!(!controller.poll_shutdown());
        assert!(sent(&link).infos.is_empty(), "a batch is still under way");
        drop(batch);
        assert!(!controller.poll_shutdown());
        let infos = sent(&link).infos;
        let [(call, ref info)] = infos[..] else { panic!("{infos:?}") };
        assert_eq!((info.node, info.state), (ME, NodeState::Joining));
        assert!(!controller.poll_shutdown() && sent(&link).infos.is_empty(), "announced again");
        let ack = message(&Message::Ack(Ack { call, accepted: true }));
        assert!(controller.handle_frame(&link, &ack, NOW).unwrap());
        assert!(controller.poll_shutdown());
    }

    #[test]
    fn a_shutdown_does_not_wait_for_a_lost_link() {
        let (mut controller, link, _shared) = with_peer();
        assert!(!controller.poll_shutdown());
        controller.handle_unlinked(&link).unwrap();
        assert!(controller.poll_shutdown());
    }

    #[test]
    fn a_shutdown_is_acknowledged_once_all_calls_to_the_node_ended() {
        let (mut controller, link, shared) = with_peer();
        let cluster = Arc::clone(&shared.cluster);
        let mut batch = OutgoingBatch::default();
        batch.add_request(OTHER, ExecuteAs::Primary, Protocol::Text, true, &[b"get k\r\n"]);
        let _waits = cluster.send(0, batch, VersionState::default(), NOW);
        let [call] = sent(&link).executes[..] else { panic!("one call must be sent") };
        let info = NodeInfo { sequence: 9, state: NodeState::Joining, ..info(OTHER) };
        let bytes = ringcached_wire::encode_info(&info).unwrap();
        let announce = message(&Message::Announce(Announce { call: 5, info: &bytes }));
        assert!(controller.handle_frame(&link, &announce, NOW).unwrap());
        controller.handle_tick(NOW).unwrap();
        assert!(!controller.can_execute(OTHER));
        assert!(shared.view.reader().view().is_unavailable(OTHER), "it gets no more copies");
        assert!(sent(&link).acknowledged.is_empty(), "a call is still open");
        let ack = message(&Message::Ack(Ack { call, accepted: true }));
        assert!(controller.handle_frame(&link, &ack, NOW).unwrap());
        controller.handle_idle().unwrap();
        assert_eq!(sent(&link).acknowledged, [5]);
        assert!(cluster.stale.is_synced(OTHER), "a node that shuts down is not synced");
    }
}
