//! The dispatch among nodes whose every reply a test dictates.

use super::*;
use crate::ring::{ClusterRing, sample_answer};
use bytes::BytesMut;
use ringcached_cluster::ClusterView;
use ringcached_delivery::ReplyBudget;
use ringcached_protocol::item::{ItemInfo, Response, Ttl, WriteAttempt, WriteTag};
use ringcached_protocol::memcache::{ItemRequest, Protocol};
use ringcached_protocol::mux::{
    FlushTiming, MuxFlush, MuxFrame, MuxItem, MuxMember, MuxMemberState, MuxReply, MuxRequest,
};
use ringcached_ring::{Layout, Node, NodeId, Ring};

const DEADLINE_MS: u64 = 400;

/// The nodes' clock is ahead of the client's by this much.
const SKEW_MS: u64 = 7_000;

const SET: &str = "set k 0 0 1\r\nv\r\n";
const INCR: &str = "incr k 1\r\n";
const ADD: &str = "add k 0 0 1\r\nv\r\n";
const GET: &str = "get k\r\n";

/// A dispatch whose peer number `n` is the node with the ID `n`.
struct Rig {
    dispatch: Dispatch,
    now: Timestamp,
    nodes: usize,
    /// When each node has begun to serve.
    terms: [u64; 16],
    reads_replicas: bool,
    /// What the views say about the nodes that don't serve.
    missing_state: MuxMemberState,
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
    write: Option<WriteTag>,
    flush: Option<FlushTiming>,
}

impl Arrival {
    fn is_removal(&self) -> bool {
        matches!(self.write, Some(WriteTag { attempt: WriteAttempt::Removal { .. }, .. }))
    }

    fn is_undo(&self) -> bool {
        matches!(self.write, Some(WriteTag { attempt: WriteAttempt::Undo { .. }, .. }))
    }
}

impl Rig {
    /// Five nodes, each in a zone that is named after its number.
    fn new() -> Self {
        Self::in_zone(None)
    }

    fn in_zone(zone: Option<&str>) -> Self {
        let mut rig = Self::unconnected(zone);
        rig.set_addresses(&[]);
        (0..rig.nodes).for_each(|node| rig.connect(node, &[0, 1, 2, 3, 4]));
        rig
    }

    /// A new client without a ring, whose seeds are the five nodes and a stranger as peer 5. The stranger has a seed of
    /// its own, and is the first to answer.
    fn after_stranger(serving: &[u64]) -> Self {
        let mut rig = Self::unconnected(None);
        rig.dispatch.set_seeds((0..6).map(|node| format!("node-{node}:1")).collect(), rig.now);
        assert!(rig.dispatch.admit_link(5, LinkKind::Main, NodeCluster::Seed(8)));
        rig.connect(5, serving);
        rig
    }

    fn unconnected(zone: Option<&str>) -> Self {
        let now = Timestamp::from_unix_ms(1_000_000);
        let zone = zone.map(ZoneId::from_name);
        let policy = DispatchPolicy { deadline_ms: DEADLINE_MS, fails_fast: true, zone };
        let dispatch = Dispatch::new(policy, 0, now);
        Self {
            dispatch,
            now,
            nodes: 5,
            terms: [1; 16],
            reads_replicas: true,
            missing_state: MuxMemberState::Down,
            frozen: Vec::new(),
            arrived: Vec::new(),
        }
    }

    fn set_addresses(&mut self, seeds: &[&str]) {
        self.set_ring(|node| format!("node-{node}:1"));
        self.dispatch.set_seeds(seeds.iter().map(ToString::to_string).collect(), self.now);
    }

    fn set_ring(&mut self, address_of: impl Fn(usize) -> String) {
        let node = |id: usize| Node::new(NodeId(id as u64)).in_zone(&id.to_string());
        let nodes: Vec<Node> = (0..self.nodes).map(node).collect();
        let ring = Ring::hashed(&Layout { seed: 7, slot_bits: 8, copies: 2 }, &nodes).unwrap();
        let lines = (0..self.nodes).flat_map(|node| {
            [format!("{node}:client {}", address_of(node)), format!("{node}:capability executes")]
        });
        let stats = sample_answer(&ClusterView::settled(&ring), lines.collect());
        self.dispatch.set_ring(ClusterRing::parse(&stats).unwrap(), self.now);
    }

    fn say(&mut self, node: usize, link: LinkKind, reply: MuxReply<'_>, body: &[u8]) {
        let mut frame = Vec::new();
        reply.write_head(body.len(), &mut frame);
        frame.extend_from_slice(body);
        self.dispatch.handle_input(node, link, &mut BytesMut::from(&frame[..]), self.now).unwrap();
    }

    fn connect(&mut self, node: usize, serving: &[u64]) {
        self.greet(node, LinkKind::Main);
        self.tell_view(node, serving);
    }

    fn greet(&mut self, node: usize, link: LinkKind) {
        self.greet_as(node, node, link);
    }

    fn greet_as(&mut self, peer: usize, node: usize, link: LinkKind) {
        let limits = NodeLimits { payload_bytes_max: 1 << 20, cas_enabled: true };
        self.say(peer, link, MuxReply::Hello { node: node as u64, limits }, b"");
    }

    /// Splits the nodes, and has each say so.
    fn split(&mut self, sides: [&[u64]; 2]) {
        for side in sides {
            for &node in side {
                self.tell_view(node as usize, side);
            }
        }
    }

    /// Has a request executed with this outcome, and returns the node.
    fn execute(&mut self, command: &str, outcome: Outcome) -> usize {
        let slot = self.submit(command);
        let sent = self.arrival();
        self.answer(sent, outcome);
        assert_eq!(self.result(slot), format!("{outcome:?}"));
        sent.node
    }

    fn tell_view(&mut self, node: usize, serving: &[u64]) {
        let clock_ms = self.now.unix_ms() + SKEW_MS;
        let is_own = serving.iter().all(|&id| id < self.nodes as u64);
        let all = if is_own { (0..self.nodes as u64).collect() } else { serving.to_vec() };
        let mut body = Vec::new();
        for &id in &all {
            let serves_since = self.terms[id as usize];
            let state =
                if serving.contains(&id) { MuxMemberState::Serving } else { self.missing_state };
            MuxMember { node: id, state, serves_since, address: "" }.write(&mut body);
        }
        let view = MuxReply::View {
            fingerprint: 0,
            clock_ms,
            is_strict: false,
            reads_replicas: self.reads_replicas,
            has_majority: 2 * serving.len() > all.len(),
            is_outdated: false,
            detection_ms: 3000,
        };
        self.say(node, LinkKind::Main, view, &body);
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
                let long_value = self.dispatch.encode_output(node, link, self.now, &mut out);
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
            let arrival = |number, deadline_ms| Arrival {
                node,
                link,
                number,
                deadline_ms,
                write: None,
                flush: None,
            };
            match frame.head {
                MuxRequest::Item(MuxItem { number, deadline_ms, write, .. }) => {
                    self.arrived.push(Arrival { write, ..arrival(number, deadline_ms) });
                }
                MuxRequest::Flush(MuxFlush { number, deadline_ms, timing, .. }) => {
                    self.arrived
                        .push(Arrival { flush: Some(timing), ..arrival(number, deadline_ms) });
                }
                _ => self.say(
                    node,
                    link,
                    MuxReply::Pong { clock_ms: self.now.unix_ms() + SKEW_MS },
                    b"",
                ),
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
        let slot = self.submit_without_carrying(command);
        self.carry();
        slot
    }

    fn submit_without_carrying(&mut self, command: &str) -> usize {
        let mut requests = RequestSet::default();
        for parsed in ItemRequest::parse_all(Protocol::Text, command.as_bytes(), 0) {
            let value = parsed.body().and_then(|body| parsed.value_in(body)).unwrap_or_default();
            requests.push(&parsed.translate(value, self.now).0, None, ReplyBudget::Shared);
        }
        self.dispatch.submit(requests, BatchPace::Normal, self.now)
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
fn a_read_that_has_hit_shares_a_packet_to_a_replica() {
    for (is_hit, reads_replicas, owner) in [(true, true, 1), (false, true, 0), (true, false, 0)] {
        let mut rig = Rig { reads_replicas, ..Rig::new() };
        (0..rig.nodes).for_each(|node| rig.tell_view(node, &[0, 1, 2, 3, 4]));
        let owners = rig.owners();
        rig.submit(GET);
        let sent = rig.arrival();
        assert_eq!(sent.node, owners[0], "no packet is about to leave");
        rig.reply(sent, MuxResult::Done(if is_hit { empty_hit() } else { Response::NOT_FOUND }));

        for (command, owner) in [(GET, owner), (SET, 0)] {
            rig.dispatch.peer_mut(owners[1]).link(LinkKind::Main).enqueue(LinkJob::Recalled);
            rig.submit(command);
            assert_eq!(rig.arrival().node, owners[owner], "{command}, {is_hit}, {reads_replicas}");
        }
    }
}

#[test]
fn a_read_that_has_hit_chooses_its_owner_when_the_next_packet_leaves() {
    for is_socket_full in [false, true] {
        let mut rig = Rig::new();
        let owners = rig.owners();
        let other = (0..rig.nodes).find(|node| !owners.contains(node)).unwrap();
        rig.submit(GET);
        let sent = rig.arrival();
        rig.reply(sent, MuxResult::Done(empty_hit()));

        rig.dispatch.peers.enqueue(other, LinkKind::Main, LinkJob::Recalled);
        rig.submit_without_carrying(GET);
        assert!(!rig.dispatch.has_unsent(owners[0], LinkKind::Main));
        if is_socket_full {
            rig.dispatch.tick(rig.now.after_ms(TICK_MS));
            assert!(rig.dispatch.has_unsent(owners[0], LinkKind::Main));
        } else {
            rig.dispatch.peer_mut(owners[1]).link(LinkKind::Main).enqueue(LinkJob::Recalled);
            rig.carry();
            assert_eq!(rig.arrival().node, owners[1]);
        }
    }
}

fn empty_hit() -> Response {
    let item = ItemInfo {
        flags: 0,
        cas: 1,
        ttl: Ttl::Seconds(9),
        idle_s: 0,
        was_fetched: false,
        is_stale: false,
        value_len: 0,
        footprint: 0,
    };
    Response {
        outcome: Outcome::Found { won: false, lost: false },
        item: Some(item),
        old_ttl: None,
    }
}

#[test]
fn a_large_value_has_its_own_link() {
    let mut rig = Rig::new();
    rig.submit(&format!("set k 0 0 5000\r\n{}\r\n", "v".repeat(5000)));
    rig.greet(rig.owners()[0], LinkKind::Bulk);
    rig.carry();
    assert_eq!(rig.arrival().link, LinkKind::Bulk);
}

#[test]
fn an_idle_link_for_large_values_is_pinged_and_closed_if_that_gets_no_answer() {
    let mut rig = Rig::new();
    rig.greet(0, LinkKind::Bulk);
    rig.pass(5000);
    assert!(!rig.dispatch.should_close(0, LinkKind::Bulk, rig.now));
    rig.frozen.push(0);
    rig.pass(1600);
    let should_close =
        [LinkKind::Main, LinkKind::Bulk].map(|link| rig.dispatch.should_close(0, link, rig.now));
    assert_eq!(should_close, [false, true]);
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
    let Some(WriteTag { id, attempt: WriteAttempt::First { sent_ms } }) = first.write else {
        panic!("{first:?}");
    };
    rig.disconnect(first.node);
    let second = rig.arrival();
    let attempt = WriteAttempt::Retry { first_sent_ms: sent_ms };
    assert_eq!((second.node, second.write), (rig.owners()[1], Some(WriteTag { id, attempt })));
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
fn a_counter_is_only_taken_back_from_a_silent_node_that_cannot_execute_it_any_more() {
    for (state, silence_ms, is_retried) in [
        (MuxMemberState::Down, 200, true),
        (MuxMemberState::NotServing, 200, false),
        (MuxMemberState::Down, 1500, false),
    ] {
        let mut rig = Rig::new();
        rig.dispatch.policy.deadline_ms = 5000;
        let owners = rig.owners();
        rig.frozen.push(owners[0]);
        rig.submit(INCR);
        rig.pass(silence_ms);
        assert!(rig.arrived.is_empty());

        rig.missing_state = state;
        let others: Vec<u64> = (0..5).filter(|&node| node != owners[0] as u64).collect();
        rig.split([&others, &[]]);
        rig.pass(TICK_MS);
        assert_eq!(!rig.arrived.is_empty(), is_retried, "{state:?} after {silence_ms} ms");
    }
}

#[test]
fn a_pause_is_no_reason_to_hedge_if_most_nodes_have_just_had_one() {
    for (paused, pause_ms, hedges) in [(2, 100, 1), (3, 100, 0), (3, 300, 1)] {
        let mut rig = Rig::new();
        rig.frozen.extend(0..paused);
        (0..paused).for_each(|node| rig.dispatch.peer_mut(node).link(LinkKind::Main).ping());
        rig.carry();
        rig.pass(pause_ms);
        for node in std::mem::take(&mut rig.frozen) {
            rig.say(
                node,
                LinkKind::Main,
                MuxReply::Pong { clock_ms: rig.now.unix_ms() + SKEW_MS },
                b"",
            );
        }

        rig.frozen.push(rig.owners()[0]);
        rig.submit(GET);
        rig.pass(150);
        assert_eq!(rig.arrived.len(), hedges, "{paused} nodes for {pause_ms} ms");
        rig.pass(100);
        assert_eq!(rig.arrived.len(), 1, "a frozen node is still avoided in time");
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
    let removal = rig.arrival();
    rig.answer(removal, Outcome::Deleted);
    let set = rig.arrival();
    assert!(removal.is_removal() && !set.is_removal());
    rig.answer(set, Outcome::Stored);
    assert!(rig.dispatch.pending().is_empty());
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
        assert!(rig.dispatch.pending().is_empty(), "{result:?}");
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
    assert_ne!(rig.arrival().node, set.node);
}

#[test]
fn a_minority_that_lacks_the_majoritys_writes_is_not_read() {
    let mut rig = Rig::new();
    rig.split([&[0, 1, 2], &[3, 4]]);
    assert!(rig.execute(SET, Outcome::Stored) < 3, "the majority is used");
    (0..3).for_each(|node| rig.disconnect(node));
    rig.pass(60_000);
    let slot = rig.submit(GET);
    assert_eq!(rig.result(slot), "Unanswered { was_sent: false }");
}

#[test]
fn what_was_written_on_a_minority_is_removed_on_the_majority_even_for_a_read_in_flight() {
    let mut rig = Rig::new();
    (0..3).for_each(|node| rig.disconnect(node));
    (3..5).for_each(|node| rig.tell_view(node, &[3, 4]));
    rig.execute(SET, Outcome::Stored);
    let slot = rig.submit(GET);
    let get = rig.arrival();

    rig.connect(0, &[0, 1, 2]);
    rig.disconnect(get.node);
    assert_eq!((rig.result(slot), rig.arrived.len()), ("NotFound".to_owned(), 0));
    rig.pass(TICK_MS);
    let removal = rig.arrival();
    assert!(removal.is_removal() && removal.node == 0, "{removal:?}");
}

#[test]
fn a_write_that_was_repeated_on_a_minority_is_removed_elsewhere_once_no_attempt_can_be_executed() {
    let mut rig = Rig::new();
    (0..3).for_each(|node| rig.disconnect(node));
    (3..5).for_each(|node| rig.tell_view(node, &[3, 4]));
    rig.submit(SET);
    let deadline_ms = rig.now.unix_ms() + SKEW_MS + DEADLINE_MS;
    let first = rig.arrival();
    rig.disconnect(first.node);
    let second = rig.arrival();
    rig.answer(second, Outcome::Stored);
    rig.pass(TICK_MS);
    rig.execute("delete k\r\n", Outcome::Deleted);

    rig.connect(0, &[0, 1, 2]);
    rig.pass(DEADLINE_MS - 2 * TICK_MS);
    assert!(rig.arrived.is_empty(), "the first attempt could still follow a removal");
    rig.pass(2 * TICK_MS);
    let removal = rig.arrival().write.unwrap();
    assert_ne!(removal.id, first.write.unwrap().id, "it would spare the item of that attempt");
    let WriteAttempt::Removal { created_before_ms } = removal.attempt else {
        panic!("{removal:?}")
    };
    assert!(created_before_ms >= deadline_ms);
}

#[test]
fn a_failed_add_is_undone_and_its_key_is_blocked_until_then() {
    let mut rig = Rig::new();
    let slot = rig.submit(ADD);
    let add = rig.arrival();
    rig.reply(add, MuxResult::Failed(Failure::Unacknowledged));
    assert_eq!(rig.result(slot), "Failed(Unacknowledged)");
    rig.pass(DEADLINE_MS - TICK_MS);
    let [get, set] = [GET, SET].map(|command| rig.submit(command));
    assert_eq!([get, set].map(|slot| rig.result(slot)), ["NotFound", "waiting"]);
    assert!(rig.arrived.is_empty(), "a node may still execute the add");

    rig.pass(TICK_MS);
    assert!(rig.arrived.iter().all(Arrival::is_undo));
    let undo = rig.arrived.drain(..).next().unwrap();
    assert_eq!(undo.write.map(|write| write.id), add.write.map(|write| write.id));
    rig.answer(undo, Outcome::Deleted);
    assert!(!rig.arrival().is_undo());
}

#[test]
fn only_a_request_that_may_have_taken_a_lock_is_undone() {
    let cases = [
        ("mg k N30\r\n", Failure::TimedOut, 1),
        ("mg k R30\r\n", Failure::TimedOut, 1),
        ("replace k 0 0 1\r\nv\r\n", Failure::TimedOut, 0),
        (ADD, Failure::TooFewNodes, 0),
    ];
    for (command, failure, undos) in cases {
        let mut rig = Rig::new();
        rig.submit(command);
        let sent = rig.arrival();
        rig.reply(sent, MuxResult::Failed(failure));
        assert_eq!(rig.dispatch.pending().len(), undos, "{command}");
    }
}

#[test]
fn a_lock_is_undone_if_its_client_has_timed_out_but_not_if_it_wants_no_reply() {
    for (waited_ms, result) in [(0, "Stored"), (100, "Failed(Unacknowledged)")] {
        let mut rig = Rig::new();
        let slot = rig.submit(ADD);
        let add = rig.arrival();
        rig.pass(waited_ms);
        rig.dispatch.hang_up(slot, rig.now);
        rig.answer(add, Outcome::Stored);
        assert_eq!(rig.result(slot), result);
        rig.pass(TICK_MS);
        assert_eq!(rig.arrived.iter().any(Arrival::is_undo), waited_ms > 0);
    }
}

#[test]
fn while_the_client_of_a_set_has_hung_up_its_key_misses_and_later_writes_wait() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    let set = rig.arrival();
    rig.pass(100);
    rig.dispatch.hang_up(slot, rig.now);
    let [get, incr] = [GET, INCR].map(|command| rig.submit(command));
    assert_eq!([get, incr].map(|slot| rig.result(slot)), ["NotFound", "waiting"]);
    assert!(rig.arrived.is_empty());
    rig.answer(set, Outcome::Stored);
    rig.pass(TICK_MS);
    assert!(rig.arrival().write.is_some());
    assert_eq!(rig.result(slot), "Stored");
}

#[test]
fn a_set_whose_client_has_hung_up_is_removed_if_a_flush_overtakes_it() {
    for (prefix, is_removed) in [(&b""[..], true), (b"other", false)] {
        let mut rig = Rig::new();
        let slot = rig.submit(SET);
        let set = rig.arrival();
        rig.pass(100);
        rig.dispatch.hang_up(slot, rig.now);
        rig.dispatch.submit_flush(prefix, rig.now, rig.now);
        rig.answer(set, Outcome::Stored);
        rig.pass(TICK_MS);
        assert_eq!(rig.arrived.iter().any(Arrival::is_removal), is_removed);
    }
}

#[test]
fn a_set_that_fails_after_waiting_for_another_removes_that_ones_value() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    let first = rig.arrival();
    rig.dispatch.hang_up(slot, rig.now);
    rig.submit(SET);
    rig.pass(200);
    let stored_ms = rig.now.unix_ms() + SKEW_MS;
    rig.answer(first, Outcome::Stored);
    rig.pass(TICK_MS);
    let second = rig.arrival();
    rig.reply(second, MuxResult::Failed(Failure::Unacknowledged));
    rig.pass(TICK_MS);
    let attempt = rig.arrival().write.unwrap().attempt;
    assert!(
        matches!(attempt, WriteAttempt::Removal { created_before_ms: accepted_ms } if accepted_ms >= stored_ms)
    );
}

#[test]
fn a_set_without_a_client_is_removed_at_its_deadline_if_an_upgrade_cuts_it_short() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    rig.arrival();
    rig.dispatch.hang_up(slot, rig.now);
    let records = rig.dispatch.save_for_successor(rig.now);

    let mut rig = Rig::new();
    rig.dispatch.restore(&records, rig.now, None);
    rig.pass(DEADLINE_MS - TICK_MS);
    assert!(rig.arrived.is_empty());
    rig.pass(TICK_MS);
    assert!(rig.arrival().is_removal());
}

#[test]
fn a_set_whose_client_has_timed_out_is_remembered_across_a_crash() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    let set = rig.arrival();
    rig.pass(100);
    rig.dispatch.hang_up(slot, rig.now);
    assert_eq!(rig.dispatch.pending().len(), 1);
    rig.answer(set, Outcome::Stored);
    assert!(rig.dispatch.pending().is_empty());
}

#[test]
fn a_reply_that_has_arrived_during_a_stall_still_counts() {
    let mut rig = Rig::new();
    let slot = rig.submit(SET);
    let set = rig.arrival();
    rig.now = rig.now.after_ms(2 * DEADLINE_MS);
    rig.dispatch.tick(rig.now);
    rig.answer(set, Outcome::Stored);
    assert_eq!(rig.result(slot), "Stored");
}

#[test]
fn a_failed_flush_is_repeated_through_another_node_with_the_time_of_its_acceptance() {
    let mut rig = Rig::new();
    let accepted_ms = rig.now.unix_ms() + SKEW_MS;
    let serial = rig.dispatch.submit_flush(b"", rig.now, rig.now);
    rig.carry();
    let first = rig.arrival();
    assert_eq!(first.flush, Some(FlushTiming::After(0)));
    rig.pass(DEADLINE_MS + 200);
    assert_eq!(rig.dispatch.poll_flush(serial, Waker::noop()), Poll::Ready(FlushOutcome::Pending));

    let second = rig.arrival();
    let Some(FlushTiming::Late(named_ms)) = second.flush else { panic!("{second:?}") };
    assert!((accepted_ms..=accepted_ms + 2).contains(&named_ms) && second.node != first.node);
    rig.answer(second, Outcome::Deleted);
    assert!(!rig.dispatch.has_work());
}

#[test]
fn the_keys_of_a_slow_flush_miss_because_its_client_may_have_given_up() {
    let mut rig = Rig::new();
    let serial = rig.dispatch.submit_flush(b"", rig.now, rig.now);
    rig.carry();
    let flush = rig.arrival();
    rig.pass(100);
    let get = rig.submit(GET);
    assert_eq!(rig.result(get), "NotFound");
    rig.answer(flush, Outcome::Deleted);
    assert_eq!(rig.dispatch.poll_flush(serial, Waker::noop()), Poll::Ready(FlushOutcome::Done));
    assert!(!rig.dispatch.has_work());
}

#[test]
fn writes_go_on_while_a_flush_is_pending_but_do_not_build_on_what_it_covers() {
    let mut rig = Rig::new();
    rig.dispatch.submit_flush(b"k", rig.now, rig.now);
    rig.pass(DEADLINE_MS);
    rig.arrived.clear();
    rig.execute(SET, Outcome::Stored);
    let slot = rig.submit(GET);
    assert_eq!(rig.result(slot), "NotFound");

    rig.submit(INCR);
    let removal = rig.arrival();
    assert!(removal.is_removal());
    rig.answer(removal, Outcome::Exists);
    assert!(!rig.arrival().is_removal());
}

#[test]
fn a_node_that_returns_to_its_cluster_causes_no_removals() {
    let mut rig = Rig::new();
    rig.disconnect(4);
    (0..4).for_each(|node| rig.tell_view(node, &[0, 1, 2, 3]));
    rig.submit(SET);
    let set = rig.arrival();
    rig.answer(set, Outcome::Stored);
    rig.terms[4] = 2;
    rig.connect(4, &[0, 1, 2, 3, 4]);
    (0..4).for_each(|node| rig.tell_view(node, &[0, 1, 2, 3, 4]));
    assert_eq!((rig.dispatch.peers().usable().count(), rig.dispatch.pending().len()), (5, 0));
}

#[test]
fn a_node_of_another_cluster_gets_no_request() {
    let mut rig = Rig::new();
    rig.set_addresses(&["stranger:1"]);
    rig.connect(5, &[5, 6, 7, 8, 9, 10]);
    rig.submit(SET);
    assert_eq!(rig.arrival().node, rig.owners()[0]);
}

/// The stranger has never joined, or serves alone. The previous process has left a removal for the real cluster.
#[test]
fn the_first_node_to_answer_does_not_decide_the_cluster() {
    let mut old = Rig::new();
    old.submit(SET);
    let records = old.dispatch.save_for_successor(old.now);
    for serving in [&[][..], &[5]] {
        let mut rig = Rig::after_stranger(serving);
        rig.dispatch.restore(&records, rig.now, Some(0));
        rig.pass(DEADLINE_MS / 2);
        assert!(rig.arrived.is_empty(), "{serving:?}");
        assert!(rig.dispatch.admit_link(0, LinkKind::Main, NodeCluster::Seed(7)));
        rig.connect(0, &[0, 1, 2, 3, 4]);
        rig.pass(TICK_MS);
        let removal = rig.arrival();
        assert!(removal.is_removal() && removal.node == 0, "{removal:?}");

        // The stranger isn't used even if it is the only node left, or connects again.
        rig.disconnect(0);
        (1..5).for_each(|node| rig.disconnect(node));
        assert_eq!(rig.dispatch.peers().usable().count(), 0);
        assert!(rig.dispatch.should_close(5, LinkKind::Main, rig.now));
        rig.disconnect(5);
        assert!(!rig.dispatch.admit_link(5, LinkKind::Main, NodeCluster::Seed(8)));
        assert!(!rig.dispatch.admit_link(5, LinkKind::Main, NodeCluster::Standalone));
    }
}

#[test]
fn a_cluster_of_one_is_not_adopted_before_the_name_that_led_to_it_is_resolved() {
    let mut rig = Rig::unconnected(None);
    rig.dispatch.set_seeds(vec!["cache:1".into()], rig.now);
    rig.dispatch.set_has_unresolved_name(true, rig.now);
    assert!(rig.dispatch.admit_link(0, LinkKind::Main, NodeCluster::Seed(8)));
    rig.greet_as(0, 5, LinkKind::Main);
    rig.tell_view(0, &[5]);
    assert!(rig.dispatch.peers().awaits_lookup());
    let slot = rig.submit(SET);

    rig.dispatch.set_seeds(vec!["cache:1".into(), "node-1:1".into()], rig.now);
    rig.dispatch.set_has_unresolved_name(false, rig.now);
    assert!(rig.dispatch.admit_link(1, LinkKind::Main, NodeCluster::Seed(7)));
    rig.connect(1, &[0, 1, 2, 3, 4]);
    rig.pass(TICK_MS);
    let set = rig.arrival();
    rig.answer(set, Outcome::Stored);
    assert_eq!((set.node, rig.result(slot)), (1, "Stored".to_owned()));
}

#[test]
fn reopening_the_links_does_not_adopt_a_stray() {
    let mut rig = Rig::after_stranger(&[5]);
    (1..5).for_each(|node| rig.disconnect(node));
    rig.dispatch.reset_links(rig.now);
    assert_eq!(rig.dispatch.peers().ring_seed(), None);
}

#[test]
fn a_cluster_of_one_is_used_once_the_other_seeds_have_failed() {
    let mut rig = Rig::after_stranger(&[5]);
    (0..5).for_each(|node| rig.disconnect(node));
    assert_eq!(rig.execute(SET, Outcome::Stored), 5);
    assert_eq!(rig.dispatch.peers().ring_seed(), Some(8));
}

#[test]
fn a_node_is_used_at_its_own_address_rather_than_through_a_name() {
    let mut rig = Rig::new();
    let primary = rig.owners()[0];
    // The first link to the primary now stands for a name, which has resolved to the address in the ring.
    rig.set_addresses(&[&format!("node-{primary}:1"), "own:1"]);
    rig.set_ring(|node| if node == primary { "own:1".into() } else { format!("node-{node}:1") });
    rig.greet_as(5, primary, LinkKind::Main);
    rig.tell_view(5, &[0, 1, 2, 3, 4]);
    rig.submit(SET);
    assert_eq!(rig.arrival().node, 5);
}

#[test]
fn a_successor_removes_the_keys_of_the_writes_that_were_cut_short() {
    let mut old = Rig::new();
    old.submit(SET);
    let mut new = Rig::new();
    new.dispatch.restore(&old.dispatch.save_for_successor(old.now), new.now, Some(0));
    new.pass(TICK_MS);
    assert!(new.arrival().is_removal());
}

#[test]
fn fetching_the_postponed_value_of_a_write_does_not_count_as_a_retry() {
    let mut rig = Rig::new();
    let slot = rig.submit("gat 60 k\r\n");
    let first = rig.arrival();
    rig.reply(first, MuxResult::Postponed { value_len: 2000 });
    let Poll::Ready(mut requests) = rig.dispatch.poll_batch(slot, Waker::noop()) else {
        panic!("the caller has to make room");
    };
    requests.reset_for_refetch(0, 2000);
    rig.dispatch.submit(requests, BatchPace::Normal, rig.now);
    rig.carry();
    assert!(rig.arrival().write.unwrap().attempt.is_retry(), "it must not be executed twice");
    assert_eq!(rig.dispatch.counts().writes_retried, 0);
}

fn appends(count: usize) -> String {
    let lines: Vec<_> = (0..count).map(|key| format!("append {key} 0 0 1\r\nx\r\n")).collect();
    lines.concat()
}

/// Answers what arrives after 150 ms each time, and returns how many requests each round has had.
fn rounds_of_appends(count: usize, value_len: usize) -> Vec<usize> {
    let item = ItemInfo {
        flags: 0,
        cas: 1,
        ttl: Ttl::Forever,
        idle_s: 0,
        was_fetched: false,
        is_stale: false,
        value_len,
        footprint: 0,
    };
    let stored = Response { outcome: Outcome::Stored, item: Some(item), old_ttl: None };
    let mut rig = Rig::new();
    let slot = rig.submit(&appends(count));
    let mut rounds = Vec::new();
    while !rig.arrived.is_empty() {
        rounds.push(rig.arrived.len());
        rig.pass(150);
        for arrival in std::mem::take(&mut rig.arrived) {
            rig.reply(arrival, MuxResult::Done(stored));
        }
    }
    let Poll::Ready(requests) = rig.dispatch.poll_batch(slot, Waker::noop()) else {
        panic!("some were never sent");
    };
    assert!((0..count).all(|number| requests.outcome(number) == Some(Outcome::Stored)));
    rounds
}

#[test]
fn appends_to_large_items_are_slowed_down_instead_of_failed() {
    assert_eq!(rounds_of_appends(20, 1_000_000), [2; 10]);
    assert_eq!(rounds_of_appends(50, 100), [2, 4, 8, 16, 16, 4]);
}

#[test]
fn appends_without_a_reply_hold_the_others_up_for_half_of_one_deadline() {
    let mut rig = Rig::new();
    let slot = rig.submit(&(appends(20) + SET));
    assert_eq!(rig.arrived.len(), 3, "the set does not wait");
    rig.pass(DEADLINE_MS / 2);
    assert_eq!(rig.arrived.len(), 21);
    rig.pass(DEADLINE_MS / 2);
    assert_eq!(rig.result(slot), "Unanswered { was_sent: true }");
}

#[test]
fn the_appends_of_a_client_that_has_hung_up_are_sent_at_once() {
    let mut rig = Rig::new();
    let slot = rig.submit(&appends(20));
    rig.dispatch.hang_up(slot, rig.now);
    rig.pass(TICK_MS);
    assert_eq!(rig.arrived.len(), 20);
}

#[test]
fn a_reply_to_no_request_is_invalid() {
    let Rig { mut dispatch, now, .. } = Rig::new();
    let mut frame = Vec::new();
    MuxReply::Item { number: 9, result: MuxResult::Late }.write_head(0, &mut frame);
    let received = dispatch.handle_input(0, LinkKind::Main, &mut BytesMut::from(&frame[..]), now);
    assert_eq!(received, Err(InvalidFrame));
}
