//! The rules of `src/wire/version.rs`, by which neighbouring releases understand each other.

use crate::gossip::{swim_header, swim_member};
use crate::tests::messages::{all_golden, body};
use crate::{
    DecodeError, MESSAGES, Message, PROTOCOL_VERSION, decode_info, decode_rings, encode_rings,
    layout_fingerprint,
};
use ringcached_cluster::{ClusterId, ClusterSettings, RingState};
use ringcached_ring::{Layout, Node, NodeId};
use std::collections::BTreeSet;

/// More bytes than any variant needs. Zeros are valid fields of all of them.
const FIELDS: [u8; 40] = [0; 40];

/// The number of variants that the decoder accepts for the enum that follows `before`.
fn variants(before: &[u8], is_known: impl Fn(&[u8]) -> bool) -> u8 {
    let with = |variant| [before, &[variant], &FIELDS].concat();
    (0..u8::MAX).take_while(|&variant| is_known(&with(variant))).count() as u8
}

fn is_message(bytes: &[u8]) -> bool {
    Message::decode(bytes) != Err(DecodeError::Malformed)
}

#[test]
fn a_new_message_needs_a_new_protocol_version() {
    let (version, messages) = *MESSAGES.last().unwrap();
    assert!(version <= PROTOCOL_VERSION);
    assert_eq!(variants(b"", is_message), messages, "count it in `MESSAGES`, under a new version");
    let golden: BTreeSet<u8> = all_golden().map(|(message, _)| body(&message)[0]).collect();
    assert!(golden.into_iter().eq(0..messages), "some messages have no golden bytes");
}

/// A node refuses a message with an unknown variant, and ends the link.
#[test]
fn types_in_messages_have_no_new_variants() {
    let found = [
        ("Role", variants(b"\x00\x00\x00", is_message)),
        ("Op", variants(b"\x00\x00\x00\x00\x00\x00\x01\x01k", is_message)),
        ("Reply", variants(b"\x01\x00\x01", is_message)),
        ("Outcome", variants(b"\x01\x00\x01\x00", is_message)),
        ("Failure", variants(b"\x01\x00\x01\x01", is_message)),
        ("SwimMessage", variants(&[0; 17], |bytes| swim_header(bytes).is_ok())),
        ("SwimState", variants(&[0; 9], |bytes| swim_member(bytes).is_ok())),
        ("NodeState", node_states()),
        ("RingPhase", ring_phases()),
    ];
    let golden = [
        ("Role", 3),
        ("Op", 5),
        ("Reply", 5),
        ("Outcome", 10),
        ("Failure", 8),
        ("SwimMessage", 11),
        ("SwimState", 3),
        ("NodeState", 5),
        ("RingPhase", 5),
    ];
    assert_eq!(found, golden, "a new variant needs a new message");
}

fn node_states() -> u8 {
    // All other fields are zero, except for the format and the number of copies.
    let info = |state| [&[1][..], &[0; 15], &[state], &[0; 8], &[1, 0]].concat();
    (0..u8::MAX).take_while(|&state| decode_info(&info(state)).is_ok()).count() as u8
}

fn ring_phases() -> u8 {
    let cluster = ClusterId { generation: 1, founder: NodeId(1) };
    let rings = encode_rings(&RingState::bootstrap(
        cluster,
        vec![Node::new(NodeId(1))],
        ClusterSettings::with_copies(2),
    ));
    // The phase follows the format and five numbers.
    let (before, rest) = rings.split_at(41);
    let is_known = |phase: &u8| decode_rings(&[before, &[*phase], &rest[1..]].concat()).is_ok();
    (0..u8::MAX).take_while(is_known).count() as u8
}

/// Nodes of two releases agree on owners if neither has options that concern the ring.
#[test]
fn the_default_layout_never_changes() {
    assert_eq!(layout_fingerprint(&Layout::default()), 127_843_750_344_493_015);
}
