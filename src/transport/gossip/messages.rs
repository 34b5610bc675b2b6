//! Handles the gossip messages that an agent receives.

use super::agent::Agent;
use super::ledger::header_out;
use foca::{Header, Member, Message, State};
use rand::RngExt;
use ringcached_cluster::{ClusterId, NodeInfo, PartitionClaim};
use ringcached_ring::NodeId;
use ringcached_wire::decode_info;
use ringcached_wire::gossip::{
    GossipMessage, Identity, NodeInfoVersion, SwimHeader, SwimMember, SwimMessage, SwimState,
    decode_gossip, encode_swim,
};
use std::net::SocketAddr;
use std::time::Duration;

/// How long a death counts as recent. A node receives recent deaths when it compares node infos,
/// because it may have missed them.
const DEATHS_RECENT: Duration = Duration::from_secs(60);

/// Deaths in one packet, at most. Each takes up to 42 bytes.
const DEATHS_MAX: usize = 25;

impl Agent {
    /// Handles one message. A message that cannot be decoded, or is meant for another process, is
    /// dropped as if the network had lost it.
    pub(super) fn handle_message(&mut self, from: SocketAddr, plain: &[u8]) {
        let Ok(message) = decode_gossip(plain) else {
            return;
        };
        if !self.admits(&message) || self.answer_former_member(&message) {
            return;
        }
        match message {
            GossipMessage::Swim(data) => {
                let _ = self.swim.handle_data(data, &mut self.effects);
                self.announce_restart();
            }
            GossipMessage::Hello { from, incarnation, .. } => self.handle_hello(from, incarnation),
            GossipMessage::SuspectNotice { from, of, incarnation } => {
                self.refute_suspicion(from, &of, incarnation);
            }
            GossipMessage::InfoSummary { from, infos, checksum, .. } => {
                self.compare(from, (infos, checksum));
            }
            GossipMessage::InfoVersions { from, first, last, versions, .. } => {
                self.handle_versions(from, NodeId(first), NodeId(last), &versions);
            }
            GossipMessage::InfoRequest { from, nodes, .. } => {
                self.send_requested_infos(from, &nodes);
            }
            GossipMessage::InfoUpdate { infos, .. } => self.store_infos(&infos),
            GossipMessage::Dispute { from, of, founded: (generation, by), has_majority } => {
                let founded = ClusterId { generation, founder: NodeId(by) };
                self.answer_dispute(from, &of, PartitionClaim { cluster: founded, has_majority });
            }
            GossipMessage::IdInUse { by, of } => self.handle_duplicate_id(by, &of, from),
            GossipMessage::Time => {}
        }
    }

    fn admits(&self, message: &GossipMessage<'_>) -> bool {
        let Some(to) = message.recipient() else { return false };
        let theirs = match *message {
            GossipMessage::Hello { founded: Some((generation, by)), .. } => {
                Some(ClusterId { generation, founder: NodeId(by) })
            }
            _ => None,
        };
        let clusters = self.cluster().zip(theirs);
        self.admission.admits(to, self.generation(), clusters, self.effects.now)
    }

    /// Handles a node that introduces itself and knew only this address. The failure detector reads
    /// it as an announcement to this node.
    fn handle_hello(&mut self, from: Identity, incarnation: u16) {
        let me = *self.swim.identity();
        if from.node() == me.node() {
            return self.report_duplicate_id(from);
        }
        if self.is_waiting_for_id() || self.must_wait_for_holder(from, incarnation) {
            return;
        }
        self.send_known_generation(from);
        let header =
            Header { src: from, src_incarnation: incarnation, dst: me, message: Message::Announce };
        let data = encode_swim(&header_out(&header));
        let _ = self.swim.handle_data(&data, &mut self.effects);
    }

    /// Sends a node its own earlier node info if that has a greater generation, because the node's
    /// clock was set back. The node learns from it which generation to exceed.
    fn send_known_generation(&mut self, node: Identity) {
        let before = self.ledger.lock().infos.of(&[node.node().0]).first().copied().cloned();
        if let Some(before) = before.filter(|info| info.generation > node.generation) {
            self.send_infos(node, &[&before]);
        }
    }

    /// Contacts a node that addressed an earlier generation of this one. It has not noticed the
    /// restart, and this node may know no other member.
    fn announce_restart(&mut self) {
        let me = *self.swim.identity();
        let Some((from, to)) = self.ledger.lock().received_header.take() else { return };
        if to.node() == me.node() && to.generation < me.generation && self.takes_part() {
            let _ = self.swim.announce(from, &mut self.effects);
        }
    }

    /// Refutes a suspicion, and contacts the suspecting node at once.
    fn refute_suspicion(&mut self, from: Identity, of: &Identity, incarnation: u16) {
        let me = *self.swim.identity();
        if of.node() != me.node() || !self.takes_part() {
            return;
        }
        if *of == me {
            let suspicion = std::iter::once(Member::new(me, incarnation, State::Suspect));
            let _ = self.swim.apply_many(suspicion, false, &mut self.effects);
        }
        let _ = self.swim.announce(from, &mut self.effects);
    }

    /// Answers a comparison of node infos with versions, if they differ. Also reports recent
    /// deaths, because node infos do not contain them and the other node may have missed the news.
    fn compare(&mut self, from: Identity, theirs: (u32, u64)) {
        self.send_recent_deaths(from);
        self.send_known_generation(from);
        let start = self.rng.random_range(0..1 << 16);
        let ranges = {
            let infos = &mut self.ledger.lock().infos;
            if infos.summary() == theirs {
                return;
            }
            infos.ranges(start)
        };
        let me = *self.swim.identity();
        for range in ranges {
            let first = range.first.0;
            let last = range.last.0;
            let message = GossipMessage::InfoVersions {
                from: me,
                to: from.into(),
                first,
                last,
                versions: range.versions,
            };
            self.effects.send(from.address, &message);
        }
    }

    fn send_recent_deaths(&mut self, to: Identity) {
        let mut recent = self.reported.recent_deaths(self.effects.now, DEATHS_RECENT);
        recent.retain(|of| of.node() != to.node());
        if recent.is_empty() || !self.takes_part() || !self.partition_claim.has_majority {
            return;
        }
        let start = self.rng.random_range(0..recent.len());
        let selected = recent.iter().cycle().skip(start).take(recent.len().min(DEATHS_MAX));
        let from = *self.swim.identity();
        self.effects.send(to.address, &GossipMessage::Swim(&deaths(from, to, selected.copied())));
    }

    fn handle_versions(
        &mut self,
        from: Identity,
        first: NodeId,
        last: NodeId,
        versions: &[NodeInfoVersion],
    ) {
        let (newer, wanted) = {
            let infos = &mut self.ledger.lock().infos;
            let newer: Vec<NodeInfo> =
                infos.newer(first, last, versions).into_iter().cloned().collect();
            (newer, infos.wanted(versions))
        };
        if !newer.is_empty() {
            // A node that only received the node info of a dead node would take that node for
            // alive.
            self.send_recent_deaths(from);
        }
        self.send_infos(from, &newer.iter().collect::<Vec<_>>());
        if !wanted.is_empty() {
            let me = *self.swim.identity();
            let request = GossipMessage::InfoRequest { from: me, to: from.into(), nodes: wanted };
            self.effects.send(from.address, &request);
        }
    }

    fn send_requested_infos(&mut self, to: Identity, nodes: &[u64]) {
        let infos: Vec<NodeInfo> =
            self.ledger.lock().infos.of(nodes).into_iter().cloned().collect();
        self.send_infos(to, &infos.iter().collect::<Vec<_>>());
    }

    fn store_infos(&mut self, infos: &[&[u8]]) {
        let mut ledger = self.ledger.lock();
        for info in infos.iter().filter_map(|bytes| decode_info(bytes).ok()) {
            ledger.store_info(info);
        }
    }
}

/// Encodes a packet of the failure detector that declares these nodes down.
fn deaths(from: Identity, to: Identity, down: impl Iterator<Item = Identity>) -> Vec<u8> {
    let mut bytes =
        encode_swim(&SwimHeader { from, incarnation: 0, to, message: SwimMessage::Gossip });
    let count_at = bytes.len();
    bytes.extend([0; 2]);
    let mut count: u16 = 0;
    for identity in down {
        bytes.extend(encode_swim(&SwimMember { identity, incarnation: 0, state: SwimState::Down }));
        count += 1;
    }
    bytes[count_at..count_at + 2].copy_from_slice(&count.to_be_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::super::GossipConfig;
    use super::super::effects::TRANSMITS_MAX;
    use super::super::samples::{address, info};
    use super::*;
    use proptest::prelude::*;
    use ringcached_cluster::MemberEvent;
    use ringcached_wire::encode_info;
    use ringcached_wire::gossip::{GOSSIP_BYTES_MAX, Recipient, encode_gossip};

    fn agent(node: u64) -> Agent {
        Agent::new(GossipConfig::lan(), info(node), node, Duration::ZERO)
    }

    fn identity(node: u64) -> Identity {
        Identity::new(NodeId(node), 1, address(node))
    }

    /// The packets of two agents that find each other, with one of each other kind.
    fn packets() -> Vec<Vec<u8>> {
        let mut one = agent(1);
        let mut other = agent(2);
        let mut packets = Vec::new();
        one.greet(identity(2), Duration::ZERO);
        for _ in 0..10 {
            while let Some((_, bytes)) = one.poll_transmit() {
                other.handle_packet(address(1), &bytes, Duration::ZERO);
                packets.push(bytes);
            }
            while let Some((_, bytes)) = other.poll_transmit() {
                one.handle_packet(address(2), &bytes, Duration::ZERO);
                packets.push(bytes);
            }
        }
        assert_eq!((one.live(), other.live()), (1, 1));
        let from = identity(2);
        let notice = GossipMessage::SuspectNotice { from, of: identity(1), incarnation: 0 };
        packets.push(encode_gossip(&notice));
        let own = encode_info(&NodeInfo { generation: 99, ..info(1) }).unwrap();
        packets.push(encode_gossip(&GossipMessage::InfoUpdate {
            from,
            to: Recipient::Anyone,
            infos: vec![&own],
        }));
        packets
    }

    #[test]
    fn a_suspect_answers_the_suspecting_node() {
        let mut agent = agent(1);
        let notice =
            GossipMessage::SuspectNotice { from: identity(2), of: identity(1), incarnation: 0 };
        agent.handle_packet(address(2), &encode_gossip(&notice), Duration::ZERO);
        let (to, _) = agent.poll_transmit().unwrap();
        assert_eq!((to, agent.poll_transmit()), (address(2), None));
    }

    /// The restarted node knows no other node and has no seeds.
    #[test]
    fn a_restarted_node_is_found_by_nodes_that_contact_its_earlier_generation() {
        let mut before = agent(1);
        let mut other = agent(2);
        other.greet(identity(1), Duration::ZERO);
        for _ in 0..10 {
            while let Some((_, bytes)) = other.poll_transmit() {
                before.handle_packet(address(2), &bytes, Duration::ZERO);
            }
            while let Some((_, bytes)) = before.poll_transmit() {
                other.handle_packet(address(1), &bytes, Duration::ZERO);
            }
        }
        let again = NodeInfo { generation: 2, ..info(1) };
        let mut again = Agent::new(GossipConfig::lan(), again, 3, Duration::ZERO);
        let mut now = Duration::ZERO;
        while again.live() == 0 {
            now = other.next_timeout().unwrap().max(now);
            assert!(now <= 2 * GossipConfig::lan().probe_period, "the restarted node is not found");
            other.handle_timeout(now);
            for _ in 0..3 {
                while let Some((_, bytes)) = other.poll_transmit() {
                    again.handle_packet(address(2), &bytes, now);
                }
                while let Some((_, bytes)) = again.poll_transmit() {
                    other.handle_packet(address(1), &bytes, now);
                }
            }
        }
        assert_eq!(other.live(), 1);
    }

    #[test]
    fn a_missed_death_is_reported_when_infos_are_compared() {
        let mut other = agent(2);
        let mut agent = agent(1);
        for known in [identity(2), identity(3)] {
            let hello = GossipMessage::Hello {
                from: known,
                to: Recipient::Anyone,
                founded: None,
                incarnation: 0,
            };
            agent.handle_packet(known.address, &encode_gossip(&hello), Duration::ZERO);
        }
        let down = deaths(identity(2), identity(1), std::iter::once(identity(3)));
        agent.handle_packet(
            address(2),
            &encode_gossip(&GossipMessage::Swim(&down)),
            Duration::ZERO,
        );
        assert_eq!(agent.live(), 1);
        while agent.poll_transmit().is_some() {}

        let late = Duration::from_secs(30);
        let sum = GossipMessage::InfoSummary {
            from: identity(2),
            to: Recipient::Anyone,
            infos: 0,
            checksum: 0,
        };
        agent.handle_packet(address(2), &encode_gossip(&sum), late);
        while let Some((_, bytes)) = agent.poll_transmit() {
            other.handle_packet(address(1), &bytes, late);
        }
        let events = std::iter::from_fn(|| other.poll_event());
        let down: Vec<_> = events.filter(|event| matches!(event, MemberEvent::Down(_))).collect();
        assert!(
            matches!(down[..], [MemberEvent::Down(notice)] if notice.node == NodeId(3)),
            "{down:?}"
        );
    }

    #[test]
    fn deaths_fit_into_a_packet() {
        let long = Identity::new(NodeId(u64::MAX), u64::MAX, "[ffff::1]:65535".parse().unwrap());
        let many = std::iter::repeat_n(long, DEATHS_MAX);
        let bytes = encode_gossip(&GossipMessage::Swim(&deaths(long, long, many)));
        assert!(bytes.len() <= GOSSIP_BYTES_MAX, "{}", bytes.len());
    }

    #[test]
    fn waiting_packets_are_bounded() {
        let mut agent = agent(1);
        for _ in 0..2 * TRANSMITS_MAX {
            agent.greet(identity(2), Duration::ZERO);
        }
        assert_eq!(std::iter::from_fn(|| agent.poll_transmit()).count(), TRANSMITS_MAX);
    }

    proptest! {
        #[test]
        fn damaged_packets_are_survived(
            (which, at, byte) in (any::<usize>(), any::<usize>(), any::<u8>()),
            length in 0_usize..1400,
        ) {
            let mut packets = packets();
            let which = which % packets.len();
            let damaged = &mut packets[which];
            let at = at % damaged.len();
            damaged[at] = byte;
            damaged.truncate(length);
            let mut agent = agent(1);
            for (step, packet) in packets.iter().enumerate() {
                let now = Duration::from_millis(700) * step as u32;
                agent.handle_packet(address(2), packet, now);
                agent.handle_timeout(now);
            }
        }
    }
}
