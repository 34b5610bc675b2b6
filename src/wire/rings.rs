//! The encoding of a ring change: one format byte, then the fields.

use crate::settings::{EncodedSettings, are_in_bounds};
use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use bincode::{Decode, Encode};
use ringcached_cluster::{ClusterId, Participant, RingPhase, RingState};
use ringcached_ring::{NODES_MAX, Node, NodeId, WEIGHT_MAX, ZoneId};

/// The format of the bytes after the first.
const FORMAT: u8 = 1;

/// Maximum bytes of a ring node or participant: two ids and some numbers.
const NODE_BYTES_MAX: usize = 24;

/// Maximum bytes of a ring change: three lists of nodes and some numbers.
const RINGS_BYTES_MAX: usize = 3 * NODES_MAX * NODE_BYTES_MAX + 128;

const CODEC: Configuration<LittleEndian, Fixint, Limit<RINGS_BYTES_MAX>> =
    bincode::config::standard().with_fixed_int_encoding().with_limit::<RINGS_BYTES_MAX>();

/// The bytes are not a valid ring change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingDecodeError;

#[derive(Encode, Decode)]
struct RingsHead {
    founded: u64,
    founder: u64,
    ring_epoch: u64,
    coordinator_epoch: u64,
    coordinator: u64,
    phase: PhaseCode,
    old: u32,
    new: u32,
    participants: u32,
    settings: [EncodedSettings; 2],
}

#[derive(Encode, Decode)]
enum PhaseCode {
    Settled,
    Write,
    Fill,
    HandOver,
    Commit,
}

#[derive(Encode, Decode)]
struct EncodedNode {
    node: u64,
    zone: u64,
    weight: u32,
}

#[derive(Encode, Decode)]
struct EncodedParticipant {
    node: u64,
    generation: u64,
    is_complete: bool,
}

/// Encodes a ring change.
#[must_use]
pub fn encode_rings(rings: &RingState) -> Vec<u8> {
    let head = RingsHead {
        founded: rings.cluster.generation,
        founder: rings.cluster.founder.0,
        ring_epoch: rings.ring_epoch,
        coordinator_epoch: rings.coordinator_epoch,
        coordinator: rings.coordinator.0,
        phase: match rings.phase {
            RingPhase::Settled => PhaseCode::Settled,
            RingPhase::Write => PhaseCode::Write,
            RingPhase::Fill => PhaseCode::Fill,
            RingPhase::HandOver => PhaseCode::HandOver,
            RingPhase::Commit => PhaseCode::Commit,
        },
        old: rings.old.len() as u32,
        new: rings.new.len() as u32,
        participants: rings.participants.len() as u32,
        settings: [rings.old_settings, rings.new_settings].map(Into::into),
    };
    let mut bytes = vec![FORMAT];
    append(&mut bytes, &head);
    for node in rings.old.iter().chain(&rings.new) {
        append(
            &mut bytes,
            &EncodedNode { node: node.id.0, zone: node.zone.0, weight: node.weight },
        );
    }
    for &Participant { node, generation, is_complete } in &rings.participants {
        append(&mut bytes, &EncodedParticipant { node: node.0, generation, is_complete });
    }
    bytes
}

/// Decodes a ring change.
///
/// # Errors
/// Refuses bytes that are not exactly one result of [`encode_rings`] within the limits.
pub fn decode_rings(bytes: &[u8]) -> Result<RingState, RingDecodeError> {
    let rest = match bytes.split_first() {
        Some((&FORMAT, rest)) if rest.len() <= RINGS_BYTES_MAX => rest,
        _ => return Err(RingDecodeError),
    };
    let mut rest = rest;
    let head: RingsHead = take(&mut rest)?;
    // Memory is allocated for nodes that have arrived, never for these claimed counts.
    if [head.old, head.new, head.participants].iter().any(|&count| count as usize > NODES_MAX) {
        return Err(RingDecodeError);
    }
    let mut nodes = |count: u32| -> Result<Box<[Node]>, RingDecodeError> {
        let mut nodes: Vec<Node> = Vec::new();
        for _ in 0..count {
            let encoded: EncodedNode = take(&mut rest)?;
            let id = NodeId(encoded.node);
            let ascends = nodes.last().is_none_or(|last| last.id < id);
            if !ascends || !(1..=WEIGHT_MAX).contains(&encoded.weight) {
                return Err(RingDecodeError);
            }
            nodes.push(Node { id, zone: ZoneId(encoded.zone), weight: encoded.weight });
        }
        Ok(nodes.into())
    };
    let old = nodes(head.old)?;
    let new = nodes(head.new)?;
    let mut participants = Vec::new();
    for _ in 0..head.participants {
        let EncodedParticipant { node, generation, is_complete } = take(&mut rest)?;
        participants.push(Participant { node: NodeId(node), generation, is_complete });
    }
    let [old_settings, new_settings] = head.settings.map(Into::into);
    let has_settings = are_in_bounds(old_settings) && are_in_bounds(new_settings);
    if !rest.is_empty() || old.is_empty() || new.is_empty() || !has_settings {
        return Err(RingDecodeError);
    }
    let phase = match head.phase {
        PhaseCode::Settled => RingPhase::Settled,
        PhaseCode::Write => RingPhase::Write,
        PhaseCode::Fill => RingPhase::Fill,
        PhaseCode::HandOver => RingPhase::HandOver,
        PhaseCode::Commit => RingPhase::Commit,
    };
    Ok(RingState {
        cluster: ClusterId { generation: head.founded, founder: NodeId(head.founder) },
        ring_epoch: head.ring_epoch,
        coordinator_epoch: head.coordinator_epoch,
        coordinator: NodeId(head.coordinator),
        phase,
        old,
        new,
        old_settings,
        new_settings,
        participants: participants.into(),
    })
}

/// Appends a value. Writing to memory cannot fail.
fn append(bytes: &mut Vec<u8>, value: &impl Encode) {
    let written = bincode::encode_into_std_write(value, bytes, CODEC);
    debug_assert!(written.is_ok(), "{written:?}");
}

fn take<T: Decode<()>>(rest: &mut &[u8]) -> Result<T, RingDecodeError> {
    let (value, used) = bincode::decode_from_slice(rest, CODEC).map_err(|_| RingDecodeError)?;
    *rest = &rest[used..];
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_cluster::ClusterSettings;

    fn node(id: u64, weight: u32) -> Node {
        Node { id: NodeId(id), zone: ZoneId(9), weight }
    }

    fn sample() -> RingState {
        RingState {
            cluster: ClusterId { generation: 300, founder: NodeId(1) },
            ring_epoch: 7,
            coordinator_epoch: 2,
            coordinator: NodeId(2),
            phase: RingPhase::HandOver,
            old: [node(1, 1), node(2, 5)].into(),
            new: [node(1, 1), node(2, 5), node(3, 1)].into(),
            old_settings: ClusterSettings::with_copies(2),
            new_settings: ClusterSettings { namespaces: 5, copies: 3, strict_quorum: true },
            participants: [Participant { node: NodeId(1), generation: 4, is_complete: true }]
                .into(),
        }
    }

    #[test]
    fn all_phases_round_trip() {
        for phase in RingPhase::ALL {
            let rings = RingState { phase, ..sample() };
            assert_eq!(super::decode_rings(&encode_rings(&rings)), Ok(rings));
        }
    }

    #[test]
    fn bytes_stay_as_they_are() {
        let rings = RingState {
            participants: [].into(),
            old: [node(1, 1)].into(),
            new: [node(1, 1)].into(),
            ..sample()
        };
        let encoded_node =
            [&[1, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0][..], &[1, 0, 0, 0]].concat();
        let golden = [
            &[1, 44, 1, 0, 0, 0, 0, 0, 0][..], // format, founded
            &[1, 0, 0, 0, 0, 0, 0, 0],         // founder
            &[7, 0, 0, 0, 0, 0, 0, 0],         // ring epoch
            &[2, 0, 0, 0, 0, 0, 0, 0],         // coordinator epoch
            &[2, 0, 0, 0, 0, 0, 0, 0],         // coordinator
            &[3, 0, 0, 0],                     // phase
            &[1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0],
            &[0, 0, 0, 0, 0, 0, 0, 0, 2, 0], // old settings
            &[5, 0, 0, 0, 0, 0, 0, 0, 3, 1], // new settings
            &encoded_node,
            &encoded_node,
        ]
        .concat();
        assert_eq!(encode_rings(&rings), golden);
    }

    #[test]
    fn invalid_bytes_are_refused() {
        let bytes = encode_rings(&sample());
        for length in 0..bytes.len() {
            assert_eq!(decode_rings(&bytes[..length]), Err(RingDecodeError), "{length} bytes");
        }
        let longer = [&bytes[..], &[0]].concat();
        let other_format = [&[2], &bytes[1..]].concat();
        let large_counts = {
            let mut changed = bytes.clone();
            changed[45..49].fill(255);
            changed
        };
        for bytes in [longer, other_format, large_counts] {
            assert_eq!(decode_rings(&bytes), Err(RingDecodeError));
        }
        let refused = [
            RingState { new: [].into(), ..sample() },
            RingState { old_settings: ClusterSettings::with_copies(0), ..sample() },
            RingState { new_settings: ClusterSettings::with_copies(200), ..sample() },
            RingState { old: [node(2, 1), node(1, 1)].into(), ..sample() },
            RingState { old: [node(2, 1), node(2, 1)].into(), ..sample() },
            RingState { old: [node(1, WEIGHT_MAX + 1)].into(), ..sample() },
            RingState { old: [node(1, 0)].into(), ..sample() },
        ];
        for rings in refused {
            assert_eq!(super::decode_rings(&encode_rings(&rings)), Err(RingDecodeError));
        }
    }
}
