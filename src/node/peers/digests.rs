//! Compares the digests of slots with another node. Equal digests prove that the other node has
//! every item, so only the differing slots have to be transferred.
//!
//! **Why equal digests prove it.** The other node reads its digest first. This node reads its own
//! digest when the answer arrives. A digest follows each change at once, under the lock of the key,
//! and combines all keys of the slot. So if both are equal, each item that is here at the second
//! moment was there at the first, in the same version. Since then only something newer can have
//! replaced it.
//!
//! A write that is being executed at that moment may be in neither digest. Its primary sends the
//! copies to all owners, or marks the slot stale, as for every write. Such a mark is newer than the
//! marks that are being compared, so it survives the comparison.
//!
//! Different digests prove nothing, and they do not have to. A copy in flight makes two digests
//! differ for a moment, which costs the transfer of one slot.
//!
//! **What a digest does not cover.** Tombstones are not covered, because each node drops them by
//! its own clock: they are always transferred. A change of expiry is not covered, because it has no
//! version of its own. Expired and flushed items count until they are cleared away. Digests may
//! differ because of them, but expired items are never transferred. Two different slots have equal
//! 64-bit digests by accident once in 10^19 slots.

use super::ClusterPeers;
use super::completion::{CallOutcome, Completion};
use super::replies::PeerDigests;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::{CompareDigests, Message};
use std::sync::Arc;
use std::task::Waker;

/// Maximum slots whose digests one message requests. The reply takes eight bytes for each slot, 32
/// KiB in all.
pub(crate) const COMPARE_SLOTS_MAX: usize = 4096;

/// Maximum digest requests to one node at a time. A ring of 2^20 slots takes 16 round trips.
const COMPARES_MAX: usize = 16;

/// Milliseconds that a node has to send its digests. After that it is sent the data of all slots
/// without a digest. It is less than the timeout of a call, and a few round trips around the world.
const COMPARE_MS: u64 = 4000;

/// Asks another node for its digests of some slots, and compares them with this node's.
#[derive(Debug)]
pub(crate) struct DigestComparison {
    to: NodeId,
    /// Slots to ask for, taken from the end.
    remaining: Vec<u32>,
    in_flight: Vec<(Vec<u32>, Arc<Completion>)>,
    deadline: Timestamp,
    differences: DigestDifferences,
}

/// The result of a comparison.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DigestDifferences {
    /// Slots with different digests, and the exclusive or of the two. `None` if the other node did
    /// not send its digest.
    pub(crate) differing: Vec<(u32, Option<u64>)>,
    /// The number of slots whose digests the other node sent.
    pub(crate) compared: u32,
    /// Whether the other node ran out of memory lately, so it may have evicted items.
    pub(crate) evicts: bool,
}

/// The progress of a comparison.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ComparisonState {
    UnderWay,
    Over(DigestDifferences),
    /// The link broke, so the result is unknown.
    Lost,
}

impl DigestComparison {
    pub(crate) fn begin(to: NodeId, slots: Vec<u32>, now: Timestamp) -> Self {
        let deadline = now.after_ms(COMPARE_MS);
        let differences = DigestDifferences::default();
        Self { to, remaining: slots, in_flight: Vec::new(), deadline, differences }
    }

    /// Continues the comparison. `digest` returns this node's digest of a slot.
    pub(crate) fn step(
        &mut self,
        cluster: &ClusterPeers,
        now: Timestamp,
        digest: impl Fn(u32) -> Option<u64>,
    ) -> ComparisonState {
        for (slots, completion) in std::mem::take(&mut self.in_flight) {
            if !completion.is_over(Waker::noop()) {
                self.in_flight.push((slots, completion));
                continue;
            }
            match completion.take(0) {
                Some(CallOutcome::Compared(digests)) => self.compare(slots, &digests, &digest),
                Some(CallOutcome::Unsent | CallOutcome::Lost | CallOutcome::PeerDown)
                    if now < self.deadline =>
                {
                    return ComparisonState::Lost;
                }
                // The other node cannot compare digests.
                _ => {
                    self.remaining.extend(slots);
                    self.give_up();
                }
            }
        }
        if now >= self.deadline {
            self.give_up();
        }
        while self.in_flight.len() < COMPARES_MAX && !self.remaining.is_empty() {
            let from = self.remaining.len().saturating_sub(COMPARE_SLOTS_MAX);
            let slots = self.remaining.split_off(from);
            let bytes: Vec<u8> = slots.iter().flat_map(|slot| slot.to_le_bytes()).collect();
            let completion = cluster.call_all(&[self.to], now, |call| {
                Message::CompareDigests(CompareDigests { call, slots: &bytes })
            });
            self.in_flight.push((slots, completion));
        }
        if self.in_flight.is_empty() {
            let DigestDifferences { compared, differing, .. } = &self.differences;
            cluster.digest_counters.slots.add(u64::from(*compared));
            cluster.digest_counters.differing.add(differing.len() as u64);
            ComparisonState::Over(std::mem::take(&mut self.differences))
        } else {
            ComparisonState::UnderWay
        }
    }

    fn compare(
        &mut self,
        slots: Vec<u32>,
        digests: &PeerDigests,
        digest: impl Fn(u32) -> Option<u64>,
    ) {
        self.differences.evicts |= digests.evicts;
        let nothing = vec![0; 8 * slots.len()];
        let bytes = if digests.bytes.is_empty() { &nothing } else { &*digests.bytes };
        let (theirs, odd) = bytes.as_chunks();
        if !odd.is_empty() || theirs.len() != slots.len() {
            self.remaining.extend(slots);
            return self.give_up();
        }
        self.differences.compared += slots.len() as u32;
        let both = slots.into_iter().zip(theirs.iter().map(|theirs| u64::from_le_bytes(*theirs)));
        let difference = both.map(|(slot, theirs)| (slot, digest(slot).map(|mine| mine ^ theirs)));
        self.differences.differing.extend(difference.filter(|&(_, it)| it != Some(0)));
    }

    /// Ends the comparison. All slots without an answer count as different.
    fn give_up(&mut self) {
        let in_flight = self.in_flight.drain(..).flat_map(|(slots, _)| slots);
        let unanswered = in_flight.chain(self.remaining.drain(..));
        self.differences.differing.extend(unanswered.map(|slot| (slot, None)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::write_ack::WriteAck;
    use ringcached_transport::peers::Link;
    use ringcached_wire::{Frames, Message};

    const OTHER: NodeId = NodeId(2);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(1_800_000_000_000 + ms)
    }

    struct Scene {
        cluster: ClusterPeers,
        link: Arc<Link>,
        comparison: DigestComparison,
    }

    impl Scene {
        /// Compares this many slots.
        fn of(slots: u32) -> Self {
            let cluster = ClusterPeers::new(NodeId(1), WriteAck::Quorum, 2);
            let link = Arc::new(Link::detached(OTHER, 1, 1 << 24, || {}));
            cluster.linked(&link);
            let comparison = DigestComparison::begin(OTHER, (0..slots).collect(), at(0));
            Self { cluster, link, comparison }
        }

        /// In this test the digest of a slot is its number.
        fn step(&mut self, ms: u64) -> ComparisonState {
            self.comparison.step(&self.cluster, at(ms), |slot| Some(slot.into()))
        }

        /// The calls and slots that the other node was asked for since the last call.
        fn take_requests(&self) -> Vec<(u32, Vec<u32>)> {
            let mut frames = Frames::new(1 << 24);
            frames.push(&self.link.take_outgoing());
            let mut requests = Vec::new();
            while let Some(frame) = frames.next_frame().unwrap() {
                let Ok(Message::CompareDigests(compare)) = Message::decode(frame) else { panic!() };
                let slots = compare.slots.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it));
                requests.push((compare.call, slots.collect()));
            }
            requests
        }

        fn answer(&self, call: u32, digests: impl Iterator<Item = u64>) {
            let bytes: Vec<u8> = digests.flat_map(u64::to_le_bytes).collect();
            let digests = PeerDigests { evicts: false, bytes: bytes.into() };
            self.cluster.answered(&self.link, call, CallOutcome::Compared(digests), at(1));
        }
    }

    fn differing(state: ComparisonState) -> Vec<u32> {
        let ComparisonState::Over(mut differences) = state else { panic!("{state:?}") };
        differences.differing.sort_unstable();
        differences.differing.into_iter().map(|(slot, _)| slot).collect()
    }

    #[test]
    fn only_slots_with_different_digests_are_reported() {
        let slots = 2 * COMPARE_SLOTS_MAX as u32;
        let mut scene = Scene::of(slots);
        assert_eq!(scene.step(1), ComparisonState::UnderWay);
        let requests = scene.take_requests();
        assert!(requests.iter().all(|(_, slots)| slots.len() <= COMPARE_SLOTS_MAX));
        for (call, slots) in requests {
            let digest = |slot: u32| if slot == 7 { 8 } else { slot.into() };
            scene.answer(call, slots.into_iter().map(digest));
        }
        let ComparisonState::Over(differences) = scene.step(2) else { panic!() };
        assert_eq!(
            differences,
            DigestDifferences { differing: vec![(7, Some(7 ^ 8))], compared: slots, evicts: false }
        );
    }

    #[test]
    fn one_answer_is_enough_to_report_evictions() {
        let mut scene = Scene::of(2 * COMPARE_SLOTS_MAX as u32);
        scene.step(1);
        for (number, (call, slots)) in scene.take_requests().into_iter().enumerate() {
            let bytes: Vec<u8> =
                slots.iter().flat_map(|&slot| u64::from(slot).to_le_bytes()).collect();
            let digests = PeerDigests { evicts: number == 0, bytes: bytes.into() };
            scene.cluster.answered(&scene.link, call, CallOutcome::Compared(digests), at(1));
        }
        let ComparisonState::Over(differences) = scene.step(2) else { panic!() };
        assert!(differences.evicts && differences.differing.is_empty());
    }

    #[test]
    fn many_slots_are_compared_in_several_requests() {
        let mut scene = Scene::of((COMPARES_MAX * COMPARE_SLOTS_MAX) as u32 + 1);
        scene.step(1);
        let requests = scene.take_requests();
        assert_eq!(requests.len(), COMPARES_MAX);
        let (call, slots) = requests[0].clone();
        scene.answer(call, slots.into_iter().map(u64::from));
        assert_eq!(scene.step(2), ComparisonState::UnderWay);
        assert_eq!(scene.take_requests().len(), 1);
    }

    #[test]
    fn an_empty_or_invalid_answer_means_that_all_slots_differ() {
        // This node has nothing in the first slot.
        for (digests, first) in [(0..0, 1), (0..5, 0), (0..11, 0)] {
            let mut scene = Scene::of(10);
            scene.step(1);
            let call = scene.take_requests()[0].0;
            scene.answer(call, digests);
            assert_eq!(differing(scene.step(2)), (first..10).collect::<Vec<_>>());
        }
        let mut scene = Scene::of(10);
        scene.step(1);
        let call = scene.take_requests()[0].0;
        scene.cluster.answered(&scene.link, call, CallOutcome::Accepted, at(1));
        assert_eq!(differing(scene.step(2)).len(), 10);
    }

    #[test]
    fn slots_without_a_timely_answer_count_as_different() {
        let mut scene = Scene::of(COMPARE_SLOTS_MAX as u32 + 10);
        scene.step(1);
        let requests = scene.take_requests();
        let (call, slots) = requests[0].clone();
        scene.answer(call, slots.iter().copied().map(u64::from));
        assert_eq!(scene.step(COMPARE_MS - 1), ComparisonState::UnderWay);
        let mut remaining = requests[1].1.clone();
        remaining.sort_unstable();
        assert_eq!(differing(scene.step(COMPARE_MS)), remaining);
    }

    #[test]
    fn a_broken_link_loses_the_comparison() {
        let mut scene = Scene::of(10);
        scene.step(1);
        scene.cluster.unlinked(&scene.link);
        assert_eq!(scene.step(2), ComparisonState::Lost);
    }
}
