//! The encoding of what nodes tell each other about epochs.

use super::codec::{DecodeError, append, decode, list};
use bincode::de::BorrowDecoder;
use bincode::error::DecodeError as BincodeError;
use bincode::{BorrowDecode, Encode};
use ringcached_cluster::epochs::{
    Epoch, EpochId, EpochReport, EpochState, EpochTerms, Founding, JOURNAL_KEYS_MAX,
    JOURNAL_PREFIXES_MAX, Journal, NodeStanding, OWN_RUNS_MAX, PeerStanding, PeerTerms, RUNS_MAX,
    RunId, RunProgress, SlotList,
};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::{NODES_MAX, NodeId};
use std::sync::Arc;

/// Adds keys to the second copy of the sender's journal. The answer is an [`Ack`](crate::Ack), which
/// refuses if the receiver has closed the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeepJournal<'a> {
    /// The call number.
    pub call: u32,
    /// The generation with which the sender's process started.
    pub writer_started: u64,
    /// The generation with which the epoch's keeper started.
    pub keeper_started: u64,
    /// The number of the epoch.
    pub number: u32,
    /// The hashes of the keys, eight bytes each in little endian.
    pub hashes: &'a [u8],
}

/// More records than fit into the largest log, which a warm file holds as one report.
const EPOCHS_MAX: usize = 1 << 20;

/// A log may also have any number of runs whose records are still needed.
const LISTED_RUNS_MAX: usize = 16 * RUNS_MAX;

/// A node and the generation with which its process started.
type Run = (u64, u64);

/// A run with its founding and its sleep.
type EncodedPeer = (Run, Option<u64>, Option<u64>);

#[derive(Encode, BorrowDecode)]
struct EncodedReport<'a> {
    runs: Bounded<Run, OWN_RUNS_MAX>,
    sequence: u64,
    echo: Option<(Run, u64)>,
    founding: Option<u64>,
    sleeper_peers: Option<Bounded<EncodedPeer, LISTED_RUNS_MAX>>,
    slept_at: Option<u64>,
    refills: u64,
    ring: Option<u64>,
    flags: [bool; 4],
    progress: Bounded<(Run, u64, u32), LISTED_RUNS_MAX>,
    horizon: u64,
    epochs: Bounded<EncodedEpoch<'a>, EPOCHS_MAX>,
}

#[derive(Encode, BorrowDecode)]
struct EncodedEpoch<'a> {
    writer: Run,
    number: u32,
    opened_ms: u64,
    present: Bounded<Run, NODES_MAX>,
    keeper: Option<Run>,
    journaled: &'a [u8],
    unjournaled: &'a [u8],
    is_open: bool,
    journal: Option<EncodedJournal<'a>>,
}

#[derive(Encode, BorrowDecode)]
struct EncodedJournal<'a> {
    keys: Bounded<[u8; 4], JOURNAL_KEYS_MAX>,
    prefixes: Bounded<&'a [u8], JOURNAL_PREFIXES_MAX>,
}

#[derive(Encode)]
struct Bounded<T, const MAX: usize>(Vec<T>);

impl<'de, C, T: BorrowDecode<'de, C>, const MAX: usize> BorrowDecode<'de, C> for Bounded<T, MAX> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(d: &mut D) -> Result<Self, BincodeError> {
        list(d, MAX).map(Self)
    }
}

/// Encodes a report, for a [`Message::Epochs`](crate::Message::Epochs) or a warm file.
#[must_use]
pub fn encode_epochs(report: &EpochReport) -> Vec<u8> {
    let PeerTerms { refills, ring, is_present, takes_values, wants_all } = report.terms;
    let time = |founding: Option<Founding>| founding.map(|founding| founding.0);
    let encoded = EncodedReport {
        runs: Bounded(report.runs.iter().copied().map(from_run).collect()),
        sequence: report.sequence,
        echo: report.echo.map(|(run, sequence)| (from_run(run), sequence)),
        founding: time(report.standing.founding),
        sleeper_peers: report.standing.sleeper_peers.as_ref().map(|peers| {
            Bounded(
                peers
                    .iter()
                    .map(|(&run, peer)| (from_run(run), time(peer.founding), peer.slept_at))
                    .collect(),
            )
        }),
        slept_at: report.standing.slept_at,
        refills,
        ring,
        flags: [report.wants_reply, is_present, takes_values, wants_all],
        progress: Bounded(
            report
                .progress
                .iter()
                .map(|(&run, known)| (from_run(run), known.position, known.trimmed))
                .collect(),
        ),
        horizon: report.horizon,
        epochs: Bounded(report.epochs.iter().map(from_epoch).collect()),
    };
    let mut bytes = Vec::new();
    append(&mut bytes, &encoded);
    bytes
}

/// Decodes a report.
///
/// # Errors
/// Refuses bytes that [`encode_epochs`] doesn't write.
pub fn decode_epochs(bytes: &[u8]) -> Result<EpochReport, DecodeError> {
    let encoded: EncodedReport<'_> = decode(bytes)?;
    let EncodedReport { sequence, refills, ring, horizon, .. } = encoded;
    let [wants_reply, is_present, takes_values, wants_all] = encoded.flags;
    let peer = |(run, founding, slept_at): EncodedPeer| {
        (to_run(run), PeerStanding { founding: founding.map(Founding), slept_at })
    };
    let progress = |(run, position, trimmed)| (to_run(run), RunProgress { position, trimmed });
    let epochs: Option<Vec<Epoch>> = encoded.epochs.0.into_iter().map(to_epoch).collect();
    Ok(EpochReport {
        runs: encoded.runs.0.into_iter().map(to_run).collect(),
        sequence,
        echo: encoded.echo.map(|(run, sequence)| (to_run(run), sequence)),
        wants_reply,
        standing: NodeStanding {
            founding: encoded.founding.map(Founding),
            slept_at: encoded.slept_at,
            sleeper_peers: encoded
                .sleeper_peers
                .map(|peers| peers.0.into_iter().map(peer).collect()),
        },
        terms: PeerTerms { refills, ring, is_present, takes_values, wants_all },
        progress: encoded.progress.0.into_iter().map(progress).collect(),
        horizon,
        epochs: epochs.ok_or(DecodeError::LimitExceeded)?,
    })
}

fn from_epoch(epoch: &Epoch) -> EncodedEpoch<'_> {
    EncodedEpoch {
        writer: from_run(epoch.id.writer),
        number: epoch.id.number,
        opened_ms: epoch.opened_at.unix_ms(),
        present: Bounded(epoch.terms.present.iter().copied().map(from_run).collect()),
        keeper: epoch.terms.keeper.map(from_run),
        journaled: epoch.terms.journaled.bytes(),
        unjournaled: epoch.terms.unjournaled.bytes(),
        is_open: epoch.state == EpochState::Open,
        journal: match &epoch.state {
            EpochState::Closed(journal) => Some(EncodedJournal {
                keys: Bounded(journal.keys.iter().map(|key| key.to_le_bytes()).collect()),
                prefixes: Bounded(journal.prefixes.iter().map(|prefix| &**prefix).collect()),
            }),
            EpochState::Open | EpochState::Abandoned => None,
        },
    }
}

fn to_epoch(encoded: EncodedEpoch<'_>) -> Option<Epoch> {
    Some(Epoch {
        id: EpochId { writer: to_run(encoded.writer), number: encoded.number },
        opened_at: Timestamp::from_unix_ms(encoded.opened_ms),
        terms: EpochTerms {
            present: encoded.present.0.into_iter().map(to_run).collect(),
            keeper: encoded.keeper.map(to_run),
            journaled: SlotList::from_bytes(encoded.journaled)?,
            unjournaled: SlotList::from_bytes(encoded.unjournaled)?,
        },
        state: match encoded.journal {
            Some(EncodedJournal { keys, prefixes }) => EpochState::Closed(Arc::new(Journal {
                keys: keys.0.into_iter().map(u32::from_le_bytes).collect(),
                prefixes: prefixes.0.into_iter().map(Box::from).collect(),
            })),
            None if encoded.is_open => EpochState::Open,
            None => EpochState::Abandoned,
        },
    })
}

fn from_run(run: RunId) -> Run {
    (run.node.0, run.started)
}

fn to_run((node, started): Run) -> RunId {
    RunId { node: NodeId(node), started }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(slot: u32) -> EpochReport {
        let run = to_run((1, 2));
        let journal = Journal { keys: vec![18], prefixes: vec![[19].into()] };
        let epoch = |state| Epoch {
            id: EpochId { writer: run, number: 3 },
            opened_at: Timestamp::from_unix_ms(4),
            terms: EpochTerms {
                present: vec![to_run((5, 6))],
                keeper: Some(to_run((7, 8))),
                journaled: SlotList::of_ascending([slot]),
                unjournaled: SlotList::of_ascending(0..300),
            },
            state,
        };
        EpochReport {
            runs: vec![run],
            sequence: 9,
            echo: Some((run, 10)),
            wants_reply: true,
            standing: NodeStanding {
                founding: Some(Founding(11)),
                sleeper_peers: Some(
                    [(run, PeerStanding { founding: Some(Founding(12)), slept_at: Some(20) })]
                        .into(),
                ),
                slept_at: Some(13),
            },
            terms: PeerTerms {
                refills: 14,
                ring: Some(15),
                is_present: false,
                takes_values: true,
                wants_all: false,
            },
            progress: [(run, RunProgress { position: 16, trimmed: 1 })].into(),
            horizon: 17,
            epochs: [EpochState::Open, EpochState::Abandoned, EpochState::Closed(journal.into())]
                .map(epoch)
                .into(),
        }
    }

    #[test]
    fn a_report_is_decoded_only_if_it_is_whole() {
        let bytes = encode_epochs(&report(1000));
        assert_eq!(decode_epochs(&bytes), Ok(report(1000)));
        assert!((0..bytes.len()).all(|len| decode_epochs(&bytes[..len]).is_err()));
    }

    #[test]
    fn a_slot_that_no_ring_has_is_refused() {
        assert_eq!(
            decode_epochs(&encode_epochs(&report(1 << 25))),
            Err(DecodeError::LimitExceeded)
        );
    }

    #[test]
    fn the_bytes_of_a_report_never_change() {
        // Writer, number, time, the nodes present, keeper, and two lists of slots.
        let epoch = [1, 2, 3, 4, 1, 5, 6, 1, 7, 8, 2, 21, 1, 4, 0, 255, 0, 45];
        let golden = [
            &[1, 1, 2, 9][..],           // runs, sequence
            &[1, 1, 2, 10, 1, 11],       // echo, founding
            &[1, 1, 1, 2, 1, 12, 1, 20], // a sleeper's peers
            &[1, 13, 14, 1, 15],         // slept at, refills, ring
            &[1, 0, 1, 0],               // flags
            &[1, 1, 2, 16, 1, 17, 3],    // progress, horizon, number of epochs
            &epoch,
            &[1, 0], // open
            &epoch,
            &[0, 0], // abandoned
            &epoch,
            &[0, 1, 1, 18, 0, 0, 0, 1, 1, 19], // closed, with a journal
        ];
        assert_eq!(encode_epochs(&report(21)), golden.concat());
    }
}
