//! The dispatch among nodes whose every reply a test dictates.

use super::*;
use crate::Client;
use crate::cluster::RequestAnswer;
use crate::node::ServerNode;
use crate::ring::{ClusterRing, sample_answer};
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::{Outcome, Response};
use ringcached_protocol::memcache::{ItemRequest, Protocol};
use ringcached_protocol::mux::MuxFrame;
use ringcached_ring::{Layout, Node, NodeId, Ring};
use std::sync::Arc;

const DEADLINE_MS: u64 = 400;

/// The nodes' clock is ahead of the client's by this much.
const SKEW_MS: u64 = 7_000;

const SET: &str = "set k 0 0 1\r\nv\r\n";
const INCR: &str = "incr k 1\r\n";
const GET: &str = "get k\r\n";

/// A dispatch whose peer number `n` is the node with the ID `n`.
struct Rig {
    dispatch: Dispatch,
    now: Timestamp,
    nodes: usize,
    /// The nodes that read and answer nothing.
    frozen: Vec<usize>,
    /// The requests that have reached a node, and that the test has yet to look at.
    arrived: Vec<Arrival>,
}

#[derive(Clone, Copy, Debug)]
struct Arrival {
    node: usize,
    link: LinkKind,
    number: u32,
    deadline_ms: u64,
    write: Option<MuxWrite>,
}

impl Arrival {
    fn is_removal(&self) -> bool {
        matches!(self.write, Some(MuxWrite { attempt: MuxAttempt::Removal { .. }, .. }))
    }
}

impl Rig {
    /// Five nodes, each in a zone that is named after its number.
    fn new() -> Self {
        Self::in_zone(None)
    }

    fn in_zone(zone: Option<&str>) -> Self {
        let nodes = 5;
        let now = Timestamp::from_unix_ms(1_000_000);
        let zone = zone.map(ZoneId::from_name);
        let policy = DispatchPolicy { deadline_ms: DEADLINE_MS, fails_fast: true, zone };
        let dispatch = Dispatch::new(policy, 0, now);
        let mut rig = Self { dispatch, now, nodes, frozen: Vec::new(), arrived: Vec::new() };
        rig.set_addresses(&[]);
        (0..nodes).for_each(|node| rig.connect(node, &[0, 1, 2, 3, 4]));
        rig
    }

    fn set_addresses(&mut self, seeds: &[&str]) {
        let node = |id: usize| Node::new(NodeId(id as u64)).in_zone(&id.to_string());
        let nodes: Vec<Node> = (0..self.nodes).map(node).collect();
        let ring = Ring::hashed(&Layout { seed: 7, slot_bits: 8, copies: 2 }, &nodes).unwrap();
        let lines = (0..self.nodes).flat_map(|node| {
            [format!("{node}:client node-{node}:1"), format!("{node}:capability executes")]
        });
        let stats = sample_answer(&ClusterView::settled(&ring), lines.collect());
        let options = Arc::new(Client::builder().options);
        let change = |peers: &mut NodePeers| {
            peers.set_ring(ClusterRing::read(&stats).unwrap());
            peers.set_seeds(seeds.iter().map(ToString::to_string).collect());
            peers.want_addresses(|address| ServerNode::new(address.to_owned(), None, &options));
        };
        self.dispatch.change_peers(change, self.now);
    }

    fn say(&mut self, node: usize, link: LinkKind, reply: MuxReply<'_>, body: &[u8]) {
        self.dispatch.hear(node, self.now);
        self.dispatch.receive(node, link, reply, FrameBody::Borrowed(body), self.now).unwrap();
    }

    fn connect(&mut self, node: usize, serving: &[u64]) {
        let limits = NodeLimits { payload_bytes_max: 1 << 20, cas_enabled: true };
        self.say(node, LinkKind::Main, MuxReply::Hello { node: node as u64, limits }, b"");
        self.tell_view(node, serving);
    }

    fn tell_view(&mut self, node: usize, serving: &[u64]) {
        let clock_ms = self.now.unix_ms() + SKEW_MS;
        let ids: Vec<_> = serving.iter().flat_map(|id| id.to_le_bytes()).collect();
        let view = MuxReply::View { fingerprint: 0, clock_ms, is_strict: false };
        self.say(node, LinkKind::Main, view, &ids);
        self.carry();
    }

    fn disconnect(&mut self, node: usize) {
        self.dispatch.link_ended(node, LinkKind::Main, self.now);
        self.carry();
    }

    /// Has the nodes read what there is to send. They answer pings by themselves.
    fn carry(&mut self) {
        let peers: Vec<_> = self.dispatch.peers().iter().map(|(peer, _)| peer).collect();
        for node in peers {
            for link in [LinkKind::Main, LinkKind::Bulk] {
                let mut out = Vec::new();
                let long_value = self.dispatch.fill(node, link, self.now, &mut out);
                out.extend(long_value.unwrap_or_default());
                if !self.frozen.contains(&node) {
                    self.read(node, link, &out);
                }
            }
        }
    }

    fn read(&mut self, node: usize, link: LinkKind, mut input: &[u8]) {
        while let Some(frame) = MuxFrame::parse(input).unwrap() {
            input = &input[frame.head_len + frame.body_len..];
            if let MuxRequest::Item(MuxItem { number, deadline_ms, write, .. }) = frame.head {
                self.arrived.push(Arrival { node, link, number, deadline_ms, write });
            } else {
                self.say(
                    node,
                    link,
                    MuxReply::Pong { clock_ms: self.now.unix_ms() + SKEW_MS },
                    b"",
                );
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now = self.now.after_ms(TICK_MS);
            self.dispatch.tick(self.now);
            self.carry();
        }
    }

    fn submit(&mut self, command: &str) -> usize {
        let parsed = ItemRequest::parse(Protocol::Text, command.as_bytes(), 0).unwrap();
        let value = parsed.body().and_then(|body| parsed.value_in(body)).unwrap_or_default();
        let mut requests = RequestSet::default();
        requests.push(&parsed.translate(value, self.now).0, None, ReplyRoom::Shared);
        let slot = self.dispatch.submit(requests, BatchPace::Usual, self.now);
        self.carry();
        slot
    }

    /// The one request that has arrived since the last call.
    #[track_caller]
    fn arrival(&mut self) -> Arrival {
        assert_eq!(self.arrived.len(), 1, "{:?}", self.arrived);
        self.arrived.remove(0)
    }

    fn reply(&mut self, to: Arrival, result: MuxResult<'_>) {
        self.say(to.node, to.link, MuxReply::Item { number: to.number, result }, b"");
        self.carry();
    }

    fn answer(&mut self, to: Arrival, outcome: Outcome) {
        let response = Response { outcome, ..Response::NOT_FOUND };
        self.reply(to, MuxResult::Done(response));
    }

    /// What has become of a request, or "waiting".
    fn result(&mut self, slot: usize) -> String {
        let Poll::Ready(requests) = self.dispatch.poll_batch(slot, Waker::noop()) else {
            return "waiting".to_owned();
        };
        match requests.answer(0) {
            RequestAnswer::Done(response, _) => format!("{:?}", response.outcome),
            other => format!("{other:?}"),
        }
    }

    fn owners(&self) -> Vec<usize> {
        let view = self.dispatch.peers().ring().unwrap().view();
        view.read_owners(view.hash(b"k")).iter().map(usize::from).collect()
    }
}

#[test]
fn a_request_goes_to_its_primary_with_a_deadline_by_that_nodes_clock() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    let sent = rig.arrival();
    assert_eq!(sent.node, rig.owners()[0]);
    let deadline_ms = rig.now.unix_ms() + SKEW_MS + DEADLINE_MS;
    assert!((deadline_ms - 2..=deadline_ms).contains(&sent.deadline_ms), "{sent:?}");
    rig.answer(sent, Outcome::Stored);
    assert_eq!(rig.result(slot), "Stored");
    assert!(!rig.dispatch.has_work());
}

#[test]
fn only_reads_prefer_the_clients_zone() {
    let owners = Rig::new().owners();
    let mut rig = Rig::in_zone(Some(&owners[1].to_string()));
    for (command, node) in [(GET, owners[1]), (SET, owners[0])] {
        rig.submit(command);
        assert_eq!(rig.arrival().node, node, "{command}");
    }
}

#[test]
fn a_large_value_has_its_own_link() {
    let mut rig = Rig::new();
    rig.submit(&format!("set k 0 0 5000\r\n{}\r\n", "v".repeat(5000)));
    assert_eq!(rig.arrival().link, LinkKind::Bulk);
}

#[test]
fn a_reply_overtakes_an_earlier_request() {
    let mut rig = Rig::new();
    let slots = [SET, GET].map(|command| rig.submit(command));
    rig.answer(rig.arrived[1], Outcome::NotFound);
    assert_eq!(slots.map(|slot| rig.result(slot)), ["waiting", "NotFound"]);
}

#[test]
fn a_write_whose_node_is_lost_is_retried_with_the_same_id() {
    let mut rig = Rig::new();
    let slot = rig.submit(INCR);
    let first = rig.arrival();
    let Some(MuxWrite { id, attempt: MuxAttempt::First { sent_ms } }) = first.write else {
        panic!("{first:?}");
    };
    rig.disconnect(first.node);
    let second = rig.arrival();
    let attempt = MuxAttempt::Retry { first_sent_ms: sent_ms };
    assert_eq!((second.node, second.write), (rig.owners()[1], Some(MuxWrite { id, attempt })));
    rig.answer(second, Outcome::NotFound);
    assert_eq!(rig.result(slot), "NotFound");
}

#[test]
fn reads_and_sets_are_hedged_when_a_node_falls_silent_but_counters_are_not() {
    for (command, hedges) in [(GET, 1), (SET, 1), (INCR, 0)] {
        let mut rig = Rig::new();
        rig.frozen.push(rig.owners()[0]);
        rig.submit(command);
        rig.pass(100);
        assert_eq!(rig.arrived.len(), hedges, "{command}");
    }
}

#[test]
fn a_slow_write_on_a_node_that_answers_pings_is_not_sent_again() {
    let mut rig = Rig::new();
    rig.submit(SET);
    rig.pass(DEADLINE_MS - TICK_MS);
    rig.arrival();
}

#[test]
fn a_late_set_becomes_a_removal_and_its_key_misses_until_that_is_done() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    let set = rig.arrival();
    rig.pass(DEADLINE_MS);
    assert_eq!(rig.result(slot), "Unanswered { was_sent: true }");
    let removal = rig.arrival();
    assert!(removal.is_removal());
    assert_eq!(removal.write.map(|write| write.id), set.write.map(|write| write.id));

    let slot = rig.submit(GET);
    assert_eq!((rig.result(slot), rig.arrived.len()), ("NotFound".to_owned(), 0));
    rig.answer(removal, Outcome::Deleted);
    rig.submit(GET);
    assert_eq!(rig.arrival().write, None);
}

#[test]
fn no_removal_follows_a_set_that_succeeds() {
    let mut rig = Rig::new();
    rig.dispatch.remove_later(b"k", rig.now);
    rig.now = rig.now.after_ms(1);
    rig.submit(SET);
    rig.pass(100);
    let set = rig.arrival();
    rig.answer(set, Outcome::Stored);
    assert!(rig.dispatch.removals().is_empty());
}

#[test]
fn a_late_counter_removes_nothing() {
    let mut rig = Rig::new();
    rig.submit(INCR);
    rig.pass(2 * DEADLINE_MS);
    assert!(!rig.arrival().is_removal());
}

#[test]
fn a_counter_does_not_build_on_a_value_that_waits_for_its_removal() {
    let mut rig = Rig::new();
    rig.dispatch.remove_later(b"k", rig.now);
    rig.submit(INCR);
    let removal = rig.arrival();
    assert!(removal.is_removal());
    rig.answer(removal, Outcome::Deleted);
    assert!(!rig.arrival().is_removal());
}

#[test]
fn without_nodes_requests_end_at_once_and_keys_are_removed_when_one_returns() {
    let mut rig = Rig::new();
    (0..rig.nodes).for_each(|node| rig.disconnect(node));
    for command in ["get other\r\n", "delete k\r\n"] {
        let slot = rig.submit(command);
        assert_eq!(rig.result(slot), "Unanswered { was_sent: false }");
    }
    rig.pass(30_000);
    rig.connect(3, &[3]);
    rig.pass(TICK_MS);
    assert!(rig.arrival().is_removal());
}

#[test]
fn a_set_that_was_denied_or_rate_limited_removes_nothing() {
    for result in [MuxResult::RateLimited, MuxResult::Denied("CLIENT_ERROR denied")] {
        let mut rig = Rig::new();
        rig.submit(SET);
        let set = rig.arrival();
        rig.reply(set, result);
        assert!(rig.dispatch.removals().is_empty(), "{result:?}");
    }
}

#[test]
fn the_acknowledgement_of_a_node_that_has_left_the_side_does_not_count() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    let set = rig.arrival();
    rig.tell_view(set.node, &[set.node as u64]);
    rig.answer(set, Outcome::Stored);
    assert_eq!(rig.result(slot), "waiting");
    rig.pass(DEADLINE_MS);
    assert_eq!(rig.result(slot), "Unanswered { was_sent: true }");
}

#[test]
fn what_was_written_on_one_side_of_a_partition_is_removed_on_the_other() {
    let mut rig = Rig::new();
    (0..3).for_each(|node| rig.tell_view(node, &[0, 1, 2]));
    (3..5).for_each(|node| rig.tell_view(node, &[3, 4]));
    rig.submit(SET);
    let set = rig.arrival();
    assert!(set.node < 3, "the majority is used");
    rig.answer(set, Outcome::Stored);

    (0..3).for_each(|node| rig.disconnect(node));
    let slot = rig.submit(GET);
    assert_eq!(rig.result(slot), "NotFound");
    rig.pass(TICK_MS);
    let removal = rig.arrival();
    assert!(removal.is_removal() && removal.node >= 3, "{removal:?}");
}

#[test]
fn a_node_that_returns_to_its_cluster_causes_no_removals() {
    let mut rig = Rig::new();
    rig.disconnect(4);
    (0..4).for_each(|node| rig.tell_view(node, &[0, 1, 2, 3]));
    rig.submit(SET);
    let set = rig.arrival();
    rig.answer(set, Outcome::Stored);
    rig.connect(4, &[0, 1, 2, 3, 4]);
    (0..4).for_each(|node| rig.tell_view(node, &[0, 1, 2, 3, 4]));
    assert!(rig.dispatch.peers().is_whole() && rig.dispatch.removals().is_empty());
}

#[test]
fn a_node_of_another_cluster_gets_no_request() {
    let mut rig = Rig::new();
    rig.set_addresses(&["stranger:1"]);
    rig.connect(5, &[5, 6, 7, 8, 9, 10]);
    rig.submit(SET);
    assert_eq!(rig.arrival().node, rig.owners()[0]);
}

#[test]
fn a_successor_removes_the_keys_of_the_writes_that_were_cut_short() {
    let mut old = Rig::new();
    old.submit(SET);
    let mut new = Rig::new();
    new.dispatch.inherit(old.dispatch.hand_over(old.now), 0);
    new.pass(TICK_MS);
    assert!(new.arrival().is_removal());
}

#[test]
fn a_reply_to_no_request_is_invalid() {
    let Rig { mut dispatch, now, .. } = Rig::new();
    let reply = MuxReply::Item { number: 9, result: MuxResult::Late };
    let received = dispatch.receive(0, LinkKind::Main, reply, FrameBody::Borrowed(b""), now);
    assert_eq!(received, Err(InvalidFrame));
}
