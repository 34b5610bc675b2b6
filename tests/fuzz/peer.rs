//! The messages between two nodes, from their frames to the controller and the store.
//!
//! - Decoding survives a round trip, and takes memory in proportion to the bytes, apart from ring tables.
//! - Whatever a node has received, it sends only valid messages.
//!
//! An input is a [script](crate::script), whose requests are those of a client.

use crate::allocating_at_most;
use crate::connection::Connection;
use crate::node::{SmallNode, empty_store};
use crate::script::{Damage, Step, TICK, apply_damage, steps};
use ringcached_cluster::{Cause, LivenessNotice, MemberEvent, NodeInfo};
use ringcached_control::{ControlEffect, Controller};
use ringcached_links::Link;
use ringcached_node::Settings;
use ringcached_node::testing::NodeHost;
use ringcached_replication::SlotTransfer;
use ringcached_ring::{NodeId, Ring, RingError};
use ringcached_wire::{self as wire, FRAME_BYTES_MAX, FRAME_PREFIX_BYTES, Frames, Hello, Message};
use std::sync::Arc;
use std::task::Waker;

const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

/// How often messages go back and forth in one tick.
const ROUND_TRIPS: usize = 3;

pub(crate) fn check(input: &[u8]) {
    // A node stops with this error if it is told to build an impossible ring.
    let _ = play(input);
}

fn play(script: &[u8]) -> Result<Connection, RingError> {
    let mut first = Peer::new(NODES[0], NODES[1]);
    let mut second = Peer::new(NODES[1], NODES[0]);
    first.meet(second.controller.info())?;
    second.meet(first.controller.info())?;
    let mut client = Connection::open(&first.node);
    let mut damage = Vec::new();
    let mut is_partitioned = false;
    for step in steps(script) {
        match step {
            Step::Tick => {
                first.tick()?;
                second.tick()?;
                if !is_partitioned {
                    for _ in 0..ROUND_TRIPS {
                        first.deliver(&mut second, &mut damage)?;
                        second.deliver(&mut first, &mut damage)?;
                    }
                }
            }
            Step::Message(frame) => first.receive(frame)?,
            Step::Damage(more) => damage.push(more),
            Step::Request(bytes) => client.send(bytes),
            Step::Partition => is_partitioned = !is_partitioned,
        }
        client.send(b"");
    }
    Ok(client)
}

struct Peer {
    node: SmallNode,
    controller: Controller,
    transfer: SlotTransfer,
    link: Arc<Link>,
}

impl Peer {
    fn new(me: NodeId, other: NodeId) -> Self {
        let store = empty_store(me);
        store.replica().keep_tombstones();
        let node = SmallNode::new(me, Settings::default(), store, &NodeHost::in_cluster());
        node.add_remote();
        let parts = &node.parts.replication;
        Self {
            controller: node.controller(&NODES, None, None),
            transfer: SlotTransfer::new(parts, &node.parts.worker(parts.threads.transfer()), None),
            link: Arc::new(Link::detached(other, 1, 4 << 20, || {})),
            node,
        }
    }

    fn meet(&mut self, other: &NodeInfo) -> Result<(), RingError> {
        let &NodeInfo { node, generation, .. } = other;
        let alive = LivenessNotice { node, generation, incarnation: 0, cause: Cause::Itself };
        for event in [MemberEvent::Alive(alive), MemberEvent::NodeInfo(other.clone())] {
            self.controller.handle_event(&event, self.node.now())?;
        }
        self.controller.handle_linked(&self.link)
    }

    fn tick(&mut self) -> Result<(), RingError> {
        self.node.advance(TICK);
        self.controller.handle_tick(self.node.now())?;
        self.transfer.step(self.node.now(), Waker::noop());
        while let Some(rings) = self.controller.poll_ring_build() {
            self.controller.handle_built_rings(rings.build())?;
        }
        Ok(())
    }

    fn deliver(&mut self, to: &mut Self, damage: &mut Vec<Damage<'_>>) -> Result<(), RingError> {
        while let Some(effect) = self.controller.poll_effect() {
            if let ControlEffect::GossipInfo(info) = effect {
                to.controller.handle_event(&MemberEvent::NodeInfo(info), to.node.now())?;
            }
        }
        while let Some(transmit) = self.controller.poll_transmit() {
            transmit.send(&self.node.parts.replication.peers);
        }
        let mut frames = Frames::new(FRAME_BYTES_MAX);
        frames.push(&self.link.take_outgoing());
        while let Some(frame) = frames.next_frame().unwrap() {
            assert!(Message::decode(frame).is_ok(), "sent {}", frame.escape_ascii());
            let mut frame = frame.to_vec();
            apply_damage(damage, &mut frame);
            to.receive(&frame)?;
        }
        Ok(())
    }

    fn receive(&mut self, frame: &[u8]) -> Result<(), RingError> {
        // A reply of one byte takes over a hundred in memory, in a list that grows by doubling.
        allocating_at_most((32 << 10) + 1024 * frame.len() as u64, || check_decoding(frame));
        check_rings(frame);
        self.controller.handle_frame(&self.link, frame, self.node.now())?;
        self.controller.finish_events()
    }
}

/// Reads the bytes as a message, or else as the other things that arrive on a link.
fn check_decoding(bytes: &[u8]) {
    let mut encoded = Vec::new();
    if let Ok(message) = Message::decode(bytes) {
        message.encode(&mut encoded);
        assert_eq!(Message::decode(&encoded[FRAME_PREFIX_BYTES..]).as_ref(), Ok(&message));
        check_payload(&message);
    } else if let Ok(hello) = Hello::decode(bytes) {
        hello.encode(&mut encoded);
        assert_eq!(Hello::decode(&encoded).ok(), Some(hello));
    } else {
        let mut frames = Frames::new(FRAME_BYTES_MAX);
        for piece in bytes.chunks(7) {
            frames.push(piece);
            while let Ok(Some(_)) = frames.next_frame() {}
        }
    }
}

fn check_payload(message: &Message<'_>) {
    if let Message::Announce(announce) = message
        && let Ok(info) = wire::decode_info(announce.info)
    {
        assert_eq!(wire::decode_info(&wire::encode_info(&info).unwrap()), Ok(info));
    } else if let Message::Epochs(bytes) = message
        && let Ok(report) = ringcached_recovery::epochs::decode_epochs(bytes)
    {
        assert_eq!(
            ringcached_recovery::epochs::decode_epochs(
                &ringcached_recovery::epochs::encode_epochs(&report)
            ),
            Ok(report)
        );
    }
}

/// A few bytes can describe a table of many slots, so only the limit for the whole input applies.
fn check_rings(frame: &[u8]) {
    if let Ok(Message::ApplyPhase(phase)) = Message::decode(frame)
        && let Ok(rings) = wire::decode_rings(phase.rings, &[])
    {
        assert_eq!(wire::decode_rings(&wire::encode_rings(&rings, &[]), &[]).as_ref(), Ok(&rings));
        let known = [&rings.old, &rings.new];
        let named = wire::encode_rings(&rings, &known.map(Ring::fingerprint));
        assert_eq!(wire::decode_rings(&named, &known).as_ref(), Ok(&rings));
    }
}

#[test]
fn the_rings_in_the_corpus_have_the_current_format() {
    let is_valid = |step| match step {
        Step::Message(frame) => Some(match Message::decode(frame) {
            Ok(Message::ApplyPhase(phase)) => wire::decode_rings(phase.rings, &[]).is_ok(),
            Ok(Message::FormerRing(ring)) => Ring::from_bytes(ring).is_ok(),
            _ => false,
        }),
        _ => None,
    };
    for script in
        [&include_bytes!("corpus/peer/ring-change")[..], include_bytes!("corpus/peer/former-ring")]
    {
        assert_eq!(steps(script).filter_map(is_valid).collect::<Vec<_>>(), [true; 2]);
    }
}

#[test]
fn the_corpus_forms_a_cluster_that_serves() {
    let replies = play(include_bytes!("corpus/peer/requests")).unwrap().ask("");
    assert!(replies.starts_with(&"STORED\r\n".repeat(4)), "{replies}");
    assert_eq!(replies.matches(":capability executes").count(), NODES.len(), "{replies}");
}

#[test]
fn forged_messages_in_the_corpus_reach_the_store() {
    for script in [&include_bytes!("corpus/peer/copies")[..], include_bytes!("corpus/peer/execute")]
    {
        let script = [script, b"\n#rstats cachedump 1 0\r\n"].concat();
        assert!(play(&script).unwrap().ask("").starts_with("ITEM "), "{}", script.escape_ascii());
    }
}
